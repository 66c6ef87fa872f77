//! Takes a node out of the cluster that has removed it.
//!
//! The node first erases the secrets and users, which needs no Engine. Then it stops the tasks, since the cluster runs them
//! elsewhere, and erases all other objects. Containers and volumes stay. Marks in the store let the next agent go on.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tracing::warn;
use wharfie_cluster::roster::{MEMBER, REMOVED};
use wharfie_cluster::{History, Key, REMOVAL_KEY};
use wharfie_core::Stack;

use wharfie_spawn::{join_all, try_join_all};

use super::StackManager;
use super::worker::{StackState, StackWorker};
use crate::context::cache::{self};
use crate::context::with_replica;
use crate::error::AgentError;
use crate::kinds::{
    ACCESS, CONFIG, INGRESS, Owner, RECEIVER, REPOSITORY, SECRET, SECRET_KEY, VOLUME, rules_of,
};

/// Local key that exists while this node stops the tasks of its former cluster.
const STOPPING: &str = "removed-while-away";
/// The kinds with secrets and logins, and those that would act without their secrets.
const ERASED_FIRST: [&str; 7] = [
    ACCESS.name,
    INGRESS.name,
    SECRET.name,
    CONFIG.name,
    SECRET_KEY.name,
    RECEIVER.name,
    REPOSITORY.name,
];
/// Pause after a step has failed. After a boot, the Engine may come later than the agent.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl StackManager {
    /// Leaves the cluster that has just removed this node. A full disk may have refused the mark.
    pub(super) async fn leave_cluster(self: &Arc<Self>) {
        let is_erased = self.secrets.is_erased.lock().await;
        // A request may have come first.
        if !*is_erased && self.context.nodes.is_expelled() {
            self.context.access.set_void(true);
        }
        drop(is_erased);
        self.leave_if_removed().await;
    }

    /// Waits until a removed node has left its cluster, so that a change is not erased with the cluster's objects.
    pub(crate) async fn wait_until_left(self: &Arc<Self>) -> Result<(), AgentError> {
        if self.context.nodes.is_expelled() {
            drop(self.finish_leaving().await?);
        }
        Ok(())
    }

    /// Leaves the cluster if that has removed this node, now or under an agent that did not finish. Tries until it succeeds.
    pub(super) async fn leave_if_removed(self: &Arc<Self>) {
        let mut last = String::new();
        while let Err(failure) = self.finish_leaving().await.map(drop) {
            if failure.text() != last {
                last = failure.text();
                warn!("this node cannot finish leaving its former cluster yet: {last}");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Deletes what a single node must not bring into a cluster, since it would conflict with the versions there. Nothing is
    /// erased while the result is held.
    pub(crate) async fn prepare_to_join(
        self: &Arc<Self>,
    ) -> Result<MutexGuard<'_, bool>, AgentError> {
        let mut is_erased = self.finish_leaving().await?;
        for (name, stack) in self.stored().await? {
            if !self.is_local_stack(&name, &stack).await? {
                self.forget_stack(&name).await?;
            }
        }
        let me = self.context.nodes.id();
        let ties = self.context.cache.volumes();

        self.delete_objects(|key| {
            rules_of(&key.kind).owner == Owner::Cluster
                || (key.kind == VOLUME.name
                    && ties.get(&key.name).is_some_and(|tie| tie.node != me))
        })
        .await?;
        *is_erased = false;
        Ok(is_erased)
    }

    /// Does the steps that the marks in the store ask for.
    async fn finish_leaving(self: &Arc<Self>) -> Result<MutexGuard<'_, bool>, AgentError> {
        let mut is_erased = self.secrets.is_erased.lock().await;
        let replica = &self.context.replica;
        let is_marked = |key| with_replica(replica, move |r| Ok(r.store().local(key)?.is_some()));
        if self.context.access.is_void() || is_marked(REMOVAL_KEY).await? {
            self.context.access.set_void(true);
            self.delete_objects(|key| ERASED_FIRST.contains(&&*key.kind))
                .await?;
            self.secrets.forget_decrypted();
            self.erase_history().await?;
            let marks = [
                (REMOVAL_KEY.to_owned(), None),
                (STOPPING.to_owned(), Some(b"yes".to_vec())),
            ];
            with_replica(replica, move |r| r.store().set_locals(&marks)).await?;
            self.context.access.set_void(false);
            *is_erased = true;
        }
        if is_marked(STOPPING).await? {
            let stacks = self.stored().await?;
            try_join_all(stacks.iter().map(|(name, _)| self.stop_stack(name))).await?;
            // Commands have waited, so no object is this node's own yet. Keys that were being shared during the first step
            // were written after it.
            let _no_sharing = self.secrets.sharing.lock().await;
            self.delete_objects(|key| ![MEMBER, REMOVED].contains(&&*key.kind))
                .await?;
            self.erase_history().await?;
            with_replica(replica, |r| r.store().set_local(STOPPING, None)).await?;
        }
        Ok(is_erased)
    }

    async fn delete_objects(&self, is_deleted: impl Fn(&Key) -> bool) -> Result<(), AgentError> {
        let keys = self.context.replica.keys().into_iter().filter(is_deleted);
        let deletions = keys.map(|key| (key, None)).collect();
        self.context.put_all(deletions, "node rm").await?;
        self.context.reread()
    }

    /// Overwrites the earlier versions of all objects, and the copies of the store.
    async fn erase_history(&self) -> Result<(), AgentError> {
        with_replica(&self.context.replica, |replica| {
            // First, since that makes room on a full disk.
            replica.store().erase_copies()?;
            replica.store().renew_file(History::Dropped)
        })
        .await
    }

    /// Whether a stack was deployed on this node, and runs only here.
    async fn is_local_stack(&self, name: &str, stack: &Stack) -> Result<bool, AgentError> {
        let me = self.context.nodes.id();
        let of = name.to_owned();
        let assigned = with_replica(&self.context.replica, move |r| cache::assignments(r, &of));
        let assigned = assigned.await?;
        let home = stack.home.is_empty() || stack.home == me;
        let mut nodes = assigned.values().flat_map(|a| a.tasks.values());
        // The cluster goes on running the jobs.
        Ok(home && stack.job_versions.is_empty() && nodes.all(|n| *n == me))
    }

    /// Deletes a stack, and leaves its containers as they are.
    async fn forget_stack(self: &Arc<Self>, name: &str) -> Result<(), AgentError> {
        let worker = self.worker(name);
        let _request = worker.request();
        self.delete_stack(&worker, &mut *worker.lock().await).await
    }

    /// Stops the tasks of a stack, and deletes it.
    async fn stop_stack(self: &Arc<Self>, name: &str) -> Result<(), AgentError> {
        let worker = self.worker(name);
        let _request = worker.request();
        let mut state = worker.lock().await;
        self.stop_for_good(name).await?;
        self.delete_stack(&worker, &mut state).await
    }

    async fn delete_stack(
        &self,
        worker: &StackWorker,
        state: &mut StackState,
    ) -> Result<(), AgentError> {
        // The next agent must not remove its containers.
        self.forget_taken(&worker.name).await?;
        self.put_stack(&worker.name, None, "node rm", None).await?;
        *state = StackState::new(&worker.name);
        self.show(worker, state);
        Ok(())
    }

    /// Stops the tasks of a stack, so that the Engine does not start them at the next boot either, and removes the files with
    /// their secrets.
    async fn stop_for_good(&self, stack: &str) -> Result<(), AgentError> {
        let mut engines = self.context.engine.subscribe();
        drop(engines.wait_for(Option::is_some).await);
        let engine = self.context.engine()?;
        let containers = engine.containers(stack, false).await?;
        let stops = containers.iter().filter(|c| c.is_task()).map(|c| async {
            warn!(
                stack,
                container = c.name,
                "stopping: the cluster has removed this node, and runs its tasks elsewhere"
            );
            let policy = engine.set_restart_policy(&c.id, None).await;
            match engine.stop(&c.id, None).await.and(policy) {
                Err(e) if !e.is_not_found() => Err(e),
                _ => engine.remove_secrets_of(c),
            }
        });
        Ok(join_all(stops)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?)
    }
}
