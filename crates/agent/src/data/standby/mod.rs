//! Standby copies and failover. Every node has a [`Replica`] for each data set with a term, since all nodes vote.
//!
//! Two loops run for each. [`lease`] has the votes, and never waits for a disk full of data. The loop here has the copies:
//! it sends them as the primary, and changes this node's role when the term says so.

mod deliver;
mod failover;
mod fences;
mod lease;
mod receive;
mod roles;
mod send;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::{info, warn};
use wharfie_core::data::lease::{Grant, Holder, Voter};
use wharfie_core::data::{DataSet, Term};
use wharfie_core::heal::Millis;
use wharfie_core::report::DataReport;
use wharfie_host::LocalVolume;
use wharfie_mirror::{Cursor, Mirror};

use super::link::{Priority, on_thread};
use super::store::Store;
use super::{DataManager, stored};
use crate::error::AgentError;

pub(crate) use deliver::Delivery;
pub(super) use receive::offer;

/// Prefixes of local keys, which end with a lineage.
const ROLE_PREFIX: &str = "data-role/";
const VOTE_PREFIX: &str = "data-vote/";
/// Longest pause of the loops.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval in which transfers are told to end, since one may begin later.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// A node's own part in a lineage, as it is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Role {
    /// Whether the volumes on this node are the data of the lineage.
    has_data: bool,
    /// When their directories were created, in nanoseconds since 1970. One that was created again is not the data.
    created: BTreeMap<String, u64>,
    holder: Holder,
    /// The boot of this host in which no other node can take over without a command.
    held_in_boot: Option<String>,
    /// The epoch in which this node has handed all of the data to another one.
    handed_over: Option<u64>,
}

/// The description of a standby's complete copy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Label {
    /// As in [`DataReport`].
    serial: (u64, Millis),
    taken: Millis,
    stack: String,
    members: Vec<String>,
    volumes: Vec<LocalVolume>,
}

impl Label {
    fn read(directory: &std::path::Path) -> Option<Self> {
        serde_json::from_slice(&Mirror::label_in(directory)?).ok()
    }
}

/// The mirror of a replica, and what is known about it.
#[derive(Default)]
pub(crate) struct Copies {
    /// Whether the mirror shows the data at one instant.
    is_consistent: bool,
    /// Where the verification of the copy goes on, and when it has last reached the end.
    scrub: (Cursor, Option<Instant>),
}

/// The part of a node that can have a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    Role,
    Lease,
    Copy,
    Readiness,
}

#[derive(Default)]
struct Shown {
    role: Role,
    /// Until when containers reach the network, if the set is not held.
    leased_until: Option<Instant>,
    label: Option<Label>,
    has_mirror: bool,
    problems: BTreeMap<Duty, AgentError>,
    /// Number of containers that are starting.
    starting: usize,
    /// The epoch that a majority has agreed to in the last vote, or 0.
    agreed_epoch: u64,
    is_running: bool,
}

/// This node's part in one lineage.
pub(crate) struct Replica {
    lineage: String,
    shown: Mutex<Shown>,
    voter: tokio::sync::Mutex<Voter>,
    /// Held during a vote of this node, and while its role changes.
    lease: tokio::sync::Mutex<lease::Lease>,
    /// Held while the mirror is used. It is taken before `lease`.
    copies: tokio::sync::Mutex<Copies>,
    /// Ends the transfers.
    interrupt: watch::Sender<()>,
    wake_lease: Notify,
    wake_copies: Notify,
}

impl Replica {
    fn new(lineage: &str, role: Role, grant: Grant) -> Self {
        Self {
            lineage: lineage.to_owned(),
            shown: Mutex::new(Shown {
                role,
                ..Shown::default()
            }),
            voter: tokio::sync::Mutex::new(Voter::new(grant, lease::monotonic())),
            lease: Default::default(),
            copies: Default::default(),
            interrupt: watch::Sender::new(()),
            wake_lease: Notify::new(),
            wake_copies: Notify::new(),
        }
    }

    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn role(&self) -> Role {
        self.shown().role.clone()
    }

    pub(super) fn wake(&self) {
        self.wake_lease.notify_one();
        self.wake_copies.notify_one();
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
        let mut roles: BTreeMap<String, Role> = stored(&self.context, ROLE_PREFIX)?;
        let mut grants: BTreeMap<String, Grant> = stored(&self.context, VOTE_PREFIX)?;
        let mirrors = self
            .store
            .get()
            .map(|store| store.names("mirrors"))
            .unwrap_or_default();
        let lineages = std::collections::BTreeSet::from_iter(
            roles.keys().chain(grants.keys()).chain(&mirrors).cloned(),
        );
        for lineage in lineages {
            let (role, grant) = (roles.remove(&lineage), grants.remove(&lineage));
            let replica = Arc::new(Replica::new(
                &lineage,
                role.unwrap_or_default(),
                grant.unwrap_or_default(),
            ));
            self.show_mirror(&replica);
            self.state().replicas.insert(lineage, replica);
        }
        Ok(())
    }

    fn replica(&self, term: &Term) -> Arc<Replica> {
        let new = || {
            Arc::new(Replica::new(
                &term.lineage,
                Role::default(),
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
            .terms()
            .of(set)
            .map(|term| self.replica(term))
    }

    fn term(&self, replica: &Replica) -> Option<Term> {
        self.context.cache.terms().0.get(&replica.lineage).cloned()
    }

    /// The set of a term, if its stack still asks for standby copies.
    pub(crate) fn set_of(&self, term: &Term) -> Option<DataSet> {
        self.sets()
            .iter()
            .find(|set| term.is_of(set) && set.protection.standby() > 0)
            .cloned()
    }

    /// The loops of the replicas that have none yet.
    pub(super) fn start_replicas(self: &Arc<Self>) -> Vec<BoxFuture<'static, ()>> {
        self.context
            .cache
            .terms()
            .0
            .values()
            .for_each(|term| drop(self.replica(term)));
        let mut replicas: Vec<Arc<Replica>> = self.state().replicas.values().cloned().collect();
        replicas.retain(|replica| !std::mem::replace(&mut replica.shown().is_running, true));
        let run = |replica: Arc<Replica>| -> BoxFuture<'static, ()> {
            let manager = Arc::clone(self);
            Box::pin(async move {
                tokio::select! {
                    () = manager.keep_copies(&replica) => {}
                    never = manager.keep_lease(&replica) => match never {},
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
    async fn keep_copies(&self, replica: &Arc<Replica>) {
        let (mut schedule, mut readiness) =
            (send::Schedule::default(), receive::Readiness::default());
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
            self.show_problem(replica, Duty::Role, changed.err());
            if let Some((term, set)) =
                term.and_then(|term| Some((term.clone(), self.set_of(&term)?)))
            {
                if term.node != self.context.nodes.id() {
                    schedule = send::Schedule::default();
                    self.get_ready(replica, &set, &mut readiness).await;
                } else if self.obstacle(&term).is_none() {
                    self.show_problem(replica, Duty::Readiness, None);
                    self.send_if_due(replica, &term, &set, &mut schedule).await;
                }
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, replica.wake_copies.notified()).await;
        }
    }

    /// Changes what this node stores about its part. The caller holds `lease`.
    async fn change_role(
        &self,
        replica: &Replica,
        change: impl FnOnce(&mut Role),
    ) -> Result<(), AgentError> {
        let (before, mut role) = (replica.role(), replica.role());
        change(&mut role);
        if role != before {
            self.save(format!("{ROLE_PREFIX}{}", replica.lineage), Some(&role))
                .await?;
            replica.shown().role = role;
        }
        Ok(())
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
        let (label, problem) = (shown.label.as_ref(), shown.problems.values().next());
        let report = (shown.has_mirror || problem.is_some()).then(|| DataReport {
            lineage: replica.lineage.clone(),
            taken: label.map(|label| label.taken),
            serial: label.map(|label| label.serial).unwrap_or_default(),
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
