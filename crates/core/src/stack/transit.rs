//! The move of running containers from a network of one Engine to the cluster network of the same name.
//!
//! An Engine cannot rename a network, nor change its addresses. So the containers that have to keep serving are *carried*:
//! they wait on a transit network while theirs is replaced. They still lack settings of the cluster, and may have cached
//! addresses, so their service gets a new revision, and a rollout replaces them.

use wharfie_compose::model::{Project, Service};

use crate::model::deploy_defaults::has_rollout;
use crate::model::desired::Stack;
use crate::model::firewall::{Firewall, firewall};
use crate::model::published_port::{PublishedPort, spans_nodes};
use crate::model::services::{RENEWED, renewal_key};

const SUFFIX: &str = ".transit";

/// The name of the network on which containers wait while this one is replaced.
#[must_use]
pub fn network_name(replaced: &str) -> String {
    format!("{replaced}{SUFFIX}")
}

/// A name that tells an Engine's network from the cluster network which has taken over its name.
#[must_use]
pub fn former_name(replaced: &str) -> String {
    format!("former {replaced}")
}

/// Whether a network is one on which containers wait.
#[must_use]
pub fn is_transit(network: &str) -> bool {
    network.ends_with(SUFFIX)
}

/// Whether the containers of a service are carried. Without rollouts they are replaced at once anyway. Static
/// addresses, rules of a firewall for one of the Engine's interfaces, and the ports that the cluster takes over would not work on the way.
#[must_use]
pub fn can_carry(project: &Project, service: &Service) -> bool {
    let mut attachments = service.networks.values().flatten();
    let is_portable = |firewall: Firewall| {
        let rules = firewall.ingress.iter().chain(&firewall.egress).flatten();
        let mut interfaces = rules.flat_map(|rule| &rule.interfaces);
        // Each network that a container joins gets a new number.
        interfaces.all(|name| name == "eth*" || !name.starts_with("eth"))
    };
    has_rollout(service)
        && firewall(project, service).is_ok_and(|firewall| firewall.is_none_or(is_portable))
        && service
            .ports
            .iter()
            .all(|port| PublishedPort::of(port).is_none())
        && service.mac_address.is_empty()
        && attachments.all(|at| {
            [
                &at.ipv4_address,
                &at.ipv6_address,
                &at.mac_address,
                &at.interface_name,
            ]
            .iter()
            .all(|fixed| fixed.is_empty())
        })
}

/// The services of a stack that a rollout moves to the cluster's networks. Imported containers have no revision to compare.
pub fn to_renew<'a>(before: &'a Stack, project: &'a Project) -> impl Iterator<Item = &'a str> {
    before.active.iter().map(String::as_str).filter(|name| {
        let service = project.any_service(name);
        before.adopted.is_empty()
            && service.is_some_and(|service| {
                let mut networks = service
                    .networks
                    .keys()
                    .filter_map(|key| project.networks.get(key));
                can_carry(project, service) && networks.any(|n| spans_nodes(project, n))
            })
    })
}

/// Gives a service a new revision. It keeps that in later versions of the project, which have to call this again.
pub fn renew(project: &mut Project, service: &str) {
    project
        .revisions
        .insert(renewal_key(service), String::new());
}

/// The services that have such a revision.
pub fn renewed(project: &Project) -> impl Iterator<Item = &str> {
    project
        .revisions
        .keys()
        .filter_map(|key| key.strip_prefix(RENEWED))
}
