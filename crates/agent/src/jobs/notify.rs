//! Sends the events of released versions to the webhooks and commands in compose files. The receivers of the cluster get
//! conditions instead, from `notifications`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::heal::Millis;
use wharfie_core::jobs::Ledger;
use wharfie_core::jobs::alarm::{self, Notice, Problems, Receiver};

use super::JobManager;
use super::outbox::send;
use crate::context::{Context, now};
use crate::data_status;
use crate::kinds::CONDITION;

/// Interval of the search for overdue jobs, which reads every schedule.
const OVERDUE_INTERVAL: Duration = Duration::from_secs(30);

/// Notifies when a lasting problem begins, and when it ends.
#[derive(Default)]
pub(super) struct ProblemWatcher {
    known: Problems,
    overdue: Problems,
    searched: Option<Instant>,
}

impl ProblemWatcher {
    /// Returns the time at which a node may come to count as down.
    pub(super) fn check(&mut self, manager: &JobManager) -> Option<Millis> {
        if self
            .searched
            .is_none_or(|at| at.elapsed() >= OVERDUE_INTERVAL)
        {
            // The first search waits too: a new agent has outdated ledgers.
            self.overdue = self
                .searched
                .map(|_| manager.overdue_problems())
                .unwrap_or_default();
            self.searched = Some(Instant::now());
        }
        if self.known.is_empty() && !manager.context.cache.has_receivers() {
            return None;
        }
        let snapshot = manager.context.snapshot();
        let mut problems = alarm::problems(&snapshot);
        problems.extend(self.overdue.clone());
        add_data_problems(&manager.context, &mut problems);
        add_stored_events(&manager.context, &mut problems);
        let mut notices = Vec::new();
        for (key, problem) in &problems {
            if self.known.remove(key).is_none() {
                notices.push((key.0.clone(), problem.clone()));
            }
        }
        for (key, problem) in std::mem::take(&mut self.known) {
            if !problem.has_resolution() {
                continue;
            }
            match alarm::resolution(&snapshot, &problem) {
                Some(notice) => notices.push((key.0, notice)),
                None => drop(problems.insert(key, problem)),
            }
        }
        for (receiver, notice) in notices {
            if alarm::is_sender(&snapshot, &notice) && !manager.context.is_closing() {
                let stack = stack_with(&manager.context, &receiver);
                send(&manager.context, &stack, receiver, vec![notice]);
            }
        }
        self.known = problems;
        snapshot.wake
    }
}

/// Adds the stale copies and failed backups, for the receivers of their stacks and services.
fn add_data_problems(context: &Context, problems: &mut Problems) {
    for status in data_status::all(context, false) {
        let stack = context.cache.desired(&status.set.stack);
        let receivers = status
            .set
            .services
            .iter()
            .flat_map(|service| alarm::receivers(&stack.project, service));
        let receivers: Vec<Receiver> = receivers.collect();
        for problem in status.problems {
            // Released versions have these two events.
            let event = match problem.code {
                Code::StandbyStale => Code::StandbyStale,
                Code::BackupFailed | Code::BackupForeign | Code::VerifyFailed => Code::BackupFailed,
                _ => continue,
            };
            let notice = Notice {
                event: event.name(),
                subject: status.set.name().to_owned(),
                text: problem.text,
            };
            alarm::add_problem(problems, receivers.clone(), &notice);
        }
    }
}

/// Adds the failovers and rollbacks that nobody has acknowledged.
fn add_stored_events(context: &Context, problems: &mut Problems) {
    let stored = context.cache.objects.of(&CONDITION);
    for Condition {
        subject,
        code,
        text,
        ..
    } in stored.values()
    {
        let (stack, service, subject) = match (code, subject) {
            (Code::Failover, Subject::Volume(stack, name)) => (stack, "", name.clone()),
            (Code::RolledBack, Subject::Service(stack, name)) => {
                (stack, name.as_str(), format!("{stack}/{name}"))
            }
            _ => continue,
        };
        let notice = Notice {
            event: code.name(),
            subject,
            text: text.clone(),
        };
        let receivers = alarm::receivers(&context.cache.desired(stack).project, service);
        alarm::add_problem(problems, receivers, &notice);
    }
}

/// The first stack whose file has a receiver. Empty if it was taken down.
fn stack_with(context: &Context, receiver: &Receiver) -> String {
    let stacks = context.cache.extended_stacks();
    let found = stacks.iter().find(|(_, entry)| {
        let project = &entry.stack.project;
        let mut services = [""]
            .into_iter()
            .chain(project.services.keys().map(String::as_str));
        services.any(|service| alarm::receivers(project, service).contains(receiver))
    });
    found.map(|(name, _)| name.clone()).unwrap_or_default()
}

impl JobManager {
    fn overdue_problems(&self) -> Problems {
        let (state, now, mut problems) = (self.state(), now(), Problems::new());
        for of in state.stacks.values() {
            for job in of.scheduler.jobs.values() {
                let receivers = alarm::receivers(&of.stack.project, &job.service);
                if !receivers.is_empty()
                    && let Some(notice) =
                        alarm::overdue(job, Ledger::of(&state.ledgers, &job.key), now)
                {
                    alarm::add_problem(&mut problems, receivers, &notice);
                }
            }
        }
        problems
    }
}

/// Notifies the receivers of a service, or those of its stack if `service` is empty.
pub(crate) fn notify(context: &Arc<Context>, stack: &str, service: &str, notice: &Notice) {
    for receiver in alarm::receivers(&context.cache.desired(stack).project, service) {
        send(context, stack, receiver, vec![notice.clone()]);
    }
}
