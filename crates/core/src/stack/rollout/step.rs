//! One step of a rollout.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_time::Millis;

use super::observe::{NO_CONTAINER, TaskProgress};
use super::policy::{
    FailureAction, MAX_PREVIOUS_PER_NODE, REMOVAL_TIMEOUT_MS, REPORT_GRACE_MS, SYNC_TIMEOUT_MS,
    UpdatePolicy,
};
use super::rollback::roll_back;
use super::{Memory, ObservedTask, begin};
use crate::cluster::clock::MAX_CLOCK_SKEW_MS;
use crate::model::assignment::{Assignment, Assignments};
use crate::model::desired::{Stack, task};
use crate::model::rollout_state::{Phase, Rollout, Trial};
use crate::model::traffic::Traffic;
use crate::model::versions::{replace_service, revision};

/// What the caller of [`step`] has to do now.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Step {
    /// The assignment to write. It has to be written before `restore`.
    pub change: Option<Assignment>,
    /// The desired stack to write: it has the service as it was before. It goes through
    /// [`super::begin`] like any change.
    pub restore: Option<Box<Stack>>,
    /// When to call [`step`] again, even if nothing was reported.
    pub wake: Option<Millis>,
    /// What happened, as shown to users.
    pub note: Option<String>,
}

/// Takes the next step of a service's rollout. Call it whenever a node reports something, and at
/// [`Step::wake`]. `tasks` has the observed state of each task; a task that is missing there has no
/// container. `traffic` has the requests at all proxies.
pub fn step(
    stack: &Stack,
    service: &str,
    assignment: &Assignment,
    tasks: &BTreeMap<u32, ObservedTask>,
    traffic: &Traffic,
    memory: &mut Memory,
    now: Millis,
) -> Step {
    let going = assignment.rollout.as_ref().filter(|r| !r.is_over());
    let (Some(rollout), Some(desired)) = (going, revision(stack, service)) else {
        return Step::default();
    };
    if desired != rollout.revision {
        // Either the former revision is not the desired one yet, or the stack has changed and
        // `begin` is about to be called.
        let late = if desired == rollout.from {
            rollout.restore.as_ref()
        } else {
            None
        };
        if let Some(former) = late {
            return Step {
                restore: Some(Box::new(replace_service(stack, former, service))),
                ..Step::default()
            };
        }
        let since = memory.mismatch_since(&desired, &rollout.revision, now);
        return resolve_mismatch(stack, service, assignment, since + SYNC_TIMEOUT_MS, now);
    }
    if rollout.stepped > now + MAX_CLOCK_SKEW_MS {
        // The last step had a wrong clock. Its time limits begin now.
        let rollout = Some(Rollout {
            stepped: now,
            ..rollout.clone()
        });
        return Step {
            change: Some(Assignment {
                rollout,
                ..assignment.clone()
            }),
            wake: Some(now),
            ..Step::default()
        };
    }
    memory.observe(rollout, assignment, tasks, now);
    let mut builder = StepBuilder {
        stack,
        service,
        assignment,
        tasks,
        memory,
        now,
        policy: UpdatePolicy::of(
            stack,
            service,
            rollout,
            tasks.values().any(|t| t.has_written),
        ),
        next: Rollout {
            restore: None,
            ..rollout.clone()
        },
        step: Step::default(),
        notes: Vec::new(),
    };
    if !matches!(rollout.phase, Phase::Paused(_)) {
        builder.run(traffic);
    }
    let StepBuilder {
        next,
        mut step,
        notes,
        ..
    } = builder;
    if next != *rollout {
        step.change = Some(Assignment {
            rollout: Some(next),
            ..assignment.clone()
        });
    }
    step.note = (!notes.is_empty()).then(|| notes.join("; "));
    step
}

/// Handles a desired revision that differs from the rollout's target. If they still differ at `by`,
/// they come from two sides of a partition, and no message under way will change that: the rollout
/// then goes to the desired revision.
fn resolve_mismatch(
    stack: &Stack,
    service: &str,
    assignment: &Assignment,
    by: Millis,
    now: Millis,
) -> Step {
    if now < by {
        return Step {
            wake: Some(by),
            ..Step::default()
        };
    }
    let mut assignments = Assignments::from([(service.to_owned(), assignment.clone())]);
    begin(None, stack, &mut assignments, now);
    Step {
        change: assignments.remove(service),
        note: Some(format!(
            "rollout of {service} continues to the current revision of the stack: both sides of a partition changed the service"
        )),
        ..Step::default()
    }
}

/// Computes one step.
struct StepBuilder<'a> {
    stack: &'a Stack,
    service: &'a str,
    assignment: &'a Assignment,
    tasks: &'a BTreeMap<u32, ObservedTask>,
    memory: &'a Memory,
    now: Millis,
    policy: UpdatePolicy,
    next: Rollout,
    step: Step,
    notes: Vec<String>,
}

impl StepBuilder<'_> {
    fn run(&mut self, traffic: &Traffic) {
        let (waits, failures) = self.judge_updated();
        if !failures.is_empty() && self.handle_failures(&failures) {
            return;
        }
        if let Some(why) = self.judge_traffic(traffic, !waits) {
            // The version has failed as a whole, so no ratio of tasks excuses it.
            self.next.trial = Trial::Failed;
            if self.apply_failure_action(why) {
                return;
            }
        }
        let Rollout {
            keeps_previous,
            failed,
            ..
        } = &mut self.next;
        keeps_previous.retain(|number| !failed.contains(number));
        if !self.awaits_moved() && !waits {
            self.update_next();
        }
    }

    /// Whether a task that has moved is still starting the container that its update would keep.
    fn awaits_moved(&mut self) -> bool {
        let deadline = |number: u32| {
            let until = self.memory.arrival_deadline(number)?;
            let waits = self.policy.keeps_previous && !self.is_stopped(number) && self.now < until;
            waits.then_some((number, until))
        };
        let awaited = BTreeMap::from_iter(self.next.moved.iter().copied().filter_map(deadline));
        self.wake_at(awaited.values().copied().min());
        self.next.moved = awaited.into_keys().collect();
        !self.next.moved.is_empty()
    }

    /// Why the requests speak against the new version, if they do.
    fn judge_traffic(&self, traffic: &Traffic, is_due: bool) -> Option<String> {
        if self.policy.check.is_none() || self.next.trial == Trial::Failed {
            return None;
        }
        traffic.verdict(is_due)
    }

    /// Judges the updated tasks. Returns whether the rollout has to wait for any, and the new
    /// failures.
    fn judge_updated(&mut self) -> (bool, Vec<String>) {
        let monitored = &self.next.keeps_previous & &self.next.updated;
        let watched = &(&self.next.group | &self.next.skipped) | &monitored;
        let mut waits = false;
        let mut failures = Vec::new();
        for number in watched {
            let known = self.next.failed.contains(&number);
            if known || self.is_stopped(number) || !self.assignment.tasks.contains_key(&number) {
                self.next.keeps_previous.remove(&number);
                continue;
            }
            let key = task(self.service, number);
            let observed = self.observed(number);
            let progress = self
                .memory
                .judge(number, observed, &self.next, &self.policy, self.now);
            match progress {
                TaskProgress::Done => {
                    self.next.keeps_previous.remove(&number);
                }
                TaskProgress::Failed(why) => {
                    self.next.failed.insert(number);
                    failures.push(format!("{key}: {why}"));
                }
                TaskProgress::Away => self.skip(number),
                // The rollout already stopped waiting for this task, and its node is still away.
                TaskProgress::Waits(_)
                    if self.next.skipped.contains(&number) && !observed.reachable => {}
                TaskProgress::Waits(until) => {
                    let is_covered = self.policy.goes_ahead
                        && observed.has_previous()
                        && self.memory.healthy_since(number).is_some();
                    waits |= !is_covered;
                    self.wake_at(until);
                }
            }
        }
        (waits, failures)
    }

    /// Reacts to failures. Returns whether the step ends here.
    fn handle_failures(&mut self, failures: &[String]) -> bool {
        let service = self.service;
        let why = failures.join(", ");
        let total = self.assignment.tasks.len();
        let failed = self.next.failed.iter();
        let failed = failed.filter(|n| self.assignment.tasks.contains_key(n));
        let failed = failed.count();
        let ratio = self.policy.ratio;
        let tolerated = failed as f32 / total.max(1) as f32 <= ratio;
        if tolerated {
            self.notes.push(format!(
                "rollout of {service} continues after a failure ({why}): {failed} of {total} failed, and max_failure_ratio is {ratio}"
            ));
            return false;
        }
        self.apply_failure_action(why)
    }

    /// Returns whether the step ends here.
    fn apply_failure_action(&mut self, mut why: String) -> bool {
        let service = self.service;
        match self.policy.action {
            FailureAction::Continue => {
                self.notes.push(format!(
                    "rollout of {service} continues after a failure ({why}): failure_action is `continue`"
                ));
                return false;
            }
            FailureAction::Rollback => {
                let stack = self.stack;
                let assignment = self.assignment;
                if let Some((next, restore)) =
                    roll_back(stack, service, assignment, &self.next, &why, self.now)
                {
                    self.notes.push(format!(
                        "rollout of {service} rolls back to revision {}: {why}",
                        next.revision
                    ));
                    self.next = next;
                    self.step = Step {
                        restore: Some(restore),
                        ..Step::default()
                    };
                    return true;
                }
            }
            FailureAction::PauseForData => {
                why += "; it is not rolled back by itself, since it may have changed its data";
            }
            FailureAction::Pause => {}
        }
        self.notes.push(format!(
            "rollout of {service} is paused: {why}; `wharfie rollout resume` continues with the next tasks, `wharfie rollout undo` rolls back"
        ));
        self.next.phase = Phase::Paused(why);
        self.step.wake = None;
        true
    }

    /// Updates the next tasks, or ends the rollout.
    fn update_next(&mut self) {
        let numbers = self.assignment.tasks.keys().copied();
        let outdated: Vec<u32> = numbers
            .filter(|n| self.next.outdated_version(*n).is_some())
            .collect();
        // Stopped tasks have no running container to replace.
        let (stopped, outdated): (Vec<u32>, Vec<u32>) =
            outdated.into_iter().partition(|n| self.is_stopped(*n));
        let (mut here, away): (Vec<u32>, Vec<u32>) = outdated
            .into_iter()
            .partition(|n| self.observed(*n).reachable);
        if here.is_empty() {
            // Tasks whose node is away come last, since the node may be back by then.
            for number in &away {
                match self.memory.away_deadline(*number) {
                    Some(time) if self.now < time => self.wake_at(Some(time)),
                    _ => {
                        self.next.updated.insert(*number);
                        self.skip(*number);
                    }
                }
            }
            if away.iter().all(|n| self.next.updated.contains(n)) && !self.awaits_previous(1) {
                self.finish();
            }
            return;
        }
        let limit = if self.policy.goes_ahead {
            MAX_PREVIOUS_PER_NODE
        } else {
            1
        };
        if self.awaits_previous(limit) {
            return;
        }
        let due = self.next_update_at();
        if self.now < due {
            self.wake_at(Some(due));
            return;
        }
        // Tasks that are not healthy come first: updating them interrupts nothing.
        // Nor does the return to a container that still runs, so those go back together.
        let returns = |n: &u32| self.next.back.is_some() && self.observed(*n).has_previous();
        here.sort_by_key(|n| (!returns(n), self.is_healthy_before_update(*n), *n));
        let returning = here.iter().copied().filter(returns).count();
        let mut count = self.policy.parallelism.max(returning);
        if let (Some(check), Trial::First) = (self.policy.check, self.next.trial) {
            if !self.next.group.is_empty() {
                self.next.trial = Trial::Later;
            } else if check.canary.is_some() {
                count = 1;
            }
        }
        here.truncate(count);
        self.next.group = here.into_iter().collect();
        self.next.updated.extend(stopped);
        self.next.updated.extend(&self.next.group);
        if self.policy.keeps_previous {
            self.next.keeps_previous.extend(&self.next.group);
        }
        self.next.stepped = self.now;
        self.wake_at(Some(self.now + REPORT_GRACE_MS));
        let tasks = self.task_names(&self.next.group);
        let verb = if self.next.back.is_some() {
            "rolls back"
        } else {
            "updates"
        };
        self.notes.push(format!(
            "rollout of {} {verb} {tasks} to revision {}, {} of {}",
            self.service,
            self.next.revision,
            self.count_updated(),
            self.assignment.tasks.len()
        ));
    }

    /// Whether some node still has this many containers that the rollout has replaced: their successors are being monitored, or
    /// they are being removed.
    fn awaits_previous(&mut self, limit: usize) -> bool {
        let mut counts = BTreeMap::new();
        for (number, node) in &self.assignment.tasks {
            let task = self.observed(*number);
            if task.reachable && task.previous.is_some() && self.next.updated.contains(number) {
                *counts.entry(node).or_insert(0) += 1;
            }
        }
        let until = self.next_update_at() + self.policy.monitor + REMOVAL_TIMEOUT_MS;
        let waits = self.now < until && counts.values().any(|count| *count >= limit);
        if waits {
            self.wake_at(Some(until));
        }
        waits
    }

    /// When the next tasks may be updated.
    fn next_update_at(&self) -> Millis {
        let group = &self.next.group;
        if group.is_empty() {
            return self.now;
        }
        let well = group.iter().filter_map(|n| self.memory.healthy_since(*n));
        let last = well.fold(self.next.stepped, Millis::max);
        last + self.policy.delay
    }

    /// Ends the rollout: all tasks should run the new revision.
    fn finish(&mut self) {
        let total = self.assignment.tasks.len();
        let to = &self.next.revision;
        let assigned = |n: &u32| self.assignment.tasks.contains_key(n);
        let away = self.next.skipped.iter().filter(|n| assigned(n));
        let away = away.filter(|n| !self.observed(**n).is_healthy_at(to));
        let away: BTreeSet<u32> = away.copied().collect();
        let mut note = match &self.next.back {
            None => format!("rollout of {} is completed", self.service),
            Some(why) => format!("rollout of {} was rolled back: {why}", self.service),
        };
        note += &format!(
            "; {} of {total} tasks are at revision {to}",
            total - away.len()
        );
        if !away.is_empty() {
            note += &format!(", {} will be once the node is back", self.task_names(&away));
        }
        self.notes.push(note);
        let phase = match &self.next.back {
            None => Phase::Completed,
            Some(why) => Phase::RolledBack(why.clone()),
        };
        self.next = Rollout {
            before: Vec::new(),
            updated: BTreeSet::new(),
            group: BTreeSet::new(),
            keeps_previous: BTreeSet::new(),
            skipped: BTreeSet::new(),
            back: None,
            phase,
            ..self.next.clone()
        };
        self.step.wake = None;
    }

    /// Continues without a task whose node is away.
    fn skip(&mut self, number: u32) {
        self.next.keeps_previous.remove(&number);
        if self.next.skipped.insert(number) {
            self.notes.push(format!(
                "rollout of {} does not wait for {}: its node is down; it is updated once the node is back",
                self.service,
                task(self.service, number)
            ));
        }
    }

    fn wake_at(&mut self, time: Option<Millis>) {
        let times = [self.step.wake, time].into_iter().flatten();
        self.step.wake = times.min();
    }

    fn observed(&self, number: u32) -> &ObservedTask {
        self.tasks.get(&number).unwrap_or(&NO_CONTAINER)
    }

    fn is_stopped(&self, number: u32) -> bool {
        let key = task(self.service, number);
        self.stack.halted.contains(&key)
    }

    fn is_healthy_before_update(&self, number: u32) -> bool {
        let version = self.next.outdated_version(number);
        version.is_some_and(|v| self.observed(number).is_healthy_before_update(&v.revision))
    }

    fn count_updated(&self) -> usize {
        let numbers = self.assignment.tasks.keys();
        numbers
            .filter(|n| self.next.outdated_version(**n).is_none())
            .count()
    }

    fn task_names(&self, numbers: &BTreeSet<u32>) -> String {
        let names: Vec<String> = numbers.iter().map(|n| task(self.service, *n)).collect();
        names.join(", ")
    }
}
