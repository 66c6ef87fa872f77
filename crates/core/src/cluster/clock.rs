//! Which clock is right, and what a node may do while that is in doubt.
//!
//! An agent's time does not jump while it runs. If its host's clock is set, the agent starts again with the new time, once
//! that has lasted and the other hosts do not contradict it. The store has a time of its own, which is never earlier than its
//! newest version, and nodes refuse versions that lie too far ahead of theirs.

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use crate::NodeName;
use crate::model::condition::{Code, Condition, Subject};

/// Largest difference between clocks that agree. A node whose clock is off by more does not coordinate.
pub const MAX_CLOCK_SKEW_MS: Millis = 60_000;
/// How long a host's clock must keep a new time before the agent takes it over.
const JUMP_CONFIRMATION_MS: Millis = 20_000;
/// An agent that starts this long after the last trusted time may have a wrong clock. It then trusts none for as long.
const PROBATION_MS: Millis = 3_600_000;
/// How often the trusted time is saved.
const SAVE_INTERVAL_MS: Millis = 600_000;
/// How long the others must refuse the store's time before it is set back. Their reports may be from before a restart.
const REFUSAL_CONFIRMATION_MS: Millis = 2_000;

/// A node's report of its clock. It is empty while all is in order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockReport {
    /// How far the host's clock has jumped away from the agent's time, in seconds.
    pub jump: i64,
    /// The time of the store, in minutes since 1970, if it lies in the future.
    pub store_minute: i64,
    /// The other nodes refuse the node's changes, so it makes none.
    pub is_refused: bool,
}

impl ClockReport {
    /// Whether there is nothing to report.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The problems of the node that has sent this report.
    #[must_use]
    pub fn conditions(&self, node: &NodeName) -> Vec<Condition> {
        let subject = || Subject::Node(node.clone());
        let mut all = Vec::new();
        if self.is_refused {
            all.push(Condition::new(
                subject(),
                Code::StoreUnwritable,
                format!("node {node}: it accepts no changes, because its time is too far ahead of the other nodes' time"),
                "run `timedatectl set-ntp true` on the nodes: the agent then recovers by itself",
            ));
        }
        if self.jump != 0 {
            let direction = if self.jump > 0 { "ahead of" } else { "behind" };
            let seconds = self.jump.abs();
            all.push(Condition::new(
                subject(),
                Code::ClockSkew,
                format!("node {node}: its clock is {seconds} s {direction} its agent's time, since it has jumped"),
                format!("run `timedatectl set-ntp true` on {node}. If its new time is right, do so on the other nodes"),
            ));
        }
        all
    }
}

/// How far the time of most nodes is ahead of this one's. It is 0 unless most of them agree on another time. `skews` has each node that
/// is up, this one included.
#[must_use]
pub fn skew_of_majority(skews: impl Iterator<Item = Millis>, tolerance: Millis) -> Millis {
    let mut skews = Vec::from_iter(skews);
    skews.sort_unstable();
    let median = skews.get(skews.len() / 2).copied().unwrap_or(0);
    let agreeing = skews
        .iter()
        .filter(|skew| (*skew - median).abs() <= tolerance);
    if median.abs() > tolerance && 2 * agreeing.count() > skews.len() {
        median
    } else {
        0
    }
}

/// Another node whose clock was measured since this agent started.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// How far its agent's time is ahead.
    pub skew: Millis,
    /// Its last report.
    pub report: ClockReport,
    /// Whether it is up.
    pub is_up: bool,
}

/// A node's view of the time.
#[derive(Debug, Clone, Copy)]
pub struct Readings<'a> {
    /// The agent's time.
    pub now: Millis,
    /// How far the host's clock has jumped away from it.
    pub jump: Millis,
    /// How far the store's time is ahead of it.
    pub store_ahead: Millis,
    /// How far a version may lie ahead of a store's time.
    pub max_ahead: Millis,
    /// Whether the cluster has no other node.
    pub is_alone: bool,
    /// The other nodes.
    pub peers: &'a [Peer],
}

impl Readings<'_> {
    /// How far the time is ahead that most stores of the nodes that are up have reached.
    fn majority_ahead(&self) -> Millis {
        let up = self.peers.iter().filter(|peer| peer.is_up);
        let of_peers = up.map(|peer| peer.skew.max(peer.report.store_minute * 60_000 - self.now));
        let mut all = Vec::from_iter(of_peers.chain([self.store_ahead]));
        all.sort_unstable();
        all[(all.len() - 1) / 2]
    }

    /// Whether more hosts are near the host's new time than near the agent's.
    fn is_jump_confirmed(&self) -> bool {
        let up = self.peers.iter().filter(|peer| peer.is_up);
        let hosts = up.map(|peer| peer.skew + peer.report.jump * 1_000);
        let (new, old): (Vec<_>, Vec<_>) =
            hosts.partition(|ahead| (ahead - self.jump).abs() < ahead.abs());
        new.len() + 1 > old.len()
    }

    fn is_agreed(&self) -> bool {
        let agrees = |peer: &&Peer| peer.skew.abs() <= MAX_CLOCK_SKEW_MS;
        let agreeing = self.peers.iter().filter(agrees).count();
        self.is_alone || agreeing > 0 && 2 * agreeing >= self.peers.len()
    }
}

/// A node's decision about the time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Its report to the others.
    pub report: ClockReport,
    /// How far the time of most stores is ahead of the agent's. Their versions are accepted up to that time.
    pub majority_ahead: Millis,
    /// The store gives its versions from the future new stamps, since the clock that they came from was corrected.
    pub sets_store_back: bool,
    /// The agent starts again, to take over the host's time.
    pub restarts: bool,
    /// The time is saved for the next start.
    pub saves_time: bool,
}

/// Follows the clocks for as long as an agent runs.
#[derive(Debug, Clone)]
pub struct ClockController {
    /// Until when the time is in doubt, because it may have jumped while no agent ran.
    probation: Millis,
    saved: Option<Millis>,
    /// The host's jump, and when it was noticed.
    jump: Option<(Millis, Millis)>,
    refused_since: Option<Millis>,
}

impl ClockController {
    /// `saved` is the last time that an agent on this node has trusted.
    #[must_use]
    pub fn new(saved: Option<Millis>, now: Millis) -> Self {
        let is_plausible =
            |saved: Millis| (-MAX_CLOCK_SKEW_MS..PROBATION_MS).contains(&(now - saved));
        Self {
            probation: if saved.is_none_or(is_plausible) {
                Millis::MIN
            } else {
                now + PROBATION_MS
            },
            saved,
            jump: None,
            refused_since: None,
        }
    }

    /// Whether anything may expire by the agent's time.
    #[must_use]
    pub fn is_trusted(&self, readings: &Readings<'_>) -> bool {
        readings.jump == 0 && readings.now >= self.probation && readings.is_agreed()
    }

    /// Decides what the node does now. It is called about once a second.
    pub fn step(&mut self, readings: &Readings<'_>) -> Verdict {
        let Readings { now, jump, .. } = *readings;
        self.jump = match self.jump {
            _ if jump == 0 => None,
            Some((known, since)) if (jump - known).abs() < 1_000 => Some((known, since)),
            _ => Some((jump, now)),
        };
        let has_lasted = |since: Millis| now - since >= JUMP_CONFIRMATION_MS;

        let majority_ahead = readings.majority_ahead();
        let limit = majority_ahead + readings.max_ahead;
        let is_refused = readings.store_ahead > limit;
        self.refused_since = is_refused.then(|| self.refused_since.unwrap_or(now));
        let is_confirmed = |since: Millis| now - since >= REFUSAL_CONFIRMATION_MS;

        let is_due = |saved: Millis| (now - saved).abs() >= SAVE_INTERVAL_MS;
        let saves_time = self.is_trusted(readings) && self.saved.is_none_or(is_due);
        if saves_time {
            self.saved = Some(now);
        }
        Verdict {
            report: ClockReport {
                jump: self
                    .jump
                    .map_or(0, |(jump, _)| (jump + 500).div_euclid(1_000)),
                store_minute: if readings.store_ahead > MAX_CLOCK_SKEW_MS {
                    (now + readings.store_ahead) / 60_000
                } else {
                    0
                },
                is_refused,
            },
            majority_ahead,
            sets_store_back: limit >= 0 && self.refused_since.is_some_and(is_confirmed),
            restarts: self.jump.is_some_and(|(_, since)| has_lasted(since))
                && readings.is_jump_confirmed(),
            saves_time,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Millis = 3_600_000;
    const NOW: Millis = 500_000 * HOUR;

    fn peer(skew: Millis) -> Peer {
        Peer {
            skew,
            report: ClockReport::default(),
            is_up: true,
        }
    }

    fn beside(peers: &[Peer]) -> Readings<'_> {
        Readings {
            now: NOW,
            jump: 0,
            store_ahead: 0,
            max_ahead: 300_000,
            is_alone: peers.is_empty(),
            peers,
        }
    }

    /// The verdict after the same readings for some time.
    fn after(duration: Millis, readings: Readings<'_>) -> Verdict {
        let mut controller = ClockController::new(Some(NOW), NOW);
        controller.step(&readings);
        let now = NOW + duration;
        controller.step(&Readings { now, ..readings })
    }

    #[test]
    fn a_jump_is_taken_over_once_it_has_lasted_and_no_majority_contradicts_it() {
        let mut jumped = peer(0);
        jumped.report.jump = 3_600;
        for (peers, restarts) in [
            (&[][..], true),
            (&[peer(0)], false),
            (&[peer(0), peer(0)], false),
            (&[peer(HOUR)], true),
            (&[jumped, peer(0)], true),
        ] {
            let readings = Readings {
                jump: HOUR,
                ..beside(peers)
            };
            assert!(!after(8_000, readings).restarts);
            let verdict = after(JUMP_CONFIRMATION_MS, readings);
            assert_eq!((verdict.restarts, verdict.report.jump), (restarts, 3_600));
        }
    }

    #[test]
    fn a_node_that_is_ahead_is_refused_and_recovers_when_its_clock_is_right() {
        let outcome = |store_ahead, peers: &[Peer]| {
            let readings = Readings {
                store_ahead,
                ..beside(peers)
            };
            let verdict = after(5_000, readings);
            (verdict.report.is_refused, verdict.sets_store_back)
        };
        assert_eq!(outcome(0, &[peer(-HOUR), peer(-HOUR)]), (true, false));
        assert_eq!(outcome(0, &[peer(-HOUR)]), (true, false));
        assert_eq!(outcome(0, &[peer(-HOUR), peer(0)]), (false, false));
        assert_eq!(outcome(HOUR, &[peer(0), peer(0)]), (true, true));
        // Nobody refuses a single host, whose clock may be the one that is behind.
        assert_eq!(outcome(HOUR, &[]), (false, false));
        // All clocks were ahead, and all stores have those versions.
        let mut shared = peer(0);
        shared.report.store_minute = (NOW + HOUR) / 60_000;
        assert_eq!(outcome(HOUR, &[shared, peer(0)]), (false, false));
    }

    #[test]
    fn a_node_that_is_behind_accepts_what_most_nodes_have() {
        let ahead = |peers: &[Peer]| after(0, beside(peers)).majority_ahead;
        assert_eq!(ahead(&[peer(HOUR), peer(HOUR)]), HOUR);
        assert_eq!(ahead(&[peer(HOUR), peer(0)]), 0);
        assert_eq!(ahead(&[peer(HOUR)]), 0);
    }

    #[test]
    fn nothing_expires_while_the_time_is_in_doubt() {
        let steady = ClockController::new(Some(NOW - 60_000), NOW);
        assert!(steady.is_trusted(&beside(&[])));
        assert!(steady.is_trusted(&beside(&[peer(0), peer(HOUR)])));
        assert!(!steady.is_trusted(&beside(&[peer(HOUR)])));
        assert!(!steady.is_trusted(&beside(&[peer(-HOUR), peer(-HOUR)])));
        let (mut jumped, mut unheard) = (beside(&[]), beside(&[]));
        jumped.jump = HOUR;
        unheard.is_alone = false;
        assert!(!steady.is_trusted(&jumped) && !steady.is_trusted(&unheard));
        for saved in [NOW - 60 * 24 * HOUR, NOW + 5 * HOUR] {
            let mut started = ClockController::new(Some(saved), NOW);
            let mut readings = beside(&[]);
            assert!(!started.is_trusted(&readings) && !started.step(&readings).saves_time);
            readings.now += PROBATION_MS;
            assert!(started.is_trusted(&readings) && started.step(&readings).saves_time);
        }
    }
}
