//! Begins and ends lineages, and changes this node's role when a term says so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use wharfie_core::data::controller::{Event, Record, Role};
use wharfie_core::data::descent::Ancestry;
use wharfie_core::data::retention::Cause;
use wharfie_core::data::{DataSet, Term};
use wharfie_core::director::Confidence;
use wharfie_core::model::protection::{Protection, is_path, tie_name};
use wharfie_core::support::shell::quote;
use wharfie_mirror::Mirror;
use wharfie_time::millis;

use super::{CHECK_INTERVAL, Duty, Label, RECORD_PREFIX, Replica, VOTE_PREFIX};
use crate::context::{Puts, now};
use crate::data::capture::{STAGING, locate};
use crate::data::install::{Install, finish_snapshot, keep, new_snapshot};
use crate::data::link::{Priority, on_thread};

use crate::data::{DataManager, random_id, tasks};
use crate::data_status::{backup_key, holder};
use crate::error::AgentError;
use crate::kinds::{TERM, VOLUME, VolumePlace};
use crate::volume_ties::end_lineage;

/// The ties that go with a term. They are what remains of it when its lineage ends.
fn ties(term: &Term) -> Puts {
    let place = VolumePlace {
        node: term.node.clone(),
        stack: term.stack.clone(),
        given_up_on: None,
    };
    term.members
        .iter()
        .map(|member| VOLUME.put(tie_name(&term.stack, member), &place))
        .collect()
}

impl DataManager {
    /// Writes a term, and further objects in its transaction.
    pub(super) async fn write_term(
        &self,
        term: &Term,
        note: &'static str,
        mut puts: Puts,
    ) -> Result<(), AgentError> {
        // A default copy says where data is only once it has been promoted.
        if !term.is_default || term.epoch > 1 {
            puts.extend(ties(term));
        }
        puts.push(TERM.put(term.key(), term));
        let records = self.context.put_cached(puts, note).await?;
        self.context.notify.place_stacks();
        self.context.nodes.replicate_to_all(records).await;
        Ok(())
    }

    /// Begins a lineage for each set on this node that gets standby copies, as long as the agent runs.
    pub(in crate::data) async fn begin_lineages(self: Arc<Self>) {
        let mut sets = self.copied.subscribe();
        // Since when the sets are on this node, by their keys.
        let mut held = BTreeMap::new();
        while sets.wait_for(|sets| !sets.is_empty()).await.is_ok() {
            let before = std::mem::take(&mut held);
            let me = Some(self.context.nodes.id());
            for set in self
                .copied_sets()
                .iter()
                .filter(|set| holder(&self.context, set) == me)
            {
                let key = backup_key(set);
                let since: Instant = before.get(&key).copied().unwrap_or_else(Instant::now);
                held.insert(key, since);
                if let Err(e) = self.begin_lineage(set, since.elapsed()).await {
                    warn!(data = set.name(), "{}", e.text());
                }
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, sets.changed()).await;
            if sets.borrow().is_empty() {
                held.clear();
            }
        }
    }

    /// Ends the default copies of other primaries, for data that has come to this node without a promotion.
    async fn end_former_defaults(&self, stack: &str, terms: &[&Term]) -> Result<(), AgentError> {
        let is_former = |term: &&&Term| {
            term.is_default && term.stack == stack && self.replica(term).role(term) == Role::Standby
        };
        let former = terms.iter().filter(is_former);
        let puts =
            Vec::from_iter(former.flat_map(|term| end_lineage(&self.context, &term.lineage)));
        // The last node of a cluster has its copy to promote.
        if !puts.is_empty()
            && !self.context.is_alone()
            && self.context.confidence() == Confidence::Majority
        {
            self.context
                .nodes
                .send_records(self.context.put_cached(puts, "standby").await?);
        }
        Ok(())
    }

    /// Begins a lineage for a set that has been on this node for some time, unless it has one.
    async fn begin_lineage(&self, set: &DataSet, held_for: Duration) -> Result<(), AgentError> {
        let me = self.context.nodes.id();
        let terms = self.context.cache.all_terms();
        let existing = Vec::from_iter(
            set.members
                .iter()
                .flat_map(|member| terms.with(&set.stack, member)),
        );
        if !existing.is_empty() {
            return self.end_former_defaults(&set.stack, &existing).await;
        }
        let is_default = set.protection.is_default();
        // The first interval spares `up`, a service that sets up its data, and stacks that are soon removed.
        let is_early = is_default
            && (millis(held_for) < set.protection.every()
                || self
                    .context
                    .check_all_are_upgraded("a default copy")
                    .is_err());
        if self.context.is_alone() || is_early {
            return Ok(());
        }
        // A node that has been away may not know yet that the data has moved.
        let Ok(engine) = self.context.engine() else {
            return Ok(());
        };
        if self.context.confidence() != Confidence::Majority
            || locate(&engine, &set.members).await.is_err()
        {
            return Ok(());
        }
        let term = Term {
            lineage: random_id() + &random_id(),
            epoch: 1,
            node: me,
            stack: set.stack.clone(),
            members: set.members.clone(),
            since: now(),
            is_default,
        };
        let replica = self.replica(&term);
        let mut driver = replica.driver.lock().await;
        self.notify_controller(&replica, &mut driver, &term, Event::LineageBegins)
            .await?;
        info!(data = set.name(), "standby copies begin");
        self.write_term(&term, "standby", Puts::new()).await
    }

    /// Does what this node's role in a term asks for.
    pub(super) async fn follow_term(
        &self,
        replica: &Arc<Replica>,
        term: &Term,
    ) -> Result<(), AgentError> {
        let recovered = self.recover_role(replica, term).await;
        match replica.role(term) {
            // A node that only votes needs neither an Engine nor its directory.
            Role::Standby => Ok(()),
            Role::Installing if recovered.is_err() => recovered,
            Role::Installing => self.become_primary(replica).await,
            Role::SteppingDown => self.step_down(replica).await,
            Role::Leased { .. } | Role::Held | Role::Fenced if self.is_obsolete(term) => {
                self.end(replica, term).await
            }
            _ => Ok(()),
        }
    }

    fn is_obsolete(&self, term: &Term) -> bool {
        let entry = self.context.cache.stack(&term.stack);
        self.set_of(term).is_none()
            && term.is_obsolete(
                entry.as_ref().map(|entry| &*entry.stack),
                &self.copied_sets(),
            )
    }

    async fn end(&self, replica: &Replica, term: &Term) -> Result<(), AgentError> {
        if term.is_default && self.is_default_needed(replica, term).await {
            return Ok(());
        }
        let mut driver = replica.driver.lock().await;
        self.notify_controller(replica, &mut driver, term, Event::HoldNeeded)
            .await?;
        // Without a vote, this node may not know of a promotion.
        let mut puts = if term.is_default {
            Puts::new()
        } else {
            ties(term)
        };
        puts.extend(end_lineage(&self.context, &term.lineage));
        info!(data = ?term.members, "standby copies end");
        self.context
            .nodes
            .send_records(self.context.put_cached(puts, "standby").await?);
        Ok(())
    }

    async fn become_primary(&self, replica: &Replica) -> Result<(), AgentError> {
        let mut copies = replica.lock_urgently().await;
        let from = self.store().await?.mirror(&replica.lineage);
        self.finish_installs().await?;
        let term = self.term(replica);
        let Some(term) = term.filter(|term| replica.role(term) == Role::Installing) else {
            return Ok(());
        };
        self.open_mirror(replica, Priority::Normal).await?;
        let name = quote(term.members.first().map_or("", String::as_str));
        let Some(Label { volumes, .. }) = replica.shown().label.clone() else {
            return Err(
                AgentError::failed("it is the primary, but has no record of the data and no complete copy").help(format!(
                    "if the data on this node is intact: `wharfie volume promote --to {} {name}`. Otherwise `wharfie volume promote {name}` starts from the copy of another node",
                    quote(&self.context.nodes.me().name)
                )),
            );
        };
        let protection = self
            .set_of(&term)
            .map(|set| set.protection)
            .unwrap_or_default();
        let replaced = new_snapshot(&term.stack, &term.members, &protection, Cause::Replaced);
        *copies = Default::default();
        self.install_mirror(Install {
            from,
            replaced,
            volumes,
            stopped: Vec::new(),
        })
        .await?;
        self.show_mirror(replica);
        self.show_problem(replica, Duty::Copy, None);
        replica.wake_lease.notify_one();
        Ok(())
    }

    /// Notes that volumes have new directories. Those of a mirror make this node the one with the data.
    pub(in crate::data) async fn note_installed(
        &self,
        install: &Install,
    ) -> Result<(), AgentError> {
        let store = self.store().await?;
        let terms = self.context.cache.all_terms();
        let of = &install.replaced;
        self.forget_content(&of.members).await?;
        for term in terms.0.values().filter(|term| {
            of.members
                .iter()
                .any(|m| terms.with(&of.stack, m).any(|t| t == *term))
        }) {
            self.replica(term).shown().content.clear();
            let is_whole = install.from == store.mirror(&term.lineage)
                || term.node == self.context.nodes.id()
                    && wharfie_core::data::DataSet::named(&of.members).eq(&term.members);
            if is_whole {
                let replica = self.replica(term);
                let is_promoted = install.from == store.mirror(&term.lineage);
                let label = replica.shown().label.clone();
                let inherit = |ancestry: &mut Ancestry| {
                    if is_promoted && let Some(label) = label {
                        *ancestry = label.ancestry;
                        ancestry.chosen_in = term.epoch;
                    }
                };
                self.write_origin(&replica, &term.members, inherit).await?;
                let mut driver = replica.driver.lock().await;
                self.notify_controller(&replica, &mut driver, term, Event::Installed)
                    .await?;
            }
        }
        Ok(())
    }

    /// The id of the snapshot that this node keeps as a former primary. The others have announced it.
    pub(crate) fn former_data_id(&self, replica: &Replica) -> String {
        let all = self.context.cache.objects.of(&TERM);
        let me = self.context.nodes.id();
        let own = all
            .values()
            .filter(|term| term.lineage == replica.lineage && term.node == me);
        let last = own.max_by_key(|term| term.epoch);
        last.map_or_else(random_id, Term::former_data_id)
    }

    /// Ends the containers of a former primary, and keeps its data as a snapshot. The mirror stays, so that only changes
    /// have to come back, unless the set was sent from snapshots of btrfs.
    async fn step_down(&self, replica: &Replica) -> Result<(), AgentError> {
        let Some(term) = self
            .term(replica)
            .filter(|term| term.node != self.context.nodes.id())
        else {
            return Ok(());
        };
        let engine = self.context.engine()?;
        let store = self.store().await?;
        let record = replica.record();
        let is_moved = record.handed_over == Some(record.holder.ballot.epoch);
        for container in tasks::users(&engine, &term.members).await? {
            let is_task = container.is_task()
                && self
                    .context
                    .cache
                    .stack(tasks::stack_of(&container))
                    .is_some();
            let ended = match (is_task, container.is_running()) {
                (true, _) => engine.remove(&container.id, false, true).await,
                (false, true) => engine.kill(&container.id, None).await,
                (false, false) => Ok(()),
            };
            ended.or_else(|e| {
                if e.is_not_found() || !container.is_running() {
                    Ok(())
                } else {
                    Err(e)
                }
            })?;
        }
        self.check_are_mounted(&term.members)?;
        let mut copies = replica.lock_urgently().await;
        let protection = self
            .set_of(&term)
            .map(|set| set.protection)
            .unwrap_or_default();
        let cause = if is_moved {
            Cause::Moved
        } else {
            Cause::Unreplicated
        };
        let mut snapshot = new_snapshot(&term.stack, &term.members, &protection, cause);
        snapshot.id = self.former_data_id(replica);
        let mut paths = Vec::new();
        for member in &term.members {
            let path = if is_path(member) {
                tokio::fs::canonicalize(member).await.ok()
            } else {
                engine.volume(member).await?.map(|v| v.path())
            };
            paths.extend(path.map(|path| (member.clone(), path)));
        }
        let alone = self.installing.lock().await;
        let id = snapshot.id.clone();
        let staging = store.mirror(&replica.lineage).join(STAGING);
        let kept = on_thread(Priority::Normal, move || {
            wharfie_mirror::remove(&staging)?;
            let directory = store.snapshot(&snapshot.id);
            store.describe(&directory, &snapshot)?;
            for (member, path) in paths {
                // A path may be a part of the user's project, so it stays.
                keep(&store, &path, &directory, &member, !is_path(&member))?;
                if !path.exists() {
                    std::fs::create_dir(&path)?;
                }
            }
            finish_snapshot(&store, &snapshot)
        });
        let is_kept = kept
            .await
            .map_err(|e| AgentError::failed(format!("cannot keep its former data: {e}")))?;
        drop(alone);
        for volume in term.members.iter().filter(|member| !is_path(member)) {
            if let Err(e) = engine.remove_volume(volume).await {
                warn!("the former volume is not removed: {e}");
            }
        }
        *copies = Default::default();
        self.forget_content(&term.members).await?;
        self.remove_origin(replica).await?;
        let mut driver = replica.driver.lock().await;
        self.notify_controller(replica, &mut driver, &term, Event::SteppedDown)
            .await?;
        driver.close_fences();
        self.show_problem(replica, Duty::Copy, None);
        self.show_problem(replica, Duty::Data, None);
        self.show_problem(replica, Duty::Coverage, None);
        let primary = self.context.name_of(&term.node);
        info!(data = ?term.members, snapshot = is_kept.then_some(id), "node {primary} is the primary now");
        Ok(())
    }

    /// Whether a former primary has put its data aside.
    pub(crate) fn has_stepped_down(replica: &Replica) -> bool {
        !replica.record().has_data
    }

    /// Removes what this node has of a lineage that has ended. A complete copy becomes a snapshot, unless it is a default
    /// copy whose primary is up. Returns false if the lineage is only about to begin.
    pub(super) async fn forget(&self, replica: &Replica) -> Result<bool, AgentError> {
        let mut copies = replica.lock_urgently().await;
        let _driver = replica.driver.lock().await;
        if self.term(replica).is_some() {
            return Ok(false);
        }
        *copies = Default::default();
        if let Some(store) = self.store.get().cloned() {
            let directory = store.mirror(&replica.lineage);
            let primary = replica
                .shown()
                .label
                .as_ref()
                .and_then(|label| label.default_of.clone());
            let is_spare = primary
                .and_then(|id| self.context.nodes.by_id(&id))
                .is_some_and(|node| node.may_answer());
            let retired = on_thread(Priority::Background, move || {
                if is_spare {
                    return store.discard(&directory).map(drop);
                }
                let label = Label::read(&directory)
                    .and_then(|_| Mirror::open(&directory).ok())
                    .and_then(|_| Label::read(&directory));
                let Some(label) = label else {
                    return store.discard(&directory).map(drop);
                };
                let mut snapshot = new_snapshot(
                    &label.stack,
                    &label.members,
                    &Protection::default(),
                    Cause::Standby,
                );
                snapshot.taken = label.taken;
                store.add_snapshot(&directory, &snapshot)
            });
            retired.await?;
        }
        self.remove_origin(replica).await?;
        for prefix in [RECORD_PREFIX, VOTE_PREFIX] {
            self.save(format!("{prefix}{}", replica.lineage), None::<&Record>)
                .await?;
        }
        Ok(true)
    }
}
