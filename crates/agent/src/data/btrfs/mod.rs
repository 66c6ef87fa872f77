//! Gives a volume a file system of its own, whose snapshots take no longer for a large database than for a small one.
//!
//! Clones of files on XFS do: each write after a clone splits an extent, and the next clone copies them all.

mod image;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use tokio::time::Instant;
use tracing::{info, warn};
use wharfie_api::bytes;
use wharfie_core::condition::Code;
use wharfie_core::data::retention::Cause;
use wharfie_core::data::{DataSet, Problem};
use wharfie_core::protection::is_path;
use wharfie_mirror::{Mirror, Scan, Source};

use super::capture::{budget, warm_up};
use super::install::{finish_snapshot, is_directory, keep, new_snapshot};
use super::link::{Priority, on_thread};
use super::store::Store;
use super::{DataManager, Progress, Writers, tasks};
use crate::error::AgentError;
use image::{DATA, Image};

pub(super) use image::{Snapshot, flush};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a service has to run before it is stopped for the migration. It may be creating its database.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Pause after a migration that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// A volume up to this size is migrated before its service starts, which saves a restart.
const SMALL_BYTES: u64 = 1 << 30;
/// Name of a volume's former directory, beside the link that has replaced it.
const FORMER: &str = "_data.former";

/// Keeps other migrations and the clean-up away from a volume.
struct Migration<'m>(&'m DataManager, String);

impl Drop for Migration<'_> {
    fn drop(&mut self) {
        self.0.state().migrations.remove(&self.1);
    }
}

/// The volumes of some sets that ask for btrfs.
fn volumes_of(sets: &[DataSet]) -> Vec<(&DataSet, &String)> {
    let all = sets
        .iter()
        .flat_map(|set| set.btrfs.keys().map(move |volume| (set, volume)));
    all.collect()
}

/// The size of a file system for so much data. After a snapshot btrfs writes each block to a new place, and frees an extent
/// only when all of its blocks have moved. So a database that is written at random takes twice its size for a while.
fn least_size(data_bytes: u64) -> u64 {
    data_bytes.saturating_mul(5) / 2
}

fn is_plain(store: &Store, volume: &str) -> bool {
    is_directory(&store.mountpoint_of(volume))
}

/// Puts a link to the image in the place of a volume's directory, in one step.
fn exchange(mountpoint: &Path, image: &Image) -> io::Result<()> {
    let former = mountpoint.with_file_name(FORMER);
    // A directory would be one from an earlier migration, which is not removed on a guess.
    if former.is_symlink() {
        std::fs::remove_file(&former)?;
    }
    std::os::unix::fs::symlink(image.data(), &former)?;
    renameat_with(CWD, &former, CWD, mountpoint, RenameFlags::EXCHANGE)?;
    wharfie_mirror::sync_file_system(&former)
}

impl DataManager {
    /// Whether a volume is on a file system that is not mounted yet.
    pub(super) fn is_unmounted(&self, volume: &str) -> bool {
        let mountpoint = self.store.get().map(|store| store.mountpoint_of(volume));
        mountpoint.is_some_and(|path| path.is_symlink() && !path.exists())
    }

    /// Fails if one of some volumes is. What lies below its mount point is not its data.
    pub(super) fn check_are_mounted(&self, members: &[String]) -> Result<(), AgentError> {
        match members
            .iter()
            .find(|member| !is_path(member) && self.is_unmounted(member))
        {
            Some(volume) => Err(AgentError::failed(format!(
                "the btrfs file system of {volume} is not mounted yet"
            ))),
            None => Ok(()),
        }
    }

    /// Mounts, grows and removes images, and migrates the volumes that ask for one.
    pub(super) async fn keep_btrfs(self: Arc<Self>) {
        let mut sets = self.sets.subscribe();
        // When each volume may be migrated.
        let mut due: BTreeMap<String, Instant> = BTreeMap::new();
        loop {
            let mut own = self.own_sets();
            own.retain(|set| !set.btrfs.is_empty());
            let has_images = self.tend_images(&own).await;
            due.retain(|volume, _| own.iter().any(|set| set.btrfs.contains_key(volume)));
            for (set, volume) in volumes_of(&own) {
                let store = self.store().await;
                let is_pending = store.is_ok_and(|store| is_plain(&store, volume));
                self.show_pending(set, volume, is_pending);
                if !is_pending {
                    continue;
                }
                if !due.contains_key(volume) || self.is_starting(set) {
                    due.insert(volume.clone(), Instant::now() + SETTLE_TIME);
                } else if due[volume] <= Instant::now() {
                    self.migrate(set, volume, true).await;
                    due.insert(volume.clone(), Instant::now() + RETRY_PAUSE);
                }
            }
            if has_images
                || sets
                    .borrow_and_update()
                    .iter()
                    .any(|set| !set.btrfs.is_empty())
            {
                tokio::time::sleep(CHECK_INTERVAL).await;
            } else {
                let _ = sets.changed().await;
            }
        }
    }

    /// Returns whether there are any.
    async fn tend_images(&self, own: &[DataSet]) -> bool {
        let Some(store) = self.store.get() else {
            return false;
        };
        let images = Image::all(store);
        for image in &images {
            let volume = image.volume();
            let Some(_alone) = self.begin_migration(volume) else {
                continue;
            };
            let set = own.iter().find(|set| set.btrfs.contains_key(volume));
            let was_unmounted = self.is_unmounted(volume);
            let tended = self.tend_image(store, image, set).await;
            if was_unmounted && tended.is_ok() {
                self.context.notify.repair_stacks();
            }
            match (set, tended) {
                (Some(set), tended) if !is_plain(store, volume) => {
                    self.show_btrfs(set, volume, tended.err());
                    self.show(set, Code::DiskNearlyFull, shortage(set, store));
                }
                (_, Err(e)) if !e.is_unavailable() => warn!(volume, "{}", e.text()),
                _ => {}
            }
        }
        !images.is_empty()
    }

    async fn tend_image(
        &self,
        store: &Store,
        image: &Image,
        set: Option<&DataSet>,
    ) -> Result<(), AgentError> {
        let engine = self.context.engine()?.process_id().await?;
        let mountpoint = store.mountpoint_of(image.volume());
        let size = set.and_then(|set| set.btrfs.get(image.volume()).copied());
        let (own_image, link) = (image.clone(), mountpoint.clone());
        let tend = move || {
            if std::fs::read_link(link).is_ok_and(|target| target == own_image.data()) {
                own_image.mount(engine)?;
                own_image.mark_as_used()?;
                size.map_or(Ok(()), |size| own_image.grow(size))
            } else {
                own_image.remove_unless_used(engine)
            }
        };
        on_thread(Priority::Normal, tend).await?;
        match set {
            Some(set) => self.keep_former(set, image.volume()).await,
            None => Ok(()),
        }
    }

    /// Turns the directory that a volume had before its migration into a snapshot.
    async fn keep_former(&self, set: &DataSet, volume: &str) -> Result<(), AgentError> {
        let store = self.store().await?;
        let former = store.mountpoint_of(volume).with_file_name(FORMER);
        if !is_directory(&former) {
            return Ok(());
        }
        let _alone = self.installing.lock().await;
        let members = [volume.to_owned()];
        let snapshot = new_snapshot(&set.stack, &members, &set.protection, Cause::Replaced);
        let retire = move || {
            let directory = store.snapshot(&snapshot.id);
            Store::describe(&directory, &snapshot)?;
            keep(&former, &directory, &members[0], true)?;
            finish_snapshot(&store, &snapshot)?;
            wharfie_mirror::remove(&former)
        };
        Ok(on_thread(Priority::Normal, retire).await?)
    }

    fn show_pending(&self, set: &DataSet, volume: &str, is_pending: bool) {
        let is_shown = is_pending && !self.has_problem(set, volume, Code::BtrfsFailed);
        let problem = is_shown.then(|| Problem {
            code: Code::BtrfsPending,
            text: format!(
                "{volume} is being migrated to btrfs on {}, and its services will be restarted once",
                self.context.nodes.me().name
            ),
            fix: "wait until its data is copied".to_owned(),
        });
        self.show_for(set, volume, Code::BtrfsPending, problem);
    }

    fn show_btrfs(&self, set: &DataSet, volume: &str, failure: Option<AgentError>) {
        let problem = failure.filter(|e| !e.is_unavailable()).map(|e| Problem {
            code: Code::BtrfsFailed,
            text: format!(
                "{volume} does not get its btrfs file system on {}: {}",
                self.context.nodes.me().name,
                e.what
            ),
            fix: e.help.unwrap_or_else(|| {
                "fix the cause, and the agent tries again; or remove `x-wharfie.btrfs`".to_owned()
            }),
        });
        self.show_for(set, volume, Code::BtrfsFailed, problem);
    }

    fn begin_migration(&self, volume: &str) -> Option<Migration<'_>> {
        let is_new = self.state().migrations.insert(volume.to_owned());
        is_new.then(|| Migration(self, volume.to_owned()))
    }

    /// Migrates the small volumes of a service that no container uses yet. The caller has locked the stack.
    pub(super) async fn migrate_before_start(&self, stack: &str, service: &str) {
        let mut sets = self.current_sets(stack);
        sets.retain(|set| set.services.contains(service));
        for (set, volume) in volumes_of(&sets) {
            // Other containers of the same plan wait.
            let _alone = self.migrating.lock().await;
            let is_quick = async {
                let (store, engine) = (self.store().await?, self.context.engine()?);
                if !is_plain(&store, volume) {
                    return Ok(false);
                }
                let scan = Scan {
                    sources: vec![source_of(&store, volume)],
                    stamps: None,
                };
                let size = on_thread(Priority::Normal, move || scan.allocated_bytes()).await?;
                let users = tasks::running_users(&engine, &set.members).await?;
                Ok::<_, AgentError>(size <= SMALL_BYTES && users.is_empty())
            };
            if is_quick.await.unwrap_or(false) {
                self.migrate(set, volume, false).await;
            }
        }
    }

    /// If this fails, the volume stays as it is.
    async fn migrate(&self, set: &DataSet, volume: &str, stops_tasks: bool) {
        let Some(_alone) = self.begin_migration(volume) else {
            return;
        };
        let is_usable = self
            .context
            .cache
            .terms()
            .of(set)
            .is_none_or(|term| self.obstacle(term).is_none());
        if is_usable && self.check_identity(set).await.is_ok() {
            let migrated = self.copy_to_image(set, volume, stops_tasks).await;
            self.show_btrfs(set, volume, migrated.err());
            self.show_pending(set, volume, false);
        }
    }

    async fn copy_to_image(
        &self,
        set: &DataSet,
        volume: &str,
        stops_tasks: bool,
    ) -> Result<(), AgentError> {
        let (store, engine) = (self.store().await?, self.context.engine()?);
        let (image, size) = (Image::new(&store, volume), set.btrfs[volume]);
        let (pid, members) = (engine.process_id().await?, [volume.to_owned()]);
        let writers = Writers::find(&engine, &members).await?;
        let (own_image, sources) = (image.clone(), [source_of(&store, volume)]);
        let (own_sources, budget) = (sources.clone(), budget(set));
        let warm = move || {
            let needed = writers.scan(&own_sources)?.allocated_bytes()?;
            if least_size(needed) > size {
                let [needed, least] = [needed, least_size(needed)].map(bytes::decimal);
                let text = format!("it has {needed}, so its size has to be at least {least}");
                return Err(io::Error::other(text));
            }
            own_image.create(size, pid)?;
            let mirror = Mirror::open_around(&own_image.scratch(), &own_image.point())?;
            warm_up(&mirror, &writers, &own_sources, false, budget)?;
            wharfie_mirror::sync_file_system(&own_image.point())?;
            Ok(mirror)
        };
        let mirror = on_thread(Priority::Background, warm).await?;
        let finish = async {
            self.check_is_whole(set)?;
            if let Some(user) = tasks::running_users(&engine, &members).await?.first()
                && tasks::process_of(&engine, user).await?.is_some()
            {
                return Err(AgentError::failed(format!(
                    "container {} uses it",
                    user.name
                )));
            }
            let scan = Writers::find(&engine, &members).await?.scan(&sources)?;
            self.forget_content(&members).await?;
            let swap = move || {
                mirror.update(&scan)?;
                wharfie_mirror::remove(&image.scratch())?;
                wharfie_mirror::sync_file_system(&image.point())?;
                exchange(&sources[0].path, &image)?;
                image.mark_as_used()
            };
            on_thread(Priority::Normal, swap).await?;
            self.forget_content(&members).await
        };
        if stops_tasks {
            self.while_stopped(set, &Progress::default(), Box::pin(finish))
                .await?;
        } else {
            finish.await?;
        }
        info!(volume, "it is on btrfs now");
        self.show(set, Code::FreezeLong, None);
        Ok(())
    }
}

fn source_of(store: &Store, volume: &str) -> Source {
    Source {
        name: DATA.into(),
        path: store.mountpoint_of(volume),
    }
}

fn shortage(set: &DataSet, store: &Store) -> Option<Problem> {
    let is_full = |(volume, _): &(&String, &u64)| {
        wharfie_mirror::spare_bytes(&store.mountpoint_of(volume)).is_ok_and(|spare| spare == 0)
            && !is_plain(store, volume)
    };
    let (volume, size) = set.btrfs.iter().find(is_full)?;
    Some(Problem {
        code: Code::DiskNearlyFull,
        text: format!("the file system of {volume} is nearly full"),
        fix: format!(
            "raise its `x-wharfie.btrfs` above {}, and run `wharfie up`: it grows while the service runs",
            bytes::decimal(*size)
        ),
    })
}
