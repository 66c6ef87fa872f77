//! A task that receives connections to a service.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use wharfie_compose::model::Service;

use super::publish::ingress_network;
use super::snapshot::{Member, NetworkSnapshot, NodeContainer, TaskReadiness};
use crate::attachment::Attachment;
use crate::desired::Stack;

/// A task behind a service address or an ingress port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// Task number.
    pub number: u32,
    /// Id of its node.
    pub node: String,
    /// IPv4.
    pub v4: Option<Ipv4Addr>,
    /// IPv6.
    pub v6: Option<Ipv6Addr>,
}

/// Returns the addresses at which this node reaches the ready tasks of a service. Tasks on draining
/// and silent nodes count if there are no others.
#[must_use]
pub fn reachable_tasks(
    snapshot: &NetworkSnapshot<'_>,
    stack: &Stack,
    service: &Service,
) -> Vec<IpAddr> {
    let network = ingress_network(stack, service, snapshot.networks);
    let mut found: Vec<(TaskReadiness, u32, IpAddr)> = Vec::new();
    for (number, node) in (0..).zip(snapshot.nodes) {
        let is_here = node.id == snapshot.me;
        let is_task = |c: &&NodeContainer| {
            !c.oneoff && c.stack == stack.project.name && c.service == service.name
        };
        for container in node.containers.iter().filter(is_task) {
            // A container in the network namespace of another one has its addresses.
            let mut all = node.containers.iter();
            let owner = all.find(|c| c.id == container.joined).unwrap_or(container);
            let host = owner.networks.contains_key("host").then(|| Attachment {
                v4: match (is_here, node.address) {
                    (false, Some(IpAddr::V4(address))) => Some(address),
                    (false, _) => None,
                    (true, _) => Some(Ipv4Addr::LOCALHOST),
                },
                ..Attachment::default()
            });
            let on_network = network.and_then(|name| owner.networks.get(name).copied());
            // The networks of a single Engine exist on its node alone.
            let has_address = |at: &&Attachment| at.addresses().next().is_some();
            let mut local = owner.networks.values().filter(|_| is_here);
            let local = local.find(has_address).copied();
            let Some(at) = host.or(on_network).or(local) else {
                continue;
            };
            let member = Member {
                node,
                number,
                container,
                at: &at,
            };
            let address = at.addresses().next();
            found.extend(address.map(|a| (member.readiness(), container.number, a)));
        }
    }
    found.retain(|(readiness, ..)| *readiness <= TaskReadiness::Silent);
    let best = found.iter().map(|(readiness, ..)| *readiness).min();
    found.sort_unstable();
    let best = found.into_iter().filter(|(r, ..)| Some(*r) == best);
    best.map(|(.., address)| address).collect()
}

pub(super) fn backend(member: &Member) -> Backend {
    Backend {
        number: member.container.number,
        node: member.node.id.clone(),
        v4: member.at.v4,
        v6: member.at.v6,
    }
}
