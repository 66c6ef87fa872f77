//! Overlay networks: the objects that describe them, and this node's part of them in the Engine and the
//! kernel.

mod allocate;
mod bridge_bypass;
mod bridges;
mod change;
mod cleanup;
mod container_dns;
mod container_netns;
mod converted;
mod encryption;
mod engine_rules;
mod faults;
mod firewall;
mod firewall_log;
mod firewalled_start;
mod flows;
mod hairpin;
mod holds;
mod host;
mod host_firewall;
mod inspect;
mod ipam;
mod names;
mod neighbours;
mod one_host;
mod overlays;
mod pid_lookup;
mod ping;
mod probes;
mod published_ports;
mod quarantine;
mod reached;
mod reconciler;
mod repair;
mod resolvers;
mod routes;
mod site_state;
mod sites;
mod state;
mod timings;
mod trace;
mod underlay;
mod usage;
mod user_networks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use wharfie_core::Stack;
use wharfie_core::network::NodeAddresses;
use wharfie_edge::dns;

use crate::ambassadors::Ambassadors;
use crate::context::{Context, ServiceName};
use crate::error::AgentError;
use crate::sleep::Sleepers;

use converted::ConvertedContainers;
use encryption::Keys;
pub(crate) use engine_rules::watch_engine_rules;
use faults::Faults;
use firewall_log::FirewallLog;
pub(crate) use holds::HeldServices;
pub(crate) use host::host_routes;
use host_firewall::FirewallOpenings;
use ipam::Addressing;
pub(crate) use probes::probe_peers;
use quarantine::Quarantine;
pub(crate) use reached::Reached;
use reached::ReachedServices;
pub(crate) use reconciler::reconcile;
pub(crate) use routes::routes as api;
use site_state::Sites;
pub(crate) use sites::track_sites;
pub(crate) use state::{ENGINE_STARTUP_TIMEOUT, STARTUP_POLL_INTERVAL};
use underlay::UnderlayLink;
pub(crate) use underlay::track_underlay;
use usage::Meters;

/// The overlay networks of this node.
pub(crate) struct NetworkManager {
    pub(crate) context: Arc<Context>,
    pub(crate) sleepers: Arc<Sleepers>,
    pub(crate) ambassadors: Arc<Ambassadors>,
    /// Services that users of this node connect to directly.
    reached: ReachedServices,
    /// Addresses of containers whose firewalls are not in place yet.
    quarantine: Quarantine,
    /// This host's underlay address, and the MTU of its link.
    underlay: UnderlayLink,
    /// Which nodes are at other sites, and the paths to them.
    sites: Sites,
    /// Which nodes have been at this one's site.
    neighbours: neighbours::StoredNeighbours,
    /// This node's keys for packets between nodes.
    keys: Keys,
    /// Addresses that were recently assigned to containers.
    addressing: Addressing,
    /// Current problems with networks on this node.
    faults: Faults,
    /// Packets that firewalls drop on this node.
    firewall_log: FirewallLog,
    /// Our rules in the firewall of the host.
    host_firewall: FirewallOpenings,
    /// The use of tasks that may sleep.
    meters: Meters,
    converted: ConvertedContainers,
    /// The DNS server for containers, once the reconciler has started it.
    dns_server: OnceLock<Arc<dns::Server>>,
}

impl NetworkManager {
    /// Opens the networks, with the underlay address that the store remembers.
    pub(crate) fn open(context: Arc<Context>) -> Result<Arc<Self>, AgentError> {
        let sites = Sites::read(&context.replica)?;
        Ok(Arc::new(Self {
            neighbours: neighbours::StoredNeighbours::read(&context, &sites.get())?,
            underlay: UnderlayLink::read(&context.replica)?,
            sites,
            sleepers: Sleepers::new(Arc::clone(&context)),
            ambassadors: Ambassadors::new(Arc::clone(&context)),
            reached: ReachedServices::default(),
            quarantine: Quarantine::default(),
            keys: Keys::default(),
            addressing: Addressing::default(),
            faults: Faults::default(),
            firewall_log: FirewallLog::default(),
            host_firewall: FirewallOpenings::default(),
            meters: Meters::default(),
            converted: ConvertedContainers::default(),
            dns_server: OnceLock::new(),
            context,
        }))
    }

    /// Gives this node a way to a service, until the returned value is dropped.
    pub(crate) fn reach(&self, service: ServiceName) -> Reached {
        self.reached.enter(service, &self.context.notify)
    }

    /// The counters of the DNS server for containers.
    pub(crate) fn dns_counters(&self) -> Vec<(&'static str, u64)> {
        let server = self.dns_server.get();
        server.map(|s| s.metrics().all()).unwrap_or_default()
    }
}

/// The DNS resolver of a node's containers on a network: the node's gateway address there.
fn resolver(own: &NodeAddresses) -> Option<IpAddr> {
    own.gateway.all().next()
}

/// Keys of the networks that the active services of a stack are on.
fn active_networks(stack: &Stack) -> BTreeSet<&str> {
    let services = stack.services();
    let services = services.filter_map(|s| stack.project.any_service(s));
    services
        .flat_map(|s| s.networks.keys().map(String::as_str))
        .collect()
}

/// Addresses by the name of their network.
type AddressesByNetwork = BTreeMap<String, BTreeSet<IpAddr>>;
