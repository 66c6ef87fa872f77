//! Forwarding entries for VXLAN devices: which containers are on other nodes, and behind which
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{NetworkSnapshot, Node};
use crate::attachment::{Attachment, Mac};

/// A network on this node that needs a VXLAN device, because it has containers on other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// VXLAN network identifier.
    pub vni: u32,
    /// Endpoints on other nodes, by address. Neighbour and forwarding entries are set from these.
    pub remote: BTreeMap<IpAddr, Remote>,
}

/// An endpoint on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    /// Hardware address.
    pub mac: Mac,
    /// Underlay address of its host.
    pub host: IpAddr,
}

impl Overlay {
    /// Returns the underlay addresses of all hosts with endpoints.
    #[must_use]
    pub fn hosts(&self) -> BTreeSet<IpAddr> {
        self.remote.values().map(|r| r.host).collect()
    }

    /// Returns the forwarding entries: hardware address to underlay address.
    #[must_use]
    pub fn forwarding(&self) -> BTreeMap<Mac, IpAddr> {
        self.remote.values().map(|r| (r.mac, r.host)).collect()
    }
}

/// Returns the networks of the containers on a node, running or not.
pub(super) fn used_by(node: &Node) -> impl Iterator<Item = &str> {
    let used: BTreeSet<&str> = node
        .containers
        .iter()
        .flat_map(|c| c.networks.keys().map(String::as_str))
        .collect();
    used.into_iter()
}

/// Returns the cluster networks that this node takes part in: those of its containers, and those of
/// services whose ports every node publishes.
#[must_use]
pub fn networks_here<'a>(snapshot: &NetworkSnapshot<'a>) -> BTreeSet<&'a str> {
    let me = snapshot.nodes.iter().find(|n| n.id == snapshot.me);
    let used = me.into_iter().flat_map(used_by);
    let used = used.filter(|n| snapshot.networks.contains_key(*n));
    let stacks = snapshot.stacks.iter();
    let ingress = stacks.flat_map(|stack| {
        super::publish::ingress_networks(stack, snapshot.networks, snapshot.routed)
    });
    used.chain(ingress).collect()
}

/// Returns the networks of this node that have endpoints on other nodes. Nodes that do not answer
/// are included: their containers may still be reachable, although DNS prefers other tasks
/// meanwhile.
#[must_use]
pub fn overlays(snapshot: &NetworkSnapshot) -> BTreeMap<String, Overlay> {
    let mut all: BTreeMap<String, Overlay> = BTreeMap::new();
    // If two endpoints have the same address, the later one wins. So live nodes and running
    // containers come last.
    let mut nodes: Vec<&Node> = snapshot
        .nodes
        .iter()
        .filter(|n| n.id != snapshot.me)
        .collect();
    nodes.sort_by_key(|n| (n.live, &n.id));
    // Grouped by network, so that the cost of a network depends only on its own endpoints.
    let nodes: Vec<(&Node, BTreeMap<&str, Vec<Endpoint>>)> = nodes
        .into_iter()
        .map(|node| (node, endpoints_by_network(node)))
        .collect();
    for name in networks_here(snapshot) {
        let Some(network) = snapshot.networks.get(name) else {
            continue;
        };
        let mut overlay = Overlay {
            vni: network.vni,
            remote: BTreeMap::new(),
        };
        for (node, on) in &nodes {
            let Some(host) = node.overlay_address() else {
                continue;
            };
            let containers = on.get(name).into_iter().flatten();
            let attachments = containers.map(|(_, _, at)| *at);
            let all = node.own.get(name).into_iter().chain(attachments);
            for at in all.filter(|at| at.mac.is_some()) {
                add(&mut overlay, at, host, network);
            }
        }
        if !overlay.remote.is_empty() {
            all.insert(name.to_owned(), overlay);
        }
    }
    all
}

/// A container on a network: whether it runs, its id, and its addresses.
type Endpoint<'a> = (bool, &'a str, &'a Attachment);

/// Groups the containers of a node by network. Running ones come last.
fn endpoints_by_network(node: &Node) -> BTreeMap<&str, Vec<Endpoint<'_>>> {
    let mut on: BTreeMap<&str, Vec<Endpoint<'_>>> = BTreeMap::new();
    for container in &node.containers {
        let runs = container.state == crate::State::Running;
        for (name, at) in &container.networks {
            let all = on.entry(name).or_default();
            all.push((runs, &container.id, at));
        }
    }
    for all in on.values_mut() {
        all.sort_by_key(|(runs, id, _)| (*runs, *id));
    }
    on
}

fn add(overlay: &mut Overlay, at: &Attachment, host: IpAddr, network: &super::Network) {
    let Some(mac) = at.mac else {
        return;
    };
    let shared = |a: &IpAddr| network.pools().any(|p| p.gateway == Some(*a));
    // A gateway that the compose file sets exists on every node. Each node uses its own.
    for address in at.addresses().filter(|a| !shared(a)) {
        overlay.remote.insert(address, Remote { mac, host });
    }
}
