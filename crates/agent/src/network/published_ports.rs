//! Published ports, which every node of their site answers, wherever the tasks run.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use wharfie_core::director::{Owner, Redirect};
use wharfie_core::ingress::forwarded::ForwardedPort;
use wharfie_core::model::extension::Affinity;
use wharfie_core::model::report::NetworkFault;
use wharfie_core::network::firewall::Protocol;
use wharfie_core::network::publish::{PublishedPort, ingress_network, not_published, publish};
use wharfie_core::network::{NodeContainer, TaskIndex, bridge_name, scope};
use wharfie_edge::forward::{Port, Targets};
use wharfie_hostnet::{
    self as net, DockerUserRule, Error, Gateway, Mac, Namespace, Published, Publisher, Publishing,
    forget_port, forget_untranslated,
};

use super::flows::Flows;
use super::state::NetworkState;

/// The desired published ports of this node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PublishedPorts {
    publishing: Publishing,
    /// Targets of each port for programs on this host, whose connections the agent forwards itself.
    pub(super) forwards: BTreeMap<Port, Targets>,
    /// The service of each port, as `stack/service`.
    owners: BTreeMap<PublishedPort, String>,
    /// Networks on which published connections reach the tasks of a service, by stack and service.
    ingress_networks: BTreeMap<(String, String), BTreeSet<String>>,
    /// Forwarded ports that the kernel serves, with their generations: connections that began with an earlier one
    /// are cut.
    generations: BTreeMap<u16, u64>,
    /// Messages about ports that several services publish, or that the DNS zone has.
    pub(super) clashes: Vec<String>,
    /// The ports that this node cannot publish.
    pub(super) unpublished: Vec<NetworkFault>,
}

fn protocol(protocol: Protocol) -> net::Protocol {
    match protocol {
        Protocol::Udp => net::Protocol::Udp,
        Protocol::Sctp => net::Protocol::Sctp,
        Protocol::Tcp | Protocol::Icmp => net::Protocol::Tcp,
    }
}

/// Whether this node is at a site of a service.
fn is_served(state: &NetworkState, stack: &str, service: &str) -> bool {
    let stacks = state.stacks();
    let found = stacks.binary_search_by(|other| other.project.name.as_str().cmp(stack));
    found.is_ok_and(|index| scope::is_served(&stacks[index], service, &state.vantage))
}

/// Messages about stacks whose ports have no node.
pub(super) fn lost_sites(state: &NetworkState) -> impl Iterator<Item = String> {
    let stacks = state.stacks().iter();
    stacks.filter_map(|stack| scope::lost_site(stack, &state.vantage))
}

/// Port and addresses behind a forwarded port, if the kernel can forward its connections.
fn kernel_targets(state: &NetworkState, forwarded: &ForwardedPort) -> Option<(u16, Vec<IpAddr>)> {
    if !forwarded.is_plain {
        return None;
    }
    let target = forwarded.targets.first()?;
    let Some((stack, service)) = target.service.split_once('/') else {
        let server: SocketAddr = target.service.parse().ok()?;
        let is_remote = !server.ip().to_canonical().is_loopback();
        return is_remote.then(|| (server.port(), vec![server.ip()]));
    };
    let stack = state.stacks().iter().find(|s| s.project.name == stack)?;
    let service = stack.project.any_service(service)?;
    let tasks = state.with_snapshot(|snapshot| {
        TaskIndex::of(snapshot, [&*stack.project.name]).reachable(stack, service)
    });
    // Packets from other hosts cannot reach a loopback address.
    let is_remote = tasks.iter().all(|task| !task.is_loopback());
    is_remote.then_some((target.port?, tasks))
}

impl PublishedPorts {
    /// The ports whose network has a bridge on this node.
    pub(super) fn of(state: &NetworkState) -> Self {
        let table = state.with_snapshot(publish);
        let zone_port = state.director.zone_port();
        let mut published = Self {
            clashes: table.clashes,
            ..Self::default()
        };
        for (port, service) in table.ports {
            let Some(object) = state.objects.networks.get(&service.network) else {
                continue;
            };
            if !state.bridges.contains(&bridge_name(object.vni)) {
                continue;
            }
            // The zone's UDP sockets would share their port.
            if zone_port == Some(port.port) {
                let owner = format!("{}/{}", service.stack, service.service);
                let why = "this node serves the DNS zone there; `wharfie director init --dns-port PORT` chooses another port";
                published.unpublished.push(not_published(port, &owner, why));
                continue;
            }
            let owner = (service.stack.clone(), service.service.clone());
            let networks = published.ingress_networks.entry(owner).or_default();
            networks.insert(service.network);
            // The tasks here still answer through the nodes that do publish the port.
            if !is_served(state, &service.stack, &service.service) {
                continue;
            }
            let tasks = service.backends.iter().flat_map(|b| {
                let v4 = b.v4.map(IpAddr::V4);
                let v6 = b.v6.map(IpAddr::V6);
                v4.into_iter().chain(v6)
            });
            let tasks: Vec<IpAddr> = tasks.collect();
            let affinity = service.affinity != Affinity::None;
            if matches!(port.protocol, Protocol::Tcp | Protocol::Udp) {
                let key = Port {
                    udp: port.protocol == Protocol::Udp,
                    number: port.port,
                };
                let all = tasks.iter().map(|a| SocketAddr::new(*a, service.target));
                let all = all.map(Into::into).collect();
                published.forwards.insert(
                    key,
                    Targets {
                        all,
                        affinity,
                        ..Targets::default()
                    },
                );
            }
            published.publishing.ports.push(Published {
                protocol: protocol(port.protocol),
                port: port.port,
                target: service.target,
                tasks,
                affinity,
            });
            let owner = format!("{}/{}", service.stack, service.service);
            published.owners.insert(port, owner);
        }
        published.add_lan_networks(state);
        for forwarded in &state.forwarded {
            published.add_forwarded(state, forwarded);
        }
        let networks = state.objects.networks.values();
        let bridged = networks.filter(|n| state.bridges.contains(&bridge_name(n.vni)));
        let subnets = bridged.flat_map(|n| n.pools().map(|p| p.subnet));
        published.publishing.subnets = subnets.collect();
        published
    }

    /// Has the kernel forward the connections of a port, if it can. The proxy keeps the port open: for programs on
    /// this host, and for all others if the kernel cannot.
    fn add_forwarded(&mut self, state: &NetworkState, forwarded: &ForwardedPort) {
        let is_taken = |p: &Published| p.protocol == net::Protocol::Tcp && p.port == forwarded.port;
        if self.publishing.ports.iter().any(is_taken) {
            let port = forwarded.port;
            self.clashes.push(format!(
                "an ambassador and another service need port {port}: `wharfie ambassador ls` lists the ambassadors"
            ));
            return;
        }
        let Some((target, tasks)) = kernel_targets(state, forwarded) else {
            return;
        };
        self.generations
            .insert(forwarded.port, forwarded.generation);
        // Neither servers outside of the cluster nor tasks know that these connections came through this host.
        self.publishing.without_reply_routes.extend(&tasks);
        self.publishing.ports.push(Published {
            protocol: net::Protocol::Tcp,
            port: forwarded.port,
            target,
            tasks,
            affinity: false,
        });
    }

    /// Adds the networks of services with a LAN address, since connections to it arrive in the same way.
    fn add_lan_networks(&mut self, state: &NetworkState) {
        let networks = &state.objects.networks;
        let addresses = state.director.addresses.iter();
        for (owner, _) in addresses.filter(|(_, a)| a.freed.is_none()) {
            let Owner::Service { stack, service, .. } = owner else {
                continue;
            };
            let mut stacks = state.stacks().iter();
            let found = stacks.find(|s| s.project.name == *stack);
            let network = found.and_then(|s| {
                let definition = s.project.any_service(service)?;
                ingress_network(s, definition, networks)
            });
            if let Some(network) = network {
                let key = (stack.clone(), service.clone());
                let networks = self.ingress_networks.entry(key).or_default();
                networks.insert(network.to_owned());
            }
        }
    }

    /// Whether this node publishes a port.
    pub(super) fn contains(&self, protocol: net::Protocol, port: u16) -> bool {
        self.publishing
            .ports
            .iter()
            .any(|p| (p.protocol, p.port) == (protocol, port))
    }

    /// Leaves out ports that the agent could not open on this host.
    pub(super) fn remove_unavailable(&mut self, ports: &BTreeMap<Port, io::Error>) {
        for (port, error) in ports {
            let kind = if port.udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            };
            let key = PublishedPort {
                protocol: kind,
                port: port.number,
            };
            let owner = self.owners.get(&key).map_or("", String::as_str);
            let why = match error.kind() {
                io::ErrorKind::AddrInUse => "another program on this host uses it".to_owned(),
                _ => error.to_string(),
            };
            self.unpublished.push(not_published(key, owner, &why));
            let kind = protocol(kind);
            let is_other = |p: &Published| (p.protocol, p.port) != (kind, port.number);
            self.publishing.ports.retain(is_other);
        }
    }

    /// The gateways through which nodes forward published connections to a container: one for each node and
    /// network.
    pub(super) fn reply_gateways(
        &self,
        state: &NetworkState,
        container: &NodeContainer,
    ) -> Vec<Gateway> {
        if container.oneoff {
            return Vec::new();
        }
        let service = (container.stack.clone(), container.service.clone());
        let networks = self.ingress_networks.get(&service).into_iter().flatten();
        let networks = networks.filter(|name| container.networks.contains_key(*name));
        let gateways = networks.flat_map(|name| {
            let nodes = state.nodes().filter_map(move |n| n.own.get(name));
            nodes.filter_map(|at| {
                Some(Gateway {
                    mac: Mac(at.mac?.0),
                    addresses: at.addresses().collect(),
                })
            })
        });
        gateways.collect()
    }
}

/// The UDP ports that lead to tasks.
fn udp_ports(publishing: &Publishing) -> BTreeSet<u16> {
    let ports = publishing.ports.iter();
    let served = ports.filter(|p| p.protocol == net::Protocol::Udp && !p.tasks.is_empty());
    served.map(|p| p.port).collect()
}

/// Publishes ports in the kernel.
#[derive(Default)]
pub(super) struct PortPublisher {
    kernel: Option<(Publisher, DockerUserRule)>,
    applied: Publishing,
    generations: BTreeMap<u16, u64>,
    flows: Flows,
}

impl PortPublisher {
    /// Whether no port is published.
    pub(super) fn is_empty(&self) -> bool {
        self.kernel.is_none()
    }

    /// Ends this host's flows to tasks that are no longer live: those through published ports, and those
    /// through redirected LAN addresses.
    ///
    /// # Errors
    /// The host's network namespace cannot be opened.
    pub(super) fn end_dead_flows(
        &mut self,
        redirects: &[Redirect],
        live: &BTreeSet<IpAddr>,
        recheck: bool,
    ) -> Result<(), Error> {
        let published = self.applied.ports.iter().flat_map(|p| &p.tasks);
        let redirected = redirects.iter().flat_map(|r| &r.tasks);
        let backends = published.chain(redirected).copied();
        self.flows.set_backends(backends);
        self.flows.end_dead(&Namespace::here()?, live, recheck);
        Ok(())
    }

    /// Publishes exactly these ports.
    pub(super) fn apply(&mut self, desired: &PublishedPorts, repair: bool) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.generations, desired.generations.clone());
        let is_cut = |port: &&Published| {
            let former = before.get(&port.port);
            former.is_some_and(|former| self.generations.get(&port.port) > Some(former))
        };
        let cut = self.applied.ports.iter().filter(is_cut);
        let cut: Vec<(u16, BTreeSet<IpAddr>)> = cut
            .map(|p| (p.port, p.tasks.iter().copied().collect()))
            .collect();
        self.publish(&desired.publishing, repair)?;
        for (port, tasks) in cut {
            // Without its entry, a connection leads to another target, which resets it.
            forget_port(&Namespace::here()?, &tasks, net::Protocol::Tcp, port)?;
        }
        Ok(())
    }

    fn publish(&mut self, desired: &Publishing, repair: bool) -> Result<(), Error> {
        if desired.ports.is_empty() {
            return match self.kernel.take() {
                Some((mut publisher, mut docker_rule)) => {
                    self.applied = Publishing::default();
                    publisher.purge()?;
                    docker_rule.set_enabled(false).map(drop)
                }
                None => Ok(()),
            };
        }
        if self.applied == *desired && self.kernel.is_some() && !repair {
            return Ok(());
        }
        let (mut publisher, mut docker_rule) = match self.kernel.take() {
            Some(kernel) => kernel,
            None => {
                let host = Namespace::here()?;
                (Publisher::open(&host)?, DockerUserRule::open(&host)?)
            }
        };
        if docker_rule.set_enabled(true)? {
            let is_repaired = publisher.apply(desired)? && repair;
            let mut opened = udp_ports(desired);
            if !is_repaired {
                opened = &opened - &udp_ports(&self.applied);
            }
            if !opened.is_empty() {
                forget_untranslated(&Namespace::here()?, &opened)?;
            }
        } else {
            // Docker's filter may drop redirected packets. Without our rules, the agent itself forwards the
            // connections.
            publisher.purge()?;
        }
        self.kernel = Some((publisher, docker_rule));
        self.applied = desired.clone();
        Ok(())
    }
}
