//! Rolls a service back to the last version that all of its tasks ran.

use wharfie_time::Millis;

use crate::model::assignment::Assignment;
use crate::model::desired::Stack;
use crate::model::rollout_state::{Phase, Rollout, Version};
use crate::model::versions::replace_service;

/// The rollout that restores the previous version, and the stack with that version; `None` if there
/// is no previous version. `stack` is the one that the current rollout leads to.
pub(super) fn roll_back(
    stack: &Stack,
    service: &str,
    assignment: &Assignment,
    rollout: &Rollout,
    why: &str,
    now: Millis,
) -> Option<(Rollout, Box<Stack>)> {
    let tasks = assignment.tasks.keys().copied().collect();
    let mut before = rollout.outdated_versions(&tasks);
    if before.is_empty() {
        return None;
    }
    let former = before.remove(0);
    let updated = tasks
        .iter()
        .filter(|n| rollout.outdated_version(**n).is_none());
    before.push(Version::of(stack, service, updated.copied().collect())?);
    let restore = Box::new(replace_service(stack, &former.stack, service));
    let next = Rollout {
        before,
        updated: former.tasks,
        phase: Phase::RollingBack(why.to_owned()),
        back: Some(why.to_owned()),
        restore: Some(former.stack),
        began: rollout.began,
        keeps_previous: rollout.keeps_previous.clone(),
        ..Rollout::new(rollout.revision.clone(), former.revision, now)
    };
    Some((next, restore))
}
