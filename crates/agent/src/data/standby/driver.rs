//! Calls the [`FailoverController`] of a data set, and performs its actions.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use tracing::{info, warn};
use wharfie_core::data::controller::{
    Action, Event, FailoverController, FailoverFacts, Listing, RETRY_MS, Record, Refusal, Role,
    TermCause,
};
use wharfie_core::data::{self, Succession, Term};
use wharfie_core::model::protection::is_path;
use wharfie_core::stack::heal::Millis;
use wharfie_core::support::shell::quote;
use wharfie_host::{LocalVolume, is_mounted_by_container};

use super::fences::{Fences, namespaces};
use super::votes::monotonic;
use super::{CHECK_INTERVAL, Duty, RECORD_PREFIX, Replica};
use crate::context::{Puts, now};
use crate::data::DataManager;
use crate::data::link::{Priority, on_thread};
use crate::error::AgentError;
use crate::executors::blocking;
use crate::kinds::CONDITION;

/// Time in which the Engine has to list its containers.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// A controller, and what its actions have left behind.
pub(super) struct Driver {
    controller: FailoverController,
    /// The record on the disk, unless a write was interrupted.
    saved: Option<Record>,
    fences: Fences,
    /// Why a container could not be fenced.
    fence_error: Option<AgentError>,
}

impl Driver {
    pub(super) fn new(controller: FailoverController) -> Self {
        Self {
            saved: Some(controller.record().clone()),
            controller,
            fences: Fences::default(),
            fence_error: None,
        }
    }

    pub(super) fn role(&self, term: &Term) -> Role {
        self.controller.role(term, monotonic())
    }

    /// Lets go of the namespaces of containers that have ended.
    pub(super) fn close_fences(&mut self) {
        self.fences = Fences::default();
    }

    fn explain(&self, refusal: Refusal, term: &Term, me: &str) -> AgentError {
        let name = quote(term.members.first().map_or("", String::as_str));
        let me = quote(me);
        match refusal {
            Refusal::NoMajority { agreeing, voters } => {
                let effect = if self.role(term) == Role::Held {
                    ""
                } else {
                    "; without a majority, its containers are cut off"
                };
                AgentError::failed(format!("only {agreeing} of {voters} nodes confirm that it is the primary{effect}"))
                    .help(format!("bring the other nodes back. If none of them has taken over: `wharfie volume promote --to {me} {name}`"))
            }
            Refusal::Unfenceable => {
                let unknown = || AgentError::failed("its containers cannot be cut off");
                self.fence_error.clone().unwrap_or_else(unknown)
            }
            Refusal::EngineLost => {
                AgentError::failed("its Engine is down, so it lets a standby take over")
            }
            Refusal::Superseded => {
                AgentError::failed(format!("another node has taken {name} over meanwhile"))
                    .help("see `wharfie volume ls`")
            }
        }
    }
}

/// How the work on an event has ended.
#[derive(Default)]
struct Driven {
    refusal: Option<Refusal>,
    wake_at: Option<Millis>,
    verifies_copy: bool,
}

impl DataManager {
    /// Gives the controller an event, and fails if it refuses. `term` counts while the store has none.
    pub(super) async fn notify_controller(
        &self,
        replica: &Replica,
        driver: &mut Driver,
        term: &Term,
        event: Event,
    ) -> Result<(), AgentError> {
        match self.drive(replica, driver, term, event).await?.refusal {
            Some(refusal) => Err(driver.explain(refusal, term, &self.context.nodes.me().name)),
            None => Ok(()),
        }
    }

    /// Sends the controller its ticks.
    pub(super) async fn keep_lease(&self, replica: &Replica) -> Infallible {
        loop {
            let pause = match self.term(replica) {
                Some(term) => self.tick(replica, &term).await,
                None => CHECK_INTERVAL,
            };
            let _ = timeout(pause, replica.wake_lease.notified()).await;
        }
    }

    /// Returns the pause until the next one.
    async fn tick(&self, replica: &Replica, term: &Term) -> Duration {
        let mut driver = replica.driver.lock().await;
        let was_blocked = term.node == self.context.nodes.id() && self.obstacle(term).is_some();
        let driven = self.drive(replica, &mut driver, term, Event::Tick).await;
        if was_blocked && self.obstacle(term).is_none() {
            self.context.notify.repair_stacks();
            replica.wake_copies.notify_one();
        }
        let explain = |refusal| driver.explain(refusal, term, &self.context.nodes.me().name);
        let problem = driven.as_ref().err().cloned();
        let problem = problem.or_else(|| driver.controller.problem().map(explain));
        self.show_problem(replica, Duty::Lease, problem);
        drop(driver);
        let driven = driven.unwrap_or_default();
        if driven.verifies_copy
            && let Err(e) = self.take_over(replica, term).await
        {
            warn!(data = ?term.members, "cannot take over: {}", e.what);
        }
        let pause = driven.wake_at.map_or(RETRY_MS, |at| at - monotonic());
        Duration::from_millis(pause.max(0).unsigned_abs())
    }

    async fn drive(
        &self,
        replica: &Replica,
        driver: &mut Driver,
        term: &Term,
        event: Event,
    ) -> Result<Driven, AgentError> {
        let mut next = Some(event);
        let mut driven = Driven::default();
        while let Some(event) = next.take() {
            let term = self.term(replica).unwrap_or_else(|| term.clone());
            let facts = self.facts(replica, term).await;
            let step = driver.controller.step(event, &facts, monotonic());
            driven = Driven {
                refusal: step.result.and_then(Result::err),
                wake_at: step.wake_at,
                verifies_copy: step.actions.contains(&Action::VerifyCopy),
            };
            for action in step.actions {
                next = self.perform(driver, &facts, action).await?;
            }
            replica.shown().controller.clone_from(&driver.controller);
        }
        Ok(driven)
    }

    async fn facts(&self, replica: &Replica, term: Term) -> FailoverFacts {
        let nodes = &self.context.nodes;
        let set = self.set_of(&term);
        let stays = |node: &&wharfie_api::Node| {
            let report = nodes.report_of(node);
            !node.me && node.may_answer() && report.is_some_and(|r| !r.leaving && !r.going)
        };
        let is_engine_away = nodes.report().borrow().engine_away.is_some();
        // Containers that outlive their Engine go on writing, and no copy gets those writes.
        let is_engine_lost = is_engine_away && self.is_unused(&term).await;
        let is_primary_confirmed = nodes.by_id(&term.node).is_some_and(|n| n.may_answer())
            && !replica.voter.lock().await.has_expired(monotonic());
        // It takes some work, and counts only in a crisis.
        let succession = match &set {
            Some(set) if is_engine_lost || !is_primary_confirmed => {
                Succession::of(&self.context.snapshot(), set, &term, now())
            }
            _ => Succession::default(),
        };
        // Every node has a controller for every set, and only the primary's needs this.
        let others_up = if term.node == nodes.id() {
            nodes.shared().iter().filter(stays).count()
        } else {
            0
        };
        FailoverFacts {
            members: nodes.count(),
            others_up,
            wants_failover: set.is_some_and(|set| set.protection.is_automatic()),
            is_closing: self.context.is_closing(),
            starting: replica.shown().starting,
            is_engine_lost,
            is_primary_confirmed,
            succession,
            term,
        }
    }

    /// Returns the answer to the action, if it has one.
    async fn perform(
        &self,
        driver: &mut Driver,
        facts: &FailoverFacts,
        action: Action,
    ) -> Result<Option<Event>, AgentError> {
        let term = &facts.term;
        match action {
            Action::Save(record) if driver.saved.as_ref() == Some(&record) => {}
            Action::Save(record) => {
                driver.saved = None;
                let key = format!("{RECORD_PREFIX}{}", term.lineage);
                self.save(key, Some(&record)).await?;
                driver.saved = Some(record);
            }
            Action::FindContainers => {
                let listing = self.find_containers(driver, facts).await;
                return Ok(Some(Event::Containers(listing)));
            }
            Action::StartTimers { follows } => {
                driver.fence_error = blocking(|| driver.fences.start_timers(follows)).err();
                return Ok(Some(Event::TimersStarted(driver.fence_error.is_none())));
            }
            Action::FollowTimers => blocking(|| driver.fences.follow_timers())?,
            Action::RemoveFences if driver.fences.are_removed => {}
            Action::RemoveFences => {
                let listing = self.find_containers(driver, facts).await;
                blocking(|| driver.fences.remove())?;
                driver.fences.are_removed = listing == Listing::Complete;
            }
            Action::Ask(request) => return Ok(Some(Event::Tally(self.ask_voters(&request).await))),
            Action::Wait(time) => {
                tokio::time::sleep(Duration::from_millis(time.unsigned_abs())).await;
                return Ok(Some(Event::Waited));
            }
            Action::WriteTerm { epoch, node, cause } => {
                self.begin_term(term, &term.next(epoch, &node, now()), cause)
                    .await?;
            }
            // The copies are locked before the controller.
            Action::VerifyCopy => {}
        }
        Ok(None)
    }

    /// Brings the fences up to date with the containers.
    async fn find_containers(&self, driver: &mut Driver, facts: &FailoverFacts) -> Listing {
        let term = &facts.term;
        let set = self.set_of(&facts.term);
        let list = async { namespaces(&self.context.engine()?, term, set.as_ref()).await };
        let updated = match timeout(LIST_TIMEOUT, list).await {
            Ok(Ok(found)) => blocking(|| driver.fences.update(&found)),
            Ok(Err(failure)) if !failure.is_unavailable() => Err(failure),
            _ if facts.is_engine_lost => return Listing::Gone,
            _ => return Listing::Silent,
        };
        match updated {
            Ok(()) => Listing::Complete,
            Err(failure) => {
                driver.fence_error = Some(failure);
                Listing::Unfenceable
            }
        }
    }

    /// Whether the kernel shows that no container mounts the data.
    async fn is_unused(&self, term: &Term) -> bool {
        let Some(store) = self.store.get() else {
            return false;
        };
        let place = |member: &String| {
            if is_path(member) {
                return PathBuf::from(member);
            }
            let volume = LocalVolume {
                mountpoint: store.mountpoint_of(member).display().to_string(),
                ..LocalVolume::default()
            };
            volume.path()
        };
        let paths = Vec::from_iter(term.members.iter().map(place));
        let is_used = on_thread(Priority::Normal, move || is_mounted_by_container(&paths));
        is_used.await.is_ok_and(|is_used| !is_used)
    }

    /// Writes a term, with the condition that announces a failover.
    async fn begin_term(
        &self,
        former: &Term,
        next: &Term,
        cause: TermCause,
    ) -> Result<(), AgentError> {
        let (note, copy) = match cause {
            TermCause::Lease => ("lease", None),
            TermCause::Move => ("volume move", None),
            TermCause::Failover(taken) => ("failover", Some((taken, true))),
            TermCause::Promotion { taken, is_fenced } => {
                info!(data = ?next.members, is_fenced, "promoted by a command");
                ("volume promote", taken.map(|taken| (taken, is_fenced)))
            }
        };
        let mut puts = Puts::new();
        if let Some((taken, is_fenced)) = copy {
            let [from, to] = [former, next].map(|term| self.context.name_of(&term.node));
            let primary =
                data::FormerPrimary::of(&self.context.snapshot(), former, &from, is_fenced);
            let condition = data::failover_condition(former, primary, &to, taken, next.since);
            warn!("{}", condition.text);
            puts.push(CONDITION.put(condition.key(), &condition));
        }
        self.write_term(next, note, puts).await
    }
}

/// Keeps a set held while one of its containers starts.
pub(crate) struct StartPermit(Arc<Replica>);

impl StartPermit {
    pub(super) fn new(replica: &Arc<Replica>) -> Self {
        replica.shown().starting += 1;
        Self(Arc::clone(replica))
    }
}

impl Drop for StartPermit {
    fn drop(&mut self) {
        self.0.shown().starting -= 1;
        self.0.wake_lease.notify_one();
    }
}
