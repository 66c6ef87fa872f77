//! Keeps the only writer of a shared volume from starting while another node may have a container of it.
//!
//! Placement leaves such a task on a node that is lost. But that node may also be lost during a move, or the stack may have
//! been taken down meanwhile. So the node that is to start the task checks all others itself.

use crate::NodeId;
use crate::cluster::presence::{self, Partition};
use crate::cluster::snapshot::{ClusterSnapshot, NodeSnapshot};
use crate::model::desired::{Stack, task};
use crate::model::local_tasks::LocalTasks;
use crate::model::observed::State;
use crate::model::shared_volume::solely_written;
use crate::stack::schedule::{self, Decision, Verdict, Visibility, WaitCause};

/// The name of the shared volume of which a service is the only writer.
fn volume_of<'s>(stack: &'s Stack, service: &str) -> Option<&'s str> {
    solely_written(&stack.project, service, stack.count(service))
}

/// Whether a service of a stack is the only writer of a shared volume.
#[must_use]
pub fn is_used_in(stack: &Stack) -> bool {
    stack
        .active
        .iter()
        .any(|name| volume_of(stack, name).is_some())
}

/// The states of a node's containers of a service. One that does not run may be started at any moment.
fn states<'a>(
    node: &'a NodeSnapshot,
    stack: &'a Stack,
    service: &'a str,
) -> impl Iterator<Item = State> + 'a {
    let containers = node.containers(&stack.project.name);
    let tasks = containers.filter(move |c| c.is_task() && c.service == service);
    tasks.map(|c| c.state).filter(|state| *state != State::Dead)
}

impl ClusterSnapshot {
    /// All nodes but those that are confirmed to be down.
    pub(super) fn possible_hosts(&self) -> impl Iterator<Item = (&NodeSnapshot, &schedule::Node)> {
        let all = self.nodes.iter().zip(&self.places);
        all.filter(|(_, place)| place.visibility != Visibility::Stopped)
    }

    /// Whether this node has been in touch with a majority for long enough to know its assignments.
    fn knows_majority(&self) -> bool {
        let nodes = self.possible_hosts().map(|(node, place)| {
            let is_heard =
                node.reachable && node.report.is_some() && !node.is_back && !node.is_suspected;
            (&node.id, &place.labels, node.me || is_heard)
        });
        presence::partition(nodes) == Partition::Majority
    }

    /// Another node that may have a container of a service which node `host` is about to start.
    fn rival(
        &self,
        stack: &Stack,
        service: &str,
        host: &NodeId,
    ) -> Option<(&NodeSnapshot, &schedule::Node)> {
        let own = self.nodes.iter().filter(|node| node.id == host);
        let own = Vec::from_iter(own.flat_map(|node| states(node, stack, service)));
        if own
            .iter()
            .any(|state| matches!(state, State::Running | State::Paused))
        {
            return None;
        }
        // The other nodes wait for a container here, unless this node was confirmed to be down. A majority would know that.
        let is_awaited = !own.is_empty();
        let knows_majority = self.knows_majority();
        let mut others = self.possible_hosts().filter(|(node, _)| node.id != host);
        others.find(|(node, _)| {
            if states(node, stack, service).next().is_some() {
                true
            } else if !node.has_reported() {
                !(is_awaited && knows_majority)
            } else {
                let is_outdated = !node.has_engine() || node.is_suspected;
                is_outdated && !is_awaited && !knows_majority
            }
        })
    }

    /// Sets the local tasks aside that must not start yet.
    pub(crate) fn hold_sole_writers(&self, stack: &Stack, local: &mut LocalTasks) {
        let is_held = |service: &&String| {
            volume_of(stack, service).is_some() && self.rival(stack, service, self.me()).is_some()
        };
        for service in Vec::from_iter(local.here.keys().filter(is_held).cloned()) {
            let numbers = local.here.remove(&service).unwrap_or_default();
            local.aside.entry(service).or_default().extend(numbers);
        }
    }

    /// The name of another node with a container of a service that is the only writer of a shared volume. It is asked right
    /// before a start, since the task may have moved while its image was fetched.
    #[must_use]
    pub fn other_writer(&self, stack: &Stack, service: &str) -> Option<&str> {
        volume_of(stack, service)?;
        let mut others = self.possible_hosts().map(|(node, _)| node);
        let other = others.find(|node| !node.me && states(node, stack, service).next().is_some());
        other.map(|node| node.name.as_str())
    }

    /// Corrects the decisions about the tasks that their nodes do not start until a lost node is back.
    pub fn explain_sole_writers(&self, stack: &Stack, decisions: &mut [Decision]) {
        for decision in decisions {
            let service = &decision.service;
            let (Verdict::Stays { on }
            | Verdict::Chosen { on, .. }
            | Verdict::Moved { to: on, .. }) = &decision.verdict
            else {
                continue;
            };
            if let Some(volume) = volume_of(stack, service)
                && !stack.halted.contains(&task(service, decision.slot))
                && let Some((node, place)) = self.rival(stack, service, on)
                && (!node.reachable || node.report.is_some() && !node.has_engine())
            {
                decision.verdict = Verdict::Waits {
                    on: None,
                    why: schedule::describe_writer(place, volume),
                    cause: WaitCause::SharedVolume,
                };
            }
        }
    }
}
