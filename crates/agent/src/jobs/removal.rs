//! Removes the containers of attempts that have ended, however long the Engine is away or refuses.

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::warn;
use wharfie_core::State;
use wharfie_core::model::labels;
use wharfie_host::{Engine, Error};
use wharfie_spawn::spawn;
use wharfie_time::Backoff;

use super::JobManager;
use super::journal::task_key;

/// Pauses before a request that has failed is repeated.
const RETRY_PAUSES: Backoff = Backoff::from_millis(250, 30_000);

impl JobManager {
    /// Returns when the container is gone.
    pub(super) async fn remove_container(self: Arc<Self>, container: String) {
        let container = container.as_str();
        self.until_done(|engine| async move { engine.remove(container, true, true).await })
            .await;
    }

    /// The ids of one-off containers that were never started, while no task is about to do that. An Engine that hangs may
    /// create one long after its attempt has given up.
    pub(super) fn unstarted_containers(&self) -> BTreeSet<String> {
        if !self.state().working.is_empty() {
            return BTreeSet::new();
        }
        let report = self.context.nodes.report();
        let report = report.borrow();
        let unstarted = report
            .containers
            .iter()
            .filter(|c| c.oneoff && c.state == State::Created);
        unstarted.map(|c| c.id.clone()).collect()
    }

    /// Removes the containers that ended tasks have left behind.
    pub(super) async fn sweep(self: Arc<Self>) {
        if self.state().stacks.is_empty() {
            return;
        }
        let containers = self
            .until_done(|engine| async move { engine.project_containers().await })
            .await;
        let is_left = |label: &String| {
            let state = self.state();
            let mut working = state.working.keys();
            !working.any(|(job, task)| task_key(job, task) == *label)
        };
        for container in containers {
            if !container.is_running() && container.labels.get(labels::RUN).is_some_and(is_left) {
                spawn(Arc::clone(&self).remove_container(container.id));
            }
        }
    }

    /// Repeats a request until it succeeds. Only its first failure is logged.
    async fn until_done<T, F>(&self, request: impl Fn(Engine) -> F) -> T
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut attempts = 0;
        loop {
            match request(self.engine().await).await {
                Ok(answer) => return answer,
                Err(e) if attempts == 0 => warn!("{e}; trying again"),
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_PAUSES.next(&mut attempts)).await;
        }
    }
}
