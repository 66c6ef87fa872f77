//! The version with which a task starts if it moves during a rollout. Its previous container stays behind.

use crate::model::assignment::{Assignments, moves};
use crate::model::rollout_state::{Phase, Rollout};

/// Keeps the tasks that a placement moves away from a version that has not passed yet, or has failed.
pub fn follow_moves(old: &Assignments, new: &mut Assignments) {
    let moved = moves(old, new).map(|(service, number, _)| (service.clone(), number));
    for (service, number) in Vec::from_iter(moved) {
        let rollout = new.get_mut(&service).and_then(|a| a.rollout.as_mut());
        if let Some(rollout) = rollout.filter(|rollout| !rollout.is_over()) {
            follow_move(rollout, number);
        }
    }
}

fn follow_move(rollout: &mut Rollout, number: u32) {
    if rollout.back.is_some() {
        if matches!(rollout.phase, Phase::RollingBack(_)) && rollout.updated.insert(number) {
            rollout.group.insert(number);
        }
        return;
    }
    // Without a previous container, the old version may not be able to read the task's data.
    if rollout.keeps_previous.remove(&number) {
        rollout.updated.remove(&number);
        rollout.group.remove(&number);
    }
    if rollout.outdated_version(number).is_some() {
        rollout.moved.insert(number);
    }
}
