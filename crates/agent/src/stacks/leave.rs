//! Takes a node out of the cluster that has removed it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::warn;
use wharfie_api::Node;
use wharfie_cluster::Key;
use wharfie_core::Stack;
use wharfie_spawn::{join_all, try_join_all};

use super::StackManager;
use super::worker::StackState;
use crate::context::cache::{self};
use crate::context::with_replica;
use crate::error::AgentError;
use crate::kinds::{Owner, VOLUME, rules_of};
use crate::nodes::Nodes;

/// Local key that exists while this node stops the tasks of its former cluster.
const STOPPING: &str = "removed-while-away";
/// Time without the majority after which this one counts as having been away. A removal itself closes the links.
const AWAY_AFTER: Duration = Duration::from_secs(2);

/// Whether this agent reaches the majority of its cluster.
#[derive(Debug, Default)]
pub(super) enum Contact {
    /// Not since it started.
    #[default]
    Never,
    Present,
    LostAt(Instant),
}

impl Contact {
    /// The state after the node has left: a repeated event is no news.
    pub(super) fn left() -> Self {
        Self::Present
    }

    pub(super) fn is_lost(&self) -> bool {
        !matches!(self, Self::Present)
    }

    pub(super) fn update(&mut self, nodes: &Nodes) {
        let all = nodes.remaining();
        if all.len() < 2 {
            return;
        }
        let is_up =
            |node: &&Node| node.me || (node.may_answer() && nodes.report_of(node).is_some());
        if 2 * all.iter().filter(is_up).count() > all.len() {
            *self = Self::Present;
        } else if !self.is_lost() {
            *self = Self::LostAt(Instant::now());
        }
    }

    /// Whether the cluster has gone on without this node.
    pub(super) fn was_away(&self) -> bool {
        match self {
            Self::Never => true,
            Self::Present => false,
            Self::LostAt(time) => time.elapsed() > AWAY_AFTER,
        }
    }
}

impl StackManager {
    /// Deletes the stacks that involve other nodes. Otherwise this node would bring them into another cluster, and they would
    /// conflict with the current versions if it joins the same one again. The containers keep running, unless the node
    /// `was_away` when it was removed: the cluster has replaced them then, and all stacks are stopped and deleted.
    pub(crate) async fn leave_cluster(self: &Arc<Self>, was_away: bool) -> Result<(), AgentError> {
        let replica = &self.context.replica;
        if was_away {
            with_replica(replica, |r| r.store().set_local(STOPPING, Some(b"yes"))).await?;
        }
        let stacks = self.stored().await?;
        let each = stacks
            .iter()
            .map(|(name, stack)| self.leave_stack(name, stack, was_away));
        try_join_all(each).await?;
        let (me, ties) = (self.context.nodes.id(), self.context.cache.volumes());
        let is_of_cluster = |key: &Key| {
            rules_of(&key.kind).owner == Owner::Cluster
                || (key.kind == VOLUME.name
                    && ties
                        .get(&key.name)
                        .is_some_and(|tie| was_away || tie.node != me))
        };
        let keys = self.context.replica.keys().into_iter();
        let gone = keys.filter(is_of_cluster).map(|k| (k, None));
        self.context.put_all(gone.collect(), "node rm").await?;
        with_replica(replica, |r| r.store().set_local(STOPPING, None)).await?;
        self.context.reread()
    }

    /// Goes on leaving the cluster, if the previous agent ended before it had stopped all tasks.
    pub(super) async fn finish_leaving(self: &Arc<Self>) -> Result<(), AgentError> {
        match with_replica(&self.context.replica, |r| r.store().local(STOPPING)).await? {
            Some(_) => self.leave_cluster(true).await,
            None => Ok(()),
        }
    }

    async fn leave_stack(
        self: &Arc<Self>,
        name: &str,
        stack: &Stack,
        was_away: bool,
    ) -> Result<(), AgentError> {
        let (me, of) = (self.context.nodes.id(), name.to_owned());
        let assigned = with_replica(&self.context.replica, move |r| cache::assignments(r, &of));
        let assigned = assigned.await?;
        let home = stack.home.is_empty() || stack.home == me;
        let mut nodes = assigned.values().flat_map(|a| a.tasks.values());
        // The cluster goes on running the jobs.
        if !was_away && home && stack.job_versions.is_empty() && nodes.all(|n| *n == me) {
            return Ok(());
        }
        let worker = self.worker(name);
        let _request = worker.request();
        let mut state = worker.lock().await;
        if was_away {
            self.stop_for_good(name).await;
        }
        // The next agent must not remove its containers.
        self.forget_taken(name).await?;
        self.put_stack(name, None, "node rm", None).await?;
        *state = StackState::new(name);
        self.show(&worker, &state);
        Ok(())
    }

    /// Stops the tasks of a stack, so that the Engine does not start them at the next boot either.
    async fn stop_for_good(&self, stack: &str) {
        // After a boot the Engine may come later than the agent.
        let mut engines = self.context.engine.subscribe();
        let engine = engines
            .wait_for(|e| matches!(e, Some(Ok(_))))
            .await
            .map(|e| e.clone());
        let Ok(Some(Ok(engine))) = engine else { return };
        let containers = engine.containers(stack, false).await;
        let containers = containers
            .inspect_err(|e| warn!(stack, "{e}"))
            .unwrap_or_default();
        let stops = containers.iter().filter(|c| c.is_task()).map(|c| async {
            warn!(
                stack,
                container = c.name,
                "stopping: the cluster has removed this node, and runs its tasks elsewhere"
            );
            let policy = engine.set_restart_policy(&c.id, None).await;
            if let Err(e) = engine.stop(&c.id, None).await.and(policy) {
                warn!(stack, "{e}");
            }
        });
        join_all(stops).await;
    }
}
