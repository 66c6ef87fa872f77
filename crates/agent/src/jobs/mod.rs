//! Jobs: performs the decisions of [`wharfie_core::jobs`]. One loop serves all jobs, and sleeps until the next is due.

mod attempt;
mod ballot;
mod coordinate;
mod figures;
mod journal;
mod removal;
mod routes;
mod runner;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::warn;
use wharfie_core::Stack;
use wharfie_core::jobs::vote::Grants;
use wharfie_core::jobs::{
    self, Job, Journal, Ledger, Ledgers, Outcome, Reported, Scheduler, TaskId,
};
use wharfie_core::model::condition::Condition;
use wharfie_core::stack::heal::Millis;
use wharfie_host::Engine;
use wharfie_spawn::spawn;

use crate::context::{Context, now, with_replica};
use crate::error::AgentError;
use crate::kinds::{LEDGER, stack_of};
use crate::stacks::StackManager;

pub(crate) use figures::JobFigures;
pub(crate) use journal::note_lost_journals;
pub(crate) use routes::routes;

/// Longest sleep while there are jobs. Timers do not notice that the clock was set.
const MAX_SLEEP_MS: Millis = 5_000;
/// Pause after a step that could not be completed.
const RETRY_MS: Millis = 200;
/// Pause before the Engine or the store is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Schedules the jobs that this node coordinates, and runs those that are assigned to it.
pub(crate) struct JobManager {
    context: Arc<Context>,
    stacks: Arc<StackManager>,
    /// Identifies this process in votes.
    candidate: u64,
    state: Mutex<State>,
    /// Held from a decision until its ledgers are written.
    deciding: tokio::sync::Mutex<()>,
    /// This node's votes, by job. Locked until a change is on disk.
    grants: tokio::sync::Mutex<BTreeMap<String, Grants>>,
    /// Held until a change of a journal is on disk.
    journaling: tokio::sync::Mutex<()>,
    /// Ends of runs on this node that the ledgers do not have yet, by job.
    pub(crate) ended_runs: tokio::sync::watch::Sender<BTreeMap<String, Vec<Reported>>>,
}

#[derive(Default)]
struct State {
    /// The stacks that have jobs.
    stacks: BTreeMap<String, StackJobs>,
    ledgers: Ledgers,
    /// Jobs whose last stored ledger this node has written.
    written: BTreeSet<String>,
    /// Jobs whose stored ledger lacks facts that this node has to write again.
    overwritten: BTreeSet<String>,
    /// Jobs that may have runs or ends to deal with. The others are not looked at.
    busy: BTreeSet<String>,
    journals: BTreeMap<String, Journal>,
    /// The tasks that this process works on, each with the channel that cancels it.
    working: BTreeMap<(String, TaskId), watch::Sender<Option<Outcome>>>,
}

struct StackJobs {
    stack: Arc<Stack>,
    scheduler: Scheduler,
    /// When the scheduler takes its next step.
    wake: Option<Millis>,
    /// Whether a ledger has changed since its last step, or a run has not ended.
    is_busy: bool,
}

impl State {
    fn job(&self, key: &str) -> Option<(&Arc<Stack>, &Arc<Job>)> {
        let of = self.stacks.get(stack_of(key))?;
        Some((&of.stack, of.scheduler.jobs.get(key)?))
    }

    /// Takes over a version of a ledger. Returns whether it lacks something that this node knows.
    fn merge(&mut self, key: &str, version: &Ledger) -> bool {
        self.busy.insert(key.to_owned());
        if let Some(of) = self.stacks.get_mut(stack_of(key)) {
            of.is_busy = true;
        }
        Ledger::take_over(&mut self.ledgers, key, version)
    }
}

impl JobManager {
    /// Reads this node's votes and journals.
    pub(crate) fn open(stacks: Arc<StackManager>) -> Result<Arc<Self>, AgentError> {
        let context = Arc::clone(&stacks.context);
        context.announce_all_ledgers();
        journal::replace_lost_journals(&context)?;
        let journals: BTreeMap<String, Journal> = journal::read_all(&context, journal::JOURNAL)?;
        Ok(Arc::new(Self {
            state: Mutex::new(State {
                busy: journals.keys().cloned().collect(),
                journals,
                ..State::default()
            }),
            grants: journal::read_all(&context, journal::GRANTS)?.into(),
            candidate: rand::random(),
            deciding: tokio::sync::Mutex::default(),
            journaling: tokio::sync::Mutex::default(),
            ended_runs: tokio::sync::watch::Sender::default(),
            context,
            stacks,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Waits until the Engine answers.
    async fn engine(&self) -> Engine {
        loop {
            match self.context.engine() {
                Ok(engine) => return engine,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// The problems of all jobs.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let reports = Vec::from_iter(self.context.reports());
        let state = self.state();
        let jobs = state
            .stacks
            .values()
            .flat_map(|of| of.scheduler.jobs.values());
        let of_jobs = jobs.filter_map(|job| {
            jobs::alarm::condition(job, Ledger::of(&state.ledgers, &job.key), now())
        });
        let stacks = state.stacks.values();
        let of_releases = stacks.filter_map(|of| {
            jobs::before_rollout::unfinished(&of.stack, &state.ledgers, &reports, now())
        });
        of_jobs.chain(of_releases).collect()
    }

    /// Serves the jobs as long as the agent runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut swept = None;
        while !self.context.is_closing() {
            let step = async {
                let _deciding = self.deciding.lock().await;
                self.refresh().await?;
                self.dispatch();
                // Only now is it known which containers belong to tasks that go on.
                let unstarted = self.unstarted_containers();
                if swept
                    .as_ref()
                    .is_none_or(|swept| !unstarted.is_subset(swept))
                {
                    swept = Some(unstarted);
                    spawn(Arc::clone(&self).sweep());
                }
                self.coordinate().await
            };
            let wake = step.await.unwrap_or_else(|failure| {
                warn!("jobs cannot be scheduled: {}", failure.text());
                Some(now() + MAX_SLEEP_MS)
            });
            let pause = wake.map(|at| (at - now()).clamp(0, MAX_SLEEP_MS).unsigned_abs());
            let pause = pause.map_or(Duration::MAX, Duration::from_millis);
            let _ = tokio::time::timeout(pause, self.context.notify.jobs.notified()).await;
        }
    }

    /// Takes over changed stacks and ledgers. The caller holds `deciding`.
    async fn refresh(&self) -> Result<(), AgentError> {
        let removed = self.refresh_stacks();
        let changed = self.context.notify.take_ledgers();
        if !changed.is_empty() {
            let keys = changed.clone();
            let read = with_replica(&self.context.replica, move |r| {
                keys.iter()
                    .map(|key| r.get(LEDGER.name, key))
                    .collect::<Result<Vec<_>, _>>()
            });
            let records = read.await?;
            let me = self.context.nodes.id();
            let mut state = self.state();
            for (key, record) in changed.into_iter().zip(records) {
                let was_own = state.written.remove(&key);
                match record
                    .and_then(|r| r.value)
                    .map(serde_json::from_value::<Ledger>)
                {
                    Some(Ok(ledger))
                        if state.merge(&key, &ledger) && (was_own || ledger.waits_for(&me)) =>
                    {
                        state.overwritten.insert(key);
                    }
                    Some(Ok(_)) => {}
                    Some(Err(e)) => warn!(job = key, "the job's history cannot be read: {e}"),
                    None => {
                        state.ledgers.remove(&key);
                    }
                }
            }
        }
        if removed.is_empty() {
            return Ok(());
        }
        self.forget(&removed).await?;
        let stored = removed
            .into_iter()
            .filter(|key| self.state().ledgers.remove(key).is_some());
        let own = stored
            .filter(|key| self.context.coordinator(stack_of(key)) == Some(self.context.nodes.id()));
        let deletions = own.map(|key| LEDGER.delete(key)).collect();
        self.context
            .nodes
            .send_records(self.context.put_all(deletions, "job").await?);
        Ok(())
    }

    /// Reads the jobs of changed stacks. Returns the jobs that were removed.
    fn refresh_stacks(&self) -> Vec<String> {
        let stacks = self.context.cache.extended_stacks();
        let with_jobs = stacks
            .iter()
            .filter(|(_, e)| !e.stack.job_versions.is_empty());
        let desired: BTreeMap<_, _> = with_jobs
            .map(|(name, e)| (name.clone(), e.clone()))
            .collect();
        let mut state = self.state();
        let is_outdated = |name: &String, of: &mut StackJobs| {
            desired
                .get(name)
                .is_none_or(|e| !Arc::ptr_eq(&e.stack, &of.stack))
        };
        let outdated = state.stacks.extract_if(.., is_outdated);
        let mut former: Vec<String> = outdated
            .flat_map(|(_, of)| of.scheduler.jobs.into_keys())
            .collect();
        for (name, entry) in desired {
            state.stacks.entry(name).or_insert_with(|| StackJobs {
                scheduler: Scheduler::new(jobs::of(&entry.stack)),
                stack: entry.stack,
                wake: None,
                is_busy: true,
            });
        }
        former.retain(|key| state.job(key).is_none());
        former
    }
}
