//! The safeguards of default copies: limits on disk space, and the handling of data that was replaced.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;
use wharfie_api::bytes;
use wharfie_core::data::content::Content;
use wharfie_core::data::default_copies::{
    GIVE_WAY_PERCENT, MAX_DISK_PERCENT, has_lost_files, left_out,
};
use wharfie_core::data::descent::Ancestry;
use wharfie_core::data::{self, DataSet, Term};
use wharfie_core::model::protection::{is_path, tie_name};
use wharfie_core::support::shell::quote;
use wharfie_mirror::{Mirror, bytes_below};

use super::{Copies, Duty, Replica};
use crate::data::capture::{Captured, cannot_copy};
use crate::data::link::{Priority, on_thread};
use crate::data::{DataManager, Writers};
use crate::error::AgentError;
use crate::kinds::VolumePlace;

const WITHOUT_ROOM: &str = "free some space. In `x-wharfie`, `standby: 1` copies it as long as a tenth of the disk is free, and `standby: 0` does without a copy";

/// A member that is empty, or another directory than at the last copy.
fn first_lost<'f>(replica: &Replica, found: &'f BTreeMap<String, Content>) -> Option<&'f String> {
    let before = &replica.shown().content;
    let mut all = found.iter();
    all.find_map(|(member, content)| {
        has_lost_files(before.get(member).copied(), *content).then_some(member)
    })
}

/// Room on the disk for a default copy that is being written.
pub(super) struct Reservation<'m>(&'m AtomicU64, u64);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl DataManager {
    /// Reserves room on this node's disk for more bytes of a default copy.
    pub(super) async fn reserve_room(&self, needed: u64) -> Result<Reservation<'_>, AgentError> {
        let store = self.store().await?;
        let measure = move || bytes_below(&store.0, MAX_DISK_PERCENT);
        let room = on_thread(Priority::Normal, measure).await?;
        let of_others = self.reserved_bytes.fetch_add(needed, Ordering::Relaxed);
        let reservation = Reservation(&self.reserved_bytes, needed);
        if needed <= room.saturating_sub(of_others) {
            return Ok(reservation);
        }
        Err(AgentError::failed(format!(
            "its copy needs {} more, and default copies fill no disk beyond {MAX_DISK_PERCENT} %",
            bytes::decimal(needed)
        ))
        .help(WITHOUT_ROOM))
    }

    /// Reads what the members are now, and reports if one is missing.
    pub(super) async fn find_default_content(
        &self,
        replica: &Replica,
        set: &DataSet,
    ) -> Result<BTreeMap<String, Content>, AgentError> {
        let found = self.read_content(set).await;
        let problem = found.as_ref().err().filter(|e| !e.is_unavailable());
        self.show_problem(replica, Duty::Data, problem.cloned());
        Ok(found?.members)
    }

    /// Reports at once that the data of a default copy is missing, so that the copy can be promoted.
    pub(in crate::data) fn show_missing(&self, term: &Term, failure: &AgentError) {
        if term.is_default {
            self.show_problem(&self.replica(term), Duty::Data, Some(failure.clone()));
        }
    }

    /// Whether a default copy may have files that its primary, this node, has lost. Its lineage must not end then.
    pub(super) async fn is_default_needed(&self, replica: &Replica, term: &Term) -> bool {
        if self.is_outdated(term) {
            return true;
        }
        // A file that is deployed says what its user wants.
        if self.context.cache.stack(&term.stack).is_some() {
            return false;
        }
        let mut set = DataSet::default();
        set.members.clone_from(&term.members);
        let found = self.read_content(&set).await;
        !found.is_ok_and(|found| first_lost(replica, &found.members).is_none())
    }

    /// Fails unless this node has the paths that a default copy lacks. Returns the ties that bring them here.
    pub(super) async fn ties_of_left_out(
        &self,
        set: &DataSet,
    ) -> Result<Vec<(String, Option<VolumePlace>)>, AgentError> {
        let mut ties = Vec::new();
        if !set.protection.is_default() {
            return Ok(ties);
        }
        let me = self.context.nodes.me();
        for member in left_out(&self.context.cache.desired(&set.stack).project, set) {
            if is_path(&member) && !tokio::fs::try_exists(&member).await.unwrap_or(false) {
                return Err(AgentError::failed(format!(
                    "the services of {} also write to {member}, which has no copy, and does not exist on {}",
                    set.name(),
                    me.name
                ))
                .help(format!("mount it there, or run `mkdir -p {}` there to start without its files", quote(&member))));
            }
            let place = VolumePlace {
                node: me.id.clone(),
                stack: set.stack.clone(),
                given_up_on: None,
            };
            ties.push((tie_name(&set.stack, &member), Some(place)));
        }
        Ok(ties)
    }

    /// Has the standby keep its copy as a snapshot, if the data has been emptied or replaced since.
    async fn follow_content(
        &self,
        replica: &Replica,
        set: &DataSet,
        found: BTreeMap<String, Content>,
    ) -> Result<(), AgentError> {
        if let Some(member) = first_lost(replica, &found) {
            warn!(
                "{member} is empty or another directory: its standby keeps the last copy as a snapshot"
            );
            self.write_origin(replica, &set.members, Ancestry::break_off)
                .await?;
        }
        // The next note of the origin has it.
        replica.shown().content = found;
        Ok(())
    }

    /// Captures a set for its default copy.
    pub(super) async fn capture_default(
        &self,
        replica: &Replica,
        set: &DataSet,
        mirror: &std::sync::Arc<Mirror>,
        copies: &mut Copies,
    ) -> Result<Captured, AgentError> {
        let found = self.find_default_content(replica, set).await?;
        self.follow_content(replica, set, found).await?;
        let (sources, _) = self.sources_of(set).await?;
        let writers = Writers::find(&self.context.engine()?, &set.members).await?;
        let measure = move || writers.scan(&sources)?.allocated_bytes();
        let bytes = on_thread(Priority::Background, measure).await;
        let bytes = bytes.map_err(|e| cannot_copy(set, &e))?;
        let _room = self
            .reserve_room(bytes.saturating_sub(mirror.bytes()?))
            .await?;
        let captured = self
            .capture_outgoing(replica, set, (mirror, copies), None, Priority::Background)
            .await?;
        // The files may have gone during the capture.
        let found = self.find_default_content(replica, set).await?;
        self.follow_content(replica, set, found).await?;
        Ok(captured)
    }

    /// Removes this node's mirror of a default copy if the disk is filling up, unless it may be all that is left of the data.
    pub(super) async fn give_way(&self, replica: &Replica, term: &Term) -> Result<(), AgentError> {
        let Some(store) = self.store.get().cloned() else {
            return Ok(());
        };
        let is_full = |store: &crate::data::store::Store| {
            bytes_below(&store.0, GIVE_WAY_PERCENT).is_ok_and(|room| room == 0)
        };
        if !replica.shown().has_mirror || !crate::executors::blocking(|| is_full(&store)) {
            return Ok(());
        }
        let is_primary = term.node == self.context.nodes.id();
        let Ok(mut copies) = replica.copies.try_lock() else {
            return Ok(());
        };
        let is_spare = if is_primary {
            replica.record().has_data
        } else {
            data::has_working_primary(&self.context.snapshot(), term)
        };
        if !is_spare {
            return Ok(());
        }
        // One at a time, so that no more go than necessary.
        let _alone = self.installing.lock().await;
        let directory = store.mirror(&replica.lineage);
        let removed = on_thread(Priority::Normal, move || {
            if !is_full(&store) {
                return Ok(false);
            }
            store
                .discard(&directory)?
                .map_or(Ok(()), |trash| trash.remove())?;
            Ok(true)
        });
        if removed.await? {
            *copies = Copies::default();
            self.show_mirror(replica);
            let text = format!(
                "its copy was removed, since the disk is more than {GIVE_WAY_PERCENT} % full"
            );
            self.show_problem(
                replica,
                Duty::Copy,
                Some(AgentError::failed(text).help(WITHOUT_ROOM)),
            );
        }
        Ok(())
    }
}
