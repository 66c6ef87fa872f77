//! Changes that reach this node from others: new versions of stacks, and members that join, leave or return.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tracing::{info, warn};
use wharfie_cluster::{Cluster, Event, Key, Lost, Record};
use wharfie_core::ingress::certificates::secret_name;
use wharfie_core::model::assignment::is_same_placement;
use wharfie_core::model::condition::{Code, Condition, Subject, how_to_acknowledge};
use wharfie_core::secrets::Kind;
use wharfie_core::stack::controller::remove_surplus;
use wharfie_core::stack::rollout;
use wharfie_core::{NodeId, Stack};
use wharfie_spawn::{spawn, spawn_blocking};

use super::StackManager;
use super::worker::{StackState, StackWorker};
use crate::context::cache::{self};
use crate::context::with_replica;
use crate::error::AgentError;
use crate::kinds::{ASSIGNMENT, CONFIG, Cache, OnConflict, SECRET, STACK, VOLUME, rules_of};

/// Name of the stored condition that an edit of an object was overwritten.
pub(super) fn overwritten_edit(key: &Key) -> String {
    format!("{}/{}/{}", Code::EditOverwritten, key.kind, key.name)
}

/// Follows the events of the cluster as long as the agent runs.
pub(crate) async fn follow(
    cluster: Arc<Cluster>,
    mut events: Receiver<Event>,
    stacks: Arc<StackManager>,
) {
    let notify = &stacks.context.notify;
    let nodes = &stacks.context.nodes;
    // The last report of each node that the stacks were told of.
    let mut reports = BTreeMap::new();
    stacks.leave_if_removed().await;
    loop {
        match events.recv().await {
            Ok(Event::Changed(keys)) => stacks.read_changed(keys),
            Ok(Event::Lost(all)) => {
                for lost in all {
                    let is_stack = lost.key.kind == STACK.name;
                    // A repair would take back what the merge is about to restore.
                    let no_repairs = is_stack.then(|| stacks.worker(&lost.key.name).request());
                    let (stacks, cluster) = (Arc::clone(&stacks), Arc::clone(&cluster));
                    spawn(async move {
                        let is_own = lost.stamp.node == cluster.me();
                        let is_lost = stacks.is_loss(&lost).await
                            && !(is_stack && stacks.merge_lost(&lost, is_own).await);
                        drop(no_repairs);
                        if is_lost {
                            stacks.edit_overwritten(&cluster, &lost).await;
                        }
                    });
                }
            }
            Ok(Event::Expelled) => {
                stacks.leave_cluster().await;
                notify.repair_stacks();
            }
            Ok(Event::Roster) => {
                info!(nodes = cluster.nodes().len(), "the members changed");
                notify.repair_stacks();
            }
            Ok(Event::Liveness) => notify.place_stacks(),
            Ok(Event::Report(id)) => {
                if let Some(new) = nodes.report_by_id(&id.to_string().into()) {
                    let old = reports.insert(id, Arc::clone(&new));
                    stacks.report_changed(old.as_deref(), &new);
                }
            }
            Ok(Event::Missed) | Err(RecvError::Lagged(_)) => stacks.read_all_again().await,
            Err(RecvError::Closed) => return,
        }
    }
}

impl StackManager {
    /// Whether an overwritten edit is worth a warning. It is if the store cannot be read.
    async fn is_loss(&self, lost: &Lost) -> bool {
        let conflict = rules_of(&lost.key.kind).conflict;
        // Two nodes issue certificates while they disagree about which nodes are up. Either result is as good as the other.
        let is_issued = lost.key.kind == SECRET.name && lost.key.name.starts_with(&secret_name(""));
        if is_issued || matches!(conflict, OnConflict::Ignore) {
            return false;
        }
        let lost = lost.clone();
        let warns = with_replica(&self.context.replica, move |r| conflict.warns(r, &lost));
        warns.await.unwrap_or(true)
    }

    /// Logs that a concurrent edit overwrote another one, and stores a condition if that was made on this node.
    async fn edit_overwritten(&self, cluster: &Cluster, lost: &Lost) {
        let own = lost.stamp.node == cluster.me();
        let history = match Kind::named(&lost.key.kind) {
            Some(kind) => format!("{} history", kind.word()),
            None => "history".to_owned(),
        };
        let text = |place: &str| {
            format!(
                "an edit of {} {} (revision {}) made {place} was overwritten by a concurrent edit on node {}; `wharfie \
             {history} {}` lists both",
                lost.key.kind,
                lost.key.name,
                lost.revision,
                self.context.name_of(&lost.winner.node.to_string().into()),
                lost.key.name,
            )
        };
        warn!("{}", text(if own { "here" } else { "elsewhere" }));
        if own {
            let subject = if lost.key.kind == STACK.name {
                Subject::Stack(lost.key.name.clone())
            } else {
                Subject::Cluster
            };
            let text = text(&format!("on {}", self.context.nodes.me().name));
            let fix = format!(
                "check which change is the right one, and repeat it if it is the lost one. {}",
                how_to_acknowledge(&subject)
            );
            let condition = Condition::new(subject, Code::EditOverwritten, text, fix);
            self.context
                .raise(overwritten_edit(&lost.key), condition)
                .await;
        }
    }

    /// Reads all objects again, because events were missed.
    async fn read_all_again(self: &Arc<Self>) {
        let known = self.workers().into_iter().map(|worker| worker.name.clone());
        let mut names: BTreeSet<String> = known.collect();
        match self.stored().await {
            Ok(all) => names.extend(all.into_iter().map(|(name, _)| name)),
            Err(e) => warn!("{}", e.text()),
        }
        if let Err(e) = self.context.reread() {
            warn!("{}", e.text());
        }
        self.context.announce_all_ledgers();
        self.secrets.notify_changed();
        let keys = names.into_iter().map(|name| STACK.key(name));
        self.read_changed(keys.collect());
        self.context.notify.repair_stacks();
    }

    /// Reads objects that other nodes changed, and wakes the loops that they concern.
    fn read_changed(self: &Arc<Self>, keys: Vec<Key>) {
        // Any object may change where a job runs.
        self.context.notify.jobs.notify_one();
        let is_cached = |key: &Key| rules_of(&key.kind).cache != Cache::Uncached;
        let (cached, uncached): (Vec<Key>, Vec<Key>) = keys.into_iter().partition(is_cached);
        if !cached.is_empty() {
            let manager = Arc::clone(self);
            spawn_blocking(move || {
                if let Err(e) = manager.context.reread_changed(&cached) {
                    warn!("{}", e.text());
                }
                manager.objects_changed(&cached);
            });
        }
        self.objects_changed(&uncached);
    }

    /// Reads a stack that another node changed.
    pub(crate) async fn read_changed_stack(self: &Arc<Self>, name: &str) -> Result<(), AgentError> {
        let worker = self.worker(name);
        // An interrupted repair would remove the container that it has just started, or begin to drain one again.
        let (mut request, mut state) = if self.is_only_progress(&worker).await? {
            let state = worker.lock().await;
            (worker.request(), state)
        } else {
            (worker.request(), worker.lock().await)
        };
        let old = state.controller.stack.clone();
        let old_assignments = Arc::clone(&state.controller.assignments);
        // Read after locking: a request that held the lock may have written a later version.
        let has_changed = self.reload(&mut state).await?;
        // A step of a rollout concerns few nodes. The reconcile loop finds out whether this is one.
        request.needs_repair = old != state.controller.stack
            || !is_same_placement(&old_assignments, &state.controller.assignments);
        if !has_changed {
            self.note_taken(&state).await;
            return Ok(());
        }
        self.act_on_change(&worker, &mut state, old).await;
        Ok(())
    }

    /// Whether the store differs from what this node works on only by steps of rollouts that give it nothing to start.
    async fn is_only_progress(&self, worker: &StackWorker) -> Result<bool, AgentError> {
        let name = worker.name.clone();
        let known = self.context.cache.stack(&name);
        let Some(known) =
            known.filter(|known| !rollout::target_revisions(&known.assignments).is_empty())
        else {
            return Ok(false);
        };
        let me = self.context.nodes.id();
        with_replica(&self.context.replica, move |r| {
            let stored = cache::assignments(r, &name)?;
            Ok(
                rollout::is_progress_elsewhere(&known.assignments, &stored, &me)
                    && STACK.get(r, &name)?.as_ref() == Some(&*known.stack),
            )
        })
        .await
    }

    /// Acts on a version of a stack that has replaced `old` without a request to this node.
    pub(super) async fn act_on_change(
        &self,
        worker: &StackWorker,
        state: &mut StackState,
        old: Option<Arc<Stack>>,
    ) {
        // Each node removes its containers of services that are no longer desired. This does not depend on the node's
        // report, which may not show these containers yet: the `down` observes the Engine.
        if old != state.controller.stack {
            let desired = state.controller.stack.as_deref();
            let surplus = old.and_then(|old| remove_surplus(&old, desired));
            let noted = async {
                self.keep_removals(state, None).await?;
                self.note_unfinished(state, surplus.as_ref()).await
            };
            if let Err(e) = noted.await {
                warn!(stack = worker.name, "{}", e.text());
                // The containers are removed even if the disk is full.
                let replaced = std::mem::replace(&mut state.unfinished, surplus);
                state.removals.extend(replaced);
            }
        }
        self.show(worker, state);
        self.note_taken(state).await;
    }

    /// Reads the desired state and the assignments of a stack. Returns whether they changed.
    pub(super) async fn reload(&self, state: &mut StackState) -> Result<bool, AgentError> {
        let name = state.controller.name.clone();
        let (record, assignments) = with_replica(&self.context.replica, move |r| {
            Ok((r.get(STACK.name, &name)?, cache::assignments(r, &name)?))
        })
        .await?;
        let Some(record) = record else {
            return Ok(false);
        };
        let stack: Option<Stack> = match record.value.map(serde_json::from_value).transpose() {
            Ok(stack) => stack,
            Err(e) => {
                return Err(AgentError::internal(format!(
                    "the desired state of {} cannot be read: {e}",
                    state.controller.name
                )));
            }
        };
        let controller = &mut state.controller;
        let is_same_stack = controller.stack.as_deref() == stack.as_ref();
        let are_same_assignments = *controller.assignments == assignments;
        let same = state.revision == record.revision
            && is_same_stack
            && (are_same_assignments || self.context.is_alone());
        // The cache takes a new pointer for a change.
        if !is_same_stack || state.revision != record.revision {
            controller.stack = stack.map(Arc::new);
        }
        if !are_same_assignments {
            controller.assignments = Arc::new(assignments);
        }
        state.was_placed_alone = false;
        state.set_version(record.revision, record.stamp);
        self.cache(state);
        Ok(!same)
    }

    /// Makes this node the home of a stack that has none, or whose home was this node under another id. Files of secrets
    /// and configs that were on this node stay with it too.
    pub(super) fn adopt(&self, record: &mut Record, former: &str) -> Result<(), AgentError> {
        let me = self.context.nodes.id();
        let Some(value) = record.value.as_mut().filter(|v| v.is_object()) else {
            return Ok(());
        };
        if me.is_empty() {
            return Ok(());
        }
        let renamed = rename_files(value, former, &me);
        let home = &mut value["home"];
        let adopted = *home != *me && (home.is_null() || *home == former);
        if adopted {
            *home = me.as_str().into();
        }
        if !adopted && !renamed {
            return Ok(());
        }
        let of = (record.note.as_str(), record.stamp.millis);
        let key = (STACK.name, record.name.as_str());
        let value = record.value.clone();
        *record = self.context.replica.put(key, value, of, None)?;
        Ok(())
    }

    /// Transfers stacks, tasks and volumes from the former id of this node to its new one.
    pub(crate) async fn change_node_id(self: &Arc<Self>, former: &NodeId) {
        let manager = Arc::clone(self);
        let former = former.to_owned();
        let changed = spawn_blocking(move || -> Result<Vec<Record>, AgentError> {
            let mut records = manager.context.replica.list(STACK.name)?;
            records
                .iter_mut()
                .try_for_each(|r| manager.adopt(r, &former))?;
            records.extend(manager.rename_node(&former)?);
            Ok(records)
        });
        match changed.await {
            Ok(Ok(records)) => {
                for record in &records {
                    if let Err(e) = self.read_changed_stack(&record.name).await {
                        warn!(stack = record.name, "{}", e.text());
                    }
                }
                self.context.nodes.send_records(records);
            }
            Ok(Err(e)) => warn!("{}", e.text()),
            Err(e) => warn!("{e}"),
        }
    }

    /// Replaces the former id of this node in assignments, in ties of volumes, and in secrets and configs that follow a
    /// file.
    fn rename_node(&self, former: &NodeId) -> Result<Vec<Record>, AgentError> {
        let me = self.context.nodes.id();
        let mut records = Vec::new();
        if former.is_empty() || former == me {
            return Ok(records);
        }
        let replica = &self.context.replica;
        for kind in [ASSIGNMENT.name, VOLUME.name, SECRET.name, CONFIG.name] {
            for record in replica.list(kind)? {
                let Some(mut value) = record.value else {
                    continue;
                };
                if value["node"] == former.as_str() {
                    value["node"] = me.as_str().into();
                } else if value["file"][0] == former.as_str() {
                    value["file"][0] = me.as_str().into();
                } else if let Some(tasks) = value["tasks"].as_object_mut()
                    && let Some(own) = tasks.remove(former.as_str())
                {
                    tasks.insert(me.to_string(), own);
                } else {
                    continue;
                }
                let of = (record.note.as_str(), record.stamp.millis);
                let id = (kind, record.name.as_str());
                records.push(replica.put(id, Some(value), of, None)?);
            }
        }
        Ok(records)
    }
}

/// Replaces the former id of a node that has files of a stored stack. Returns whether there were any.
fn rename_files(stack: &mut Value, former: &str, me: &str) -> bool {
    if former.is_empty() || former == me {
        return false;
    }
    let mut changed = false;
    for objects in ["secrets", "configs"] {
        let objects = stack.pointer_mut(&format!("/project/{objects}"));
        let objects = objects.and_then(Value::as_object_mut).into_iter().flatten();
        for (_, object) in objects {
            if let Some(node) = object.pointer_mut("/stored/object/node")
                && node == former
            {
                *node = me.into();
                changed = true;
            }
        }
    }
    changed
}
