//! Messages of the agent's API: HTTP with JSON bodies. Long-running requests answer with a stream
//! of lines, each of them one [`Message`] as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharfie_compose::model::ImageBuild;
use wharfie_core::model::condition::Condition;
use wharfie_core::model::crashes::CrashLoop;
use wharfie_core::model::plan::StepEvent;
use wharfie_core::stack::heal::Trouble;
use wharfie_core::stack::rollout::Status;
use wharfie_core::{Intent, NodeId, NodeName, Plan, Stack};

use crate::Fault;
#[cfg(test)]
use crate::schema;

/// `GET /v1/info`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Info {
    /// Version of the agent.
    pub version: String,
    /// Process id of the agent.
    pub pid: u32,
    /// Address of the Engine that the agent manages.
    pub engine: String,
    /// Why the Engine is unavailable, if it is.
    pub engine_away: Option<String>,
    /// State directory of the agent.
    pub state_dir: String,
    /// Whether a command started the agent in the background. Such an agent exits when a permanent
    /// agent starts.
    pub background: bool,
    /// Number of nodes in the cluster, including this one.
    #[serde(default = "one")]
    pub nodes: usize,
    /// Notes for the user about the agent's settings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

fn one() -> usize {
    1
}

/// One stack in `GET /v1/stacks`, and `GET /v1/stacks/{name}`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StackInfo {
    /// Name.
    pub name: String,
    /// Revision of the desired state.
    pub revision: u64,
    /// Services of the desired state.
    pub services: Vec<String>,
    /// Number of desired tasks, by service.
    #[serde(default)]
    pub replicas: BTreeMap<String, u32>,
    /// Tasks that the user stopped. Healing does not start them again.
    pub halted: Vec<String>,
    /// Tasks that fail, or failed recently.
    pub troubles: Vec<Trouble>,
    /// Tasks that crash again and again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub crash_loops: Vec<CrashLoop>,
    /// Why rollouts are paused, by service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused_rollouts: BTreeMap<String, String>,
    /// Services whose last update is being rolled back, or was.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rolled_back: Vec<String>,
    /// Named volumes, each with the names of the nodes that have it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, Vec<String>>,
    /// Secrets and configs, as `secret NAME` or `config NAME`, each with the services that use it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, Vec<String>>,
    /// Tasks that have failed, and that their restart policy leaves ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<String>,
    /// Why the stack as a whole cannot be healed.
    pub trouble: Option<String>,
    /// The problems of the stack that have no field of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conditions: Option<Vec<Condition>>,
    /// How many tasks a service lacks and why, by one of the tasks in `ended`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shortfalls: BTreeMap<String, String>,
    /// The node that the stack stays on although the cluster has others, and until when.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays: Option<String>,
    /// Services that cannot leave their host because they use files there. One description each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tied: Vec<String>,
    /// Descriptions of the stack's pods and their nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<String>,
    /// Descriptions of the services that sleep, or that stay awake despite `sleep-after`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sleep: Vec<String>,
    /// Names of the nodes that run the stack's tasks, separated by commas.
    #[serde(default)]
    pub node: String,
    /// Id of the node that runs most of the stack. Empty if there is only one node.
    #[serde(default)]
    pub home: NodeId,
    /// Ids of imported containers and networks, each with the hash of the definition that it stands for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub adopted: BTreeMap<String, String>,
    /// The services whose revision changed when they moved from a single host to the networks of the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renewed: Vec<String>,
    /// The builds that the stack runs, by image name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(test, schemars(with = "BTreeMap<String, schema::Object>"))]
    pub builds: BTreeMap<String, ImageBuild>,
    /// Set during a maintenance: who still reaches the routes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<String>,
}

/// One entry of `GET /v1/stacks/{name}/history`, the newest first.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Version {
    /// Id of the version: its revision. The id of a lost version also has `~` and the first digits
    /// of its author's node id.
    pub id: String,
    /// Revision.
    pub revision: u64,
    /// When the version was written, in milliseconds since 1970.
    pub time: i64,
    /// The command that wrote the version.
    pub command: String,
    /// Services of the desired state. Unset if the version removed the stack.
    pub services: Option<Vec<String>>,
    /// Changes from the previous version.
    pub changes: Vec<String>,
    /// Whether the version is lost: a node that did not know it wrote another one in its place.
    pub lost: bool,
    /// The commit that the version has deployed or restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<crate::git::CommitInfo>,
    /// The user who has made the version. Empty for the agents' own changes.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// The builds that are new in the version, each as `NAME (ID)`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
    /// The stack that these builds were promoted from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promoted_from: Option<String>,
}

/// `GET /v1/stacks/{name}/variable-names`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct VariableNames {
    /// Whether the stack has variables from `wharfie env set`, be it only for single services.
    pub has_any: bool,
    /// The names of those for the whole stack.
    pub names: BTreeSet<String>,
    /// Whether the caller may read the values.
    pub is_readable: bool,
}

/// `PUT /v1/stacks/{name}/maintenance`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SetMaintenance {
    /// The addresses and ranges of the clients that still reach the services.
    pub allowed: Vec<String>,
    /// The page, as HTML. Empty for the default one.
    pub page: String,
}

/// Query of `GET /v1/stacks/{name}/definition`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OfVersion {
    /// [`Version::id`] of an earlier version; by default the current one.
    pub version: Option<String>,
}

/// One template in `GET /v1/templates`. `GET /v1/templates/{name}` returns the template itself, and
/// `PUT` stores it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct TemplateInfo {
    /// Name.
    pub name: String,
    /// Image of the containers.
    pub image: String,
    /// Revision.
    pub revision: u64,
    /// When the template was written, in milliseconds since 1970.
    pub time: i64,
}

/// `POST /v1/stacks/{name}`: requests a change of a stack.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Request {
    /// The change.
    #[serde(flatten)]
    pub what: What,
    /// Maximum number of concurrent requests to the Engine. 0 for the default.
    #[serde(default)]
    pub parallel: usize,
    /// Preferred node for a new stack: its name, its id, or a prefix of its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on: Option<String>,
    /// Wait until this number of nodes has stored the change on disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicated: Option<usize>,
    /// Ids of the images that the client has pulled or built for this change, by image name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, String>,
    /// Refuses the change unless the stack has this revision; 0 for a stack that does not exist. The
    /// header `If-Match` sets it too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_revision: Option<u64>,
    /// Allows a change that removes protection, such as a backup or a login.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_confirmed: bool,
    /// The user. The node that receives a request sets this.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[cfg_attr(test, schemars(skip))]
    pub author: String,
}

/// `POST /v1/stacks/{name}/share`: asks a node to carry out a change on its local tasks. The
/// coordinator of the change has already stored it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalTasksRequest {
    /// The change.
    pub intent: Intent,
    /// The desired state before the change.
    pub before: Option<Box<Stack>>,
    /// The stored records, in the format of the replication between nodes, as base64.
    pub records: String,
    /// Services whose task history is reset: earlier exits and restarts no longer count.
    pub anew: Vec<String>,
    /// Tasks that the change stops.
    pub halted: BTreeSet<String>,
    /// Maximum number of concurrent requests to the Engine. 0 for the default.
    pub parallel: usize,
}

/// One rollout in `GET /v1/stacks/{name}/rollout`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rollout {
    /// Whether the rollout has ended.
    pub over: bool,
    /// Progress of the rollout.
    #[serde(flatten)]
    pub status: Status,
}

/// `POST /v1/stacks/{name}/rollout`: pauses, resumes or undoes rollouts.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RolloutChange {
    /// The requested operation.
    pub change: Change,
    /// The services. Empty for all services that the operation applies to.
    #[serde(default)]
    pub services: Vec<String>,
}

/// `POST /v1/nodes/{node}/drain`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Drain {
    /// Whether the node is to be drained: its tasks move to other nodes.
    pub drained: bool,
    /// Whether the answer waits until public DNS records have stopped sending visitors to the drained node.
    #[serde(default)]
    pub waits: bool,
}

/// The query of `DELETE /v1/nodes/{node}`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoveNode {
    /// By default a node is drained first if it is up. `true` refuses one that is not. With `false`, its tasks may run twice for a moment.
    pub drain: Option<bool>,
    /// Tasks that the drain has to move, such as `shop/db/1,shop/db/2`. The node is not removed while it has one of them.
    pub moves: Option<String>,
}

/// `POST /v1/rebalance`: spreads tasks over the nodes again.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Rebalance {
    /// The stacks. Empty for all.
    pub stacks: Vec<String>,
    /// List the moves, and make none.
    pub dry_run: bool,
    /// Also list moves of tasks with unwritten anonymous volumes. The client makes those with `POST /v1/volumes/move`.
    #[serde(default)]
    pub with_volumes: bool,
}

/// A task that moves to another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Moved {
    /// The stack.
    pub stack: String,
    /// The task, as `service/number`.
    pub task: String,
    /// Name of the node that the task leaves.
    pub from: NodeName,
    /// Name of the node that the task moves to.
    pub to: NodeName,
    /// Whether the client has to move it, with its anonymous volumes.
    #[serde(default)]
    pub with_volumes: bool,
}

/// The placement of one task in the answer to `POST /v1/stacks/{name}/placement`. The request body
/// is a stack, or null for the current desired state.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Explained {
    /// The task, as `service/number`.
    pub task: String,
    /// Name of the node that the scheduler chose, if any node fits.
    pub node: Option<NodeName>,
    /// Reason for the decision.
    pub why: String,
    /// Whether the task moves there from another node.
    #[serde(default)]
    pub moves: bool,
    /// Whether the task cannot be placed now. With a node, it stays assigned to that.
    #[serde(default)]
    pub waits: bool,
    /// Whether it waits because no node meets its constraints or has what it needs.
    #[serde(default)]
    pub fits_nowhere: bool,
    /// Whether it has to leave its node, and waits until its anonymous volumes have moved.
    #[serde(default)]
    pub moves_with_data: bool,
    /// The path, port, device or namespace of its host that keeps it there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tie: Option<String>,
}

/// One task in `GET /v1/nodes/{node}/drain`: what happens to it if its node is drained.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DrainedTask {
    /// The stack.
    pub stack: String,
    /// Its placement after the drain.
    #[serde(flatten)]
    pub placement: Explained,
    /// The volumes that move with it, to their standby.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// The paths of its host to which it writes its data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
    /// Whether it stays but gets a new container, because its stack's networks are extended to the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recreated: bool,
    /// Whether it has written to an anonymous volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_anonymous_data: bool,
}

/// `GET /v1/nodes/{node}/loss`: what happens if a node is lost now.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Loss {
    /// The services that have tasks there.
    pub services: Vec<AffectedService>,
    /// Whether the remaining nodes are a majority.
    pub leaves_majority: bool,
}

/// A service with tasks on a node that is lost.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AffectedService {
    /// The stack.
    pub stack: String,
    /// The service.
    pub service: String,
    /// Number of its tasks on all nodes.
    pub replicas: usize,
    /// The placement of the node's tasks afterwards.
    pub tasks: Vec<Explained>,
}

impl DrainedTask {
    /// Its name with that of its stack, as in `shop/db/1`.
    #[must_use]
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.stack, self.placement.task)
    }
}

impl std::fmt::Display for Explained {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.node {
            Some(node) => write!(f, "task {} on {node}: {}", self.task, self.why),
            None => write!(f, "task {} is not placed: {}", self.task, self.why),
        }
    }
}

/// An operation on a rollout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Change {
    /// Pauses the rollout.
    Pause,
    /// Resumes a paused rollout.
    Resume,
    /// Rolls back to the previous revision.
    Undo,
}

impl Change {
    /// Name of the operation, for messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Undo => "undo",
        }
    }
}

/// How widely a change is replicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Durable {
    /// Number of nodes that have stored the change on disk.
    pub on: usize,
    /// Number of nodes in the cluster.
    pub nodes: usize,
}

/// A requested change, given in full or as a reference to an earlier version.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum What {
    /// The change in full.
    Intent(#[cfg_attr(test, schemars(with = "schema::Intent"))] Box<Intent>),
    /// Restores the desired state of an earlier version.
    Undo {
        /// [`Version::id`] of that version. The previous version if unset.
        to: Option<String>,
    },
}

impl Request {
    /// A request without options.
    #[must_use]
    pub fn new(what: What) -> Self {
        Self {
            what,
            parallel: 0,
            on: None,
            replicated: None,
            images: BTreeMap::new(),
            if_revision: None,
            is_confirmed: false,
            author: String::new(),
        }
    }
}

/// One line of a streamed answer.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum Message {
    /// The request waits until another change of the stack has ended.
    Waiting,
    /// The steps that a node is about to take.
    Plan {
        /// The plan.
        #[cfg_attr(test, schemars(with = "schema::Object"))]
        plan: Plan,
        /// Name of the node that carries out the plan. Empty for the coordinator.
        #[serde(default, skip_serializing_if = "str::is_empty")]
        node: NodeName,
    },
    /// Progress of a step of the plan.
    Step {
        /// Name of the node. Empty for the coordinator.
        #[serde(default, skip_serializing_if = "str::is_empty")]
        node: NodeName,
        /// Index of the step.
        step: usize,
        /// What happened.
        event: StepEvent,
    },
    /// Progress of a rollout.
    Rollout {
        /// The service.
        service: String,
        /// Description of the progress.
        status: String,
        /// Whether the rollout has ended.
        over: bool,
        /// Whether it was paused or rolled back, or its `before-rollout` has failed.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        failed: bool,
    },
    /// The change is complete.
    Done {
        /// Revision of the new desired state. Unset if the stack was removed.
        revision: Option<u64>,
        /// Replication of the change, in a cluster with several nodes.
        #[serde(default)]
        durable: Option<Durable>,
        /// What the request has left undone, and will not do later.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
        /// Changes that may take effect without a step of a plan, such as those of routes.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        changes: Vec<String>,
    },
    /// A node does not answer. It carries out its part of the change when it is back.
    Noted {
        /// Why the node does not answer.
        why: String,
    },
    /// The change failed, in whole or in part.
    Failed {
        /// Everything that went wrong.
        failures: Vec<Fault>,
    },
}

/// `POST /v1/stacks/{name}/plan`: what a [`Request`] would do.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Planned {
    /// The plan of each node that has a part in it.
    pub nodes: Vec<NodePlan>,
    /// Changes that may take effect without a step of a plan, such as those of routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<String>,
    /// How the change takes effect: which services are rolled out, and whether visitors see the result.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The protection that it removes. The request then needs `is_confirmed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unprotected: Vec<String>,
    /// Other reasons why it needs `is_confirmed`, each as a sentence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<String>,
    /// Why the request would be refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
}

/// What a node would do.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodePlan {
    /// Name of the node.
    pub node: NodeName,
    /// Its part of the plan.
    #[cfg_attr(test, schemars(with = "schema::Object"))]
    pub plan: Plan,
    /// A notice if the node is away: it applies the change when it is back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rollout_with_failed_tasks_can_be_read() {
        let sent = Rollout {
            over: false,
            status: Status {
                service: "web".to_owned(),
                from: "a".to_owned(),
                to: "b".to_owned(),
                tasks: 2,
                updated: 1,
                well: 0,
                failed: [(1, "it is unhealthy".to_owned())].into(),
                away: vec![2],
                phase: wharfie_core::stack::rollout::Phase::Paused("web/1 failed".to_owned()),
                began: 1,
                stepped: 2,
                canary: None,
            },
        };
        let read: Rollout = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
        assert_eq!(read.status, sent.status);
    }
}
