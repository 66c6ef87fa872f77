//! Owns the long-running loops of the agent. An agent without one of them would look healthy while, say, its firewalls
//! no longer change. So a loop that ends or panics ends the agent, and systemd starts it again.

use std::fmt;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use wharfie_spawn::spawn;

/// Starts loops, and remembers the first one that has stopped.
#[derive(Debug, Default)]
pub(crate) struct Supervisor(watch::Sender<Option<StoppedLoop>>);

/// A loop that no longer runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoppedLoop {
    name: String,
    has_panicked: bool,
}

impl fmt::Display for StoppedLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if self.has_panicked {
            "crashed"
        } else {
            "ended"
        };
        write!(f, "the agent's loop for {} has {how}", self.name)
    }
}

impl Supervisor {
    /// Starts a loop that has to run until the agent stops. `name` completes "the loop for".
    pub(crate) fn spawn(
        &self,
        name: impl Into<String>,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> AbortHandle {
        self.spawn_boxed(name.into(), work.boxed())
    }

    fn spawn_boxed(&self, name: String, work: BoxFuture<'static, ()>) -> AbortHandle {
        let stopped = self.0.clone();
        let task = spawn(async move {
            let has_panicked = AssertUnwindSafe(work).catch_unwind().await.is_err();
            stopped.send_modify(|first| {
                first.get_or_insert(StoppedLoop { name, has_panicked });
            });
        });
        task.abort_handle()
    }

    /// Waits until a loop has ended or panicked.
    pub(crate) async fn stopped_loop(&self) -> StoppedLoop {
        let mut stopped = self.0.subscribe();
        loop {
            if let Some(first) = stopped.borrow_and_update().clone() {
                return first;
            }
            // This value holds the sender, so the channel stays open.
            let _ = stopped.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_loop_that_panics_or_ends_is_named() {
        let loops = Supervisor::default();
        loops.spawn("the zone", std::future::pending());
        loops.spawn("networks", async { panic!("a bug") });
        let stopped = loops.stopped_loop().await.to_string();
        assert_eq!(stopped, "the agent's loop for networks has crashed");

        let loops = Supervisor::default();
        loops.spawn("jobs", async {});
        let stopped = loops.stopped_loop().await.to_string();
        assert_eq!(stopped, "the agent's loop for jobs has ended");
    }
}
