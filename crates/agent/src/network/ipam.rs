//! IP address management on this node: it claims slices of the networks and assigns their addresses to
//! containers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use wharfie_compose::model::Project;
use wharfie_core::network::{self, Addresses, Claims, NoSlice, Slice, StaticAddresses, slice_name};
use wharfie_core::{LocalTasks, NodeId, NodeName, Stack};
use wharfie_host::translate::NetworkAssignment;

use super::converted::node_container;
use super::firewalled_start::firewalled_services;
use super::resolver;
use crate::context::{NetworkObjects, addressed, now};
use crate::error::AgentError;
use crate::kinds::SLICE;
use crate::network::NetworkManager;

/// How long an assigned address is kept for a container that has not appeared in the report.
const REUSE_DELAY_MS: i64 = 60_000;

/// How long a new container waits until the agent has listed the existing ones for the first time.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Addresses that were recently assigned to containers.
#[derive(Debug, Default)]
pub(crate) struct Addressing {
    /// By network.
    recent: Mutex<BTreeMap<String, RecentAddresses>>,
    /// Held while a slice is claimed, so that containers which are created together claim only one.
    claim_lock: tokio::sync::Mutex<()>,
    /// Held while bridges are created or removed.
    pub(super) bridge_lock: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct RecentAddresses {
    /// When each address was assigned.
    times: BTreeMap<IpAddr, i64>,
    last: Option<IpAddr>,
}

/// Assigns addresses to the new containers of one project.
struct Assigner {
    manager: Arc<NetworkManager>,
    static_addresses: StaticAddresses,
    firewalled: BTreeSet<String>,
    /// The addresses in the file, by service and network.
    configured: BTreeMap<(String, String), Vec<IpAddr>>,
    /// Why services cannot have their static addresses.
    faults: BTreeMap<String, String>,
}

impl Assigner {
    async fn assign(&self, service: &str, name: &str) -> Result<Option<NetworkAssignment>, String> {
        let manager = &self.manager;
        // A service with a static address has only one task.
        if let Some(why) = self.faults.get(service) {
            return Err(why.clone());
        }
        let objects = manager.context.cache.networks();
        let assigned = match objects.networks.get(name) {
            None => None,
            Some(_) if manager.context.is_alone() => None,
            Some(_) if manager.context.nodes.report().borrow().engine.is_empty() => {
                return Err(format!(
                    "the agent has not listed this node's containers yet, so it knows no free address on {name}"
                ));
            }
            Some(object) => {
                if object.internal {
                    let checked = manager.quarantine.block(&[], now());
                    let feature = format!("is on the internal network {name}");
                    checked.map_err(|e| manager.unsupported_here(service, &feature, &e))?;
                }
                let assigned = manager.assign_addresses(name, &self.static_addresses).await;
                Some(assigned.map_err(|e| e.text().to_owned())?)
            }
        };
        if self.firewalled.contains(service) {
            let (v4, v6) = assigned.as_ref().map(|a| (a.v4, a.v6)).unwrap_or_default();
            let own = self.configured.get(&(service.to_owned(), name.to_owned()));
            let own = own.into_iter().flatten().copied();
            let addresses = Vec::from_iter(Addresses { v4, v6 }.all().chain(own));
            let blocked = manager.quarantine.block(&addresses, now());
            blocked.map_err(|e| manager.unsupported_here(service, "has a firewall", &e))?;
        }
        Ok(assigned)
    }
}

impl NetworkManager {
    /// Adapts a project to this node, with the node's part of the networks of its local tasks. Claims a slice
    /// of each of these networks that has none of this node.
    ///
    /// # Errors
    /// All slices of a network are taken, or the claim cannot be written.
    pub(crate) async fn localize(
        &self,
        mut project: Project,
        unstored: Option<&Stack>,
        local: Option<&LocalTasks>,
    ) -> Result<Project, AgentError> {
        if self.context.is_alone() || self.context.cache.networks().networks.is_empty() {
            return Ok(project);
        }
        // Containers that are set aside may have to be carried over to a cluster network.
        let is_local = |service: &String| local.is_none_or(|l| l.has_any(service));
        let services = project.services.iter().filter(|(name, _)| is_local(name));
        let keys: BTreeSet<&String> = services.flat_map(|(_, s)| s.networks.keys()).collect();
        let networks = keys.into_iter().filter_map(|k| project.networks.get(k));
        let networks: Vec<(String, bool)> =
            networks.map(|n| (n.name.clone(), n.external)).collect();
        let static_addresses = self.static_addresses_with(&self.context.cache.networks(), unstored);
        for (name, external) in networks {
            self.ensure_slice(&name, &static_addresses).await?;
            if external {
                self.ensure_bridge(&name).await?;
            }
        }
        let objects = self.context.cache.networks();
        let me = self.context.nodes.id();
        network::localize(
            &mut project,
            &objects.networks,
            &objects.slices,
            &me,
            &static_addresses,
        );
        Ok(project)
    }

    /// Adapts a project to another node, for a dry run with these networks. Chooses the slices that the node lacks, and
    /// claims none.
    pub(crate) fn localize_for(
        &self,
        node: &NodeId,
        mut project: Project,
        unstored: Option<&Stack>,
        objects: &NetworkObjects,
    ) -> Project {
        if self.context.is_alone() || objects.networks.is_empty() {
            return project;
        }
        let fixed = self.static_addresses_with(objects, unstored);
        let mut objects = objects.clone();
        for definition in project.networks.values() {
            let name = &definition.name;
            let Some(object) = objects.networks.get(name) else {
                continue;
            };
            let claims = objects.slices.entry(name.clone()).or_default();
            if network::node_addresses(object, claims, node, &fixed.on(name)).is_some() {
                continue;
            }
            if let Ok(index) = network::claim_slice(
                name,
                object,
                claims,
                &fixed.on(name),
                node,
                &self.member_names(),
            ) {
                let slice = Slice {
                    node: node.to_owned(),
                    since: now(),
                };
                claims.insert(index, slice);
            }
        }
        let NetworkObjects {
            networks, slices, ..
        } = &objects;
        network::localize(&mut project, networks, slices, node, &fixed);
        project
    }

    /// The names of the nodes by id.
    fn member_names(&self) -> BTreeMap<NodeId, NodeName> {
        let nodes = self.context.nodes.remaining().into_iter();
        nodes.map(|node| (node.id, node.name)).collect()
    }

    /// Claims the first slice of a network for this node, unless it has one.
    pub(super) async fn ensure_slice(
        &self,
        name: &str,
        static_addresses: &StaticAddresses,
    ) -> Result<(), AgentError> {
        let lacks_slice = || {
            let objects = self.context.cache.networks();
            let own = objects.own(name, &self.context.nodes.id(), static_addresses);
            own.is_none() && objects.networks.contains_key(name)
        };
        if !lacks_slice() {
            return Ok(());
        }
        let _only = self.addressing.claim_lock.lock().await;
        if lacks_slice() {
            let refused = self.claim_slice(name, static_addresses).await?;
            self.report_slice_fault(name, refused.as_ref());
            if let Some(refused) = refused {
                return Err(AgentError::failed(refused.to_string()));
            }
        }
        Ok(())
    }

    /// Claims another slice of a network. Returns the reason if there is none.
    async fn claim_slice(
        &self,
        name: &str,
        static_addresses: &StaticAddresses,
    ) -> Result<Option<NoSlice>, AgentError> {
        let objects = self.context.cache.networks();
        let object = objects.networks.get(name);
        let object =
            object.ok_or_else(|| AgentError::failed(format!("network {name} was removed")))?;
        let none = Claims::new();
        let claims = objects.slices.get(name).unwrap_or(&none);
        let me = self.context.nodes.id();
        let fixed = static_addresses.on(name);
        let index =
            match network::claim_slice(name, object, claims, &fixed, &me, &self.member_names()) {
                Ok(index) => index,
                Err(refused) => return Ok(Some(refused)),
            };
        // The oldest slice has the node's own address, also if its clock was set back.
        let latest = claims
            .values()
            .filter(|slice| slice.node == me)
            .map(|slice| slice.since);
        let since = latest.fold(now(), |since, other| since.max(other + 1));
        let put = SLICE.put(slice_name(name, index), &Slice { node: me, since });
        let records = self.context.put_cached(vec![put], "claim").await?;
        self.context.nodes.send_records(records);
        Ok(None)
    }

    /// Static addresses of the tasks of all stacks.
    pub(super) fn static_addresses(&self) -> StaticAddresses {
        self.static_addresses_with(&self.context.cache.networks(), None)
    }

    /// The static addresses on these networks, as they will be once a stack has replaced its stored version.
    fn static_addresses_with(
        &self,
        objects: &NetworkObjects,
        unstored: Option<&Stack>,
    ) -> StaticAddresses {
        let stacks = self.context.cache.stacks();
        let observed = || {
            let nodes = self.context.nodes.remaining();
            let reports = nodes.iter().filter_map(|n| self.context.nodes.report_of(n));
            let containers: Vec<network::NodeContainer> = reports
                .flat_map(|r| r.containers.iter().map(node_container).collect::<Vec<_>>())
                .collect();
            addressed(containers.iter())
        };
        let is_replaced =
            |stack: &Stack| unstored.is_some_and(|new| new.project.name == stack.project.name);
        let kept = stacks
            .values()
            .map(|e| &*e.stack)
            .filter(|stack| !is_replaced(stack));
        objects.fixed(kept.chain(unstored), observed)
    }

    /// Waits until the addresses of this node's containers are known. After a boot, a repair may be ready sooner.
    pub(crate) async fn wait_for_used_addresses(&self) {
        if !self.context.is_alone() {
            let mut report = self.context.nodes.report();
            let listed = report.wait_for(|report| !report.engine.is_empty());
            let _ = tokio::time::timeout(FIRST_REPORT_TIMEOUT, listed).await;
        }
    }

    /// Leaves it to the report to keep the addresses that it has, so that they are free as soon as their containers are gone.
    pub(super) fn forget_reported_addresses(&self) {
        for (name, recent) in self.addressing.recent.lock().iter_mut() {
            if !recent.times.is_empty() {
                let (reported, at) = (self.reported_addresses(name), now());
                recent.times.retain(|address, time| {
                    !reported.contains(address) && at - *time < REUSE_DELAY_MS
                });
            }
        }
    }

    /// Addresses on a network that containers of this node have.
    fn reported_addresses(&self, name: &str) -> BTreeSet<IpAddr> {
        let report = Arc::clone(&self.context.nodes.report().borrow());
        let attachments = report
            .containers
            .iter()
            .filter_map(|c| c.attachments.get(name));
        attachments
            .flat_map(network::Attachment::addresses)
            .collect()
    }

    /// Returns a function that assigns addresses to a new container, given the names of its service and
    /// network. It also blocks the addresses of services with a firewall until that is in place.
    ///
    /// The function fails if the kernel cannot block addresses and the service has a firewall or the network
    /// is internal: the Engine does not isolate internal cluster networks, only our rules do.
    pub(crate) fn address_assigner(
        self: &Arc<Self>,
        project: Option<&Project>,
    ) -> impl Fn(&str, &str) -> BoxFuture<'static, Result<Option<NetworkAssignment>, String>>
    + Send
    + Sync
    + use<> {
        let static_addresses = self.static_addresses();
        let mut configured = BTreeMap::<_, Vec<IpAddr>>::new();
        for (service, network, address) in project.into_iter().flat_map(network::stated_addresses) {
            let key = (service.to_owned(), network.to_owned());
            configured.entry(key).or_default().push(address);
        }
        let stack = project.map_or("", |p| &p.name);
        let faults = static_addresses.faults.iter();
        let faults = faults.filter(|f| f.holder().stack == stack);
        let faults = faults.map(|f| (f.holder().service.clone(), f.to_string()));
        let assigner = Arc::new(Assigner {
            manager: Arc::clone(self),
            firewalled: project.map(firewalled_services).unwrap_or_default(),
            configured,
            faults: faults.collect(),
            static_addresses,
        });
        move |service, name| {
            let (assigner, service, name) =
                (Arc::clone(&assigner), service.to_owned(), name.to_owned());
            async move { assigner.assign(&service, &name).await }.boxed()
        }
    }

    /// Assigns addresses on a cluster network to a container, and claims another slice if this node's are full.
    pub(super) async fn assign_addresses(
        &self,
        name: &str,
        static_addresses: &StaticAddresses,
    ) -> Result<NetworkAssignment, AgentError> {
        let _only = self.addressing.claim_lock.lock().await;
        let take = |spares_engine| self.take_addresses(name, static_addresses, spares_engine);
        if let Some(assigned) = take(true) {
            return Ok(assigned);
        }
        let objects = self.context.cache.networks();
        let claimed = objects.networks.get(name).zip(objects.slices.get(name));
        let is_scarce = claimed.is_some_and(|(object, claims)| {
            !network::has_spare_slice(object, claims, self.context.nodes.count())
        });
        if is_scarce && let Some(assigned) = take(false) {
            return Ok(assigned);
        }
        let refused = self.claim_slice(name, static_addresses).await;
        take(true)
            .or_else(|| take(false))
            .ok_or_else(|| match refused {
                Err(unwritten) => unwritten,
                Ok(Some(refused)) => AgentError::failed(refused.to_string()),
                Ok(None) => AgentError::failed(format!(
                    "network {name}: this node has no free address; give it a larger subnet"
                )),
            })
    }

    /// Takes free addresses from the slices that this node has. `spares_engine` leaves those that the Engine gives away first.
    fn take_addresses(
        &self,
        name: &str,
        static_addresses: &StaticAddresses,
        spares_engine: bool,
    ) -> Option<NetworkAssignment> {
        let objects = self.context.cache.networks();
        let object = objects.networks.get(name)?;
        let claims = objects.slices.get(name)?;
        let me = self.context.nodes.id();
        let own = objects.own(name, &me, static_addresses)?;
        // An address leaves the recent ones only after the report has it, so the report is read second.
        let mut recent = self.addressing.recent.lock();
        let recent = recent.entry(name.to_owned()).or_default();
        recent
            .times
            .retain(|_, time| now() - *time < REUSE_DELAY_MS);
        let mut used = self.reported_addresses(name);
        used.extend(recent.times.keys());
        if spares_engine {
            used.extend(network::left_to_engine(object, claims, &me));
        }
        let fixed = static_addresses.on(name);
        let chosen = network::choose_addresses(object, claims, &me, &fixed, &used, recent.last)?;
        recent.times.extend(chosen.all().map(|a| (a, now())));
        recent.last = chosen.all().next();
        Some(NetworkAssignment {
            v4: chosen.v4,
            v6: chosen.v6,
            resolver: resolver(&own),
        })
    }
}
