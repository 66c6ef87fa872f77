//! Rollouts: a service moves from one revision to the next, some tasks at a time, depending on
//! their health.
//!
//! Nodes run the tasks in [`Rollout::updated`] as the desired stack defines them, and the other
//! tasks at their previous version ([`crate::model::assignment::parts`]). This module decides which tasks
//! are updated next, when, and whether to pause or to roll back: [`begin`] runs when a stack
//! changes, [`step`] whenever a node reports something. The coordinator may die at any time, so
//! everything that matters is in the [`Rollout`]. A successor only repeats the waiting times that
//! [`Memory`] measures.
//!
//! A rollout depends on two objects, the stack and its assignments, which arrive one after the
//! other. While they disagree, nodes leave the service's containers as they are. For that reason
//! the assignments are written first, then the stack.

mod begin;
mod moves;
mod observe;
mod policy;
mod rollback;
mod status;
mod step;
mod trial;

use std::collections::{BTreeMap, BTreeSet};

pub use begin::begin;
pub(crate) use begin::begin_unless_idle;
pub use moves::follow_moves;
pub use observe::{Memory, ObservedTask};
pub use policy::DEFAULT_MONITOR_MS;
pub(crate) use policy::REPORT_GRACE_MS;
pub use status::{
    Refused, Status, USER_PAUSE, USER_REQUEST, automatic_rollbacks, pause, resume, status, undo,
};
pub use step::{Step, step};
pub use trial::{Split, judged_rollout, split, traffic_check};

use wharfie_time::Millis;

use crate::NodeId;
use crate::model::assignment::{Assignments, is_same_placement};
pub use crate::model::rollout_state::{Phase, Rollout, Trial, Version};

/// The reason of a rollback that a user has caused with `up` or `undo`.
pub const REDEPLOYED: &str = "the previous version was deployed again";

/// The revisions that services are being updated to.
#[must_use]
pub fn target_revisions(assignments: &Assignments) -> BTreeMap<String, String> {
    let each = assignments.iter().filter_map(|(service, assignment)| {
        let going = assignment.rollout.as_ref().filter(|r| !r.is_over())?;
        Some((service.clone(), going.revision.clone()))
    });
    each.collect()
}

/// Whether assignments differ only in how far rollouts have come, and no further task of the node `me` is to be updated.
#[must_use]
pub fn is_progress_elsewhere(old: &Assignments, new: &Assignments, me: &NodeId) -> bool {
    is_same_placement(old, new)
        && old
            .values()
            .zip(new.values())
            .all(|(old, new)| match (&old.rollout, &new.rollout) {
                (Some(before), Some(after)) => {
                    let mut added = after.updated.difference(&before.updated);
                    (before.began, &before.revision, &before.phase)
                        == (after.began, &after.revision, &after.phase)
                        && added.all(|number| new.tasks.get(number) != Some(me))
                }
                (before, after) => before == after,
            })
}

impl Rollout {
    fn new(from: String, revision: String, now: Millis) -> Self {
        Self {
            before: Vec::new(),
            from,
            revision,
            updated: BTreeSet::new(),
            group: BTreeSet::new(),
            keeps_previous: BTreeSet::new(),
            moved: BTreeSet::new(),
            skipped: BTreeSet::new(),
            failed: BTreeSet::new(),
            phase: Phase::Updating,
            back: None,
            restore: None,
            began: now,
            stepped: now,
            trial: Trial::First,
        }
    }

    /// The versions that tasks still run, each with all of its tasks.
    fn outdated_versions(&self, tasks: &BTreeSet<u32>) -> Vec<Version> {
        let of = |version: &Version| {
            let kept = |n: &&u32| {
                self.outdated_version(**n)
                    .is_some_and(|v| std::ptr::eq(v, version))
            };
            Version {
                tasks: tasks.iter().filter(kept).copied().collect(),
                ..version.clone()
            }
        };
        self.before.iter().map(of).collect()
    }

    /// The phase of a rollout that is not paused.
    fn active_phase(&self) -> Phase {
        let back = self.back.clone();
        back.map_or(Phase::Updating, Phase::RollingBack)
    }
}
