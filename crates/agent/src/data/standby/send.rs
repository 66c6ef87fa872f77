//! The primary's part: captures the set, and sends it to the standbys.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;
use wharfie_api::Node;
use wharfie_core::NodeId;
use wharfie_core::data::{self, DataSet, Term};
use wharfie_spawn::join_all;
use wharfie_time::Backoff;

use super::deliver::{Delivery, REASON_TIMEOUT, Sender};
use super::receive::{Message, SERVICE};
use super::seed::Seeds;
use super::{Copies, Duty, Replica};
use crate::context::now;
use crate::data::DataManager;
use crate::data::capture::Captured;
use crate::data::link::{Priority, receive_message, send_message};
use crate::error::AgentError;

/// Pauses before a standby is tried again. Its first refusal may only mean that it does not know the term yet.
pub(super) const RETRY: Backoff = Backoff::from_millis(100, 600_000);
/// After failed captures the interval grows up to this factor, since each of them may freeze the services.
const MAX_BACKOFF: u32 = 8;

/// When the next copy is due.
#[derive(Default)]
pub(super) struct Schedule {
    /// When the last capture began, and the settings that it had.
    last: Option<(Instant, wharfie_core::model::protection::Protection)>,
    failures: u32,
    /// The last capture, unless it has failed.
    captured: Option<Captured>,
    /// The standbys that have it.
    served: Vec<NodeId>,
    /// When to try the others again, and how often they have failed.
    retry: Option<(Instant, u32)>,
    seeds: Seeds,
}

impl Schedule {
    /// Leaves the standbys that lack the last capture to the next one. Each retry would need a freeze of its own.
    pub(super) fn end_retries(&mut self) {
        self.captured = None;
    }
}

impl DataManager {
    /// Makes and sends a copy if one is due, or if a standby lacks the last one.
    pub(super) async fn send_if_due(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        term: &Term,
        set: &DataSet,
        schedule: &mut Schedule,
    ) {
        let standbys = data::standbys(&self.context.snapshot(), set, term, now());
        let nodes = standbys
            .iter()
            .filter_map(|id| self.context.nodes.by_id(id));
        let nodes: Vec<Node> = nodes.filter(Node::may_answer).collect();
        let has_standby = !nodes.is_empty();
        // A seed would not wait for its turn.
        let mut nodes = if term.is_default {
            nodes
        } else {
            schedule
                .seeds
                .advance(self, replica, (term, set), nodes)
                .await
        };
        // The mirror may be as old as the beginning of the seed.
        if std::mem::take(&mut schedule.seeds.has_arrival) {
            schedule.last = None;
        }
        let every = Duration::from_millis(set.protection.every().unsigned_abs());
        let intervals = Backoff {
            first: every,
            longest: every.saturating_mul(MAX_BACKOFF),
        };
        let interval = intervals.pause(schedule.failures);
        let is_due = schedule
            .last
            .as_ref()
            .is_none_or(|(at, settings)| at.elapsed() >= interval || *settings != set.protection);
        let may_retry = schedule.captured.is_some()
            && schedule.retry.is_none_or(|(at, _)| Instant::now() >= at);
        nodes.retain(|node| is_due || may_retry && !schedule.served.contains(&node.id));
        // The mirror is filled beside the seeds.
        if nodes.is_empty() && !(is_due && has_standby && schedule.captured.is_none()) {
            return self.release_others(replica, term, set, &standbys).await;
        }
        let _turn = if term.is_default {
            // A new term must not wait for other copies.
            tokio::select! {
                biased;
                turn = self.default_turns.acquire() => turn.ok(),
                () = replica.wake_copies.notified() => return replica.wake_copies.notify_one(),
            }
        } else {
            None
        };
        let mut copies = replica.copies.lock().await;
        if self
            .term(replica)
            .is_none_or(|current| current.node != term.node)
        {
            return;
        }
        let mirror = match self.open_mirror(replica, Priority::Background).await {
            Ok(mirror) => mirror,
            Err(failure) => return self.show_problem(replica, Duty::Copy, Some(failure)),
        };
        let sender = Sender {
            manager: self,
            replica,
            term,
            set,
        };
        if is_due || !copies.is_consistent {
            schedule.last = Some((Instant::now(), set.protection.clone()));
            let captured = async {
                if term.is_default {
                    return self
                        .capture_default(replica, set, &mirror, &mut copies)
                        .await;
                }
                let found = Some(self.check_content(set).await?);
                self.capture_outgoing(
                    replica,
                    set,
                    (&mirror, &mut copies),
                    found,
                    Priority::Background,
                )
                .await
            };
            let captured = captured.await;
            // `down -v` has removed the volumes meanwhile.
            if captured.is_err() && self.context.cache.stack(&set.stack).is_none() {
                return *schedule = Schedule::default();
            }
            schedule.failures = if captured.is_ok() {
                0
            } else {
                schedule.failures + 1
            };
            self.show_problem(replica, Duty::Copy, captured.as_ref().err().cloned());
            if term.is_default {
                let uncovered = self.find_uncovered(set).await.unwrap_or_default();
                self.show_problem(replica, Duty::Coverage, uncovered.map(AgentError::from));
            }
            (schedule.captured, schedule.served, schedule.retry) =
                (captured.ok(), Vec::new(), None);
        }
        let Some(captured) = &schedule.captured else {
            return;
        };
        let outgoing = copies.outgoing(&mirror);
        let send = async |node| {
            sender
                .send(&outgoing, captured, node, &Delivery::default())
                .await
        };
        let results = join_all(nodes.iter().map(send)).await;
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(()) => schedule.served.push(node.id),
                // The standby reports its own problems, and the age of its copy shows all others.
                Err(failure) => {
                    debug!(
                        data = set.name(),
                        node = node.name.as_str(),
                        "{}",
                        failure.text()
                    );
                    let attempts = schedule.retry.map_or(1, |(_, attempts)| attempts + 1);
                    schedule.retry = Some((Instant::now() + RETRY.pause(attempts), attempts));
                }
            }
        }
        copies.is_consistent &= outgoing.is_trusted();
    }

    /// Gives a node a copy of the set as it is now, for a move.
    pub(crate) async fn copy_to(
        &self,
        replica: &Replica,
        copies: &mut Copies,
        node: &Node,
        delivery: &Delivery,
    ) -> Result<(), AgentError> {
        let term = self
            .term(replica)
            .filter(|term| self.obstacle(term).is_none());
        let Some((set, term)) = term.and_then(|term| Some((self.set_of(&term)?, term))) else {
            return Err(
                AgentError::failed("this node is not confirmed as the primary")
                    .help("`wharfie status` says why"),
            );
        };
        let sender = Sender {
            manager: self,
            replica,
            term: &term,
            set: &set,
        };
        let mirror = self.open_mirror(replica, Priority::Normal).await?;
        // Only before the first pass: a service may remove the last file of a volume when it stops.
        if delivery.prepares {
            self.check_content(&set).await?;
        }
        let captured = self
            .capture_outgoing(replica, &set, (&mirror, copies), None, Priority::Normal)
            .await?;
        let outgoing = copies.outgoing(&mirror);
        let sent = sender.send(&outgoing, &captured, node, delivery).await;
        copies.is_consistent &= outgoing.is_trusted();
        sent
    }

    /// Tells the nodes that are no standbys any more to remove their copies, once all standbys have recent ones.
    async fn release_others(
        &self,
        replica: &Replica,
        term: &Term,
        set: &DataSet,
        standbys: &[NodeId],
    ) {
        let snapshot = self.context.snapshot();
        let copies = data::copies(&snapshot, term, now());
        let is_recent = |copy: &&data::CopyAge<'_>| {
            copy.node.reachable && copy.age < set.protection.stale_after()
        };
        let recent = copies
            .iter()
            .filter(is_recent)
            .filter(|copy| standbys.contains(&copy.node.id));
        // A move may be sending a copy to one of the others.
        let (true, Ok(_copies)) = (
            recent.count() >= set.protection.standby(),
            replica.copies.try_lock(),
        ) else {
            return;
        };
        for node in snapshot
            .nodes
            .iter()
            .filter(|node| node.reachable && !node.me && !standbys.contains(&node.id))
        {
            let mut reported = node.report.iter().flat_map(|report| &report.data);
            if reported.any(|data| data.lineage == term.lineage)
                && let Some(node) = self.context.nodes.by_id(&node.id)
                && let Ok(mut stream) = self.context.nodes.open(&node, SERVICE).await
                && send_message(
                    &mut stream,
                    &Message::Release {
                        term: term.clone(),
                        ancestry: replica.ancestry(),
                    },
                )
                .await
                .is_ok()
            {
                // It is told again until its report changes.
                let _ =
                    tokio::time::timeout(REASON_TIMEOUT, receive_message::<Message>(&mut stream))
                        .await;
            }
        }
    }
}
