//! Which nodes are available: the partition that this node is in, how long nodes that are down are expected back, and
//! which nodes can coordinate. All of this follows from what the node already knows. Nothing is sent.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wharfie_time::Millis;

use crate::cluster::clock::MAX_CLOCK_SKEW_MS;
use crate::model::report::Report;
use crate::stack::schedule::{Readiness, Visibility};
use crate::{NodeId, NodeName};

/// Grace period in which a peer can refute that it is down.
const REFUTE_GRACE_MS: Millis = 100;
/// Interval of decisions while a node is suspected that has never answered. No event marks the end of that state.
const UNMET_CHECK_MS: Millis = 500;
/// Additional grace period in a minority, before it starts the replicas of the other nodes. The network has failed
/// more likely than most nodes, which then still run their tasks: a short partition starts nothing twice.
const MINORITY_GRACE_MS: Millis = 5_000;
/// Time in which a node that came back has exchanged all changes with the others.
const RESYNC_MS: Millis = 2_000;
/// Grace period after an agent stopped in order: its host goes on, and the agent is probably upgraded.
const AGENT_RESTART_GRACE_MS: Millis = 60_000;
/// Grace period after this agent started: all agents may have been started at once.
const STARTUP_GRACE_MS: Millis = 10_000;
/// Grace period after this machine booted: the power may have failed for all, and some boot minutes later.
const BOOT_GRACE_MS: Millis = 120_000;
/// Grace period for an Engine that does not answer: it probably restarts.
const ENGINE_RESTART_GRACE_MS: Millis = 10_000;

/// Label of the tie-breaker: the half with this node counts as the majority.
pub const TIE_BREAKER: &str = "wharfie.tie-breaker";
/// Label of a node that an operator has confirmed to be down. While the node does not answer, none of its containers counts as
/// running, and it does not count for the majority. The node removes the label when it is back.
pub const CONFIRMED_DOWN: &str = "wharfie.confirmed-down";

/// Label that a drained node gives itself when its agent stops. It has no vote then, in its own eyes either, so nodes that come
/// back together cannot form a second majority. It removes the label once it is in touch with the majority of the others.
pub const LEFT: &str = "wharfie.left";

/// Whether a node with these labels that does not answer is [confirmed to be down](CONFIRMED_DOWN).
#[must_use]
pub fn has_confirmation(labels: &BTreeMap<String, String>) -> bool {
    labels
        .get(CONFIRMED_DOWN)
        .is_some_and(|value| value == "true")
}

/// What the failure detector says of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    /// It answers.
    Up,
    /// It did not answer in time, and can still refute that it is down.
    Suspect,
    /// It does not answer.
    Down,
}

/// A member of the cluster, as a node sees it.
#[derive(Debug, Clone)]
pub struct Member<'a> {
    /// Its id.
    pub id: &'a NodeId,
    /// Its name.
    pub name: &'a NodeName,
    /// Whether it is this node.
    pub me: bool,
    /// Whether it answers.
    pub liveness: Liveness,
    /// Since when, by this node's clock.
    pub since: Millis,
    /// Its labels.
    pub labels: &'a BTreeMap<String, String>,
    /// By how many milliseconds its clock is ahead, if that is known.
    pub skew: Option<Millis>,
    /// Whether it was drained.
    pub drained: bool,
    /// Its last report.
    pub report: Option<&'a Arc<Report>>,
}

impl Member<'_> {
    /// Whether it answers, or is only suspected to be down.
    #[must_use]
    pub fn may_answer(&self) -> bool {
        self.me || self.liveness != Liveness::Down
    }

    /// Whether it came back a moment ago: its last report may be from before it was away.
    #[must_use]
    pub fn is_back(&self, now: Millis) -> bool {
        !self.me && self.may_answer() && is_lately(self.since, now)
    }

    fn is_confirmed_down(&self) -> bool {
        !self.may_answer() && has_confirmation(self.labels)
    }

    fn visibility(&self, is_strict_minority: bool) -> Visibility {
        let is_observed = |r: &Arc<Report>| !r.engine.is_empty() && r.engine_away.is_none();
        if self.is_confirmed_down() {
            Visibility::Stopped
        } else if !self.may_answer() && is_strict_minority {
            Visibility::Partitioned
        } else if self.may_answer() && self.report.is_some_and(is_observed) {
            Visibility::Reported
        } else {
            Visibility::Unknown
        }
    }

    fn is_skewed(&self) -> bool {
        self.skew.is_some_and(|s| s.abs() > MAX_CLOCK_SKEW_MS)
    }
}

/// Times, by this node's clock.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// Now.
    pub now: Millis,
    /// When the machine booted.
    pub booted: Millis,
    /// Time after which a silent node counts as down.
    pub failure_timeout: Millis,
}

/// The part of the nodes that this node can reach, itself included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partition {
    /// More than half. Assignments that are written here win.
    Majority,
    /// Exactly half.
    Half,
    /// Less than half. Its nodes write no assignments; they compute temporary ones until the others are back.
    Minority,
}

/// The partition that the reachable nodes form. With exactly half of all nodes the tie-breaker decides, if there
/// is one. Nodes that have [left](LEFT) do not count, unless all have. Each node is given by its id, its labels, and whether it is reachable.
#[must_use]
pub fn partition<'a>(
    nodes: impl IntoIterator<Item = (&'a NodeId, &'a BTreeMap<String, String>, bool)>,
) -> Partition {
    let (left, staying): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|(_, labels, _)| labels.contains_key(LEFT));
    let nodes = if staying.is_empty() { left } else { staying };
    let live = nodes.iter().filter(|(.., live)| *live).count();
    let breaks = |(_, labels, _): &&(&NodeId, &BTreeMap<String, String>, bool)| {
        labels.get(TIE_BREAKER).is_some_and(|v| v != "false")
    };
    let breaker = nodes.iter().filter(breaks).min_by_key(|(id, ..)| *id);
    match (2 * live).cmp(&nodes.len()) {
        Ordering::Greater => Partition::Majority,
        Ordering::Less => Partition::Minority,
        Ordering::Equal => match breaker {
            Some((.., true)) => Partition::Majority,
            Some((.., false)) => Partition::Minority,
            None => Partition::Half,
        },
    }
}

/// Whether a node that has [left](LEFT) may vote again, without making a second majority. The arguments are those of [`partition`].
/// Half of the voters suffice if no other node could join the other half.
#[must_use]
pub fn may_vote_again(nodes: &[(&NodeId, &BTreeMap<String, String>, bool)]) -> bool {
    let left = nodes
        .iter()
        .filter(|(_, labels, _)| labels.contains_key(LEFT));
    match partition(nodes.iter().copied()) {
        Partition::Majority => true,
        Partition::Half => left.count() == 1,
        Partition::Minority => false,
    }
}

fn partition_of(members: &[Member<'_>], is_live: impl Fn(&Member<'_>) -> bool) -> Partition {
    let counted = members.iter().filter(|m| !m.is_confirmed_down());
    partition(counted.map(|m| (m.id, m.labels, is_live(m))))
}

/// Whether less than half of the nodes are reachable. The half without the tie-breaker is not, so two nodes survive either one.
fn is_strict_minority(members: &[Member<'_>]) -> bool {
    let reachable = members.iter().filter(|m| m.may_answer()).count();
    2 * reachable < members.iter().filter(|m| !m.is_confirmed_down()).count()
        && partition_of(members, |m| m.may_answer()) != Partition::Majority
}

/// Ids of the reachable nodes that can coordinate: they can write, their Engines answer, and their clocks are right. The
/// majority decides whose clock is wrong. If no node qualifies, all reachable ones do.
#[must_use]
pub fn coordinators<'a>(members: &[Member<'a>]) -> Vec<&'a NodeId> {
    let others = members.iter().filter(|m| m.is_skewed()).count();
    // Most other clocks differ from this one: this one is wrong.
    let mine_is_wrong = 2 * others > members.len();
    let right = |m: &Member<'_>| if mine_is_wrong { !m.me } else { !m.is_skewed() };
    let works = |m: &Member<'_>| {
        m.report
            .is_none_or(|r| !r.unwritable && r.engine_away.is_none())
    };
    let live = members.iter().filter(|m| m.may_answer());
    let fit: Vec<&NodeId> = live
        .clone()
        .filter(|m| right(m) && works(m))
        .map(|m| m.id)
        .collect();
    if fit.is_empty() {
        live.map(|m| m.id).collect()
    } else {
        fit
    }
}

/// Says that a member is down, for people, as in `has been down since 12:30`.
pub type Describe<'a> = dyn Fn(&Member<'_>) -> String + 'a;

/// What an agent remembers of the other nodes from one snapshot to the next.
#[derive(Debug, Default)]
pub struct Presence {
    /// When Engines were first reported to be away, by the id of the node.
    engines: BTreeMap<NodeId, Millis>,
    /// Ids of nodes that were up for more than a moment.
    met: BTreeSet<NodeId>,
    /// When the first snapshot was taken.
    began: Option<Millis>,
    /// Whether this node was in a minority at the last snapshot.
    isolated: bool,
    /// When it last left a minority.
    regained: Millis,
}

/// Which members are available.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Availability {
    /// The part of the members that this node can reach.
    pub partition: Partition,
    /// Whether each member takes tasks, in the order given.
    pub readiness: Vec<Readiness>,
    /// For each member that is gone without notice, how long it has been silent.
    pub silences: Vec<Option<Millis>>,
    /// The visibility of the containers on each member.
    pub visibility: Vec<Visibility>,
    /// When a grace period ends, if one runs.
    pub wake: Option<Millis>,
    /// Whether another node came back a moment ago. Its last report may be from before it was away.
    pub unsettled: bool,
}

impl Presence {
    /// Determines which members are available.
    pub fn availability(
        &mut self,
        members: &[Member<'_>],
        times: &Times,
        describe: &Describe<'_>,
    ) -> Availability {
        let now = times.now;
        let partition = partition_of(members, |m| m.may_answer());
        // A node that is cut off loses the others one by one. It must not act on the first loss as if it were
        // still in a majority.
        let surely = partition_of(members, |m| m.me || m.liveness == Liveness::Up);
        self.note_partition(partition, now);
        let back = members.iter().filter(|m| m.is_back(now));
        let settled = back.map(|m| m.since + RESYNC_MS).max();
        let mut wake = settled;
        let (mut readiness, mut silences) = (Vec::new(), Vec::new());
        let is_strict_minority = is_strict_minority(members);
        let grace = if is_strict_minority {
            MINORITY_GRACE_MS
        } else {
            0
        };
        for member in members {
            let (ready, until) = match self.readiness(member, times, grace, describe) {
                // Suspected nodes may turn out to be down, and change the partition.
                (Readiness::Gone(why), _) if surely != partition => {
                    (Readiness::Unsure(why), Some(now + REFUTE_GRACE_MS))
                }
                known => known,
            };
            let is_unmet = member.liveness == Liveness::Suspect && !self.met.contains(member.id);
            let check = is_unmet.then_some(now + UNMET_CHECK_MS);
            wake = wake.into_iter().chain(until).chain(check).min();
            let has_left = member.report.is_some_and(|r| r.going || r.leaving);
            let is_silent = matches!(ready, Readiness::Gone(_))
                && !(member.may_answer()
                    || member.drained
                    || has_left
                    || member.is_confirmed_down());
            let silent_since = self.down_since(member, times) - times.failure_timeout + grace;
            silences.push(is_silent.then_some((now - silent_since).max(0)));
            readiness.push(ready);
        }
        Availability {
            partition,
            readiness,
            silences,
            visibility: members
                .iter()
                .map(|m| m.visibility(is_strict_minority))
                .collect(),
            wake,
            unsettled: settled.is_some(),
        }
    }

    /// How sure this node can be that the addresses it holds were not taken over by another node.
    pub fn confidence(&mut self, members: &[Member<'_>], times: &Times) -> Confidence {
        if members.len() < 2 {
            return Confidence::Majority;
        }
        let partition = partition_of(members, |m| m.may_answer());
        self.note_partition(partition, times.now);
        let since = self.began(times.now).max(self.regained);
        match partition {
            Partition::Majority if is_lately(since, times.now) => Confidence::Rejoined,
            Partition::Majority => Confidence::Majority,
            Partition::Half => Confidence::Half,
            Partition::Minority => Confidence::Minority,
        }
    }

    fn began(&mut self, now: Millis) -> Millis {
        *self.began.get_or_insert(now)
    }

    fn note_partition(&mut self, partition: Partition, now: Millis) {
        let isolated = partition == Partition::Minority;
        if self.isolated && !isolated {
            self.regained = now;
        }
        self.isolated = isolated;
    }

    /// Since when a member counts as down. A node in a minority cannot tell which others are down, so their time starts
    /// again when it leaves the minority.
    fn down_since(&self, member: &Member<'_>, times: &Times) -> Millis {
        member.since.max(self.regained + times.failure_timeout)
    }

    /// Since when the Engine of a node does not answer, if it does not.
    fn engine_away(&mut self, member: &Member<'_>, now: Millis) -> Option<Millis> {
        if member.report.is_some_and(|r| r.engine_away.is_some()) {
            return Some(*self.engines.entry(member.id.to_owned()).or_insert(now));
        }
        self.engines.remove(member.id);
        None
    }

    /// Whether a node takes tasks, and until when it is expected back.
    fn readiness(
        &mut self,
        member: &Member<'_>,
        times: &Times,
        minority_grace: Millis,
        describe: &Describe<'_>,
    ) -> (Readiness, Option<Millis>) {
        let now = times.now;
        let engine = self.engine_away(member, now);
        let began = self.began(now);
        // Being suspected does not count: such a node may never have answered. Nor does a moment of being up: without a
        // link yet, this node would miss the last report, which says that the agent only restarts.
        if member.liveness == Liveness::Up && !member.is_back(now) && !self.met.contains(member.id)
        {
            self.met.insert(member.id.to_owned());
        }
        let expected = |until: Millis, why: String| {
            if now < until {
                (Readiness::Unsure(why), Some(until))
            } else {
                (Readiness::Gone(why), None)
            }
        };
        if !member.may_answer() {
            let why = describe(member);
            return match member.report {
                _ if member.is_confirmed_down() => (Readiness::Gone(why), None),
                Some(r) if r.leaving => expected(member.since + AGENT_RESTART_GRACE_MS, why),
                // The host shut down in order: nothing runs there.
                Some(r) if r.going => (Readiness::Gone(why), None),
                _ => {
                    let since = self.down_since(member, times);
                    let start = if self.met.contains(member.id) {
                        0
                    } else {
                        expected_until(began, times.booted)
                    };
                    expected((since + REFUTE_GRACE_MS + minority_grace).max(start), why)
                }
            };
        }
        // Until it has listed its containers, no node knows which of its tasks have to take volumes along.
        if member.drained && member.report.is_some_and(|r| !r.engine.is_empty()) {
            return (Readiness::Drained, None);
        }
        if let Some(since) = engine {
            return expected(
                since + ENGINE_RESTART_GRACE_MS,
                "has no Engine that answers".to_owned(),
            );
        }
        let unsure = |why: &str| (Readiness::Unsure(why.to_owned()), None);
        match member.report {
            None => unsure("has not reported its containers yet"),
            Some(r) if r.engine.is_empty() => unsure("has not reported its containers yet"),
            // The node could not store its assignments.
            Some(r) if r.clock.is_refused => unsure("cannot write its state: its clock is ahead"),
            Some(r) if r.unwritable => {
                unsure("cannot write its state: its disk is full or failing")
            }
            Some(_) => (Readiness::Ready, None),
        }
    }
}

/// Whether a time is so recent that not all nodes have exchanged their changes yet. A clock that was set back does
/// not prolong this.
fn is_lately(since: Millis, now: Millis) -> bool {
    (0..RESYNC_MS).contains(&now.saturating_sub(since))
}

/// Until when nodes are expected back that have not answered since this agent started.
fn expected_until(began: Millis, booted: Millis) -> Millis {
    (began + STARTUP_GRACE_MS).max(booted + BOOT_GRACE_MS)
}

/// How sure a node is that an address is still its own, by the partition that it is in. The most
/// certain value comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Confidence {
    /// It is in the majority, so no other node can have taken over.
    Majority,
    /// It is in one of two equal halves.
    Half,
    /// It is in a minority.
    Minority,
    /// It regained the majority a moment ago, or just started. It may not know yet what the others
    /// decided.
    Rejoined,
}

#[cfg(test)]
mod tests {
    use super::*;
    use Liveness::{Down, Suspect, Up};

    static NONE: BTreeMap<String, String> = BTreeMap::new();
    const DAY: Millis = 86_400_000;

    fn member(id: &'static str, liveness: Liveness) -> Member<'static> {
        Member {
            id: NodeId::leak(id),
            name: NodeName::leak(id),
            me: id == "me",
            liveness,
            since: 0,
            labels: &NONE,
            skew: None,
            drained: false,
            report: None,
        }
    }

    /// This node and others in these states.
    fn with(others: &[Liveness]) -> Vec<Member<'static>> {
        let others = ["a", "b", "c"].into_iter().zip(others);
        let others = others.map(|(id, liveness)| member(id, *liveness));
        [member("me", Up)].into_iter().chain(others).collect()
    }

    fn partition(members: &[Member<'_>]) -> Partition {
        partition_of(members, |m| m.may_answer())
    }

    #[test]
    fn the_partition_depends_on_how_many_nodes_answer() {
        let of = |others: &[Liveness]| partition(&with(others));
        assert_eq!(of(&[]), Partition::Majority);
        assert_eq!(of(&[Down]), Partition::Half);
        assert_eq!(of(&[Up, Down]), Partition::Majority);
        assert_eq!(of(&[Suspect, Down]), Partition::Majority);
        assert_eq!(of(&[Down, Down]), Partition::Minority);
        assert_eq!(of(&[Up, Down, Down]), Partition::Half);
    }

    #[test]
    fn a_node_that_has_left_counts_on_neither_side() {
        let left = BTreeMap::from([(LEFT.to_owned(), "true".to_owned())]);
        let mut staying = with(&[Down, Down]);
        (staying[1].labels, staying[2].labels) = (&left, &left);
        assert_eq!(partition(&staying), Partition::Majority);
        assert!(!is_strict_minority(&staying));
        let mut returning = with(&[Up, Down]);
        (returning[0].labels, returning[1].labels) = (&left, &left);
        assert_eq!(partition(&returning), Partition::Minority);
        returning[2].labels = &left;
        assert_eq!(partition(&returning), Partition::Majority);
    }

    #[test]
    fn a_node_votes_again_where_that_makes_no_second_majority() {
        let left = BTreeMap::from([(LEFT.to_owned(), "true".to_owned())]);
        let id = NodeId::leak("any");
        let (me, near, far) = ((id, &left, true), (id, &NONE, true), (id, &NONE, false));
        assert!(may_vote_again(&[me, near]));
        assert!(may_vote_again(&[me, near, far]));
        assert!(!may_vote_again(&[me, far]));
        assert!(!may_vote_again(&[me, near, far, (id, &left, false)]));
    }

    #[test]
    fn one_node_breaks_the_tie() {
        let label = |value: &str| BTreeMap::from([(TIE_BREAKER.to_owned(), value.to_owned())]);
        let (yes, no) = (label("true"), label("false"));
        let two = |mine, others| {
            let mut two = with(&[Down]);
            (two[0].labels, two[1].labels) = (mine, others);
            partition(&two)
        };
        assert_eq!(two(&NONE, &yes), Partition::Minority);
        assert_eq!(two(&yes, &NONE), Partition::Majority);
        assert_eq!(two(&no, &NONE), Partition::Half);
        // It does not turn a minority into a majority.
        let mut three = with(&[Down, Down]);
        three[0].labels = &yes;
        assert_eq!(partition(&three), Partition::Minority);
    }

    #[test]
    fn nodes_with_a_full_disk_or_a_wrong_clock_do_not_coordinate() {
        let skewed = |skews: [Option<Millis>; 2]| {
            let mut three = with(&[Up, Up]);
            (three[1].skew, three[2].skew) = (skews[0], skews[1]);
            three
        };
        let hour = 3_600_000;
        let full = Arc::new(Report {
            unwritable: true,
            ..Report::default()
        });
        let mut one = skewed([Some(20), Some(hour)]);
        assert_eq!(coordinators(&one), ["me", "a"]);
        one[1].report = Some(&full);
        assert_eq!(coordinators(&one), ["me"]);
        // This clock is wrong, also while one of the others is down.
        let mut wrong = skewed([Some(-hour), Some(-hour)]);
        assert_eq!(coordinators(&wrong), ["a", "b"]);
        wrong[2].liveness = Down;
        assert_eq!(coordinators(&wrong), ["a"]);
        // With two clocks there is no majority: all reachable nodes qualify.
        let mut two = with(&[Up]);
        two[1].skew = Some(hour);
        assert_eq!(coordinators(&two), ["me"]);
        two[0].report = Some(&full);
        assert_eq!(coordinators(&two), ["me", "a"]);
    }

    #[test]
    fn a_node_without_an_engine_does_not_coordinate() {
        let hung = Arc::new(Report {
            engine_away: Some("it hangs".to_owned()),
            ..Report::default()
        });
        let mut two = with(&[Up]);
        two[0].report = Some(&hung);
        assert_eq!(coordinators(&two), ["a"]);
    }

    /// Time after a partition until the lost nodes count as gone.
    fn gone_after(presence: &mut Presence, others: &[Liveness], since: Millis) -> Millis {
        let mut members = with(others);
        members.iter_mut().for_each(|m| m.since = since);
        let is_gone = |now: Millis, presence: &mut Presence| {
            let times = Times {
                now,
                booted: 0,
                failure_timeout: 3_000,
            };
            let readiness = presence
                .availability(&members, &times, &|_| String::new())
                .readiness;
            readiness.iter().any(|s| matches!(s, Readiness::Gone(_)))
        };
        let mut now = since;
        while !is_gone(now, presence) {
            now += 50;
        }
        now - since
    }

    #[test]
    fn lost_nodes_are_expected_back_for_a_while() {
        let all = with(&[Up, Up]);
        let times = Times {
            now: DAY,
            booted: 0,
            failure_timeout: 3_000,
        };
        let met = || {
            let mut presence = Presence::default();
            presence.availability(&all, &times, &|_| String::new());
            presence
        };
        let later = 2 * DAY;
        assert_eq!(gone_after(&mut met(), &[Up, Down], later), REFUTE_GRACE_MS);
        // A minority waits longer.
        let wait = REFUTE_GRACE_MS + MINORITY_GRACE_MS;
        assert_eq!(gone_after(&mut met(), &[Down, Down], later), wait);
        // Nodes that were never up since the start may still be booting.
        let mut fresh = Presence::default();
        assert_eq!(gone_after(&mut fresh, &[Up, Down], later), STARTUP_GRACE_MS);
    }

    /// Agents are restarted one right after the other, and this one has heard of the next only from others.
    #[test]
    fn a_node_that_stops_just_after_this_one_started_is_expected_back() {
        let mut all = with(&[Up, Up]);
        all.iter_mut().for_each(|m| m.since = DAY);
        let times = Times {
            now: DAY,
            booted: 0,
            failure_timeout: 3_000,
        };
        let mut presence = Presence::default();
        presence.availability(&all, &times, &|_| String::new());
        let wait = gone_after(&mut presence, &[Up, Down], DAY + 500);
        assert_eq!(wait, STARTUP_GRACE_MS - 500);
    }

    #[test]
    fn others_are_expected_longer_after_a_boot() {
        assert_eq!(expected_until(DAY, 0), DAY + STARTUP_GRACE_MS);
        assert_eq!(expected_until(DAY + 60_000, DAY), DAY + BOOT_GRACE_MS);
    }
}
