//! The nodes that have the data of tasks, where no tie says so.

use std::collections::BTreeMap;

use super::placer::{Placer, REMOVED_NODE};
use super::wait::{Wait, WaitCause};
use super::{Cluster, Readiness};
use crate::assignment::Tasks;
use crate::desired::Stack;
use crate::extension::{self, Volumes};

/// Completes "which has" for a task that has written to an anonymous volume.
pub(super) const ANONYMOUS_DATA: &str =
    "data in an anonymous volume (`x-wharfie: {volumes: fresh}` does without it)";

/// The ids of the nodes that each local volume of a stack may be on. With none it is new, and with several the stack cannot
/// start.
#[must_use]
pub fn volume_holders(
    stack: &Stack,
    current: &Tasks,
    running: &Tasks,
    cluster: &Cluster<'_>,
) -> BTreeMap<String, Vec<String>> {
    let placer = Placer::new(stack, current, running, cluster);
    let mut all = BTreeMap::new();
    for (index, group) in placer.groups.iter().enumerate() {
        for name in group.volumes.keys() {
            let ids = placer.holders(index, name).into_iter().map(str::to_owned);
            all.insert(name.clone(), ids.collect());
        }
    }
    all
}

impl<'p> Placer<'p> {
    /// The ids of the nodes that a volume of a group may be on.
    pub(super) fn holders(&self, group: usize, volume: &str) -> Vec<&'p str> {
        let cluster = self.cluster;
        if let Some(id) = cluster.tie(volume) {
            return vec![id];
        }
        let is_given_up = cluster.volumes.contains_key(volume);
        let counts = |node: &u32| {
            !(is_given_up && matches!(cluster.node(*node).readiness, Readiness::Gone(_)))
        };
        let has = |node: u32| {
            cluster
                .node(node)
                .volumes
                .as_ref()
                .map(|all| all.contains(volume))
        };
        let id = |node: u32| cluster.nodes[node as usize].id.as_str();
        let previous = self
            .first_assigned(group)
            .map(|(i, slot)| self.previous[i][slot]);
        let previous = previous.filter(|node| *node < REMOVED_NODE).filter(counts);
        if let Some(node) = previous.filter(|node| has(*node) != Some(false)) {
            return vec![id(node)];
        }
        let all = (0..cluster.nodes.len() as u32).filter(counts);
        let mut all: Vec<u32> = all.filter(|node| has(*node) == Some(true)).collect();
        // Constraints may choose among them.
        let is_allowed = |node: &u32| {
            let mut members = self.groups[group].members.iter();
            members.all(|i| {
                self.capacity
                    .violated_constraint(*node, &self.specs[*i])
                    .is_none()
            })
        };
        if all.iter().any(is_allowed) {
            all.retain(is_allowed);
        }
        all.into_iter().map(id).collect()
    }

    /// Whether one node has a new copy of an external volume that was given up. It gets a tie, which ends that state.
    pub(super) fn replaces_given_up(&self, group: usize, volume: &str) -> bool {
        self.cluster.volumes.contains_key(volume) && self.holders(group, volume).len() == 1
    }

    /// Whether a task has written to an anonymous volume on a member.
    pub(super) fn is_anchored(&self, index: usize, slot: usize) -> bool {
        let project = &self.stack.project;
        let Some(services) = self.cluster.anchored.get(&project.name) else {
            return false;
        };
        let is_written = |name: &str| {
            services
                .get(name)
                .is_some_and(|tasks| tasks.contains(&(slot as u32 + 1)))
                && project
                    .any_service(name)
                    .is_some_and(|s| extension::volumes(project, s) != Volumes::Fresh)
        };
        let spec = &self.specs[index];
        let previous = self.previous[index].get(slot);
        !spec.global
            && previous.is_some_and(|n| *n < REMOVED_NODE)
            && spec.services().any(is_written)
    }

    /// The node of the first task of a group that has written to an anonymous volume.
    pub(super) fn anchor_of(&self, group: usize) -> Option<u32> {
        self.cluster.anchored.get(&self.stack.project.name)?;
        let mut tasks = self.tasks_of(group).into_iter();
        let (index, slot) = tasks.find(|(index, slot)| self.is_anchored(*index, *slot))?;
        Some(self.previous[index][slot])
    }

    /// Why a task that has written to an anonymous volume waits, if its node is not ready or no longer fits.
    pub(super) fn awaited_anchor(&self, index: usize, slot: usize) -> Option<Wait> {
        let node = self
            .is_anchored(index, slot)
            .then(|| self.cluster.node(self.previous[index][slot]))?;
        let rule = self
            .capacity
            .violated_constraint(self.previous[index][slot], &self.specs[index]);
        let violation = rule.map(|rule| format!("does not satisfy {rule}"));
        let why = node.readiness.why_not().or(violation.as_deref())?;
        let cause = match &node.readiness {
            Readiness::Ready => WaitCause::AnonymousVolume,
            unready => WaitCause::of_unready(unready),
        };
        Some(cause.because(format!(
            "waits for node {}, which has {ANONYMOUS_DATA}: it {why}",
            node.name
        )))
    }
}
