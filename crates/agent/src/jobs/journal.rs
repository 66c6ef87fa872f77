//! The values that only this node stores: its votes, its journals, and the output of its tasks.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use wharfie_cluster::Replica;
use wharfie_core::jobs::{Attempt, Journal, TaskId};

use super::JobManager;
use crate::context::{Context, with_replica};
use crate::error::AgentError;
use crate::kinds::LEDGER;

/// Prefix of the keys of journals.
pub(super) const JOURNAL: &str = "job-journal/";
/// Prefix of the keys of votes.
pub(super) const GRANTS: &str = "job-grants/";
/// Key of a mark that the store was replaced, and the journals with it.
const LOST: &str = "job-journals-lost";

/// A key with its value; `None` deletes it.
type LocalValue = (String, Option<Vec<u8>>);

pub(super) fn local_value(prefix: &str, job: &str, value: Option<&impl Serialize>) -> LocalValue {
    (
        format!("{prefix}{job}"),
        value.and_then(|value| serde_json::to_vec(value).ok()),
    )
}

/// Names a task among all on this node.
pub(super) fn task_key(job: &str, task: &TaskId) -> String {
    format!("{job}/{}/{}/{}", task.at, task.number, task.round)
}

pub(super) fn output_key(job: &str, task: &TaskId) -> String {
    format!("job-output/{}", task_key(job, task))
}

/// Reads all values with a prefix, by job.
pub(super) fn read_all<T: DeserializeOwned>(
    context: &Context,
    prefix: &str,
) -> Result<BTreeMap<String, T>, AgentError> {
    let values = context.replica.store().locals(prefix)?.into_iter();
    let read = values.filter_map(|(job, bytes)| {
        let value = serde_json::from_slice(&bytes)
            .inspect_err(|e| tracing::error!("{prefix}{job} cannot be read: {e}"));
        Some((job, value.ok()?))
    });
    Ok(read.collect())
}

/// Notes if the store is about to be refilled from other nodes. The mark outlasts an agent that ends right after that.
pub(crate) fn note_lost_journals(replica: &Replica) -> Result<(), AgentError> {
    if replica.is_incomplete() {
        replica.store().set_local(LOST, Some(&[]))?;
    }
    Ok(())
}

/// After that, keeps this node from starting a run for the second time.
pub(super) fn replace_lost_journals(context: &Context) -> Result<(), AgentError> {
    let store = context.replica.store();
    if store.local(LOST)?.is_none() {
        return Ok(());
    }
    let me = context.nodes.id();
    let mut values = vec![(LOST.to_owned(), None)];
    for (job, ledger) in LEDGER.all(&context.replica)? {
        let journal = Journal::in_place_of_lost(&ledger, &me);
        if journal != Journal::default() {
            values.push(local_value(JOURNAL, &job, Some(&journal)));
        }
    }
    Ok(store.set_locals(&values)?)
}

impl JobManager {
    pub(super) async fn store_locally(&self, values: Vec<LocalValue>) -> Result<(), AgentError> {
        if values.is_empty() {
            return Ok(());
        }
        with_replica(&self.context.replica, move |r| {
            r.store().set_locals(&values)
        })
        .await
    }

    /// Writes an attempt to the disk, with its output if it has ended.
    pub(super) async fn record(
        &self,
        job: &str,
        attempt: Attempt,
        output: Option<Vec<u8>>,
    ) -> Result<(), AgentError> {
        let _journaling = self.journaling.lock().await;
        if self.state().job(job).is_none() {
            return Err(AgentError::failed("the job was removed"));
        }
        let mut journal = self.state().journals.get(job).cloned().unwrap_or_default();
        let mut values = vec![(output_key(job, &attempt.task), output)];
        values.extend(
            journal
                .record(attempt)
                .iter()
                .map(|old| (output_key(job, old), None)),
        );
        values.push(local_value(JOURNAL, job, Some(&journal)));
        self.store_locally(values).await?;
        let mut state = self.state();
        state.journals.insert(job.to_owned(), journal);
        state.busy.insert(job.to_owned());
        Ok(())
    }

    /// Deletes all that this node has stored about removed jobs.
    pub(super) async fn forget(&self, jobs: &[String]) -> Result<(), AgentError> {
        let _journaling = self.journaling.lock().await;
        let mut grants = self.grants.lock().await;
        let mut keys = Vec::new();
        for job in jobs {
            keys.extend(grants.remove(job).map(|_| format!("{GRANTS}{job}")));
            if let Some(journal) = self.state().journals.remove(job) {
                keys.extend(
                    journal
                        .attempts
                        .iter()
                        .map(|attempt| output_key(job, &attempt.task)),
                );
                keys.push(format!("{JOURNAL}{job}"));
            }
        }
        self.store_locally(keys.into_iter().map(|key| (key, None)).collect())
            .await
    }
}
