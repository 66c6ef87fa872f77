//! The public addresses of nodes, and which of them a name gets.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::Addresses;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::{NodeId, NodeName};

/// The label of a node that says what its public addresses are.
pub const ADDRESS_LABEL: &str = "wharfie.public-address";

/// The meaning of [`ADDRESS_LABEL`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressSource {
    /// The host's own public addresses. Its router's address counts only if no node has one of its own.
    Automatic,
    /// The host's own, or else that of its router.
    Router,
    /// The address in the answer of this URL.
    Lookup(String),
    /// These. There may be none.
    Fixed(Addresses),
    /// The label is not understood, so the node has no address.
    Invalid,
}

impl AddressSource {
    /// Reads the labels of a node.
    #[must_use]
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        match labels.get(ADDRESS_LABEL).map(|label| label.trim()) {
            None => Self::Automatic,
            Some("router") => Self::Router,
            Some("none") => Self::Fixed(Addresses::new()),
            Some(url) if url.starts_with("https://") => Self::Lookup(url.to_owned()),
            Some(list) => {
                let all = list.split(',').map(|address| address.trim().parse());
                all.collect::<Result<_, _>>()
                    .map_or(Self::Invalid, Self::Fixed)
            }
        }
    }
}

/// Whether the internet can route to an address.
#[must_use]
pub fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let [a, b, ..] = v4.octets();
            // RFC 6598: carriers and VPNs use it.
            let is_shared = a == 100 && (64..128).contains(&b);
            let is_local = v4.is_private() || v4.is_loopback() || v4.is_link_local();
            (1..224).contains(&a) && !is_local && !is_shared
        }
        // RFC 4291 section 2.4, as far as IANA has allocated it.
        IpAddr::V6(v6) => v6.segments()[0] >> 13 == 1,
    }
}

/// The public address in the answer of a service that names its client: a line with the address alone, or after `ip=`.
#[must_use]
pub fn address_in(answer: &str) -> Option<IpAddr> {
    let mut lines = answer.lines().map(|l| l.trim().trim_start_matches("ip="));
    let address = lines.find_map(|line| line.parse().ok())?;
    is_public(address).then_some(address)
}

/// The addresses that a node has found for itself. They are stored, since they are needed most when it is down.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FoundAddresses {
    /// Those of the host.
    pub own: Addresses,
    /// The public address of the host's router.
    pub outer: Option<IpAddr>,
}

impl FoundAddresses {
    /// From the addresses with which a host sends to the internet. A router that translates IPv4 usually blocks IPv6 from
    /// outside, which no probe from the same LAN would notice.
    #[must_use]
    pub fn of_host(sources: Addresses) -> Self {
        let is_behind_router = sources.iter().any(|a| a.is_ipv4() && !is_public(*a));
        let mut own = sources;
        own.retain(|address| is_public(*address) && !is_behind_router);
        Self { own, outer: None }
    }
}

/// A node, as far as public names depend on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicHost {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Its public addresses.
    pub addresses: Addresses,
    /// Whether its agent may be running.
    pub is_up: bool,
    /// Whether it is drained.
    pub is_drained: bool,
    /// The meaning of its label.
    pub source: AddressSource,
}

/// All nodes. `found` is by their ids.
#[must_use]
pub fn public_hosts(
    snapshot: &ClusterSnapshot,
    found: &BTreeMap<String, FoundAddresses>,
) -> Vec<PublicHost> {
    let nodes = snapshot.nodes.iter().zip(&snapshot.places);
    let nodes = Vec::from_iter(nodes.map(|(node, place)| {
        let found = found.get(node.id.as_str()).cloned().unwrap_or_default();
        (node, AddressSource::of(&place.labels), found)
    }));
    // A home beside a public host forwards no ports unless its user says so.
    let has_public_host = nodes.iter().any(|(_, source, found)| match source {
        AddressSource::Automatic => !found.own.is_empty(),
        AddressSource::Fixed(addresses) => !addresses.is_empty(),
        AddressSource::Router | AddressSource::Lookup(_) => true,
        AddressSource::Invalid => false,
    });
    let each = nodes.into_iter().map(|(node, source, found)| PublicHost {
        id: node.id.clone(),
        name: node.name.clone(),
        is_up: node.me || node.reachable,
        is_drained: node.is_drained,
        addresses: match &source {
            AddressSource::Fixed(addresses) => addresses.clone(),
            AddressSource::Invalid => Addresses::new(),
            AddressSource::Automatic if has_public_host => found.own,
            _ => found.own.into_iter().chain(found.outer).collect(),
        },
        source,
    });
    each.collect()
}

/// The addresses that leave the records when a node is drained: no other node has them, and another can take their visitors.
#[must_use]
pub fn leaving_addresses(hosts: &[PublicHost], node: &NodeId) -> Addresses {
    let others = hosts
        .iter()
        .filter(|host| host.id != node && host.is_up && !host.is_drained);
    let staying = Addresses::from_iter(others.flat_map(|host| &host.addresses).copied());
    let own = hosts.iter().filter(|host| host.id == node);
    let own = own.flat_map(|host| &host.addresses).copied();
    own.filter(|address| !staying.contains(address) && has_family_of(&staying, *address))
        .collect()
}

fn has_family_of(addresses: &Addresses, address: IpAddr) -> bool {
    addresses.iter().any(|a| a.is_ipv4() == address.is_ipv4())
}

/// The result of a connection to the proxy's ports at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It was accepted.
    Open,
    /// It was refused, or got no answer.
    Silent,
    /// The publisher has no route there.
    Unknown,
    /// It has failed at the publisher's own router. Many routers forward nothing that comes from their LAN.
    BehindRouter,
}

/// The addresses of all nodes, by what a name does with them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Targets {
    /// Those that it gets.
    serving: Addresses,
    /// Those that it keeps if it has them: either their node is up, or their port answers.
    doubtful: Addresses,
    /// Those of drained nodes.
    drained: Addresses,
    /// Those of drained nodes that answer. It gets them if it would have no other of their family.
    spare: Addresses,
    /// Those of all nodes.
    known: Addresses,
    /// Whether it keeps the others. Nodes may have joined without the knowledge of a minority.
    keeps_unknown: bool,
}

impl Targets {
    /// `answer` returns the result of the last probe of a node's address.
    pub(super) fn new(
        hosts: &[PublicHost],
        is_minority: bool,
        answer: impl Fn(&PublicHost, IpAddr) -> Answer,
    ) -> Self {
        let is_open = |host: &PublicHost| {
            host.addresses
                .iter()
                .any(|a| answer(host, *a) == Answer::Open)
        };
        let is_any_open = hosts.iter().any(|host| !host.is_drained && is_open(host));
        let mut targets = Self {
            keeps_unknown: is_minority,
            ..Self::default()
        };
        for host in hosts {
            for &address in &host.addresses {
                targets.known.insert(address);
                let works = match answer(host, address) {
                    Answer::Open => true,
                    Answer::Silent => false,
                    Answer::Unknown => host.is_up || is_open(host),
                    // A home's address is not revealed on a guess while another one works.
                    Answer::BehindRouter => {
                        host.is_up && (host.source != AddressSource::Automatic || !is_any_open)
                    }
                };
                if host.is_drained {
                    targets.drained.insert(address);
                    targets.spare.extend(works.then_some(address));
                } else if host.is_up && works {
                    targets.serving.insert(address);
                } else if host.is_up || works {
                    targets.doubtful.insert(address);
                }
            }
        }
        targets
    }

    pub(super) fn is_serving(&self, address: &IpAddr) -> bool {
        self.serving.contains(address)
    }

    /// The addresses for a name that has the `present` ones. Another publisher has put back the `restored` ones, so it is alive and
    /// answers there. The result is empty only if the name has no address, and none is known.
    pub(super) fn choose(&self, present: &Addresses, restored: &Addresses) -> Addresses {
        let stays = |address: &&IpAddr| {
            self.doubtful.contains(address)
                || self.keeps_unknown && !self.known.contains(address)
                || restored.contains(address) && !self.drained.contains(address)
        };
        let kept = present.iter().filter(stays);
        let mut chosen = Addresses::from_iter(self.serving.iter().chain(kept).copied());
        let needed = self.spare.iter().filter(|a| !has_family_of(&chosen, **a));
        chosen.extend(Vec::from_iter(needed.copied()));
        // Many visitors have no IPv6, and their resolvers would remember an empty answer for long.
        if !chosen.is_empty() && !chosen.iter().any(IpAddr::is_ipv4) {
            chosen.extend(present.intersection(&self.known).filter(|a| a.is_ipv4()));
        }
        if chosen.is_empty() {
            present.clone()
        } else {
            chosen
        }
    }
}
