//! Repairs of the local tasks of a stack.
//!
//! A repair is the plan of an `up` of the desired state, without tasks that stay as they are (they were stopped, or
//! ended as their restart policy accepts) and without those whose last attempt was too recent.

mod health;
mod history;
mod policy;

use std::collections::{BTreeMap, BTreeSet};

use health::Remedy;
pub use history::{End, EngineEvents, Record, RepairTiming, TaskHistory};
pub use policy::Policy;
use wharfie_compose::model::Condition;

pub use wharfie_time::Millis;

use crate::model::desired::{Stack, service_of, task};
use crate::model::extension::{self, Heal};
use crate::model::local_tasks::LocalTasks;
use crate::model::names;
use crate::model::observed::{Container, Health, Observed, State};
use crate::model::plan::{Operation, Plan};
use crate::model::reason::{Cause, Reason};
use crate::model::refusal::Refusal;
pub use crate::model::repair::{Healing, Trouble};
use crate::model::up_options::UpOptions;
use crate::stack::reconcile::{lifecycle, up};

/// Reason for a task that was not on this node before.
const NEW: &str = "it is new on this node";
/// Reason for a container that shares the network namespace of another one, which has a new namespace since.
const STRANDED: &str = "the container whose network it shares was started again";
/// Reason for a container that fails its health check.
const UNHEALTHY: &str = "it is unhealthy";

/// Plans a repair of all tasks of a stack, or of the local ones. `history` must already include the observation `seen`.
///
/// # Errors
/// A [`Refusal`] if something is missing that Wharfie does not create, such as an external network.
pub fn heal(
    (stack, local): (&Stack, Option<&LocalTasks>),
    seen: &Observed,
    history: &TaskHistory,
    events: &EngineEvents,
    now: Millis,
) -> Result<Healing, Refusal> {
    if stack.active.is_empty() {
        return Ok(Healing::default());
    }
    let known = with_images_that_cannot_be_had(stack, seen);
    let options = UpOptions {
        pull: Some("missing".to_owned()),
        replace: to_replace(stack, seen, history, events, now),
        local_tasks: local.cloned(),
        ..stack.options()
    };
    let mut whole = up(&stack.project, &known, &options)?;
    let tasks = task_names(stack, local, seen, &whole);
    restart_at_once(&mut whole, stack, &tasks, history);
    let mut healing = Healing::default();
    let mut made: BTreeSet<String> = BTreeSet::new();
    let updated = whole.steps.iter().filter_map(|step| {
        let key = tasks.get(step.operation.container()?.1)?;
        let is_awaited = matches!(step.operation, Operation::CreateContainer { .. })
            && history.tasks.get(key).is_some_and(|r| r.is_awaited);
        (is_awaited || is_update(&step.operation)).then_some(key)
    });
    let updated = BTreeSet::from_iter(updated);
    // Reversed, so that the first of several containers with one name is kept.
    let by_name = seen.containers.iter().rev().map(|c| (c.name.as_str(), c));
    let by_name: BTreeMap<&str, &Container> = by_name.collect();
    let is_paused = |name: &str| by_name.get(name).is_some_and(|c| c.state == State::Paused);
    let plan = lifecycle::filter_map(&whole, |operation| {
        let key = operation.container().and_then(|(_, name)| tasks.get(name));
        let Some(key) = key else {
            return Some(operation.clone());
        };
        if let Operation::Wait { condition, .. } = operation {
            return (!is_settled(stack, history, key, *condition)).then(|| operation.clone());
        }
        if !is_attempt(operation) {
            return Some(operation.clone());
        }
        // Healing leaves paused containers alone: only `up` unpauses them.
        if matches!(operation, Operation::StartContainer { name, .. } if is_paused(name)) {
            return None;
        }
        // An updated container is started too, however the former one ended.
        if stays(stack, history, key, updated.contains(key)) {
            return None;
        }
        let next = history.tasks.get(key).map_or(0, |r| r.next);
        if next > now {
            healing.wake = Some(healing.wake.map_or(next, |w: Millis| w.min(next)));
            return None;
        }
        if makes(operation) {
            made.extend(
                stack
                    .project
                    .any_service(service_of(key))
                    .map(|s| names::image(&stack.project, s)),
            );
        }
        let record = history.tasks.get(key);
        let known = record.is_some_and(|r| !r.container.is_empty());
        let reason = match operation {
            Operation::CreateContainer { .. } if local.is_some() && !known => {
                Reason::new(Cause::New, NEW)
            }
            _ if record.is_some_and(|r| r.slept) => Reason::new(Cause::New, "it wakes up"),
            Operation::StartContainer { .. } if record.is_some_and(|r| r.suspended.is_some()) => {
                Reason::dependency("it was stopped for work on its data")
            }
            _ => why(operation, &by_name),
        };
        healing.attempts.entry(key.clone()).or_insert(reason);
        Some(operation.clone())
    });
    healing.plan = without_idle_steps(&plan, &made);
    let again = to_start_again(stack, local, seen, history, now, &mut healing);
    healing.plan.append(&again);
    healing.plan.append(&to_stop(stack, local, seen, history));
    Ok(healing)
}

/// Removes the waits before restarts that a restart policy asks for. The Engine would not wait either: the order of
/// `depends_on` is for first starts, and for those after a boot.
fn restart_at_once(
    plan: &mut Plan,
    stack: &Stack,
    tasks: &BTreeMap<String, String>,
    history: &TaskHistory,
) {
    let is_wait: Vec<bool> = plan
        .steps
        .iter()
        .map(|s| matches!(s.operation, Operation::Wait { .. }))
        .collect();
    let made = plan.steps.iter().filter(|s| makes(&s.operation));
    let made: BTreeSet<String> = made
        .filter_map(|s| Some(s.operation.container()?.1.to_owned()))
        .collect();
    for step in &mut plan.steps {
        let Operation::StartContainer { service, name } = &step.operation else {
            continue;
        };
        let record = tasks.get(name).and_then(|key| history.tasks.get(key));
        let has_policy = stack
            .project
            .any_service(service)
            .is_some_and(|s| Policy::of(s).restarts());
        if has_policy && !made.contains(name) && record.is_some_and(|r| r.has_run && !r.asked) {
            step.after.retain(|before| !is_wait[*before]);
        }
    }
}

/// The remedy that is due for an unhealthy container.
fn remedy(
    stack: &Stack,
    container: &Container,
    history: &TaskHistory,
    now: Millis,
) -> Option<Remedy> {
    let service = stack.project.any_service(&container.service)?;
    let record = history
        .tasks
        .get(&task(&container.service, container.number));
    let record = record.filter(|r| r.container == container.id)?;
    let may_replace = extension::heal(&stack.project, service) == Heal::Always;
    let policy = Policy::within(&stack.project, service);
    record.health.remedy(policy, may_replace, now)
}

/// Restarts unhealthy containers, and those whose network namespace belongs to a container that was started again since.
fn to_start_again(
    stack: &Stack,
    local: Option<&LocalTasks>,
    seen: &Observed,
    history: &TaskHistory,
    now: Millis,
    healing: &mut Healing,
) -> Plan {
    let mut plan = Plan::default();
    for container in seen.containers.iter().filter(|c| c.is_current()) {
        let reason = if container.stranded {
            STRANDED
        } else if container.health == Health::Unhealthy
            && remedy(stack, container, history, now) == Some(Remedy::Restart)
        {
            UNHEALTHY
        } else {
            continue;
        };
        let key = task(&container.service, container.number);
        let service = stack.project.any_service(&container.service);
        let policy = service.map(|s| Policy::within(&stack.project, s));
        let is_kept = policy.is_some_and(|p| !matches!(p, Policy::HandsOff | Policy::Never));
        let here = local.is_none_or(|s| s.is_here(&container.service, container.number));
        // Another step of the repair starts it anyway.
        let is_done = healing.attempts.contains_key(&key);
        if !is_kept || !here || is_done || stack.halted.contains(&key) {
            continue;
        }
        let next = history.tasks.get(&key).map_or(0, |r| r.next);
        if next > now {
            healing.wake = Some(healing.wake.map_or(next, |w: Millis| w.min(next)));
            continue;
        }
        healing.attempts.insert(key, reason.into());
        let again = Operation::RestartContainer {
            has_stand_in: false,
            service: container.service.clone(),
            name: container.name.clone(),
            reason: reason.to_owned(),
            timeout: None,
        };
        plan.push(again, Vec::new());
    }
    plan
}

/// Stops tasks that sleep, or that a request stopped while this node could not be reached.
fn to_stop(
    stack: &Stack,
    local: Option<&LocalTasks>,
    seen: &Observed,
    history: &TaskHistory,
) -> Plan {
    let due = |container: &Container| {
        let key = task(&container.service, container.number);
        let done = history.tasks.get(&key).is_some_and(|r| r.halted);
        let service = &container.service;
        let number = container.number;
        let here =
            local.is_none_or(|s| s.is_here(service, number) || s.is_leaving(service, number));
        here && stack.halted.contains(&key) && !done
    };
    let due: BTreeSet<&str> = seen
        .containers
        .iter()
        .filter(|c| !c.oneoff && c.is_running() && due(c))
        .map(|c| c.id.as_str())
        .collect();
    if due.is_empty() {
        return Plan::default();
    }
    let all = lifecycle::stop(seen, &[], None);
    lifecycle::filter_map(&all, |operation| match operation {
        Operation::StopContainer { id, .. } if due.contains(id.as_str()) => Some(operation.clone()),
        _ => None,
    })
}

/// Tasks that needed a repair, and those that failed and stay ended.
#[must_use]
pub fn troubles(stack: &Stack, history: &TaskHistory) -> Vec<Trouble> {
    // A first start, or an update that works, is no trouble.
    let expected = |r: &Record| match r.reason.cause {
        Cause::New => r.attempts == 1 && !r.failed,
        Cause::Update | Cause::Dependency => !r.failed,
        Cause::Fault => false,
    };
    let sick = |r: &Record| r.attempts > 0 && !expected(r);
    let told = history.tasks.iter().filter_map(|(task, r)| {
        let ended = || stays_ended(stack, task, r).map(|reason| (0, reason));
        let known = sick(r).then(|| (r.attempts, r.reason.text.clone()));
        let (attempts, reason) = ended().or(known)?;
        Some(Trouble {
            task: task.clone(),
            attempts,
            reason,
            failed: r.failed,
            next: r.next,
            since: r.since(),
            waits: false,
            was_unhealthy: r.health.was_repaired(),
        })
    });
    told.collect()
}

/// Describes a task that failed and that its restart policy leaves ended.
fn stays_ended(stack: &Stack, task: &str, record: &Record) -> Option<String> {
    let service = stack.project.any_service(service_of(task))?;
    let policy = Policy::within(&stack.project, service);
    if record.asked || record.slept || stack.halted.contains(task) {
        return None;
    }
    let code = match record.end? {
        End::Own(code) if policy.accepts(code, record.restarts) => code,
        End::Cut(code) if matches!(policy, Policy::Never | Policy::HandsOff) => code,
        _ => return None,
    };
    (code != 0).then(|| format!("exited with code {code}, {policy}"))
}

/// Adds missing images that cannot be pulled, as if they existed. Creating their containers then fails with a reason,
/// and the other tasks are still repaired.
fn with_images_that_cannot_be_had(stack: &Stack, seen: &Observed) -> Observed {
    let mut seen = seen.clone();
    for name in &stack.active {
        let Some(service) = stack.project.any_service(name) else {
            continue;
        };
        if !crate::stack::builds::may_pull(service) {
            let image = names::image(&stack.project, service);
            seen.images.entry(image).or_default();
        }
    }
    seen
}

/// Containers that run and have to be replaced, with the reason.
fn to_replace(
    stack: &Stack,
    seen: &Observed,
    history: &TaskHistory,
    events: &EngineEvents,
    now: Millis,
) -> BTreeMap<String, String> {
    let mut replace = BTreeMap::new();
    for container in seen.containers.iter().filter(|c| c.is_current()) {
        let Some(service) = stack.project.any_service(&container.service) else {
            continue;
        };
        let policy = Policy::within(&stack.project, service);
        if policy == Policy::HandsOff {
            continue;
        }
        let name = names::container(&stack.project.name, service, container.number);
        let reason = if events.changed.contains(&container.id) {
            "it was changed outside Wharfie"
        } else if container.name != name && !stack.adopted.has(container) {
            // A replacement has a prefix until its predecessor is gone.
            if container.name.ends_with(&format!("_{name}")) {
                "its update was interrupted"
            } else {
                "it was renamed outside Wharfie"
            }
        } else if remedy(stack, container, history, now) == Some(Remedy::Replace) {
            UNHEALTHY
        } else {
            continue;
        };
        replace.insert(container.id.clone(), reason.to_owned());
    }
    replace
}

/// Tasks by the names that their containers have or get.
fn task_names(
    stack: &Stack,
    local: Option<&LocalTasks>,
    seen: &Observed,
    plan: &Plan,
) -> BTreeMap<String, String> {
    let mut tasks = BTreeMap::new();
    for (name, numbers) in local.into_iter().flat_map(|s| &s.elsewhere) {
        let Some(service) = stack.project.any_service(name) else {
            continue;
        };
        for number in numbers.keys() {
            let container = names::container(&stack.project.name, service, *number);
            tasks.insert(container, task(name, *number));
        }
    }
    for c in seen.containers.iter().filter(|c| c.is_current()) {
        let key = task(&c.service, c.number);
        if let Some(service) = stack.project.any_service(&c.service) {
            let name = names::container(&stack.project.name, service, c.number);
            tasks.insert(name, key.clone());
        }
        tasks.insert(c.name.clone(), key);
    }
    for step in &plan.steps {
        if let Operation::CreateContainer {
            service,
            number,
            name,
        } = &step.operation
        {
            tasks.insert(name.clone(), task(service, *number));
        }
    }
    tasks
}

fn makes(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::CreateContainer { .. } | Operation::RecreateContainer { .. }
    )
}

fn is_attempt(operation: &Operation) -> bool {
    makes(operation)
        || matches!(
            operation,
            Operation::StartContainer { .. } | Operation::RestartContainer { .. }
        )
}

/// Whether other tasks need not wait for this one: it has completed, even if its container is gone, or it intentionally
/// stays as it is.
fn is_settled(stack: &Stack, history: &TaskHistory, key: &str, condition: Condition) -> bool {
    let service = stack.project.any_service(service_of(key));
    let policy = service.map(|s| Policy::within(&stack.project, s));
    let record = history.tasks.get(key).filter(|r| !r.asked);
    let done = record.is_some_and(|r| r.end == Some(End::Own(0)));
    stack.halted.contains(key)
        || policy == Some(Policy::HandsOff)
        || (done && condition == Condition::CompletedSuccessfully)
}

/// Whether a task intentionally stays as it is.
fn stays(stack: &Stack, history: &TaskHistory, key: &str, is_update: bool) -> bool {
    if stack.halted.contains(key) {
        return true;
    }
    let Some(service) = stack.project.any_service(service_of(key)) else {
        return true;
    };
    let policy = Policy::within(&stack.project, service);
    if policy == Policy::HandsOff {
        return !is_update;
    }
    let record = history.tasks.get(key).filter(|r| !r.asked);
    let restarts = record.map_or(0, |r| r.restarts);
    match record.and_then(|r| r.end) {
        // An outdated container is replaced, however it ended.
        Some(End::Own(code)) => policy.accepts(code, restarts) && !is_update,
        Some(End::Cut(_)) => policy == Policy::Never && !is_update,
        None => false,
    }
}

fn is_update(operation: &Operation) -> bool {
    matches!(operation, Operation::RecreateContainer { reason, .. } if reason.cause == Cause::Update)
}

/// The reason for a step of a repair.
fn why(operation: &Operation, by_name: &BTreeMap<&str, &Container>) -> Reason {
    let named = |name: &str| by_name.get(name).copied();
    match operation {
        Operation::CreateContainer { .. } => "it was gone".into(),
        Operation::RecreateContainer { reason, .. } => reason.clone(),
        Operation::RestartContainer { reason, .. } => reason.clone().into(),
        Operation::StartContainer { name, .. } => {
            named(name).map_or_else(String::new, ended).into()
        }
        _ => Reason::default(),
    }
}

fn ended(container: &Container) -> String {
    match container.exit_code {
        Some(code) if container.state != State::Created => {
            format!("it exited with code {code}")
        }
        _ => "it had not been started".to_owned(),
    }
}

/// Removes pulls for containers that are not created, and waits that no step comes after.
fn without_idle_steps(plan: &Plan, made: &BTreeSet<String>) -> Plan {
    let plan = lifecycle::filter_map(plan, |operation| match operation {
        Operation::PullImage { image, .. } if !made.contains(image) => None,
        _ => Some(operation.clone()),
    });
    // From the end: a wait may be there for another wait only.
    let mut needed: BTreeSet<usize> = BTreeSet::new();
    let mut idle: BTreeSet<usize> = BTreeSet::new();
    for (i, step) in plan.steps.iter().enumerate().rev() {
        if matches!(step.operation, Operation::Wait { .. }) && !needed.contains(&i) {
            idle.insert(i);
        } else {
            needed.extend(&step.after);
        }
    }
    let mut index = 0;
    lifecycle::filter_map(&plan, |operation| {
        index += 1;
        (!idle.contains(&(index - 1))).then(|| operation.clone())
    })
}
