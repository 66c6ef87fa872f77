//! The primary's side of one transfer to a standby.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tracing::debug;
use wharfie_api::Node;
use wharfie_core::data::{DataSet, Term};
use wharfie_host::BoxedStream;

use super::outgoing::Outgoing;
use super::receive::{Message, SERVICE};
use super::{Label, Replica};
use crate::context::now;
use crate::data::DataManager;
use crate::data::capture::Captured;
use crate::data::link::{BlockingStream, Priority, Transfer, receive_message, send_message};
use crate::error::AgentError;

/// Time in which a standby that has failed says why.
pub(super) const REASON_TIMEOUT: Duration = Duration::from_millis(500);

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

/// A data set of which this node is the primary.
pub(super) struct Sender<'a> {
    pub(super) manager: &'a DataManager,
    pub(super) replica: &'a Replica,
    pub(super) term: &'a Term,
    pub(super) set: &'a DataSet,
}

impl Sender<'_> {
    /// Sends the last capture. The caller holds `copies`.
    pub(super) async fn send(
        &self,
        outgoing: &Outgoing,
        captured: &Captured,
        node: &Node,
        delivery: &Delivery,
    ) -> Result<(), AgentError> {
        let ancestry = self.replica.ancestry();
        let offer = Message::Copy {
            term: self.term.clone(),
            label: Label {
                serial: (self.term.epoch, ancestry.last()),
                ancestry,
                taken: 0,
                stack: self.set.stack.clone(),
                members: self.set.members.clone(),
                volumes: captured.volumes.clone(),
                default_of: self.term.is_default.then(|| self.term.node.clone()),
            },
            age: (now() - captured.taken).max(0),
            bytes: outgoing.bytes()?,
            is_move: delivery.is_move,
            prepares: delivery.prepares,
        };
        let outgoing = outgoing.clone();
        self.deliver(node, offer, delivery, move |link, known| {
            outgoing.send(link, known)
        })
        .await
    }

    /// Makes an offer, and runs the work if the node accepts it. The work gets the file for the node's index.
    pub(super) async fn deliver(
        &self,
        node: &Node,
        offer: Message,
        delivery: &Delivery,
        work: impl FnOnce(&mut BlockingStream, &Path) -> io::Result<()> + Send + 'static,
    ) -> Result<(), AgentError> {
        let lost = |e: io::Error| {
            AgentError::failed(format!("the copy for node {} has failed: {e}", node.name))
        };
        let mut interrupt = self.replica.interrupt.subscribe();
        let mut expect_done = async |stream: &mut BoxedStream| {
            let answer = tokio::select! {
                answer = receive_message(stream) => answer,
                _ = interrupt.changed() => Err(io::ErrorKind::Interrupted.into()),
            };
            match answer.map_err(lost)? {
                Message::Done => Ok(()),
                Message::Failed { fault } => Err(AgentError::from(fault)),
                _ => Err(lost(io::ErrorKind::InvalidData.into())),
            }
        };
        let began = Instant::now();
        let sent_before = delivery.sent.load(Ordering::Relaxed);
        let mut stream = self.manager.context.nodes.open(node, SERVICE).await?;
        send_message(&mut stream, &offer).await.map_err(lost)?;
        expect_done(&mut stream).await?;
        let transfer = Transfer {
            priority: Priority::of_copy(delivery.is_move),
            rate: if delivery.is_move {
                0
            } else {
                self.set.protection.rate()
            },
            sent: Arc::clone(&delivery.sent),
            interrupt: Some(self.replica.interrupt.subscribe()),
        };
        let directory = self.manager.store().await?.mirror(&self.term.lineage);
        let known = directory.join(format!("index-of-{}", node.id));
        if let Err(e) = transfer
            .run(&mut stream, move |link| work(link, &known))
            .await
        {
            return match tokio::time::timeout(REASON_TIMEOUT, receive_message(&mut stream)).await {
                Ok(Ok(Message::Failed { fault })) => Err(fault.into()),
                _ => Err(lost(e)),
            };
        }
        expect_done(&mut stream).await?;
        let bytes = delivery.sent.load(Ordering::Relaxed) - sent_before;
        let took_ms = began.elapsed().as_millis();
        debug!(
            data = self.set.name(),
            node = node.name.as_str(),
            bytes,
            took_ms,
            "sent a copy"
        );
        Ok(())
    }
}
