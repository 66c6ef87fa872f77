//! The primary's note of where its data comes from. It lies on the disk of the volumes, and not in the agent's store: it goes back
//! in time with them, and it outlasts a damaged store. [`wharfie_core::data::descent`] explains the ancestry.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use tracing::{info, warn};
use wharfie_core::data::content::{Content, Known};
use wharfie_core::data::controller::Event;
use wharfie_core::data::descent::Ancestry;
use wharfie_core::data::{DataSet, Term};
use wharfie_formats::replace_file;
use wharfie_mirror::remove;

use super::Replica;
use crate::context::now;
use crate::data::link::{Priority, on_thread};
use crate::data::store::Store;
use crate::data::{DataManager, random_id};
use crate::error::AgentError;

/// Id of the branch of all copies that this run of the agent makes.
static BRANCH: LazyLock<String> = LazyLock::new(|| random_id() + &random_id());

/// It exists while the volumes on this node are the data of its lineage.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    ancestry: Ancestry,
    /// The content of the members at their last copy.
    known: BTreeMap<String, Known>,
    /// The same for a default copy, which shares no record with backups.
    content: BTreeMap<String, Content>,
}

impl Origin {
    pub(super) fn show(self, replica: &Replica) {
        let mut shown = replica.shown();
        shown.ancestry = self.ancestry;
        shown.content = self.content;
    }

    /// One that is damaged descends from no copy.
    pub(super) fn read(store: &Store, lineage: &str) -> io::Result<Option<Self>> {
        match std::fs::read(store.origin(lineage)) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes).unwrap_or_default())),
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            Err(e) => Err(e),
        }
    }
}

impl DataManager {
    /// Changes the ancestry of this node's data, and writes it to the disk.
    pub(super) async fn write_origin(
        &self,
        replica: &Replica,
        members: &[String],
        change: impl FnOnce(&mut Ancestry),
    ) -> Result<(), AgentError> {
        let mut ancestry = replica.ancestry();
        change(&mut ancestry);
        let known = members.iter().map(|name| (name.clone(), self.known(name)));
        let origin = Origin {
            ancestry,
            known: known.collect(),
            content: replica.shown().content.clone(),
        };
        let bytes = serde_json::to_vec(&origin).map_err(io::Error::from)?;
        let path = self.store().await?.origin(&replica.lineage);
        let write = move || {
            Store::create(path.parent().unwrap_or(&path))?;
            replace_file(&path, 0o644, &bytes)
        };
        on_thread(Priority::Normal, write).await?;
        replica.shown().ancestry = origin.ancestry;
        Ok(())
    }

    /// Gives a capture its number, before any standby can get it. The caller holds `copies`.
    pub(super) async fn number_copy(
        &self,
        replica: &Replica,
        members: &[String],
    ) -> Result<(), AgentError> {
        let add = |ancestry: &mut Ancestry| ancestry.add_copy(&BRANCH, now());
        self.write_origin(replica, members, add).await
    }

    /// Has the standbys keep their copies as snapshots, if a user is about to replace data that this primary has lost. The caller
    /// holds `copies`.
    pub(in crate::data) async fn keep_copies_of_lost_data(
        &self,
        set: &DataSet,
    ) -> Result<(), AgentError> {
        let Some(replica) = self
            .replica_of(set)
            .filter(|replica| replica.record().has_data)
        else {
            return Ok(());
        };
        if self.check_content(set).await.is_ok() {
            return Ok(());
        }
        self.write_origin(&replica, &set.members, Ancestry::break_off)
            .await
    }

    pub(super) async fn remove_origin(&self, replica: &Replica) -> Result<(), AgentError> {
        if let Some(store) = self.store.get() {
            let path = store.origin(&replica.lineage);
            on_thread(Priority::Normal, move || remove(&path)).await?;
        }
        Origin::default().show(replica);
        Ok(())
    }

    /// Takes up the role that the disk shows, once in each run of the agent. Nothing may change the role before.
    pub(super) async fn recover_role(
        &self,
        replica: &Replica,
        term: &Term,
    ) -> Result<(), AgentError> {
        let recover = async || {
            let store = self.store().await?;
            self.show_mirror(replica);
            let lineage = replica.lineage.clone();
            let origin = on_thread(Priority::Normal, move || Origin::read(&store, &lineage));
            let has_copy = replica.shown().label.is_some();
            match (origin.await?, replica.record().has_data) {
                (None, false) => Ok(()),
                (None, true) => self.write_origin(replica, &term.members, |_| ()).await,
                (Some(origin), true) => {
                    origin.show(replica);
                    Ok(())
                }
                // Only a node without the data accepts a copy.
                (Some(_), false) if has_copy => self.remove_origin(replica).await,
                (Some(origin), false) => self.resume_with(origin, replica, term).await,
            }
        };
        replica.is_recovered.get_or_try_init(recover).await.copied()
    }

    async fn resume_with(
        &self,
        origin: Origin,
        replica: &Replica,
        term: &Term,
    ) -> Result<(), AgentError> {
        info!(data = ?term.members, "the store had lost that this node has the data");
        for (member, &known) in &origin.known {
            // There may have been a backup since the last copy.
            let known = Known {
                backed_up: None,
                ..known
            };
            self.remember(member, known).await?;
        }
        origin.show(replica);
        let mut driver = replica.driver.lock().await;
        self.notify_controller(replica, &mut driver, term, Event::Installed)
            .await?;
        replica.wake();
        Ok(())
    }

    /// Whether this node is the primary, and another one has a copy with writes that its data lacks.
    pub(in crate::data) fn is_outdated(&self, term: &Term) -> bool {
        let replica = self.replica(term);
        term.node == self.context.nodes.id()
            && replica.record().has_data
            && replica
                .ancestry()
                .is_outdated(&self.context.snapshot(), term)
    }

    /// Reports whether the data of this primary is outdated.
    pub(super) fn show_outdated(&self, replica: &Replica, term: &Term) {
        let epoch = self.is_outdated(term).then_some(term.epoch);
        if std::mem::replace(&mut replica.shown().outdated_in, epoch) == epoch {
            return;
        }
        if epoch.is_some() {
            warn!(data = ?term.members, "the data on this node is older than a standby's copy");
        }
        self.report(replica);
        self.context.notify.repair_stacks();
    }
}
