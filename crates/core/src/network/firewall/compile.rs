//! Compiles the firewall of a container into plain rules, in which services and networks are
//! replaced by their addresses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::model::desired::Stack;
use crate::model::firewall::{Action, Firewall, Ports, Protocol, Rule};
use crate::model::service_address::VipKey;
use crate::network::NetworkSnapshot;
use crate::network::snapshot::Index;
use crate::stack::transit;

/// The rules for one container. They decide on new connections only: see [`Match`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ruleset {
    /// Rules for incoming packets, or `None` if they are not filtered.
    pub ingress: Option<Chain>,
    /// Rules for outgoing packets, or `None` if they are not filtered.
    pub egress: Option<Chain>,
    /// Whether dropped packets are logged.
    pub log: bool,
}

/// The rules of one direction. The first match decides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The rules.
    pub lines: Vec<Line>,
    /// What happens to packets that match no rule.
    pub default: Action,
}

/// A compiled rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Which packets match.
    pub matches: Match,
    /// What happens to them.
    pub action: Action,
    /// Where the rule comes from, for output and as a comment in the kernel: `egress[2]`,
    /// `established`.
    pub why: String,
}

/// Which packets a rule matches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Match {
    /// Packets on the loopback interface.
    Loopback,
    /// Packets of open connections, and errors about them (`ct state established,related`).
    Established,
    /// ICMPv6 types 133 to 137 (neighbour discovery, RFC 4861). IPv6 does not work without them.
    Discovery,
    /// Packets that match all fields. Empty fields match everything.
    Fields {
        /// Protocols.
        protocols: Vec<Protocol>,
        /// Destination ports.
        ports: Vec<Ports>,
        /// Addresses of the peer. `None` matches every peer, an empty set matches none.
        peers: Option<BTreeSet<IpNet>>,
        /// Interfaces. A trailing `*` matches any suffix.
        interfaces: Vec<String>,
    },
}

/// The first packet of a connection, as seen by the rules of one direction.
#[derive(Debug, Clone, Copy)]
pub struct Packet<'a> {
    /// Protocol.
    pub protocol: Protocol,
    /// Destination port, where the protocol has ports.
    pub port: u16,
    /// Address of the peer.
    pub peer: IpAddr,
    /// Interface in the container.
    pub interface: &'a str,
}

impl Chain {
    /// Returns what happens to the first packet of a connection, and the rule that decides.
    #[must_use]
    pub fn verdict(&self, packet: &Packet) -> (Action, &str) {
        let line = self.lines.iter().find(|l| l.matches.matches(packet));
        line.map_or((self.default, "default"), |l| (l.action, l.why.as_str()))
    }
}

impl Match {
    fn matches(&self, packet: &Packet) -> bool {
        match self {
            Self::Loopback => packet.interface == "lo",
            // The first packet of a connection never belongs to an open one.
            Self::Established | Self::Discovery => false,
            Self::Fields {
                protocols,
                ports,
                peers,
                interfaces,
            } => {
                let named = |i: &String| match i.strip_suffix('*') {
                    Some(start) => packet.interface.starts_with(start),
                    None => packet.interface == i,
                };
                let protocol = protocols.is_empty() || protocols.contains(&packet.protocol);
                let has_ports = packet.protocol != Protocol::Icmp;
                let within = |p: &Ports| (p.first..=p.last).contains(&packet.port);
                let port = ports.is_empty() || (has_ports && ports.iter().any(within));
                let peers = peers.as_ref();
                let peer = peers.is_none_or(|p| p.iter().any(|c| c.contains(&packet.peer)));
                let interface = interfaces.is_empty() || interfaces.iter().any(named);
                protocol && port && peer && interface
            }
        }
    }
}

/// Compiles firewalls for the current state. One compiler serves all containers of a node.
pub struct Compiler<'a> {
    snapshot: &'a NetworkSnapshot<'a>,
    index: Index<'a>,
}

impl std::fmt::Debug for Compiler<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Compiler").finish_non_exhaustive()
    }
}

impl<'a> Compiler<'a> {
    /// Creates a compiler for a snapshot.
    #[must_use]
    pub fn new(snapshot: &'a NetworkSnapshot<'a>) -> Self {
        Self {
            snapshot,
            index: Index::of(snapshot),
        }
    }

    /// Compiles the firewall of a service of a stack. `resolvers` are the addresses to which its
    /// containers send DNS queries.
    #[must_use]
    pub fn compile(
        &self,
        firewall: &Firewall,
        stack: &Stack,
        resolvers: &BTreeSet<IpAddr>,
    ) -> Ruleset {
        let chain = |rules: &Option<Vec<Rule>>, direction: &str| {
            let rules = rules.as_ref()?;
            let line = |matches, why: &str| Line {
                matches,
                action: Action::Accept,
                why: why.to_owned(),
            };
            let mut lines = vec![
                line(Match::Loopback, "loopback"),
                line(Match::Established, "established"),
                line(Match::Discovery, "neighbours"),
            ];
            if direction == "egress" && firewall.dns && !resolvers.is_empty() {
                let dns = Match::Fields {
                    protocols: vec![Protocol::Udp, Protocol::Tcp],
                    ports: vec![Ports {
                        first: 53,
                        last: 53,
                    }],
                    peers: Some(resolvers.iter().map(|a| IpNet::from(*a)).collect()),
                    interfaces: Vec::new(),
                };
                lines.push(line(dns, "dns"));
            }
            for (i, rule) in rules.iter().enumerate() {
                lines.push(Line {
                    matches: self.compile_match(stack, rule),
                    action: rule.action,
                    why: format!("{direction}[{i}]"),
                });
            }
            Some(Chain {
                lines,
                default: firewall.default,
            })
        };
        Ruleset {
            ingress: chain(&firewall.ingress, "ingress"),
            egress: chain(&firewall.egress, "egress"),
            log: firewall.log,
        }
    }

    fn compile_match(&self, stack: &Stack, rule: &Rule) -> Match {
        let matches_all_peers =
            rule.cidrs.is_empty() && rule.services.is_empty() && rule.networks.is_empty();
        let mut peers: BTreeSet<IpNet> = rule.cidrs.iter().copied().collect();
        let project = &stack.project;
        let name = |key: &String| project.networks.get(key).map_or("", |n| n.name.as_str());
        // A network has other names while the cluster's replaces that of one Engine.
        let named: BTreeSet<String> = (rule.networks.iter().map(name))
            .flat_map(|n| {
                [
                    n.to_owned(),
                    transit::former_name(n),
                    transit::network_name(n),
                ]
            })
            .collect();
        if rule.services.is_empty() {
            let networks = named.iter().filter_map(|n| self.snapshot.networks.get(n));
            peers.extend(networks.flat_map(|n| n.pools().map(|p| p.subnet)));
            let of_engine = self.snapshot.nodes.iter().flat_map(|n| &n.engine_subnets);
            peers.extend(of_engine.filter_map(|(n, subnet)| named.contains(n).then_some(*subnet)));
        }
        for service in &rule.services {
            let on = |network: &str| named.is_empty() || named.contains(network);
            for network in self.index.networks.keys().filter(|n| on(n)) {
                peers.extend(self.service_addresses(network, &project.name, service));
                peers.extend(self.run_addresses(network, stack, service));
            }
        }
        let mut protocols = rule.protocols.clone();
        if protocols.is_empty() && !rule.ports.is_empty() {
            protocols = vec![Protocol::Tcp, Protocol::Udp];
        }
        Match::Fields {
            protocols,
            ports: rule.ports.clone(),
            peers: (!matches_all_peers).then_some(peers),
            interfaces: rule.interfaces.clone(),
        }
    }

    /// Returns the addresses of the runs of a job on a network, or of a service's `before-rollout`.
    fn run_addresses(&self, network: &str, stack: &Stack, service: &str) -> Vec<IpNet> {
        let hook = crate::model::names::job_name(service);
        let is_meant =
            |name: &String| (name == service || *name == hook) && stack.jobs.contains(name);
        let others = self
            .index
            .networks
            .get(network)
            .into_iter()
            .flat_map(|n| &n.others);
        let runs = others
            .filter(|m| m.container.stack == stack.project.name && is_meant(&m.container.service));
        runs.flat_map(|m| m.at.addresses())
            .map(IpNet::from)
            .collect()
    }

    /// Returns the addresses of a service on a network: its own, and those of its tasks in any
    /// state, since a task that is starting may already open connections.
    fn service_addresses(&self, network: &str, stack: &str, service: &str) -> Vec<IpNet> {
        let service_tasks = self.index.service(network, stack, service);
        let tasks = service_tasks.into_iter().flat_map(|s| &s.tasks);
        let tasks = tasks.flat_map(|m| m.at.addresses());
        let key = VipKey {
            network: network.to_owned(),
            stack: stack.to_owned(),
            service: service.to_owned(),
        };
        let own = self.snapshot.vips.get(&key);
        let own = own.into_iter().flat_map(super::super::Vip::addresses);
        tasks.chain(own).map(IpNet::from).collect()
    }
}

impl Ruleset {
    /// Rules that block everything, for a container with invalid settings.
    #[must_use]
    pub fn closed() -> Self {
        let chain = || {
            Some(Chain {
                lines: Vec::new(),
                default: Action::Drop,
            })
        };
        Self {
            ingress: chain(),
            egress: chain(),
            log: false,
        }
    }
}
