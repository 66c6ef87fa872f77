//! Jobs: commands that run to their end, on a schedule or on request.
//!
//! ```text
//! coordinator: Scheduler ─▶ Ballot ─▶ Ledger (replicated) ─▶ node of the task: Journal (local) ─▶ Engine
//!                  ▲                                                  │
//!                  └──────────────── Outcome, in the node's report ◀──┘
//! ```
//!
//! The [`vote`] lets one coordinator assign a run. The [`Journal`] lets the assigned node start it once.

mod absence;
pub mod alarm;
pub mod before_rollout;
mod desired;
mod journal;
mod ledger;
mod placement;
mod scheduler;
pub mod vote;

use std::collections::BTreeMap;

pub use absence::AbsentNode;
pub(crate) use desired::part_of;
pub use desired::stack_with;
pub use desired::{as_task, project_with, update_versions};
pub use journal::{Attempt, Journal};
pub use ledger::{LEDGER, Ledger, Ledgers, Run};
pub use placement::{SnapshotSurroundings, close_unfit_nodes, other_scheduler};
pub use scheduler::{Obstacle, Scheduler, Step, Surroundings};
use wharfie_compose::job::{self, Guarantee, JobSettings, Missed, Schedule};
use wharfie_time::{Backoff, Millis, millis};

use crate::Stack;
pub use crate::model::desired::JobVersion;
pub use crate::model::job_task::{Outcome, Reported, RunState, TaskId};
use crate::support::hash;

/// Default of `deadline`. It covers the restart of an agent and the failure of a coordinator.
const DEADLINE_MS: Millis = 60_000;
/// Default of `retry-pause`.
const RETRY_PAUSE_MS: Millis = 10_000;
/// Pauses between retries double up to this.
const MAX_RETRY_PAUSE_MS: Millis = 600_000;

/// The cause of a job's runs, apart from `job run`.
#[derive(Debug, Clone)]
pub enum Trigger {
    /// The instants of a schedule.
    Schedule(Schedule),
    /// Each new revision of its service.
    Revision,
    /// The success of the jobs that it comes after. Without any, it only runs on request.
    Others,
}

/// A job of a stack.
#[derive(Debug, Clone)]
pub struct Job {
    /// `stack/name`.
    pub key: String,
    /// The service that defines it.
    pub service: String,
    /// Its settings.
    pub settings: JobSettings,
    /// The cause of its runs.
    pub trigger: Trigger,
    /// Keys of the jobs that have to succeed first.
    pub after: Vec<String>,
    /// When it got this schedule or revision.
    pub since: Millis,
    /// Whether `wharfie stop` has stopped its service.
    pub is_stopped: bool,
    /// Whether it runs on every node, so that no node can stand in for another.
    pub is_global: bool,
}

/// The key of a job in the cluster.
#[must_use]
pub fn key(stack: &str, job: &str) -> String {
    format!("{stack}/{job}")
}

/// The first service of a project that has a job of any kind.
#[must_use]
pub fn first_service(project: &wharfie_compose::Project) -> Option<&str> {
    let mut services = project.services.values();
    let found = services
        .find(|s| !job::jobs_of(s).is_empty() || before_rollout::command(project, s).is_some());
    found.map(|s| s.name.as_str())
}

/// The jobs of a stack, by key.
#[must_use]
pub fn of(stack: &Stack) -> BTreeMap<String, Job> {
    let project = &stack.project;
    let mut jobs = BTreeMap::new();
    for service in stack
        .services()
        .filter_map(|name| project.any_service(name))
    {
        for settings in job::jobs_of(service) {
            let Some(version) = stack.job_versions.get(&settings.name) else {
                continue;
            };
            let trigger = match settings.cron.as_str() {
                "" if job::has_job_mode(service) => Trigger::Revision,
                // The loader has checked the text.
                cron => Schedule::parse(cron, &settings.time_zone)
                    .map_or(Trigger::Others, Trigger::Schedule),
            };
            let needed = service
                .depends_on
                .keys()
                .filter(|other| stack.jobs.contains(*other) && !matches!(trigger, Trigger::Others));
            let needed = needed
                .filter_map(|other| project.any_service(other))
                .flat_map(job::jobs_of);
            let after = needed
                .map(|other| other.name)
                .chain(settings.after.iter().cloned());
            let job = Job {
                key: key(&project.name, &settings.name),
                service: service.name.clone(),
                after: after.map(|other| key(&project.name, &other)).collect(),
                since: version.since,
                is_stopped: stack
                    .halted
                    .contains(&crate::model::desired::task(&service.name, 1)),
                is_global: settings.exec.is_none()
                    && service
                        .deploy
                        .as_ref()
                        .is_some_and(|d| d.mode.starts_with("global")),
                settings,
                trigger,
            };
            jobs.insert(job.key.clone(), job);
        }
    }
    jobs
}

impl Job {
    /// The first instant of its schedule or revision that a ledger does not cover.
    #[must_use]
    pub fn next_instant(&self, ledger: &Ledger) -> Option<Millis> {
        match &self.trigger {
            Trigger::Schedule(schedule) => schedule.after(ledger.cursor.max(self.since)),
            Trigger::Revision => (ledger.cursor < self.since).then_some(self.since),
            Trigger::Others => None,
        }
    }

    /// The delay of the run of an instant. All nodes compute the same.
    #[must_use]
    pub fn jitter(&self, at: Millis) -> Millis {
        let random = hash::pair(hash::text(&self.key), at.unsigned_abs());
        self.settings
            .jitter
            .map_or(0, |most| random.cast_signed().rem_euclid(most.max(1)))
    }

    /// The time after which the run of an instant is late.
    #[must_use]
    pub fn deadline(&self, at: Millis) -> Millis {
        at + self.jitter(at) + self.settings.deadline.unwrap_or(DEADLINE_MS)
    }

    /// Whether a run is repeated if its fate is unknown.
    #[must_use]
    pub fn repeats(&self) -> bool {
        self.settings.guarantee == Guarantee::AtLeastOnce
    }

    /// Whether a late run still starts.
    fn catches_up(&self) -> bool {
        self.settings
            .missed
            .map_or(self.repeats(), |missed| missed == Missed::Once)
    }

    /// The pause before the attempt after this one; `None` if there is no further attempt.
    #[must_use]
    pub fn retry_pause(&self, outcome: &Outcome) -> Option<Millis> {
        let first = self.settings.retry_pause.unwrap_or(RETRY_PAUSE_MS);
        let longest = first.max(MAX_RETRY_PAUSE_MS);
        let backoff = Backoff::from_millis(first.unsigned_abs(), longest.unsigned_abs());
        let is_retried =
            outcome.state == RunState::Failed && outcome.attempts <= self.settings.retries;
        is_retried.then(|| millis(backoff.pause(outcome.attempts)))
    }
}
