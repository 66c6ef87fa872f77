//! The peers, their allowed IPs, and the WireGuard sessions with them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use boringtun::noise::Tunn;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::x25519;
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};

use crate::uapi::{PeerSet, PeerState, Set, State};
use crate::{PrivateKey, PublicKey};

/// Handshakes per second that the device answers without a cookie as proof of the sender's address
/// (5.3 of the WireGuard paper). Each costs about 0.1 ms.
const MAX_HANDSHAKES_PER_SECOND: u64 = 200;
/// Time after which packets that are encrypted with old keys are rejected (`Reject-After-Time`,
/// 6.1).
const RETIRED_LINK_LIFETIME: Duration = Duration::from_secs(180);

/// The device's key, port and peers.
pub(crate) struct Table {
    pub(crate) identity: Option<Identity>,
    pub(crate) port: u16,
    peers: BTreeMap<PublicKey, (Arc<Peer>, Option<Arc<Link>>)>,
    links: HashMap<u32, Arc<Link>>,
    retired: Vec<(Instant, u32)>,
    allowed: AllowedIps,
    next_index: u32,
}

/// The device's own key.
pub(crate) struct Identity {
    key: PrivateKey,
    pub(crate) secret: x25519::StaticSecret,
    pub(crate) public: x25519::PublicKey,
    pub(crate) limiter: Arc<RateLimiter>,
    /// A limiter without a limit, for handshakes that `limiter` has already admitted.
    open: Arc<RateLimiter>,
}

/// A peer.
pub(crate) struct Peer {
    pub(crate) key: PublicKey,
    endpoint: Mutex<Option<SocketAddr>>,
    keepalive: AtomicU16,
    pub(crate) received: AtomicU64,
    pub(crate) sent: AtomicU64,
}

/// The handshake state and sessions with one peer, under one private key of this device.
pub(crate) struct Link {
    pub(crate) peer: Arc<Peer>,
    index: u32,
    tunn: Mutex<Tunn>,
}

impl Peer {
    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        *lock(&self.endpoint)
    }

    /// Updates the peer's address. Call it only with the source of an authenticated packet, or with
    /// a configured address.
    pub(crate) fn set_endpoint(&self, endpoint: SocketAddr) {
        *lock(&self.endpoint) = Some(endpoint);
    }
}

impl Link {
    pub(crate) fn tunn(&self) -> MutexGuard<'_, Tunn> {
        lock(&self.tunn)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl Table {
    pub(crate) fn new() -> Self {
        // Packets carry the index of their link in clear text, so it need not be secret. Counting
        // up from a random start is enough.
        let random = PrivateKey::generate();
        let next_index =
            u32::from_le_bytes([random.bytes()[1], random.bytes()[2], random.bytes()[3], 0]);
        Self {
            identity: None,
            port: 0,
            peers: BTreeMap::new(),
            links: HashMap::new(),
            retired: Vec::new(),
            allowed: AllowedIps::default(),
            next_index,
        }
    }

    /// Returns the link to the peer that has an address among its allowed IPs.
    pub(crate) fn route(&self, address: IpAddr) -> Option<&Arc<Link>> {
        let key = self.allowed.find(address)?;
        self.peers.get(key)?.1.as_ref()
    }

    /// Whether an address is among a peer's allowed IPs.
    pub(crate) fn may_send(&self, peer: &PublicKey, address: IpAddr) -> bool {
        self.allowed.find(address) == Some(peer)
    }

    /// Returns the link that a packet's receiver index names. The upper 24 bits identify the link.
    pub(crate) fn link_by_index(&self, index: u32) -> Option<&Arc<Link>> {
        self.links.get(&(index >> 8))
    }

    /// Returns the current link to a peer.
    pub(crate) fn link_to(&self, key: &PublicKey) -> Option<&Arc<Link>> {
        self.peers.get(key)?.1.as_ref()
    }

    /// All links, including retired ones.
    pub(crate) fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.links.values()
    }

    /// Whether a retired link has expired.
    pub(crate) fn has_expired_links(&self) -> bool {
        self.retired
            .iter()
            .any(|(at, _)| at.elapsed() >= RETIRED_LINK_LIFETIME)
    }

    /// Removes retired links that have expired.
    pub(crate) fn remove_expired_links(&mut self) {
        let links = &mut self.links;
        self.retired.retain(|(at, index)| {
            let stays = at.elapsed() < RETIRED_LINK_LIFETIME;
            if !stays {
                links.remove(index);
            }
            stays
        });
    }

    /// Applies changes to the configuration. Returns the links that must start a handshake now: new
    /// ones whose peer has a keepalive interval and a known address.
    pub(crate) fn set(&mut self, set: &Set) -> Vec<Arc<Link>> {
        let known: BTreeSet<u32> = self.links.keys().copied().collect();
        if let Some(port) = set.listen_port {
            self.port = port;
        }
        let key = set.private_key.as_ref();
        let new_key = key.filter(|key| self.identity.as_ref().map(|i| &i.key) != Some(key));
        if let Some(key) = new_key {
            self.set_identity(key);
        }
        if set.replace_peers {
            let stay: BTreeSet<PublicKey> = set.peers.iter().map(|p| p.key).collect();
            let gone = self.peers.keys().filter(|key| !stay.contains(key));
            for key in gone.copied().collect::<Vec<_>>() {
                self.remove(&key);
            }
        }
        for peer in &set.peers {
            self.set_peer(peer, set.replace_peers);
        }
        let links = self.peers.values().filter_map(|(_, link)| link.as_ref());
        let ready =
            |peer: &Peer| peer.keepalive.load(Ordering::Relaxed) > 0 && peer.endpoint().is_some();
        links
            .filter(|link| !known.contains(&link.index) && ready(&link.peer))
            .cloned()
            .collect()
    }

    fn set_identity(&mut self, key: &PrivateKey) {
        let secret = key.secret();
        let public = x25519::PublicKey::from(&secret);
        self.identity = Some(Identity {
            key: key.clone(),
            limiter: Arc::new(RateLimiter::new(&public, MAX_HANDSHAKES_PER_SECOND)),
            open: Arc::new(RateLimiter::new(&public, u64::MAX)),
            secret,
            public,
        });
        // The old links stay for a while, so that packets under the old key still arrive.
        let keys: Vec<PublicKey> = self.peers.keys().copied().collect();
        for key in keys {
            self.create_link(&key);
        }
    }

    fn set_peer(&mut self, set: &PeerSet, replace: bool) {
        let own = self.identity.as_ref().map(|i| i.key.public());
        if set.remove || own == Some(set.key) {
            self.remove(&set.key);
            return;
        }
        let known = self.peers.contains_key(&set.key);
        if !known {
            if set.update_only {
                return;
            }
            let peer = Peer {
                key: set.key,
                endpoint: Mutex::new(None),
                keepalive: AtomicU16::new(0),
                received: AtomicU64::new(0),
                sent: AtomicU64::new(0),
            };
            self.peers.insert(set.key, (Arc::new(peer), None));
        }
        let mut keepalive_changed = false;
        if let Some((peer, _)) = self.peers.get(&set.key) {
            if let Some(endpoint) = set.endpoint {
                peer.set_endpoint(endpoint);
            }
            if let Some(seconds) = set.keepalive {
                keepalive_changed = peer.keepalive.swap(seconds, Ordering::Relaxed) != seconds;
            }
        }
        if set.replace_allowed || replace {
            self.allowed.clear(&set.key);
        }
        for net in &set.allowed {
            self.allowed.add(*net, set.key);
        }
        if !known || keepalive_changed {
            self.create_link(&set.key);
        }
    }

    fn remove(&mut self, key: &PublicKey) {
        if let Some((_, Some(link))) = self.peers.remove(key) {
            self.links.remove(&link.index);
        }
        self.links.retain(|_, link| link.peer.key != *key);
        self.allowed.clear(key);
    }

    /// Creates a new link to a peer, and retires the previous one.
    fn create_link(&mut self, key: &PublicKey) {
        let (Some(identity), Some((peer, link))) = (&self.identity, self.peers.get_mut(key)) else {
            return;
        };
        if let Some(old) = link.take() {
            self.retired.push((Instant::now(), old.index));
        }
        let index = loop {
            self.next_index = (self.next_index + 1) & 0x00ff_ffff;
            if !self.links.contains_key(&self.next_index) {
                break self.next_index;
            }
        };
        let keepalive = peer.keepalive.load(Ordering::Relaxed);
        let tunn = Tunn::new(
            identity.secret.clone(),
            x25519::PublicKey::from(key.0),
            None,
            (keepalive > 0).then_some(keepalive),
            index,
            Some(Arc::clone(&identity.open)),
        );
        let new = Arc::new(Link {
            peer: Arc::clone(peer),
            index,
            tunn: Mutex::new(tunn),
        });
        self.links.insert(index, Arc::clone(&new));
        *link = Some(new);
    }

    /// Returns the state for a `get` request.
    pub(crate) fn state(&self) -> State {
        let now = wharfie_time::since_epoch();
        let peers = self.peers.values().map(|(peer, link)| {
            let since = link
                .as_ref()
                .and_then(|l| l.tunn().time_since_last_handshake());
            PeerState {
                key: peer.key,
                endpoint: peer.endpoint(),
                keepalive: peer.keepalive.load(Ordering::Relaxed),
                allowed: self.allowed.of(&peer.key),
                received: peer.received.load(Ordering::Relaxed),
                sent: peer.sent.load(Ordering::Relaxed),
                last_handshake: since.map_or(0, |since| now.saturating_sub(since).as_secs()),
            }
        });
        State {
            private_key: self.identity.as_ref().map(|i| i.key.clone()),
            listen_port: self.port,
            peers: peers.collect(),
        }
    }
}

/// The allowed IPs of all peers. The longest matching prefix determines the peer of an address.
#[derive(Debug, Default)]
struct AllowedIps {
    nets: HashMap<IpNet, PublicKey>,
    /// Prefix lengths in use, the longest first: for IPv4 and for IPv6.
    lengths: [Vec<u8>; 2],
}

impl AllowedIps {
    fn find(&self, address: IpAddr) -> Option<&PublicKey> {
        let lengths = &self.lengths[usize::from(address.is_ipv6())];
        lengths.iter().find_map(|length| {
            let net = IpNet::new(address, *length).ok()?;
            self.nets.get(&net.trunc())
        })
    }

    /// Assigns a network to a peer. Another peer that has the same network loses it.
    fn add(&mut self, net: IpNet, peer: PublicKey) {
        self.nets.insert(net.trunc(), peer);
        self.update_prefix_lengths();
    }

    fn clear(&mut self, peer: &PublicKey) {
        self.nets.retain(|_, of| of != peer);
        self.update_prefix_lengths();
    }

    fn of(&self, peer: &PublicKey) -> Vec<IpNet> {
        let own = self.nets.iter().filter(|(_, of)| *of == peer);
        let mut nets: Vec<IpNet> = own.map(|(net, _)| *net).collect();
        nets.sort_unstable();
        nets
    }

    fn update_prefix_lengths(&mut self) {
        for (at, lengths) in self.lengths.iter_mut().enumerate() {
            let same = self
                .nets
                .keys()
                .filter(|net| usize::from(net.addr().is_ipv6()) == at);
            let all: BTreeSet<u8> = same.map(IpNet::prefix_len).collect();
            *lengths = all.into_iter().rev().collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[test]
    fn the_longest_prefix_wins_and_a_network_has_one_peer() {
        let (a, b) = (PublicKey([1; 32]), PublicKey([2; 32]));
        let mut allowed = AllowedIps::default();
        allowed.add(net("10.0.0.0/8"), a);
        allowed.add(net("10.1.0.0/16"), b);
        let find = |allowed: &AllowedIps, text: &str| allowed.find(text.parse().unwrap()).copied();
        assert_eq!(find(&allowed, "10.1.2.3"), Some(b));
        assert_eq!(find(&allowed, "10.2.2.3"), Some(a));
        assert_eq!(find(&allowed, "11.2.2.3"), None);
        assert_eq!(find(&allowed, "fd00::1"), None);
        allowed.add(net("10.1.0.0/16"), a);
        assert_eq!(find(&allowed, "10.1.2.3"), Some(a));
        assert!(allowed.of(&b).is_empty());
        allowed.clear(&a);
        assert_eq!(find(&allowed, "10.1.2.3"), None);
    }

    #[test]
    fn a_peer_gets_a_handshake_when_its_keepalives_begin() {
        let mut table = Table::new();
        let (own, peer) = (PrivateKey::generate(), PrivateKey::generate().public());
        let mut handshakes = |keepalive| {
            let peer = PeerSet {
                endpoint: "192.0.2.2:4790".parse().ok(),
                keepalive,
                ..PeerSet::new(peer)
            };
            table
                .set(&Set {
                    private_key: Some(own.clone()),
                    peers: vec![peer],
                    ..Set::default()
                })
                .len()
        };
        assert_eq!([None, Some(25), Some(25)].map(&mut handshakes), [0, 1, 0]);
    }

    #[test]
    fn a_new_key_creates_new_links_and_keeps_the_old_ones() {
        let mut table = Table::new();
        let peer = PrivateKey::generate().public();
        let mut one = PeerSet::new(peer);
        one.allowed = vec![net("10.0.0.2/32")];
        let set = |key: PrivateKey, peers: Vec<PeerSet>| Set {
            private_key: Some(key),
            replace_peers: true,
            peers,
            ..Set::default()
        };
        let key = PrivateKey::generate();
        table.set(&set(key.clone(), vec![one.clone()]));
        let before = table.link_to(&peer).unwrap().index;
        table.set(&set(key, vec![one.clone()]));
        assert_eq!(
            table.link_to(&peer).unwrap().index,
            before,
            "nothing changed"
        );
        let own = PrivateKey::generate();
        table.set(&set(own.clone(), vec![one.clone()]));
        let after = table.link_to(&peer).unwrap().index;
        assert_ne!(after, before);
        assert!(table.link_by_index(before << 8).is_some());
        assert_eq!(
            table.route("10.0.0.2".parse().unwrap()).unwrap().index,
            after
        );
        // The device's own key cannot be a peer.
        table.set(&set(own.clone(), vec![PeerSet::new(own.public())]));
        assert!(table.state().peers.is_empty());
        assert_eq!(table.links().count(), 0);
    }
}
