//! The primary's part: captures the set, and sends it to the standbys.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;
use tracing::debug;
use wharfie_api::Node;
use wharfie_core::data::{self, DataSet, Term};
use wharfie_mirror::Mirror;
use wharfie_time::Backoff;

use super::receive::{Message, SERVICE};
use super::{Copies, Duty, Label, Replica};
use crate::context::now;
use crate::data::DataManager;
use crate::data::capture::Captured;
use crate::data::link::{Priority, Transfer, on_thread, receive_message, send_message};
use crate::error::AgentError;

/// Pauses before a standby is tried again. Its first refusal may only mean that it does not know the term yet.
const RETRY: Backoff = Backoff::from_millis(100, 600_000);
/// After failed captures the interval grows up to this factor, since each of them may freeze the services.
const MAX_BACKOFF: u32 = 8;
/// Time in which a standby that has failed says why.
const REASON_TIMEOUT: Duration = Duration::from_millis(500);

/// When the next copy is due.
#[derive(Default)]
pub(super) struct Schedule {
    /// When the last capture began, and the settings that it had.
    last: Option<(Instant, wharfie_core::protection::Protection)>,
    failures: u32,
    /// The last capture, while the mirror has it.
    captured: Option<Captured>,
    /// The standbys that have it.
    served: Vec<String>,
    /// When to try the others again, and how often they have failed.
    retry: Option<(Instant, u32)>,
}

/// How a copy is sent.
#[derive(Clone, Default)]
pub(crate) struct Delivery {
    /// Whether the node is about to take over.
    pub(crate) is_move: bool,
    /// Whether it makes sure that it can: it verifies the copy, and gets images and secrets.
    pub(crate) prepares: bool,
    /// Counts the bytes.
    pub(crate) sent: Arc<AtomicU64>,
}

impl DataManager {
    /// Makes and sends a copy if one is due, or if a standby lacks the last one.
    pub(super) async fn send_if_due(
        &self,
        replica: &Replica,
        term: &Term,
        set: &DataSet,
        schedule: &mut Schedule,
    ) {
        let standbys = data::standbys(&self.context.snapshot(), set, term, now());
        let nodes = standbys
            .iter()
            .filter_map(|id| self.context.nodes.by_id(id));
        let mut nodes: Vec<Node> = nodes.filter(Node::may_answer).collect();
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
        if nodes.is_empty() {
            return self.release_others(replica, term, set, &standbys).await;
        }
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
        if is_due || !copies.is_consistent {
            schedule.last = Some((Instant::now(), set.protection.clone()));
            let captured = self
                .capture_mirror(replica, &mirror, set, &mut copies, Priority::Background)
                .await;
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
            (schedule.captured, schedule.served, schedule.retry) =
                (captured.ok(), Vec::new(), None);
        }
        let Some(captured) = &schedule.captured else {
            return;
        };
        let delivery = Delivery::default();
        let results = join_all(
            nodes
                .iter()
                .map(|node| self.send(replica, &mirror, (term, set), captured, node, &delivery)),
        )
        .await;
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(()) => schedule.served.push(node.id),
                // The standby reports its own problems, and the age of its copy shows all others.
                Err(failure) => {
                    debug!(data = set.name(), node = node.name, "{}", failure.text());
                    let attempts = schedule.retry.map_or(1, |(_, attempts)| attempts + 1);
                    schedule.retry = Some((Instant::now() + RETRY.pause(attempts), attempts));
                }
            }
        }
        if !mirror.is_trusted() {
            copies.is_consistent = false;
        }
    }

    /// Makes the mirror show the set as it is now.
    async fn capture_mirror(
        &self,
        replica: &Replica,
        mirror: &Arc<Mirror>,
        set: &DataSet,
        copies: &mut Copies,
        priority: Priority,
    ) -> Result<Captured, AgentError> {
        self.check_identity(replica, set).await?;

        let was_consistent = std::mem::take(&mut copies.is_consistent);
        let captured = self.capture(set, mirror, was_consistent, priority).await?;
        let mirror = Arc::clone(mirror);
        on_thread(priority, move || mirror.hash_clones()).await?;
        copies.is_consistent = true;
        Ok(captured)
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
        let mirror = self.open_mirror(replica, Priority::Normal).await?;
        let captured = self
            .capture_mirror(replica, &mirror, &set, copies, Priority::Normal)
            .await?;
        let sent = self
            .send(replica, &mirror, (&term, &set), &captured, node, delivery)
            .await;
        copies.is_consistent &= mirror.is_trusted();
        sent
    }

    async fn send(
        &self,
        replica: &Replica,
        mirror: &Arc<Mirror>,
        (term, set): (&Term, &DataSet),
        captured: &Captured,
        node: &Node,
        delivery: &Delivery,
    ) -> Result<(), AgentError> {
        let lost = |e: io::Error| {
            AgentError::failed(format!("the copy for node {} has failed: {e}", node.name))
        };
        let expect_done = |answer: io::Result<Message>| match answer.map_err(lost)? {
            Message::Done => Ok(()),
            Message::Failed { fault } => Err(AgentError::from(fault)),
            _ => Err(lost(io::ErrorKind::InvalidData.into())),
        };
        let began = Instant::now();
        let mut stream = self.context.nodes.open(node, SERVICE).await?;
        let offer = Message::Copy {
            term: term.clone(),
            label: Label {
                serial: (term.epoch, captured.taken),
                taken: 0,
                stack: set.stack.clone(),
                members: set.members.clone(),
                volumes: captured.volumes.clone(),
            },
            age: (now() - captured.taken).max(0),
            bytes: mirror.bytes()?,
            is_move: delivery.is_move,
            prepares: delivery.prepares,
        };
        send_message(&mut stream, &offer).await.map_err(lost)?;
        let mut interrupt = replica.interrupt.subscribe();
        let mut answer = async |stream: &mut wharfie_host::BoxedStream| {
            tokio::select! {
                answer = receive_message(stream) => answer,
                _ = interrupt.changed() => Err(io::ErrorKind::Interrupted.into()),
            }
        };
        expect_done(answer(&mut stream).await)?;
        let counted = if delivery.is_move {
            Arc::clone(&delivery.sent)
        } else {
            Arc::default()
        };
        let transfer = Transfer {
            priority: Priority::of_copy(delivery.is_move),
            rate: if delivery.is_move {
                0
            } else {
                set.protection.rate()
            },
            sent: Arc::clone(&counted),
            interrupt: Some(replica.interrupt.subscribe()),
        };
        let known = self
            .store()
            .await?
            .mirror(&term.lineage)
            .join(format!("index-of-{}", node.id));
        let mirror = Arc::clone(mirror);
        let sent = transfer.run(&mut stream, move |link| mirror.send(link, &known));
        match sent.await {
            Ok(()) => expect_done(answer(&mut stream).await)?,
            Err(e) => {
                let reason =
                    tokio::time::timeout(REASON_TIMEOUT, receive_message(&mut stream)).await;
                return match reason {
                    Ok(Ok(Message::Failed { fault })) => Err(fault.into()),
                    _ => Err(lost(e)),
                };
            }
        }
        let (bytes, took_ms) = (counted.load(Ordering::Relaxed), began.elapsed().as_millis());
        debug!(
            data = set.name(),
            node = node.name,
            bytes,
            took_ms,
            "sent a copy"
        );
        Ok(())
    }

    /// Tells the nodes that are no standbys any more to remove their copies, once all standbys have recent ones.
    async fn release_others(
        &self,
        replica: &Replica,
        term: &Term,
        set: &DataSet,
        standbys: &[String],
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
                && send_message(&mut stream, &Message::Release { term: term.clone() })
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
