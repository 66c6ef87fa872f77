//! Assignments: which node runs which task. The coordinator of a stack writes them, and all nodes read them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::model::deploy_defaults;
use crate::model::desired::{Stack, task};
use crate::model::extension::{self, WhenIsolated};
use crate::model::local_tasks::LocalTasks;
use crate::model::observed::{Container, State, TaskName};
use crate::model::pod;
use crate::model::report::ReportedContainer;
use crate::model::rollout_state::Rollout;
use crate::model::shared_volume::solely_written;
use crate::model::versions;
use crate::{NodeId, NodeName};

/// The tasks of one service, and its rollout.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Assignment {
    /// Ids of nodes by task number.
    #[serde(with = "by_node")]
    pub tasks: BTreeMap<u32, NodeId>,
    /// Tasks that were moved away from a lost node, with the id of that node. If the node returns, it keeps the task's
    /// container while the entry exists; see [`crate::cluster::displaced`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub displaced: BTreeSet<(u32, NodeId)>,
    /// Tasks that have written to an anonymous volume. They stay on their nodes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub anchored: BTreeSet<u32>,
    /// The current rollout, or the last one if it failed or was paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<Rollout>,
}

/// The tasks of a stack, by service.
pub type Assignments = BTreeMap<String, Assignment>;

impl TaskName {
    /// The id of its node in the assignments of its stack.
    #[must_use]
    pub fn node_in<'a>(&self, assignments: &'a Assignments) -> Option<&'a NodeId> {
        assignments.get(&self.service)?.tasks.get(&self.number)
    }
}

/// Kind of the objects that say where the tasks of a service run. Their names are `stack/service`.
pub const ASSIGNMENT: &str = "assignment";
/// Kind of the objects with a service's rollout, named alike. They are separate from the assignments, so that a
/// partition that moves tasks does not overwrite a rollout that another partition started.
pub const ROLLOUT: &str = "rollout";

/// Whether two assignments differ at most in the state of their rollouts.
#[must_use]
pub fn is_same_placement(old: &Assignments, new: &Assignments) -> bool {
    old.keys().eq(new.keys())
        && old.values().zip(new.values()).all(|(old, new)| {
            let Assignment {
                tasks,
                displaced,
                anchored,
                rollout: _,
            } = new;
            (tasks, displaced, anchored) == (&old.tasks, &old.displaced, &old.anchored)
        })
}

/// The tasks that are on another node in `new` than in `old`: service, number and that node.
pub(crate) fn moves<'a>(
    old: &'a Assignments,
    new: &'a Assignments,
) -> impl Iterator<Item = (&'a String, u32, &'a NodeId)> {
    new.iter().flat_map(|(service, assignment)| {
        let before = old.get(service);
        assignment.tasks.iter().filter_map(move |(number, node)| {
            (before?.tasks.get(number)? != node).then_some((service, *number, node))
        })
    })
}

/// Whether any task is on another node in `new` than in `old`.
#[must_use]
pub fn has_moves(old: &Assignments, new: &Assignments) -> bool {
    moves(old, new).next().is_some()
}

/// Makes the moves from `old` to `new` again that a concurrent write has undone in `current`.
#[must_use]
pub fn redo_moves(old: &Assignments, new: &Assignments, current: &Assignments) -> Assignments {
    let mut redone = current.clone();
    for (service, number, to) in moves(old, new) {
        if let Some(assignment) = redone.get_mut(service)
            && assignment.tasks.get(&number) == old[service].tasks.get(&number)
        {
            assignment.tasks.insert(number, to.clone());
            assignment
                .anchored
                .extend(new[service].anchored.get(&number));
        }
    }
    redone
}

/// The objects to write when the tasks or the rollout of a service change, by their kind. An object without a value is
/// deleted.
#[must_use]
pub fn changes(
    old: Option<&Assignment>,
    new: Option<&Assignment>,
) -> Vec<(&'static str, Option<serde_json::Value>)> {
    let mut changes = Vec::new();
    let without_rollout = |a: &Assignment| Assignment {
        tasks: a.tasks.clone(),
        displaced: a.displaced.clone(),
        anchored: a.anchored.clone(),
        rollout: None,
    };
    let placed = new.map(without_rollout);
    if old.map(without_rollout) != placed {
        let value = placed.and_then(|a| serde_json::to_value(a).ok());
        changes.push((ASSIGNMENT, value));
    }
    let rollout = |a: Option<&Assignment>| a.and_then(|a| a.rollout.clone());
    if rollout(old) != rollout(new) {
        let value = rollout(new).and_then(|r| serde_json::to_value(r).ok());
        changes.push((ROLLOUT, value));
    }
    changes
}

/// Whether a service runs in a partition without the majority.
#[must_use]
pub fn runs_isolated(stack: &Stack, service: &str) -> bool {
    let project = &stack.project;
    let Some(service) = project.any_service(pod::owner(project, service)) else {
        return true;
    };
    !extension::singleton(project, service)
        && extension::when_isolated(project, service) == WhenIsolated::Keep
}

/// Assignments after a placement. In a minority, services that must not run there are not moved.
#[must_use]
pub fn merged(stack: &Stack, old: &Assignments, placed: &Tasks, majority: bool) -> Assignments {
    let mut assignments = Assignments::new();
    for service in &stack.active {
        let before = old.get(service);
        if !majority && !runs_isolated(stack, service) {
            assignments.extend(before.map(|a| (service.clone(), a.clone())));
            continue;
        }
        let tasks = placed.get(service).cloned().unwrap_or_default();
        let before = before.cloned().unwrap_or_default();
        assignments.insert(service.clone(), Assignment { tasks, ..before });
    }
    assignments
}

/// Stores each node's id once: ids are long, and a node has many tasks.
mod by_node {
    use super::{BTreeMap, Deserialize, Deserializer, NodeId, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(
        tasks: &BTreeMap<u32, NodeId>,
        s: S,
    ) -> Result<S::Ok, S::Error> {
        let mut nodes: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for (number, node) in tasks {
            nodes.entry(node).or_default().push(*number);
        }
        nodes.serialize(s)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        d: D,
    ) -> Result<BTreeMap<u32, NodeId>, D::Error> {
        let nodes: BTreeMap<NodeId, Vec<u32>> = BTreeMap::deserialize(d)?;
        let tasks = nodes.into_iter().flat_map(|(node, numbers)| {
            let of = move |number| (number, node.clone());
            numbers.into_iter().map(of)
        });
        Ok(tasks.collect())
    }
}

/// A container that another node reports.
#[derive(Debug, Clone, Copy)]
pub struct Reported<'a> {
    /// Id of the node.
    pub node: &'a NodeId,
    /// Name of the node.
    pub name: &'a NodeName,
    /// Whether the node and its Engine answer.
    pub live: bool,
    /// The container.
    pub container: &'a ReportedContainer,
}

impl Reported<'_> {
    /// The container, as far as it is reported.
    #[must_use]
    pub fn to_container(&self) -> Container {
        Container {
            node: self.name.clone(),
            ..Container::from(self.container)
        }
    }
}

/// The tasks of a stack that a node runs. `own` has its containers, `others` those of the other nodes. A task that moves
/// runs on both nodes for a while only if its order is `start-first`.
#[must_use]
pub fn share(
    stack: &Stack,
    assignments: &Assignments,
    me: &NodeId,
    own: &[&ReportedContainer],
    others: &[Reported<'_>],
) -> LocalTasks {
    let mut share = LocalTasks::default();
    // A stack may have many thousands of tasks.
    let mut there: BTreeMap<(&str, u32), Vec<&Reported>> = BTreeMap::new();
    for r in others
        .iter()
        .filter(|r| !r.container.oneoff && !r.container.is_previous())
    {
        let task = (r.container.service.as_str(), r.container.number);
        there.entry(task).or_default().push(r);
    }
    for service in &stack.active {
        let mine = own.iter().filter(|c| c.service == *service && !c.oneoff);
        let Some(assignment) = assignments.get(service) else {
            // Not placed yet: what runs continues.
            let numbers: BTreeSet<u32> = mine.map(|c| c.number).collect();
            share.aside.insert(service.clone(), numbers);
            continue;
        };
        // A displaced task may return to a container that runs, or to its anonymous volumes.
        let kept = mine
            .clone()
            .filter(|c| c.is_running() || c.anonymous.is_some());
        let kept: BTreeSet<u32> = kept.map(|c| c.number).collect();
        let closed = mine.clone().filter(|c| c.is_port_closed);
        let closed: BTreeSet<u32> = closed.map(|c| c.number).collect();
        let running = mine.filter(|c| c.is_running()).map(|c| c.number);
        let running: BTreeSet<u32> = running.collect();
        let first = starts_first(stack, service);
        let is_displaced = |number: u32, node: &NodeId| {
            !assignment.displaced.is_empty()
                && assignment.displaced.contains(&(number, node.to_owned()))
        };
        for (number, _) in assignment.displaced.iter().filter(|(_, node)| node == me) {
            if kept.contains(number) && assignment.tasks.get(number).is_none_or(|n| n != me) {
                let aside = share.aside.entry(service.clone()).or_default();
                aside.insert(*number);
            }
        }
        for (number, node) in &assignment.tasks {
            let (number, runs) = (*number, running.contains(number));
            let reported = there.get(&(service.as_str(), number));
            let mut reported = reported.into_iter().flatten();
            if node == me {
                // It starts once its former node has removed it, unless that node is down. A container that does not run
                // may be about to start there. A displaced one waits for its successor instead.
                let still = reported.any(|r| {
                    r.live && r.container.state != State::Dead && !is_displaced(number, r.node)
                });
                let numbers = if still && !first && !runs {
                    &mut share.aside
                } else {
                    &mut share.here
                };
                numbers.entry(service.clone()).or_default().insert(number);
                continue;
            }
            let found = reported.find(|r| r.node == node);
            // A task that has never opened its port here would not do so there.
            let ready = found.is_some_and(|r| {
                r.container.is_ready() || r.container.is_port_closed && closed.contains(&number)
            });
            if first && !ready && runs && !is_stopped(stack, service, number) {
                let aside = share.aside.entry(service.clone()).or_default();
                aside.insert(number);
            }
            let container = found.map(|r| r.to_container());
            let elsewhere = share.elsewhere.entry(service.clone()).or_default();
            elsewhere.insert(number, container);
        }
    }
    share
}

/// Whether a user has stopped a task or the owner of its pod. No successor of its container will become ready then.
fn is_stopped(stack: &Stack, service: &str, number: u32) -> bool {
    [service, pod::owner(&stack.project, service)]
        .iter()
        .any(|name| stack.halted.contains(&task(name, number)))
}

/// Whether a new container of a service runs before the old one stops.
fn starts_first(stack: &Stack, service: &str) -> bool {
    let owner = pod::owner(&stack.project, service);
    let owner = stack.project.any_service(owner);
    owner.is_some_and(|owner| deploy_defaults::starts_first(owner, false))
        && solely_written(&stack.project, service, stack.count(service)).is_none()
}

/// Tasks of a node that run the same version of the stack.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    /// The version.
    pub stack: Stack,
    /// The tasks.
    pub share: LocalTasks,
}

/// Splits the tasks of a node by the version of the stack that they run. During a rollout, tasks that are not updated yet
/// keep their previous version. While the stack and the rollout disagree, because one of them has not arrived yet, the
/// containers of the service stay as they are.
#[must_use]
pub fn parts(stack: &Stack, assignments: &Assignments, whole: &LocalTasks) -> Vec<Part> {
    let mut new = Part {
        stack: stack.clone(),
        share: whole.clone(),
    };
    let mut parts = Vec::new();
    for (service, assignment) in assignments {
        let Some(rollout) = assignment.rollout.as_ref().filter(|r| !r.is_over()) else {
            continue;
        };
        let keeps_previous = whole
            .here(service)
            .filter(|n| rollout.keeps_previous.contains(n));
        let keeps_previous: BTreeSet<u32> = keeps_previous.collect();
        if !keeps_previous.is_empty() {
            new.share
                .keeps_previous
                .insert(service.clone(), keeps_previous);
        }
        let wanted = versions::revision(stack, service);
        let late = wanted.is_some_and(|r| r != rollout.revision);
        let held: BTreeSet<u32> = whole
            .here(service)
            .filter(|n| late || rollout.outdated_version(*n).is_some())
            .collect();
        if held.is_empty() {
            continue;
        }
        let former = rollout.before.iter().map(|v| &v.stack.project);
        let projects = former.chain([&stack.project]);
        let of_pod = BTreeSet::from_iter(projects.flat_map(|p| pod::members(p, service)));
        for name in of_pod {
            if let Some(here) = new.share.here.get_mut(name) {
                here.retain(|n| !held.contains(n));
            }
            let aside = new.share.aside.entry(name.to_owned()).or_default();
            aside.extend(&held);
        }
        if late {
            continue;
        }
        for version in &rollout.before {
            let kept = |n: &u32| {
                rollout
                    .outdated_version(*n)
                    .is_some_and(|v| std::ptr::eq(v, version))
            };
            let kept: BTreeSet<u32> = held.iter().copied().filter(kept).collect();
            if kept.is_empty() {
                continue;
            }
            let mut old = versions::replace_service(stack, &version.stack, service);
            old.active.clone_from(&version.stack.active);
            let mut share = LocalTasks {
                keeps_previous: new.share.keeps_previous.clone(),
                ..LocalTasks::default()
            };
            for name in &old.active {
                let others = whole.all(name).difference(&kept).copied().collect();
                share.aside.insert(name.clone(), others);
                share.here.insert(name.clone(), kept.clone());
            }
            parts.push(Part { stack: old, share });
        }
    }
    parts.insert(0, new);
    parts
}

/// The node of each task: service name, task number from 1, node id.
pub type Tasks = BTreeMap<String, BTreeMap<u32, NodeId>>;
