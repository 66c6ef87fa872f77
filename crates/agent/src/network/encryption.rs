//! Encrypts packets between nodes: manages this node's keys, and configures the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tracing::info;
use wharfie_core::NodeId;
use wharfie_core::cluster::site;
use wharfie_core::network::encrypt::{
    self, Demand, Encryption, Plan, Postponement, Reason, RotationStep,
};
use wharfie_core::network::{self, Node};
use wharfie_hostnet::{
    self as net, ENCRYPTION_DEVICE, ENCRYPTION_PORT, EncryptedPeer, Encrypter, Namespace,
    VXLAN_PORT,
};
use wharfie_settings::Settings;
use wharfie_tunnel::{PrivateKey, PublicKey};

use super::site_state::SiteState;
use super::state::NetworkState;
use crate::context::now;
use crate::detached;
use crate::network::NetworkManager;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The endpoint of a node at another site until a path to it is known: the discard port of this host.
const NO_ENDPOINT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 9);

/// This node's keys. They exist only in memory and in the encryption device. A new agent takes over the
/// device's key.
#[derive(Default)]
pub(crate) struct Keys(Mutex<Option<NodeKeys>>);

struct NodeKeys {
    key: PrivateKey,
    /// The announced next key, and the time of the announcement.
    next: Option<(PrivateKey, i64)>,
    /// When the current key came into use.
    since: i64,
    /// The key that the other nodes are told. It follows `key` once the device has that: before, they would
    /// refuse what the device still sends under the old one.
    reported: PublicKey,
    postponement: Postponement,
    /// The peers that a previous agent configured, as long as their nodes have not reported.
    inherited: Vec<EncryptedPeer>,
}

/// Settings of the encryption device.
#[derive(Debug, Clone)]
pub(super) struct DeviceSettings {
    key: PrivateKey,
    /// MTU of this host's link.
    link_mtu: u32,
    /// This node's underlay address, and its inner address if any node sends to that.
    underlay: Option<IpAddr>,
    inner: Option<Ipv4Addr>,
    sites: Arc<SiteState>,
    socket: PathBuf,
    log: PathBuf,
}

/// Decides by overlay address how packets are sent to each other node.
pub(super) type PeerPlans = BTreeMap<IpAddr, PeerPlan>;

/// How packets are sent to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PeerPlan {
    /// ID of the node.
    node: NodeId,
    /// Encrypted, in clear text, or not at all.
    pub(super) plan: Plan,
}

/// The control socket of the tunnel process, which encrypts if the kernel cannot.
fn tunnel_socket(settings: &Settings) -> PathBuf {
    settings.socket.with_extension("tunnel")
}

impl Keys {
    fn lock(&self, settings: &Settings) -> MutexGuard<'_, Option<NodeKeys>> {
        let mut keys = self.0.lock();
        if keys.is_none() {
            let running = Namespace::here()
                .and_then(|host| Encrypter::open(&host, &tunnel_socket(settings), VERSION))
                .ok()
                .and_then(|encrypter| encrypter.running());
            let (key, inherited) = running.unwrap_or_else(|| (PrivateKey::generate(), Vec::new()));
            *keys = Some(NodeKeys {
                reported: key.public(),
                key,
                next: None,
                since: now(),
                postponement: Postponement::default(),
                inherited,
            });
        }
        keys
    }
}

impl NetworkManager {
    /// What this node reports about its encryption.
    pub(crate) fn own_encryption(&self) -> Encryption {
        let settings = self.context.settings.borrow().clone();
        let demand = settings.network.encrypt;
        let mut reported = Encryption {
            demand,
            private: settings.network.private.clone(),
            port: ENCRYPTION_PORT,
            ..Encryption::default()
        };
        if demand == Demand::Never || !Encrypter::is_possible() {
            return reported;
        }
        if let Some(keys) = &*self.keys.lock(&settings) {
            let pending = Some(keys.key.public()).filter(|key| *key != keys.reported);
            let next = keys.next.as_ref().map(|(key, _)| key.public());
            reported.key = Some(keys.reported.to_string());
            reported.next = pending.or(next).map(|key| key.to_string());
        }
        reported
    }

    /// Announces or activates a new key if it is time for that. Returns the time until the next step.
    pub(super) fn rotate_keys(&self, state: &NetworkState, plans: &PeerPlans) -> Duration {
        let settings = self.context.settings.borrow().clone();
        let mut keys = self.keys.lock(&settings);
        let Some(keys) = keys.as_mut() else {
            return Duration::MAX;
        };
        let announced = keys.next.as_ref().map(|(_, at)| *at);
        let lifetime = settings.network.key_lifetime;
        let peers =
            state
                .nodes()
                .filter_map(|node| match &plans.get(&node.overlay_address()?)?.plan {
                    Plan::Encrypted { next, .. } if node.id != state.me => {
                        Some((&node.id, node.live && node.heard, next.is_some()))
                    }
                    _ => None,
                });
        keys.postponement.observe(&state.me, peers, now());
        let postponed = keys.postponement.left(keys.since, lifetime, now());
        let (step, left) = match encrypt::rotation_step(keys.since, lifetime, announced, now()) {
            (RotationStep::Switch, _) if postponed > 0 => (RotationStep::Stay, postponed),
            due => due,
        };
        match (step, keys.next.take()) {
            (RotationStep::Stay, next) => {
                keys.next = next;
                return Duration::from_millis(left.unsigned_abs());
            }
            (RotationStep::Switch, Some((next, _))) => {
                keys.key = next;
                keys.since = now();
                info!("this node has a new key for packets between nodes");
            }
            _ => keys.next = Some((PrivateKey::generate(), now())),
        }
        self.context.notify.report();
        Duration::ZERO
    }

    /// Tells the other nodes the key that the device now has.
    pub(super) fn report_key(&self, device: &DeviceSettings) {
        let mut keys = self.keys.0.lock();
        let key = device.key.public();
        if let Some(keys) = keys.as_mut().filter(|keys| keys.reported != key) {
            keys.reported = key;
            self.context.notify.report();
        }
    }

    /// Decides how this node sends packets to each other node. Sessions of a previous agent continue with
    /// nodes that have not reported yet.
    pub(super) fn plan_peers(&self, state: &NetworkState) -> PeerPlans {
        let mut plans = plan_peers(state);
        let settings = self.context.settings.borrow().clone();
        let mut keys = self.keys.lock(&settings);
        let Some(keys) = keys.as_mut() else {
            return plans;
        };
        let unheard = state.unheard_addresses();
        keys.inherited
            .retain(|peer| unheard.contains(&peer.address));
        for peer in &keys.inherited {
            if let Some(known) = plans
                .get_mut(&peer.address)
                .filter(|p| p.plan != Plan::Clear)
            {
                known.plan = Plan::Encrypted {
                    key: peer.key.to_string(),
                    next: None,
                    port: peer.endpoint.port(),
                };
            }
        }
        plans
    }

    /// The settings of the encryption device.
    pub(super) fn encryption_device(&self, state: &NetworkState) -> Option<DeviceSettings> {
        let settings = self.context.settings.borrow().clone();
        let keys = self.keys.lock(&settings);
        Some(DeviceSettings {
            key: keys.as_ref()?.key.clone(),
            link_mtu: network::link_mtu(self.link_mtu()),
            underlay: state.this_node().and_then(|node| node.address),
            inner: state.inner_address(),
            sites: Arc::clone(&state.sites),
            socket: tunnel_socket(&settings),
            log: settings.state_dir.join("tunnel.log"),
        })
    }
}

/// Decides how this node sends packets to each other node, from their reports.
fn plan_peers(state: &NetworkState) -> PeerPlans {
    let Some(this_node) = state.this_node() else {
        return PeerPlans::new();
    };
    let others = state.nodes().filter(|node| node.id != state.me);
    let plans = others.filter_map(|node| {
        let plan = PeerPlan {
            plan: plan_between(state, this_node, node)?,
            node: node.id.clone(),
        };
        Some((node.overlay_address()?, plan))
    });
    plans.collect()
}

/// Decides how one node sends packets to another, from what both report. `None` if the address of one is
/// unknown.
pub(super) fn plan_between(state: &NetworkState, from: &Node, to: &Node) -> Option<Plan> {
    let unreported = Encryption::default();
    let own = state.encryption.get(&from.id).unwrap_or(&unreported);
    let other = state.encryption.get(&to.id);
    if let Some(inner) = from.inner.or(to.inner) {
        // Inner addresses exist only inside the tunnel.
        let own = Encryption {
            demand: Demand::Always,
            ..own.clone()
        };
        return Some(encrypt::plan((&own, inner), (other, inner)));
    }
    let plan = encrypt::plan((own, from.address?), (other, to.address?));
    Some(match plan {
        Plan::Clear if from.id == state.me && state.sites.reach(&to.id).leaves_site => {
            Plan::Blocked(Reason::LeavesSite)
        }
        plan => plan,
    })
}

/// Returns the earlier plans that still apply to addresses without a new plan. The plan of a node whose
/// address is unknown for a moment stays, so that encrypted traffic does not become clear text. If a node
/// moved or was removed, its old address is blocked for as long as overlays send packets there.
fn remaining_plans(
    old: &PeerPlans,
    new: &PeerPlans,
    is_member: impl Fn(&NodeId) -> bool,
    is_used: impl Fn(&IpAddr) -> bool,
) -> PeerPlans {
    let has_moved = |node: &NodeId| new.values().any(|peer| peer.node == node);
    let old = old
        .iter()
        .filter(|(address, _)| !new.contains_key(*address));
    let remaining = old.filter_map(|(address, peer)| {
        if is_member(&peer.node) && !has_moved(&peer.node) {
            return Some((*address, peer.clone()));
        }
        let blocked = PeerPlan {
            plan: Plan::Blocked(Reason::OtherCannot),
            ..peer.clone()
        };
        (peer.plan != Plan::Clear && is_used(address)).then_some((*address, blocked))
    });
    remaining.collect()
}

/// Configures encryption in the kernel.
#[derive(Default)]
pub(super) struct OverlayEncryption {
    encrypter: Option<Encrypter>,
    applied: Option<net::Encryption>,
    /// The last plans, and earlier ones that still apply ([`remaining_plans`]).
    plans: PeerPlans,
    /// The addresses whose tunnels need no keepalives.
    idle: BTreeSet<IpAddr>,
    /// Whether the kernel is known to have no configuration, not even that of a previous agent.
    is_purged: bool,
}

impl OverlayEncryption {
    /// Whether nothing is configured.
    pub(super) fn is_empty(&self) -> bool {
        self.encrypter.is_none()
    }

    /// Takes over new plans. `is_used` tells whether overlays still send packets to an address.
    pub(super) fn set_plans(
        &mut self,
        state: &NetworkState,
        plans: &PeerPlans,
        is_used: impl Fn(&IpAddr) -> bool,
    ) {
        let is_member = |id: &NodeId| state.nodes().any(|n| n.id == id);
        self.plans = remaining_plans(&self.plans, plans, is_member, &is_used);
        self.plans.extend(plans.clone());
        let idle = plans.iter().filter(|(address, peer)| {
            let is_far = **address == site::inner_address(&peer.node)
                || state.sites.reach(&peer.node).is_far;
            !encrypt::is_kept_alive(plans.len(), is_far, || is_used(address))
        });
        self.idle = idle.map(|(address, _)| *address).collect();
    }

    /// Applies the plans.
    pub(super) fn apply(
        &mut self,
        state: &NetworkState,
        device: Option<&DeviceSettings>,
        repair: bool,
    ) -> Result<(), net::Error> {
        let is_needed = self.plans.values().any(|peer| peer.plan != Plan::Clear);
        // Without any plan, as before the addresses are known, a previous agent's sessions may be in use.
        let is_undecided = self.plans.is_empty() && state.nodes().nth(1).is_some();
        let device = match device {
            Some(device) if is_needed => device,
            _ if is_undecided => return self.purge(None),
            unneeded => return self.purge(unneeded),
        };
        let desired = kernel_encryption(&self.plans, &self.idle, device);
        if self.applied.as_ref() == Some(&desired) && !repair {
            return Ok(());
        }
        let encrypter = match &mut self.encrypter {
            Some(encrypter) => encrypter,
            None => {
                let encrypter = Encrypter::open(&Namespace::here()?, &device.socket, VERSION)?;
                self.encrypter.insert(encrypter)
            }
        };
        (self.applied, self.is_purged) = (None, false);
        encrypter.apply(&desired, &mut || start_tunnel(&device.socket, &device.log))?;
        self.applied = Some(desired);
        Ok(())
    }

    /// Addresses of nodes that get no packets in clear text.
    pub(super) fn protected_peers(&self) -> Vec<IpAddr> {
        let plans = self.plans.iter();
        let protected = plans.filter(|(_, peer)| peer.plan != Plan::Clear);
        protected.map(|(address, _)| *address).collect()
    }

    /// Removes all configuration from the kernel. With `device`, this includes that of a previous agent, which
    /// may have had other settings.
    pub(super) fn purge(&mut self, device: Option<&DeviceSettings>) -> Result<(), net::Error> {
        self.applied = None;
        self.plans.clear();
        match (&mut self.encrypter, device) {
            (Some(encrypter), _) => encrypter.purge()?,
            (None, Some(device)) if !self.is_purged => {
                Encrypter::open(&Namespace::here()?, &device.socket, VERSION)?.purge()?;
            }
            (None, _) => return Ok(()),
        }
        self.is_purged = true;
        self.encrypter = None;
        Ok(())
    }
}

/// Messages about nodes whose packets are blocked. Nodes that have not reported yet are left out: their
/// containers are unknown, so nothing is sent there anyway.
pub(super) fn blocked_peers(plans: &PeerPlans, state: &NetworkState) -> Vec<String> {
    let has_reported = |address: &IpAddr| {
        let mut nodes = state.nodes();
        nodes.any(|n| n.heard && n.overlay_address() == Some(*address))
    };
    let message = |(address, peer): (&IpAddr, &PeerPlan)| match &peer.plan {
        Plan::Blocked(reason) => Some(format!("packets to {address} are blocked: {reason}")),
        _ => None,
    };
    let reported = plans.iter().filter(|(address, _)| has_reported(address));
    reported.filter_map(message).collect()
}

/// Converts the plans into the configuration of the kernel. Peers with an invalid key are blocked.
fn kernel_encryption(
    plans: &PeerPlans,
    idle: &BTreeSet<IpAddr>,
    device: &DeviceSettings,
) -> net::Encryption {
    let mut peers = Vec::new();
    let mut blocked = Vec::new();
    for (address, peer) in plans {
        match &peer.plan {
            Plan::Clear => {}
            Plan::Blocked(_) => blocked.push(*address),
            Plan::Encrypted { key, port, .. } => {
                let Ok(key) = key.parse::<PublicKey>() else {
                    blocked.push(*address);
                    continue;
                };
                peers.push(EncryptedPeer {
                    is_kept_alive: !idle.contains(address),
                    ..encrypted_peer(&peer.node, SocketAddr::new(*address, *port), key, device)
                });
            }
        }
    }
    net::Encryption {
        key: device.key.clone(),
        port: ENCRYPTION_PORT,
        overlay_port: VXLAN_PORT,
        link: device.link_mtu,
        inner: device.inner,
        peers,
        blocked,
    }
}

/// A node as a peer of the device. `at` is its overlay address, with its port.
fn encrypted_peer(
    node: &NodeId,
    at: SocketAddr,
    key: PublicKey,
    device: &DeviceSettings,
) -> EncryptedPeer {
    let tunnel = device.sites.tunnels.get(node).copied().unwrap_or_default();
    let peer = EncryptedPeer {
        mtu: if at.is_ipv4() { tunnel.mtu } else { None },
        ..EncryptedPeer::at(at, key)
    };
    match device.inner {
        Some(inner) if at.ip() == site::inner_address(node) => EncryptedPeer {
            endpoint: tunnel.endpoint.unwrap_or(NO_ENDPOINT.into()),
            is_verified: tunnel.is_verified,
            source: Some(inner.into()),
            ..peer
        },
        Some(_) => EncryptedPeer {
            source: if at.is_ipv4() { device.underlay } else { None },
            ..peer
        },
        None => peer,
    }
}

/// Starts the tunnel process. It keeps running when the agent ends.
fn start_tunnel(socket: &Path, log: &Path) -> io::Result<()> {
    let port = VXLAN_PORT.to_string();
    let arguments = [
        ENCRYPTION_DEVICE.as_ref(),
        socket.as_os_str(),
        port.as_ref(),
    ];
    detached::start("tunnel", &arguments, log)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(host: u8, node: &str, plan: Plan) -> (IpAddr, PeerPlan) {
        let node = node.into();
        ([10, 0, 0, host].into(), PeerPlan { node, plan })
    }

    fn encrypted(key: &str) -> Plan {
        Plan::Encrypted {
            key: key.to_owned(),
            next: None,
            port: 4790,
        }
    }

    #[test]
    fn old_addresses_of_nodes_are_blocked_while_in_use() {
        let blocked = || Plan::Blocked(Reason::OtherCannot);
        let old = PeerPlans::from([
            peer(1, "moved", encrypted("a")),
            peer(2, "removed", encrypted("b")),
            peer(3, "unknown", encrypted("c")),
            peer(4, "clear", Plan::Clear),
        ]);
        // A new node has the address of the removed one.
        let new = PeerPlans::from([
            peer(2, "next", Plan::Clear),
            peer(9, "moved", encrypted("a")),
        ]);
        let members = ["moved", "unknown", "clear", "next"];
        let left =
            |used: bool| remaining_plans(&old, &new, |n| members.contains(&n.as_str()), |_| used);
        let stays = [
            peer(3, "unknown", encrypted("c")),
            peer(4, "clear", Plan::Clear),
        ];
        assert_eq!(left(false), PeerPlans::from(stays.clone()));
        // Overlays still send packets to the old address.
        let mut used = PeerPlans::from(stays);
        used.extend([peer(1, "moved", blocked())]);
        assert_eq!(left(true), used);
        let none = remaining_plans(&old, &PeerPlans::new(), |n| n != "removed", |_| false);
        assert_eq!(none.len(), 3, "{none:?}");
        assert!(!none.contains_key(&IpAddr::from([10, 0, 0, 2])));
    }

    #[test]
    fn peers_with_an_invalid_key_are_blocked() {
        let device = DeviceSettings {
            key: PrivateKey::generate(),
            link_mtu: 1_500,
            underlay: None,
            inner: None,
            sites: Arc::default(),
            socket: PathBuf::new(),
            log: PathBuf::new(),
        };
        let key = PrivateKey::generate().public();
        let plans = PeerPlans::from([
            peer(1, "a", Plan::Clear),
            peer(2, "b", encrypted(&key.to_string())),
            peer(3, "c", encrypted("not a key")),
        ]);
        let desired = kernel_encryption(&plans, &BTreeSet::new(), &device);
        assert_eq!((desired.peers.len(), desired.peers[0].key), (1, key));
        assert_eq!(desired.blocked, [IpAddr::from([10, 0, 0, 3])]);
    }
}
