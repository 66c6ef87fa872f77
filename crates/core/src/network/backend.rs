//! A task that receives connections to a service.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use wharfie_compose::model::Service;

use super::publish::ingress_network;
use super::snapshot::{Member, NetworkSnapshot, Node, NodeContainer, TaskReadiness};
use crate::NodeId;
use crate::model::attachment::Attachment;
use crate::model::desired::Stack;
use crate::model::extension;
use crate::stack::transit;
use crate::support::hash::Map;

/// A task behind a service address or an ingress port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// Task number.
    pub number: u32,
    /// Id of its node.
    pub node: NodeId,
    /// IPv4.
    pub v4: Option<Ipv4Addr>,
    /// IPv6.
    pub v6: Option<Ipv6Addr>,
}

/// A ready task, and the ways from this node to it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskPath {
    /// The address at which this node reaches it.
    pub direct: Option<IpAddr>,
    /// The id of another node, and the address at which that node reaches it. Unset for a task on a network that spans
    /// nodes.
    pub through: Option<(NodeId, IpAddr)>,
    /// Its revision, or that of the task that owns its pod.
    pub revision: String,
}

/// A container with its node, and the position of that node in the snapshot.
type Placed<'a> = (u32, &'a Node, &'a NodeContainer);

/// The containers of some stacks, found in one pass over the cluster.
pub struct TaskIndex<'a> {
    snapshot: &'a NetworkSnapshot<'a>,
    by_stack: Map<&'a str, Vec<Placed<'a>>>,
}

impl<'a> TaskIndex<'a> {
    /// Finds the containers of the stacks with these names.
    pub fn of(
        snapshot: &'a NetworkSnapshot<'a>,
        stacks: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut by_stack: Map<&str, Vec<Placed>> =
            stacks.into_iter().map(|name| (name, Vec::new())).collect();
        for (number, node) in (0..).zip(snapshot.nodes) {
            for container in node.containers.iter().filter(|c| !c.oneoff) {
                if let Some(all) = by_stack.get_mut(container.stack.as_str()) {
                    all.push((number, node, container));
                }
            }
        }
        Self { snapshot, by_stack }
    }

    /// Returns the addresses at which this node reaches the ready tasks of a service. Tasks on draining
    /// and silent nodes, and those at other sites, count if there are no others.
    #[must_use]
    pub fn reachable(&self, stack: &Stack, service: &Service) -> Vec<IpAddr> {
        let paths = self.direct_paths(stack, service);
        paths.into_iter().filter_map(|path| path.direct).collect()
    }

    /// The same, as paths.
    #[must_use]
    pub fn direct_paths(&self, stack: &Stack, service: &Service) -> Vec<TaskPath> {
        best_paths(self, stack, service, |path| path.direct.is_some())
    }

    /// The same, with the tasks that only their own node reaches.
    #[must_use]
    pub fn paths(&self, stack: &Stack, service: &Service) -> Vec<TaskPath> {
        best_paths(self, stack, service, |_| true)
    }

    /// The direct paths to the containers that a rollout keeps in case their successors fail. A proxy cannot wait for a report
    /// of that: the agent takes a moment to notice, and may be down.
    #[must_use]
    pub fn fallback_paths(&self, stack: &Stack, service: &Service) -> Vec<TaskPath> {
        let mut all = all_paths(self, stack, service, NodeContainer::is_fallback);
        all.retain(|(.., path)| path.direct.is_some());
        all.into_iter().map(|(.., path)| path).collect()
    }
}

fn best_paths(
    index: &TaskIndex<'_>,
    stack: &Stack,
    service: &Service,
    is_usable: fn(&TaskPath) -> bool,
) -> Vec<TaskPath> {
    let mut found = all_paths(index, stack, service, NodeContainer::is_ready);
    found.retain(|(readiness, .., path)| *readiness <= TaskReadiness::Silent && is_usable(path));
    let best = found.iter().map(|(readiness, ..)| *readiness).min();
    found.retain(|(readiness, ..)| Some(*readiness) == best);
    crate::cluster::site::prefer(index.snapshot.site(), &mut found, |(_, _, site, _)| *site);
    found.sort_unstable();
    found.into_iter().map(|(.., path)| path).collect()
}

/// The paths to some containers of a service, each with its readiness, its task number and its site.
fn all_paths<'a>(
    TaskIndex { snapshot, by_stack }: &TaskIndex<'a>,
    stack: &Stack,
    service: &Service,
    is_meant: fn(&NodeContainer) -> bool,
) -> Vec<(TaskReadiness, u32, &'a str, TaskPath)> {
    let network = ingress_network(stack, service, snapshot.networks);
    let is_joined = network.is_some_and(|network| !is_replacing(snapshot, network));
    let mut found = Vec::new();
    let of_stack = by_stack
        .get(stack.project.name.as_str())
        .into_iter()
        .flatten();
    for &(number, node, container) in
        of_stack.filter(|(.., c)| c.service == service.name && is_meant(c))
    {
        // A container in the network namespace of another one has its addresses.
        let owner = if container.joined.is_empty() {
            container
        } else {
            let mut all = node.containers.iter();
            all.find(|c| c.id == container.joined).unwrap_or(container)
        };
        let definition = stack.project.any_service(&owner.service);
        let is_on_host = owner.stack == stack.project.name
            && definition.is_some_and(|service| service.network_mode == "host");
        let host = is_on_host.then(|| Attachment {
            v4: Some(Ipv4Addr::LOCALHOST),
            ..Attachment::default()
        });
        let spanning = network.and_then(|name| owner.networks.get(name).copied());
        // The networks of a single Engine exist on its node alone.
        let local = owner
            .networks
            .iter()
            .filter(|(_, at)| at.addresses().next().is_some());
        // A container that is on a transit network is about to leave its other one.
        let local = local
            .min_by_key(|(name, _)| !transit::is_transit(name))
            .map(|(_, at)| at);
        let Some(at) = host.or(spanning).or(local.copied()) else {
            continue;
        };
        let Some(address) = at.addresses().next() else {
            continue;
        };
        let is_near = node.id == snapshot.me || (spanning.is_some() && is_joined);
        let is_sidecar = extension::pod(service).is_some();
        let path = TaskPath {
            revision: if is_sidecar { owner } else { container }.revision.clone(),
            direct: if is_near {
                Some(address)
            } else {
                node.address
                    .filter(|at| is_on_host && at.is_ipv4() && node.inner.is_none())
            },
            through: (!is_near).then(|| (node.id.clone(), address)),
        };
        let member = Member {
            node,
            number,
            container,
            at: &at,
        };
        found.push((
            member.readiness(),
            container.number,
            node.site.as_str(),
            path,
        ));
    }
    found
}

/// Whether this node is still replacing its Engine's network by the cluster's. It cannot rely on the overlay meanwhile.
fn is_replacing(snapshot: &NetworkSnapshot<'_>, network: &str) -> bool {
    let names = [
        transit::former_name(network),
        transit::network_name(network),
    ];
    let me = snapshot.nodes.iter().find(|node| node.id == snapshot.me);
    let mut containers = me.into_iter().flat_map(|node| &node.containers);
    containers.any(|c| names.iter().any(|name| c.networks.contains_key(name)))
}

pub(super) fn backend(member: &Member) -> Backend {
    Backend {
        number: member.container.number,
        node: member.node.id.clone(),
        v4: member.at.v4,
        v6: member.at.v6,
    }
}
