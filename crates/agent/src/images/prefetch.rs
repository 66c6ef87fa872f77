//! Copies the build of a rollout before the turn of this node's task.

use std::collections::BTreeSet;
use std::sync::Arc;

use tracing::debug;
use wharfie_core::stack::builds;

use super::ImageManager;
use super::provide::Way;

/// Runs as long as the agent does.
pub(crate) async fn prefetch(manager: Arc<ImageManager>) {
    let mut changes = manager.context.cache.changes();
    let mut tried = BTreeSet::new();
    while changes.changed().await.is_ok() {
        let me = manager.context.nodes.id();
        let mut needed = Vec::new();
        for entry in manager.context.cache.stacks().values() {
            let next = builds::needed_next(entry, &me);
            needed.extend(next.map(|(image, build)| (image, build.clone())));
        }
        for (image, build) in &needed {
            // The task's own step tries again, and reports the error.
            if !tried.contains(&build.id)
                && let Err(failure) = manager.provide_spare(image, build, Way::BySupplier).await
            {
                debug!(image, "cannot copy it ahead: {}", failure.text());
            }
        }
        tried = needed.into_iter().map(|(_, build)| build.id).collect();
    }
}
