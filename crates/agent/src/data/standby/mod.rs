//! Standby copies and failover. Every node has a [`Replica`] for each data set with a term, since all nodes vote.
//!
//! Two loops run for each. [`driver`] has the votes, in a task of its own that never waits for a disk full of data. The loop
//! here has the copies: it sends them as the primary, and installs or retires the data when this node's role says so.

mod by_default;
mod deliver;
mod driver;
mod failover;
mod fences;
mod origin;
mod outgoing;
mod receive;
mod roles;
mod seed;
mod send;
mod votes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::Instant;
use tracing::{info, warn};
use wharfie_core::NodeId;
use wharfie_core::data::content::Content;
use wharfie_core::data::controller::{FailoverController, Record, Role};
use wharfie_core::data::descent::{Ancestry, Position};
use wharfie_core::data::lease::{Grant, Voter};
use wharfie_core::data::{DataSet, Term};
use wharfie_core::model::report::DataReport;
use wharfie_core::stack::heal::Millis;
use wharfie_host::LocalVolume;
use wharfie_mirror::{Cursor, Mirror, View};
use wharfie_spawn::spawn;

use super::link::{Priority, on_thread};
use super::store::Store;
use super::{DataManager, btrfs, stored};
use crate::error::AgentError;

pub(crate) use deliver::Delivery;
pub(super) use receive::offer;

/// Prefixes of local keys, which end with a lineage.
const RECORD_PREFIX: &str = "data-role/";
const VOTE_PREFIX: &str = "data-vote/";
/// Longest pause of the loops.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause for a default copy, on a node that has a part in it and on one that only votes. Most volumes have one.
const DEFAULT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Interval in which transfers are told to end, since one may begin later.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// The description of a standby's complete copy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Label {
    /// As in [`DataReport`].
    serial: (u64, i64),
    ancestry: Ancestry,
    taken: Millis,
    stack: String,
    members: Vec<String>,
    volumes: Vec<LocalVolume>,
    /// For a default copy: the id of its primary.
    default_of: Option<NodeId>,
}

impl Label {
    fn position(&self) -> Position<'_> {
        Position {
            serial: self.serial,
            branch: self.ancestry.branch(),
        }
    }

    fn read(directory: &std::path::Path) -> Option<Self> {
        serde_json::from_slice(&Mirror::label_in(directory)?).ok()
    }
}

/// The mirror of a replica, and what is known about it.
#[derive(Default)]
pub(crate) struct Copies {
    /// Whether the mirror, or the view if there is one, shows the data at one instant.
    is_consistent: bool,
    /// On a primary with a volume on btrfs: the last capture, and the snapshots that it consists of.
    view: Option<Arc<View>>,
    snapshots: Vec<btrfs::Snapshot>,
    captured_at: Option<Instant>,
    /// Where the verification of the copy goes on, and when it has last reached the end.
    scrub: (Cursor, Option<Instant>),
}

/// The part of a node that can have a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Role,
    Lease,
    /// On the primary of a default copy: to have the data.
    Data,
    Copy,
    Readiness,
    /// On the primary of a default copy: to have all data of the services in it.
    Coverage,
}

struct Shown {
    /// The controller after its last step whose actions are done.
    controller: FailoverController,
    label: Option<Label>,
    has_mirror: bool,
    /// Of the data on a primary.
    ancestry: Ancestry,
    /// On the primary of a default copy: what the members were at the last one.
    content: BTreeMap<String, Content>,
    /// As in [`DataReport`].
    outdated_in: Option<u64>,
    problems: BTreeMap<Duty, AgentError>,
    /// Number of containers that are starting.
    starting: usize,
    is_running: bool,
    /// Whether a move sends copies.
    is_moving: bool,
}

/// A task that ends when this is dropped.
struct Task<T>(tokio::task::JoinHandle<T>);

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// This node's part in one lineage.
pub(crate) struct Replica {
    lineage: String,
    shown: Mutex<Shown>,
    voter: tokio::sync::Mutex<Voter>,
    /// Held while the controller works on an event.
    driver: tokio::sync::Mutex<driver::Driver>,
    /// Held while the mirror is used. It is taken before `driver`.
    copies: tokio::sync::Mutex<Copies>,
    /// Ends the transfers.
    interrupt: watch::Sender<()>,
    wake_lease: Notify,
    wake_copies: Notify,
    /// Set by [`DataManager::recover_role`].
    is_recovered: OnceCell<()>,
}

impl Replica {
    fn new(lineage: &str, me: NodeId, record: Record, grant: Grant) -> Self {
        let boot = crate::boot_id::boot_id().to_owned();
        let controller = FailoverController::new(me, boot, record);
        Self {
            lineage: lineage.to_owned(),
            shown: Mutex::new(Shown {
                controller: controller.clone(),
                label: None,
                has_mirror: false,
                ancestry: Ancestry::default(),
                content: BTreeMap::new(),
                outdated_in: None,
                problems: BTreeMap::new(),
                starting: 0,
                is_running: false,
                is_moving: false,
            }),
            voter: tokio::sync::Mutex::new(Voter::new(grant, votes::monotonic())),
            driver: tokio::sync::Mutex::new(driver::Driver::new(controller)),
            copies: Default::default(),
            interrupt: watch::Sender::new(()),
            wake_lease: Notify::new(),
            wake_copies: Notify::new(),
            is_recovered: OnceCell::new(),
        }
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock()
    }

    fn record(&self) -> Record {
        self.shown().controller.record().clone()
    }

    fn ancestry(&self) -> Ancestry {
        self.shown().ancestry.clone()
    }

    fn role(&self, term: &Term) -> Role {
        self.shown().controller.role(term, votes::monotonic())
    }

    pub(super) fn wake(&self) {
        self.wake_lease.notify_one();
        self.wake_copies.notify_one();
    }

    /// Ends the seeds, and lets no other begin until the result is dropped.
    pub(crate) fn begin_move(&self) -> impl Drop + use<'_> {
        struct Moving<'r>(&'r Replica);
        impl Drop for Moving<'_> {
            fn drop(&mut self) {
                self.0.shown().is_moving = false;
            }
        }
        self.shown().is_moving = true;
        self.interrupt.send_replace(());
        Moving(self)
    }

    /// Ends the transfers once a client has gone.
    pub(crate) async fn interrupt_when(
        &self,
        mut cancel: watch::Receiver<bool>,
    ) -> std::convert::Infallible {
        while cancel.wait_for(|is_cancelled| *is_cancelled).await.is_ok() {
            self.interrupt.send_replace(());
            tokio::time::sleep(INTERRUPT_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Locks the mirror, and ends the transfers that have it.
    pub(crate) async fn lock_urgently(&self) -> tokio::sync::MutexGuard<'_, Copies> {
        let mut locked = std::pin::pin!(self.copies.lock());
        loop {
            self.interrupt.send_replace(());
            if let Ok(copies) = tokio::time::timeout(INTERRUPT_INTERVAL, &mut locked).await {
                return copies;
            }
        }
    }
}

impl DataManager {
    /// Creates the replicas of the lineages that this node has stored anything about.
    pub(super) fn open_replicas(&self) -> Result<(), AgentError> {
        let mut records: BTreeMap<String, Record> = stored(&self.context, RECORD_PREFIX)?;
        let mut grants: BTreeMap<String, Grant> = stored(&self.context, VOTE_PREFIX)?;
        let mirrors = self
            .store
            .get()
            .map(|store| store.names("mirrors"))
            .unwrap_or_default();
        let lineages = std::collections::BTreeSet::from_iter(
            records.keys().chain(grants.keys()).chain(&mirrors).cloned(),
        );
        for lineage in lineages {
            let record = records.remove(&lineage);
            let grant = grants.remove(&lineage);
            let replica = Arc::new(Replica::new(
                &lineage,
                self.context.nodes.id(),
                record.unwrap_or_default(),
                grant.unwrap_or_default(),
            ));
            self.show_mirror(&replica);
            // Services may start before the loop of the replica runs.
            if let Some(store) = self.store.get()
                && let Ok(Some(origin)) = origin::Origin::read(store, &lineage)
            {
                origin.show(&replica);
            }
            self.state().replicas.insert(lineage, replica);
        }
        Ok(())
    }

    fn replica(&self, term: &Term) -> Arc<Replica> {
        let new = || {
            Arc::new(Replica::new(
                &term.lineage,
                self.context.nodes.id(),
                Record::default(),
                Grant::default(),
            ))
        };
        Arc::clone(
            self.state()
                .replicas
                .entry(term.lineage.clone())
                .or_insert_with(new),
        )
    }

    pub(crate) fn replica_of(&self, set: &DataSet) -> Option<Arc<Replica>> {
        self.context
            .cache
            .all_terms()
            .of(set)
            .map(|term| self.replica(term))
    }

    fn term(&self, replica: &Replica) -> Option<Term> {
        self.context
            .cache
            .all_terms()
            .0
            .get(&replica.lineage)
            .cloned()
    }

    /// The set of a term, if its stack still asks for standby copies.
    pub(crate) fn set_of(&self, term: &Term) -> Option<DataSet> {
        self.copied_sets()
            .iter()
            .find(|set| term.is_of(set))
            .cloned()
    }

    /// The loops of the replicas that have none yet.
    pub(super) fn start_replicas(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        self.context
            .cache
            .all_terms()
            .0
            .values()
            .for_each(|term| drop(self.replica(term)));
        let mut replicas: Vec<Arc<Replica>> = self.state().replicas.values().cloned().collect();
        replicas.retain(|replica| !std::mem::replace(&mut replica.shown().is_running, true));
        let run = |replica: Arc<Replica>| -> BoxFuture<'static, ()> {
            let manager = Arc::clone(self);
            Box::pin(async move {
                let own_manager = Arc::clone(&manager);
                let own_replica = Arc::clone(&replica);
                let mut lease = Task(spawn(
                    async move { own_manager.keep_lease(&own_replica).await },
                ));
                tokio::select! {
                    () = manager.keep_copies(&replica) => {}
                    Err(crash) = &mut lease.0 => {
                        // The supervisor ends the agent.
                        if let Ok(panic) = crash.try_into_panic() {
                            std::panic::resume_unwind(panic);
                        }
                    }
                }
                manager.state().replicas.remove(&replica.lineage);
                manager
                    .reports
                    .send_modify(|reports| drop(reports.remove(&replica.lineage)));
                manager.context.notify.report();
            })
        };
        replicas.into_iter().map(run).collect()
    }

    /// Follows the terms of a lineage until it has ended.
    async fn keep_copies(self: &Arc<Self>, replica: &Arc<Replica>) {
        let mut schedule = send::Schedule::default();
        let mut readiness = receive::Readiness::default();
        loop {
            let term = self.term(replica);
            let changed = match &term {
                _ if self.context.is_closing() => Ok(()),
                Some(term) => self.follow_term(replica, term).await,
                None => match self.forget(replica).await {
                    Ok(true) => return,
                    forgotten => forgotten.map(drop),
                },
            };
            let mut pause = CHECK_INTERVAL;
            let changed = match &term {
                Some(term) if term.is_default && changed.is_ok() => {
                    pause = self.default_pause(replica, term);
                    self.give_way(replica, term).await
                }
                _ => changed,
            };
            self.show_problem(replica, Duty::Role, changed.err());
            if let Ok(mut copies) = replica.copies.try_lock()
                && copies.release_costly_snapshots()
            {
                schedule.end_retries();
            }
            if let Some((term, set)) =
                term.and_then(|term| Some((term.clone(), self.set_of(&term)?)))
            {
                if term.node != self.context.nodes.id() {
                    schedule = send::Schedule::default();
                    self.get_ready(replica, &set, &mut readiness).await;
                } else {
                    self.show_outdated(replica, &term);
                    if replica.shown().problems.contains_key(&Duty::Data) {
                        let _ = self.find_default_content(replica, &set).await;
                    }
                    if self.obstacle(&term).is_none() {
                        self.show_problem(replica, Duty::Readiness, None);
                        self.send_if_due(replica, &term, &set, &mut schedule).await;
                    }
                }
            }
            let _ = tokio::time::timeout(pause, replica.wake_copies.notified()).await;
        }
    }

    fn default_pause(&self, replica: &Replica, term: &Term) -> Duration {
        if term.node != self.context.nodes.id() && !replica.shown().has_mirror {
            return VOTER_CHECK_INTERVAL;
        }
        let every = self
            .set_of(term)
            .map(|set| Duration::from_millis(set.protection.every().unsigned_abs()));
        every.map_or(DEFAULT_CHECK_INTERVAL, |every| {
            every.min(DEFAULT_CHECK_INTERVAL)
        })
    }

    /// Opens the mirror. The caller holds `copies`.
    async fn open_mirror(
        &self,
        replica: &Replica,
        priority: Priority,
    ) -> Result<Arc<Mirror>, AgentError> {
        let directory = self.store().await?.mirror(&replica.lineage);
        let opened = on_thread(priority, move || {
            Store::create(&directory).and_then(|()| Mirror::open(&directory))
        })
        .await;
        self.show_mirror(replica);
        Ok(Arc::new(opened.map_err(|e| {
            AgentError::failed(format!("cannot open the copy: {e}"))
        })?))
    }

    /// Reports what the mirror has on the disk.
    fn show_mirror(&self, replica: &Replica) {
        let directory = self.store.get().map(|store| store.mirror(&replica.lineage));
        let directory = directory.filter(|directory| directory.exists());
        let label = directory.as_deref().and_then(Label::read);
        let mut shown = replica.shown();
        (shown.has_mirror, shown.label) = (directory.is_some(), label);
        drop(shown);
        self.report(replica);
    }

    fn show_problem(&self, replica: &Replica, duty: Duty, problem: Option<AgentError>) {
        let text = problem.as_ref().map(AgentError::text);
        let former = match problem {
            Some(problem) => replica.shown().problems.insert(duty, problem),
            None => replica.shown().problems.remove(&duty),
        };
        let former = former.map(|problem| problem.text());
        if text != former {
            let data = self.term(replica).map(|term| term.members);
            match text {
                Some(text) => warn!(?data, "{text}"),
                None => info!(?data, "resolved: {}", former.unwrap_or_default()),
            }
            self.report(replica);
        }
    }

    fn report(&self, replica: &Replica) {
        let shown = replica.shown();
        let label = shown.label.as_ref();
        let problem = shown.problems.values().next();
        let is_involved = shown.has_mirror || problem.is_some() || shown.outdated_in.is_some();
        let report = is_involved.then(|| DataReport {
            lineage: replica.lineage.clone(),
            taken: label.map(|label| label.taken),
            serial: label.map(|label| label.serial).unwrap_or_default(),
            branch: label.map_or("", |label| label.ancestry.branch()).to_owned(),
            outdated_in: shown.outdated_in,
            lacks_data: shown.problems.contains_key(&Duty::Data),
            problem: problem
                .map(|problem| problem.what.clone())
                .unwrap_or_default(),
            fix: problem
                .and_then(|problem| problem.help.clone())
                .unwrap_or_default(),
        });
        let has_changed = self
            .reports
            .send_if_modified(|reports| match report.clone() {
                Some(new) => reports.insert(replica.lineage.clone(), new) != report,
                None => reports.remove(&replica.lineage).is_some(),
            });
        if has_changed {
            self.context.notify.report();
        }
    }
}
