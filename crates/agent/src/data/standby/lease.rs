//! The votes on who may write: this node's answers, and its requests as the primary. [`wharfie_core::data::lease`] explains
//! them.

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::warn;
use wharfie_api::routes;
use wharfie_core::data::Term;
use wharfie_core::data::lease::{
    Answer, Ask, FENCE_MS, MIN_VOTERS, RENEW_MS, Request, Tally, could_fail_over,
};
use wharfie_core::heal::Millis;
use wharfie_spawn::{join_all, spawn};
use wharfie_time::millis;

use super::fences::{Fences, namespaces};
use super::{Duty, Replica, VOTE_PREFIX};
use crate::context::now;
use crate::data::DataManager;
use crate::error::AgentError;
use crate::executors::blocking;

/// Time in which the voters have to answer.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time in which the others may still answer, once a majority has agreed.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// Time in which the Engine has to list its containers. The lease is renewed for the known ones if it does not.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a vote that has failed, and between the checks of a standby.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Interval of the votes on a set that is held for good. They only bring new voters up to date.
const HOLD_INTERVAL: Duration = Duration::from_secs(30);
/// How long a vote may fail before that is a problem. The other nodes may be starting, or still learn of a term.
const GRACE: Duration = Duration::from_secs(5);

/// Milliseconds on a clock that nobody sets.
pub(super) fn monotonic() -> Millis {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    millis(START.elapsed())
}

pub(super) fn boot() -> Option<String> {
    Some(crate::boot_id::boot_id().to_owned())
}

/// The primary's state between votes.
#[derive(Default)]
pub(super) struct Lease {
    fences: Fences,
    /// Whether the last vote has had a majority.
    was_granted: bool,
    failing_since: Option<Instant>,
}

/// Keeps a set held while one of its containers starts.
pub(crate) struct StartPermit(Arc<Replica>);

impl Drop for StartPermit {
    fn drop(&mut self) {
        self.0.shown().starting -= 1;
        self.0.wake_lease.notify_one();
    }
}

impl Replica {
    pub(super) fn is_held(&self) -> bool {
        self.shown().role.held_in_boot == boot()
    }
}

impl DataManager {
    /// Answers a request, once the grant is on the disk.
    pub(crate) async fn vote(&self, request: &Request) -> Result<Answer, AgentError> {
        let terms = self.context.cache.terms();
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
            let (nodes, request) = (Arc::clone(&self.context.nodes), request.clone());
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

    /// Why services that use the data of a term must not start on this node. It completes "waits for".
    pub(crate) fn obstacle(&self, term: &Term) -> Option<String> {
        let (name, replica) = (term.members.first()?, self.replica(term));
        if term.node != self.context.nodes.id() {
            return Some(format!(
                "{name}, which is in use on node {}",
                self.context.name_of(&term.node)
            ));
        }
        if !replica.role().has_data {
            return Some(format!("{name}, whose copy is being put in place"));
        }
        let is_leased = replica
            .shown()
            .leased_until
            .is_some_and(|until| Instant::now() < until);
        (!is_leased && !replica.is_held()).then(|| {
            let me = self.context.nodes.me().name;
            format!(
                "a majority of the nodes to confirm that no standby has taken {name} over. If none has: `wharfie volume promote --to {me} {name}`"
            )
        })
    }

    /// Holds a set for the start of a container. The error completes "waits for".
    pub(crate) async fn permit_start(&self, term: &Term) -> Result<StartPermit, String> {
        let replica = self.replica(term);
        // The Engine creates a volume with the container, if it was removed after the plan was made.
        if let Some(set) = self
            .set_of(term)
            .filter(|_| !replica.role().created.is_empty())
        {
            let checked = self.check_identity(&replica, &set).await;
            checked.map_err(|failure| format!("its data: {}", failure.text()))?;
        }
        let mut lease = replica.lease.lock().await;
        replica.shown().starting += 1;
        let permit = StartPermit(Arc::clone(&replica));
        let term = self.term(&replica).unwrap_or_else(|| term.clone());
        if term.node == self.context.nodes.id() && replica.role().has_data && !replica.is_held() {
            self.hold(&replica, &mut lease, &term)
                .await
                .map_err(|failure| format!("its data: {}", failure.text()))?;
        }
        self.obstacle(&term).map_or(Ok(permit), Err)
    }

    /// Holds the sets that have a lease, since the agent stops. Their containers go on, and no standby takes over by itself.
    pub(crate) async fn hold_all(&self) {
        let replicas: Vec<Arc<Replica>> = self.state().replicas.values().cloned().collect();
        let hold = async |replica: &Arc<Replica>| {
            let mut lease = replica.lease.lock().await;
            let term = self
                .term(replica)
                .filter(|term| term.node == self.context.nodes.id());
            if let Some(term) = term.filter(|_| replica.role().has_data && !replica.is_held())
                && let Err(e) = self.hold(replica, &mut lease, &term).await
            {
                warn!(data = ?term.members, "its containers will be cut off until an agent is back: {}", e.text());
            }
        };
        join_all(replicas.iter().map(hold)).await;
    }

    /// Keeps the lease as the primary, and watches it as a standby.
    pub(super) async fn keep_lease(&self, replica: &Arc<Replica>) -> Infallible {
        let mut expired_since = None;
        loop {
            let pause = match self.term(replica) {
                Some(term) if term.node == self.context.nodes.id() => self.renew(replica).await,
                Some(term) => {
                    self.show_problem(replica, Duty::Lease, None);
                    self.watch_primary(replica, &term, &mut expired_since).await
                }
                None => HOLD_INTERVAL,
            };
            let _ = timeout(pause, replica.wake_lease.notified()).await;
        }
    }

    /// One vote of the primary. Returns the pause until the next.
    async fn renew(&self, replica: &Arc<Replica>) -> Duration {
        let mut lease = replica.lease.lock().await;
        let term = self
            .term(replica)
            .filter(|term| term.node == self.context.nodes.id());
        let Some(term) = term.filter(|_| replica.role().has_data && !self.context.is_closing())
        else {
            return RETRY_PAUSE;
        };
        let set = self.set_of(&term);
        let is_automatic = set.is_some_and(|set| set.protection.is_automatic())
            && self.context.nodes.count() >= MIN_VOTERS;
        let (was_blocked, began) = (self.obstacle(&term).is_some(), Instant::now());
        // A set that is held runs without the other nodes. It gives that up only while they answer.
        let keeps_hold = replica.is_held() && !lease.was_granted;
        // A node that is being cut off must not ask for a hold, which might arrive although no answer does.
        let is_last_resort =
            lease.was_granted && !could_fail_over(self.context.nodes.count(), self.others_up());
        let holds = keeps_hold || is_last_resort || replica.shown().starting > 0;
        let voted = match is_automatic && !holds {
            true => self.lease(replica, &mut lease, &term).await,
            false => self.hold(replica, &mut lease, &term).await,
        };
        if was_blocked && self.obstacle(&term).is_none() {
            self.context.notify.repair_stacks();
            replica.wake_copies.notify_one();
        }
        lease.failing_since = voted.is_err().then(|| lease.failing_since.unwrap_or(began));
        let is_lasting = lease
            .failing_since
            .is_some_and(|since| since.elapsed() > GRACE);
        let is_harmless = replica.is_held() && !is_automatic;
        self.show_problem(
            replica,
            Duty::Lease,
            voted.clone().err().filter(|_| is_lasting && !is_harmless),
        );
        match voted {
            _ if is_harmless
                && self
                    .set_of(&term)
                    .is_none_or(|set| !set.protection.is_automatic()) =>
            {
                HOLD_INTERVAL
            }
            Err(_) if !replica.is_held() => RETRY_PAUSE,
            Ok(()) if is_automatic && keeps_hold => RETRY_PAUSE,
            _ => Duration::from_millis(RENEW_MS.unsigned_abs()).saturating_sub(began.elapsed()),
        }
    }

    /// Number of the other members that answer, and whose agents are not stopping.
    fn others_up(&self) -> usize {
        let nodes = &self.context.nodes;
        let stays = |node: &wharfie_api::Node| {
            nodes
                .report_of(node)
                .is_some_and(|report| !report.leaving && !report.going)
        };
        nodes
            .remaining()
            .iter()
            .filter(|node| !node.me && node.may_answer() && stays(node))
            .count()
    }

    /// Brings the fences up to date with the containers. Returns false if the Engine does not answer.
    async fn find_fences(&self, lease: &mut Lease, term: &Term) -> Result<bool, AgentError> {
        let (Ok(engine), set) = (self.context.engine(), self.set_of(term)) else {
            return Ok(false);
        };
        match timeout(LIST_TIMEOUT, namespaces(&engine, term, set.as_ref())).await {
            Ok(Ok(found)) => blocking(|| lease.fences.update(&found)).map(|()| true),
            Ok(Err(failure)) if !failure.is_unavailable() => Err(failure),
            _ => Ok(false),
        }
    }

    /// Asks for a lease. If the containers cannot be fenced, the set is held instead.
    async fn lease(
        &self,
        replica: &Replica,
        lease: &mut Lease,
        term: &Term,
    ) -> Result<(), AgentError> {
        let is_held = replica.is_held();
        let fenced = match self.find_fences(lease, term).await {
            // Containers may have started that have no fence.
            Ok(false) if is_held => return self.hold(replica, lease, term).await,
            Ok(_) => Ok(Instant::now())
                .and_then(|began| blocking(|| lease.fences.start_timers(is_held)).map(|()| began)),
            Err(failure) => Err(failure),
        };
        let until = match fenced {
            Ok(began) => began + Duration::from_millis(FENCE_MS.unsigned_abs()),
            Err(failure) => return self.hold(replica, lease, term).await.and(Err(failure)),
        };
        if is_held {
            replica.shown().leased_until = Some(until);
        }
        self.ask_as_primary(replica, lease, term, false).await?;
        blocking(|| lease.fences.follow_timers())?;
        replica.shown().leased_until = Some(until);
        self.write_agreed_epoch(replica, term).await
    }

    /// Asks for a hold, and removes the fences.
    pub(super) async fn hold(
        &self,
        replica: &Replica,
        lease: &mut Lease,
        term: &Term,
    ) -> Result<(), AgentError> {
        let mut term = term.clone();
        if !replica.is_held() && !replica.role().holder.may_begin_hold(&term) {
            self.ask_as_primary(replica, lease, &term, false).await?;
            self.write_agreed_epoch(replica, &term).await?;
            term = term.next(replica.shown().agreed_epoch, &term.node, now());
        }
        let term = &term;
        let held = self.ask_as_primary(replica, lease, term, true).await;
        if held.is_ok() {
            self.change_role(replica, |role| role.held_in_boot = boot())
                .await?;
        }
        if replica.is_held() && !lease.fences.are_removed {
            let is_complete = self.find_fences(lease, term).await.unwrap_or(false);
            blocking(|| lease.fences.remove())?;
            lease.fences.are_removed = is_complete;
        }
        held?;
        self.write_agreed_epoch(replica, term).await
    }

    pub(super) async fn ask_as_primary(
        &self,
        replica: &Replica,
        lease: &mut Lease,
        term: &Term,
        hold: bool,
    ) -> Result<(), AgentError> {
        let mut holder = replica.role().holder;
        let request = holder.request(term, hold);
        let asks = self.change_role(replica, |role| {
            role.holder = holder.clone();
            role.held_in_boot.take_if(|_| !hold);
        });
        asks.await?;
        let tally = self.ask_voters(&request).await;
        lease.was_granted = tally.is_granted();
        replica.shown().agreed_epoch = if tally.is_granted() {
            request.ballot.epoch
        } else {
            0
        };
        holder.note(term, &tally);
        self.change_role(replica, |role| role.holder = holder)
            .await?;
        if tally.is_granted() {
            return Ok(());
        }
        if !replica.is_held() && tally.is_left_without_primary(term) {
            let ballot = tally.next_ballot(term);
            if self
                .ask_voters(&Request {
                    ballot,
                    ask: Ask::TakeOver,
                    ..request
                })
                .await
                .is_granted()
            {
                self.write_term(&term.next(ballot.epoch, &term.node, now()), "lease")
                    .await?;
            }
        }
        let (agreeing, me) = (
            tally
                .answers
                .iter()
                .filter(|answer| answer.is_granted)
                .count(),
            self.context.nodes.me().name,
        );
        let name = term.members.first().map_or("", String::as_str);
        let effect = if replica.is_held() {
            ""
        } else {
            "; without a majority, its containers are cut off"
        };
        Err(AgentError::failed(format!("only {agreeing} of {} nodes confirm that it is the primary{effect}", tally.voters))
            .help(format!("bring the other nodes back. If none of them has taken over: `wharfie volume promote --to {me} {name}`")))
    }

    /// Begins a new term if the last vote was for one.
    async fn write_agreed_epoch(&self, replica: &Replica, term: &Term) -> Result<(), AgentError> {
        let epoch = replica.shown().agreed_epoch;
        if epoch <= term.epoch {
            return Ok(());
        }
        // A move that was interrupted has not used this epoch.
        self.change_role(replica, |role| role.handed_over = None)
            .await?;
        self.write_term(&term.next(epoch, &term.node, now()), "lease")
            .await
    }
}
