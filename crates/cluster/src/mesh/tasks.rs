//! Starts the tasks of the mesh, and notices when one of them fails.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::Mesh;

impl Mesh {
    /// Runs a task until it ends or the mesh stops. The mesh fails if the task panics.
    pub(super) fn spawn(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(name, task.boxed());
    }

    fn spawn_boxed(self: &Arc<Self>, name: &'static str, task: BoxFuture<'static, ()>) {
        let mesh = Arc::clone(self);
        self.runtime.spawn(async move {
            tokio::select! {
                ended = AssertUnwindSafe(task).catch_unwind() => {
                    if ended.is_err() {
                        mesh.fail(name);
                    }
                }
                () = mesh.stopped() => {}
            }
        });
    }

    /// Runs a loop until the mesh stops. The mesh fails if the loop panics or ends.
    pub(super) fn spawn_loop(
        self: &Arc<Self>,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let mesh = Arc::clone(self);
        self.spawn(name, async move {
            work.await;
            mesh.fail(name);
        });
    }

    fn fail(&self, name: &'static str) {
        if !*self.stopping.borrow() {
            self.failed
                .send_modify(|first| *first = first.or(Some(name)));
        }
    }

    /// Waits until a task has failed, and returns its name. The mesh does not recover from that.
    pub async fn failed(&self) -> &'static str {
        let mut failed = self.failed.subscribe();
        let name = failed.wait_for(Option::is_some).await;
        // The mesh holds the sender, so it outlives this call.
        name.ok().and_then(|name| *name).unwrap_or_default()
    }
}
