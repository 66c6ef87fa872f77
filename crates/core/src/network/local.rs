//! Translates the networks of a project into what a single node creates: bridges with this node's
//! part of the addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use wharfie_compose::model::{IpamPool, Network as Definition, Project};

use super::layout::Layout;
use super::mtu::MTU_OPTION;
use super::slice::{node_addresses, slices_of};
use super::{Claims, Network, Networks, Pool, Slices, StaticAddresses};
use crate::NodeId;
use crate::model::desired::Stack;
use crate::model::labels;
use crate::model::published_port::spans_nodes;
use crate::model::report::Report;

/// Option of the Engine's bridge driver that sets the name of the device.
pub const BRIDGE_NAME_OPTION: &str = "com.docker.network.bridge.name";
/// Option of the Engine's bridge driver: whether outgoing packets get the host's address.
const MASQUERADE_OPTION: &str = "com.docker.network.bridge.enable_ip_masquerade";

/// Prefix of the bridge names of networks that span nodes.
pub const BRIDGE_PREFIX: &str = "wbr";

/// Returns the name of the bridge of a network. It is the same on all nodes, and short enough for
/// the kernel's limit of 15 characters.
#[must_use]
pub fn bridge_name(vni: u32) -> String {
    format!("{BRIDGE_PREFIX}{vni:06x}")
}

/// The inverse of [`bridge_name`].
#[must_use]
pub fn vni_of_bridge(name: &str) -> Option<u32> {
    let vni = u32::from_str_radix(name.strip_prefix(BRIDGE_PREFIX)?, 16).ok()?;
    (bridge_name(vni) == name).then_some(vni)
}

/// Returns the networks of a stack that still exist only on a single host, because the stack was
/// started when the cluster had one node.
pub fn single_host_networks<'a>(
    stack: &'a Stack,
    networks: &'a Networks,
) -> impl Iterator<Item = &'a str> + 'a {
    let services = stack.services();
    let services = services.filter_map(|s| stack.project.any_service(s));
    let keys: BTreeSet<&String> = services.flat_map(|s| s.networks.keys()).collect();
    let used = keys.into_iter();
    let used = used.filter_map(|key| stack.project.networks.get(key));
    let own = used.filter(|n| spans_nodes(&stack.project, n) && !networks.contains_key(&n.name));
    own.map(|n| n.name.as_str())
}

/// The networks of a node's Engine from the time when it was alone, whose names belong to cluster networks by now.
pub fn former_networks<'a>(
    report: &'a Report,
    networks: &'a Networks,
) -> impl Iterator<Item = &'a str> {
    let bridges = report.bridges.iter();
    let former = bridges.filter(|(device, name)| {
        !device.starts_with(BRIDGE_PREFIX) && networks.contains_key(*name)
    });
    former.map(|(_, name)| name.as_str())
}

/// The subnets of the networks that a node's Engine manages alone, with their names.
#[must_use]
pub fn engine_subnets(report: &Report) -> Vec<(String, ipnet::IpNet)> {
    let routes = report.routes.iter();
    let named =
        routes.filter_map(|(subnet, device)| Some((report.bridges.get(device)?.clone(), *subnet)));
    named.collect()
}

/// Replaces the networks of a project by what this node creates for them: bridges with the node's
/// part of the addresses. Networks in which the node has no slice stay unchanged, and so do
/// networks that the Engine manages alone.
pub fn localize(
    project: &mut Project,
    networks: &Networks,
    slices: &Slices,
    node: &NodeId,
    fixed: &StaticAddresses,
) {
    let none = Claims::new();
    for definition in project.networks.values_mut() {
        if definition.labels.contains_key(labels::RESOLVER) {
            continue;
        }
        let Some(network) = networks.get(&definition.name) else {
            continue;
        };
        let claims = slices.get(&definition.name).unwrap_or(&none);
        let fixed = fixed.on(&definition.name);
        let Some(own) = node_addresses(network, claims, node, &fixed) else {
            continue;
        };
        let Some(first) = slices_of(claims, node).first().copied() else {
            continue;
        };
        if definition.external {
            // Another stack defines this network.
            let resolver = own.gateway.all().next().map(|a| a.to_string());
            let resolver = resolver.map(|r| (labels::RESOLVER.to_owned(), r));
            definition.labels.extend(resolver);
            continue;
        }
        let addresses = Layout::of(network);
        let addresses = addresses.addresses(first << addresses.slice_size().trailing_zeros());
        let gateways = (
            own.gateway.v4.map(IpAddr::V4),
            own.gateway.v6.map(IpAddr::V6),
        );
        let starts = (addresses.v4.map(IpAddr::V4), addresses.v6.map(IpAddr::V6));
        let v4 = pool(network.v4.as_ref(), gateways.0, starts.0, network);
        let v6 = pool(network.v6.as_ref(), gateways.1, starts.1, network);
        make_local(definition, network, v4.into_iter().chain(v6).collect());
    }
}

fn make_local(definition: &mut Definition, network: &Network, pools: Vec<IpamPool>) {
    let hash = wharfie_compose::network_hash(definition);
    definition
        .labels
        .insert(labels::DEFINITION.to_owned(), hash);
    let resolver = pools.first().map(|p| p.gateway.clone());
    let resolver = resolver.map(|r| (labels::RESOLVER.to_owned(), r));
    definition.labels.extend(resolver);
    "bridge".clone_into(&mut definition.driver);
    // The node itself isolates the network: the Engine's isolation would also block DNS answers.
    // Until the node has done so, for example after a boot, nothing outside answers an address that
    // is not the host's.
    definition.internal = false;
    definition.ipam.driver.clear();
    definition.ipam.config = pools;
    definition.enable_ipv6 = network.v6.is_some().then_some(true);
    let options = &mut definition.driver_opts;
    if network.internal {
        options.insert(MASQUERADE_OPTION.to_owned(), "false".to_owned());
    }
    options.insert(BRIDGE_NAME_OPTION.to_owned(), bridge_name(network.vni));
    options
        .entry(MTU_OPTION.to_owned())
        .or_insert_with(|| network.mtu().to_string());
}

/// Returns the address pool for the Engine. Addresses that the Engine chooses itself come from the
/// node's oldest slice.
fn pool(
    pool: Option<&Pool>,
    gateway: Option<IpAddr>,
    start: Option<IpAddr>,
    network: &Network,
) -> Option<IpamPool> {
    let pool = pool?;
    let bits = Layout::of(network).slice_size().trailing_zeros();
    let bits = u8::try_from(bits).unwrap_or(u8::MAX);
    let prefix = pool.subnet.max_prefix_len().saturating_sub(bits);
    let range = start.and_then(|a| Some(IpNet::new(a, prefix).ok()?.trunc()));
    let kept = pool.kept.iter();
    Some(IpamPool {
        subnet: pool.subnet.to_string(),
        gateway: gateway.map(|g| g.to_string()).unwrap_or_default(),
        ip_range: range.map(|r| r.to_string()).unwrap_or_default(),
        aux_addresses: kept.map(|(k, a)| (k.clone(), a.to_string())).collect(),
        ..IpamPool::default()
    })
}

/// What a cleanup removed from a node, and what it kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CleanupReport {
    /// What was removed, one line each.
    pub removed: Vec<String>,
    /// What was kept and why, one line each.
    pub kept: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::super::Slice;
    use super::*;

    #[test]
    fn networks_become_the_nodes_part_of_them() {
        let subnet = "10.128.64.0/18".parse().unwrap();
        let network = Network {
            vni: 0xab_cdef,
            v4: Some(Pool::chosen(subnet)),
            internal: true,
            ..Network::default()
        };
        let networks = Networks::from([("shop_default".to_owned(), network)]);
        let claim = |node: &str, since| Slice {
            node: node.into(),
            since,
        };
        let claims = Claims::from([(0, claim("a", 1)), (2, claim("b", 2)), (1, claim("b", 3))]);
        let slices = Slices::from([("shop_default".to_owned(), claims)]);
        let definition = Definition {
            name: "shop_default".to_owned(),
            driver: "overlay".to_owned(),
            ..Definition::default()
        };
        let mut project = Project::default();
        project
            .networks
            .insert("default".to_owned(), definition.clone());
        let before = project.clone();
        let fixed = StaticAddresses::default();
        localize(&mut project, &networks, &slices, &"c".into(), &fixed);
        assert_eq!(project, before, "without a slice nothing changes");
        localize(&mut project, &networks, &slices, &"b".into(), &fixed);
        let local = &project.networks["default"];
        assert_eq!(local.driver, "bridge");
        assert_eq!(local.driver_opts[BRIDGE_NAME_OPTION], "wbrabcdef");
        assert_eq!(local.driver_opts[MTU_OPTION], "1450");
        assert_eq!(local.driver_opts[MASQUERADE_OPTION], "false");
        let [pool] = local.ipam.config.as_slice() else {
            panic!("{local:?}");
        };
        assert_eq!(pool.subnet, "10.128.64.0/18");
        assert_eq!(
            (pool.gateway.as_str(), pool.ip_range.as_str()),
            ("10.128.64.129", "10.128.64.128/26")
        );
        // A second call changes nothing.
        let once = project.clone();
        localize(&mut project, &networks, &slices, &"b".into(), &fixed);
        assert_eq!(project, once);
    }
}
