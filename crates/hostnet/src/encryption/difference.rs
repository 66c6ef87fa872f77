//! Computes the smallest change that gives a WireGuard device its desired configuration.
//!
//! In the kernel (`drivers/net/wireguard/netlink.c`), `WGDEVICE_F_REPLACE_PEERS` ends all sessions,
//! another private key expires them, and `WGPEER_F_REPLACE_ALLOWEDIPS` leaves a peer without
//! addresses for a moment. So a change contains none of these unless the device differs there.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnet::IpNet;
use wharfie_tunnel::PublicKey;
use wharfie_tunnel::uapi::{PeerSet, PeerState, Set, State};

use super::{EncryptedPeer, Encryption};

/// Seconds between keepalives: routers on the path drop the state of silent peers. 25 is the usual
/// value with `wg`. A new peer with keepalives gets a handshake at once.
const KEEPALIVE_SECONDS: u16 = 25;

/// The change from the observed to the desired configuration. `None` if they are the same.
pub(super) fn difference(observed: &State, desired: &Encryption) -> Option<Set> {
    let mut by_key: BTreeMap<PublicKey, Vec<&EncryptedPeer>> = BTreeMap::new();
    for peer in &desired.peers {
        by_key.entry(peer.key).or_default().push(peer);
    }
    // Devices ignore a peer with their own key.
    by_key.remove(&desired.key.public());
    let known: BTreeMap<PublicKey, &PeerState> =
        observed.peers.iter().map(|peer| (peer.key, peer)).collect();
    let changed = by_key
        .iter()
        .filter_map(|(key, hosts)| peer_difference(known.get(key).copied(), hosts));
    // Removals come last: a host's new key takes over its address while the old one still exists.
    let removed = known.keys().filter(|key| !by_key.contains_key(key));
    let removed = removed.map(|key| PeerSet {
        remove: true,
        ..PeerSet::new(*key)
    });
    let has_key = observed.private_key.as_ref() == Some(&desired.key);
    let change = Set {
        private_key: (!has_key).then(|| desired.key.clone()),
        listen_port: (observed.listen_port != desired.port).then_some(desired.port),
        replace_peers: false,
        peers: changed.chain(removed).collect(),
    };
    (change != Set::default()).then_some(change)
}

/// The change that gives a new device the configuration of another one, with the endpoints that it has learned.
pub(super) fn copy_of(device: State) -> Set {
    let peers = device.peers.into_iter().map(|peer| PeerSet {
        endpoint: peer.endpoint,
        keepalive: Some(peer.keepalive),
        allowed: peer.allowed,
        ..PeerSet::new(peer.key)
    });
    Set {
        private_key: device.private_key,
        listen_port: Some(device.listen_port),
        replace_peers: false,
        peers: peers.collect(),
    }
}

/// The change of one peer. `hosts` are the desired entries with its key, usually one.
fn peer_difference(observed: Option<&PeerState>, hosts: &[&EncryptedPeer]) -> Option<PeerSet> {
    let first = hosts.first()?;
    let desired: Vec<IpNet> = hosts.iter().map(|host| host.address.into()).collect();
    let allowed = observed.map_or(&[][..], |peer| &peer.allowed);
    let mut change = PeerSet::new(first.key);
    change.replace_allowed = allowed.iter().any(|net| !desired.contains(net));
    if change.replace_allowed || desired.iter().any(|net| !allowed.contains(net)) {
        change.allowed = desired;
    }
    // The device learns the endpoint from the peer's packets. That one stays until the peer moves, or a better one is
    // verified. An endpoint on this host belongs to an agent, which may be gone.
    let stays = |learned: SocketAddr| {
        learned == first.endpoint || !(first.is_verified || learned.ip().is_loopback())
    };
    if !change.allowed.is_empty() || !observed.and_then(|peer| peer.endpoint).is_some_and(stays) {
        change.endpoint = Some(first.endpoint);
    }
    if first.is_kept_alive && observed.is_none_or(|peer| peer.keepalive != KEEPALIVE_SECONDS) {
        change.keepalive = Some(KEEPALIVE_SECONDS);
    }
    (change != PeerSet::new(first.key)).then_some(change)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use wharfie_tunnel::PrivateKey;

    use super::*;

    fn peer(host: u8, key: u8) -> EncryptedPeer {
        EncryptedPeer::at(
            (IpAddr::from([192, 0, 2, host]), 4790).into(),
            PublicKey([key; 32]),
        )
    }

    fn desired(peers: &[EncryptedPeer]) -> Encryption {
        Encryption {
            key: PrivateKey::from_bytes([0xff; 32]),
            port: 4790,
            overlay_port: 4789,
            link: 1500,
            inner: None,
            peers: peers.to_vec(),
            blocked: vec![],
        }
    }

    /// A device of the kernel with these peers. It returns its key clamped.
    fn device(peers: &[EncryptedPeer]) -> State {
        let state = |peer: &EncryptedPeer| PeerState {
            key: peer.key,
            endpoint: Some(peer.endpoint),
            keepalive: KEEPALIVE_SECONDS,
            allowed: vec![peer.address.into()],
            received: 1,
            sent: 2,
            last_handshake: 3,
        };
        State {
            private_key: format!("f8{}7f", "ff".repeat(30)).parse().ok(),
            listen_port: 4790,
            peers: peers.iter().map(state).collect(),
        }
    }

    fn added(peer: &EncryptedPeer) -> PeerSet {
        PeerSet {
            endpoint: Some(peer.endpoint),
            keepalive: Some(KEEPALIVE_SECONDS),
            allowed: vec![peer.address.into()],
            ..PeerSet::new(peer.key)
        }
    }

    fn only(peers: Vec<PeerSet>) -> Option<Set> {
        Some(Set {
            peers,
            ..Set::default()
        })
    }

    #[test]
    fn a_configured_device_is_left_alone() {
        let peers = [peer(2, 2), peer(3, 3)];
        let mut observed = device(&peers);
        assert_eq!(difference(&observed, &desired(&peers)), None);
        observed.peers.reverse();
        observed.peers[0].endpoint = "198.51.100.7:1024".parse().ok();
        assert_eq!(difference(&observed, &desired(&peers)), None);
    }

    #[test]
    fn a_new_device_gets_everything() {
        let desired = desired(&[peer(2, 2)]);
        let everything = Set {
            private_key: Some(desired.key.clone()),
            listen_port: Some(4790),
            replace_peers: false,
            peers: vec![added(&peer(2, 2))],
        };
        assert_eq!(difference(&State::default(), &desired), Some(everything));
    }

    #[test]
    fn a_change_of_one_host_touches_no_other() {
        let observed = device(&[peer(2, 2), peer(3, 3)]);
        let change = |peers: &[EncryptedPeer]| difference(&observed, &desired(peers));
        let removed = PeerSet {
            remove: true,
            ..PeerSet::new(peer(3, 3).key)
        };
        let joined = change(&[peer(2, 2), peer(3, 3), peer(4, 4)]);
        assert_eq!(joined, only(vec![added(&peer(4, 4))]));
        assert_eq!(change(&[peer(2, 2)]), only(vec![removed.clone()]));
        let rotated = change(&[peer(2, 2), peer(3, 9)]);
        assert_eq!(rotated, only(vec![added(&peer(3, 9)), removed]));
        let moved = PeerSet {
            replace_allowed: true,
            keepalive: None,
            ..added(&peer(7, 3))
        };
        assert_eq!(change(&[peer(2, 2), peer(7, 3)]), only(vec![moved]));
    }

    #[test]
    fn keepalives_begin_when_they_are_needed_and_stay() {
        let busy = [peer(2, 2)];
        let idle = [EncryptedPeer {
            is_kept_alive: false,
            ..peer(2, 2)
        }];
        let without = PeerSet {
            keepalive: None,
            ..added(&idle[0])
        };
        assert_eq!(
            difference(&device(&[]), &desired(&idle)),
            only(vec![without])
        );
        let mut observed = device(&busy);
        assert_eq!(difference(&observed, &desired(&idle)), None);
        observed.peers[0].keepalive = 0;
        let begun = PeerSet {
            keepalive: Some(KEEPALIVE_SECONDS),
            ..PeerSet::new(busy[0].key)
        };
        assert_eq!(difference(&observed, &desired(&busy)), only(vec![begun]));
    }

    #[test]
    fn a_new_private_key_keeps_the_peers() {
        let mut desired = desired(&[peer(2, 2)]);
        desired.key = PrivateKey::generate();
        let key = Set {
            private_key: Some(desired.key.clone()),
            ..Set::default()
        };
        assert_eq!(difference(&device(&desired.peers), &desired), Some(key));
    }

    #[test]
    fn a_verified_endpoint_replaces_a_learned_one() {
        let at = |endpoint: &str, is_verified| {
            [EncryptedPeer {
                endpoint: endpoint.parse().unwrap(),
                is_verified,
                ..peer(2, 2)
            }]
        };
        let moves = |from, to: [EncryptedPeer; 1]| {
            let change = difference(&device(&at(from, false)), &desired(&to));
            change.is_some_and(|change| change.peers[0].endpoint == Some(to[0].endpoint))
        };
        assert!(!moves("198.51.100.7:4790", at("127.0.0.1:40000", false)));
        assert!(moves("198.51.100.7:4790", at("127.0.0.1:40000", true)));
        assert!(moves("127.0.0.1:30000", at("127.0.0.1:40000", false)));
    }
}
