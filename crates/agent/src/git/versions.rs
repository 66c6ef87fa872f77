//! The versions of a repository's objects that a forwarded `sync` and its answer name. Either can overtake the changes
//! before it, since a writer waits only a moment for the disks of other nodes.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use wharfie_cluster::{Key, Stamp, now_millis};

use super::GitManager;
use super::credentials::secret_name;
use crate::context::with_replica;
use crate::error::AgentError;
use crate::kinds::{DEPLOYMENT, POLL, REPOSITORY, SECRET};
use crate::wait::wait_until;

/// Header with the latest versions that the sender has, as JSON. Nodes before 0.3.0 neither send nor read it.
pub(super) const VERSIONS: &str = "x-wharfie-versions";
/// Older versions are not named: the receiver may have forgotten an old deletion.
const MAX_AGE_MS: u64 = 10 * 60_000;
/// Bounds the header of a repository with many folders. A node sends its changes in order.
const MAX_VERSIONS: usize = 64;
/// How long a node waits for the versions. A slow disk needs several flushes for them.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(60);

impl GitManager {
    /// The value of [`VERSIONS`] for the repository of a stack.
    pub(super) fn versions_of(&self, stack: &str) -> HeaderValue {
        let name = &self.repository_name(stack);
        let mut keys = vec![
            REPOSITORY.key(name),
            SECRET.key(secret_name(name)),
            POLL.key(name),
        ];
        let stacks = self.deployments_of(name).into_keys();
        keys.extend(stacks.map(|stack| DEPLOYMENT.key(stack)));
        let oldest = now_millis().saturating_sub(MAX_AGE_MS);
        let mut versions = Vec::new();
        for key in keys {
            if let Some(stamp) = self.context.replica.newest(&key)
                && stamp.millis >= oldest
            {
                versions.push((key, stamp));
            }
        }
        versions.sort_unstable_by_key(|(_, stamp)| Reverse(*stamp));
        versions.truncate(MAX_VERSIONS);
        let json = serde_json::to_vec(&versions).unwrap_or_default();
        HeaderValue::from_bytes(&json).unwrap_or(HeaderValue::from_static("[]"))
    }

    /// Waits until the store has the versions of a header or later ones, and reads them into the cache.
    pub(super) async fn catch_up(
        &self,
        stack: &str,
        header: Option<HeaderValue>,
    ) -> Result<(), AgentError> {
        let versions: Vec<(Key, Stamp)> = header
            .and_then(|header| serde_json::from_slice(header.as_bytes()).ok())
            .unwrap_or_default();
        let context = Arc::clone(&self.context);
        let is_stored = |(key, stamp): &(Key, Stamp)| context.replica.newest(key) >= Some(*stamp);
        if !wait_until(ARRIVAL_TIMEOUT, || versions.iter().all(is_stored)).await {
            let what = format!(
                "node {} has not stored the latest changes of {stack} within {} s",
                context.nodes.me().name,
                ARRIVAL_TIMEOUT.as_secs()
            );
            return Err(AgentError::failed(what).help(format!(
                "check its disk and its clock, and run `wharfie git sync {stack}`"
            )));
        }
        let is_of_git = |kind: &str| [REPOSITORY.name, DEPLOYMENT.name, POLL.name].contains(&kind);
        with_replica(&self.context.replica, move |replica| {
            context.cache.objects.reread(replica, is_of_git)
        })
        .await
    }
}
