//! The reconcile loop of the networks: brings the kernel and the DNS server of this node to the desired
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wharfie_core::State;
use wharfie_core::director::{self, Redirect};
use wharfie_core::model::report::NetworkFault;
use wharfie_core::network::balance::balance;
use wharfie_core::network::encrypt::Plan;
use wharfie_core::network::interest::{Interest, REPAIR_INTERVAL, Urgency, repair_interval};
use wharfie_core::network::{self, bridge_name};
use wharfie_edge::dns;
use wharfie_edge::forward::Forwards;
use wharfie_host::RunningContainer;
use wharfie_hostnet::{
    ENCRYPTION_DEVICE, Error as NetError, IsolatedNetwork, Isolation, Isolator, Namespace,
    VXLAN_PORT, VethPair,
};
use wharfie_spawn::spawn_blocking;

use super::bridge_bypass::BridgeBypass;
use super::container_dns::dns_candidate;
use super::container_netns::{ContainerNetns, DesiredNetns, lan_vip, service_vips};
use super::encryption::{DeviceSettings, OverlayEncryption, PeerPlans, blocked_peers};
use super::faults::{CheckFaults, NO_NFTABLES, network_of_error, state_faults};
use super::firewall::{Firewalls, compile_firewalls, kernel_firewall};
use super::firewall_log::logged_containers;
use super::firewalled_start::add_missing_firewalls;
use super::hairpin::Hairpins;
use super::holds::Holds;
use super::names::Names;
use super::overlays::NodeOverlays;
use super::pid_lookup::PidLookup;
use super::published_ports::{PortPublisher, PublishedPorts, lost_sites};
use super::quarantine::Quarantine;
use super::resolvers::{container_resolvers, dns_listen_addresses};
use super::state::{NetworkState, STARTUP_POLL_INTERVAL, bridged_networks, service_of};
use super::timings::Timings;
use crate::context::now;
use crate::network::NetworkManager;

/// Debounce: a burst of changes is applied at once.
const DEBOUNCE: Duration = Duration::from_millis(3);
/// Pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The source of the reconciler's faults.
const FAULT_SOURCE: &str = "networks";

/// The desired state of the kernel.
struct Desired {
    dns_server: Arc<dns::Server>,
    state: NetworkState,
    ports: PublishedPorts,
    firewalls: Firewalls,
    peer_plans: PeerPlans,
    encryption_device: Option<DeviceSettings>,
    /// The only networks that have changed since the last run, if this node has no container on them.
    only: Option<BTreeSet<String>>,
}

/// Applies the desired state, and remembers what the kernel has.
#[derive(Default)]
struct Reconciler {
    overlays: NodeOverlays,
    bypass: BridgeBypass,
    hairpins: Hairpins,
    isolation: Option<(Isolator, Isolation)>,
    encryption: OverlayEncryption,
    ports: PortPublisher,
    holds: Holds,
    /// Namespaces of containers, by container ID.
    containers: BTreeMap<String, ContainerNetns>,
    /// UDP port of the cluster.
    cluster_port: u16,
    /// Whether addresses that a previous agent left in quarantine are released.
    released_leftovers: bool,
    /// Whether a container still waits for its firewall, because its namespace is not known yet.
    awaits_firewalls: bool,
    /// Whether the kernel has no nftables. Then services have no addresses of their own on this node.
    lacks_nftables: bool,
    faults: CheckFaults,
    timings: Timings,
}

/// Reconciles the networks of this node. Never returns.
pub(crate) async fn reconcile(manager: Arc<NetworkManager>) {
    let (mut names, catalogs) = Names::new();
    let settings = dns::Settings {
        runtime: Some(manager.context.executors.dns.handle.clone()),
        // The DNS executor has one thread.
        sockets: 1,
        ..dns::Settings::default()
    };
    let dns_server = Arc::new(dns::Server::new(settings, catalogs));
    manager.dns_server.get_or_init(|| Arc::clone(&dns_server));
    let cluster_port = manager.context.settings.borrow().cluster.listen.port();
    let mut reconciler = Reconciler {
        cluster_port,
        ..Reconciler::default()
    };
    let mut forwards = Forwards::default();
    let mut pids = PidLookup::new();
    let started = Instant::now();
    let mut next_repair = Instant::now() + REPAIR_INTERVAL;
    // Whether the store says that the kernel may contain something of ours. `None` if this is not known yet.
    let mut recorded = None;
    let interest = &manager.context.notify.network_interest;
    // The desired state of the last run. It is kept if that run met no fault, and only additions have been announced since.
    let mut settled: Option<Arc<Desired>> = None;
    loop {
        // A change during this run may concern networks that only this run finds.
        interest.send_replace(Interest::All);
        let is_urgent = manager.context.notify.networks.clear();
        let last = settled.take();
        let began = Instant::now();
        let has_work = manager.has_networks()
            || !manager.ambassadors.all().is_empty()
            || !manager.sleepers.is_empty();
        if reconciler.is_empty() && !has_work {
            reconciler = Reconciler {
                cluster_port,
                ..Reconciler::default()
            };
            manager.set_network_faults(FAULT_SOURCE, BTreeSet::new());
            if recorded != Some(false) && manager.remove_kernel_state().await {
                recorded = Some(false);
            }
            manager.context.notify.networks.notified().await;
            continue;
        }
        if recorded != Some(true) {
            manager.record_kernel_state().await;
            recorded = Some(true);
        }
        reconciler.timings.start();
        let mut state = manager.state();
        reconciler.timings.record("state");
        let (changed, mut failed) = manager.reconcile_bridges(&state).await;
        if changed {
            state = manager.state();
            manager.context.notify.report();
        }
        if manager.own_addresses() != *manager.context.nodes.report().borrow().own {
            // After a boot, the Engine recreates its bridges without an event. The other nodes need their new
            // MAC addresses.
            manager.context.notify.report();
        }
        if manager.context.is_closing() {
            // The agent is about to lose its connections to the other nodes, although their containers keep
            // running. So the kernel keeps its configuration, and the DNS server answers until the process
            // ends.
            return std::future::pending().await;
        }
        if reconciler.lacks_nftables {
            // Without service addresses, names resolve to the tasks.
            let mut objects = state.objects.as_ref().clone();
            objects.vips.clear();
            state.objects = Arc::new(objects);
            reconciler.add_fault(NO_NFTABLES.to_owned());
        }
        state_faults(&state, &manager.own_routes())
            .into_iter()
            .for_each(|f| reconciler.faults.add(f));
        reconciler.timings.record("bridges");
        let listen_addresses = dns_listen_addresses(&state);
        let resolvers = container_resolvers(&listen_addresses);
        let firewalls = state.with_snapshot(|snapshot| compile_firewalls(snapshot, &resolvers));
        if firewalls.is_empty() && state.is_cluster_known(started.elapsed()) {
            interest.send_replace(manager.interest(&state));
        }
        let new = reconciler.new_containers(&state, &firewalls);
        let needs_all =
            is_urgent || !firewalls.is_empty() || !new.is_empty() || Instant::now() >= next_repair;
        let only = match last {
            Some(last) if !needs_all => manager.changed_elsewhere(&last.state, &state),
            _ => None,
        };
        reconciler.timings.record("firewalls");
        // Until this node's containers are known, nothing answers DNS queries. Clients then try again,
        // whereas many give up when they hear that a name does not exist.
        if state.is_node_known(started.elapsed()) {
            names.update(&state, only.is_some());
            let errors = dns_server.listen(&listen_addresses).await.into_iter();
            let message = |(at, error)| format!("cannot answer DNS queries at {at}: {error}");
            failed.extend(errors.map(message));
        }
        reconciler.timings.record("names");
        let mut ports = PublishedPorts::of(&state);
        failed.append(&mut ports.clashes);
        reconciler.timings.record("ports");
        failed.extend(manager.repair_addresses(&state).await);
        let unavailable = forwards.set(&ports.forwards);
        ports.remove_unavailable(&unavailable);
        reconciler.timings.record("repair");
        let peer_plans = manager.plan_peers(&state);
        let blocked = blocked_peers(&peer_plans, &state);
        let encryption_device = manager.encryption_device(&state);
        let interval =
            state.with_snapshot(|snapshot| repair_interval(snapshot, !firewalls.is_empty()));
        let mut pause = manager.rotate_keys(&state, &peer_plans);
        // Blocked peers are no reason to retry soon.
        let has_failed = !(failed.is_empty() && ports.unpublished.is_empty());
        ports
            .unpublished
            .drain(..)
            .for_each(|f| reconciler.faults.add(f));
        failed.extend(blocked);
        failed.extend(lost_sites(&state));
        failed.into_iter().for_each(|f| reconciler.add_fault(f));
        reconciler.timings.record("plans");
        let repair = only.is_none() && Instant::now() >= next_repair;
        if repair {
            next_repair = Instant::now() + interval;
            manager.delete_stale_slices(&state).await;
        }
        next_repair = next_repair.min(Instant::now() + interval);
        pause = pause.min(next_repair.saturating_duration_since(Instant::now()));
        if !state.is_cluster_known(started.elapsed()) {
            // The configuration of the previous agent stays until the other nodes have reported their
            // containers. If there is none, as after a boot, isolation and firewalls are added at once.
            reconciler.isolate_if_missing(&state, &peer_plans);
            pids.request(&manager, new);
            add_missing_firewalls(&state, &firewalls, pids.found(), &manager.quarantine);
            tokio::select! {
                () = manager.context.notify.networks.notified() => {}
                () = pids.wait() => {}
                () = tokio::time::sleep(STARTUP_POLL_INTERVAL) => {}
            }
            continue;
        }
        let desired = Arc::new(Desired {
            dns_server: Arc::clone(&dns_server),
            state,
            ports,
            firewalls,
            peer_plans,
            encryption_device,
            only,
        });
        // A restarted container has a new namespace.
        reconciler.containers.retain(|id, _| !new.contains(id));
        pids.request(&manager, new);
        let running = pids.take_found();
        let applied = reconciler.apply_in_thread(&manager, &desired, running, repair);
        let Some((returned, is_complete)) = applied.await else {
            return;
        };
        reconciler = returned;
        reconciler.timings.finish();
        let (lasting, has_others) = reconciler.faults.finish_run();
        let is_settled =
            is_complete && lasting.is_empty() && !has_others && desired.firewalls.is_empty();
        manager.set_network_faults(FAULT_SOURCE, lasting);
        if !is_complete || has_failed || has_others {
            pause = pause.min(RETRY_DELAY);
        }

        // A firewall may have to drop the packets of a new container.
        let rested = if desired.firewalls.is_empty() {
            manager.context.rested_at(began)
        } else {
            began
        };
        tokio::select! {
            urgency = manager.context.notify.networks.notified_after(rested) => {
                settled = (is_settled && urgency == Urgency::Later).then(|| Arc::clone(&desired));
                tokio::time::sleep(DEBOUNCE).await;
            }
            () = names.catch_up(&desired.state) => {}
            () = pids.wait() => {}
            () = manager.context.busy.released() => {}
            // A firewall that is reloaded may flush our tables along with its own.
            () = manager.host_firewall.wait_for_repair() => next_repair = Instant::now(),
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Whether a container's network namespace needs configuration.
fn needs_configuration(
    state: &NetworkState,
    firewalls: &Firewalls,
    container: &network::NodeContainer,
) -> bool {
    let is_cluster_network = |name: &String| state.objects.networks.contains_key(name);
    let holds_lan_address = || {
        let mut addresses = state.director.addresses.values();
        addresses.any(|a| a.node == state.me)
    };
    // A container without an address uses the host's network, or none.
    let has_address = |c: &network::NodeContainer| {
        let mut attachments = c.networks.values();
        attachments.any(|a| a.addresses().next().is_some())
    };
    let is_affected = container.networks.keys().any(is_cluster_network)
        || firewalls.contains_key(&service_of(container))
        || state.may_sleep(container)
        || holds_lan_address();
    let has_own_namespace = container.joined.is_empty() && has_address(container);
    container.state == State::Running && has_own_namespace && is_affected
}

/// All addresses of a container.
fn addresses_of(container: &network::NodeContainer) -> impl Iterator<Item = IpAddr> {
    let attachments = container.networks.values();
    attachments.flat_map(network::Attachment::addresses)
}

impl Reconciler {
    /// Whether the kernel contains nothing of ours.
    fn is_empty(&self) -> bool {
        self.isolation.is_none()
            && self.encryption.is_empty()
            && self.overlays.is_empty()
            && self.containers.is_empty()
            && self.ports.is_empty()
            && self.holds.is_empty()
    }

    /// IDs of containers that need configuration, but whose namespaces are not open yet.
    fn new_containers(&self, state: &NetworkState, firewalls: &Firewalls) -> Vec<String> {
        let containers = state.this_node().map(|n| n.containers.as_slice());
        let containers = containers.unwrap_or_default().iter();
        let is_open = |c: &&network::NodeContainer| {
            let netns = self.containers.get(&c.id);
            netns.is_some_and(ContainerNetns::is_alive)
        };
        let new = containers.filter(|c| needs_configuration(state, firewalls, c) && !is_open(c));
        new.map(|c| c.id.clone()).collect()
    }

    /// Calls [`Self::apply`] in a thread that may block. Returns the reconciler, and whether everything
    /// succeeded. `running` has the containers whose PIDs were found since the last call.
    async fn apply_in_thread(
        mut self,
        manager: &Arc<NetworkManager>,
        desired: &Arc<Desired>,
        running: BTreeMap<String, RunningContainer>,
        repair: bool,
    ) -> Option<(Self, bool)> {
        let manager = Arc::clone(manager);
        let desired = Arc::clone(desired);
        let work = move || {
            let is_complete = self.apply(&desired, &running, &manager, repair);
            let namespace = |id: &str| Some(self.containers.get(id)?.namespace.clone());
            let logged = logged_containers(&desired.state, &desired.firewalls, namespace);
            let failed = manager.firewall_log.read_from(logged);
            failed.into_iter().for_each(|f| self.add_fault(f));
            if repair {
                manager.quarantine.release_expired(now());
            }
            (self, is_complete)
        };
        spawn_blocking(work).await.ok()
    }

    /// Adds a problem that concerns no single network.
    fn add_fault(&mut self, what: String) {
        self.faults.add(NetworkFault {
            what,
            ..NetworkFault::default()
        });
    }

    /// Brings the kernel to the desired state. With `repair`, this also restores what other programs changed.
    /// Returns whether everything succeeded.
    fn apply(
        &mut self,
        desired: &Desired,
        running: &BTreeMap<String, RunningContainer>,
        manager: &NetworkManager,
        repair: bool,
    ) -> bool {
        let quarantine = &manager.quarantine;
        let Desired {
            state,
            ports,
            peer_plans,
            encryption_device,
            ..
        } = desired;
        let mut failed = Vec::new();
        let has_bridges = bridged_networks(state).next().is_some();
        let repair = match manager.host_firewall.apply(has_bridges) {
            Ok(was_reloaded) => repair || was_reloaded,
            Err(NetError::NotSupported { .. }) => repair,
            Err(e) => {
                failed.push(format!(
                    "cannot open the host's firewall for cluster networks: {e}"
                ));
                repair
            }
        };
        let only = if repair { None } else { desired.only.as_ref() };
        // Encryption comes before the overlays, so that no packet leaves in clear text that should be encrypted.
        let device = encryption_device.as_ref();
        let mut isolated = None;
        let encrypted = if has_bridges {
            let is_used = |address: &IpAddr| self.overlays.may_send_to(*address);
            self.encryption.set_plans(state, peer_plans, is_used);
            // The isolation keeps decrypted packets on this host, so it begins before the device and ends after it.
            if device.is_some() {
                isolated = Some(self.isolate_networks(state, peer_plans, repair));
            }
            self.encryption.apply(state, device, repair)
        } else {
            self.encryption.purge(device)
        };
        let mut is_protected = encrypted.is_ok();
        match (encrypted, encryption_device) {
            (Err(e), _) => failed.push(e.to_string()),
            (Ok(()), Some(device)) => manager.report_key(device),
            (Ok(()), None) => {}
        }
        if let Err(e) = isolated.unwrap_or_else(|| self.isolate_networks(state, peer_plans, repair))
        {
            // A kernel without nftables cannot isolate networks. Its overlays work nevertheless.
            is_protected &= matches!(e, NetError::NotSupported { .. });
            failed.push(describe_error(e));
        }
        self.timings.record("protection");
        let mut is_complete = true;
        // After an error above, packets could leave in clear text, so overlays get no new endpoints.
        if is_protected && let Err(e) = self.overlays.apply(state, only, repair) {
            let network = network_of_error(&state.objects.networks, &e);
            let what = e.to_string();
            self.faults.add(NetworkFault {
                what: if network.is_empty() {
                    what
                } else {
                    format!("network {network}: {what}")
                },
                network,
                ..NetworkFault::default()
            });
            is_complete = false;
        }
        self.timings.record("overlays");
        let redirects = state.with_snapshot(|snapshot| {
            director::bypass_redirects(snapshot, &state.director.addresses)
        });
        let veth_pairs = only.is_none().then(|| {
            let (errors, veth_pairs) =
                self.configure_containers(desired, &redirects, running, quarantine, repair);
            failed.extend(errors);
            veth_pairs
        });
        self.timings.record("containers");
        self.overlays.remove_departed();
        self.timings.record("departed");
        if let Some(veth_pairs) = veth_pairs {
            self.bypass
                .apply(state, self.overlays.applied(), veth_pairs, repair);
        }
        self.timings.record("bypass");
        // Published ports come after the containers, whose reply routes they need.
        if let Err(e) = self.ports.apply(ports, repair) {
            failed.push(describe_error(e));
        }
        self.timings.record("publish");
        // Holds end after the ports lead to tasks again.
        let is_published = |protocol, port| ports.contains(protocol, port);
        let held = self
            .holds
            .apply(manager, state, is_published, &self.containers, repair);
        failed.extend(held.err().map(describe_error));
        let metered = manager
            .meters
            .apply(state, &self.containers, failed.is_empty());
        failed.extend(metered.err().map(describe_error));
        self.timings.record("sleep");
        // Flows end last, when all rules already send new packets to other tasks.
        let live = state.with_snapshot(|snapshot| snapshot.live_addresses());
        if let Err(e) = self.ports.end_dead_flows(&redirects, &live, repair) {
            failed.push(describe_error(e));
        }
        for netns in self.containers.values_mut() {
            netns.end_dead_flows(&live, repair);
        }
        self.timings.record("flows");
        // Addresses that a previous agent left in quarantine may belong to containers that still wait for
        // their firewalls.
        if !self.released_leftovers && !self.awaits_firewalls {
            quarantine.release_leftovers();
            self.released_leftovers = true;
        }
        is_complete &= failed.is_empty();
        failed.into_iter().for_each(|f| self.add_fault(f));
        is_complete
    }

    /// Isolates the networks on this host, unless the rules of a previous agent do so already.
    fn isolate_if_missing(&mut self, state: &NetworkState, peer_plans: &PeerPlans) {
        let is_there = || Isolator::open(&Namespace::here()?)?.is_there();
        if (self.isolation.is_some() || matches!(is_there(), Ok(false)))
            && let Err(e) = self.isolate_networks(state, peer_plans, false)
        {
            self.add_fault(describe_error(e));
        }
    }

    /// Isolates the networks on this host from each other.
    fn isolate_networks(
        &mut self,
        state: &NetworkState,
        peer_plans: &PeerPlans,
        repair: bool,
    ) -> Result<(), NetError> {
        let own = |name: &String| state.this_node().and_then(|n| n.own.get(name).copied());
        let networks = state.objects.networks.iter();
        let networks = networks.map(|(name, n)| (name, n, bridge_name(n.vni)));
        // The rules of an internal network exist before its bridge, so that its first container is never
        // connected to the outside.
        let networks =
            networks.filter(|(_, n, bridge)| n.internal || state.bridges.contains(bridge));
        let networks = networks.map(|(name, object, bridge)| {
            let gateways = object.pools().filter_map(|p| p.gateway);
            let own = own(name).unwrap_or_default();
            let addresses: BTreeSet<IpAddr> = own.addresses().chain(gateways).collect();
            IsolatedNetwork {
                bridge,
                gateways: addresses.into_iter().collect(),
                internal: object.internal,
            }
        });
        let is_blocked = |peer: &IpAddr| {
            let peer = peer_plans.get(peer);
            peer.is_some_and(|p| matches!(p.plan, Plan::Blocked(_)))
        };
        let desired = Isolation {
            networks: networks.collect(),
            ports: vec![VXLAN_PORT],
            vnis: state.objects.networks.values().map(|n| n.vni).collect(),
            closed: vec![self.cluster_port],
            peers: state.peer_addresses().filter(|p| !is_blocked(p)).collect(),
            underlay: Some(ENCRYPTION_DEVICE.to_owned()),
            encrypted: self.encryption.protected_peers(),
        };
        if desired.networks.is_empty() {
            return match self.isolation.take() {
                Some((mut isolator, _)) => isolator.purge(),
                None => Ok(()),
            };
        }
        let mut isolator = match self.isolation.take() {
            Some((isolator, applied)) if applied == desired && !repair => {
                self.isolation = Some((isolator, applied));
                return Ok(());
            }
            Some((isolator, _)) => isolator,
            None => Isolator::open(&Namespace::here()?)?,
        };
        isolator.apply(&desired)?;
        self.isolation = Some((isolator, desired));
        Ok(())
    }

    /// Configures the namespaces of this node's containers. Returns the errors, and the veth pairs of the
    /// containers that are fully configured.
    fn configure_containers(
        &mut self,
        desired: &Desired,
        redirects: &[Redirect],
        running: &BTreeMap<String, RunningContainer>,
        quarantine: &Quarantine,
        repair: bool,
    ) -> (Vec<String>, BTreeSet<VethPair>) {
        let Desired {
            state,
            ports,
            firewalls,
            dns_server,
            ..
        } = desired;
        let balanced = state.with_snapshot(balance);
        let static_addresses = state.static_addresses();
        let containers = state
            .this_node()
            .map(|n| n.containers.as_slice())
            .unwrap_or_default();
        let configured: BTreeMap<&String, &network::NodeContainer> = containers
            .iter()
            .filter(|c| needs_configuration(state, firewalls, c))
            .map(|c| (&c.id, c))
            .collect();
        self.containers.retain(|id, _| configured.contains_key(id));
        update_quarantine(containers, firewalls, quarantine, repair);
        let mut failed = Vec::new();
        let mut veth_pairs = BTreeSet::new();
        let mut hairpins = BTreeSet::new();
        self.awaits_firewalls = false;
        for (id, container) in configured {
            let rules = firewalls.get(&service_of(container));
            let mut vips = service_vips(&balanced, container);
            vips.extend(redirects.iter().filter_map(|r| lan_vip(r, container)));
            let desired = DesiredNetns {
                vips,
                holds: state
                    .held_addresses(container)
                    .into_iter()
                    .map(|(hold, _)| hold)
                    .collect(),
                firewall: rules.map(|rules| kernel_firewall(&container.name, rules)),
                reply_gateways: ports.reply_gateways(state, container),
                default_gateways: state.default_gateways(container),
                dns: dns_candidate(state, container, &static_addresses, rules),
            };
            let is_published = !desired.reply_gateways.is_empty();
            let needs_firewall = rules.is_some();
            let running = running.get(id).copied();
            match self.configure_container(id, running, desired, dns_server, repair) {
                Ok(true) => {
                    quarantine.release(addresses_of(container));
                    if let Some(netns) = self.containers.get_mut(id) {
                        let pairs = netns.veth_pairs(&container.networks);
                        veth_pairs.extend(pairs);
                        if is_published {
                            hairpins.extend(pairs.iter());
                        }
                    }
                }
                Ok(false) => self.awaits_firewalls |= needs_firewall,
                Err(e) => {
                    let netns = self.containers.get(id);
                    let has_firewall = netns.is_some_and(|n| n.has_firewall() && n.is_alive());
                    if !has_firewall {
                        self.containers.remove(id);
                    }
                    let lacks_nftables = matches!(e, NetError::NotSupported { .. });
                    if needs_firewall && !has_firewall && !lacks_nftables {
                        // No traffic is safer than unfiltered traffic.
                        let addresses: Vec<IpAddr> = addresses_of(container).collect();
                        quarantine.keep_blocked(&addresses, now(), repair);
                    }
                    self.lacks_nftables |= lacks_nftables;
                    failed.push(if lacks_nftables {
                        NO_NFTABLES.to_owned()
                    } else {
                        format!("container {}: {e}", container.name)
                    });
                }
            }
        }
        failed.extend(self.hairpins.apply(hairpins).err().map(describe_error));
        (failed, veth_pairs)
    }

    /// Configures the namespace of one container. `running` is set if its PID was just found. Returns false
    /// if the namespace is not known yet.
    fn configure_container(
        &mut self,
        id: &str,
        running: Option<RunningContainer>,
        desired: DesiredNetns,
        dns_server: &dns::Server,
        repair: bool,
    ) -> Result<bool, NetError> {
        if let Some(running) = running {
            let known = self.containers.get(id);
            if known.is_none_or(|netns| !netns.is_of(running.process)) {
                let netns = ContainerNetns::open(running)?;
                self.containers.insert(id.to_owned(), netns);
            }
        }
        let Some(netns) = self.containers.get_mut(id) else {
            return Ok(false);
        };
        netns.apply(desired, dns_server, repair)?;
        Ok(true)
    }
}

/// Quarantines the addresses of stopped containers that have a firewall: if they are started again, their new
/// namespaces have no rules at first. Releases the addresses of running containers without a firewall, which
/// may have belonged to one with a firewall before.
fn update_quarantine(
    containers: &[network::NodeContainer],
    firewalls: &Firewalls,
    quarantine: &Quarantine,
    repair: bool,
) {
    let has_firewall = |c: &network::NodeContainer| firewalls.contains_key(&service_of(c));
    let (running, stopped): (Vec<_>, Vec<_>) =
        containers.iter().partition(|c| c.state == State::Running);
    let open = running.into_iter().filter(|c| !has_firewall(c));
    let open: BTreeSet<IpAddr> = open.flat_map(addresses_of).collect();
    quarantine.release(open.iter().copied());
    for container in stopped.into_iter().filter(|c| has_firewall(c)) {
        let addresses = addresses_of(container).filter(|a| !open.contains(a));
        let addresses: Vec<IpAddr> = addresses.collect();
        quarantine.keep_blocked(&addresses, now(), repair);
    }
}

fn describe_error(error: NetError) -> String {
    match error {
        NetError::NotSupported { .. } => NO_NFTABLES.to_owned(),
        error => error.to_string(),
    }
}
