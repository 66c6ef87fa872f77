//! Tasks that were moved away from a lost node, and what happens when that node returns.
//!
//! The node may only have been paused or cut off, so that its containers still serve. It keeps them while the
//! assignment lists their tasks as displaced. The coordinator alone ends that, so the two nodes never both give way:
//!
//! | successor | container of the returned node | result |
//! | --- | --- | --- |
//! | ready | any | the returned node removes its container |
//! | not ready | not ready | the same |
//! | not ready | ready | the task returns to that node |
//! | not ready | ready, but outdated | both stay until the successor is ready |
//!
//! A task also returns if only the returned node has data in its anonymous volumes: the node was lost before it could report the
//! first file.
//!
//! No task returns while the report of either node may be outdated.

use crate::NodeId;
use crate::cluster::snapshot::ClusterSnapshot;
use crate::model::assignment::{Assignment, Assignments, Tasks, runs_isolated};
use crate::model::desired::{Stack, task};
use crate::model::pod;
use crate::model::protection::has_standby;
use crate::model::report::AnonymousVolumes;
use crate::model::shared_volume::solely_written;
use crate::model::versions;
use crate::stack::schedule::Readiness;
use crate::stack::volumes::mounts_anonymous;

/// The decision about a displaced task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The task stays displaced.
    Wait,
    /// The task returns to its former node, if it fits there.
    Return,
    /// The former node removes its container.
    Release,
}

/// A task that returns to its former node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Return<'a> {
    service: &'a str,
    number: u32,
    node: &'a NodeId,
}

impl Return<'_> {
    /// Assigns the task to its former node.
    pub(crate) fn apply(&self, tasks: &mut Tasks) {
        let of_service = tasks.entry(self.service.to_owned()).or_default();
        of_service.insert(self.number, self.node.to_owned());
    }

    /// Whether the task is assigned to its former node.
    pub(crate) fn is_in(&self, tasks: &Tasks) -> bool {
        let assigned = tasks.get(self.service).and_then(|t| t.get(&self.number));
        assigned.is_some_and(|node| node == self.node)
    }
}

/// Whether a node reports data in an anonymous volume of a pod's task.
fn has_written(
    snapshot: &ClusterSnapshot,
    stack: &Stack,
    (owner, number): (&str, u32),
    node: &NodeId,
) -> bool {
    let nodes = snapshot.nodes.iter().filter(|n| n.id == node);
    nodes
        .flat_map(|n| n.containers(&stack.project.name))
        .filter(|c| c.anonymous == Some(AnonymousVolumes::Written) && c.number == number)
        .any(|c| mounts_anonymous(stack, c) && pod::owner(&stack.project, &c.service) == owner)
}

fn decide(
    snapshot: &ClusterSnapshot,
    stack: &Stack,
    (service, assignment): (&str, &Assignment),
    (number, former): &(u32, NodeId),
) -> Verdict {
    let Some(node) = snapshot.nodes.iter().find(|n| n.id == *former) else {
        return Verdict::Release;
    };
    if !node.has_engine() {
        return Verdict::Wait;
    }
    // A pod moves as a whole.
    let owner = pod::owner(&stack.project, service);
    let observe = |node: &NodeId| {
        let mut observed = snapshot.observe_tasks(stack, owner, &[(*number, node.clone())].into());
        observed.remove(number).unwrap_or_default()
    };
    let has_successor = assignment
        .tasks
        .get(number)
        .is_some_and(|n| observe(n).serves());
    let is_data_left = has_written(snapshot, stack, (owner, *number), former)
        && !assignment.tasks.get(number).is_some_and(|node| {
            assignment.anchored.contains(number)
                || has_written(snapshot, stack, (owner, *number), node)
        });
    if !is_data_left && (has_successor || stack.halted.contains(&task(owner, *number))) {
        return Verdict::Release;
    }
    // The coordinator may be the node that has returned. Its report of the successor is then the outdated one.
    let is_involved = |id| id == former || Some(id) == assignment.tasks.get(number);
    let mut involved = snapshot.nodes.iter().filter(|n| is_involved(&n.id));
    if involved.any(|n| n.is_back || n.is_suspected) {
        return Verdict::Wait;
    }
    match observe(former) {
        _ if is_data_left => Verdict::Return,
        // The previous container serves in its place.
        old if !old.serves() && old.has_previous() => Verdict::Wait,
        old if !old.serves() => Verdict::Release,
        old if versions::revision(stack, owner).as_ref() == Some(&old.revision) => Verdict::Return,
        _ => Verdict::Wait,
    }
}

/// The tasks that should return to their former nodes.
pub(crate) fn returns<'a>(
    snapshot: &ClusterSnapshot,
    stack: &Stack,
    assignments: &'a Assignments,
) -> Vec<Return<'a>> {
    let mut returns = Vec::new();
    for (service, assignment) in assignments {
        for entry @ (number, node) in &assignment.displaced {
            if decide(snapshot, stack, (service, assignment), entry) == Verdict::Return {
                let number = *number;
                returns.push(Return {
                    service,
                    number,
                    node,
                });
            }
        }
    }
    returns
}

/// Sets the displaced tasks in the result of a placement: those that still wait, and those that it has moved away from
/// a lost node. A service that must not run twice has none.
pub(crate) fn update(
    snapshot: &ClusterSnapshot,
    stack: &Stack,
    old: &Assignments,
    new: &mut Assignments,
) {
    let is_lost = |id: &NodeId| {
        let mut places = snapshot.places.iter();
        places.any(|p| p.id == *id && matches!(p.readiness, Readiness::Gone(_)))
    };
    for (service, assignment) in new {
        let Some(before) = old.get(service) else {
            continue;
        };
        let has_left = |(number, node): &(u32, NodeId)| {
            *number <= stack.count(service) && assignment.tasks.get(number) != Some(node)
        };
        let waiting = before.displaced.iter();
        let waiting =
            waiting.filter(|e| decide(snapshot, stack, (service, before), e) == Verdict::Wait);
        let moved = before.tasks.iter();
        let moved =
            moved.filter(|(n, node)| assignment.tasks.get(n) != Some(node) && is_lost(node));
        let displaced = waiting
            .cloned()
            .chain(moved.map(|(n, node)| (*n, node.clone())));
        let definition = stack.project.any_service(service);
        let may_run_twice = || {
            runs_isolated(stack, service)
                && solely_written(&stack.project, service, stack.count(service)).is_none()
                && !definition.is_some_and(|s| has_standby(&stack.project, s))
        };
        let displaced = displaced.filter(|entry| has_left(entry) && may_run_twice());
        assignment.displaced = displaced.collect();
    }
}
