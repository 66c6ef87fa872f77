//! A release goes back as a whole: when a rollout is rolled back after a failure, so are the services and jobs that changed
//! together with its service.

use std::collections::BTreeSet;

use wharfie_compose::model::{Project, Service};

use crate::ClusterSnapshot;
use crate::ingress::sleep;
use crate::model::assignment::Assignments;
use crate::model::deploy_defaults::has_rollout;
use crate::model::deploy_defaults::update_config;
use crate::model::desired::{Stack, task};
use crate::model::rollout_state::Phase;
use crate::model::{pod, services, versions};
use crate::stack::controller::RolloutWrite;
use crate::stack::defaults::{is_written, keeps_data};
use crate::stack::merge;
use crate::stack::rollout::{ObservedTask, REDEPLOYED, USER_REQUEST};

/// The stack without the releases that a write rolls back; `None` if they had no other part than the services that it restores.
///
/// `history` has the versions of the stack, beginning with the current one. `has_written` says whether a service has data in
/// anonymous volumes. A service that has run on its data stays as it is, and the reason of the rollback then names it.
pub fn take_back(
    write: &mut RolloutWrite,
    history: &[Stack],
    has_written: impl Fn(&str) -> bool,
) -> Option<Stack> {
    let current = history.first()?;
    let restored = write.restored.as_mut()?;
    restore_inputs(restored, history);
    restored.authorship = Default::default();
    let mut whole = restored.clone();
    for (failed, assignment) in &mut write.assignments {
        let Some(rollout) = &mut assignment.rollout else {
            continue;
        };
        let has_goal =
            |stack| versions::revision(stack, failed).as_ref() == Some(&rollout.revision);
        let is_automatic = rollout.back.as_ref().is_some_and(|why| why != USER_REQUEST);
        if rollout.restore.is_none() || !is_automatic || has_goal(current) {
            continue;
        }
        let Some(last_good) = history.iter().position(has_goal) else {
            continue;
        };
        let mut kept = BTreeSet::new();
        for pair in history[..=last_good].windows(2) {
            // A later command for other services is no part of the release.
            if version(&pair[0], failed) != version(&pair[1], failed) {
                kept.extend(undo(&mut whole, (&pair[0], &pair[1]), &has_written));
            }
        }
        if let Some(why) = &mut rollout.back {
            for service in kept {
                let note =
                    format!("; {service} keeps the new version, since it has run on its data");
                if !why.contains(&note) {
                    why.push_str(&note);
                }
            }
            rollout.phase = Phase::RollingBack(why.clone());
        }
    }
    (whole != *restored).then_some(whole)
}

/// The services that were taken back with the release `failed`, have no rollout for that, and whose containers have yet to follow.
/// Nodes that do not answer are left out.
#[must_use]
pub fn still_going_back(snapshot: &ClusterSnapshot, failed: &Stack) -> Vec<String> {
    let name = &failed.project.name;
    let Some(entry) = snapshot.stored.stacks.get(name) else {
        return Vec::new();
    };
    let stack = &*entry.stack;
    let sleepers = sleep::sleepers(stack);
    let is_late = |service: &&String| {
        let goal = versions::revision(stack, service);
        if goal == versions::revision(failed, service) || sleepers.contains_key(*service) {
            return false;
        }
        let Some(goal) = goal else {
            let nodes = snapshot.nodes.iter().filter(|node| node.has_engine());
            let mut containers = nodes.flat_map(|node| node.containers(name));
            return containers.any(|c| c.service == **service && !c.oneoff);
        };
        let owner = pod::owner(&stack.project, service);
        let assignment = entry.assignments.get(owner);
        let Some(assignment) =
            assignment.filter(|a| a.rollout.as_ref().is_none_or(|r| r.is_over()))
        else {
            return false;
        };
        let is_back = |seen: &ObservedTask| {
            seen.revision == goal && (seen.running || seen.exit_code.is_some())
        };
        let tasks = snapshot.observe_tasks(stack, service, &assignment.tasks);
        tasks.iter().any(|(number, seen)| {
            seen.reachable && !is_back(seen) && !stack.halted.contains(&task(service, *number))
        })
    };
    let services = failed.active.union(&stack.active);
    services.filter(is_late).cloned().collect()
}

/// Says for a plan which services a change rolls out.
#[must_use]
pub fn describe_rollouts(before: &Stack, after: &Stack) -> Vec<String> {
    let staying = before.active.intersection(&after.active);
    let changed =
        staying.filter(|name| versions::revision(before, name) != versions::revision(after, name));
    let services = changed.filter_map(|name| after.project.any_service(name));
    let rolled = Vec::from_iter(
        services
            .filter(|service| has_rollout(service))
            .map(|service| service.name.as_str()),
    );
    let verb = if rolled.len() == 1 { "is" } else { "are" };
    Vec::from_iter(
        (!rolled.is_empty())
            .then(|| format!("{} {verb} rolled out step by step", rolled.join(", "))),
    )
}

/// Takes back the files and the variables that came with the versions which a rollback leaves. Otherwise the next release would have
/// the variable that has failed.
fn restore_inputs(restored: &mut Stack, history: &[Stack]) {
    let rolled_back = restored.active.iter().filter_map(|name| {
        let goal = versions::revision(restored, name);
        let last_good = history
            .iter()
            .position(|stack| versions::revision(stack, name) == goal)?;
        Some((name.clone(), last_good))
    });
    for (name, last_good) in Vec::from_iter(rolled_back) {
        for [newer, older] in history[..=last_good].array_windows() {
            if version(newer, &name) == version(older, &name) {
                continue;
            }
            let project = &mut restored.project;
            if project.source == newer.project.source {
                project.source.clone_from(&older.project.source);
            }
            merge::variables(
                &mut project.variables,
                &newer.project.variables,
                &older.project.variables,
            );
        }
    }
}

/// Undoes a change from one version to the next in `stack`. Returns the services that keep it because of their data.
fn undo(
    stack: &mut Stack,
    (newer, older): (&Stack, &Stack),
    has_written: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut kept = Vec::new();
    let mut names = Vec::from_iter(BTreeSet::from_iter(
        newer.services().chain(older.services()),
    ));
    // Whether a dropped service returns depends on the others.
    names.sort_by_key(|name| version(newer, name).is_none());
    for name in names {
        let is_sidecar = [newer, older]
            .iter()
            .any(|stack| pod::owner(&stack.project, name) != name);
        let old = version(older, name);
        let new = version(newer, name);
        if is_sidecar || old == new || version(stack, name) != new {
            continue;
        }
        if let Some((service, revision)) = &new
            && newer.active.contains(name)
            && update_config(service).is_none_or(|config| config.failure_action != "rollback")
            && (keeps_data(&newer.project, service) || has_written(name))
        {
            if old.is_none_or(|(_, old)| old != *revision) {
                kept.push(name.clone());
            }
            continue;
        }
        if old.is_none() {
            let members = pod::members(&newer.project, name).map(str::to_owned);
            stack.drop_services(&Vec::from_iter(members));
            continue;
        }
        // A service that was renamed has its data under the new name, and two must not write to it.
        let has_taken_over = |other: &String| {
            older.project.any_service(other).is_none()
                && !written_places(&newer.project, other)
                    .is_disjoint(&written_places(&older.project, name))
        };
        if new.is_none() && kept.iter().any(has_taken_over) {
            continue;
        }
        *stack = versions::replace_service(stack, older, name);
        stack.active.remove(name);
        stack.jobs.remove(name);
        stack.active.extend(older.active.get(name).cloned());
        stack.jobs.extend(older.jobs.get(name).cloned());
    }
    kept
}

/// The volumes and the paths on the host that a service's pod may write to.
fn written_places<'p>(project: &'p Project, name: &'p str) -> BTreeSet<&'p str> {
    let sidecars = pod::sidecars(project, name).map(|(_, sidecar)| sidecar);
    let mounts = sidecars
        .chain(project.any_service(name))
        .flat_map(|service| &service.volumes);
    let written = mounts.filter(|mount| is_written(mount) && !mount.source.is_empty());
    written
        .map(|mount| {
            project
                .volumes
                .get(&mount.source)
                .map_or(&*mount.source, |volume| &volume.name)
        })
        .collect()
}

/// The definition and the revision of a service or job; `None` if it should not run.
fn version<'s>(stack: &'s Stack, name: &str) -> Option<(&'s Service, String)> {
    let service = stack.project.any_service(name)?;
    (stack.active.contains(name) || stack.jobs.contains(name))
        .then(|| (service, services::revision(&stack.project, service)))
}

/// Turns the rollouts that [`take_back`] has caused into rollbacks. If one fails, it then pauses, and does not return to the
/// release that has failed.
pub fn mark_rollbacks(old: &Assignments, new: &mut Assignments) {
    for (service, assignment) in new {
        let former = old.get(service).and_then(|a| a.rollout.as_ref());
        if let Some(rollout) = &mut assignment.rollout
            && rollout.phase == Phase::Updating
            && former != Some(rollout)
        {
            rollout.back = Some(REDEPLOYED.to_owned());
            rollout.phase = Phase::RollingBack(REDEPLOYED.to_owned());
        }
    }
}
