//! Data that survives its node: snapshots, standby copies, failover and backups. [`wharfie_core::data`] decides.
//!
//! All copies begin with [`capture`], which makes a mirror show a data set at one instant. All ways back end with
//! [`install`], which puts a copy in the place of the data.

mod anonymous;
mod backup;
mod before_update;
mod btrfs;
mod capture;
mod content;
mod former;
mod freeze;
mod guard;
mod install;
pub(crate) mod link;
mod restore_part;
mod routes;
mod schedule;
mod snapshot_transfer;
mod snapshots;
mod standby;
mod store;
pub(crate) mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;
use tracing::warn;
use wharfie_api::data::DataProgress;
use wharfie_core::data::content::Known;
use wharfie_core::data::{DataSet, Term, Terms};
use wharfie_core::model::condition::{Code, Condition};
use wharfie_core::model::report::DataReport;

use crate::context::{Context, with_replica};
use crate::data_status::{copied_sets, protected_sets};
use crate::error::AgentError;

use crate::stacks::StackManager;
use standby::Replica;

pub(crate) use capture::Writers;
pub(crate) use routes::routes;
pub(crate) use standby::Delivery;
pub(crate) use store::WorkDirectory;

/// Interval of the check for scheduled work.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of the check for snapshots to remove, and for a restore that has not been finished.
const CLEAN_INTERVAL: Duration = Duration::from_secs(30);

/// More than one, so that a large first copy does not hold up all others.
const DEFAULT_COPIES_AT_ONCE: usize = 2;

/// Snapshots, standby copies and backups on this node.
pub(crate) struct DataManager {
    context: Arc<Context>,
    stacks: Arc<StackManager>,
    store: OnceCell<store::Store>,
    state: Mutex<State>,
    /// The data sets that have settings.
    sets: watch::Sender<Arc<Vec<DataSet>>>,
    /// The data sets that get standby copies, also by default.
    copied: watch::Sender<Arc<Vec<DataSet>>>,
    /// Limits the default copies that are made at once.
    default_turns: tokio::sync::Semaphore,
    /// The bytes that default copies are about to write to this node's disk.
    reserved_bytes: std::sync::atomic::AtomicU64,
    /// Held while containers are frozen. Another snapshot would thaw them too early.
    freezing: tokio::sync::Mutex<()>,
    /// Held while copies are put in place, and while snapshots are removed.
    installing: tokio::sync::Mutex<()>,
    /// One backup runs at a time.
    backing_up: tokio::sync::Mutex<()>,
    verifying: tokio::sync::Mutex<()>,
    /// Held while a container waits for the migration of its volume, and for the snapshot of its update.
    migrating: tokio::sync::Mutex<()>,
    completing: tokio::sync::Mutex<()>,
    /// The problems of the data on this node.
    pub(crate) conditions: watch::Sender<Vec<Condition>>,
    /// This node's part of the report.
    pub(crate) reports: watch::Sender<BTreeMap<String, DataReport>>,
}

#[derive(Default)]
struct State {
    /// By lineage.
    replicas: BTreeMap<String, Arc<Replica>>,
    /// Copies that are being put in place, by id.
    installs: BTreeMap<String, install::Install>,
    /// Why volumes and paths were not created empty, and when that was found.
    refusals: BTreeMap<String, (Instant, String)>,
    /// The kinds of scheduled work that are running or waiting, with the names of their sets.
    scheduled: BTreeSet<(&'static str, String)>,
    /// The conditions, each with the set that had it, by the name of the set, the member and the code.
    problems: BTreeMap<(String, String, Code), (DataSet, Condition)>,
    /// By volume or path.
    known: BTreeMap<String, Known>,
    /// How often Wharfie or a user has put other data in the place of a volume or a path.
    replacements: u64,
    /// The snapshots that wait for an update, by the name of their set.
    updates: BTreeMap<String, before_update::Pending>,
    /// The volumes whose btrfs images are being worked on.
    migrations: BTreeSet<String>,
    /// The token of the command that may create a repository or a password, and its last renewal.
    turns: BTreeMap<String, (String, Instant)>,
}

/// Tells a client what is being done.
#[derive(Clone, Default)]
pub(crate) struct Progress(Option<UnboundedSender<DataProgress>>);

impl Progress {
    fn send(&self, line: DataProgress) {
        // The client may be gone.
        self.0
            .iter()
            .for_each(|sender| drop(sender.send(line.clone())));
    }

    fn at(&self, text: impl Into<String>) {
        self.send(DataProgress::At { text: text.into() });
    }

    fn note(&self, text: impl Into<String>) {
        self.send(DataProgress::Note { text: text.into() });
    }
}

impl DataManager {
    /// Reads what the previous agent has left. Must be called before a stack is repaired.
    pub(crate) fn open(stacks: &Arc<StackManager>) -> Result<Arc<Self>, AgentError> {
        let context = Arc::clone(&stacks.context);
        freeze::thaw_left_over(&context.state_dir());
        let state = State {
            installs: stored(&context, install::PREFIX)?,
            known: stored(&context, content::PREFIX)?,
            updates: stored(&context, before_update::PREFIX)?,
            ..State::default()
        };
        let manager = Arc::new(Self {
            store: OnceCell::new_with(store::Store::known(&context)?),
            context,
            stacks: Arc::clone(stacks),
            state: Mutex::new(state),
            sets: watch::Sender::default(),
            copied: watch::Sender::default(),
            default_turns: tokio::sync::Semaphore::new(DEFAULT_COPIES_AT_ONCE),
            reserved_bytes: Default::default(),
            freezing: Default::default(),
            installing: Default::default(),
            backing_up: Default::default(),
            verifying: Default::default(),
            migrating: Default::default(),
            completing: Default::default(),
            conditions: watch::Sender::default(),
            reports: watch::Sender::default(),
        });
        manager.refresh_sets();
        manager.open_replicas()?;
        standby::offer(&manager);
        snapshot_transfer::offer(&manager);
        stacks.data_guard.get_or_init(|| Arc::clone(&manager) as _);
        Ok(manager)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn sets(&self) -> Arc<Vec<DataSet>> {
        Arc::clone(&self.sets.borrow())
    }

    fn copied_sets(&self) -> Arc<Vec<DataSet>> {
        Arc::clone(&self.copied.borrow())
    }

    /// Returns whether those with standby copies have changed.
    fn refresh_sets(&self) -> bool {
        let replace = |sets: &watch::Sender<Arc<Vec<DataSet>>>, new| {
            sets.send_if_modified(|known| std::mem::replace(known, Arc::new(new)) != *known)
        };
        replace(&self.sets, protected_sets(&self.context));
        replace(&self.copied, copied_sets(&self.context))
    }

    /// Stores a value on this node alone, or deletes it.
    async fn save(&self, key: String, value: Option<&impl Serialize>) -> Result<(), AgentError> {
        let bytes = value
            .map(serde_json::to_vec)
            .transpose()
            .map_err(std::io::Error::from)?;
        with_replica(&self.context.replica, move |r| {
            r.store().set_local(&key, bytes.as_deref())
        })
        .await
    }

    /// Runs the work of all data sets, as long as the agent does.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut work: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
        work.push(Box::pin(Arc::clone(&self).clean_up()));
        work.push(Box::pin(Arc::clone(&self).begin_lineages()));
        work.push(Box::pin(Arc::clone(&self).keep_images()));
        work.push(Box::pin(Arc::clone(&self).migrate_volumes()));
        work.push(Box::pin(Arc::clone(&self).inspect_sets()));
        work.push(Box::pin(Arc::clone(&self).forget_departed()));
        let mut changes = self.context.cache.changes();
        let mut terms = self.context.cache.all_terms();
        let mut stacks = Arc::default();
        changes.mark_changed();
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = checks.tick(), if !self.sets().is_empty() => {
                    for set in self.own_sets() {
                        let due = [self.due_backup(&set), self.due_verification(&set), self.due_snapshot(&set)];
                        work.extend(due.into_iter().flatten());
                    }
                }
                Ok(()) = changes.changed() => {
                    let former_terms = std::mem::replace(&mut terms, self.context.cache.all_terms());
                    let former_sets = self.copied_sets();
                    let former_stacks = std::mem::replace(&mut stacks, self.context.cache.extended_stacks());
                    let has_new_sets = !Arc::ptr_eq(&former_stacks, &stacks) && self.refresh_sets();
                    if has_new_sets || former_terms != terms {
                        self.wake_changed_replicas(&former_terms, &former_sets);
                    }
                }
                Some(()) = work.next() => {}
            }
            work.extend(self.start_replicas());
        }
    }

    /// A primary that is woken asks all nodes, so only the replicas whose term or set has changed are.
    fn wake_changed_replicas(&self, former_terms: &Terms, former_sets: &[DataSet]) {
        let terms = self.context.cache.all_terms();
        let sets = self.copied_sets();
        let have_sets_changed = former_sets != *sets;
        for (lineage, replica) in &self.state().replicas {
            let term = terms.0.get(lineage);
            let has_other_set = |term: &Term| {
                let [old, new] =
                    [former_sets, &sets].map(|all| all.iter().find(|set| term.is_of(set)));
                old != new
            };
            if term != former_terms.0.get(lineage)
                || have_sets_changed && term.is_some_and(has_other_set)
            {
                replica.wake();
            }
        }
    }

    async fn clean_up(self: Arc<Self>) {
        loop {
            if self.store.initialized() {
                let installed = self.finish_installs().await;
                let _ = self
                    .context
                    .engine
                    .subscribe()
                    .wait_for(Option::is_some)
                    .await;
                let removed = self.remove_abandoned_sandboxes().await;
                if let Err(e) = installed.and(removed).and(self.prune().await) {
                    warn!("{}", e.text());
                }
            }
            tokio::time::sleep(CLEAN_INTERVAL).await;
        }
    }
}

/// The values that [`DataManager::save`] has stored, by the rest of their keys. One that cannot be read stops the agent,
/// since it may be what keeps a second writer away.
fn stored<T: DeserializeOwned>(
    context: &Context,
    prefix: &str,
) -> Result<BTreeMap<String, T>, AgentError> {
    let parse = |(key, bytes): (String, Vec<u8>)| match serde_json::from_slice(&bytes) {
        Ok(value) => Ok((key, value)),
        Err(e) => Err(AgentError::internal(format!(
            "{prefix}{key} in the store cannot be read: {e}"
        ))),
    };
    context
        .replica
        .store()
        .locals(prefix)?
        .into_iter()
        .map(parse)
        .collect()
}

fn random_id() -> String {
    format!("{:08x}", rand::random::<u32>())
}
