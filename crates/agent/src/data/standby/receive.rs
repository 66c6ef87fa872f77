//! A standby's part: receives copies, verifies them, and gets what the services would need to start here.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::{debug, info, warn};
use wharfie_api::{Fault, bytes};
use wharfie_core::Stack;
use wharfie_core::data::descent::{Ancestry, Verdict};
use wharfie_core::data::retention::Cause;
use wharfie_core::data::{DataSet, Term};
use wharfie_core::stack::heal::Millis;
use wharfie_host::BoxedStream;
use wharfie_mirror::{Cursor, spare_bytes};

use super::{Copies, Duty, Label, Replica};
use crate::context::now;
use crate::data::DataManager;
use crate::data::install::new_snapshot;
use crate::data::link::{Priority, Transfer, on_thread, receive_message, send_message};
use crate::error::AgentError;
use crate::nodes::ConnectionHandler;

/// Name of the service through which a node receives copies.
pub(super) const SERVICE: &str = "standby";
/// Interval in which a copy is compared with its hashes, to find a failing disk.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// How long that holds up the next transfer at a time.
const SCRUB_SLICE: Duration = Duration::from_secs(1);
/// How long a copy is verified before a move.
const VERIFY_TIME: Duration = Duration::from_secs(30);
/// Interval of the check that images and secrets are still here.
const READY_INTERVAL: Duration = Duration::from_secs(60);

/// A message between a primary and a standby.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub(super) enum Message {
    /// Primary: here is a copy. The standby answers before and after the transfer.
    Copy {
        term: Term,
        label: Label,
        /// Time since the instant that it shows. The two clocks may differ.
        age: Millis,
        /// Size of its files.
        bytes: u64,
        is_move: bool,
        prepares: bool,
    },
    /// Primary: here are the files as they are now, for a standby without a copy. It answers in the same way.
    Seed {
        term: Term,
        bytes: u64,
    },
    /// Primary: remove your copy.
    Release {
        term: Term,
        #[serde(default)]
        ancestry: Ancestry,
    },
    Done,
    Failed {
        fault: Fault,
    },
}

/// When a standby has last fetched what the services need, and for which version of their stack.
#[derive(Default)]
pub(super) struct Readiness(Option<(Instant, Arc<Stack>)>);

pub(in crate::data) fn offer(manager: &Arc<DataManager>) {
    let own = Arc::clone(manager);
    manager.context.nodes.offer(SERVICE, move || {
        let manager = Arc::clone(&own);
        let serve: ConnectionHandler =
            Box::new(|stream| Box::pin(async move { manager.serve(stream).await }));
        Box::pin(async { Ok(serve) })
    });
}

impl DataManager {
    async fn serve(&self, mut stream: BoxedStream) {
        let served = match receive_message(&mut stream).await {
            Ok(Message::Copy {
                term,
                mut label,
                age,
                bytes,
                is_move,
                prepares,
            }) => {
                label.taken = now() - age;
                let priority = Priority::of_copy(is_move);
                let received = self
                    .receive(&term, Some(&label), bytes, priority, &mut stream)
                    .await;
                match received {
                    Ok(()) if prepares => self.prepare_for_move(&term).await,
                    received => received,
                }
            }
            Ok(Message::Seed { term, bytes }) => {
                self.receive(&term, None, bytes, Priority::Background, &mut stream)
                    .await
            }
            Ok(Message::Release { term, ancestry }) => self.release(&term, &ancestry).await,
            _ => return debug!("unexpected first message from a primary"),
        };
        let last = served.map_or_else(
            |failure| Message::Failed {
                fault: failure.into(),
            },
            |()| Message::Done,
        );
        // The primary may be gone.
        let _ = send_message(&mut stream, &last).await;
    }

    /// Locks the copy for a primary. Fails unless this node knows it as that.
    async fn lock_for<'r>(
        &self,
        replica: &'r Replica,
        claimed: &Term,
    ) -> Result<tokio::sync::MutexGuard<'r, Copies>, AgentError> {
        let check = || {
            let is_newer = replica
                .shown()
                .label
                .as_ref()
                .is_some_and(|label| label.serial.0 > claimed.epoch);
            let is_primary = self
                .term(replica)
                .is_some_and(|term| term.node == claimed.node);
            let refusal = || {
                AgentError::failed(format!(
                    "node {} knows of another primary",
                    self.context.nodes.me().name
                ))
                .help("try again")
            };
            (is_primary && !is_newer && !replica.record().has_data)
                .then_some(())
                .ok_or_else(refusal)
        };
        self.recover_role(replica, claimed).await?;
        check()?;
        // A transfer that is still running is one that its sender has given up.
        let copies = replica.lock_urgently().await;
        check().map(|()| copies)
    }

    /// Keeps this node's copy, unless a primary with an ancestry has all of its writes. The caller holds `copies`.
    async fn check_descent(
        &self,
        replica: &Replica,
        term: &Term,
        ancestry: &Ancestry,
    ) -> Result<(), AgentError> {
        let mut ancestry = ancestry.clone();
        // A primary that names no ancestry cannot say when it was chosen either.
        if ancestry == Ancestry::default() {
            ancestry.chosen_in = term.epoch;
        }
        let own = replica.shown().label.clone();
        let verdict = own.as_ref().map(|own| ancestry.judge(own.position()));
        let is_refused = verdict == Some(Verdict::Refuse);
        replica.shown().outdated_in = is_refused.then_some(term.epoch);
        self.report(replica);
        if is_refused {
            let node = self.context.nodes.me().name;
            return Err(AgentError::failed(format!(
                "the copy on node {node} has writes that the primary lacks"
            ))
            .help("`wharfie status` prints the commands that choose between them"));
        }
        let (Some(own), Some(Verdict::SetAside)) = (own, verdict) else {
            return Ok(());
        };
        let protection = self
            .set_of(term)
            .map(|set| set.protection)
            .unwrap_or_default();
        // Programs may empty their volumes often, and only a few snapshots with this cause are kept.
        let cause = if term.is_default {
            Cause::Standby
        } else {
            Cause::Unreplicated
        };
        let mut snapshot = new_snapshot(&own.stack, &own.members, &protection, cause);
        snapshot.taken = own.taken;
        let mirror = self.open_mirror(replica, Priority::Normal).await?;
        let kept = self.add_snapshot(mirror, snapshot).await;
        self.show_mirror(replica);
        let id = kept?.id;
        warn!(data = ?term.members, snapshot = id, "kept the copy, since the primary may lack some of its writes");
        Ok(())
    }

    /// Receives a copy, or a seed if there is no label.
    async fn receive(
        &self,
        term: &Term,
        label: Option<&Label>,
        bytes: u64,
        priority: Priority,
        stream: &mut BoxedStream,
    ) -> Result<(), AgentError> {
        let known = self
            .context
            .cache
            .all_terms()
            .0
            .get(&term.lineage)
            .map(|term| self.replica(term));
        let replica = known.ok_or_else(|| {
            AgentError::failed("the data set is not known there yet").help("try again")
        })?;
        let _copies = self.lock_for(&replica, term).await?;
        if let Some(label) = label {
            self.check_descent(&replica, term, &label.ancestry).await?;
        }
        let node = self.context.nodes.me().name;
        let failed = |e: &io::Error| {
            let failure = AgentError::failed(format!("node {node} cannot store the copy: {e}"));
            if e.kind() == ErrorKind::StorageFull {
                failure.help(format!("free some space on {node}"))
            } else {
                failure
            }
        };
        let mirror = self.open_mirror(&replica, priority).await;
        let mirror = mirror.inspect_err(|failure| {
            self.show_problem(&replica, Duty::Copy, Some(failure.clone()))
        })?;
        let needed = bytes.saturating_sub(mirror.bytes()?);
        let _room = if term.is_default {
            // Its loop has paused as that of a voter.
            replica.wake_copies.notify_one();
            let show = |failure: &AgentError| {
                self.show_problem(&replica, Duty::Copy, Some(failure.clone()))
            };
            Some(self.reserve_room(needed).await.inspect_err(show)?)
        } else {
            None
        };
        let spare = spare_bytes(&self.store().await?.0)?;
        if needed > spare {
            let text = format!(
                "it needs {} more, and its disk can spare {}",
                bytes::decimal(needed),
                bytes::decimal(spare)
            );
            let failure = failed(&io::Error::new(ErrorKind::StorageFull, text));
            self.show_problem(&replica, Duty::Copy, Some(failure.clone()));
            return Err(failure);
        }
        send_message(stream, &Message::Done).await?;
        let transfer = Transfer {
            interrupt: Some(replica.interrupt.subscribe()),
            ..Transfer::new(priority)
        };
        let label = label
            .map(serde_json::to_vec)
            .transpose()
            .map_err(io::Error::from)?;
        let received = transfer
            .run(stream, move |link| match label {
                Some(label) => mirror.receive(link, Some(&label)),
                None => mirror.receive_seed(link),
            })
            .await;
        self.show_mirror(&replica);
        // A connection that breaks is no problem of this node.
        let is_own = |e: &&io::Error| {
            e.raw_os_error().is_some()
                || matches!(
                    e.kind(),
                    ErrorKind::StorageFull
                        | ErrorKind::InvalidData
                        | ErrorKind::Unsupported
                        | ErrorKind::PermissionDenied
                )
        };
        self.show_problem(
            &replica,
            Duty::Copy,
            received.as_ref().err().filter(is_own).map(failed),
        );
        received.map_err(|e| failed(&e))
    }

    async fn release(&self, term: &Term, ancestry: &Ancestry) -> Result<(), AgentError> {
        let Some(replica) = self.state().replicas.get(&term.lineage).cloned() else {
            return Ok(());
        };
        let mut copies = self.lock_for(&replica, term).await?;
        self.check_descent(&replica, term, ancestry).await?;
        let store = self.store().await?;
        let lineage = term.lineage.clone();
        on_thread(Priority::Background, move || {
            store.discard(&store.mirror(&lineage)).map(drop)
        })
        .await?;
        info!(data = ?term.members, "this node is no standby any more");
        *copies = Copies::default();
        self.show_mirror(&replica);
        [Duty::Copy, Duty::Readiness]
            .into_iter()
            .for_each(|duty| self.show_problem(&replica, duty, None));
        Ok(())
    }

    async fn prepare_for_move(&self, term: &Term) -> Result<(), AgentError> {
        let replica = self.replica(term);
        let _copies = replica.copies.lock().await;
        self.verify(&replica, Cursor::default(), VERIFY_TIME, Priority::Normal)
            .await?;
        match self.set_of(term) {
            Some(set) => self.fetch_needs(&set).await,
            None => Ok(()),
        }
    }

    /// Gets the images and secrets of a set's services while the primary is up, which may be the only node that has them.
    async fn fetch_needs(&self, set: &DataSet) -> Result<(), AgentError> {
        let stack = self.context.cache.desired(&set.stack);
        let services: Vec<&str> = set.services.iter().map(String::as_str).collect();
        let fetched = self.stacks.fetch_images_of(&stack.project, &services).await;
        fetched.map_err(|e| AgentError {
            what: format!("its services could not start there: {}", e.what),
            ..e
        })?;
        if set.protection.backup().is_some() {
            self.check_can_back_up(set).await?;
        }
        Ok(())
    }

    /// Fetches what the services need, and verifies a part of the copy. A standby does this between transfers.
    pub(super) async fn get_ready(
        &self,
        replica: &Arc<Replica>,
        set: &DataSet,
        readiness: &mut Readiness,
    ) {
        if replica.shown().label.is_none() {
            return;
        }
        let stack = self.context.cache.desired(&set.stack);
        let is_ready = |(at, known): &(Instant, Arc<Stack>)| {
            at.elapsed() < READY_INTERVAL && Arc::ptr_eq(known, &stack)
        };
        // The images of a default copy would take disk space beyond its limit. Builds have spare copies.
        if !set.protection.is_default() && !readiness.0.as_ref().is_some_and(is_ready) {
            // A new term must not wait for an image.
            let fetched = tokio::select! {
                fetched = self.fetch_needs(set) => fetched,
                () = replica.wake_copies.notified() => return replica.wake_copies.notify_one(),
            };
            self.show_problem(
                replica,
                Duty::Readiness,
                fetched.err().filter(|e| !e.is_unavailable()),
            );
            readiness.0 = Some((Instant::now(), stack));
        }
        let Ok(mut copies) = replica.copies.try_lock() else {
            return;
        };
        if copies
            .scrub
            .1
            .is_none_or(|at| at.elapsed() > SCRUB_INTERVAL)
            && replica.shown().label.is_some()
        {
            let cursor = std::mem::take(&mut copies.scrub.0);
            match self
                .verify(replica, cursor, SCRUB_SLICE, Priority::Background)
                .await
            {
                Ok(Some(cursor)) => copies.scrub.0 = cursor,
                Ok(None) => copies.scrub.1 = Some(Instant::now()),
                Err(_) => {}
            }
        }
    }
}
