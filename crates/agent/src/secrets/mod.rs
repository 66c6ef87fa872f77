//! Secrets and configs that the cluster keeps.
//!
//! A content is encrypted for the nodes that may run a task that uses it ([`keys`], [`share`]), and for at least two
//! ([`spare`]). Some contents are part of
//! a stack ([`protect`]), others are objects of their own ([`objects`]), which may follow a file ([`files`]). Containers
//! get them as files in memory ([`contents`]), which are updated while they run ([`deliver`]).

mod contents;
mod deliver;
mod exposed;
mod files;
mod http;
mod keys;
mod objects;
mod one_off;
pub(crate) mod protect;
mod recovery;
mod share;
mod spare;
mod versions;

pub(crate) use exposed::Exposure;
pub(crate) use recovery::Existing;

pub(crate) use files::access_of;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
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
    pub(crate) context: Arc<Context>,
    /// Tokens of tasks, which reach containers in the same way.
    pub(crate) identity: Arc<IdentityManager>,
    /// Signalled when a secret, a config, or a stack that uses one may have changed.
    changed: Notify,
    /// The same signal, for the loop that adds spare readers.
    readers_changed: Notify,
    /// Number of these signals.
    changes: AtomicU64,
    /// Who can decrypt a content, by its key or its latest version.
    readable: Mutex<BTreeMap<String, Readable>>,
    /// The last result of [`Self::all_with_prefix`] for each prefix, so that a new certificate does not decrypt all others.
    opened: Mutex<BTreeMap<String, contents::Opened>>,
    /// Held from reading the keys of contents until more are written. Two requests would overwrite each other's keys.
    pub(crate) sharing: tokio::sync::Mutex<()>,
    /// Whether this agent has erased the secrets of a cluster that removed the node. Held during that, and during a join.
    pub(crate) is_erased: tokio::sync::Mutex<bool>,
    /// Whether the store may have unencrypted contents.
    pub(crate) unclean: AtomicBool,
}

impl SecretManager {
    /// Creates the manager, and reads the store.
    pub(crate) fn open_store(context: Arc<Context>) -> Result<Arc<Self>, AgentError> {
        let manager = Self {
            identity: IdentityManager::new(Arc::clone(&context)),
            context,
            changed: Notify::new(),
            readers_changed: Notify::new(),
            changes: AtomicU64::new(0),
            readable: Mutex::default(),
            opened: Mutex::default(),
            sharing: Default::default(),
            is_erased: Default::default(),
            unclean: AtomicBool::new(false),
        };
        manager.read_clean_mark()?;
        Ok(Arc::new(manager))
    }

    /// Wakes the manager, because a secret, a config, or a stack that uses one may have changed.
    pub(crate) fn notify_changed(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
        self.changed.notify_one();
        self.readers_changed.notify_one();
        self.context.notify.ingress.notify_one();
    }

    /// Drops the decrypted contents in memory, after all secrets were deleted.
    pub(crate) fn forget_decrypted(&self) {
        self.opened.lock().clear();
        self.notify_changed();
    }

    /// A number that grows when a secret or config may have changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }
}

/// Updates running containers, and objects that follow files, as long as the agent runs.
pub(crate) async fn run(manager: Arc<SecretManager>) {
    let spares = spare::keep_spare_readers(Arc::clone(&manager));
    manager
        .context
        .loops
        .spawn("spare readers of secrets", spares);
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
