//! Decides whether packets between two nodes are encrypted, sent in clear text, or blocked. Both
//! nodes use the settings of both, so they decide alike.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::cidr;
use crate::NodeId;

/// How long a key is announced before it is used, in milliseconds. Short-lived keys are announced
/// for half their lifetime.
const KEY_NOTICE_MS: i64 = 60_000;
/// How long a node keeps its key after another one has switched, so that their handshake completes.
const SWITCH_GAP_MS: i64 = 10_000;
/// With up to this many peers, a node keeps all tunnels open. That costs little, and no first packet waits for a handshake.
const MAX_PEERS_KEPT_ALIVE: usize = 15;

/// The encryption that a node requires (`network-encrypt`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Demand {
    /// Packets are encrypted or blocked, unless a private network connects the nodes, or the other one is set to `Never`.
    #[default]
    Auto,
    /// Packets are encrypted or blocked.
    Always,
    /// Packets are not encrypted.
    Never,
}

/// What a node reports about its encryption.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Encryption {
    /// The encryption that it requires.
    pub demand: Demand,
    /// Private networks, in which packets need no encryption.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "cidr::deserialize_list"
    )]
    pub private: Vec<IpNet>,
    /// Public key, if the node can encrypt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The next public key, once it is announced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// UDP port of encrypted packets.
    pub port: u16,
}

/// What happens to packets between two nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Plan {
    /// They are sent in clear text.
    Clear,
    /// They are encrypted.
    Encrypted {
        /// Public key of the other node.
        key: String,
        /// Next public key of the other node.
        next: Option<String>,
        /// UDP port of the other node.
        port: u16,
    },
    /// They are blocked.
    Blocked(Reason),
}

/// Why packets are blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// They must be encrypted, but the other node has no key or refuses.
    OtherCannot,
    /// They must be encrypted, but this node has no key or refuses.
    OwnCannot,
    /// They would leave the site through NAT, and one of the nodes cannot encrypt.
    LeavesSite,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
Self::LeavesSite => "traffic through NAT must be encrypted, so both nodes need this version of Wharfie, and `network-encrypt` must not be `never`",
            Self::OtherCannot => {
                "they must be encrypted, and the other node has no encryption key"
            }
            Self::OwnCannot => {
                "they must be encrypted, and this node has no encryption key. It needs the kernel module `wireguard` or \
                 /dev/net/tun, and a `network-encrypt` other than `never`. For a trusted LAN, set `network-private` to its \
                 subnet on all nodes instead"
            }
        })
    }
}

impl Encryption {
    /// Whether the node wants packets between two addresses to be encrypted.
    fn wants(&self, one: IpAddr, other: IpAddr) -> bool {
        let within = |range: &IpNet| range.contains(&one) && range.contains(&other);
        match self.demand {
            Demand::Always => true,
            Demand::Auto => !self.private.iter().any(within),
            Demand::Never => false,
        }
    }

    fn key(&self) -> Option<&String> {
        if self.demand == Demand::Never {
            None
        } else {
            self.key.as_ref()
        }
    }
}

/// Decides what happens to packets between this node and another, given their addresses and what
/// both report. Only a setting allows clear text, never the lack of a key or of a report.
#[must_use]
pub fn plan(
    (own, own_address): (&Encryption, IpAddr),
    (other, other_address): (Option<&Encryption>, IpAddr),
) -> Plan {
    let unreported = Encryption::default();
    let other = other.unwrap_or(&unreported);
    let is_wanted =
        own.wants(own_address, other_address) || other.wants(own_address, other_address);
    let is_set = |demand| own.demand == demand || other.demand == demand;
    if !is_wanted || (is_set(Demand::Never) && !is_set(Demand::Always)) {
        return Plan::Clear;
    }
    match (own.key(), other.key()) {
        (Some(_), Some(key)) => Plan::Encrypted {
            key: key.clone(),
            next: other.next.clone(),
            port: other.port,
        },
        (None, _) => Plan::Blocked(Reason::OwnCannot),
        (_, None) => Plan::Blocked(Reason::OtherCannot),
    }
}

/// The next step of a key rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RotationStep {
    /// Nothing to do yet.
    Stay,
    /// Create the next key and announce it.
    Announce,
    /// Switch to the next key.
    Switch,
}

/// Returns the step that is due in a key rotation, and the time until the next one. `made` is when
/// the key was created, `lifetime` how long it is valid, and `announced` when the next key was
/// announced, if it was. All times are in milliseconds.
#[must_use]
pub fn rotation_step(
    made: i64,
    lifetime: i64,
    announced: Option<i64>,
    now: i64,
) -> (RotationStep, i64) {
    let notice = KEY_NOTICE_MS.min(lifetime / 2);
    let (turn, at) = match announced {
        None => (
            RotationStep::Announce,
            made.saturating_add(lifetime - notice),
        ),
        Some(announced) => (RotationStep::Switch, announced.saturating_add(notice)),
    };
    // Even if the clock was set back, the key is replaced after one lifetime.
    let left = (at - now).clamp(0, lifetime.max(1));
    (if left == 0 { turn } else { RotationStep::Stay }, left)
}

/// Whether the tunnel to one of `peers` nodes gets keepalives, and so a handshake every two minutes and at once after a change of keys.
/// Otherwise its first packet opens it, which would fail through the NAT before a far node.
pub fn is_kept_alive(peers: usize, is_far: bool, is_used: impl FnOnce() -> bool) -> bool {
    peers <= MAX_PEERS_KEPT_ALIVE || is_far || is_used()
}

/// Postpones the switch to the next key while it would lose packets.
///
/// After a switch, WireGuard holds back a node's packets until the other node has the new key and
/// completes a handshake. They are lost if the other agent is not there to install the key, or if the
/// other node replaces its own key meanwhile. So nodes wait for absent peers, and take turns.
#[derive(Debug, Clone, Copy, Default)]
pub struct Postponement {
    is_waiting: bool,
    /// When there was last a reason to wait.
    waited_until: i64,
}

impl Postponement {
    /// Records the peers, each as its id, whether its agent answers, and whether it has announced a
    /// key. Of two nodes that have, the one with the lower id goes first.
    pub fn observe<'a>(
        &mut self,
        me: &NodeId,
        mut peers: impl Iterator<Item = (&'a NodeId, bool, bool)>,
        now: i64,
    ) {
        let is_waiting =
            peers.any(|(id, answers, has_announced)| !answers || (has_announced && id < me));
        if is_waiting || self.is_waiting {
            self.waited_until = now;
        }
        self.is_waiting = is_waiting;
    }

    /// How long a switch that is due has to wait. No key is used for more than two lifetimes.
    #[must_use]
    pub fn left(&self, made: i64, lifetime: i64, now: i64) -> i64 {
        let limit = made.saturating_add(lifetime.saturating_mul(2));
        let until = if self.is_waiting {
            limit
        } else {
            limit.min(self.waited_until + SWITCH_GAP_MS.min(lifetime / 8))
        };
        (until - now).clamp(0, lifetime.max(1))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn settings(demand: Demand, key: bool, private: &[&str]) -> Encryption {
        Encryption {
            demand,
            private: private.iter().map(|p| p.parse().unwrap()).collect(),
            key: key.then(|| "aa".to_owned()),
            next: None,
            port: 4790,
        }
    }

    fn planned(own: &Encryption, other: Option<&Encryption>) -> Plan {
        plan((own, [10, 0, 0, 1].into()), (other, [10, 0, 0, 2].into()))
    }

    fn encrypted() -> Plan {
        Plan::Encrypted {
            key: "aa".to_owned(),
            next: None,
            port: 4790,
        }
    }

    #[test]
    fn only_unused_tunnels_within_a_site_of_a_large_cluster_rest() {
        assert!(!is_kept_alive(16, false, || false));
        assert!(is_kept_alive(15, false, || false));
        assert!(is_kept_alive(16, true, || false));
        assert!(is_kept_alive(16, false, || true));
    }

    #[test]
    fn encrypts_unless_the_network_is_private() {
        let auto = settings(Demand::Auto, true, &[]);
        assert_eq!(planned(&auto, Some(&auto)), encrypted());
        let private = settings(Demand::Auto, true, &["10.1.0.0/16", "10.0.0.0/24"]);
        assert_eq!(planned(&private, Some(&private)), Plan::Clear);
        assert_eq!(
            planned(&private, Some(&auto)),
            encrypted(),
            "the other node does not know the private network"
        );
        let apart = settings(Demand::Auto, true, &["10.0.0.1/32", "10.0.0.2/32"]);
        assert_eq!(planned(&apart, Some(&apart)), encrypted());
        let always = settings(Demand::Always, true, &["10.0.0.0/24"]);
        assert_eq!(planned(&always, Some(&private)), encrypted());
    }

    #[test]
    fn required_encryption_blocks_clear_text() {
        let always = settings(Demand::Always, true, &[]);
        let never = settings(Demand::Never, true, &[]);
        let unable = settings(Demand::Auto, false, &[]);
        for other in [Some(&never), Some(&unable), None] {
            assert_eq!(planned(&always, other), Plan::Blocked(Reason::OtherCannot));
        }
        for own in [&never, &unable] {
            assert_eq!(
                planned(own, Some(&always)),
                Plan::Blocked(Reason::OwnCannot)
            );
        }
        let auto = settings(Demand::Auto, true, &[]);
        assert_eq!(planned(&auto, Some(&never)), Plan::Clear);
        for other in [Some(&unable), None] {
            assert_eq!(planned(&auto, other), Plan::Blocked(Reason::OtherCannot));
            assert_eq!(planned(&unable, other), Plan::Blocked(Reason::OwnCannot));
        }
        let trusting = settings(Demand::Auto, false, &["10.0.0.0/24"]);
        assert_eq!(planned(&trusting, Some(&trusting)), Plan::Clear);
    }

    #[test]
    fn keys_are_announced_before_they_are_used() {
        let day = 86_400_000;
        assert_eq!(
            rotation_step(0, day, None, 5),
            (RotationStep::Stay, day - KEY_NOTICE_MS - 5)
        );
        assert_eq!(
            rotation_step(0, day, None, day - KEY_NOTICE_MS),
            (RotationStep::Announce, 0)
        );
        assert_eq!(
            rotation_step(0, day, Some(day - KEY_NOTICE_MS), day - 1),
            (RotationStep::Stay, 1)
        );
        assert_eq!(
            rotation_step(0, day, Some(day - KEY_NOTICE_MS), day),
            (RotationStep::Switch, 0)
        );
        assert_eq!(
            rotation_step(0, 1000, None, 500),
            (RotationStep::Announce, 0)
        );
        assert_eq!(
            rotation_step(day, day, None, 0).1,
            day,
            "the clock was set back"
        );
    }

    #[test]
    fn nodes_switch_keys_in_turn_and_wait_for_absent_peers() {
        let day = 86_400_000;
        let mut wait = Postponement::default();
        let mut left = |(id, answers, has_announced): (&str, bool, bool), now: i64| {
            wait.observe(
                &"b".into(),
                [(&id.into(), answers, has_announced)].into_iter(),
                now,
            );
            wait.left(0, day, now)
        };
        assert_eq!(left(("a", true, false), day), 0);
        assert_eq!(left(("c", true, true), day), 0);
        assert_eq!(left(("a", true, true), day), day);
        assert_eq!(left(("a", true, false), day + 5), SWITCH_GAP_MS);
        assert_eq!(left(("a", true, false), day + 5 + SWITCH_GAP_MS), 0);
        assert_eq!(left(("c", false, false), 2 * day - 1), 1);
        assert_eq!(left(("c", false, false), 2 * day), 0);
    }

    fn any_settings() -> impl Strategy<Value = Encryption> {
        let demand = prop_oneof![
            Just(Demand::Auto),
            Just(Demand::Always),
            Just(Demand::Never)
        ];
        (demand, any::<bool>(), any::<bool>()).prop_map(|(demand, key, private)| {
            settings(demand, key, if private { &["10.0.0.0/24"] } else { &[] })
        })
    }

    proptest! {
        #[test]
        fn both_nodes_decide_alike(one in any_settings(), other in any_settings()) {
            let kind = |plan: &Plan| std::mem::discriminant(plan);
            let (here, there) = (planned(&one, Some(&other)), planned(&other, Some(&one)));
            prop_assert_eq!(kind(&here), kind(&there));
            let demanded = [&one, &other].iter().any(|e| e.demand == Demand::Always);
            prop_assert!(!demanded || here != Plan::Clear);
            let has_defaults = [&one, &other].iter().all(|e| e.demand == Demand::Auto && e.private.is_empty());
            prop_assert!(!has_defaults || here != Plan::Clear);
        }
    }
}
