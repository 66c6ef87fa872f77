//! Notices changes in the stacks directory, and knows which files are still being written.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use notify::event::{AccessKind, AccessMode, EventKind, ModifyKind};
use notify::{RecommendedWatcher, RecursiveMode, Watcher};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;
use wharfie_core::boot::files::stack_of_file;

use crate::birth_time::birth_time;

/// Debounce: an editor saves a file in several steps.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// Time after the last write at which a file counts as complete, although its writer has not closed it.
const OPEN_FILE_TIMEOUT: Duration = Duration::from_secs(300);

/// Watches the stacks directory.
#[derive(Default)]
pub(super) struct DirectoryWatcher {
    /// Dropping it ends the watch.
    inotify: Option<RecommendedWatcher>,
    /// Device, inode and creation time of the watched directory. A new directory often gets the inode of the old one.
    watched: Option<(u64, u64, Option<u64>)>,
    /// Changed files, with the time from which each counts as complete.
    pub(super) changes: watch::Sender<BTreeMap<PathBuf, Instant>>,
}

impl DirectoryWatcher {
    /// Watches the directory that a path leads to now. It may have been created, replaced or mounted.
    pub(super) fn watch(&mut self, dir: &Path) {
        let found = std::fs::metadata(dir).ok();
        let found = found.map(|m| (m.dev(), m.ino(), birth_time(dir).ok().flatten()));
        if found == self.watched {
            return;
        }
        (self.watched, self.inotify) = (found, None);
        if found.is_none() {
            return;
        }
        let changes = self.changes.clone();
        let inotify = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
            // The periodic scan makes up for lost events.
            let Ok(event) = event else { return };
            let delay = match event.kind {
                EventKind::Modify(ModifyKind::Data(_)) => OPEN_FILE_TIMEOUT,
                EventKind::Access(AccessKind::Close(AccessMode::Write)) => DEBOUNCE,
                EventKind::Access(_) | EventKind::Modify(ModifyKind::Metadata(_)) => return,
                _ => DEBOUNCE,
            };
            for path in event.paths.into_iter().filter(|path| is_input(path)) {
                changes.send_modify(|all| all.extend([(path, Instant::now() + delay)]));
            }
        });
        match inotify.and_then(|mut i| i.watch(dir, RecursiveMode::NonRecursive).map(|()| i)) {
            Ok(inotify) => self.inotify = Some(inotify),
            Err(e) => warn!("changes in {} are noticed late: {e}", dir.display()),
        }
    }

    /// Whether a stack file, or a file with variables that it may use, is incomplete or newer than the last scan.
    pub(super) fn is_changing(&self, file: &Path) -> bool {
        let changes = self.changes.borrow();
        changes.keys().any(|path| path == file || is_env_file(path))
    }

    /// The time at which the next changed file is complete.
    pub(super) fn next_complete(&self) -> Option<Instant> {
        self.changes.borrow().values().min().copied()
    }

    /// Forgets the changes that are complete. Returns whether there were any, so that a scan is due.
    pub(super) fn take_complete(&self) -> bool {
        self.changes.send_if_modified(|changes| {
            let before = changes.len();
            changes.retain(|_, complete| *complete > Instant::now());
            changes.len() < before
        })
    }
}

fn is_env_file(path: &Path) -> bool {
    path.to_string_lossy().ends_with(".env")
}

/// Whether a file matters. Containers may write to others all the time, through bind mounts.
fn is_input(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    is_env_file(path) || stack_of_file(&name).is_some()
}
