//! The cluster networks as `wharfie network ls` and `inspect` show them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use wharfie_api::Node;
use wharfie_api::network::{Attached, NetworkInfo, NodePart};
use wharfie_core::Stack;
use wharfie_core::model::report::{Report, ReportedContainer};
use wharfie_core::network::{
    self, Claims, Layout, Network, Networks, bridge_name, conflicts, on_network, route_overlaps,
    slices_of,
};

use super::host::reported_routes;
use super::{active_networks, host};
use crate::context::NetworkObjects;
use crate::network::NetworkManager;

impl NetworkManager {
    /// All cluster networks, by name.
    pub(super) fn network_infos(&self) -> Vec<NetworkInfo> {
        let objects = self.context.cache.networks();
        let nodes = self.context.nodes.with_reports();
        let stacks = self.context.cache.stacks();
        let static_addresses = self.static_addresses();
        let bridges = host::bridges();
        let mut users = users_by_network(stacks.values().map(|e| &*e.stack));
        let mut faults = faults_by_network(&objects.networks, &nodes);
        let by_node = Vec::from_iter(nodes.iter().map(|n| (n, containers_by_network(n))));
        let infos = objects.networks.iter().map(|(name, object)| {
            let none = Claims::new();
            let claims = objects.slices.get(name).unwrap_or(&none);
            let reserved = static_addresses.on(name);
            let mut parts = BTreeMap::new();
            let mut containers = Vec::new();
            for (node, by_network) in &by_node {
                let on_network = by_network.get(name.as_str()).map_or(&[][..], Vec::as_slice);
                let slices = slices_of(claims, &node.id);
                if on_network.is_empty() && slices.is_empty() {
                    continue;
                }
                let own = network::node_addresses(object, claims, &node.id, &reserved);
                let reported = node.report.as_ref().and_then(|r| r.own.get(name));
                let bridge = if node.me {
                    bridges.get(&bridge_name(object.vni))
                } else {
                    None
                };
                let part = NodePart {
                    slices: slices.iter().map(|s| slice_range(object, *s)).collect(),
                    gateway: own.iter().flat_map(|o| o.gateway.all()).collect(),
                    own: own.iter().flat_map(|o| o.own.all()).collect(),
                    bridge: bridge.copied().or(reported.and_then(|r| r.mac)),
                    away: (!node.me && !node.may_answer()).then(|| node.unreachable_reason()),
                };
                parts.insert(node.name.clone(), part);
                containers.extend(on_network.iter().map(|c| attached(node, name, c)));
            }
            containers.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
            NetworkInfo {
                name: name.clone(),
                object: object.clone(),
                encrypted: false,
                stacks: users.remove(name.as_str()).unwrap_or_default(),
                nodes: parts,
                services: service_addresses(&objects, name),
                containers,
                faults: Vec::from_iter(faults.remove(name).unwrap_or_default()),
            }
        });
        infos.collect()
    }
}

/// Problems with each network on all nodes.
fn faults_by_network(networks: &Networks, nodes: &[Node]) -> BTreeMap<String, BTreeSet<String>> {
    let mut faults = BTreeMap::<String, BTreeSet<String>>::new();
    let mut add = |name: &str, what| faults.entry(name.to_owned()).or_default().insert(what);
    for node in nodes.iter().filter(|n| n.me || n.may_answer()) {
        let Some(report) = &node.report else { continue };
        for fault in &report.network_faults {
            let concerns = |name: &&String| fault.between || fault.network == **name;
            for name in networks.keys().filter(concerns) {
                add(name, format!("node {}: {}", node.name, fault.what));
            }
        }
        let routes = reported_routes(&node.name, report);
        for (name, subnet, route) in route_overlaps(networks, &routes) {
            // The node reports overlaps itself once they have lasted for a while.
            if !reports_fault(report, &name) {
                add(
                    &name,
                    format!("its subnet {subnet} overlaps the route {route}"),
                );
            }
        }
    }
    for conflict in conflicts(networks) {
        add(&conflict.stays, conflict.to_string());
        add(&conflict.other, conflict.to_string());
    }
    faults
}

/// Whether a node reports a problem with a network.
fn reports_fault(report: &Report, network: &str) -> bool {
    report.network_faults.iter().any(|f| f.network == network)
}

/// The containers of a node on each network.
fn containers_by_network(node: &Node) -> BTreeMap<&str, Vec<&ReportedContainer>> {
    let mut all = BTreeMap::<&str, Vec<_>>::new();
    for container in node.report.iter().flat_map(|r| &r.containers) {
        for network in container.attachments.keys() {
            all.entry(network).or_default().push(container);
        }
    }
    all
}

fn attached(node: &Node, network: &str, c: &ReportedContainer) -> Attached {
    let at = c.attachments.get(network).copied().unwrap_or_default();
    Attached {
        id: c.id.clone(),
        name: c.name.clone(),
        node: node.name.clone(),
        stack: c.project.clone(),
        service: c.service.clone(),
        state: c.state.as_str().to_owned(),
        addresses: at.addresses().collect(),
        mac: at.mac,
    }
}

/// First and last address of a slice, for IPv4 and IPv6.
fn slice_range(object: &Network, slice: u32) -> String {
    let layout = Layout::of(object);
    let first = slice * layout.slice_size();
    let (first, last) = (
        layout.addresses(first),
        layout.addresses(first + layout.slice_size() - 1),
    );
    let pairs = first.all().zip(last.all());
    let pairs: Vec<String> = pairs.map(|(a, b)| format!("{a}-{b}")).collect();
    pairs.join(", ")
}

/// Names of the stacks with active services on each network.
pub(super) fn users_by_network<'a>(
    stacks: impl Iterator<Item = &'a Stack>,
) -> BTreeMap<&'a str, Vec<String>> {
    let mut all = BTreeMap::<&str, Vec<String>>::new();
    for stack in stacks {
        let keys = active_networks(stack).into_iter();
        let networks = keys.filter_map(|key| stack.project.networks.get(key));
        for name in BTreeSet::from_iter(networks.map(|n| n.name.as_str())) {
            all.entry(name)
                .or_default()
                .push(stack.project.name.clone());
        }
    }
    all
}

/// Addresses of the services on a network, by `stack/service`.
fn service_addresses(objects: &NetworkObjects, network: &str) -> BTreeMap<String, Vec<IpAddr>> {
    let addresses = on_network(&objects.vips, network).map(|(key, vip)| {
        let name = format!("{}/{}", key.stack, key.service);
        (name, vip.addresses().collect())
    });
    addresses.collect()
}
