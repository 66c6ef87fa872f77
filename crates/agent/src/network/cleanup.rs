//! Removes everything of ours from the kernel once the cluster has no networks any more, even what a previous
//! agent created.

use tracing::{debug, info};
use wharfie_host::LocalNetwork;
use wharfie_host::sweep::{CleanupScope, sweep};

use crate::context::with_replica;
use crate::error::AgentError;
use crate::network::NetworkManager;

/// The local key of the store that exists while the kernel may contain something of ours.
const KERNEL_STATE_KEY: &str = "network-traces";

impl NetworkManager {
    /// Records in the store that the agent is about to configure the kernel.
    pub(super) async fn record_kernel_state(&self) {
        let recorded = with_replica(&self.context.replica, |r| {
            r.store().set_local(KERNEL_STATE_KEY, Some(b"yes"))
        });
        if let Err(e) = recorded.await {
            debug!("{}", e.text());
        }
    }

    /// Removes everything of ours from this host and its containers, if the store says that there is any.
    /// Returns whether nothing is left.
    pub(super) async fn remove_kernel_state(&self) -> bool {
        let removed = self.try_remove_kernel_state().await;
        removed.inspect_err(|e| debug!("{}", e.text())).is_ok()
    }

    async fn try_remove_kernel_state(&self) -> Result<(), AgentError> {
        let recorded =
            with_replica(&self.context.replica, |r| r.store().local(KERNEL_STATE_KEY)).await?;
        if recorded.is_none() {
            return Ok(());
        }
        self.quarantine.forget_kernel_rules();
        let engine = self.context.engine().map_err(AgentError::from)?;
        let all = |_: &LocalNetwork| true;
        let scope = CleanupScope {
            wanted: &all,
            served: &|_| false,
            host: true,
            dry_run: false,
        };
        let report = sweep(Some(&engine), &scope).await?;
        if !report.removed.is_empty() {
            info!(removed = ?report.removed, "cleaned up, since no network is left");
        }
        with_replica(&self.context.replica, |r| {
            r.store().set_local(KERNEL_STATE_KEY, None)
        })
        .await
    }
}
