//! The names that the DNS server of this node answers for.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use wharfie_core::network::Catalog;

use super::state::{NetworkState, bridged_networks};

/// How long changes are collected for which no container of this node can ask. The report of a new container ends that.
const DELAY: Duration = Duration::from_secs(3);

pub(super) struct Names {
    catalog: watch::Sender<Arc<Catalog>>,
    /// When the catalog has to be built again, if it lacks a change.
    due: Option<Instant>,
}

impl Names {
    /// Returns the catalogs for the server too.
    pub(super) fn new() -> (Self, watch::Receiver<Arc<Catalog>>) {
        let (catalog, catalogs) = watch::channel(Arc::default());
        (Self { catalog, due: None }, catalogs)
    }

    /// Takes over a state, unless its changes may wait.
    pub(super) fn update(&mut self, state: &NetworkState, may_wait: bool) {
        if may_wait && Instant::now() < *self.due.get_or_insert(Instant::now() + DELAY) {
            return;
        }
        let names = state.with_snapshot(|snapshot| {
            let bridged = bridged_networks(state).map(|(name, ..)| name.as_str());
            Catalog::of_node(snapshot, bridged)
        });
        self.catalog.send_replace(Arc::new(names));
        self.due = None;
    }

    /// Takes over the last state when it has waited long enough. Never returns.
    pub(super) async fn catch_up(&mut self, state: &NetworkState) {
        if let Some(due) = self.due {
            tokio::time::sleep_until(due).await;
            self.update(state, false);
        }
        std::future::pending().await
    }
}
