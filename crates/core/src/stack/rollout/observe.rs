//! Observed state of a service's tasks during a rollout, and the coordinator's judgement of it.

use std::collections::BTreeMap;

use wharfie_time::Millis;

use super::policy::{AWAY_TIMEOUT_MS, REPORT_GRACE_MS, UpdatePolicy};
use crate::model::assignment::Assignment;
use crate::model::deploy_defaults::{PORT_IS_CLOSED, PORT_TIMEOUT_MS};
use crate::model::observed::{Health, State};
use crate::model::rollout_state::Rollout;

/// Observed state of one task on the node that it is assigned to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedTask {
    /// Revision of its container; empty if there is no container, or if it has no revision label.
    pub revision: String,
    /// Whether its main process runs. A container that the Engine is about to restart
    /// ([`crate::State::Restarting`]) does not count as running.
    pub running: bool,
    /// Health of its container.
    pub health: Health,
    /// Exit code, if it has ended.
    pub exit_code: Option<i64>,
    /// Error of the node's last attempt to apply the desired state to it; `None` if there was none.
    pub trouble: Option<String>,
    /// Whether its node answers.
    pub reachable: bool,
    /// Whether it counts as starting because it has not opened the port of its route.
    pub is_port_closed: bool,
    /// Whether it has data in an anonymous volume.
    pub has_written: bool,
    /// State of the container that it has replaced, until that is removed.
    pub previous: Option<State>,
}

/// State of a task that has no container, on a node that answers.
pub(super) static NO_CONTAINER: ObservedTask = ObservedTask {
    revision: String::new(),
    running: false,
    health: Health::None,
    exit_code: None,
    trouble: None,
    reachable: true,
    is_port_closed: false,
    has_written: false,
    previous: None,
};

impl ObservedTask {
    /// Adds the state of a sidecar that should run `revision`: a pod is as healthy as its worst
    /// container.
    #[must_use]
    pub fn with(mut self, sidecar: &Self, revision: &str) -> Self {
        let own = self.trouble.take();
        self.trouble = own.or_else(|| sidecar.trouble.clone());
        self.is_port_closed |= sidecar.is_port_closed;
        self.has_written |= sidecar.has_written;
        let is_starting =
            sidecar.revision != revision || (!sidecar.running && sidecar.exit_code.is_none());
        match (sidecar.running, sidecar.exit_code) {
            // The sidecar is created after its owner.
            _ if is_starting && self.running => self.health = worse(self.health, Health::Starting),
            // A sidecar may end once its work is done.
            (false, Some(0)) => {}
            (false, code) if self.running => {
                self.running = false;
                self.exit_code = code;
            }
            _ => self.health = worse(self.health, sidecar.health),
        }
        self
    }

    /// Whether it is known to run and to be healthy, at any revision.
    pub(crate) fn serves(&self) -> bool {
        let healthy = matches!(self.health, Health::None | Health::Healthy);
        self.reachable && self.running && healthy
    }

    /// Whether the container that it has replaced still runs, and so could take over.
    pub(crate) fn has_previous(&self) -> bool {
        self.previous == Some(State::Running)
    }

    /// Whether it neither serves nor has failed, at any revision.
    fn is_starting(&self) -> bool {
        !self.serves() && self.describe_fault(&self.revision).is_none()
    }

    /// Whether it runs at this revision and is healthy.
    pub(super) fn is_healthy_at(&self, revision: &str) -> bool {
        self.serves() && self.revision == revision
    }

    /// Whether it ran at this revision and was healthy before its update. Containers that another
    /// program created have no revision label.
    pub(super) fn is_healthy_before_update(&self, revision: &str) -> bool {
        self.is_healthy_at(revision) || (self.serves() && self.revision.is_empty())
    }

    /// How its container of this revision failed, if it did.
    fn failure(&self, revision: &str) -> Option<String> {
        if self.revision != revision {
            return None;
        }
        match (self.running, self.health, self.exit_code) {
            (true, Health::Unhealthy, _) => Some("it is unhealthy".to_owned()),
            (false, _, Some(code)) => Some(format!("it exited with code {code}")),
            _ => None,
        }
    }

    /// What is wrong with it at this revision, as shown to users.
    pub(super) fn describe_fault(&self, revision: &str) -> Option<String> {
        let runs = self.running && self.revision == revision;
        let trouble = || {
            if runs { None } else { self.trouble.clone() }
        };
        self.failure(revision).or_else(trouble)
    }
}

fn worse(one: Health, other: Health) -> Health {
    let both = [one, other];
    let worst = [Health::Unhealthy, Health::Starting, Health::Healthy];
    let found = worst.into_iter().find(|h| both.contains(h));
    found.unwrap_or(Health::None)
}

/// What a coordinator has observed itself. A successor starts from nothing, and so waits somewhat
/// longer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Memory {
    /// Identifies the rollout: when it began, and its target revision.
    rollout: (Millis, String),
    /// Since when updated tasks run and are healthy.
    healthy: BTreeMap<u32, Millis>,
    /// Since when updated tasks run without having opened their ports.
    closed: BTreeMap<u32, Millis>,
    /// Since when the nodes of tasks are away.
    away: BTreeMap<u32, Millis>,
    /// Since when tasks that have moved are starting at their old version.
    arriving: BTreeMap<u32, Millis>,
    /// Errors that tasks had before their update.
    trouble: BTreeMap<u32, String>,
    /// Tasks that may still show a container of the target revision that an earlier rollout stops.
    leftovers: BTreeMap<u32, Leftover>,
    /// Desired revision, target of the rollout, and since when the two differ.
    mismatch: Option<(String, String, Millis)>,
    /// Whether a request has started or restarted the tasks since the last observation.
    was_restarted: bool,
    /// Until when reports may still show them as stopped by a request.
    excused_until: Millis,
}

/// A container that the interrupted rollout was replacing when its revision became the target
/// again. Its end says nothing about that revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Leftover {
    Running,
    /// The next container that runs the target revision was started for this rollout.
    Stopped,
}

/// Progress of an updated task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TaskProgress {
    /// It has been healthy for long enough.
    Done,
    /// The rollout waits for it: at most until this time, if nothing is reported.
    Waits(Option<Millis>),
    /// It failed, for this reason.
    Failed(String),
    /// Its node has been away for too long.
    Away,
}

impl Memory {
    /// Notes a request that starts or restarts the tasks. Their stop was no failure.
    pub fn excuse_stops(&mut self) {
        self.was_restarted = true;
    }

    /// Since when the desired revision differs from the target of the rollout.
    pub(super) fn mismatch_since(&mut self, desired: &str, target: &str, now: Millis) -> Millis {
        let same = |(d, t, _): &&(String, String, Millis)| d == desired && t == target;
        match self.mismatch.as_ref().filter(same) {
            Some((.., since)) => *since,
            None => {
                self.mismatch = Some((desired.to_owned(), target.to_owned(), now));
                now
            }
        }
    }

    /// Records the observed state of all tasks.
    pub(super) fn observe(
        &mut self,
        rollout: &Rollout,
        assignment: &Assignment,
        tasks: &BTreeMap<u32, ObservedTask>,
        now: Millis,
    ) {
        self.mismatch = None;
        let was_restarted = std::mem::take(&mut self.was_restarted);
        let key = (rollout.began, rollout.revision.clone());
        let is_first_look = self.rollout != key;
        if is_first_look {
            let away = std::mem::take(&mut self.away);
            *self = Self {
                rollout: key,
                away,
                ..Self::default()
            };
        }
        if was_restarted {
            self.excused_until = now + REPORT_GRACE_MS;
        }
        let assigned = |n: &u32| assignment.tasks.contains_key(n);
        self.healthy.retain(|n, _| assigned(n));
        self.closed.retain(|n, _| assigned(n));
        self.away.retain(|n, _| assigned(n));
        self.arriving.retain(|n, _| assigned(n));
        self.trouble.retain(|n, _| assigned(n));
        self.leftovers.retain(|n, _| assigned(n));
        for number in assignment.tasks.keys() {
            let task = tasks.get(number).unwrap_or(&NO_CONTAINER);
            let is_outdated = rollout.outdated_version(*number).is_some();
            let since = |times: &mut BTreeMap<u32, Millis>, so: bool| {
                if so {
                    times.entry(*number).or_insert(now);
                } else {
                    times.remove(number);
                }
            };
            since(&mut self.away, !task.reachable);
            since(
                &mut self.arriving,
                is_outdated && rollout.moved.contains(number) && task.is_starting(),
            );
            since(
                &mut self.closed,
                !is_outdated && task.is_port_closed && task.revision == rollout.revision,
            );
            since(
                &mut self.healthy,
                !is_outdated && task.is_healthy_at(&rollout.revision),
            );
            if is_outdated {
                self.trouble.remove(number);
                let trouble = task.trouble.iter().cloned();
                self.trouble.extend(trouble.map(|t| (*number, t)));
            } else if task.trouble.is_none() && rollout.back.is_none() {
                // If the same error returns, it is one of the new revision.
                self.trouble.remove(number);
            }
            // A successor cannot know whether the containers of the current step are leftovers.
            let may_be_old = is_outdated || (is_first_look && rollout.back.is_some());
            self.track_leftover(*number, task, rollout, may_be_old);
        }
    }

    fn track_leftover(
        &mut self,
        number: u32,
        task: &ObservedTask,
        rollout: &Rollout,
        may_be_old: bool,
    ) {
        let is_at_target = task.revision == rollout.revision;
        let state = if is_at_target && task.running {
            Leftover::Running
        } else {
            Leftover::Stopped
        };
        if may_be_old {
            // In a rollback, the container that was to replace the leftover may hide it.
            if is_at_target || rollout.back.is_some() {
                self.leftovers.insert(number, state);
            }
        } else if let Some(known) = self.leftovers.get_mut(&number) {
            if (*known, state) == (Leftover::Stopped, Leftover::Running) {
                self.leftovers.remove(&number);
            } else {
                *known = state;
            }
        }
    }

    /// When the rollout stops waiting for a task whose node is away; `None` if the node is not
    /// away.
    pub(super) fn away_deadline(&self, number: u32) -> Option<Millis> {
        self.away.get(&number).map(|since| since + AWAY_TIMEOUT_MS)
    }

    /// When the rollout stops waiting for the old version of a task that has moved; `None` if that is not starting.
    pub(super) fn arrival_deadline(&self, number: u32) -> Option<Millis> {
        self.arriving
            .get(&number)
            .map(|since| since + PORT_TIMEOUT_MS)
    }

    /// Since when an updated task runs and is healthy; `None` if it is not.
    pub(super) fn healthy_since(&self, number: u32) -> Option<Millis> {
        self.healthy.get(&number).copied()
    }

    /// Judges an updated task.
    pub(super) fn judge(
        &self,
        number: u32,
        task: &ObservedTask,
        rollout: &Rollout,
        policy: &UpdatePolicy,
        now: Millis,
    ) -> TaskProgress {
        let by = |time: Millis, then: TaskProgress| {
            if now >= time {
                then
            } else {
                TaskProgress::Waits(Some(time))
            }
        };
        if let Some(time) = self.away_deadline(number) {
            return by(time, TaskProgress::Away);
        }
        if let Some(since) = self.healthy_since(number) {
            return by(since + policy.monitor, TaskProgress::Done);
        }
        if let Some(why) = task.failure(&rollout.revision) {
            if self.leftovers.contains_key(&number) {
                return by(rollout.stepped + AWAY_TIMEOUT_MS, TaskProgress::Failed(why));
            }
            return by(self.excused_until, TaskProgress::Failed(why));
        }
        if let Some(since) = self.closed.get(&number) {
            let failed = TaskProgress::Failed(format!("it {PORT_IS_CLOSED}"));
            return by(since + PORT_TIMEOUT_MS, failed);
        }
        let Some(why) = task.describe_fault(&rollout.revision) else {
            return TaskProgress::Waits(None);
        };
        // An error from before the update says nothing about the new revision, and a node takes a
        // moment to clear it.
        let old = self.trouble.get(&number) == Some(&why);
        let wait = if old {
            AWAY_TIMEOUT_MS
        } else {
            REPORT_GRACE_MS
        };
        by(rollout.stepped + wait, TaskProgress::Failed(why))
    }
}
