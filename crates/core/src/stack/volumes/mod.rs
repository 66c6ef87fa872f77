//! Local data across nodes: which tasks it holds on their nodes, and which copies of a volume `down -v` removes.
//!
//! A *tie* says which node has the volume that a stack uses. Without one, placement looks at the volumes that the nodes
//! report.

mod handover;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharfie_compose::model::{MountKind, Project};

pub use handover::{handovers, may_have_to_leave, mounts_anonymous};

use crate::model::assignment::Assignments;
pub use crate::model::observed::{AnonymousMount, OwnedVolume, TaskName, is_anonymous};
use crate::model::protection::tie_name;
use crate::model::report::AnonymousVolumes;
use crate::model::{extension, pod};
pub use crate::stack::schedule::GIVEN_UP;
use crate::stack::schedule::LocalData;
use crate::{ClusterSnapshot, NodeId, Observed, Stack};

/// Notes in new assignments which tasks have written to anonymous volumes. The note outlives the report of a lost node.
pub(crate) fn anchor(
    snapshot: &ClusterSnapshot,
    stack: &Stack,
    old: &Assignments,
    new: &mut Assignments,
) {
    for (service, assignment) in new.iter_mut() {
        let tasks = &assignment.tasks;
        let before = old.get(service).map(|a| &a.tasks);
        let stays =
            |n: &u32| tasks.contains_key(n) && before.and_then(|b| b.get(n)) == tasks.get(n);
        assignment.anchored.retain(stays);
    }
    let project = &stack.project;
    for node in snapshot.nodes.iter().filter(|node| node.has_engine()) {
        for c in node.containers(&project.name).filter(|c| c.is_task()) {
            let assignment = new.get_mut(&c.service);
            let Some(assignment) = assignment.filter(|a| a.tasks.get(&c.number) == Some(&node.id))
            else {
                continue;
            };
            match c.anonymous {
                Some(AnonymousVolumes::Written) => {
                    assignment.anchored.insert(c.number);
                }
                Some(AnonymousVolumes::Unwritten) => {}
                None => {
                    assignment.anchored.remove(&c.number);
                }
            }
        }
    }
    for (service, assignment) in new.iter_mut().filter(|(_, a)| !a.anchored.is_empty()) {
        let service = project.any_service(service);
        if service.is_none_or(|s| extension::volumes(project, s) == extension::Volumes::Fresh) {
            assignment.anchored.clear();
        }
    }
}

/// The services that the last node of a cluster must not start, because a removed node has their data. Each has the reason.
#[must_use]
pub fn held_services(snapshot: &ClusterSnapshot, stack: &Stack) -> BTreeMap<String, String> {
    let me = snapshot.me();
    let project = &stack.project;
    let is_foreign = |node: &NodeId| !node.is_empty() && !me.is_empty() && node != me;
    let ties = &snapshot.stored.volumes;
    let is_lost = |name: &String| ties.get(name).is_some_and(is_foreign);
    let mut held = BTreeMap::new();
    if !snapshot.is_alone() || !(is_foreign(&stack.home) || ties.values().any(is_foreign)) {
        return held;
    }
    let own = snapshot
        .nodes
        .iter()
        .flat_map(|n| n.containers(&project.name));
    let own: BTreeSet<&String> = own.filter(|c| c.is_task()).map(|c| &c.service).collect();
    for name in stack.services().filter(|name| !own.contains(name)) {
        let Some(service) = project.any_service(name) else {
            continue;
        };
        let data = LocalData::of(project, service);
        let volume = data.volumes.iter().find(|(volume, _)| is_lost(volume));
        let is_elsewhere = |path: &String| {
            is_foreign(
                ties.get(&tie_name(&project.name, path))
                    .unwrap_or(&stack.home),
            )
        };
        let what = match (volume, data.host_path.filter(is_elsewhere)) {
            (Some((volume, _)), _) => format!("its volume {volume}"),
            (None, Some(path)) => format!("its path {path}"),
            (None, None) => continue,
        };
        let why = format!("waits for a node that is no longer a member, which has {what}");
        let owner = pod::owner(project, name);
        held.extend(pod::members(project, owner).map(|s| (s.to_owned(), why.clone())));
    }
    held
}

/// The nodes on which a stack has used each of its volumes. `down -v` removes no other copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsedVolumes {
    /// Ids of nodes, by the names of the volumes that are tied to them.
    tied: BTreeMap<String, NodeId>,
    /// Volumes of which each node that runs a task has its own, or that all nodes share.
    everywhere: BTreeSet<String>,
    /// Id of the node for all other volumes.
    home: NodeId,
}

impl UsedVolumes {
    /// `tied` has the ties of the stack's volumes.
    #[must_use]
    pub fn new(project: Option<&Project>, tied: BTreeMap<String, NodeId>, home: NodeId) -> Self {
        let mut everywhere = BTreeSet::new();
        for project in project.iter() {
            for service in project
                .services
                .values()
                .chain(project.disabled_services.values())
            {
                // Constraints may have kept a global service from nodes that have a volume of this name.
                let is_confined = service.deploy.as_ref().is_some_and(|d| {
                    d.mode.starts_with("global") && !d.placement.constraints.is_empty()
                });
                if is_confined {
                    continue;
                }
                let local = LocalData::of(project, service).volumes;
                let mounts = service
                    .volumes
                    .iter()
                    .filter(|m| m.kind == MountKind::Volume);
                let names = mounts.filter_map(|m| Some(&project.volumes.get(&m.source)?.name));
                everywhere.extend(
                    names
                        .filter(|n| local.iter().all(|(l, _)| l != *n))
                        .cloned(),
                );
            }
        }
        Self {
            tied,
            everywhere,
            home,
        }
    }

    /// Removes the volumes that the stack has not used on a node from its observation.
    pub fn confine(&self, seen: &mut Observed, node: &NodeId) {
        let mounts = seen.containers.iter().flat_map(|c| &c.mounts);
        let mounted: BTreeSet<&String> = mounts.map(|(source, _)| source).collect();
        seen.volumes
            .retain(|name, _| mounted.contains(name) || self.is_used(name, node));
    }

    fn is_used(&self, volume: &str, node: &NodeId) -> bool {
        match self.tied.get(volume).filter(|tie| *tie != GIVEN_UP) {
            Some(tie) => tie == node,
            None => self.everywhere.contains(volume) || self.home == node,
        }
    }

    /// The volumes that `down -v` has to remove from a node, if that has these. One that was given up does not count.
    #[must_use]
    pub fn on<'a>(&'a self, node: &NodeId, present: &'a BTreeSet<String>) -> BTreeSet<&'a String> {
        let tied = self.tied.iter().filter(|(_, tie)| *tie == node);
        let untied = present
            .iter()
            .filter(|name| !self.tied.contains_key(*name) && self.is_used(name, node));
        tied.map(|(name, _)| name).chain(untied).collect()
    }

    /// Whether a node may have any volume that the stack has used.
    #[must_use]
    pub fn includes(&self, node: &NodeId) -> bool {
        !self.everywhere.is_empty()
            || self.tied.values().any(|tie| tie == node)
            || (self.tied.is_empty() && self.home == node)
    }
}
