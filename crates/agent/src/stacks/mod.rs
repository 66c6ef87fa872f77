//! Stacks: accepts requests, keeps containers in their desired state, and coordinates placement and rollouts.
//!
//! [`StackManager::act`] serves a request. [`reconcile`] repairs what differs from the desired state. Both change
//! containers only through [`apply`]. [`wharfie_core::StackController`] makes the decisions.

mod absence;
mod added;
mod apply;
mod before_rollout;
mod carry_out;
mod data_guard;
mod decide;
mod fan_out;
mod first_failure;
pub(crate) mod history;
mod kept_logs;
mod kills;
mod leave;
mod local;
mod maintenance;
mod merge;
mod needs;
mod outcomes;
mod placement;
mod plan;
mod reconcile;
mod recorder;
mod releases;
mod remote;
mod removals;
mod request;
mod restart;
mod rollouts;
mod runs;
mod safeguards;
mod secrets;
mod status;
mod store;
mod taken;
mod vacate;
mod variables;
mod wake;
mod withdrawal;
pub(crate) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Router;
use parking_lot::{Mutex, MutexGuard};
use tracing::error;
use wharfie_api::routes;
use wharfie_core::stack::heal::TaskHistory;
use wharfie_core::{ClusterSnapshot, Intent, Stack, StackController};

use crate::context::{BusyStacks, Context, cache};
use crate::error::AgentError;
use crate::handler::Routes;
use crate::images::ImageManager;
use crate::kinds::STACK;
use crate::lan::LanManager;
use crate::network::NetworkManager;
use crate::secrets::SecretManager;

pub(crate) use absence::{announce_absence, end_absences};
pub(crate) use apply::{Execution, Silent};
pub(crate) use data_guard::{DataGuard, Start};
pub(crate) use remote::follow;
pub(crate) use runs::RunSite;
pub(crate) use status::Coordinator;
pub(crate) use worker::{Locked, Requested, StackState, StackWorker};

/// Prefix of the keys under which this node stores requests that must be finished.
const UNFINISHED: &str = "unfinished/";

/// Manages all stacks of the cluster, with one reconcile loop for each.
pub(crate) struct StackManager {
    pub(crate) context: Arc<Context>,
    pub(crate) networks: Arc<NetworkManager>,
    lan: Arc<LanManager>,
    pub(crate) images: Arc<ImageManager>,
    pub(crate) secrets: Arc<SecretManager>,
    workers: Mutex<BTreeMap<String, Arc<StackWorker>>>,
    /// Names of the stacks that wait for room on a node.
    waiting: Mutex<BTreeSet<String>>,
    /// The stacks with a command that is between its first `before-rollout` and its rollouts.
    releasing: BusyStacks,
    /// Recent crashes of this node's containers.
    crashes: Mutex<wharfie_core::model::crashes::Crashes>,
    logs_were_kept: tokio::sync::Notify,
    /// Set before the agent connects to the Engine.
    pub(crate) data_guard: std::sync::OnceLock<Arc<dyn DataGuard>>,
}

/// Key under which this node stores the task history of a stack.
fn history_key(stack: &str) -> String {
    format!("ledger/{stack}")
}

impl StackManager {
    /// Reads all stacks and starts to reconcile them. Must be called in the Tokio runtime.
    pub(crate) fn start(
        lan: Arc<LanManager>,
        (networks, images): (Arc<NetworkManager>, Arc<ImageManager>),
        secrets: Arc<SecretManager>,
    ) -> Result<Arc<Self>, AgentError> {
        let manager = Arc::new(Self {
            context: Arc::clone(&networks.context),
            networks,
            lan,
            images,
            secrets,
            workers: Mutex::default(),
            waiting: Mutex::default(),
            releasing: BusyStacks::default(),
            crashes: Mutex::default(),
            logs_were_kept: tokio::sync::Notify::new(),
            data_guard: std::sync::OnceLock::new(),
        });
        let replica = &manager.context.replica;
        let rebooted = manager.note_boot()?;
        let mut unfinished: BTreeMap<String, Intent> = BTreeMap::new();
        for (name, bytes) in replica.store().locals(UNFINISHED)? {
            match serde_json::from_slice(&bytes) {
                Ok(intent) => {
                    unfinished.insert(name, intent);
                }
                Err(e) => error!(stack = name, "an unfinished request cannot be read: {e}"),
            }
        }
        let mut removals = removals::read(replica)?;
        taken::add_missed(replica, &mut unfinished, &mut removals)?;
        for mut record in replica.list(STACK.name)? {
            manager.adopt(&mut record, "")?;
            let name = record.name;
            let stack: Stack = match serde_json::from_value(record.value.unwrap_or_default()) {
                Ok(stack) => stack,
                Err(e) => {
                    // Continue: the other stacks must be managed all the same.
                    error!(stack = name, "its desired state cannot be read: {e}");
                    continue;
                }
            };
            let saved: TaskHistory = replica
                .store()
                .local(&history_key(&name))?
                .and_then(|bytes| serde_json::from_slice(&bytes).ok())
                .unwrap_or_default();
            let controller = StackController {
                name: name.clone(),
                stack: Some(Arc::new(stack)),
                assignments: Arc::new(cache::assignments(replica, &name)?),
                history: saved.clone(),
                interrupted: rebooted,
                ..StackController::default()
            };
            let state = StackState {
                controller,
                revision: record.revision,
                stamp: Some(record.stamp),
                saved,
                unfinished: unfinished.remove(&name),
                removals: removals.remove(&name).unwrap_or_default(),
                ..StackState::default()
            };
            manager.cache(&state);
            manager.add(&mut manager.lock(), &name, state);
        }
        let undesired = unfinished.keys().chain(removals.keys()).cloned();
        for name in undesired.collect::<BTreeSet<_>>() {
            let state = StackState {
                unfinished: unfinished.remove(&name),
                removals: removals.remove(&name).unwrap_or_default(),
                ..StackState::new(&name)
            };
            manager.add(&mut manager.lock(), &name, state);
        }
        Ok(manager)
    }

    /// Stores the id of the machine's current boot. Returns whether the machine has booted since the last agent ran.
    fn note_boot(&self) -> Result<bool, AgentError> {
        let store = self.context.replica.store();
        let boot = crate::boot_id::boot_id().as_bytes();
        let last = store.local("boot")?;
        if last.as_deref() == Some(boot) {
            return Ok(false);
        }
        store.set_local("boot", Some(boot))?;
        Ok(last.is_some())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<StackWorker>>> {
        self.workers.lock()
    }

    fn add(
        self: &Arc<Self>,
        workers: &mut BTreeMap<String, Arc<StackWorker>>,
        name: &str,
        state: StackState,
    ) -> Arc<StackWorker> {
        let worker = StackWorker::new(name, state, self.context.busy.clone());
        let worker = Arc::new(worker);
        workers.insert(name.to_owned(), Arc::clone(&worker));
        let reconcile = Arc::clone(self).reconcile(Arc::clone(&worker));
        self.context.loops.spawn(format!("stack {name}"), reconcile);
        worker
    }

    /// The worker of a stack, which is started if there is none.
    pub(crate) fn worker(self: &Arc<Self>, name: &str) -> Arc<StackWorker> {
        let mut workers = self.lock();
        match workers.get(name) {
            Some(worker) => Arc::clone(worker),
            None => self.add(&mut workers, name, StackState::new(name)),
        }
    }

    /// All workers.
    pub(crate) fn workers(&self) -> Vec<Arc<StackWorker>> {
        self.lock().values().cloned().collect()
    }

    /// Whether the agent has nothing to manage: no stack, no request, and no LAN addresses.
    pub(crate) fn is_idle(&self) -> bool {
        let idle = |w: &Arc<StackWorker>| !w.is_requested() && w.is_empty();
        self.context.cache.director().settings.is_none() && self.workers().iter().all(idle)
    }

    /// The snapshot for decisions about one stack. If the stack was brought up on one host and has no overlay networks,
    /// it stays there until the next `up`.
    pub(crate) fn snapshot_for(&self, stack: &Stack) -> Arc<ClusterSnapshot> {
        let mut snapshot = self.context.snapshot();
        self.networks.confine(&mut snapshot, stack);
        snapshot
    }

    /// Updates the cache, from which the rest of the agent reads the stack.
    fn cache(&self, state: &StackState) {
        let StackController {
            name,
            stack,
            assignments,
            ..
        } = &state.controller;
        let known = self.context.cache.stack(name);
        let pointers = known
            .as_ref()
            .map(|e| (Arc::as_ptr(&e.stack), Arc::as_ptr(&e.assignments)));
        if pointers
            != stack
                .as_ref()
                .map(|s| (Arc::as_ptr(s), Arc::as_ptr(assignments)))
        {
            self.context.release_snapshot();
        }
        if !self.context.cache.set(name, stack.as_ref(), assignments) {
            return;
        }
        self.stack_changed(name, known.as_ref());
        let is_known = |stack| known.is_some_and(|known| Arc::ptr_eq(&known.stack, stack));
        if let Some(stack) = stack.as_ref().filter(|stack| !is_known(stack)) {
            self.secrets.note_project(&stack.project);
            self.networks.sleepers.set_stack(name, Some(stack));
        } else if stack.is_none() {
            self.networks.sleepers.set_stack(name, None);
        }
    }
}

/// The routes of stacks and of placement.
pub(crate) fn routes(manager: &Arc<StackManager>) -> Router {
    Routes::new(manager)
        .serve(routes::STACK_LS, status::stacks)
        .serve(routes::STACK_INSPECT, status::stack)
        .serve(routes::STACK_CHANGE, request::act)
        .serve(routes::STACK_PLAN, plan::plan)
        .serve(routes::STACK_HISTORY, history::history)
        .serve(routes::STACK_DEFINITION, history::definition)
        .serve(routes::VARIABLE_NAMES, variables::names)
        .serve(routes::VARIABLE_LS, variables::list)
        .serve(routes::VARIABLE_KEEP, variables::keep)
        .serve(routes::OPEN_PORTS, safeguards::open_ports)
        .serve(routes::STACK_PREVIOUS, outcomes::previous)
        .serve(routes::STACK_FAILURES, outcomes::failures)
        .serve(routes::OUTCOMES, outcomes::own)
        .serve(routes::STACK_SHARE, fan_out::share)
        .serve(routes::STACK_PLACEMENT, maintenance::explain)
        .serve(routes::ROLLOUT_STATUS, rollouts::status)
        .serve(routes::ROLLOUT_CHANGE, rollouts::change)
        .serve(routes::NODE_DRAIN_PLAN, maintenance::plan_drain)
        .serve(routes::NODE_LOSS, maintenance::plan_loss)
        .serve(routes::NODE_DRAIN, maintenance::drain)
        .serve(routes::REBALANCE, maintenance::rebalance)
        .into_router()
}
