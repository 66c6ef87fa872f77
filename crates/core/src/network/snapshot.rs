//! The desired and observed state from which names, service addresses and forwarding entries are
//! derived.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use wharfie_compose::model::Service;

use super::Networks;
use crate::model::assignment::Assignments;
use crate::model::attachment::Attachment;
use crate::model::desired::Stack;
use crate::model::observed::{Health, State};
use crate::model::service_address::Vips;
use crate::support::copy_on_write::CopyOnWrite;
use crate::support::hash::Map;
use crate::{NodeId, NodeName};

/// A container on a node, running or not.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeContainer {
    /// Id.
    pub id: String,
    /// Name without the leading slash.
    pub name: String,
    /// Stack name. Empty if it belongs to none.
    pub stack: String,
    /// Service name. Empty if it belongs to none.
    pub service: String,
    /// Task number, from 1.
    pub number: u32,
    /// Revision of the service that it was created from.
    pub revision: String,
    /// Whether `run` created it. Then it receives no traffic for its service.
    pub oneoff: bool,
    /// State.
    pub state: State,
    /// Health.
    pub health: Health,
    /// Whether it is about to be stopped. Then it receives no new connections.
    pub dying: bool,
    /// Id of the container whose network namespace it shares.
    pub joined: String,
    /// Its networks, by their names on the Engine. A container that does not run yet has the
    /// addresses that it will get.
    pub networks: BTreeMap<String, Attachment>,
}

impl NodeContainer {
    /// Whether it receives traffic for its service.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let well = matches!(self.health, Health::None | Health::Healthy);
        self.state == State::Running && well && !self.dying
    }

    /// Whether a rollout has replaced it, and it gets requests only if its successor fails.
    pub(super) fn is_fallback(&self) -> bool {
        self.dying
            && self.state == State::Running
            && crate::model::names::before_previous(&self.name, &self.id).is_some()
    }

    /// Whether both containers are the same task of a service, on any nodes.
    fn is_same_task(&self, other: &Self) -> bool {
        let task = |c: &Self| (c.number, c.oneoff);
        task(self) == task(other) && self.service == other.service && self.stack == other.stack
    }
}

/// A node with the state that it reports.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Node {
    /// Id.
    pub id: NodeId,
    /// Name.
    pub name: NodeName,
    /// The zone from the label of the node, if it has one. `nearest` prefers tasks in the same
    /// zone.
    pub zone: String,
    /// The underlay address, to which other nodes send packets of containers.
    pub address: Option<IpAddr>,
    /// The inner address, if the node of the snapshot cannot reach that underlay address.
    pub inner: Option<IpAddr>,
    /// Its site. Empty in a cluster on one LAN.
    pub site: String,
    /// Whether it answers.
    pub live: bool,
    /// Whether it has been down for so long that a task which is still starting is more likely to answer than its own.
    pub is_long_silent: bool,
    /// Whether it has reported its state.
    pub heard: bool,
    /// Whether it is draining: its tasks are moving to other nodes.
    pub drained: bool,
    /// Its own addresses on networks, set on the bridges, by network.
    pub own: CopyOnWrite<BTreeMap<String, Attachment>>,
    /// Its containers.
    pub containers: CopyOnWrite<Vec<NodeContainer>>,
    /// The subnets of the networks that its Engine manages alone, with their names. Only known of the snapshot's own node.
    pub engine_subnets: Vec<(String, IpNet)>,
}

impl Node {
    /// The address to which the node of the snapshot sends the packets for this node's containers.
    #[must_use]
    pub fn overlay_address(&self) -> Option<IpAddr> {
        self.inner.or(self.address)
    }
}

/// Looks up the id of the node that a task is assigned to, in the assignments of these stacks.
pub fn assigned_nodes<'a>(
    stacks: impl Iterator<Item = (&'a str, &'a Assignments)>,
) -> impl Fn(&NodeContainer) -> Option<&'a NodeId> {
    let stacks: Map<&str, &Assignments> = stacks.collect();
    move |task| {
        let service = stacks.get(task.stack.as_str())?.get(&task.service)?;
        service.tasks.get(&task.number)
    }
}

/// Marks superseded copies of tasks as about to be stopped. A node that was away still runs tasks
/// that were started elsewhere in the meantime, until it learns of that. A copy is superseded if
/// the task is also ready on its assigned node, and a network that spans nodes connects the two.
/// `assigned` returns the id of the node that a task is assigned to.
pub fn mark_superseded<'a>(
    nodes: &mut [Node],
    networks: &Networks,
    assigned: impl Fn(&NodeContainer) -> Option<&'a NodeId>,
) {
    let mut superseded = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        for (number, task) in node.containers.iter().enumerate() {
            let is_task = !task.oneoff && !task.service.is_empty();
            let other = is_task.then_some(task).and_then(&assigned);
            let Some(other) = other.filter(|other| *other != node.id) else {
                continue;
            };
            let other = nodes.iter().find(|n| n.id == other && n.live);
            let mut there = other.into_iter().flat_map(|n| &n.containers);
            let shares_network = |c: &NodeContainer| {
                let mut both = c.networks.keys().filter(|n| networks.contains_key(*n));
                both.any(|n| task.networks.contains_key(n))
            };
            if there.any(|c| c.is_same_task(task) && c.is_ready() && shares_network(c)) {
                superseded.push((at, number));
            }
        }
    }
    for (at, number) in superseded {
        nodes[at].containers[number].dying = true;
    }
}

/// A network that exists only on this node. The store has no object for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Local {
    /// Its subnets.
    pub subnets: Vec<IpNet>,
    /// Whether it has no connection to the outside.
    pub internal: bool,
}

/// The state of the cluster as one node sees it.
#[derive(Debug, Clone, Copy)]
pub struct NetworkSnapshot<'a> {
    /// Id of this node.
    pub me: &'a NodeId,
    /// All nodes, including this one.
    pub nodes: &'a [Node],
    /// All stacks.
    pub stacks: &'a [&'a Stack],
    /// All networks that span nodes. A network that is not listed exists separately on each node,
    /// even if it has the same name.
    pub networks: &'a Networks,
    /// Networks that exist only on this node, by name, as far as they are known.
    pub local: &'a BTreeMap<String, Local>,
    /// Addresses of services.
    pub vips: &'a Vips,
    /// Services with HTTP routes, by stack and name. Every node reaches their tasks.
    pub routed: &'a BTreeSet<(String, String)>,
}

impl<'a> NetworkSnapshot<'a> {
    /// Addresses of running containers on live nodes. Networks of a single Engine use the same addresses on every node, so for them
    /// only this node's containers count.
    #[must_use]
    pub fn live_addresses(&self) -> BTreeSet<IpAddr> {
        let spanning: Map<&str, ()> = self.networks.keys().map(|n| (n.as_str(), ())).collect();
        let mut live = Vec::new();
        for node in self.nodes.iter().filter(|n| n.live) {
            let is_me = node.id == self.me;
            let running = node.containers.iter().filter(|c| c.state == State::Running);
            let attachments = running
                .flat_map(|c| &c.networks)
                .filter(|(name, _)| is_me || spanning.contains_key(name.as_str()));
            live.extend(attachments.flat_map(|(_, at)| at.addresses()));
        }
        live.into_iter().collect()
    }

    /// The site of this node.
    pub(super) fn site(&self) -> &'a str {
        self.nodes
            .iter()
            .find(|node| node.id == self.me)
            .map_or("", |node| &node.site)
    }
}

/// Whether a task receives traffic for its service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TaskReadiness {
    /// It does.
    Ready,
    /// It is ready, but its node is draining. It is used only if there is no other.
    Draining,
    /// It was ready when its node last reported, but that node is silent now. It is used only if
    /// there is no other: the agent may be down while the task still runs.
    Silent,
    /// It runs, but is starting or unhealthy. Other containers and published ports reach it if there is no other.
    NotReady,
    /// It is about to be stopped.
    Stopping,
    /// It does not run, or it was not ready when its node, which is silent now, last reported.
    NotRunning,
}

/// A task on a network.
#[derive(Debug, Clone, Copy)]
pub(super) struct Member<'a> {
    pub(super) node: &'a Node,
    /// Index of the node in the snapshot.
    pub(super) number: u32,
    pub(super) container: &'a NodeContainer,
    pub(super) at: &'a Attachment,
}

impl Member<'_> {
    pub(super) fn readiness(&self) -> TaskReadiness {
        let runs = self.container.state == State::Running;
        if !runs || self.at.addresses().next().is_none() {
            return TaskReadiness::NotRunning;
        }
        if self.container.is_ready() {
            if !self.node.live {
                TaskReadiness::Silent
            } else if self.node.drained {
                TaskReadiness::Draining
            } else {
                TaskReadiness::Ready
            }
        } else if !self.node.live {
            TaskReadiness::NotRunning
        } else if self.container.dying {
            TaskReadiness::Stopping
        } else {
            TaskReadiness::NotReady
        }
    }
}

/// A service on a network.
#[derive(Debug, Clone, Default)]
pub(super) struct ServiceMembers<'a> {
    /// Its definition in the compose file, if there is one.
    pub(super) definition: Option<&'a Service>,
    /// Its aliases on the network.
    pub(super) aliases: &'a [String],
    /// Its tasks, ordered by number.
    pub(super) tasks: Vec<Member<'a>>,
}

impl<'a> ServiceMembers<'a> {
    /// Returns the tasks that receive traffic for the service. Tasks on draining nodes are used if
    /// there are no others, then those on silent nodes, and then those that merely run: a health check may
    /// depend on a peer that is not healthy yet either.
    pub(super) fn ready(&self) -> Vec<&Member<'a>> {
        let rank = |member: &Member| match member.readiness() {
            TaskReadiness::Ready => Some(0),
            TaskReadiness::Draining => Some(1),
            TaskReadiness::Silent if !member.node.is_long_silent => Some(2),
            TaskReadiness::NotReady => Some(3),
            TaskReadiness::Silent => Some(4),
            TaskReadiness::Stopping | TaskReadiness::NotRunning => None,
        };
        let best = self.tasks.iter().filter_map(rank).min();
        let tasks = self
            .tasks
            .iter()
            .filter(|member| best.is_some() && rank(member) == best);
        tasks.collect()
    }

    /// Those of the [ready](Self::ready) tasks that get the connections from a site: its own, if it has any.
    pub(super) fn ready_near(&self, site: &str) -> Vec<&Member<'a>> {
        let mut ready = self.ready();
        crate::cluster::site::prefer(site, &mut ready, |task| task.node.site.as_str());
        ready
    }
}

/// Names of a stack and of a service.
pub(super) type ServiceName<'a> = (&'a str, &'a str);

/// The containers on a network.
#[derive(Debug, Clone, Default)]
pub(super) struct NetworkMembers<'a> {
    /// Services with their tasks.
    pub(super) services: Map<ServiceName<'a>, ServiceMembers<'a>>,
    /// Containers that belong to no service, and those that receive no traffic for it.
    pub(super) others: Vec<Member<'a>>,
}

/// Services and containers by network.
pub(super) struct Index<'a> {
    pub(super) networks: Map<&'a str, NetworkMembers<'a>>,
}

/// Whether this is one of the Engine's predefined networks, on which containers have no DNS names.
fn is_predefined(network: &str) -> bool {
    matches!(network, "" | "bridge" | "host" | "none")
}

impl<'a> Index<'a> {
    pub(super) fn of(snapshot: &NetworkSnapshot<'a>) -> Self {
        Self::build(snapshot, |network| !is_predefined(network))
    }

    /// Like [`Self::of`], but other networks than these and those of this node's containers have no members.
    pub(super) fn of_node(
        snapshot: &NetworkSnapshot<'a>,
        names: impl Iterator<Item = &'a str>,
    ) -> Self {
        let me = snapshot.nodes.iter().filter(|n| n.id == snapshot.me);
        let used = me
            .flat_map(|n| &n.containers)
            .flat_map(|c| c.networks.keys());
        let used = used.map(String::as_str).filter(|name| !is_predefined(name));
        let mut index = Self::of_networks(snapshot, names.chain(used));
        for name in snapshot.networks.keys() {
            index.networks.entry(name).or_default();
        }
        index
    }

    /// The index of some networks that span nodes.
    pub(super) fn of_networks(
        snapshot: &NetworkSnapshot<'a>,
        names: impl Iterator<Item = &'a str>,
    ) -> Self {
        let names: Map<&str, ()> = names.map(|name| (name, ())).collect();
        Self::build(snapshot, |network| names.contains_key(network))
    }

    fn build(snapshot: &NetworkSnapshot<'a>, is_wanted: impl Fn(&str) -> bool) -> Self {
        let mut networks: Map<&str, NetworkMembers> = Map::default();
        let spanning: Map<&str, ()> = snapshot.networks.keys().map(|n| (n.as_str(), ())).collect();
        let known = snapshot.networks.keys().chain(snapshot.local.keys());
        for name in known.filter(|name| is_wanted(name)) {
            networks.insert(name, NetworkMembers::default());
        }
        for stack in snapshot.stacks {
            for name in &stack.active {
                let Some(service) = stack.project.any_service(name) else {
                    continue;
                };
                for (key, attachment) in &service.networks {
                    let network = stack.project.networks.get(key).map_or("", |n| &n.name);
                    if !is_wanted(network) {
                        continue;
                    }
                    let tasks = ServiceMembers {
                        definition: Some(service),
                        aliases: attachment.as_ref().map_or(&[], |a| &a.aliases),
                        tasks: Vec::new(),
                    };
                    let members = networks.entry(network).or_default();
                    members.services.insert((&stack.project.name, name), tasks);
                }
            }
        }
        for (number, node) in (0..).zip(snapshot.nodes) {
            let is_me = node.id == snapshot.me;
            for container in &node.containers {
                for (network, at) in &container.networks {
                    // A network of the same name on another node is a different network.
                    if !is_wanted(network) || !(is_me || spanning.contains_key(network.as_str())) {
                        continue;
                    }
                    let member = Member {
                        node,
                        number,
                        container,
                        at,
                    };
                    let members = networks.entry(network).or_default();
                    if container.service.is_empty() || container.oneoff {
                        members.others.push(member);
                    } else {
                        let name = (container.stack.as_str(), container.service.as_str());
                        members.services.entry(name).or_default().tasks.push(member);
                    }
                }
            }
        }
        for members in networks.values_mut() {
            for service in members.services.values_mut() {
                let order = |m: &Member<'a>| (m.container.number, m.container.id.as_str());
                service.tasks.sort_by(|a, b| order(a).cmp(&order(b)));
            }
        }
        Self { networks }
    }

    /// Returns a service on a network.
    pub(super) fn service<'s>(
        &'s self,
        network: &str,
        stack: &'s str,
        service: &'s str,
    ) -> Option<&'s ServiceMembers<'s>> {
        let members: &'s NetworkMembers<'s> = self.networks.get(network)?;
        members.services.get(&(stack, service))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Network;
    use super::*;

    #[test]
    fn superseded_copies_are_marked() {
        let task = |number, state| NodeContainer {
            stack: "shop".to_owned(),
            service: "web".to_owned(),
            number,
            state,
            networks: [("shop_front".to_owned(), Attachment::default())].into(),
            ..NodeContainer::default()
        };
        let spans: Networks = [("shop_front".to_owned(), Network::default())].into();
        let node = |id: &str, containers: Vec<_>| Node {
            id: id.into(),
            live: true,
            containers: containers.into(),
            ..Node::default()
        };
        // Task 1 moved from a to b while a was away. Task 2 is still on its way there.
        let tasks = |second| vec![task(1, State::Running), task(2, second)];
        let mut nodes = [
            node("a", tasks(State::Running)),
            node("b", tasks(State::Created)),
        ];
        let dying = |nodes: &[Node]| -> Vec<(NodeId, u32)> {
            let each = nodes
                .iter()
                .flat_map(|n| n.containers.iter().map(|c| (&n.id, c)));
            let dying = each.filter(|(_, c)| c.dying);
            dying.map(|(id, c)| (id.clone(), c.number)).collect()
        };
        mark_superseded(&mut nodes, &spans, |_| None);
        assert_eq!(dying(&nodes), []);
        nodes[1].live = false;
        mark_superseded(&mut nodes, &spans, |_| Some(NodeId::leak("b")));
        assert_eq!(dying(&nodes), [], "the assigned node is down");
        nodes[1].live = true;
        mark_superseded(&mut nodes, &Networks::new(), |_| Some(NodeId::leak("b")));
        assert_eq!(dying(&nodes), [], "the network does not span nodes");
        mark_superseded(&mut nodes, &spans, |_| Some(NodeId::leak("b")));
        assert_eq!(dying(&nodes), [("a".into(), 1)]);
    }
}
