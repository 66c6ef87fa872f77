//! Keeps repairs away from an updated task that has failed, until its rollout has judged it. A repair would replace the
//! evidence before the coordinator sees it, and start the bad version again.

use std::borrow::Cow;
use std::collections::BTreeMap;

use wharfie_time::Millis;

use crate::model::assignment::Assignments;
use crate::model::desired::{Stack, task};
use crate::model::local_tasks::LocalTasks;
use crate::model::observed::{Container, Health, Observed};
use crate::model::{exit_code, labels, pod, services};
use crate::stack::heal::{End, Record, TaskHistory};
use crate::stack::rollout::{Phase, REPORT_GRACE_MS, Rollout};

/// Longest wait for a verdict. The coordinator may be down or cut off.
const VERDICT_TIMEOUT_MS: Millis = 15_000;

/// The local tasks that a rollout is watching, by service and number. One that has failed has the end of its wait.
#[derive(Debug, Clone, Default)]
pub struct Probation(BTreeMap<(String, u32), Option<Millis>>);

/// What a node knows of its own tasks.
pub(crate) struct Evidence<'a> {
    pub(crate) stack: &'a Stack,
    pub(crate) local: &'a LocalTasks,
    pub(crate) seen: &'a Observed,
    pub(crate) now: Millis,
}

impl Evidence<'_> {
    /// A task and its sidecars.
    fn pod(&self, service: &str, number: u32) -> Vec<String> {
        Vec::from_iter(pod::members(&self.stack.project, service).map(|name| task(name, number)))
    }

    /// Whether a task has failed at the desired revision, in a way that its rollout counts.
    fn has_failed(&self, record: &Record, rollout: &Rollout) -> bool {
        // With `start-first`, the new container is gone again.
        if record.has_failed_update() {
            return self.now >= rollout.stepped + REPORT_GRACE_MS;
        }
        let mut containers = self.seen.containers.iter();
        let Some(container) = containers.find(|c| c.id == record.container) else {
            return false;
        };
        let has_failed = match record.end {
            None => container.health == Health::Unhealthy,
            Some(_) if record.asked => false,
            Some(End::Own(code)) => code != 0,
            // The signal may be the kernel's, for its memory, or that of its own processes. One that has ended with its
            // Engine has not run since.
            Some(End::Cut(code)) => exit_code::KILLED.contains(&code) && record.has_run,
        };
        let project = &self.stack.project;
        let desired = || {
            project
                .any_service(&container.service)
                .map(|service| services::revision(project, service))
        };
        has_failed && container.labels.get(labels::REVISION) == desired().as_ref()
    }
}

fn rollout_of<'a>(assignments: &'a Assignments, service: &str) -> Option<&'a Rollout> {
    assignments.get(service)?.rollout.as_ref()
}

/// Whether a rollout goes on only once a task runs.
fn is_awaited(rollout: &Rollout, number: u32) -> bool {
    rollout.phase.is_under_way() && rollout.group.contains(&number)
}

/// Whether a rollout has yet to judge an updated task, or to roll it back.
fn is_watched(rollout: &Rollout, number: u32) -> bool {
    match rollout.phase {
        Phase::Updating => {
            let is_monitored =
                rollout.keeps_previous.contains(&number) && rollout.updated.contains(&number);
            (rollout.group.contains(&number) || is_monitored) && !rollout.failed.contains(&number)
        }
        Phase::RollingBack(_) => rollout.outdated_version(number).is_some(),
        _ => false,
    }
}

/// Whether a rollout would take the stop of a running container for a failure of its new version.
#[must_use]
pub fn is_being_judged(assignments: &Assignments, container: &Container) -> bool {
    rollout_of(assignments, &container.service).is_some_and(|rollout| {
        rollout.phase == Phase::Updating && is_watched(rollout, container.number)
    })
}

impl Probation {
    /// Forgets the errors of updates that were rolled back. The next rollout could not tell them from its own.
    pub(crate) fn forget_rolled_back(&self, history: &mut TaskHistory, assignments: &Assignments) {
        for (service, number) in self.0.keys() {
            let phase = rollout_of(assignments, service).map(|rollout| &rollout.phase);
            if let Some(Phase::RollingBack(_) | Phase::RolledBack(_)) = phase
                && let Some(record) = history.tasks.get_mut(&task(service, *number))
                && record.has_failed_update()
            {
                record.recover();
            }
        }
    }

    /// The history for a repair, in which no attempt is due for the pods that wait for a verdict, and those are marked that a
    /// rollout waits for.
    pub(crate) fn delay_repairs<'h>(
        &mut self,
        history: &'h TaskHistory,
        assignments: &Assignments,
        evidence: &Evidence<'_>,
    ) -> Cow<'h, TaskHistory> {
        let known = std::mem::take(&mut self.0);
        let mut delayed = Cow::Borrowed(history);
        for (service, assignment) in assignments {
            let Some(rollout) = &assignment.rollout else {
                continue;
            };
            let here = || evidence.local.here(service);
            for number in here().filter(|n| is_awaited(rollout, *n)) {
                for member in evidence.pod(service, number) {
                    delayed.to_mut().tasks.entry(member).or_default().is_awaited = true;
                }
            }
            for number in here().filter(|n| is_watched(rollout, *n)) {
                let pod = evidence.pod(service, number);
                let mut records = pod.iter().filter_map(|member| history.tasks.get(member));
                let key = (service.clone(), number);
                if rollout.back.is_some() {
                    // Until their turn in the rollback, a repair would give the judged tasks the bad version again.
                    if !known.contains_key(&key) {
                        continue;
                    }
                } else if !records.any(|record| evidence.has_failed(record, rollout)) {
                    self.0.insert(key, None);
                    continue;
                }
                let until = known.get(&key).copied().flatten();
                let until = until.unwrap_or(evidence.now + VERDICT_TIMEOUT_MS);
                self.0.insert(key, Some(until));
                for member in pod {
                    let record = delayed.to_mut().tasks.entry(member).or_default();
                    record.next = record.next.max(until);
                }
            }
        }
        delayed
    }

    /// Whether a task that waits for a verdict has got one.
    #[must_use]
    pub fn has_verdict(&self, assignments: &Assignments) -> bool {
        self.0.iter().any(|((service, number), until)| {
            until.is_some()
                && !rollout_of(assignments, service)
                    .is_some_and(|rollout| is_watched(rollout, *number))
        })
    }

    /// When the waits end.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Millis> {
        self.0.values().flatten().copied()
    }
}
