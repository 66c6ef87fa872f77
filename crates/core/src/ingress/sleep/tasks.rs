//! Repairs stop the tasks of sleeping services, and start them again. Sidecars follow the owner of their pod.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::model::desired::{Stack, service_of, task};
use crate::model::local_tasks::LocalTasks;
use crate::model::pod;
use crate::stack::heal::{EngineEvents, TaskHistory};

/// The stack as repairs see it: the tasks of the services in `asleep` are stopped.
pub(crate) fn with_stopped_tasks<'a>(
    stack: &'a Stack,
    local: &LocalTasks,
    asleep: &BTreeSet<String>,
) -> Cow<'a, Stack> {
    let mut changed = Cow::Borrowed(stack);
    for owner in asleep {
        for service in pod::members(&stack.project, owner) {
            let tasks = local.all(service).into_iter().map(|n| task(service, n));
            changed.to_mut().halted.extend(tasks);
        }
    }
    changed
}

/// Marks sleeping tasks, so that they start once after their sleep, whatever their restart policy says.
pub(crate) fn mark_tasks(
    history: &mut TaskHistory,
    stack: &Stack,
    asleep: &BTreeSet<String>,
    events: &EngineEvents,
) {
    for (key, record) in &mut history.tasks {
        if !asleep.is_empty() && asleep.contains(pod::owner(&stack.project, service_of(key))) {
            record.slept = true;
            // The task is stopped again if the Engine starts it after a boot.
            record.halted = false;
            (record.attempts, record.next) = (0, 0);
        } else if record.slept {
            // The Engine lists a stopped container as running for a moment.
            let runs = record.running && !events.signalled.contains(&record.container);
            let was_started = record.attempts > 0 && !record.failed;
            record.slept = !runs && !was_started;
            record.asked |= record.slept;
        }
    }
}
