//! The events for the controller that come from outside: starts of containers, the end of the agent, commands and moves.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::warn;
use wharfie_core::NodeId;
use wharfie_core::data::controller::{Event, Role};
use wharfie_core::data::{self, DataSet, PromotionError, Term};
use wharfie_core::model::desired::task;
use wharfie_core::model::protection::tie_name;
use wharfie_core::support::shell::quote;
use wharfie_mirror::Cursor;
use wharfie_spawn::join_all;
use wharfie_time::Millis;

use super::driver::StartPermit;
use super::{Duty, Replica};
use crate::data::link::{Priority, on_thread};
use crate::data::{DataManager, Progress, tasks};
use crate::error::AgentError;
use crate::volume_ties::{tie, tied_to};

/// How long a copy is compared with its hashes before it takes over. The rest was verified within the last day.
const VERIFY_TIME: Duration = Duration::from_secs(3);
/// Time in which a promoted copy is in place, unless it has to be copied to another file system.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a promotion waits for its first task, and how often it looks.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_INTERVAL: Duration = Duration::from_millis(200);

impl DataManager {
    /// Why services that use the data of a term must not start on this node. It completes "waits for".
    pub(crate) fn obstacle(&self, term: &Term) -> Option<String> {
        let name = term.members.first()?;
        match self.replica(term).role(term) {
            Role::Held | Role::Leased { .. } if self.is_outdated(term) => Some(format!(
                "a choice between {name} and its newer standby copy. `wharfie status` prints the commands"
            )),
            Role::Held | Role::Leased { .. } => None,
            Role::Standby | Role::SteppingDown => Some(format!(
                "{name}, which is in use on node {}",
                self.context.name_of(&term.node)
            )),
            Role::Installing => Some(format!("{name}, whose copy is being put in place")),
            Role::Fenced => Some(format!(
                "a majority of the nodes to confirm that no standby has taken {name} over. If none has: `wharfie volume promote --to {} {}`",
                quote(&self.context.nodes.me().name),
                quote(name)
            )),
        }
    }

    /// Whether a term has a say in the start of services. That of a default copy has one only around a promotion.
    pub(crate) fn decides_starts(&self, term: &Term) -> bool {
        if !term.is_default {
            return true;
        }
        let is_there = |member: &String| {
            tied_to(&self.context, &tie_name(&term.stack, member)).as_ref() == Some(&term.node)
        };
        match self.replica(term).role(term) {
            Role::Installing | Role::SteppingDown => true,
            // A former primary may still have the assignments.
            Role::Standby => term.epoch > 1 && term.members.iter().all(is_there),
            Role::Leased { .. } | Role::Held | Role::Fenced => false,
        }
    }

    /// Whether this node is the primary of a default copy that could bring missing data back.
    pub(crate) fn has_default_copy(&self, term: &Term) -> bool {
        term.is_default
            && term.node == self.context.nodes.id()
            && (self.decides_starts(term)
                || !data::copies(&self.context.snapshot(), term, crate::context::now()).is_empty())
    }

    /// Holds a set if this node is its primary, and has no hold yet.
    async fn hold(&self, replica: &Arc<Replica>, term: &Term) -> Result<StartPermit, AgentError> {
        let mut driver = replica.driver.lock().await;
        let permit = StartPermit::new(replica);
        let term = self.term(replica).unwrap_or_else(|| term.clone());
        if matches!(driver.role(&term), Role::Leased { .. } | Role::Fenced) {
            self.notify_controller(replica, &mut driver, &term, Event::HoldNeeded)
                .await?;
        }
        Ok(permit)
    }

    /// Holds a set for the start of a container. The error completes "waits for".
    pub(crate) async fn permit_start(&self, term: &Term) -> Result<StartPermit, String> {
        let replica = self.replica(term);
        let permit = async {
            // The Engine creates a volume with the container, if it was removed after the plan was made.
            if let Some(set) = self.set_of(term) {
                self.check_identity(&set).await?;
            }
            self.hold(&replica, term).await
        };
        let permit = permit
            .await
            .map_err(|e| format!("its data: {}", e.text()))?;
        let term = self.term(&replica).unwrap_or_else(|| term.clone());
        self.obstacle(&term).map_or(Ok(permit), Err)
    }

    /// Holds the sets that have a lease, since the agent stops. Their containers go on, and no standby takes over by itself.
    pub(crate) async fn hold_all(&self) {
        let hold = async |term: &Term| {
            if let Err(e) = self.hold(&self.replica(term), term).await {
                warn!(data = ?term.members, "its containers will be cut off until an agent is back: {}", e.text());
            }
        };
        let terms = self.context.cache.all_terms();
        let me = self.context.nodes.id();
        join_all(terms.0.values().filter(|term| term.node == me).map(hold)).await;
    }

    /// Verifies the copy for a controller that wants to take over.
    pub(super) async fn take_over(&self, replica: &Replica, term: &Term) -> Result<(), AgentError> {
        let _copies = replica.lock_urgently().await;
        let event = Event::CopyVerified(self.check_copy(replica).await?);
        let mut driver = replica.driver.lock().await;
        self.notify_controller(replica, &mut driver, term, event)
            .await
    }

    /// Fails unless this node has a whole copy. Returns the instant that it shows. The caller holds `copies`.
    async fn check_copy(&self, replica: &Replica) -> Result<Millis, AgentError> {
        let node = self.context.nodes.me().name;
        let taken = || {
            let shown = replica.shown();
            shown
                .label
                .as_ref()
                .map(|label| label.taken)
                .ok_or_else(|| {
                    let problem = shown.problems.get(&Duty::Copy);
                    let why = problem.map(|p| format!(": {}", p.what)).unwrap_or_default();
                    AgentError::failed(format!("node {node} has no complete copy{why}"))
                        .help("`wharfie volume ls` shows which nodes have one")
                })
        };
        taken()?;
        self.verify(replica, Cursor::default(), VERIFY_TIME, Priority::Normal)
            .await?;
        taken()
    }

    /// Compares a part of the copy with its hashes. Returns where to go on, unless the end was reached. A damaged copy no
    /// longer counts, and the next transfer repairs it. The caller holds `copies`.
    pub(super) async fn verify(
        &self,
        replica: &Replica,
        mut cursor: Cursor,
        time: Duration,
        priority: Priority,
    ) -> Result<Option<Cursor>, AgentError> {
        let mirror = self.open_mirror(replica, priority).await?;
        let verified = on_thread(priority, move || {
            match mirror.verify(&mut cursor, Some(std::time::Instant::now() + time)) {
                Ok(is_done) => Ok((!is_done).then_some(cursor)),
                Err(e) => mirror.distrust().and(Err(e)),
            }
        });
        let verified = verified.await.map_err(|e| {
            AgentError::failed(format!(
                "the copy on node {} is damaged: {e}",
                self.context.nodes.me().name
            ))
            .help("check that node's disk. The copy is repaired as long as the primary is up")
        });
        if let Err(failure) = &verified {
            self.show_mirror(replica);
            self.show_problem(replica, Duty::Copy, Some(failure.clone()));
        }
        verified
    }

    /// Makes this node the primary on a command: with its copy, or with its data if it is the primary already.
    pub(in crate::data) async fn promote(
        &self,
        set: &DataSet,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        let me = self.context.nodes.me();
        let name = set.name();
        let no_term = || {
            AgentError::failed(format!("{name} has no standby copies"))
                .help("`x-wharfie: {standby: 1}` asks for one")
        };
        let term = self
            .context
            .cache
            .all_terms()
            .of(set)
            .ok_or_else(no_term)?
            .clone();
        let replica = self.replica(&term);
        self.recover_role(&replica, &term).await?;
        let copies = replica.lock_urgently().await;
        // The user vouches for files of which the node has no record.
        let adopts = replica.role(&term) == Role::Installing
            && replica.shown().label.is_none()
            && self.check_is_whole(set).is_ok()
            && self
                .read_content(set)
                .await
                .is_ok_and(|found| found.has_files());
        let has_data = adopts || replica.record().has_data;
        let snapshot = self.context.snapshot();
        let former_name = self.context.name_of(&term.node);
        let former = data::FormerPrimary::of(&snapshot, &term, &former_name, false);
        let checked = data::check_promotion(&snapshot, set, &term, &me.id, has_data);
        checked.map_err(|error| match error {
            PromotionError::NotEligible => AgentError::failed(format!(
                "the constraints of the services of {name} rule out node {}",
                me.name
            )),
            PromotionError::NoData => AgentError::failed(format!(
                "node {} has neither {name} nor a copy of it",
                me.name
            ))
            .help("promote a node that has a copy"),
            PromotionError::PrimaryWorks => AgentError::failed(format!(
                "{name} is in use on node {}, which is up: a promotion would lose the last writes",
                self.context.name_of(&term.node)
            ))
            .help(format!(
                "`wharfie volume move {} {}` loses nothing",
                quote(name),
                quote(&me.name)
            )),
        })?;
        let further_ties = self.ties_of_left_out(set).await?;
        let taken = if term.node == me.id {
            None
        } else {
            progress.at("verifying the copy");
            Some(self.check_copy(&replica).await?)
        };
        progress.at("waiting until the former primary's lease has expired");
        let mut driver = replica.driver.lock().await;
        self.notify_controller(&replica, &mut driver, &term, Event::Promote(taken))
            .await?;
        if taken.is_none() {
            let epoch = self.term(&replica).map_or(term.epoch, |new| new.epoch);
            self.write_origin(&replica, &set.members, |ancestry| {
                ancestry.chosen_in = epoch
            })
            .await?;
        }
        if adopts {
            self.notify_controller(&replica, &mut driver, &term, Event::Installed)
                .await?;
        }
        drop((copies, driver));
        replica.wake();
        self.context
            .nodes
            .send_records(tie(&self.context, further_ties, "volume promote").await?);
        if taken.is_some() {
            progress.note(former.describe_data(&term));
        }
        progress.at("putting the copy in place");
        self.wait_until_usable(&replica).await?;
        self.wait_for_first_task(set, progress).await
    }

    /// Waits until a task uses a promoted set, so that the user's next command finds it.
    async fn wait_for_first_task(
        &self,
        set: &DataSet,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        let stack = self.context.cache.desired(&set.stack);
        let starts = |service: &String| {
            (1..=stack.count(service)).any(|number| !stack.halted.contains(&task(service, number)))
        };
        if !set.services.intersection(&stack.active).any(starts) {
            return Ok(());
        }
        progress.at("starting the tasks");
        let started = async {
            let engine = self.context.engine()?;
            while tasks::running_users(&engine, &set.members)
                .await?
                .is_empty()
            {
                tokio::time::sleep(START_INTERVAL).await;
            }
            Ok::<_, AgentError>(())
        };
        let late = |_| {
            AgentError::failed("the node was promoted, but the tasks have not started yet")
                .help("`wharfie status` shows what they wait for")
        };
        tokio::time::timeout(START_TIMEOUT, started)
            .await
            .map_err(late)?
    }

    async fn wait_until_usable(&self, replica: &Replica) -> Result<(), AgentError> {
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        while let Some(why) = self.term(replica).and_then(|term| self.obstacle(&term)) {
            if Instant::now() > deadline {
                return Err(AgentError::failed(format!(
                    "the node was promoted, but its services still wait for {why}"
                ))
                .help("`wharfie status` shows more"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.context.notify.repair_stacks();
        Ok(())
    }

    /// Makes another node the primary. It has a copy with all writes, and the caller has stopped the tasks.
    pub(crate) async fn hand_over(&self, replica: &Replica, to: &NodeId) -> Result<(), AgentError> {
        let mut driver = replica.driver.lock().await;
        let term = self.term(replica);
        let term = term.ok_or_else(|| AgentError::failed("its standby copies have ended"))?;
        self.notify_controller(replica, &mut driver, &term, Event::HandOver(to.to_owned()))
            .await
    }
}
