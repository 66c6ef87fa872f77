//! The cluster as one node sees it at one moment: the desired stacks, where their tasks are assigned, and what
//! each node reports. A decision reads one snapshot, so its parts cannot disagree about the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use wharfie_time::Millis;

use crate::cluster::presence::{
    Availability, Describe, Liveness, Member, Partition, Presence, Times,
};
use crate::model::assignment::{Assignment, Assignments, Reported, Tasks};
use crate::model::desired::{Stack, task};
use crate::model::observed::{Container, Health, State};
use crate::model::report::{AnonymousVolumes, Report, ReportedContainer};
use crate::model::rollout_state::Rollout;
use crate::model::traffic::Traffic;
use crate::model::{deploy_defaults, extension, pod, services};
use crate::stack::rollout::{ObservedTask, judged_rollout};
use crate::stack::schedule::{self, Cluster, Port, Readiness};
use crate::{NodeId, NodeName};

/// A stack as the store has it.
#[derive(Debug, Clone, Default)]
pub struct StackEntry {
    /// Its desired state.
    pub stack: Arc<Stack>,
    /// The nodes of its tasks.
    pub assignments: Arc<Assignments>,
}

impl StackEntry {
    /// The latest rollout of a service, or of the one that owns its pods.
    #[must_use]
    pub fn rollout(&self, service: &str) -> Option<&Rollout> {
        let owner = pod::owner(&self.stack.project, service);
        self.assignments.get(owner)?.rollout.as_ref()
    }

    /// The ports of a task that routes lead to, as far as the defaults of its version say.
    #[must_use]
    pub fn routed_ports(&self, container: &ReportedContainer) -> Vec<u16> {
        let name = &container.service;
        let mut others = self
            .rollout(name)
            .into_iter()
            .flat_map(|r| r.other_definitions(name));
        let own = others.find(|(revision, _)| *revision == container.revision);
        match own
            .map(|(_, service)| service)
            .or(self.stack.project.any_service(name))
        {
            Some(service) if container.is_task() => {
                deploy_defaults::routed_ports(service, container.tcp_ports())
            }
            _ => Vec::new(),
        }
    }

    /// Whether a running container is ready only once it has opened the port of its route. A health check takes the place of
    /// that, except in a rollout that changes the port: the check may not know of the new one.
    #[must_use]
    pub fn awaits_port(&self, container: &ReportedContainer) -> bool {
        let has_new_port = || {
            let service = self.stack.project.any_service(&container.service);
            let found = self.rollout(&container.service).zip(service);
            found.is_some_and(|(r, service)| {
                r.revision == container.revision && r.changes_port(service)
            })
        };
        (container.health == Health::None || container.health == Health::Healthy && has_new_port())
            && !self.routed_ports(container).is_empty()
    }

    /// Number of desired tasks of a service. A global service has as many as nodes.
    #[must_use]
    pub fn replicas(&self, service: &str) -> u32 {
        let assigned = self.assignments.get(service).map_or(0, |a| a.tasks.len());
        let assigned = assigned.try_into().unwrap_or(u32::MAX);
        self.stack.count(service).max(assigned)
    }
}

/// A node in a [`ClusterSnapshot`].
#[derive(Debug, Clone)]
pub struct NodeSnapshot {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Whether it is the node that took the snapshot.
    pub me: bool,
    /// Whether it answers, or is only suspected to be down.
    pub reachable: bool,
    /// Whether it came back a moment ago. Its report may be from before it was away.
    pub is_back: bool,
    /// Whether it is suspected to be down.
    pub is_suspected: bool,
    /// Whether it was drained. While it is down, its readiness does not say so.
    pub is_drained: bool,
    /// By how many milliseconds its clock is ahead.
    pub skew: Millis,
    /// Its last report.
    pub report: Option<Arc<Report>>,
}

impl NodeSnapshot {
    /// Its tasks and one-off containers of a stack.
    pub fn containers<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a ReportedContainer> {
        let all = self.report.iter().flat_map(|r| &r.containers);
        all.filter(move |c| c.project == stack && (c.oneoff || c.is_task()))
    }

    /// Whether its report lists its containers. That of a starting agent does not, until the Engine has answered.
    pub(crate) fn has_reported(&self) -> bool {
        self.report.as_ref().is_some_and(|r| !r.engine.is_empty())
    }

    /// Whether containers can be started and stopped on it.
    pub(crate) fn has_engine(&self) -> bool {
        let works = |r: &Arc<Report>| r.engine_away.is_none();
        self.reachable && self.report.as_ref().is_some_and(works)
    }
}

/// The stored state that decisions use, in addition to the nodes' reports.
#[derive(Debug, Clone, Default)]
pub struct StoredState {
    /// All desired stacks, by name.
    pub stacks: Arc<BTreeMap<String, StackEntry>>,
    /// Ids of nodes by the names of the local volumes that they have.
    pub volumes: BTreeMap<String, NodeId>,
    /// When stacks were removed, by name. Earlier reports no longer count for them, since their containers are being
    /// removed.
    pub removed: BTreeMap<String, Millis>,
}

/// The cluster as one node sees it.
#[derive(Debug, Clone)]
pub struct ClusterSnapshot {
    /// All nodes, in the same order as `places`.
    pub nodes: Vec<NodeSnapshot>,
    /// The nodes as placement reads them.
    pub places: Vec<schedule::Node>,
    /// What the store has.
    pub stored: StoredState,
    /// Which part of the cluster answers this node.
    pub partition: Partition,
    /// Ids of the nodes that can coordinate stacks.
    pub coordinators: Vec<NodeId>,
    /// Whether this node was removed from its cluster.
    pub expelled: bool,
    /// When decisions may change without any event, because a grace period ends.
    pub wake: Option<Millis>,
    /// Whether another node came back a moment ago. Its last report may be from before it was away, and it may know
    /// changes that this node does not.
    pub unsettled: bool,
}

/// Assignments of tasks, and the ties of volumes that go with them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Placement {
    /// The nodes of all tasks of the stack.
    pub assignments: Assignments,
    /// Local volumes that belong to a node from now on: name, id of the node.
    pub volumes: BTreeMap<String, NodeId>,
}

impl ClusterSnapshot {
    /// Takes a snapshot. `presence` remembers the other nodes from one snapshot to the next.
    pub fn take(
        presence: &mut Presence,
        members: &[Member<'_>],
        times: &Times,
        stored: StoredState,
        describe: &Describe<'_>,
    ) -> Self {
        let Availability {
            partition,
            readiness,
            silences,
            visibility,
            wake,
            unsettled,
        } = presence.availability(members, times, describe);
        let coordinators = crate::cluster::presence::coordinators(members);
        let coordinators = coordinators.into_iter().cloned().collect();
        let places = members.iter().zip(readiness).zip(silences).zip(visibility);
        let places = places.map(
            |(((member, readiness), silence), visibility)| schedule::Node {
                silence,
                visibility,
                ..place(member, readiness, &stored)
            },
        );
        let places: Vec<_> = places.collect();
        let next_move = next_move(&places, &stored).map(|delay| times.now + delay);
        let wake = wake.into_iter().chain(next_move).min();
        Self {
            places,
            nodes: members.iter().map(|m| node(m, times.now)).collect(),
            stored,
            partition,
            coordinators,
            expelled: false,
            wake,
            unsettled,
        }
    }

    /// Id of the node that took the snapshot.
    #[must_use]
    pub fn me(&self) -> &NodeId {
        let me = self.nodes.iter().find(|n| n.me);
        me.map_or(const { &NodeId::NONE }, |n| &n.id)
    }

    /// Whether there are no other nodes.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.nodes.len() < 2
    }

    /// Id of the node that coordinates a stack.
    #[must_use]
    pub fn coordinator(&self, stack: &str) -> Option<&NodeId> {
        schedule::coordinator(stack, self.coordinators.iter())
    }

    /// Whether a node may run tasks again soon but has not reported what it runs.
    #[must_use]
    pub fn is_silent(&self, node: &NodeId) -> bool {
        let mut nodes = self.nodes.iter().filter(|n| n.id == node);
        nodes.any(|n| n.reachable && !n.has_reported())
    }

    /// Whether this node's agent has yet to list its containers. Without them, no node of a cluster can tell which tasks stay.
    #[must_use]
    pub fn awaits_own_report(&self) -> bool {
        let is_away = |n: &NodeSnapshot| n.report.iter().any(|r| r.engine_away.is_some());
        let mut nodes = self.nodes.iter();
        !self.is_alone() && nodes.any(|n| n.me && !n.has_reported() && !is_away(n))
    }

    /// The nodes with the load of all stacks.
    #[must_use]
    pub fn cluster(&self) -> Cluster<'_> {
        let mut cluster = Cluster::new(&self.places, &self.stored.volumes);
        for entry in self.stored.stacks.values() {
            cluster.add(&entry.stack, &tasks(&entry.assignments));
            cluster.anchor(&entry.stack.project.name, &entry.assignments);
        }
        // A drained node may have fallen silent in a handover, after its tasks wrote their files as they stopped.
        let holders = self.nodes.iter().filter(|n| n.has_engine() || n.is_drained);
        for node in holders {
            cluster.hold_anonymous(&node.id, node.report.iter().flat_map(|r| &r.containers));
        }
        cluster
    }

    /// Where the tasks of a stack run, according to the nodes' reports.
    #[must_use]
    pub fn running(&self, stack: &str) -> Tasks {
        let mut running = self.running_by_stack(|name| name == stack);
        running.remove(stack).unwrap_or_default()
    }

    /// The same for several stacks, in one pass over the reports.
    pub fn running_by_stack(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, Tasks> {
        let mut running: BTreeMap<String, Tasks> = BTreeMap::new();
        for node in &self.nodes {
            let Some(report) = &node.report else { continue };
            let containers = report.containers.iter().filter(|c| is_wanted(&c.project));
            for c in containers.filter(|c| c.is_task() && c.is_running()) {
                let removed = self.stored.removed.get(&c.project).copied();
                if node.me || report.time.saturating_sub(node.skew) > removed.unwrap_or(Millis::MIN)
                {
                    let stack = running.entry(c.project.clone()).or_default();
                    let service = stack.entry(c.service.clone()).or_default();
                    service.entry(c.number).or_insert_with(|| node.id.clone());
                }
            }
        }
        running
    }

    /// Containers of a stack on the other nodes.
    #[must_use]
    pub fn containers_elsewhere(&self, stack: &str) -> Vec<Container> {
        let others = self.reported(stack).into_iter();
        others.map(|r| r.to_container()).collect()
    }

    pub(crate) fn reported<'a>(&'a self, stack: &'a str) -> Vec<Reported<'a>> {
        let others = self.nodes.iter().filter(|n| !n.me);
        let each = others.flat_map(|node| {
            let live = node.has_engine();
            node.containers(stack).map(move |container| Reported {
                node: &node.id,
                name: &node.name,
                live,
                container,
            })
        });
        each.collect()
    }

    /// Whether every service of a stack would still wait for a silent node that has all of its tasks.
    #[must_use]
    pub fn awaits(&self, stack: &Stack, node: &NodeId) -> bool {
        let place = self.places.iter().find(|p| p.id == node);
        place.is_some_and(|place| move_delays(stack).all(|delay| place.is_awaited(delay)))
    }

    /// Closes all nodes but one for new tasks. `why` completes a sentence about each of them.
    pub fn close_others(&mut self, node: &NodeId, why: &str) {
        let others = self.places.iter_mut().filter(|p| p.id != node);
        for place in others.filter(|p| p.readiness == schedule::Readiness::Ready) {
            place.readiness = schedule::Readiness::Closed(why.to_owned());
        }
    }

    /// The snapshot from the point of view of another node. It is only valid for decisions about that node's tasks.
    #[must_use]
    pub fn seen_from(&self, node: &NodeId) -> Self {
        let mut snapshot = self.clone();
        snapshot.nodes.iter_mut().for_each(|n| n.me = n.id == node);
        snapshot
    }

    /// Observes the tasks of a service and of its sidecars on the nodes that they are assigned to.
    #[must_use]
    pub fn observe_tasks(
        &self,
        stack: &Stack,
        service: &str,
        tasks: &BTreeMap<u32, NodeId>,
    ) -> BTreeMap<u32, ObservedTask> {
        let project = &stack.project;
        let mut all = self.observe_service(stack, service, tasks);
        let revision = |name: &str| {
            let definition = project.any_service(name);
            definition.map(|d| services::revision(project, d))
        };
        let goal = revision(service);
        let sidecars = pod::sidecars(project, service);
        for (sidecar, _) in sidecars.filter(|(s, _)| stack.active.contains(*s)) {
            let desired = revision(sidecar).unwrap_or_default();
            for (number, other) in self.observe_service(stack, sidecar, tasks) {
                // A task that was not updated yet has the former sidecars.
                let updated = |seen: &&mut ObservedTask| goal.as_ref() == Some(&seen.revision);
                if let Some(seen) = all.get_mut(&number).filter(updated) {
                    *seen = std::mem::take(seen).with(&other, &desired);
                }
            }
        }
        all
    }

    /// The requests of a service during its rollout, at the proxies of all nodes that answer.
    #[must_use]
    pub fn observe_traffic(&self, stack: &str, service: &str, assignment: &Assignment) -> Traffic {
        let key = format!("{stack}/{service}");
        let rollout = judged_rollout(assignment);
        let nodes = self.nodes.iter().filter(|node| node.reachable);
        let reports = nodes.filter_map(|node| node.report.as_ref()?.traffic.get(&key));
        reports
            .filter(|report| Some(&report.rollout) == rollout.as_ref())
            .fold(Traffic::default(), |sum, report| sum.with(report.traffic))
    }

    fn observe_service(
        &self,
        Stack {
            project, adopted, ..
        }: &Stack,
        service: &str,
        tasks: &BTreeMap<u32, NodeId>,
    ) -> BTreeMap<u32, ObservedTask> {
        let stack = &project.name;
        let used: BTreeSet<&NodeId> = tasks.values().collect();
        let nodes = self.nodes.iter().filter(|n| used.contains(&n.id));
        let nodes: BTreeMap<&NodeId, &NodeSnapshot> = nodes.map(|n| (&n.id, n)).collect();
        let mut containers = BTreeMap::new();
        let mut previous = BTreeMap::new();
        let mut running: BTreeMap<_, usize> = BTreeMap::new();
        for (id, node) in &nodes {
            for c in node
                .containers(stack)
                .filter(|c| c.service == service && !c.oneoff)
            {
                if c.is_previous() {
                    let state = previous.entry((*id, c.number)).or_insert(c.state);
                    if c.state == State::Running {
                        *state = c.state;
                    }
                    continue;
                }
                // While a new container replaces the old one there are two.
                let known = containers.entry((*id, c.number)).or_insert(c);
                if c.state == State::Running || known.state != State::Running {
                    *known = c;
                }
                *running.entry((*id, c.number)).or_default() +=
                    usize::from(c.state == State::Running);
            }
        }
        let each = tasks.iter().map(|(number, id)| {
            let Some(node) = nodes.get(id) else {
                return (*number, ObservedTask::default());
            };
            let container = containers.get(&(id, *number));
            let troubles = node.report.as_ref().and_then(|r| r.troubles.get(stack));
            let key = task(service, *number);
            let trouble = troubles.into_iter().flatten().find(|t| t.task == key);
            let mut seen = ObservedTask {
                reachable: node.has_engine(),
                previous: previous.get(&(id, *number)).copied(),
                trouble: trouble.filter(|t| t.failed).map(|t| t.reason.clone()),
                ..ObservedTask::default()
            };
            if let Some(c) = container {
                seen.revision
                    .clone_from(adopted.0.get(&c.id).unwrap_or(&c.revision));
                seen.running = c.state == State::Running;
                // An update ends with the old container. The next step would interrupt its stop.
                let is_replacing = running[&(id, *number)] > 1;
                seen.health = match c.health {
                    Health::None | Health::Healthy if is_replacing || c.is_port_closed => {
                        Health::Starting
                    }
                    health => health,
                };
                seen.exit_code = c.exit_code;
                seen.is_port_closed = c.is_port_closed;
                seen.has_written = c.anonymous == Some(AnonymousVolumes::Written);
            }
            (*number, seen)
        });
        each.collect()
    }
}

/// The tasks of assignments.
#[must_use]
pub fn tasks(assignments: &Assignments) -> Tasks {
    let each = assignments.iter();
    each.map(|(service, a)| (service.clone(), a.tasks.clone()))
        .collect()
}

/// The `x-wharfie.move-after` of each service of a stack.
fn move_delays(stack: &Stack) -> impl Iterator<Item = Millis> {
    let services = stack.active.iter();
    let services = services.filter_map(|name| stack.project.any_service(name));
    services.map(|service| extension::move_after(&stack.project, service))
}

/// The time until a service may stop waiting for a silent node.
fn next_move(places: &[schedule::Node], stored: &StoredState) -> Option<Millis> {
    let silences = places.iter().filter_map(|place| place.silence);
    let left = silences.flat_map(|silence| {
        let delays = stored.stacks.values().flat_map(|e| move_delays(&e.stack));
        // Runs of jobs wait for the default time.
        let delays = delays.chain([extension::DEFAULT_MOVE_AFTER_MS]);
        delays.map(move |delay| delay - silence)
    });
    left.filter(|left| *left > 0).min()
}

fn node(member: &Member<'_>, now: Millis) -> NodeSnapshot {
    NodeSnapshot {
        id: member.id.to_owned(),
        name: member.name.to_owned(),
        me: member.me,
        reachable: member.may_answer(),
        is_back: member.is_back(now),
        is_suspected: !member.me && member.liveness == Liveness::Suspect,
        is_drained: member.drained,
        skew: member.skew.unwrap_or(0),
        report: member.report.cloned(),
    }
}

/// A node as placement reads it.
fn place(member: &Member<'_>, readiness: Readiness, stored: &StoredState) -> schedule::Node {
    let mut place = schedule::Node {
        id: member.id.to_owned(),
        name: member.name.to_owned(),
        labels: member.labels.clone(),
        readiness,
        is_unreported: member.report.is_none_or(|report| report.engine.is_empty()),
        ..schedule::Node::default()
    };
    let Some(report) = member.report else {
        return place;
    };
    let is_task = |c: &&ReportedContainer| c.is_task() && stored.stacks.contains_key(&c.project);
    let with_ports = report.containers.iter().filter(|c| !c.ports.is_empty());
    let others = with_ports.filter(|c| !is_task(c));
    let ports = others.filter(|c| c.is_running()).flat_map(|c| &c.ports);
    let ports = ports.filter_map(|p| Some(Port::new(&p.ip, p.public?, &p.protocol)));
    place.ports = ports.collect();
    if !report.site.name.is_empty() {
        let site = place
            .labels
            .entry(crate::cluster::site::SITE_LABEL.to_owned());
        site.or_insert_with(|| report.site.name.clone());
    }
    place.engine_labels.clone_from(&report.engine_labels);
    place.os.clone_from(&report.os);
    place.arch.clone_from(&report.arch);
    place.cpus = u64::from(report.cpus) * 1_000;
    place.memory = report.memory;
    place.generic.clone_from(&report.generic);
    place.volumes.clone_from(&report.volumes);
    place.empty_paths.clone_from(&report.empty_paths);
    let addresses = report.found_at.iter().chain(&report.underlay);
    place.addresses = addresses.copied().collect();
    place.images = report.images.iter().flat_map(|i| i.tags.clone()).collect();
    place
}
