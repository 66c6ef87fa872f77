//! Secrets and configs that the cluster keeps.
//!
//! A content is encrypted for the nodes that may run a task that uses it ([`keys`], [`share`]). Some contents are part of
//! a stack ([`protect`]), others are objects of their own ([`objects`]), which may follow a file ([`files`]). Containers
//! get them as files in memory ([`contents`]), which are updated while they run ([`deliver`]).

mod clean;
mod contents;
mod deliver;
mod files;
mod http;
mod keys;
mod objects;
mod one_off;
mod protect;
mod recovery;
mod share;
mod versions;

pub(crate) use recovery::Existing;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use crate::context::Context;
use crate::error::AgentError;
use crate::identity::IdentityManager;
pub(crate) use files::FileWatch;
use share::Readable;

pub(crate) use http::routes;

/// Pause before containers are updated again that could not be updated.
const UPDATE_RETRY: Duration = Duration::from_secs(2);
/// Interval of the check whether unencrypted contents can be removed from the store.
const CLEAN_INTERVAL: Duration = Duration::from_secs(30);
/// How long the manager waits if there is nothing to do.
const IDLE: Duration = Duration::from_secs(24 * 60 * 60);

/// The secrets and configs of the cluster.
pub(crate) struct SecretManager {
    context: Arc<Context>,
    /// Tokens of tasks, which reach containers in the same way.
    pub(crate) identity: Arc<IdentityManager>,
    /// Signalled when a secret, a config, or a stack that uses one may have changed.
    changed: Notify,
    /// Number of these signals.
    changes: AtomicU64,
    /// Who can decrypt a content, by its key or its latest version.
    readable: Mutex<BTreeMap<String, Readable>>,
    /// The last result of [`Self::all_with_prefix`] for each prefix, so that a new certificate does not decrypt all others.
    opened: Mutex<BTreeMap<String, contents::Opened>>,
    /// Held from reading the keys of contents until more are written. Two requests would overwrite each other's keys.
    sharing: tokio::sync::Mutex<()>,
    /// Whether the store may have unencrypted contents.
    unclean: AtomicBool,
}

impl SecretManager {
    /// Creates the manager, and reads the store.
    pub(crate) fn open_store(context: Arc<Context>) -> Result<Arc<Self>, AgentError> {
        let manager = Self {
            identity: IdentityManager::new(Arc::clone(&context)),
            context,
            changed: Notify::new(),
            changes: AtomicU64::new(0),
            readable: Mutex::default(),
            opened: Mutex::default(),
            sharing: Default::default(),
            unclean: AtomicBool::new(false),
        };
        manager.read_clean_mark()?;
        Ok(Arc::new(manager))
    }

    /// Wakes the manager, because a secret, a config, or a stack that uses one may have changed.
    pub(crate) fn notify_changed(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_one();
        self.context.notify.ingress.notify_one();
    }

    /// A number that grows when a secret or config may have changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }
}

/// Updates running containers, and objects that follow files, as long as the agent runs.
pub(crate) async fn run(manager: Arc<SecretManager>) {
    let mut files = FileWatch::default();
    loop {
        manager.follow_files(&mut files).await;
        let incomplete = manager.update_containers().await;
        let unclean = manager.clean_store().await;
        let pause = match (incomplete, unclean) {
            (true, _) => UPDATE_RETRY,
            (_, true) => CLEAN_INTERVAL,
            _ => IDLE,
        };
        tokio::select! {
            () = manager.changed.notified() => {}
            () = files.changed.notified() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}
