//! Task history of a node: how its tasks ended, and how often they were repaired.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharfie_time::{Backoff, Millis, millis};

use super::Policy;
use super::health::HealthHistory;
use crate::model::desired::{Stack, service_of, task};
use crate::model::exit_code::{KILLED, UNSEEN};
use crate::model::local_tasks::LocalTasks;
use crate::model::observed::{Container, Health, Observed, State};
use crate::model::reason::{Cause, Reason};

/// A suspended container that still runs after this time was not stopped after all.
const SUSPENSION_TIMEOUT_MS: Millis = 10 * 60_000;

/// Pauses between attempts to repair a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairTiming {
    /// Pause after the first attempt, in milliseconds. It doubles with each attempt.
    pub first: Millis,
    /// Longest pause, in milliseconds. It is also the first grace period of a container that has not been healthy yet.
    pub most: Millis,
    /// Time in milliseconds after which a running task counts as repaired.
    pub stable: Millis,
}

impl Default for RepairTiming {
    fn default() -> Self {
        Self {
            first: 1_000,
            most: 60_000,
            stable: 10_000,
        }
    }
}

impl RepairTiming {
    /// The pause after a number of attempts.
    #[must_use]
    pub fn pause(&self, attempts: u32) -> Millis {
        let backoff = Backoff::from_millis(self.first.unsigned_abs(), self.most.unsigned_abs());
        millis(backoff.pause(attempts))
    }
}

/// How a container ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum End {
    /// Its process exited with this code.
    Own(i64),
    /// It was ended from outside: by a signal, or with the Engine or the host.
    Cut(i64),
}

/// The history of one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Id of its container.
    pub container: String,
    /// Whether it ran at the last observation.
    pub running: bool,
    /// How it ended, until it is started again.
    pub end: Option<End>,
    /// A request wants the task to run again, but it has not been started yet.
    #[serde(default)]
    pub asked: bool,
    /// A rollout waits for it, so a missing container is created whatever the policy says.
    #[serde(skip)]
    pub is_awaited: bool,
    /// It was stopped as requested. If a user starts it with `docker start` afterwards, it keeps running.
    #[serde(default)]
    pub halted: bool,
    /// It was stopped because its service was unused, and has not been started since.
    #[serde(default)]
    pub slept: bool,
    /// When the agent began to stop it for work on its data. It is started again, whatever its restart policy says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspended: Option<Millis>,
    /// Restarts after failures, since the last request or the last successful end.
    #[serde(default)]
    pub restarts: u32,
    /// Whether this agent has seen it run since the Engine started.
    #[serde(skip)]
    pub has_run: bool,
    /// Attempts to repair it since it last ran well.
    #[serde(skip)]
    pub attempts: u32,
    /// When the next attempt may be made.
    #[serde(skip)]
    pub next: Millis,
    /// When it was first observed running.
    #[serde(skip)]
    since: Option<Millis>,
    /// The reason for the last attempt, or why that failed.
    #[serde(skip)]
    pub reason: Reason,
    /// Whether the last attempt failed.
    #[serde(skip)]
    pub failed: bool,
    #[serde(skip)]
    pub(super) health: HealthHistory,
}

/// The history of a stack's tasks, by [`task`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskHistory {
    /// The tasks.
    pub tasks: BTreeMap<String, Record>,
}

/// What the Engine's events say about containers that ended, beside their states.
#[derive(Debug, Clone, Default)]
pub struct EngineEvents {
    /// Ids of containers that received a signal which ends processes, or were stopped.
    pub signalled: BTreeSet<String>,
    /// Ids of containers that `docker update` changed.
    pub changed: BTreeSet<String>,
    /// The Engine or the host was down since the last observation. Containers that ran before were ended by this.
    pub resumed: bool,
    /// This is the agent's first observation, so no events tell how containers ended.
    pub fresh: bool,
}

impl TaskHistory {
    /// Observes the containers of all tasks of a stack, or of the local ones.
    pub fn observe(
        &mut self,
        (stack, local): (&Stack, Option<&LocalTasks>),
        seen: &Observed,
        events: &EngineEvents,
        backoff: &RepairTiming,
        now: Millis,
    ) {
        let wanted = |service: &str, number: u32| match local {
            None => number <= stack.count(service),
            Some(local) => local.is_here(service, number) || local.is_aside(service, number),
        };
        let own = |c: &&Container| c.is_current() && wanted(&c.service, c.number);
        for container in seen.containers.iter().filter(own) {
            let record = self
                .tasks
                .entry(task(&container.service, container.number))
                .or_default();
            record.see(container, events, backoff, now);
        }
        for (key, record) in &mut self.tasks {
            record.halted = stack.halted.contains(key) && (record.halted || !record.running);
            let policy = || {
                let service = stack.project.any_service(service_of(key))?;
                Some(Policy::within(&stack.project, service))
            };
            if record.end == Some(End::Own(0)) && policy().is_some_and(|p| p.accepts(0, 0)) {
                // The task has completed.
                record.restarts = 0;
                record.recover();
            }
        }
        self.tasks.retain(|key, _| {
            let number = key.rsplit_once('/').and_then(|(_, n)| n.parse().ok());
            number.is_some_and(|n: u32| wanted(service_of(key), n))
        });
    }

    /// Marks tasks that a request stops, so that no repair stops them again.
    pub fn halt<'a>(&mut self, tasks: impl IntoIterator<Item = &'a String>) {
        for task in tasks {
            self.tasks.entry(task.clone()).or_default().halted = true;
        }
    }

    /// Marks a task that the agent is about to stop for work on its data. Its end is no failure, and no completion.
    pub fn suspend(&mut self, container: &Container, now: Millis) {
        let key = task(&container.service, container.number);
        let record = self.tasks.entry(key).or_default();
        record.container.clone_from(&container.id);
        record.end = None;
        record.suspended = Some(now);
    }

    /// Records that the agent has started the container of a suspended task again.
    pub fn resume(&mut self, container: &Container) {
        let key = task(&container.service, container.number);
        if let Some(record) = self.tasks.get_mut(&key) {
            record.suspended = None;
        }
    }

    /// Resets the history of the tasks of services, because a request wants them to run.
    pub fn ask(&mut self, services: &[String]) {
        for (key, record) in &mut self.tasks {
            if services.iter().any(|s| s == service_of(key)) {
                record.asked = record.end.is_some();
                record.restarts = 0;
                record.attempts = 0;
                record.health.start_over();
                record.next = 0;
                record.reason = Reason::default();
            }
        }
    }

    /// Records that the tasks of services were started, as [`Self::ask`] announced.
    pub fn answered<'a>(&mut self, services: impl IntoIterator<Item = &'a String>) {
        for service in services {
            for (key, record) in &mut self.tasks {
                if service_of(key) == service && record.asked {
                    record.asked = false;
                    record.end = None;
                    record.suspended = None;
                }
            }
        }
    }

    /// The part that is written to the disk.
    #[must_use]
    pub fn durable(&self) -> Self {
        let keep = |r: &Record| Record {
            container: r.container.clone(),
            running: r.running,
            end: r.end,
            asked: r.asked,
            halted: r.halted,
            slept: r.slept,
            suspended: r.suspended,
            restarts: r.restarts,
            ..Record::default()
        };
        let tasks = self.tasks.iter().map(|(k, r)| (k.clone(), keep(r)));
        Self {
            tasks: tasks.collect(),
        }
    }

    /// Counts an attempt to repair a task.
    pub fn attempt(&mut self, task: &str, reason: &Reason, backoff: &RepairTiming, now: Millis) {
        let record = self.tasks.entry(task.to_owned()).or_default();
        record.attempts = record.attempts.saturating_add(1);
        record.restarts += u32::from(record.has_failed());
        record.next = now + backoff.pause(record.attempts);
        record.since = None;
        record.health.attempt();
        record.reason.clone_from(reason);
        record.failed = false;
    }

    /// Records that the last attempt to repair a task failed.
    pub fn fail(&mut self, task: &str, why: &str) {
        if let Some(record) = self.tasks.get_mut(task) {
            why.clone_into(&mut record.reason.text);
            record.failed = true;
        }
    }

    /// Takes back an attempt that did not begin.
    pub fn withdraw(&mut self, task: &str) {
        if let Some(record) = self.tasks.get_mut(task) {
            record.attempts = record.attempts.saturating_sub(1);
            record.restarts -= u32::from(record.restarts > 0 && record.has_failed());
            record.next = 0;
        }
    }
}

impl Record {
    /// Whether it failed, and no request came since.
    fn has_failed(&self) -> bool {
        !self.asked && matches!(self.end, Some(End::Own(code)) if code != 0)
    }

    /// Whether the last attempt was an update, and has failed.
    pub(crate) fn has_failed_update(&self) -> bool {
        self.failed && self.reason.cause == Cause::Update
    }

    /// When it was first observed running, if it runs.
    pub(super) fn since(&self) -> Option<Millis> {
        if self.running { self.since } else { None }
    }

    /// Forgets the attempts, since the task runs well.
    pub(crate) fn recover(&mut self) {
        self.attempts = 0;
        self.next = 0;
        self.reason = Reason::default();
        self.failed = false;
    }

    fn see(
        &mut self,
        container: &Container,
        events: &EngineEvents,
        backoff: &RepairTiming,
        now: Millis,
    ) {
        if self.container != container.id {
            self.container.clone_from(&container.id);
            self.end = None;
            self.running = false;
            self.restarts = 0;
            self.has_run = false;
            self.suspended = None;
            self.health.start_over();
        }
        if container.state == State::Running {
            self.health.see(container.health, backoff.most, now);
        } else {
            self.health.start_over();
        }
        self.has_run = container.is_running() || self.has_run && !events.resumed;
        match container.state {
            State::Running | State::Paused => {
                // An agent that was killed may have left it in its grace period.
                let is_overdue = |since: Millis| now - since > SUSPENSION_TIMEOUT_MS;
                if self.end.is_some() || self.suspended.is_some_and(is_overdue) {
                    self.suspended = None;
                }
                self.running = true;
                self.end = None;
                self.asked = false;
                let since = *self.since.get_or_insert(now);
                let sick = container.health == Health::Unhealthy;
                if self.attempts > 0 && !sick && now - since >= backoff.stable {
                    self.recover();
                }
            }
            State::Exited | State::Dead => {
                let code = container.exit_code.unwrap_or(0);
                self.asked |= self.suspended.is_some();
                // It may have started after the last observation, as during a request.
                let is_lost = (events.resumed || events.fresh) && code == UNSEEN;
                let cut = events.signalled.contains(&container.id)
                    || self.suspended.is_some()
                    || KILLED.contains(&code)
                    || (self.running && events.resumed)
                    || is_lost;
                let end = if cut { End::Cut(code) } else { End::Own(code) };
                if events.signalled.contains(&container.id) {
                    // The event may arrive after the container was first observed as ended.
                    self.end = Some(end);
                }
                self.end.get_or_insert(end);
                self.running = false;
                self.since = None;
            }
            State::Created | State::Restarting | State::Removing => self.since = None,
        }
    }
}
