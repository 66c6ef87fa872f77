//! Starts rollouts when a stack changes.

use std::collections::BTreeSet;

use wharfie_time::Millis;

use super::policy::is_unattended;
use crate::model::assignment::{Assignment, Assignments};
use crate::model::deploy_defaults::{has_defaults, update_config};
use crate::model::desired::Stack;
use crate::model::pod;
use crate::model::rollout_state::{Rollout, Version};
use crate::model::traffic::TrafficCheck;
use crate::model::versions::{extract_service, revision};

/// Starts a rollout for every service whose revision differs between two versions of a stack and
/// that has an `update_config`, defaults or a check of its requests, or that changes without a user. Other services change at
/// once. Call this on every change of a stack, before its tasks are placed again. A second call
/// with the same versions changes nothing.
///
/// If a service changes again during its rollout, each task keeps its version until it gets the
/// newest one, so no task returns to an older version on the way. Deploying the previous version
/// again counts as a rollback ([`super::undo`]).
pub fn begin(before: Option<&Stack>, after: &Stack, assignments: &mut Assignments, now: Millis) {
    begin_unless_idle(before, after, assignments, &|_| false, now);
}

/// Starts rollouts like [`begin`], but none by default for a service of which nothing runs. It has nothing to protect, and no
/// version that is worth a rollback.
pub(crate) fn begin_unless_idle(
    before: Option<&Stack>,
    after: &Stack,
    assignments: &mut Assignments,
    is_idle: &dyn Fn(&str) -> bool,
    now: Millis,
) {
    for (service, assignment) in assignments {
        let last = assignment.rollout.take();
        // A sidecar is rolled out with the service that owns its pods.
        if pod::owner(&after.project, service) != service {
            continue;
        }
        assignment.rollout =
            start_rollout(before, after, (service, assignment, last), is_idle, now);
    }
}

fn start_rollout(
    before: Option<&Stack>,
    after: &Stack,
    (service, assignment, last): (&str, &Assignment, Option<Rollout>),
    is_idle: &dyn Fn(&str) -> bool,
    now: Millis,
) -> Option<Rollout> {
    let to = revision(after, service)?;
    let from = before.and_then(|b| revision(b, service));
    let same = from.as_ref() == Some(&to);
    let (going, over): (Option<Rollout>, _) = match last {
        Some(last) if last.is_over() => (None, Some(last)),
        last => (last, None),
    };
    if let Some(going) = &going {
        // A rollback is about to restore the former revision, and this change concerns another
        // service.
        let restoring = going.restore.is_some() && same && going.from == to;
        if going.revision == to || restoring {
            return Some(going.clone());
        }
    } else if over.as_ref().is_some_and(|o| o.revision == to) {
        // The last rollout is kept for its status.
        return if from.is_some() { over } else { None };
    } else if same || from.is_none() {
        return None;
    }
    let definition = after.project.any_service(service)?;
    let is_asked_for = update_config(definition).is_some()
        || TrafficCheck::of(definition).is_some()
        || has_defaults(definition) && (going.is_some() || !is_idle(service));
    if !is_asked_for && !before.is_some_and(|before| is_unattended(before, after, service)) {
        return None;
    }

    let counted = |stack: Option<&Stack>| stack.map_or(0, |s| s.count(service));
    // New tasks replace nothing that runs, so they come first and start at the new revision.
    let new: BTreeSet<u32> = match before {
        Some(_) => (counted(before) + 1..=counted(Some(after))).collect(),
        None => BTreeSet::new(),
    };
    let tasks = assignment.tasks.keys().filter(|n| !new.contains(n));
    let tasks: BTreeSet<u32> = tasks.copied().collect();
    if tasks.is_empty() {
        return None;
    }
    let mut next = Rollout::new(from.unwrap_or_default(), to, now);
    if let Some(going) = &going {
        next.from.clone_from(&going.revision);
        next.keeps_previous.clone_from(&going.keeps_previous);
    }
    let (versions, unknown) = current_versions(before, service, going.as_ref(), &tasks);
    next.updated = unknown;
    let back = going.is_some()
        && versions
            .first()
            .is_some_and(|v| v.revision == next.revision);
    for (i, version) in versions.into_iter().enumerate() {
        if version.revision == next.revision {
            next.updated.extend(version.tasks);
        } else if i == 0 || !version.tasks.is_empty() {
            next.before.push(version);
        }
    }
    if back {
        next.back = Some(super::REDEPLOYED.to_owned());
        next.phase = next.active_phase();
    } else {
        next.updated.extend(&new);
        next.group = new;
    }
    Some(next)
}

/// The current version of each task, starting with the last version that all tasks ran; and the
/// tasks whose version is unknown.
fn current_versions(
    before: Option<&Stack>,
    service: &str,
    going: Option<&Rollout>,
    tasks: &BTreeSet<u32>,
) -> (Vec<Version>, BTreeSet<u32>) {
    let former = before.and_then(|b| Version::of(b, service, tasks.clone()));
    let Some(going) = going else {
        return (former.into_iter().collect(), BTreeSet::new());
    };
    let mut versions = going.outdated_versions(tasks);
    let updated = tasks
        .iter()
        .filter(|n| going.outdated_version(**n).is_none());
    let updated: BTreeSet<u32> = updated.copied().collect();
    let target = match &going.restore {
        Some(stack) => Version::of(stack, service, updated.clone()),
        None => former.filter(|v| v.revision == going.revision),
    };
    let Some(target) = target else {
        // There is no definition to keep these tasks at, so they change at once.
        return (versions, updated);
    };
    let target = Version {
        tasks: updated,
        ..target
    };
    let place = if going.back.is_some() {
        0
    } else {
        versions.len()
    };
    versions.insert(place, target);
    (versions, BTreeSet::new())
}

impl Version {
    /// The version of a service that a stack defines; `None` if the service should not run.
    pub(super) fn of(stack: &Stack, service: &str, tasks: BTreeSet<u32>) -> Option<Self> {
        Some(Self {
            revision: revision(stack, service)?,
            stack: Box::new(extract_service(stack, service)),
            tasks,
        })
    }
}
