//! Starts containers in the order of `depends_on`, and waits for its conditions.

use std::collections::BTreeMap;

use wharfie_compose::model::{Condition, Project, Service};

use super::{Planner, Task, TaskAction, positions_of};
use crate::model::observed::{Container, Health, State};
use crate::model::plan::{Operation, Swap};
use crate::model::{deploy_defaults, labels, pod, services};
use crate::stack::pre_start;

/// A wait comes after the start of its own container and after this many of its service's last starts. A wait that fails
/// ends the plan, so the other replicas should have started. With all starts, the plan would grow quadratically.
const STARTS_BEFORE_WAIT: usize = 32;

/// Steps that start tasks, by service, sorted by their task numbers.
type Started<'a> = BTreeMap<&'a str, Vec<(u32, usize)>>;
/// Steps that wait for a service, or for one task of it: by service, task number, condition, and
/// whether the condition is required.
type Waits<'a> = BTreeMap<(&'a str, Option<u32>, u8, bool), Vec<usize>>;

impl<'a> Planner<'a> {
    /// Plans to start all tasks in the order of `depends_on`, with waits where a condition requires
    /// them.
    pub(super) fn plan_starts(
        &mut self,
        order: &[&'a str],
        tasks: &BTreeMap<&str, Vec<Task<'a>>>,
        made: &BTreeMap<&str, Vec<Option<usize>>>,
        stopped: &BTreeMap<String, usize>,
    ) {
        let mut started = Started::new();
        let mut waits = Waits::new();
        for &name in order {
            let is_sidecar = pod::owner(self.project, name) != name;
            let is_busy = tasks[name].iter().any(|t| {
                !matches!(
                    t.action,
                    TaskAction::Keep { running: true } | TaskAction::Elsewhere
                )
            });
            let mut known = None;
            let mut handovers = None;
            let mut steps = Vec::new();
            for (task, step) in tasks[name].iter().zip(&made[name]) {
                let is_kept = matches!(task.action, TaskAction::Keep { .. });
                let is_done = is_kept && task.container.is_some_and(pre_start::is_completed_step);
                if task.action == TaskAction::Elsewhere || is_done {
                    continue;
                }
                // Each sidecar waits for its own pod.
                if is_sidecar {
                    known = None;
                }
                let (before, recreated) = known.get_or_insert_with(|| {
                    self.find_prerequisites(task, is_busy, tasks, &started, &mut waits)
                });
                let service = task.service.name.clone();
                let name = task.name.clone();
                let is_paused = task.container.is_some_and(|c| c.state == State::Paused);
                let is_stopped = task.container.is_some_and(|c| stopped.contains_key(&c.id));
                let runs = task.action == TaskAction::Keep { running: true };
                let operation = if let TaskAction::Recreate {
                    swap: Swap::Restore(_),
                    ..
                } = task.action
                {
                    // It has never stopped, so its `post_start` must not run again.
                    Operation::Wait {
                        service,
                        name,
                        condition: Condition::Started,
                        required: true,
                        elsewhere: false,
                    }
                } else if is_paused || is_stopped || !runs {
                    Operation::StartContainer { service, name }
                } else if let Some(other) = recreated {
                    Operation::RestartContainer {
                        has_stand_in: false,
                        service,
                        name,
                        reason: format!("{other}, which it depends on, was recreated"),
                        timeout: self.options.timeout,
                    }
                } else {
                    continue;
                };
                let mut after = before.clone();
                after.extend(step);
                let handovers = handovers
                    .get_or_insert_with(|| self.removals.before_start(self.project, task.service));
                let is_own = |old: &Container| task.container.is_some_and(|c| c.id == old.id);
                let others = handovers.iter().filter(|r| !is_own(r.container));
                after.extend(others.map(|r| r.step));
                steps.push((task.number, self.plan.push(operation, after)));
            }
            started.insert(name, steps);
        }
        let mut awaited = self.awaited_by_others(order, tasks);
        if self.options.wait {
            let all = order.iter();
            awaited.extend(all.map(|&name| (name, wait_condition(name, self.project))));
        }
        for (name, condition) in awaited {
            let key = (name, None, condition as u8, true);
            let own = tasks[name]
                .iter()
                .filter(|t| t.action != TaskAction::Elsewhere);
            let own: Vec<&Task> = own.collect();
            waits
                .entry(key)
                .or_insert_with(|| self.plan_waits(&own, condition, true, &started));
        }
    }

    /// The conditions that jobs and the tasks of other nodes wait for. This node waits for them too, since only it can tell
    /// that its container has failed: a report may show one that the request is about to start or replace.
    fn awaited_by_others(
        &self,
        order: &[&'a str],
        tasks: &BTreeMap<&str, Vec<Task<'a>>>,
    ) -> Vec<(&'a str, Condition)> {
        let is_here = |name: &str| {
            let mut all = tasks.get(name).into_iter().flatten();
            all.any(|t| t.action != TaskAction::Elsewhere)
        };
        let mut awaited = Vec::new();
        for service in order.iter().filter_map(|s| self.project.any_service(s)) {
            for (other, how) in &service.depends_on {
                if how.required
                    && how.condition != Condition::Started
                    && is_here(other)
                    && !pod::share_pods(self.project, &service.name, other)
                    && (self.options.due_jobs.contains(&service.name)
                        || self.starts_elsewhere(service, &tasks[service.name.as_str()]))
                {
                    awaited.push((other.as_str(), how.condition));
                }
            }
        }
        awaited
    }

    /// Whether another node is about to start a container of a service.
    fn starts_elsewhere(&self, service: &Service, tasks: &[Task<'a>]) -> bool {
        // A rollout replaces containers after the request, and judges them itself.
        let has_rollout = deploy_defaults::has_rollout(service);
        let mut desired = None;
        let mut is_replaced = |container: &Container| {
            let desired = desired.get_or_insert_with(|| services::revision(self.project, service));
            let revision = container.labels.get(labels::REVISION);
            let is_outdated = revision.is_some_and(|r| !r.is_empty() && r != desired);
            !self.options.no_recreate
                && (self.options.force_recreate || is_outdated && !has_rollout)
        };
        let mut others = tasks.iter().filter(|t| t.action == TaskAction::Elsewhere);
        others.any(|t| {
            t.container
                .is_none_or(|c| !c.is_running() || is_replaced(c))
        })
    }

    /// The steps that must come before the start of a task, and a dependency that is recreated, if
    /// there is one. For services that share pods with the task, only the container of the same pod
    /// counts. `is_busy` says that some task of its service does not run yet.
    fn find_prerequisites(
        &mut self,
        task: &Task<'a>,
        is_busy: bool,
        tasks: &BTreeMap<&str, Vec<Task<'a>>>,
        started: &Started<'a>,
        waits: &mut Waits<'a>,
    ) -> (Vec<usize>, Option<&'a str>) {
        let mut before = Vec::new();
        let mut recreated = None;
        for (other, dependency) in &task.service.depends_on {
            let Some(others) = tasks.get(other.as_str()) else {
                continue;
            };
            let partner = self.partner_number((&task.service.name, task.number), other);
            let others = &others[positions_of(others, partner, |t| t.number)];
            let starts = started.get(other.as_str()).map_or(&[][..], Vec::as_slice);
            let starts = &starts[positions_of(starts, partner, |(number, _)| *number)];
            before.extend(starts.iter().map(|(_, step)| *step));
            let is_recreated = others
                .iter()
                .any(|t| matches!(t.action, TaskAction::Recreate { .. }));
            if dependency.restart && is_recreated {
                recreated = Some(other.as_str());
            }
            // On this node, a service has started once its start step is done.
            let away = others.iter().any(|t| t.action == TaskAction::Elsewhere);
            let condition = dependency.condition;
            if is_busy && (away || condition != Condition::Started) {
                let key = (
                    other.as_str(),
                    partner,
                    condition as u8,
                    dependency.required,
                );
                let known = waits.entry(key).or_insert_with(|| {
                    let of = |t: &&Task| {
                        condition != Condition::Started || t.action == TaskAction::Elsewhere
                    };
                    let others: Vec<&Task> = others.iter().filter(of).collect();
                    self.plan_waits(&others, condition, dependency.required, started)
                });
                before.extend(known.iter());
            }
        }
        (before, recreated)
    }

    /// Plans to wait until each container meets a condition. Containers that already do need no
    /// step.
    pub(super) fn plan_waits(
        &mut self,
        others: &[&Task],
        condition: Condition,
        required: bool,
        started: &Started<'_>,
    ) -> Vec<usize> {
        let mut steps = Vec::new();
        for task in others {
            let holds = match (condition, &task.action, task.container) {
                (Condition::Healthy, TaskAction::Keep { running: true }, Some(c)) => {
                    c.health == Health::Healthy
                }
                (Condition::Started, TaskAction::Keep { running: true }, Some(c)) => {
                    matches!(c.health, Health::None | Health::Healthy)
                }
                (_, TaskAction::Elsewhere, Some(c)) => meets_condition(condition, c),
                _ => false,
            };
            if holds {
                continue;
            }
            let elsewhere = task.action == TaskAction::Elsewhere;
            let own = started.get(task.service.name.as_str());
            let starts = match own {
                Some(starts) if !elsewhere => starts.as_slice(),
                _ => &[],
            };
            let own = &starts[positions_of(starts, Some(task.number), |(number, _)| *number)];
            let last = starts.iter().rev().take(STARTS_BEFORE_WAIT);
            let after = last.chain(own).map(|(_, step)| *step).collect();
            steps.push(self.plan.push(
                Operation::Wait {
                    service: task.service.name.clone(),
                    name: task.name.clone(),
                    condition,
                    required,
                    elsewhere,
                },
                after,
            ));
        }
        steps
    }
}

/// Whether a container on another node meets a condition, according to that node's last report.
#[must_use]
pub fn meets_condition(condition: Condition, container: &Container) -> bool {
    match condition {
        Condition::Started => container.is_running(),
        Condition::Healthy => container.is_running() && container.health == Health::Healthy,
        Condition::CompletedSuccessfully => {
            container.state == State::Exited && container.exit_code == Some(0)
        }
    }
}

/// Why a container on another node cannot meet a condition, according to that node's last report. `None` if it does, or
/// still may.
#[must_use]
pub fn misses_condition(condition: Condition, container: &Container) -> Option<&'static str> {
    if meets_condition(condition, container) {
        return None;
    }
    match (container.state, condition, container.health) {
        (State::Exited | State::Dead, ..) => Some("has exited"),
        (_, Condition::Healthy, Health::Unhealthy) => Some("is unhealthy"),
        (State::Running, Condition::Healthy, Health::None) => Some("has no health check"),
        _ => None,
    }
}

/// The condition that `--wait` waits for. A service has to run, and to be healthy if it has a
/// health check, which only the executor knows. A job that other services wait for has to end.
fn wait_condition(name: &str, project: &Project) -> Condition {
    if project.is_one_shot(name) {
        Condition::CompletedSuccessfully
    } else {
        Condition::Started
    }
}
