//! Sends ballots to the other nodes, and answers theirs.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use wharfie_api::routes;
use wharfie_core::jobs::vote::{Answer, Ballot, Tally};

use super::JobManager;
use super::journal::{GRANTS, local_value};
use crate::context::now;
use crate::error::AgentError;

/// Time in which the nodes have to answer. The ballot is repeated if too few do.
const BALLOT_TIMEOUT: Duration = Duration::from_secs(2);

impl JobManager {
    /// Asks the nodes, until a majority agrees or all have answered.
    pub(super) async fn hold_ballot(&self, ballot: &Ballot) -> Result<Tally, AgentError> {
        let members = self.context.nodes.remaining();
        let mut tally = Tally {
            members: members
                .iter()
                .map(|n| (n.id.clone(), n.labels.clone()))
                .collect(),
            ..Tally::default()
        };
        let mut answers = FuturesUnordered::new();
        for node in members.iter().filter(|n| !n.me && n.may_answer()) {
            answers.push(async move {
                (
                    node,
                    self.context
                        .nodes
                        .ask::<Answer>(node, routes::JOB_BALLOT, ballot)
                        .await,
                )
            });
        }
        let me = members
            .iter()
            .find(|n| n.me)
            .map(|n| n.id.clone())
            .unwrap_or_default();
        tally.answers.insert(me, self.vote(ballot).await?);
        let deadline = Instant::now() + BALLOT_TIMEOUT;
        while !tally.is_complete()
            && let Ok(Some((node, answer))) = timeout_at(deadline, answers.next()).await
        {
            tally
                .answers
                .extend(answer.map(|answer| (node.id.clone(), answer)));
        }
        Ok(tally)
    }

    /// Answers a ballot, once the grants are on disk.
    pub(super) async fn vote(&self, ballot: &Ballot) -> Result<Answer, AgentError> {
        let mut grants = self.grants.lock().await;
        let answer = ballot.answer(&mut grants, &self.state().ledgers, now());
        let granted = answer.granted.iter().filter(|(_, granted)| **granted);
        let values = granted
            .map(|(job, _)| local_value(GRANTS, job, grants.get(job)))
            .collect();
        self.store_locally(values).await?;
        Ok(answer)
    }
}
