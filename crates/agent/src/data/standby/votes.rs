//! The votes on who may write: this node's answers, and its questions. [`wharfie_core::data::lease`] explains them.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};
use wharfie_api::routes;
use wharfie_core::data::lease::{Answer, Request, Tally};
use wharfie_core::stack::heal::Millis;
use wharfie_spawn::spawn;
use wharfie_time::millis;

use super::VOTE_PREFIX;
use crate::data::DataManager;
use crate::error::AgentError;

/// Time in which the voters have to answer.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which the others may still answer, once a majority has agreed.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);

/// Milliseconds on a clock that nobody sets.
pub(super) fn monotonic() -> Millis {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    millis(START.elapsed())
}

impl DataManager {
    /// Answers a request, once the grant is on the disk.
    pub(crate) async fn vote(&self, request: &Request) -> Result<Answer, AgentError> {
        let terms = self.context.cache.all_terms();
        let term = terms
            .0
            .get(&request.lineage)
            .ok_or_else(|| AgentError::failed("the data set is not known here yet"))?;
        let replica = self.replica(term);
        let mut voter = replica.voter.lock().await;
        let mut next = voter.clone();
        let answer = next.answer(request, term, monotonic());
        if next.grant != voter.grant {
            self.save(format!("{VOTE_PREFIX}{}", term.lineage), Some(&next.grant))
                .await?;
        }
        *voter = next;
        Ok(answer)
    }

    /// Asks all members, until a majority agrees or all have answered.
    pub(super) async fn ask_voters(&self, request: &Request) -> Tally {
        let members = self.context.nodes.remaining();
        let mut tally = Tally {
            voters: members.len(),
            answers: Vec::new(),
        };
        let ask = |node: wharfie_api::Node| {
            let nodes = Arc::clone(&self.context.nodes);
            let request = request.clone();
            // In a task, so that a slow voter still gets the request.
            spawn(async move {
                timeout(
                    VOTE_TIMEOUT,
                    nodes.ask::<Answer>(&node, routes::DATA_VOTE, &request),
                )
                .await
            })
        };
        let mut others: FuturesUnordered<_> = members
            .into_iter()
            .filter(|n| !n.me && n.may_answer())
            .map(ask)
            .collect();
        tally.answers.extend(self.vote(request).await);
        let mut deadline = Instant::now() + VOTE_TIMEOUT;
        while let Ok(Some(answer)) = timeout_at(deadline, others.next()).await {
            tally
                .answers
                .extend(answer.ok().and_then(|answer| answer.ok()?.ok()));
            if tally.is_granted() {
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
        tally
    }
}
