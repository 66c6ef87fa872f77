//! Ends the parts of a request that wait for other nodes, once one part has failed. The container that they wait for may
//! never be ready. On a single host, a failed step ends all waits in the same way.

use tokio::sync::watch;
use wharfie_api::Fault;

/// Whether a node has failed to do its part of a request.
#[derive(Default)]
pub(super) struct FirstFailure(watch::Sender<bool>);

impl FirstFailure {
    /// Notes how a part has ended.
    pub(super) fn note(&self, faults: &[Fault]) {
        if !faults.is_empty() {
            self.0.send_replace(true);
        }
    }

    /// Waits until a part has failed.
    pub(super) async fn occurred(&self) {
        // This value holds the sender, so the channel stays open.
        let _ = self.0.subscribe().wait_for(|has_failed| *has_failed).await;
    }

    /// Executes this node's part. It is cancelled with the request and, if it `waits_elsewhere`, when another part fails.
    /// Returns its failures, unless that of the other part has ended it.
    pub(super) async fn execute<F: Future<Output = Result<(), Vec<Fault>>>>(
        &self,
        waits_elsewhere: bool,
        mut cancel: watch::Receiver<bool>,
        part: impl FnOnce(watch::Receiver<bool>) -> F,
    ) -> Vec<Fault> {
        let (stop, stopped) = watch::channel(*cancel.borrow());
        let mut part = Box::pin(part(stopped));
        let is_reported = tokio::select! {
            done = &mut part => return done.err().unwrap_or_default(),
            true = async { cancel.wait_for(|c| *c).await.is_ok() } => true,
            () = self.occurred(), if waits_elsewhere => false,
        };
        stop.send_replace(true);
        match part.await {
            Err(faults) if is_reported => faults,
            _ => Vec::new(),
        }
    }
}
