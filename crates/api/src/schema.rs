//! Stand-ins in the OpenAPI document for types of other crates, which have no schema.

#![expect(dead_code, reason = "only their schemas are used")]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use crate::routes::Object;

/// A change of a stack.
#[derive(Debug, JsonSchema)]
pub(crate) struct Intent {
    /// The operation.
    r#do: Operation,
    /// The project, for `up`. Optional for `down` and `start`.
    project: Option<Definition>,
    /// Options, for `up` and `down`. `{}` is the default.
    options: Option<Object>,
    /// The services, for the other operations. Empty for all.
    services: Option<Vec<String>>,
}

/// An operation on a stack.
#[derive(Debug, JsonSchema)]
#[schemars(rename_all = "kebab-case")]
pub(crate) enum Operation {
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
pub(crate) struct Definition {
    /// The output of `wharfie config --format json`.
    project: Option<Object>,
}

/// The path of a packet.
#[derive(Debug, JsonSchema)]
pub(crate) struct PacketPath {
    /// The hops. If the packet is stopped, the last one says where.
    hops: Vec<Object>,
    /// Where the packet arrives, if that is in the cluster.
    target: Option<Object>,
    /// Further notes.
    #[schemars(default)]
    notes: Vec<String>,
}
