//! The stored state of stack files: this node's own, and the cluster's.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharfie_cluster::Stamp;
use wharfie_core::boot::files::{ClusterFile, Fingerprint};

use crate::context::{Context, with_replica};
use crate::error::AgentError;
use crate::kinds::{STACK, STACK_FILE};

/// Prefix of the keys under which this node stores a [`LocalFile`] for each stack.
const LOCAL_PREFIX: &str = "stack-file/";

/// This node's record of one of its files.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LocalFile {
    pub(super) path: PathBuf,
    /// The last version that needs no more `up`.
    pub(super) applied: Option<Fingerprint>,
    /// An `up` that was begun and has not succeeded.
    pub(super) attempt: Option<Attempt>,
}

/// An `up` for a file. It is stored before the command starts, since the agent may not see the command's end.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub(super) file: Fingerprint,
    /// The version of the stack before the command.
    before: Option<Stamp>,
}

impl Attempt {
    pub(super) fn begin(context: &Context, stack: &str, file: Fingerprint) -> Self {
        let before = context.replica.newest(&STACK.key(stack));
        Self { file, before }
    }

    /// Whether the command stored the desired state, or a later `up` superseded it. Repairs then do the rest, and
    /// another attempt would undo later commands or a rollback.
    pub(super) fn is_stored(&self, context: &Context, stack: &str) -> Result<bool, AgentError> {
        if context.replica.newest(&STACK.key(stack)) == self.before {
            return Ok(false);
        }
        let history = context.replica.history(STACK.name, stack)?;
        let mut records = history.iter().map(|version| &version.record);
        Ok(records.any(|r| r.note == "up" && Some(r.stamp) > self.before))
    }
}

/// Reads this node's records, by stack.
pub(super) fn read_local(context: &Context) -> Result<BTreeMap<String, LocalFile>, AgentError> {
    let all = context.replica.store().locals(LOCAL_PREFIX)?.into_iter();
    let all = all.filter_map(|(stack, bytes)| Some((stack, serde_json::from_slice(&bytes).ok()?)));
    Ok(all.collect())
}

/// Writes or deletes this node's record of a stack.
pub(super) async fn write_local(
    context: &Context,
    stack: &str,
    file: Option<&LocalFile>,
) -> Result<(), AgentError> {
    let key = format!("{LOCAL_PREFIX}{stack}");
    let bytes = file.map(serde_json::to_vec).transpose();
    let bytes = bytes.map_err(|e| AgentError::internal(e.to_string()))?;
    with_replica(&context.replica, move |r| {
        r.store().set_local(&key, bytes.as_deref())
    })
    .await
}

/// Reads the cluster's record of a stack. It is empty if there is none.
pub(super) fn read_cluster(context: &Context, stack: &str) -> Result<ClusterFile, AgentError> {
    let file = STACK_FILE.get(&context.replica, stack)?;
    Ok(file.unwrap_or_default())
}

/// Writes or deletes the cluster's record of a stack.
pub(super) async fn write_cluster(
    context: &Context,
    stack: &str,
    file: Option<&ClusterFile>,
) -> Result<(), AgentError> {
    let put = STACK_FILE.put_or_delete(stack, file);
    let records = context.put_all(vec![put], "stack file").await?;
    context.nodes.send_records(records);
    Ok(())
}
