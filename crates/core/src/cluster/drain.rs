//! Where the tasks of a node would go if it were drained or lost, and when they have left it.

use std::collections::{BTreeMap, BTreeSet};

use crate::NodeId;
use crate::cluster::presence::{self, Partition};
use crate::cluster::snapshot::{ClusterSnapshot, StackEntry, tasks};
use crate::model::desired::{Stack, task};
use crate::model::observed::TaskName;
use crate::model::shared_volume::solely_written;
use crate::stack::schedule::{self, Decision, Readiness, Visibility};

/// Stacks that see the same nodes as ready, and so can share one [`schedule::Cluster`].
struct Group {
    /// In the order of the snapshot's nodes.
    readiness: Vec<Readiness>,
    stacks: Vec<(String, StackEntry)>,
}

/// How a node goes away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// It hands its tasks over.
    Drained,
    /// It falls silent for good.
    Lost,
}

/// Whether the other nodes that answer would be a majority without this one.
#[must_use]
pub fn leaves_majority(snapshot: &ClusterSnapshot, node: &NodeId) -> bool {
    let counted = snapshot.possible_hosts();
    let each = counted.map(|(n, place)| (&n.id, &place.labels, n.reachable && n.id != node));
    presence::partition(each) == Partition::Majority
}

/// The decisions about the tasks of a node if it went away, by stack. `confine` closes the nodes of a snapshot that a
/// stack cannot use.
pub fn plan(
    mut snapshot: ClusterSnapshot,
    node: &NodeId,
    absence: Absence,
    confine: impl Fn(&mut ClusterSnapshot, &Stack),
) -> BTreeMap<String, Vec<Decision>> {
    if absence == Absence::Lost {
        for lost in snapshot.nodes.iter_mut().filter(|n| n.id == node) {
            lost.reachable = false;
        }
    }
    let answering = snapshot.possible_hosts().filter(|(n, _)| n.reachable);
    let unseen = if 2 * answering.count() < snapshot.possible_hosts().count() {
        Visibility::Partitioned
    } else {
        Visibility::Unknown
    };
    let mut running = snapshot.running_by_stack(|_| true);
    let mut planned = BTreeMap::new();
    for group in group_stacks(&mut snapshot, node, confine) {
        set_readiness(&mut snapshot, &group.readiness);
        for place in snapshot.places.iter_mut().filter(|place| place.id == node) {
            if absence == Absence::Lost {
                place.readiness = Readiness::Gone("is lost".to_owned());
                place.visibility = unseen;
                place.silence = None;
            } else {
                place.readiness = Readiness::Drained;
            }
        }
        let mut cluster = snapshot.cluster();
        if snapshot
            .nodes
            .iter()
            .any(|n| n.id == node && n.has_engine())
        {
            // The node hands such tasks over with their volumes.
            cluster.ignore_anonymous_volumes();
        }
        for (name, entry) in group.stacks {
            let current = tasks(&entry.assignments);
            let running = running.remove(&name).unwrap_or_default();
            let mut decisions =
                schedule::explain(&entry.stack, &current, &running, &cluster).decisions;
            decisions.retain(|d| {
                let assigned = current.get(&d.service).and_then(|slots| slots.get(&d.slot));
                assigned.is_some_and(|id| id == node)
            });
            planned.insert(name, decisions);
        }
    }
    planned
}

/// Groups the stacks that have tasks on a node. There are few groups: most stacks may use all nodes, and the others only
/// their home.
fn group_stacks(
    snapshot: &mut ClusterSnapshot,
    node: &NodeId,
    confine: impl Fn(&mut ClusterSnapshot, &Stack),
) -> Vec<Group> {
    let unconfined = readiness_of(snapshot);
    let mut groups: Vec<Group> = Vec::new();
    for (name, entry) in BTreeMap::clone(&snapshot.stored.stacks) {
        let mut assigned = entry.assignments.values().flat_map(|a| a.tasks.values());
        if !assigned.any(|id| id == node) {
            continue;
        }
        confine(snapshot, &entry.stack);
        let readiness = readiness_of(snapshot);
        set_readiness(snapshot, &unconfined);
        match groups.iter_mut().find(|g| g.readiness == readiness) {
            Some(group) => group.stacks.push((name, entry)),
            None => groups.push(Group {
                readiness,
                stacks: vec![(name, entry)],
            }),
        }
    }
    groups
}

fn readiness_of(snapshot: &ClusterSnapshot) -> Vec<Readiness> {
    let places = snapshot.places.iter();
    places.map(|place| place.readiness.clone()).collect()
}

fn set_readiness(snapshot: &mut ClusterSnapshot, readiness: &[Readiness]) {
    for (place, readiness) in snapshot.places.iter_mut().zip(readiness) {
        place.readiness.clone_from(readiness);
    }
}

fn describe(stack: &str, service: &str, number: u32) -> String {
    format!("{} of stack {stack}", task(service, number))
}

/// The tasks of a node that is about to be removed.
#[derive(Debug, Clone)]
pub struct Departure {
    node: NodeId,
    /// The tasks that ran there at the beginning: stack, service and number.
    tasks: Vec<(String, String, u32)>,
    /// The tasks that have to leave. A plan may omit them for a while, as it does when a node falls silent.
    expected: BTreeSet<TaskName>,
}

impl Departure {
    /// Notes the tasks that the node with this id runs.
    #[must_use]
    pub fn of(snapshot: &ClusterSnapshot, node: &NodeId) -> Self {
        let reports = snapshot
            .nodes
            .iter()
            .filter(|n| n.id == node)
            .flat_map(|n| &n.report);
        let containers = reports.flat_map(|report| &report.containers);
        let running = containers.filter(|c| c.is_task() && c.is_running());
        Self {
            node: node.to_owned(),
            tasks: running
                .map(|c| (c.project.clone(), c.service.clone(), c.number))
                .collect(),
            expected: BTreeSet::new(),
        }
    }

    /// Notes tasks that have to leave the node.
    pub fn expect_moves(&mut self, tasks: impl IntoIterator<Item = TaskName>) {
        self.expected.extend(tasks);
    }

    fn visibility(&self, snapshot: &ClusterSnapshot) -> Option<Visibility> {
        let place = snapshot.places.iter().find(|place| place.id == self.node);
        place.map(|place| place.visibility)
    }

    /// Whether the node's agent and its Engine answer.
    #[must_use]
    pub fn is_observed(&self, snapshot: &ClusterSnapshot) -> bool {
        self.visibility(snapshot) == Some(Visibility::Reported)
    }

    /// Names a task that has yet to leave the node, or that has left and still has a container there or none on its next
    /// node. The next node may need an image or a secret that only this one has.
    #[must_use]
    pub fn unfinished_move(&self, snapshot: &ClusterSnapshot) -> Option<String> {
        let stays = |name: &&TaskName| {
            let entry = snapshot.stored.stacks.get(&name.stack);
            entry.is_some_and(|entry| name.node_in(&entry.assignments) == Some(&self.node))
        };
        if let Some(name) = self.expected.iter().find(stays) {
            return Some(describe(&name.stack, &name.service, name.number));
        }
        let (stack, service, number) = self.tasks.iter().find(|(stack, service, number)| {
            let Some(entry) = snapshot
                .stored
                .stacks
                .get(stack)
                .filter(|e| e.stack.active.contains(service))
            else {
                return false;
            };
            let has_container = |id: &NodeId| {
                let nodes = snapshot.nodes.iter().filter(|node| node.id == *id);
                let mut containers = nodes.flat_map(|node| node.containers(stack));
                containers.any(|c| c.is_task() && c.service == *service && c.number == *number)
            };
            let is_halted = entry.stack.halted.contains(&task(service, *number));
            match entry
                .assignments
                .get(service)
                .and_then(|a| a.tasks.get(number))
            {
                Some(next) if *next == self.node => false,
                Some(next) if !is_halted && !has_container(next) => true,
                _ => has_container(&self.node),
            }
        })?;
        Some(describe(stack, service, *number))
    }

    /// The stack and the name of a service that is the only writer of a shared volume, and may still run on the node. After the
    /// removal, nothing keeps it from starting on another one.
    #[must_use]
    pub fn sole_writer(&self, snapshot: &ClusterSnapshot) -> Option<(String, String)> {
        let visibility = self
            .visibility(snapshot)
            .filter(|v| *v != Visibility::Stopped)?;
        let node = snapshot.nodes.iter().find(|node| node.id == self.node)?;
        snapshot.stored.stacks.iter().find_map(|(name, entry)| {
            let stack = &entry.stack;
            let may_run = |service: &&str| {
                let mut assigned = entry
                    .assignments
                    .get(*service)
                    .into_iter()
                    .flat_map(|a| a.tasks.values());
                visibility.is_in_doubt() && assigned.any(|id| *id == self.node)
                    || node
                        .containers(name)
                        .any(|c| c.is_task() && c.service == *service && c.is_running())
            };
            let mut writers = stack
                .active
                .iter()
                .map(String::as_str)
                .filter(|s| solely_written(&stack.project, s, stack.count(s)).is_some());
            Some((name.clone(), writers.find(may_run)?.to_owned()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wharfie_compose::model::Service;

    use super::*;
    use crate::State;
    use crate::cluster::presence::Partition;
    use crate::cluster::snapshot::{NodeSnapshot, StoredState};
    use crate::model::assignment::Assignment;
    use crate::model::report::{Report, ReportedContainer};
    use crate::stack::schedule::Verdict;

    const NODES: [&str; 3] = ["h1", "h2", "h3"];

    /// A stack with one task, which is assigned to a node.
    fn entry(name: &str, node: &str, spread: bool) -> StackEntry {
        let mut stack = Stack {
            active: ["web".to_owned()].into(),
            home: node.into(),
            spread,
            ..Stack::default()
        };
        stack.project.name = name.to_owned();
        let web = Service {
            name: "web".to_owned(),
            ..Service::default()
        };
        stack.project.services.insert("web".to_owned(), web);
        let assignment = Assignment {
            tasks: [(1, node.into())].into(),
            ..Assignment::default()
        };
        StackEntry {
            stack: Arc::new(stack),
            assignments: Arc::new([("web".to_owned(), assignment)].into()),
        }
    }

    /// The stacks are on the nodes in turn, and every second one has to stay on its node.
    fn snapshot(stacks: usize) -> ClusterSnapshot {
        let stacks = (0..stacks).map(|i| {
            let name = format!("s{i}");
            let entry = entry(&name, NODES[i % NODES.len()], i % 2 == 0);
            (name, entry)
        });
        let stacks: BTreeMap<String, StackEntry> = stacks.collect();
        let node = |id: &str| {
            let own = stacks.iter().filter(|(_, entry)| entry.stack.home == id);
            let containers = own.map(|(name, _)| ReportedContainer {
                project: name.clone(),
                service: "web".to_owned(),
                number: 1,
                state: State::Running,
                ..ReportedContainer::default()
            });
            let report = Report {
                time: 10,
                containers: containers.collect(),
                ..Report::default()
            };
            NodeSnapshot {
                id: id.into(),
                name: id.into(),
                me: id == "h1",
                reachable: true,
                is_back: false,
                is_suspected: false,
                is_drained: false,
                skew: 0,
                report: Some(Arc::new(report)),
            }
        };
        let place = |id: &str| schedule::Node {
            id: id.into(),
            name: id.into(),
            ..schedule::Node::default()
        };
        ClusterSnapshot {
            nodes: NODES.map(node).into(),
            places: NODES.map(place).into(),
            stored: StoredState {
                stacks: Arc::new(stacks),
                ..StoredState::default()
            },
            partition: Partition::Majority,
            coordinators: Vec::new(),
            expelled: false,
            wake: None,
            unsettled: false,
        }
    }

    fn confine(snapshot: &mut ClusterSnapshot, stack: &Stack) {
        if !stack.spread {
            snapshot.close_others(&stack.home, "does not have the stack's networks");
        }
    }

    #[test]
    fn the_number_of_clusters_does_not_grow_with_the_stacks() {
        let groups = group_stacks(&mut snapshot(600), &"h2".into(), confine);
        let sizes: Vec<usize> = groups.iter().map(|g| g.stacks.len()).collect();
        assert_eq!(sizes, [100, 100]);
    }

    #[test]
    fn tasks_move_unless_their_stack_is_confined() {
        let planned = plan(snapshot(12), &"h2".into(), Absence::Drained, confine);
        let moves = planned.iter().map(|(name, decisions)| {
            let is_moved = matches!(decisions[0].verdict, Verdict::Moved { .. });
            (name.as_str(), is_moved)
        });
        let expected = [("s1", false), ("s10", true), ("s4", true), ("s7", false)];
        assert_eq!(moves.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn running_tasks_are_those_of_the_snapshot() {
        let mut snapshot = snapshot(6);
        for (name, time) in [("s0", 20), ("s1", 20), ("s2", 5)] {
            snapshot.stored.removed.insert(name.to_owned(), time);
        }
        let mut running = snapshot.running_by_stack(|_| true);
        assert_eq!(running.len(), 5);
        for name in snapshot.stored.stacks.keys() {
            let own = running.remove(name).unwrap_or_default();
            assert_eq!(own, snapshot.running(name), "{name}");
        }
    }
}
