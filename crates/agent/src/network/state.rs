//! The input of all decisions about networks: desired stacks, stored objects, and what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use wharfie_api::NodeState;
use wharfie_core::cluster::site;
use wharfie_core::cluster::snapshot::StackEntry;
use wharfie_core::director::Confidence;
use wharfie_core::ingress::forwarded::ForwardedPort;
use wharfie_core::ingress::is_routed;
use wharfie_core::model::report::Report;
use wharfie_core::network::encrypt::Encryption;
use wharfie_core::network::firewall::has_firewall;
use wharfie_core::network::interest::Interest;
use wharfie_core::network::{
    self, DefaultGateways, NetworkSnapshot, Node, NodeContainer, StaticAddresses,
};
use wharfie_core::support::copy_on_write::CopyOnWrite;
use wharfie_core::{NodeId, Stack};
use wharfie_edge::forward::Port;

use super::site_state::SiteState;
use crate::context::{DirectorObjects, NetworkObjects, ServiceName, addressed, now};
use crate::network::NetworkManager;
use crate::sleep::Sleeper;

/// The node label that names the node's zone.
const ZONE_LABEL: &str = "zone";

/// Time after which the tasks of a node that is down give way to successors that are not ready.
const LONG_SILENCE_MS: i64 = 30_000;

/// How long a starting agent waits for the reports of nodes that are down.
const REPORTS_STARTUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for nodes that may answer. Their tasks would lose their clients if it went on without them.
const LIVE_REPORTS_STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a starting agent waits for its own Engine.
pub(crate) const ENGINE_STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a starting agent checks whether the Engine and the other nodes have answered.
pub(crate) const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Owns the data of a [`NetworkSnapshot`], all of one moment.
pub(crate) struct NetworkState {
    pub(super) me: NodeId,
    nodes: Vec<Node>,
    /// Sorted by name.
    stacks: Vec<Arc<Stack>>,
    /// Objects of networks in the store.
    pub(crate) objects: Arc<NetworkObjects>,
    /// LAN addresses, and the DNS zone.
    pub(crate) director: Arc<DirectorObjects>,
    /// Services with HTTP routes, by stack and name.
    routed: BTreeSet<(String, String)>,
    /// The forwarded ports that the proxy of this node has opened. Others may belong to programs of this host.
    pub(super) forwarded: Vec<ForwardedPort>,
    /// Services that may sleep.
    pub(crate) sleepers: BTreeMap<ServiceName, Sleeper>,
    /// How each node encrypts, by node ID, as it reports.
    pub(super) encryption: BTreeMap<NodeId, Encryption>,
    /// Names of this host's bridges.
    pub(super) bridges: BTreeSet<String>,
    /// The VNIs of those that belong to cluster networks.
    bridged: BTreeSet<u32>,
    /// MTU of this host's link to the other nodes, if it is known.
    pub(super) link_mtu: Option<u32>,
    /// The paths to other sites.
    pub(super) sites: Arc<SiteState>,
    /// Which nodes are at this one's site.
    pub(super) vantage: site::Vantage,
    /// Whether the first observation of the Engine has ended, with or without an answer.
    is_observed: bool,
}

impl NetworkState {
    /// Whether the containers of this node are known. `uptime` is the time since the agent started. After a
    /// timeout the agent goes on without an Engine that is away. It waits for one that is only slow, since it would cut
    /// off that Engine's containers.
    pub(super) fn is_node_known(&self, uptime: Duration) -> bool {
        (self.is_observed && uptime >= ENGINE_STARTUP_TIMEOUT)
            || self.this_node().is_none_or(|n| n.heard)
    }

    /// Whether the containers of the other nodes are known too. Until then the kernel keeps the configuration
    /// of the previous agent.
    pub(super) fn is_cluster_known(&self, uptime: Duration) -> bool {
        let is_awaited = |node: &Node| {
            let timeout = if node.live {
                LIVE_REPORTS_STARTUP_TIMEOUT
            } else {
                REPORTS_STARTUP_TIMEOUT
            };
            !node.heard && uptime < timeout
        };
        self.is_node_known(uptime) && !self.nodes.iter().any(is_awaited)
    }

    /// Whether packets to other nodes and from forwarded ports take the same ways in both states.
    pub(super) fn has_same_paths(&self, other: &Self) -> bool {
        (&self.encryption, self.link_mtu) == (&other.encryption, other.link_mtu)
            && (&self.sites, &self.vantage) == (&other.sites, &other.vantage)
            && self.forwarded == other.forwarded
    }

    /// Calls a function with the snapshot.
    pub(crate) fn with_snapshot<T>(&self, f: impl FnOnce(&NetworkSnapshot) -> T) -> T {
        let stacks: Vec<&Stack> = self.stacks.iter().map(|s| &**s).collect();
        f(&NetworkSnapshot {
            me: &self.me,
            nodes: &self.nodes,
            stacks: &stacks,
            networks: &self.objects.networks,
            // The Engine manages the networks of a single node, and answers for the names on them.
            local: &BTreeMap::new(),
            vips: &self.objects.vips,
            routed: &self.routed,
        })
    }

    /// Static addresses of the tasks of all stacks.
    pub(super) fn static_addresses(&self) -> StaticAddresses {
        let observed = || addressed(self.nodes.iter().flat_map(|n| &n.containers));
        self.objects
            .fixed(self.stacks.iter().map(|s| &**s), observed)
    }

    /// The default gateways of a container on this node, if the Engine may have chosen a wrong one.
    pub(super) fn default_gateways(&self, container: &NodeContainer) -> Option<DefaultGateways> {
        let stack = self.stack(&container.stack);
        let own = &self.this_node()?.own;
        let networks = &self.objects.networks;
        network::default_gateways(stack, container, own, networks)
    }

    /// Whether a container is a task of a service that may sleep.
    pub(super) fn may_sleep(&self, container: &NodeContainer) -> bool {
        let name = || (container.stack.clone(), container.service.clone());
        !self.sleepers.is_empty() && !container.oneoff && self.sleepers.contains_key(&name())
    }

    pub(super) fn stack(&self, name: &str) -> Option<&Stack> {
        let found = self.stacks.binary_search_by_key(&name, |s| &s.project.name);
        Some(&self.stacks[found.ok()?])
    }

    /// All desired stacks.
    pub(super) fn stacks(&self) -> &[Arc<Stack>] {
        &self.stacks
    }

    /// This node's inner address, if any node sends to it.
    pub(super) fn inner_address(&self) -> Option<Ipv4Addr> {
        self.nodes
            .iter()
            .any(|n| n.inner.is_some())
            .then(|| site::inner_address(&self.me))
    }

    /// Overlay addresses of the other nodes.
    pub(super) fn peer_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let others = self.nodes.iter().filter(|n| n.id != self.me);
        others.filter_map(Node::overlay_address)
    }

    /// Overlay addresses of the nodes that have not reported since this agent started.
    pub(super) fn unheard_addresses(&self) -> BTreeSet<IpAddr> {
        let unheard = self.nodes.iter().filter(|n| n.id != self.me && !n.heard);
        unheard.filter_map(Node::overlay_address).collect()
    }

    /// All nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter()
    }

    /// This node.
    pub(crate) fn this_node(&self) -> Option<&Node> {
        self.nodes.iter().find(|n| n.id == self.me)
    }
}

/// The cluster networks that have a bridge on this node, with their names and bridges.
pub(super) fn bridged_networks(
    state: &NetworkState,
) -> impl Iterator<Item = (&String, &network::Network, String)> {
    let networks = state.objects.networks.iter();
    networks
        .filter(|(_, n)| state.bridged.contains(&n.vni))
        .map(|(name, n)| (name, n, network::bridge_name(n.vni)))
}

/// A container's stack and service.
pub(super) fn service_of(container: &network::NodeContainer) -> (String, String) {
    (container.stack.clone(), container.service.clone())
}

impl NetworkManager {
    /// Whether this node has anything to configure: the cluster has a network or a service with a firewall,
    /// or this node holds a LAN address.
    pub(super) fn has_networks(&self) -> bool {
        let has_firewalls = |entry: &StackEntry| {
            let project = &entry.stack.project;
            project.services.values().any(|s| has_firewall(project, s))
        };
        let director = self.context.cache.director();
        let holds_address = director
            .addresses
            .values()
            .any(|a| a.node == self.context.nodes.id());
        !self.context.cache.networks().networks.is_empty()
            || self.context.cache.stacks().values().any(has_firewalls)
            || holds_address
    }

    /// Whether a starting agent knows enough of the cluster to configure the kernel. `uptime` is the time
    /// since its start.
    pub(crate) fn is_cluster_known(&self, uptime: Duration) -> bool {
        (self.is_observed() && uptime >= ENGINE_STARTUP_TIMEOUT)
            || self.state().is_cluster_known(uptime)
    }

    /// The changes that concern this node, if no service has a firewall.
    pub(super) fn interest(&self, state: &NetworkState) -> Interest {
        if state.director.settings.is_some() {
            return Interest::All;
        }
        let ingress = self.context.cache.ingress();
        state.with_snapshot(|snapshot| {
            let bridged = bridged_networks(state).map(|(name, ..)| name.as_str());
            Interest::of(snapshot, bridged, ingress.settings.as_ref())
        })
    }

    fn is_observed(&self) -> bool {
        let report = self.context.nodes.report();
        let report = report.borrow();
        !report.engine.is_empty() || report.engine_away.is_some()
    }

    /// The current state of all networks.
    pub(crate) fn state(&self) -> NetworkState {
        let is_observed = self.is_observed();
        // The phases are read before the reports, so that a service that is awake again has its tasks.
        let sleepers = self.sleepers.all();
        let members = self.context.nodes.shared();
        self.converted.retain(&members);
        let entries = self.context.cache.stacks();
        let me = self.context.nodes.id();
        let director = self.context.cache.director();
        let lan_addresses = director.given();
        // Each report is read once. One that arrived between two reads would show a node that is heard and cannot
        // encrypt, and packets to it would go in clear text.
        let reports = members.iter().map(|n| (n, self.context.nodes.report_of(n)));
        let reports: Vec<_> = reports.collect();
        let encryption = reports.iter().filter_map(|(node, report)| {
            let reported = report.as_ref()?.encryption.clone()?;
            Some((node.id.clone(), reported))
        });
        let mut encryption: BTreeMap<NodeId, Encryption> = encryption.collect();
        // This node's own report may be out of date.
        encryption.insert(me.clone(), self.own_encryption());
        let remaining = reports
            .iter()
            .filter(|(n, _)| n.state != NodeState::Removed);
        let sites = self.sites.get();
        let mut nodes: Vec<Node> = remaining
            .map(|(n, report)| self.observed_node(n, report.as_deref(), &lan_addresses, &sites))
            .collect();
        let objects = self.context.cache.networks();
        // A node that has just rejoined may not know yet where its tasks were moved.
        if self.context.confidence() != Confidence::Rejoined {
            let assigned = entries
                .iter()
                .map(|(name, e)| (name.as_str(), &*e.assignments));
            network::mark_superseded(
                &mut nodes,
                &objects.networks,
                network::assigned_nodes(assigned),
            );
        }
        let ingress = self.context.cache.ingress();
        let services = entries.values().flat_map(|entry| {
            let project = &entry.stack.project;
            let active = entry.stack.active.iter();
            let active = active.filter_map(|name| project.any_service(name));
            active.map(|service| (&project.name, service))
        });
        let routed = services.filter(|(_, s)| is_routed(s, ingress.settings.as_ref()));
        let routed = routed.map(|(stack, s)| (stack.clone(), s.name.clone()));
        let vantage = self.vantage();
        let all = self.ambassadors.ports(&vantage);
        let is_open = |f: &&ForwardedPort| {
            self.ambassadors.is_open(Port {
                udp: f.udp,
                number: f.port,
            })
        };
        let forwarded = all.iter().flat_map(|f| &f.targets).filter_map(|target| {
            let (stack, service) = target.service.split_once('/')?;
            Some((stack.to_owned(), service.to_owned()))
        });
        let bridges: BTreeSet<String> = super::host::bridges().into_keys().collect();
        NetworkState {
            routed: routed.chain(forwarded).chain(self.reached.all()).collect(),
            forwarded: all.iter().filter(is_open).cloned().collect(),
            encryption,
            sleepers,
            me,
            nodes,
            stacks: entries.values().map(|e| Arc::clone(&e.stack)).collect(),
            objects,
            director,
            bridged: bridges
                .iter()
                .filter_map(|name| network::vni_of_bridge(name))
                .collect(),
            bridges,
            link_mtu: self.link_mtu(),
            sites,
            vantage,
            is_observed,
        }
    }

    /// A node with its reported state. `lan_addresses` are addresses of services, which a node's device has
    /// while the node holds them.
    fn observed_node(
        &self,
        node: &wharfie_api::Node,
        report: Option<&Report>,
        lan_addresses: &BTreeSet<IpAddr>,
        sites: &SiteState,
    ) -> Node {
        // A node reports the address that it sends from, so the other nodes send to the same one.
        let underlay = report.and_then(|r| r.underlay);
        let objects = self.context.cache.networks();
        let containers = report.map(|r| self.converted.of(&node.id, r, &objects.networks));
        Node {
            id: node.id.clone(),
            name: node.name.clone(),
            zone: node.labels.get(ZONE_LABEL).cloned().unwrap_or_default(),
            address: underlay.or_else(|| fallback_address(node, lan_addresses)),
            inner: sites
                .reach(&node.id)
                .uses_inner
                .then(|| site::inner_address(&node.id).into()),
            site: site::name(&node.labels, report.map(|r| &r.site)).to_owned(),
            live: node.me || node.may_answer(),
            is_long_silent: !node.may_answer() && now() - node.since > LONG_SILENCE_MS,
            // This node's own report is empty until the Engine has answered.
            heard: report.is_some_and(|r| !node.me || !r.engine.is_empty()),
            drained: self.context.cache.is_drained(&node.id),
            own: report
                .map(|r| CopyOnWrite(Arc::clone(&r.own)))
                .unwrap_or_default(),
            containers: containers.unwrap_or_default(),
            engine_subnets: match report {
                Some(report) if node.me => network::engine_subnets(report),
                _ => Vec::new(),
            },
        }
    }
}

/// The underlay address of a node that reports none, because it has not reported yet or runs an older
/// version: its first address that belongs to no service. All nodes know the addresses in the same order, so
/// they agree.
fn fallback_address(node: &wharfie_api::Node, lan_addresses: &BTreeSet<IpAddr>) -> Option<IpAddr> {
    let all = node
        .addresses
        .iter()
        .filter_map(|a| wharfie_api::host_of(a));
    let all: Vec<IpAddr> = all.filter(|ip| !lan_addresses.contains(ip)).collect();
    let v4 = all.iter().find(|a| a.is_ipv4());
    v4.or(all.first()).copied()
}

#[cfg(test)]
mod tests {
    use crate::testing::{Cluster, wait_until};

    #[tokio::test]
    async fn a_node_is_heard_together_with_its_encryption() {
        let cluster = Cluster::start(&["alpha", "beta"]).await;
        let networks = &cluster.members[0].agent.networks;
        let of_beta = || {
            let state = networks.state();
            let heard = state.nodes().any(|n| n.id == "beta-id" && n.heard);
            (heard, state.encryption.contains_key("beta-id"))
        };
        wait_until(|| of_beta() == (true, true)).await;
        for reads in 1..=4 {
            cluster.net.hide_reports(reads);
            let (heard, has_encryption) = of_beta();
            assert_eq!(heard, has_encryption, "it arrives after {reads} reads");
        }
    }
}
