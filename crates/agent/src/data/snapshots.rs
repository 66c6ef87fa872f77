//! Snapshots on this node: takes, lists, restores and removes them.

use std::path::PathBuf;

use tracing::info;
use wharfie_api::data::SnapshotInfo;
use wharfie_core::data::DataSet;
use wharfie_core::data::retention::{self, Cause, Snapshot};
use wharfie_host::LocalVolume;
use wharfie_mirror::{Mirror, spare_bytes};

use super::install::{Install, new_snapshot};
use super::link::{Priority, on_thread};
use super::store::Store;
use super::{DataManager, Progress, tasks};
use crate::context::now;
use crate::error::AgentError;

impl DataManager {
    pub(super) fn describe(&self, store: &Store, snapshot: Snapshot) -> SnapshotInfo {
        SnapshotInfo {
            path: Mirror::data_in(&store.snapshot(&snapshot.id))
                .display()
                .to_string(),
            node: self.context.nodes.me().name,
            cause: snapshot.cause.as_str().to_owned(),
            id: snapshot.id,
            stack: snapshot.stack,
            members: snapshot.members,
            taken: snapshot.taken,
            bytes: snapshot.bytes,
        }
    }

    /// The snapshots on this node, the latest first.
    pub(super) async fn own_snapshots(&self) -> Result<Vec<SnapshotInfo>, AgentError> {
        let Some(store) = self.store.get() else {
            return Ok(Vec::new());
        };
        let listed = store.clone();
        let all = on_thread(Priority::Normal, move || Ok(listed.snapshots())).await?;
        Ok(all
            .into_iter()
            .map(|snapshot| self.describe(store, snapshot))
            .collect())
    }

    async fn find_snapshot(
        &self,
        stack: &str,
        volume: &String,
        id: &str,
    ) -> Result<SnapshotInfo, AgentError> {
        let mut all = self.own_snapshots().await?.into_iter();
        all.find(|s| s.id == id && s.stack == stack && s.members.contains(volume))
            .ok_or_else(|| {
                AgentError::failed(format!(
                    "node {} has no snapshot {id} of {volume}",
                    self.context.nodes.me().name
                ))
                .help(format!("`wharfie volume snapshots {volume}` lists them"))
            })
    }

    pub(super) async fn take_snapshot(
        &self,
        set: &DataSet,
        cause: Cause,
        progress: &Progress,
    ) -> Result<SnapshotInfo, AgentError> {
        let (store, work) = (self.store().await?, self.work_directory().await?);
        let directory = work.path.join("mirror");
        let (mirror, captured) = self
            .capture_with_hooks(set, directory.clone(), Priority::Normal, progress)
            .await?;
        let mut snapshot = new_snapshot(&set.stack, &set.members, &set.protection, cause);
        snapshot.taken = captured.taken;
        let own_store = store.clone();
        let added = on_thread(Priority::Normal, move || {
            snapshot.bytes = Some(mirror.bytes()?);
            mirror.sync()?;
            own_store
                .add_snapshot(&directory, &snapshot)
                .map(|()| snapshot)
        });
        let snapshot = added.await?;
        progress.note(format!(
            "the containers were frozen for {} ms",
            captured.frozen.as_millis()
        ));
        self.prune().await?;
        Ok(self.describe(&store, snapshot))
    }

    /// Replaces a set with a snapshot, which stays. Returns the snapshot of what it has replaced.
    pub(super) async fn restore_snapshot(
        &self,
        set: &DataSet,
        volume: &String,
        id: &str,
        progress: &Progress,
    ) -> Result<Vec<SnapshotInfo>, AgentError> {
        let (store, work) = (self.store().await?, self.work_directory().await?);
        let copy = work.path.join("mirror");
        let members = {
            let _not_removed = self.installing.lock().await;
            let snapshot = self.find_snapshot(&set.stack, volume, id).await?;
            progress.at("copying the snapshot");
            let (from, to) = (store.snapshot(id), copy.clone());
            let copied = on_thread(Priority::Normal, move || {
                let original = Mirror::open(&from)?;
                original.verify(&mut Default::default(), None)?;
                Mirror::open(&to)?.update(&original.as_scan()?)
            });
            copied
                .await
                .map_err(|e| AgentError::failed(format!("snapshot {id} was not restored: {e}")))?;
            snapshot.members
        };
        self.replace(set, &members, copy, Vec::new(), progress)
            .await
    }

    /// Stops the tasks of a set, replaces those of its members that a copy has, and starts the tasks again.
    pub(super) async fn replace(
        &self,
        set: &DataSet,
        members: &[String],
        copy: PathBuf,
        volumes: Vec<LocalVolume>,
        progress: &Progress,
    ) -> Result<Vec<SnapshotInfo>, AgentError> {
        let (engine, store) = (self.context.engine()?, self.store().await?);
        let (members, left): (Vec<String>, Vec<String>) = set
            .members
            .iter()
            .cloned()
            .partition(|m| members.contains(m));
        left.iter().for_each(|member| {
            progress.note(format!("{member} is not in the copy, and stays as it is"))
        });
        let synced = copy.clone();
        on_thread(Priority::Normal, move || {
            wharfie_mirror::sync_file_system(&synced)
        })
        .await?;
        // A standby must not get a mix of old and new data.
        let replica = self.replica_of(set);
        let _no_copy = match &replica {
            Some(replica) => Some(replica.lock_urgently().await),
            None => None,
        };
        let workers = tasks::workers_using(&self.stacks, &set.members);
        let locked = tasks::lock_stacks(&workers).await;
        self.check_is_here(set)?;
        let running = tasks::running_tasks(&engine, &locked, &set.members).await?;
        let stopped: Vec<String> = running.into_iter().map(|container| container.id).collect();
        progress.at("stopping the tasks");
        if let Err(failure) = tasks::stop(&self.stacks, &engine, &locked, &set.members).await {
            tasks::start(&self.stacks, &engine, &stopped).await;
            return Err(failure);
        }
        progress.at("replacing the data");
        let replaced = new_snapshot(&set.stack, &members, &set.protection, Cause::Replaced);
        let replaced = self
            .install_from_work(Install {
                from: copy,
                replaced,
                volumes,
                stopped,
            })
            .await?;
        Ok(Vec::from_iter(
            replaced.map(|snapshot| self.describe(&store, snapshot)),
        ))
    }

    pub(super) async fn remove_snapshot(
        &self,
        stack: &str,
        volume: &String,
        id: &str,
    ) -> Result<SnapshotInfo, AgentError> {
        let snapshot = self.find_snapshot(stack, volume, id).await?;
        self.discard_snapshot(id).await.map(|()| snapshot)
    }

    pub(crate) async fn discard_snapshot(&self, id: &str) -> Result<(), AgentError> {
        let _alone = self.installing.lock().await;
        if self.state().installs.contains_key(id) {
            return Err(AgentError::failed(format!(
                "snapshot {id} belongs to a restore that is not finished"
            )));
        }
        let (store, id) = (self.store().await?, id.to_owned());
        Ok(on_thread(Priority::Normal, move || remove_now(&store, &id)).await?)
    }

    /// Removes the snapshots that are too old or too many, and the oldest ones while the disk is too full.
    pub(super) async fn prune(&self) -> Result<(), AgentError> {
        let _alone = self.installing.lock().await;
        let (store, now) = (self.store().await?, now());
        let unfinished: Vec<String> = self.state().installs.keys().cloned().collect();
        let pruned = on_thread(Priority::Background, move || {
            store.remove_abandoned_work()?;
            let list = || {
                Vec::from_iter(
                    store
                        .snapshots()
                        .into_iter()
                        .filter(|s| !unfinished.contains(&s.id)),
                )
            };
            let remove = |snapshot: &Snapshot, why: &str| {
                info!(data = ?snapshot.members, id = snapshot.id, "removing a snapshot: {why}");
                remove_now(&store, &snapshot.id)
            };
            for snapshot in retention::expired(&list(), now) {
                remove(snapshot, "it is beyond the limits of `x-wharfie.snapshots`")?;
            }
            while let Some(snapshot) = retention::next_for_space(&list(), now)
                && spare_bytes(&store.0)? == 0
            {
                remove(snapshot, "the disk is nearly full")?;
            }
            Ok(())
        });
        pruned
            .await
            .map_err(|e| AgentError::failed(format!("cannot remove old snapshots: {e}")))
    }
}

fn remove_now(store: &Store, id: &str) -> std::io::Result<()> {
    store
        .discard(&store.snapshot(id))?
        .map_or(Ok(()), super::WorkDirectory::remove)
}
