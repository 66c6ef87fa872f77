//! Networks with too few addresses to be shared out among nodes. Such a network is *local*: it is the Engine's, as on a single
//! host, and its services run on one node. So are the other networks of those services, unless they are meant for other stacks.

use std::collections::BTreeSet;

use ipnet::IpNet;
use serde_json::Value;
use wharfie_compose::model::{Network, Project, Service};

use super::cidr::IpNetExt;
use super::protection::has_standby;

/// Lists the names of the local networks in a stored project.
const KEY: &str = "x-wharfie-local-networks";
/// A `/28` has blocks for three nodes, and each block has room for three containers at most.
const MAX_BITS: u8 = 4;

fn is_bridge(network: &Network) -> bool {
    !network.external && matches!(network.driver.as_str(), "" | "bridge")
}

/// Whether a file gives a network so few addresses, and does not ask for an overlay.
#[must_use]
pub fn is_small(network: &Network) -> bool {
    let pools = network.ipam.config.iter();
    let ranges = pools.flat_map(|pool| [&pool.subnet, &pool.ip_range]);
    let mut ranges = ranges.filter_map(|text| text.parse::<IpNet>().ok());
    is_bridge(network) && ranges.any(|range| range.free_bits() <= MAX_BITS)
}

/// The keys of the networks that are local if one is, and the services on them.
fn around<'p>(project: &'p Project, key: &'p String) -> (BTreeSet<&'p String>, Vec<&'p Service>) {
    let follows = |key: &&String| {
        project.networks.get(*key).is_some_and(|network| {
            let has_own_name = network.name != format!("{}_{key}", project.name);
            is_small(network) || is_bridge(network) && !has_own_name
        })
    };
    let all = project.services.values();
    let mut others = Vec::from_iter(all.chain(project.disabled_services.values()));
    let (mut keys, mut services) = (BTreeSet::from([key]), Vec::new());
    let is_on = |service: &Service, keys: &BTreeSet<&String>| {
        service.networks.keys().any(|key| keys.contains(key))
    };
    while let Some(index) = others.iter().position(|service| is_on(service, &keys)) {
        let service = others.swap_remove(index);
        keys.extend(service.networks.keys().filter(follows));
        services.push(service);
    }
    (keys, services)
}

/// Whether the settings of services let them run on one node, and move together.
fn may_share_node(project: &Project, services: &[&Service]) -> bool {
    let needs_nodes = |service: &&Service| {
        let has_fixed_port = service.ports.iter().any(|port| !port.published.is_empty());
        let is_spread = service.deploy.as_ref().is_some_and(|deploy| {
            deploy.placement.max_replicas > 0
                || !deploy.placement.preferences.is_empty()
                || has_fixed_port && deploy.replicas.is_some_and(|count| count > 1)
        });
        is_spread || service.is_global() || has_standby(project, service)
    };
    let constraints = services.iter().map(|service| {
        let deploy = service.deploy.as_ref();
        deploy.map_or(&[][..], |deploy| &deploy.placement.constraints)
    });
    !services.iter().any(needs_nodes) && BTreeSet::from_iter(constraints).len() <= 1
}

fn names(project: &Project) -> impl Iterator<Item = &str> {
    let names = project.extensions.get(KEY).and_then(Value::as_array);
    names.into_iter().flatten().filter_map(Value::as_str)
}

fn set_names(project: &mut Project, names: BTreeSet<String>) {
    if names.is_empty() {
        project.extensions.remove(KEY);
    } else {
        project
            .extensions
            .insert(KEY.to_owned(), Value::from_iter(names));
    }
}

/// Notes in a project which of its networks are local. `must_span` gets the name of a network.
pub fn resolve(project: &mut Project, must_span: impl Fn(&str) -> bool) {
    let mut local = BTreeSet::new();
    for (key, _) in project.networks.iter().filter(|(_, n)| is_small(n)) {
        let (keys, services) = around(project, key);
        let networks = keys.into_iter().filter_map(|key| project.networks.get(key));
        let names = Vec::from_iter(networks.map(|network| network.name.clone()));
        if may_share_node(project, &services) && !names.iter().any(|name| must_span(name)) {
            local.extend(names);
        }
    }
    set_names(project, local);
}

/// Keeps the networks of a service local when it is copied into a project that lacks them.
pub(crate) fn copy_marks(to: &mut Project, from: &Project, service: &Service) {
    let new =
        of_service(from, service).filter(|name| to.networks.values().all(|n| n.name != *name));
    let all = names(to).chain(new).map(str::to_owned).collect();
    set_names(to, all);
}

/// Whether a project has a local network.
#[must_use]
pub fn has_any(project: &Project) -> bool {
    project.extensions.contains_key(KEY)
}

/// Whether a network of a project is local.
#[must_use]
pub fn is_local(project: &Project, network: &Network) -> bool {
    names(project).any(|name| name == network.name)
}

/// The names of the local networks that a service is on.
pub fn of_service<'p>(project: &'p Project, service: &'p Service) -> impl Iterator<Item = &'p str> {
    let networks = service.networks.keys();
    let networks = networks.filter_map(|key| project.networks.get(key));
    let local = networks.filter(|network| is_local(project, network));
    local.map(|network| network.name.as_str())
}
