//! Stand-ins in the OpenAPI document for types of other crates, which have no schema.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Any JSON object.
pub type Object = BTreeMap<String, serde_json::Value>;

/// A change of a stack.
#[derive(Debug, JsonSchema)]
pub struct Intent {
    /// The operation.
    pub r#do: Operation,
    /// The project, for `up`. Optional for `down` and `start`.
    pub project: Option<Definition>,
    /// Options, for `up` and `down`. `{}` is the default.
    pub options: Option<Object>,
    /// The services, for the other operations. Empty for all.
    pub services: Option<Vec<String>>,
}

/// An operation on a stack.
#[derive(Debug, JsonSchema)]
#[schemars(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is named like its command")]
pub enum Operation {
    Up,
    Down,
    Start,
    Stop,
    Restart,
    Remove,
    Restore,
    Kill,
}

/// A project.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Definition {
    /// The output of `wharfie config --format json`.
    pub project: Option<Object>,
}

/// The path of a packet.
#[derive(Debug, JsonSchema)]
pub struct PacketPath {
    /// The hops. If the packet is stopped, the last one says where.
    pub hops: Vec<Object>,
    /// Where the packet arrives, if that is in the cluster.
    pub target: Option<Object>,
    /// Further notes.
    #[schemars(default)]
    pub notes: Vec<String>,
}
