//! Decides which node runs each task. The decision is a pure function: every node that computes it
//! gets the same result.
//!
//! Placement is sticky: a task leaves its node only if the node is lost or drained, or if the task
//! no longer fits there. A task with local data runs on the node that has the data, or waits for
//! that node. So does a single task that uses ports, paths or devices of its host. A service whose tasks are all on silent nodes waits for `x-wharfie.move-after`.
//! A single task stays on a lost node if it writes to a shared volume, or if the deciding node is in a minority.
//!
//! ```text
//! let mut cluster = Cluster::new(&nodes, &volumes);
//! for stack in stacks { cluster.add(stack, &assigned[stack]); }
//! for stack in mine {
//!     if let Some(placement) = place_if_needed(stack, current, running, &cluster) {
//!         cluster.add(stack, &placement.tasks);   // in place of what it had
//!     }
//! }
//! ```

mod allowed;
mod away;
mod capacity;
mod choose;
mod cluster;
mod constraint;
mod holders;
mod host_needs;
mod local_data;
mod loopback;
mod needs;
mod node;
mod pinned;
mod placer;
mod reasons;
mod rebalance;
mod site;
mod spec;
mod unseen;
mod wait;

use std::collections::BTreeMap;

pub use allowed::allowed_nodes;
pub(crate) use allowed::allowed_nodes_with_copies;
pub use away::services_away;
pub use cluster::Cluster;
pub use constraint::meets_constraint;
pub use holders::{companions, volume_holders};

pub use host_needs::host_paths;
pub use local_data::{GIVEN_UP, LocalData, is_data_path};
pub use node::{Load, Node, Port, Readiness, Visibility};
pub use rebalance::rebalance;
pub(crate) use unseen::describe_writer;
pub use wait::{WaitCause, phrase_wait};

use crate::NodeId;
pub use crate::model::assignment::Tasks;
use crate::model::desired::Stack;
pub use crate::model::shared_volume::is_shared_volume;
use crate::support::hash::{pair, text};
use placer::{Placer, Reasons};

/// Result of placing the tasks of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// The node of each task. A task that fits on no node is missing.
    pub tasks: Tasks,
    /// Local volumes that this placement binds to a node: volume name on the Engine, node id.
    pub volumes: BTreeMap<String, NodeId>,
    /// The decision about each task, with its reason. Only [`explain`] fills this.
    pub decisions: Vec<Decision>,
}

/// Decision about one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Service.
    pub service: String,
    /// Task number, from 1.
    pub slot: u32,
    /// Outcome.
    pub verdict: Verdict,
    /// The path, port, device or namespace of the host that keeps the task on its node, if one does.
    pub tie: Option<String>,
}

/// Outcome of placement for one task. Fields that refer to a node hold its id; reasons use its
/// name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The task stays on its node.
    Stays {
        /// The node.
        on: NodeId,
    },
    /// The task had no node and gets one.
    Chosen {
        /// The node.
        on: NodeId,
        /// Why this node was chosen.
        why: String,
    },
    /// The task moves to another node.
    Moved {
        /// The node that it leaves.
        from: NodeId,
        /// The node that it moves to.
        to: NodeId,
        /// Why it leaves its node.
        why: String,
    },
    /// The task cannot run now.
    Waits {
        /// The node that it stays assigned to, if any.
        on: Option<NodeId>,
        /// What it waits for.
        why: String,
        /// The kind of that reason.
        cause: WaitCause,
    },
}

/// Move of one task to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    /// Service.
    pub service: String,
    /// Task number, from 1.
    pub slot: u32,
    /// Id of the node that the task leaves.
    pub from: NodeId,
    /// Id of the node that the task moves to.
    pub to: NodeId,
}

/// Places the tasks of a stack.
///
/// `current` is the previous assignment. `running` says where containers of unassigned tasks run:
/// such a task is assigned to the node where it runs, if it fits there. Resources that `cluster`
/// already counts for this stack are ignored.
#[must_use]
pub fn place(stack: &Stack, current: &Tasks, running: &Tasks, cluster: &Cluster<'_>) -> Placement {
    let mut placer = Placer::new(stack, current, running, cluster);
    placer.keep_existing();
    placer.choose();
    placer.into_placement()
}

/// Calls [`place`] if [`needs_placing`] is true. Cheaper than calling both.
#[must_use]
pub fn place_if_needed(
    stack: &Stack,
    current: &Tasks,
    running: &Tasks,
    cluster: &Cluster<'_>,
) -> Option<Placement> {
    let mut placer = Placer::new(stack, current, running, cluster);
    placer.keep_existing();
    placer.has_work().then(|| {
        placer.choose();
        placer.into_placement()
    })
}

/// Like [`place`], and also returns the decision about each task with its reason.
#[must_use]
pub fn explain(
    stack: &Stack,
    current: &Tasks,
    running: &Tasks,
    cluster: &Cluster<'_>,
) -> Placement {
    let mut placer = Placer::new(stack, current, running, cluster);
    placer.reasons = Some(Reasons::default());
    placer.keep_existing();
    placer.choose();
    placer.into_placement()
}

/// Whether [`place`] may change anything: a task has no node or must leave it, or a volume is not
/// bound to a node yet. Cheaper than [`place`].
#[must_use]
pub fn needs_placing(
    stack: &Stack,
    current: &Tasks,
    running: &Tasks,
    cluster: &Cluster<'_>,
) -> bool {
    let mut placer = Placer::new(stack, current, running, cluster);
    placer.keep_existing();
    placer.has_work()
}

/// The node that places the tasks of a stack and coordinates its changes: the live node with the
/// highest rendezvous hash. If a node dies, only the stacks that it coordinated get another
/// coordinator.
#[must_use]
pub fn coordinator<'a>(stack: &str, live: impl Iterator<Item = &'a NodeId>) -> Option<&'a NodeId> {
    let stack = text(stack);
    live.max_by_key(|node| (pair(stack, text(node)), std::cmp::Reverse(*node)))
}
