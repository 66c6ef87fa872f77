//! One stack on one node, as a state machine without I/O: [`StackController::step`] takes an event and a snapshot and
//! returns the next action. The agent performs the actions on a real cluster, the simulator on one in virtual time.
//!
//! ```text
//! Changed ─▶ coordinator? ─▶ placement ─▶ rollouts ─▶ WaitUntil     written by the coordinator, read by all
//! Observed ─▶ repairs of the local tasks ─▶ Execute ─▶ `finish`      each node, its own tasks
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wharfie_compose::model::Project;
use wharfie_time::Millis;

use crate::cluster::concerned::idle_factor;
use crate::cluster::presence::Partition;
use crate::cluster::snapshot::{ClusterSnapshot, Placement};
use crate::cluster::sole_writer;
use crate::ingress::sleep;
use crate::model::assignment::{self, Assignment, Assignments, Part};
use crate::model::desired::{Definition, Stack, service_of};
use crate::model::local_tasks::LocalTasks;
use crate::model::observed::{Observed, State};
use crate::model::plan::Plan;
use crate::model::refusal::Refusal;
use crate::model::repair::Healing;
use crate::stack::heal::{self, EngineEvents, RepairTiming, TaskHistory};
use crate::stack::intent::{Change, Intent};
use crate::stack::probation::{Evidence, Probation};
use crate::stack::reconcile::DownOptions;
use crate::stack::rollout::{self, Memory};

/// Shortest time after which a stack is checked even if nothing changed.
const IDLE_MS: Millis = 60_000;
/// Pause until another node has reported what it runs, or answers.
const RETRY_MS: Millis = 200;

/// What a node knows of a stack.
#[derive(Debug, Clone, Default)]
pub struct StackController {
    /// Name of the stack.
    pub name: String,
    /// Desired state; none if the stack was removed.
    pub stack: Option<Arc<Stack>>,
    /// The nodes that its tasks are assigned to, and its rollouts.
    pub assignments: Arc<Assignments>,
    /// How the local tasks ended, and how often they were repaired.
    pub history: TaskHistory,
    /// Services that sleep: repairs stop their tasks.
    pub asleep: BTreeSet<String>,
    /// The result of [`Self::duties`] at the last repair.
    pub repaired: Vec<LocalTasks>,
    /// Whether the Engine, the host or the agent was down since the last observation.
    pub interrupted: bool,
    /// Whether this agent has observed the stack.
    pub observed: bool,
    /// What this node has observed of rollouts as the coordinator, by service.
    pub memories: BTreeMap<String, Memory>,
    /// The local tasks that a rollout is watching.
    pub probation: Probation,
}

/// Something that a controller reacts to.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// The cluster or the stack may have changed, or the time of [`Action::WaitUntil`] has come.
    Changed,
    /// After [`Action::ConfirmNodes`]: the nodes answer as the snapshot says.
    NodesConfirmed,
    /// After [`Action::WritePlacement`]: the placement is written.
    Placed,
    /// The stack was observed on this node's Engine.
    Observed(&'a Observation<'a>),
}

/// Observed state of a stack on one node.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// The stack, with this node's part of the networks.
    pub stack: &'a Stack,
    /// The tasks that this node runs.
    pub local: &'a LocalTasks,
    /// Containers, images, networks and volumes.
    pub seen: &'a Observed,
    /// Events that tell why containers ended.
    pub events: &'a EngineEvents,
    /// Pauses between attempts.
    pub backoff: RepairTiming,
}

/// What the caller of a controller has to do next.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Do nothing before this time, unless something changes.
    WaitUntil(Millis),
    /// Ask the nodes whether they answer. Continue with [`Event::NodesConfirmed`] if those do that the snapshot
    /// counts as reachable, and no others; otherwise with [`Event::Changed`] after a moment.
    ConfirmNodes,
    /// Write where tasks run, then continue with [`Event::Placed`].
    WritePlacement(Placement),
    /// Write the next step of rollouts, repair the local tasks, and wait.
    WriteRollout(Box<RolloutWrite>),
    /// Execute these plans one after the other; report each with [`StackController::begin`] and
    /// [`StackController::finish`].
    Execute(Vec<Repair>),
    /// The stack cannot be repaired.
    Refuse(Refusal),
}

/// The next step of the rollouts of a stack.
#[derive(Debug, Clone, PartialEq)]
pub struct RolloutWrite {
    /// The assignments, with the new state of the rollouts.
    pub assignments: Assignments,
    /// The version of the stack to restore, if a rollout is rolled back.
    pub restored: Option<Stack>,
    /// Messages for the log: service and text.
    pub notes: Vec<(String, String)>,
    /// When to check again.
    pub wake: Millis,
}

/// A plan that repairs the tasks of one version of the stack.
#[derive(Debug, Clone, PartialEq)]
pub struct Repair {
    /// The version, and the local tasks that run it.
    pub part: Part,
    /// The plan, and the tasks that it tries to repair.
    pub healing: Healing,
}

/// Why a step of a plan failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepFailure {
    /// The container is being removed. The task gets a new one when it is gone, so this does not count as an attempt.
    ContainerLeaves,
    /// Any other reason, as text for the user.
    Failed(String),
}

/// Results of the steps of a plan, by their indices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Steps that were begun.
    pub begun: BTreeSet<usize>,
    /// Steps that failed.
    pub failed: BTreeMap<usize, StepFailure>,
}

/// A requested change, before it is written.
#[derive(Debug, Clone, PartialEq)]
pub struct Requested {
    /// Change of the desired state.
    pub change: Change,
    /// Where the tasks run.
    pub placement: Placement,
    /// Services whose task history is reset: earlier ends and attempts no longer count.
    pub reset: Vec<String>,
}

impl Requested {
    /// The desired state after the change.
    #[must_use]
    pub fn desired<'a>(&'a self, before: Option<&'a Stack>) -> Option<&'a Stack> {
        match &self.change {
            Change::Put(stack) => Some(stack),
            Change::Keep => before,
            Change::Delete => None,
        }
    }
}

impl StackController {
    /// The next action after an event.
    pub fn step(&mut self, event: Event<'_>, snapshot: &ClusterSnapshot, now: Millis) -> Action {
        if let Event::Observed(observation) = event {
            return self.repair(observation, now);
        }
        let Some(stack) = self.stack.clone() else {
            return Action::WaitUntil(idle_until(snapshot, now));
        };
        if !snapshot.is_alone() {
            // Each node of a minority places tasks for itself, also when a grace period ends.
            if snapshot.partition == Partition::Minority {
                return Action::WaitUntil(snapshot.wake.unwrap_or(idle_until(snapshot, now)));
            }
            if snapshot.coordinator(&self.name) != Some(snapshot.me()) {
                return Action::WaitUntil(match snapshot.wake {
                    // Such a task may wait until the nodes have exchanged their changes.
                    Some(wake) if snapshot.unsettled && sole_writer::is_used_in(&stack) => wake,
                    _ => idle_until(snapshot, now),
                });
            }
            // The stack is from a host that was alone, and that has not reported its containers yet. The placement must
            // wait for the report, since running tasks stay where they are.
            if self.assignments.is_empty() && snapshot.is_silent(&stack.home) {
                return Action::WaitUntil(now + RETRY_MS);
            }
            if !matches!(event, Event::Placed) {
                let placement = snapshot.place(&stack, &self.assignments);
                if placement.assignments != *self.assignments {
                    return match event {
                        Event::NodesConfirmed => Action::WritePlacement(placement),
                        _ => Action::ConfirmNodes,
                    };
                }
                if !placement.volumes.is_empty() {
                    return Action::WritePlacement(placement);
                }
            }
        } else if !matches!(event, Event::Placed) && self.assignments.values().any(is_going) {
            // If the other nodes were removed during a rollout, it has to look for their tasks here.
            let placement = snapshot.place(&stack, &self.assignments);
            if assignment::has_moves(&self.assignments, &placement.assignments) {
                return Action::WritePlacement(placement);
            }
        }
        self.step_rollouts(&stack, snapshot, now)
    }

    /// Takes the next steps of all rollouts at once.
    fn step_rollouts(
        &mut self,
        stack: &Arc<Stack>,
        snapshot: &ClusterSnapshot,
        now: Millis,
    ) -> Action {
        let mut wake = if snapshot.is_alone() {
            None
        } else {
            snapshot.wake
        };
        let mut write = RolloutWrite {
            assignments: self.assignments.as_ref().clone(),
            restored: None,
            notes: Vec::new(),
            wake: 0,
        };
        let mut changed = false;
        for (service, assignment) in self.assignments.iter().filter(|(_, a)| is_going(a)) {
            let desired = write.restored.as_ref().unwrap_or(stack);
            let tasks = snapshot.observe_tasks(desired, service, &assignment.tasks);
            let memory = self.memories.entry(service.clone()).or_default();
            let traffic = snapshot.observe_traffic(&self.name, service, assignment);
            let step = rollout::step(desired, service, assignment, &tasks, &traffic, memory, now);
            wake = wake.into_iter().chain(step.wake).min();
            write
                .notes
                .extend(step.note.map(|note| (service.clone(), note)));
            changed |= step.change.is_some() || step.restore.is_some();
            write
                .assignments
                .extend(step.change.map(|a| (service.clone(), a)));
            if let Some(restored) = step.restore {
                rollout::begin(Some(desired), &restored, &mut write.assignments, now);
                write.restored = Some(*restored);
            }
        }
        let wake = wake.unwrap_or(idle_until(snapshot, now));
        if !changed {
            return Action::WaitUntil(wake);
        }
        write.wake = wake;
        Action::WriteRollout(Box::new(write))
    }

    /// The write for a step of one rollout that a user requested.
    #[must_use]
    pub fn apply_step(&self, service: &str, step: rollout::Step, now: Millis) -> RolloutWrite {
        let mut assignments = self.assignments.as_ref().clone();
        assignments.extend(step.change.map(|a| (service.to_owned(), a)));
        if let Some(restored) = &step.restore {
            rollout::begin(self.stack.as_deref(), restored, &mut assignments, now);
        }
        RolloutWrite {
            assignments,
            restored: step.restore.map(|stack| *stack),
            notes: step
                .note
                .map(|note| (service.to_owned(), note))
                .into_iter()
                .collect(),
            wake: now,
        }
    }

    /// Decides what a request changes. `seen` is the observed state of all nodes. `adjust` sets the fields of a new
    /// desired state that do not follow from the intent.
    ///
    /// # Errors
    /// A [`Refusal`]. Nothing changes then.
    pub fn request(
        &self,
        intent: &Intent,
        (project, seen): (Option<&Project>, &Observed),
        snapshot: &ClusterSnapshot,
        adjust: impl FnOnce(&mut Stack),
        now: Millis,
    ) -> Result<Requested, Refusal> {
        let before = self.stack.as_deref();
        let local = before.map(|stack| snapshot.local_tasks(stack, &self.assignments));
        let decision = intent.decide(before, project, seen, local.as_ref())?;
        let mut requested = Requested {
            change: decision.change,
            placement: Placement::default(),
            reset: decision.reset_services,
        };
        if let Change::Put(stack) = &mut requested.change {
            adjust(stack);
        }
        let Some(after) = requested.desired(before) else {
            return Ok(requested);
        };
        let mut placement = match snapshot.partition {
            // A minority only writes the request itself. The majority decides where the other tasks run.
            Partition::Minority if !snapshot.is_alone() => Placement {
                assignments: self.assignments.as_ref().clone(),
                ..Placement::default()
            },
            _ => snapshot.place(after, &self.assignments),
        };
        placement
            .assignments
            .retain(|service, _| after.active.contains(service));
        // `seen` lacks the containers of this node if its Engine does not answer.
        let is_idle = |service: &str| {
            let reported = snapshot.nodes.iter().flat_map(|n| n.containers(&self.name));
            let reported = reported.map(|c| (&c.service, c.state, c.oneoff));
            let observed = seen
                .containers
                .iter()
                .map(|c| (&c.service, c.state, c.oneoff));
            let mut all = observed.chain(reported);
            !all.any(|(name, state, oneoff)| name == service && state == State::Running && !oneoff)
        };
        rollout::begin_unless_idle(before, after, &mut placement.assignments, &is_idle, now);
        requested.placement = placement;
        Ok(requested)
    }

    /// Tells the rollouts if a request restarts tasks, or starts some that were stopped `before` it.
    pub fn excuse_stops(&mut self, intent: &Intent, before: Option<&Stack>) {
        let stacks = before.zip(self.stack.as_deref());
        let starts_tasks = stacks.is_some_and(|(old, new)| !old.halted.is_subset(&new.halted));
        if starts_tasks || matches!(intent, Intent::Restart { .. }) {
            for (service, _) in self.assignments.iter().filter(|(_, a)| is_going(a)) {
                self.memories
                    .entry(service.clone())
                    .or_default()
                    .excuse_stops();
            }
        }
    }

    /// The inputs that a repair takes from the cluster: the local tasks by the version that they run, and the containers
    /// that they may wait for. While these and the stack stay the same, only the Engine gives reason for a repair.
    #[must_use]
    pub fn duties(&self, mut local: LocalTasks) -> Vec<LocalTasks> {
        let Some(stack) = &self.stack else {
            return Vec::new();
        };
        let services = stack
            .active
            .iter()
            .filter_map(|s| stack.project.any_service(s));
        let awaited: BTreeSet<&String> = services.flat_map(|s| s.depends_on.keys()).collect();
        let unused = local
            .elsewhere
            .iter_mut()
            .filter(|(s, _)| !awaited.contains(s));
        unused
            .flat_map(|(_, tasks)| tasks.values_mut())
            .for_each(|c| *c = None);
        if !self.assignments.values().any(is_going) {
            return vec![local];
        }
        let parts = assignment::parts(stack, &self.assignments, &local);
        parts.into_iter().map(|part| part.share).collect()
    }

    /// Whether tasks of the stack are being updated or rolled back. A paused rollout does not count.
    #[must_use]
    pub fn is_rolling_out(&self) -> bool {
        let mut rollouts = self.assignments.values().flat_map(|a| &a.rollout);
        rollouts.any(|r| r.phase.is_under_way())
    }

    /// Plans the repairs of the local tasks.
    fn repair(&mut self, observation: &Observation<'_>, now: Millis) -> Action {
        let Observation {
            stack, local, seen, ..
        } = *observation;
        let events = EngineEvents {
            resumed: self.interrupted,
            fresh: !self.observed,
            ..observation.events.clone()
        };
        let stack = &*sleep::with_stopped_tasks(stack, local, &self.asleep);
        let whole = (stack, Some(local));
        self.history
            .observe(whole, seen, &events, &observation.backoff, now);
        sleep::mark_tasks(&mut self.history, stack, &self.asleep, &events);
        (self.interrupted, self.observed) = (false, true);
        let (probation, assignments) = (&mut self.probation, &self.assignments);
        probation.forget_rolled_back(&mut self.history, assignments);
        let evidence = Evidence {
            stack,
            local,
            seen,
            now,
        };
        let history = probation.delay_repairs(&self.history, assignments, &evidence);
        let mut repairs = Vec::new();
        for part in assignment::parts(stack, assignments, local) {
            let of = (&part.stack, Some(&part.share));
            match heal::heal(of, seen, &history, &events, now) {
                Ok(healing) if healing.plan.is_empty() => {}
                Ok(healing) => {
                    // The next parts would take the carried containers for ones on a replaced network.
                    let is_last = healing.plan.carries_containers();
                    repairs.push(Repair { part, healing });
                    if is_last {
                        break;
                    }
                }
                Err(refusal) => return Action::Refuse(refusal),
            }
        }
        if repairs.is_empty() {
            Action::WaitUntil(self.next_attempt(now).unwrap_or(Millis::MAX))
        } else {
            Action::Execute(repairs)
        }
    }

    /// Notes what a request has observed before its first step. Without containers no end was missed, so those that the
    /// request starts do not count as lost with the host.
    pub fn begin_request(&mut self, seen: &Observed) {
        if seen.containers.is_empty() {
            (self.interrupted, self.observed) = (false, true);
        }
    }

    /// Counts the attempts of a repair that is about to be executed.
    pub fn begin(&mut self, repair: &Repair, backoff: &RepairTiming, now: Millis) {
        for (task, reason) in &repair.healing.attempts {
            self.history.attempt(task, reason, backoff, now);
        }
    }

    /// Records the result of each attempt of a repair.
    pub fn finish(&mut self, repair: &Repair, outcome: &Outcome) {
        let plan = &repair.healing.plan;
        let services = |steps: &mut dyn Iterator<Item = &usize>| {
            let of = steps.filter_map(|i| service_of_step(plan, *i));
            of.map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let begun = services(&mut outcome.begun.iter());
        let failed = services(&mut outcome.failed.keys());
        // No container can be created without its image, network or volume. If one of these failed, so did the attempts
        // that had to wait for it.
        let resource = outcome
            .failed
            .iter()
            .find_map(|(step, failure)| match failure {
                StepFailure::Failed(why) if service_of_step(plan, *step).is_none() => Some(why),
                _ => None,
            });
        let mut attempts: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        for task in repair.healing.attempts.keys() {
            attempts.entry(service_of(task)).or_default().push(task);
        }
        let answered = begun.difference(&failed);
        self.history
            .answered(answered.filter(|s| attempts.contains_key(s.as_str())));
        let waiting = attempts
            .iter()
            .filter(|(service, _)| !begun.contains(**service));
        for task in waiting.flat_map(|(_, tasks)| tasks) {
            match resource {
                Some(why) => self.history.fail(task, why),
                None => self.history.withdraw(task),
            }
        }
        for (step, failure) in &outcome.failed {
            let tasks = service_of_step(plan, *step).and_then(|service| attempts.get(service));
            for task in tasks.into_iter().flatten() {
                match failure {
                    StepFailure::ContainerLeaves => self.history.withdraw(task),
                    StepFailure::Failed(why) => self.history.fail(task, why),
                }
            }
        }
    }

    /// Whether no repair or rollout depends on time.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.history
            .tasks
            .values()
            .all(|record| record.attempts == 0)
            && !self.assignments.values().any(is_going)
    }

    /// The earliest time at which a task that has to wait may be repaired again.
    #[must_use]
    pub fn next_attempt(&self, now: Millis) -> Option<Millis> {
        let tried = self.history.tasks.values().filter(|r| r.attempts > 0);
        let times = tried.map(|r| r.next).chain(self.probation.deadlines());
        times.filter(|next| *next > now).min()
    }
}

/// The request that removes the services that are no longer desired: the whole stack, or the services that a new
/// version lacks.
#[must_use]
pub fn remove_surplus(old: &Stack, new: Option<&Stack>) -> Option<Intent> {
    let desired = new.map(|n| n.active.clone()).unwrap_or_default();
    let services: Vec<String> = old.active.difference(&desired).cloned().collect();
    if services.is_empty() && new.is_some() {
        return None;
    }
    Some(Intent::Down {
        project: Some(Box::new(Definition::from(&old.project))),
        options: DownOptions {
            services: if new.is_some() { services } else { Vec::new() },
            is_surplus: new.is_some(),
            ..DownOptions::default()
        },
    })
}

/// When a stack is checked again if nothing changes.
fn idle_until(snapshot: &ClusterSnapshot, now: Millis) -> Millis {
    now + IDLE_MS * Millis::from(idle_factor(snapshot.stored.stacks.len()))
}

fn is_going(assignment: &Assignment) -> bool {
    let rollout = assignment.rollout.as_ref();
    rollout.is_some_and(|r| !r.is_over())
}

/// The service whose container a step is about.
fn service_of_step(plan: &Plan, step: usize) -> Option<&str> {
    let step = plan.steps.get(step)?;
    step.operation.container().map(|(service, _)| service)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stack(services: &[&str]) -> Stack {
        Stack {
            active: services.iter().map(|s| (*s).to_owned()).collect(),
            ..Stack::default()
        }
    }

    fn removed(old: &Stack, new: Option<&Stack>) -> Option<Vec<String>> {
        match remove_surplus(old, new) {
            Some(Intent::Down { options, .. }) => Some(options.services),
            Some(other) => panic!("{other:?}"),
            None => None,
        }
    }

    #[test]
    fn services_that_are_no_longer_desired_are_removed() {
        let old = stack(&["a", "b"]);
        assert_eq!(removed(&old, Some(&stack(&["a", "b", "c"]))), None);
        assert_eq!(
            removed(&old, Some(&stack(&["a"]))),
            Some(vec!["b".to_owned()])
        );
        // Without names the whole stack is meant.
        assert_eq!(removed(&old, None), Some(Vec::new()));
    }
}
