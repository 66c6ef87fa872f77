//! Forwarding entries for VXLAN devices: which containers are on other nodes, and behind which
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{NetworkSnapshot, Node};
use crate::model::attachment::{Attachment, Mac};
use crate::support::hash::Map;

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

/// Returns the cluster networks of this node's containers.
pub(super) fn used_here<'a>(snapshot: &NetworkSnapshot<'a>) -> BTreeSet<&'a str> {
    let me = snapshot.nodes.iter().find(|n| n.id == snapshot.me);
    let used = me.into_iter().flat_map(used_by);
    used.filter(|n| snapshot.networks.contains_key(*n))
        .collect()
}

/// Returns the cluster networks that this node takes part in: those of its containers, and those of
/// services whose ports every node publishes.
#[must_use]
pub fn networks_here<'a>(snapshot: &NetworkSnapshot<'a>) -> BTreeSet<&'a str> {
    let stacks = snapshot.stacks.iter();
    let ingress = stacks.flat_map(|stack| {
        super::publish::ingress_networks(stack, snapshot.networks, snapshot.routed)
    });
    used_here(snapshot).into_iter().chain(ingress).collect()
}

/// Returns the wanted networks of this node that have endpoints on other nodes. Nodes that do not answer
/// are included: their containers may still be reachable, although DNS prefers other tasks
/// meanwhile. Two nodes without containers on a network send each other nothing there, and get no entries for that.
#[must_use]
pub fn overlays(
    snapshot: &NetworkSnapshot,
    is_wanted: impl Fn(&str) -> bool,
) -> BTreeMap<String, Overlay> {
    let mut all: BTreeMap<String, Overlay> = BTreeMap::new();
    // If two endpoints have the same address, the later one wins. So live nodes and running
    // containers come last.
    let mut nodes: Vec<&Node> = snapshot
        .nodes
        .iter()
        .filter(|n| n.id != snapshot.me)
        .collect();
    nodes.sort_by_key(|n| (n.live, &n.id));
    let here = networks_here(snapshot)
        .into_iter()
        .filter(|name| is_wanted(name));
    let mut endpoints: Map<&str, Vec<Endpoint>> = here.map(|name| (name, Vec::new())).collect();
    for (position, node) in nodes.iter().enumerate() {
        for container in &node.containers {
            let runs = container.state == crate::State::Running;
            for (name, at) in &container.networks {
                if let Some(on) = endpoints.get_mut(name.as_str()) {
                    on.push((position, Some((runs, &container.id)), at));
                }
            }
        }
    }
    let mut running_here: Map<&str, Vec<IpAddr>> = Map::default();
    let me = snapshot.nodes.iter().filter(|n| n.id == snapshot.me);
    let own = me.flat_map(|node| node.containers.iter());
    for (name, at) in own
        .filter(|c| c.state == crate::State::Running)
        .flat_map(|c| &c.networks)
    {
        running_here
            .entry(name.as_str())
            .or_default()
            .extend(at.addresses());
    }
    let used = used_here(snapshot);
    for (name, mut endpoints) in endpoints {
        let Some(network) = snapshot.networks.get(name) else {
            continue;
        };
        let peers: BTreeSet<usize> = if used.contains(name) {
            (0..nodes.len()).collect()
        } else {
            endpoints.iter().map(|(position, ..)| *position).collect()
        };
        let bridge = |position: usize| Some((position, None, nodes[position].own.get(name)?));
        endpoints.extend(peers.into_iter().filter_map(bridge));
        endpoints.sort_by_key(|(position, container, _)| (*position, *container));
        let mut overlay = Overlay {
            vni: network.vni,
            remote: BTreeMap::new(),
        };
        for (position, _, at) in endpoints {
            if let Some(host) = nodes[position].overlay_address() {
                add(&mut overlay, at, host, network);
            }
        }
        // A task with a fixed address may have come here from a node that is lost, and whose last report still has it.
        for address in running_here.remove(name).into_iter().flatten() {
            overlay.remote.remove(&address);
        }
        if !overlay.remote.is_empty() {
            all.insert(name.to_owned(), overlay);
        }
    }
    all
}

/// A bridge or a container on a network: the position of its node; whether the container runs, and its id; its addresses.
type Endpoint<'a> = (usize, Option<(bool, &'a str)>, &'a Attachment);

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
