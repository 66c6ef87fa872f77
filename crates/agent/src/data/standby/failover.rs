//! Makes a standby the primary: by itself, on a command, or at the end of a move.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use wharfie_core::data::lease::{Ask, Ballot, Holder, Request, Tally};
use wharfie_core::data::{self, DataSet, Term, describe_age};
use wharfie_mirror::Cursor;
use wharfie_time::{Millis, millis};

use super::lease::{boot, monotonic};
use super::{Duty, Replica};
use crate::context::now;
use crate::data::link::{Priority, on_thread};
use crate::data::{DataManager, Progress};
use crate::error::AgentError;
use crate::kinds::CONDITION;

/// Interval of a standby's checks.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// How long a copy is compared with its hashes before it takes over. The rest was verified within the last day.
const VERIFY_TIME: Duration = Duration::from_secs(3);
/// Time in which a promoted copy is in place, unless it has to be copied to another file system.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);

impl DataManager {
    async fn ask_for(&self, term: &Term, ask: Ask, ballot: Ballot) -> Tally {
        let (lineage, node) = (term.lineage.clone(), self.context.nodes.id());
        self.ask_voters(&Request {
            lineage,
            node,
            ballot,
            ask,
        })
        .await
    }

    /// Takes a set over if its primary is lost. Returns the pause until the next check.
    pub(super) async fn watch_primary(
        &self,
        replica: &Arc<Replica>,
        term: &Term,
        expired_since: &mut Option<Instant>,
    ) -> Duration {
        let set = self
            .set_of(term)
            .filter(|set| set.protection.is_automatic());
        let since = expired_since.take();
        let Some(set) =
            set.filter(|_| replica.shown().label.is_some() && !self.context.is_closing())
        else {
            return super::CHECK_INTERVAL;
        };
        let is_up = self
            .context
            .nodes
            .by_id(&term.node)
            .is_some_and(|node| node.may_answer());
        if is_up && !replica.voter.lock().await.has_expired(monotonic()) {
            return super::CHECK_INTERVAL;
        }
        let probe = self.ask_for(term, Ask::Probe, Ballot::default()).await;
        if !probe.is_granted() {
            return WATCH_INTERVAL;
        }
        let since = *expired_since.insert(since.unwrap_or_else(Instant::now));
        if data::may_take_over(
            &self.context.snapshot(),
            &set,
            term,
            now(),
            millis(since.elapsed()),
        ) && let Err(e) = self.take_over(replica, term, probe.next_ballot(term)).await
        {
            warn!(data = set.name(), "cannot take over: {}", e.text());
        }
        WATCH_INTERVAL
    }

    async fn take_over(
        &self,
        replica: &Replica,
        term: &Term,
        ballot: Ballot,
    ) -> Result<(), AgentError> {
        let _copies = replica.lock_urgently().await;
        let taken = self.check_copy(replica).await?;
        if !self.ask_for(term, Ask::TakeOver, ballot).await.is_granted() {
            return Err(AgentError::failed("no majority of the nodes agrees"));
        }
        let former = self.context.name_of(&term.node);
        let age = describe_age(now() - taken);
        warn!(data = ?term.members, "taking over from node {former}, with a copy that is {age} old");
        let me = self.context.nodes.me();
        let next = term.next(ballot.epoch, &me.id, now());
        let condition = data::failover_condition(&next, &former, &me.name, taken);
        self.write_term_with(
            &next,
            "failover",
            vec![CONDITION.put(condition.key(), &condition)],
        )
        .await
    }

    /// Fails unless this node has a whole copy. Returns the instant that it shows. The caller holds `copies`.
    async fn check_copy(&self, replica: &Replica) -> Result<Millis, AgentError> {
        let node = self.context.nodes.me().name;
        let none = || {
            AgentError::failed(format!("node {node} has no complete copy"))
                .help("`wharfie volume ls` shows which nodes have one")
        };
        replica.shown().label.as_ref().ok_or_else(none)?;
        self.verify(replica, Cursor::default(), VERIFY_TIME, Priority::Normal)
            .await?;
        Ok(replica.shown().label.as_ref().ok_or_else(none)?.taken)
    }

    /// Compares a part of the copy with its hashes. Returns where to go on, unless the end was reached. A damaged copy no
    /// longer counts, and the next transfer repairs it. The caller holds `copies`.
    pub(super) async fn verify(
        &self,
        replica: &Replica,
        mut cursor: Cursor,
        time: Duration,
        priority: Priority,
    ) -> Result<Option<Cursor>, AgentError> {
        let mirror = self.open_mirror(replica, priority).await?;
        let verified = on_thread(priority, move || {
            match mirror.verify(&mut cursor, Some(std::time::Instant::now() + time)) {
                Ok(is_done) => Ok((!is_done).then_some(cursor)),
                Err(e) => mirror.distrust().and(Err(e)),
            }
        });
        let verified = verified.await.map_err(|e| {
            AgentError::failed(format!(
                "the copy on node {} is damaged: {e}",
                self.context.nodes.me().name
            ))
            .help("check that node's disk. The copy is repaired as long as the primary is up")
        });
        if let Err(failure) = &verified {
            self.show_mirror(replica);
            self.show_problem(replica, Duty::Copy, Some(failure.clone()));
        }
        verified
    }

    /// Makes this node the primary on a command: with its copy, or with its data if it is the primary already.
    pub(in crate::data) async fn promote(
        &self,
        set: &DataSet,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        let (me, name) = (self.context.nodes.me(), set.name());
        let no_term = || {
            AgentError::failed(format!("{name} has no standby copies"))
                .help("`x-wharfie: {standby: 1}` asks for one")
        };
        let term = self
            .context
            .cache
            .terms()
            .of(set)
            .ok_or_else(no_term)?
            .clone();
        let replica = self.replica(&term);
        if !data::eligible_nodes(&self.context.snapshot(), set).contains(&me.id) {
            return Err(AgentError::failed(format!(
                "the constraints of the services of {name} rule out node {}",
                me.name
            )));
        }
        let copies = replica.lock_urgently().await;
        if term.node != me.id {
            self.check_is_lost(&term)?;
            progress.at("verifying the copy");
            self.check_copy(&replica).await?;
        } else if !replica.role().has_data {
            progress.note(format!(
                "node {} has neither the data nor a copy of it",
                me.name
            ));
            return Err(
                AgentError::failed(format!("{name} is not on node {}", me.name))
                    .help("promote a node that has a copy"),
            );
        }
        let lease = replica.lease.lock().await;
        let ballot = self
            .ask_for(&term, Ask::Probe, Ballot::default())
            .await
            .next_ballot(&term);
        let tally = self.ask_for(&term, Ask::Force, ballot).await;
        let others = tally.answers.iter().map(|answer| answer.wait_ms);
        let wait = others
            .max()
            .filter(|_| set.protection.is_automatic() && term.node != me.id)
            .unwrap_or(0);
        progress.at("waiting until the former primary's lease has expired");
        tokio::time::sleep(Duration::from_millis(wait.unsigned_abs())).await;
        if self
            .term(&replica)
            .is_none_or(|current| current.node != term.node)
        {
            return Err(AgentError::failed(format!(
                "another node has taken {name} over meanwhile"
            ))
            .help("see `wharfie volume ls`"));
        }
        let changed = self.change_role(&replica, |role| {
            (role.holder, role.handed_over) = (Holder::default(), None);
            role.created.clear();
            // Without a majority, the user vouches for it.
            role.held_in_boot = boot().filter(|_| !tally.is_granted());
        });
        changed.await?;
        info!(
            data = name,
            has_majority = tally.is_granted(),
            "promoted by a command"
        );
        self.write_term(&term.next(ballot.epoch, &me.id, now()), "volume promote")
            .await?;
        drop((copies, lease));
        progress.at("putting the copy in place");
        self.wait_until_usable(&replica).await
    }

    /// Fails if the primary works. A move loses nothing then.
    fn check_is_lost(&self, term: &Term) -> Result<(), AgentError> {
        let primary = self
            .context
            .nodes
            .by_id(&term.node)
            .filter(|node| node.may_answer());
        let Some((report, primary)) =
            primary.and_then(|node| Some((self.context.nodes.report_of(&node)?, node)))
        else {
            return Ok(());
        };
        if report.engine_away.is_some()
            || report
                .data
                .iter()
                .any(|data| data.lineage == term.lineage && !data.problem.is_empty())
        {
            return Ok(());
        }
        let (name, me) = (
            term.members.first().map_or("", String::as_str),
            self.context.nodes.me().name,
        );
        Err(AgentError::failed(format!(
            "{name} is in use on node {}, which is up: a promotion would lose the last writes",
            primary.name
        ))
        .help(format!("`wharfie volume move {name} {me}` loses nothing")))
    }

    async fn wait_until_usable(&self, replica: &Replica) -> Result<(), AgentError> {
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        while let Some(why) = self.term(replica).and_then(|term| self.obstacle(&term)) {
            if Instant::now() > deadline {
                return Err(AgentError::failed(format!(
                    "the node was promoted, but its services still wait for {why}"
                ))
                .help("`wharfie status` shows more"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.context.notify.repair_stacks();
        Ok(())
    }

    /// Makes another node the primary. It has a copy with all writes, and the caller has stopped the tasks.
    pub(crate) async fn hand_over(&self, replica: &Replica, to: &str) -> Result<(), AgentError> {
        let mut lease = replica.lease.lock().await;
        let term = self
            .term(replica)
            .filter(|term| term.node == self.context.nodes.id());
        let term =
            term.ok_or_else(|| AgentError::failed("another node has taken over meanwhile"))?;
        self.hold(replica, &mut lease, &term).await?;
        self.change_role(replica, |role| role.holder.leave_epoch(&term))
            .await?;
        self.ask_as_primary(replica, &mut lease, &term, true)
            .await?;
        let epoch = replica.shown().agreed_epoch;
        self.change_role(replica, |role| role.handed_over = Some(epoch))
            .await?;
        self.write_term(&term.next(epoch, to, now()), "volume move")
            .await
    }
}
