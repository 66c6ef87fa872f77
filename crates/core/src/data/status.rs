//! What is wrong with the copies and backups of a data set.

use wharfie_compose::job::format_instant;
use wharfie_compose::units::counted;
use wharfie_time::Millis;

use super::descent::node_with_newer_copy;
use super::lease::MIN_VOTERS;
use super::standbys::{copies, reported, standbys};
use super::{DataSet, Term};
use crate::cluster::snapshot::{ClusterSnapshot, NodeSnapshot};
use crate::model::condition::{Code, Condition, Subject, how_to_acknowledge};
use crate::support::shell::quote;

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Its kind.
    pub code: Code,
    /// Description in one line.
    pub text: String,
    /// The next step.
    pub fix: String,
}

impl Problem {
    /// Its condition, as a problem of a set.
    #[must_use]
    pub fn of(self, set: &DataSet) -> Condition {
        let subject = Subject::Volume(set.stack.clone(), set.name().to_owned());
        let text = format!("stack {}: {}", set.stack, self.text);
        Condition::new(subject, self.code, text, self.fix)
    }
}

/// An age in the largest unit of which it has at least two.
#[must_use]
pub fn describe_age(age: Millis) -> String {
    let seconds = age.max(0) / 1000;
    let units = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
    let (length, unit) = units
        .into_iter()
        .find(|(length, _)| seconds >= 2 * length)
        .unwrap_or((1, "second"));
    counted((seconds / length) as usize, unit)
}

/// The primary of a term that a failover ends.
#[derive(Debug, Clone, Copy)]
pub struct FormerPrimary<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether it cannot write any more.
    pub is_fenced: bool,
    /// Whether it is up and reports a problem, so that it may have nothing to keep.
    pub may_lack_data: bool,
}

impl<'a> FormerPrimary<'a> {
    /// The primary of a term, which has this name.
    #[must_use]
    pub fn of(snapshot: &ClusterSnapshot, term: &Term, name: &'a str, is_fenced: bool) -> Self {
        let mut up = snapshot.nodes.iter().filter(|node| node.has_engine());
        let data = up
            .find(|node| node.id == term.node)
            .and_then(|node| reported(node, term));
        Self {
            name,
            is_fenced,
            may_lack_data: data.is_some_and(|data| !data.problem.is_empty()),
        }
    }

    /// Says what becomes of its data.
    #[must_use]
    pub fn describe_data(&self, term: &Term) -> String {
        let name = self.name;
        let id = term.former_data_id();
        if self.may_lack_data {
            format!("If {name} still has any files, it keeps them as a snapshot")
        } else {
            format!(
                "Once {name} is up with its disk, it keeps its data in snapshot {id}, or in its volumes if it was removed"
            )
        }
    }
}

/// The condition for the end of a term at `now`. The next one begins on the node with the name `to`, with a copy of the instant
/// `taken`.
#[must_use]
pub fn failover_condition(
    former: &Term,
    primary: FormerPrimary<'_>,
    to: &str,
    taken: Millis,
    now: Millis,
) -> Condition {
    let stack = &former.stack;
    let from = primary.name;
    let name = former.members.first().map_or("", String::as_str);
    let subject = Subject::Volume(stack.clone(), name.to_owned());
    let text = format!(
        "stack {stack}: {name} has failed over from {from} to {to}. Writes after {} are lost: up to {}. {}",
        format_instant(taken - taken.rem_euclid(1_000)),
        describe_age(now - taken + 999),
        primary.describe_data(former)
    );
    let warning = if primary.is_fenced {
        String::new()
    } else {
        format!(
            "make sure that {from} is switched off or back: nothing else stops its containers. "
        )
    };
    let fix = format!(
        "{warning}`wharfie volume snapshots {}` lists any data that it has kept as unreplicated. {}",
        quote(name),
        how_to_acknowledge(&subject)
    );
    Condition::new(subject, Code::Failover, text, fix).since(now)
}

/// The problem of a set whose data on the primary lacks writes that the copy on another node has.
fn outdated(set: &DataSet, primary: &NodeSnapshot, newer: &NodeSnapshot) -> Problem {
    let name = set.name();
    let old = &primary.name;
    let new = &newer.name;
    let effect = if set.protection.is_default() {
        ""
    } else {
        ", and its services do not start"
    };
    let promote = |node: &str| {
        format!(
            "`wharfie volume promote --to {} {}`",
            quote(node),
            quote(name)
        )
    };
    let first = if newer.reachable {
        String::new()
    } else {
        format!("bring {new} back. Then ")
    };
    Problem {
        code: Code::VolumeReplaced,
        text: format!(
            "{name} on {old} lacks writes that its copy on {new} has, as after a return to an older disk. It replaces no copy{effect}"
        ),
        fix: format!(
            "{first}{} goes on with the copy. To go on with the data on {old}: {}. Either keeps the other side as a snapshot",
            promote(new),
            promote(old)
        ),
    }
}

/// The problems of a set's standby copies.
#[must_use]
pub fn standby_problems(
    snapshot: &ClusterSnapshot,
    set: &DataSet,
    term: Option<&Term>,
    now: Millis,
) -> Vec<Problem> {
    let name = set.name();
    let protection = &set.protection;
    let Some(term) = term else {
        let text = format!("{name} has no standby copy yet");
        let fix = "wait until its service has started".to_owned();
        return vec![Problem {
            code: Code::StandbyIncomplete,
            text,
            fix,
        }];
    };
    let copies = copies(snapshot, term, now);
    let primary = snapshot
        .nodes
        .iter()
        .find(|node| node.id == term.node && node.reachable);
    let has_lost_engine = |node: &NodeSnapshot| node.report.iter().any(|r| r.engine_away.is_some());
    let Some(primary) = primary.filter(|node| !has_lost_engine(node)) else {
        let (state, repair, gone) = match primary {
            Some(_) => (
                "whose Engine is down",
                "restart the Engine",
                "its containers have ended",
            ),
            None => (
                "that is down",
                "bring the node back",
                "it is off, and not just out of reach",
            ),
        };
        let mut members = snapshot.nodes.iter();
        let lost = members.find(|node| node.id == term.node && !node.reachable);
        let for_good = lost.map_or_else(String::new, |node| {
            format!(
                ". If it is gone for good, `wharfie node rm --promote {}` does so for all of its data",
                quote(&node.name)
            )
        });
        let (copy, fix) = match copies.iter().find(|copy| copy.node.reachable) {
            Some(copy) => (
                format!(
                    "the copy on {} is {} old",
                    copy.node.name,
                    describe_age(copy.age)
                ),
                format!(
                    "{repair}. If {gone}, start from the copy: `wharfie volume promote {}`{for_good}",
                    quote(name)
                ),
            ),
            None => ("no other node has a copy".to_owned(), repair.to_owned()),
        };
        return vec![Problem {
            code: Code::StandbyStale,
            text: format!("{name} is on a node {state}, and {copy}"),
            fix,
        }];
    };
    if let Some(newer) = node_with_newer_copy(snapshot, term) {
        return vec![outdated(set, primary, newer)];
    }
    let is_overdue = now - term.since > protection.stale_after();
    let fresh = copies
        .iter()
        .filter(|copy| copy.age <= protection.stale_after())
        .count();
    let code = if is_overdue && fresh < protection.standby() {
        Code::StandbyStale
    } else {
        Code::StandbyIncomplete
    };
    let chosen = standbys(snapshot, set, term, now);
    let mut problems = Vec::new();
    let mut add = |text: String, fix: &str| {
        problems.push(Problem {
            code,
            text,
            fix: fix.to_owned(),
        })
    };
    let involved = snapshot
        .nodes
        .iter()
        .filter(|node| node.reachable && (node.id == primary.id || chosen.contains(&node.id)));
    let failures: Vec<_> = involved
        .filter_map(|node| {
            Some((
                node,
                reported(node, term).filter(|data| !data.problem.is_empty())?,
            ))
        })
        .collect();
    for (node, data) in &failures {
        let fix = if data.fix.is_empty() {
            "fix the cause: the agent tries again by itself"
        } else {
            &data.fix
        };
        add(format!("{name} on {}: {}", node.name, data.problem), fix);
    }
    if protection.is_default() && chosen.is_empty() {
        if !protection.is_default_beside_backups() {
            add(
                format!(
                    "{name} gets no standby copy: no other node at its site is up and allowed to run its services"
                ),
                "bring a node back, add one, or relax the constraints. In `x-wharfie`, `backup` protects it instead, `standby: 1` may use other sites, and `standby: 0` does without a copy",
            );
        }
    } else if chosen.len() < protection.standby() {
        let text = format!(
            "{name} has `standby: {}`, but {} other nodes can take a copy",
            protection.standby(),
            chosen.len()
        );
        add(
            text,
            "add a node that the constraints of its services allow, bring one back, or lower `standby`",
        );
    } else if fresh < protection.standby()
        && failures.is_empty()
        && (is_overdue || !protection.is_default())
    {
        match copies.get(fresh) {
            Some(copy) => add(
                format!(
                    "the copy of {name} on {} is {} old",
                    copy.node.name,
                    describe_age(copy.age)
                ),
                "if copies take longer than `every`, raise `rate` or `every`",
            ),
            None => add(
                format!(
                    "{name} has {fresh} of {} standby copies",
                    protection.standby()
                ),
                "wait for the first copy",
            ),
        }
    }
    if protection.is_automatic() && snapshot.nodes.len() < MIN_VOTERS {
        let text = format!("{name} does not fail over by itself: that needs {MIN_VOTERS} nodes");
        problems.push(Problem {
            code: Code::StandbyIncomplete,
            text,
            fix: "add a node, or set `failover: manual`".to_owned(),
        });
    }
    problems
}
