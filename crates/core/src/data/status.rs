//! What is wrong with the copies and backups of a data set.

use serde::{Deserialize, Serialize};
use wharfie_compose::job::format_instant;
use wharfie_compose::units::counted;
use wharfie_time::Millis;

use super::lease::MIN_VOTERS;
use super::standbys::{copies, reported, standbys};
use super::{DataSet, Term};
use crate::condition::{Code, Condition, Subject, how_to_acknowledge};
use crate::protection::Backup;
use crate::snapshot::ClusterSnapshot;

/// Pause after a failed backup.
const RETRY_MS: Millis = 10 * 60_000;
/// Time in which a backup that is due has to begin.
const START_MS: Millis = 10 * 60_000;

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

/// The backups of a data set so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    /// The repository. All else starts over with another one.
    pub repository: String,
    /// When the last attempt began.
    pub attempted: Millis,
    /// Why it failed. Empty while it runs, unless the one before has failed.
    pub error: String,
    /// The instant that the last backup shows.
    pub succeeded: Option<Millis>,
    /// When the repository was last checked.
    pub checked: Millis,
    /// The error of that check.
    pub check_error: String,
}

impl BackupState {
    /// When the next backup is due. Missed ones are made up for once.
    #[must_use]
    pub fn next(&self, backup: &Backup, now: Millis) -> Millis {
        let scheduled = backup.schedule.after(self.attempted).unwrap_or(Millis::MAX);
        let has_failed =
            self.succeeded.is_none_or(|at| at < self.attempted) || !self.error.is_empty();
        match () {
            () if self.attempted == 0 || self.attempted > now => now,
            () if has_failed => scheduled.min(self.attempted + RETRY_MS),
            () => scheduled,
        }
    }

    /// Whether the repository should be checked after a backup.
    #[must_use]
    pub fn needs_check(&self, backup: &Backup, now: Millis) -> bool {
        !self.check_error.is_empty() || backup.check.after(self.checked).is_some_and(|at| at <= now)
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

/// The condition for a term that begins with a copy of the instant `taken`, between the nodes with these names.
#[must_use]
pub fn failover_condition(term: &Term, from: &str, to: &str, taken: Millis) -> Condition {
    let (stack, name) = (&term.stack, term.members.first().map_or("", String::as_str));
    let subject = Subject::Volume(stack.clone(), name.to_owned());
    let text = format!(
        "stack {stack}: {name} has failed over from {from} to {to}. Writes after {} are lost: up to {}",
        format_instant(taken - taken.rem_euclid(1_000)),
        describe_age(term.since - taken + 999)
    );
    let fix = format!(
        "when {from} is back, it keeps them in a snapshot, which `wharfie volume snapshots {name}` lists as unreplicated. {}",
        how_to_acknowledge(&subject)
    );
    Condition::new(subject, Code::Failover, text, fix).since(term.since)
}

/// The problem of a set's backups, if there is one.
#[must_use]
pub fn backup_problem(
    set: &DataSet,
    backup: &Backup,
    state: Option<&BackupState>,
    now: Millis,
) -> Option<Problem> {
    let name = set.name();
    let again = format!("fix the cause, then `wharfie volume backup {name}`");
    let problem = |code, text, fix| Some(Problem { code, text, fix });
    let Some(state) = state.filter(|state| state.succeeded.is_some() || !state.error.is_empty())
    else {
        return problem(
            Code::BackupMissing,
            format!("{name} has no backup yet"),
            "wait for the first one, which begins when the service runs".to_owned(),
        );
    };
    if !state.error.is_empty() {
        return problem(
            Code::BackupFailed,
            format!("the backup of {name} has failed: {}", state.error),
            again,
        );
    }
    if !state.check_error.is_empty() {
        let text = format!(
            "the repository with the backups of {name} has failed its check: {}",
            state.check_error
        );
        return problem(
            Code::BackupFailed,
            text,
            format!("repair it with restic, then `wharfie volume backup {name}`"),
        );
    }
    let last = state.succeeded?;
    let due = backup.schedule.after(last)?;
    // One that has begun has time until the next is due.
    let limit = if state.attempted > last {
        backup.schedule.after(state.attempted)?
    } else {
        due
    };
    let text = format!(
        "the backup of {name} is overdue: the last one is {} old",
        describe_age(now - last)
    );
    problem(Code::BackupFailed, text, again).filter(|_| now > limit.saturating_add(START_MS))
}

/// The problems of a set's standby copies.
#[must_use]
pub fn standby_problems(
    snapshot: &ClusterSnapshot,
    set: &DataSet,
    term: Option<&Term>,
    now: Millis,
) -> Vec<Problem> {
    let (name, protection) = (set.name(), &set.protection);
    let Some(term) = term else {
        let (text, fix) = (
            format!("{name} has no standby copy yet"),
            "wait until its service has started".to_owned(),
        );
        return vec![Problem {
            code: Code::StandbyIncomplete,
            text,
            fix,
        }];
    };
    let copies = copies(snapshot, term, now);
    let Some(primary) = snapshot
        .nodes
        .iter()
        .find(|node| node.id == term.node && node.reachable)
    else {
        let (copy, fix) = match copies.iter().find(|copy| copy.node.reachable) {
            Some(copy) => (
                format!(
                    "the copy on {} is {} old",
                    copy.node.name,
                    describe_age(copy.age)
                ),
                format!(
                    "bring the node back. If it is off, and not just out of reach, start from the copy: `wharfie volume promote {name}`"
                ),
            ),
            None => (
                "no other node has a copy".to_owned(),
                "bring the node back".to_owned(),
            ),
        };
        return vec![Problem {
            code: Code::StandbyStale,
            text: format!("{name} is on a node that is down, and {copy}"),
            fix,
        }];
    };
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
    if chosen.len() < protection.standby() {
        let text = format!(
            "{name} has `standby: {}`, but {} other nodes can take a copy",
            protection.standby(),
            chosen.len()
        );
        add(
            text,
            "add a node that the constraints of its services allow, bring one back, or lower `standby`",
        );
    } else if fresh < protection.standby() && failures.is_empty() {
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

#[cfg(test)]
mod tests {
    use wharfie_compose::job::Schedule;

    use super::*;

    const HOUR: Millis = 3_600_000;

    #[test]
    fn a_backup_is_repeated_until_it_succeeds_and_is_overdue_if_none_begins() {
        let schedule = Schedule::parse("@every 24h", "").unwrap();
        let backup = Backup {
            repository: String::new(),
            check: schedule.clone(),
            schedule,
            keep: Vec::new(),
        };
        let state = |succeeded: Option<Millis>, error: &str| BackupState {
            attempted: HOUR,
            succeeded,
            error: error.to_owned(),
            ..BackupState::default()
        };
        assert_eq!(BackupState::default().next(&backup, HOUR), HOUR);
        assert_eq!(state(Some(HOUR), "").next(&backup, 2 * HOUR), 24 * HOUR);
        // The second one was interrupted.
        for failed in [state(Some(0), "S3 is down"), state(None, "")] {
            assert_eq!(failed.next(&backup, 2 * HOUR), HOUR + RETRY_MS);
        }
        let code = |state: &BackupState, now| {
            backup_problem(&DataSet::default(), &backup, Some(state), now)
                .map(|problem| problem.code)
        };
        assert_eq!(code(&state(Some(HOUR), ""), 24 * HOUR), None);
        assert_eq!(
            code(&state(Some(HOUR), ""), 25 * HOUR),
            Some(Code::BackupFailed)
        );
        assert_eq!(
            code(&state(Some(0), "S3 is down"), HOUR),
            Some(Code::BackupFailed)
        );
        assert_eq!(code(&state(None, ""), HOUR), Some(Code::BackupMissing));
    }
}
