//! The regular work on the sets that this node has, and the conditions that it finds.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tracing::{debug, warn};
use wharfie_core::data::{DataSet, Problem};
use wharfie_core::model::condition::Code;
use wharfie_core::{Health, State};

use super::DataManager;
use crate::context::now;
use crate::data_status::{backup_key, holder, protected_sets};

/// Interval in which the volumes are looked at.
const INSPECT_INTERVAL: Duration = Duration::from_secs(3);

impl DataManager {
    /// Whether this node has the data of a set, and may use it.
    pub(super) fn is_own(&self, set: &DataSet) -> bool {
        let terms = self.context.cache.terms();
        holder(&self.context, set) == Some(self.context.nodes.id())
            && terms
                .of(set)
                .is_none_or(|term| self.obstacle(term).is_none())
            && self.context.engine().is_ok()
            && !self.context.is_closing()
    }

    pub(super) fn own_sets(&self) -> Vec<DataSet> {
        let sets = self.sets();
        sets.iter()
            .filter(|set| self.is_own(set))
            .cloned()
            .collect()
    }

    /// Whether a task of a set is about to start, or waits for its first health check.
    pub(super) fn is_starting(&self, set: &DataSet) -> bool {
        let report = self.context.nodes.report();
        report.borrow().containers.iter().any(|c| {
            c.project == set.stack
                && c.is_task()
                && set.services.contains(&c.service)
                && (c.health == Health::Starting || c.state == State::Created)
        })
    }

    pub(super) fn is_scheduled(&self, kind: &'static str, set: &DataSet) -> bool {
        self.state().scheduled.contains(&(kind, backup_key(set)))
    }

    /// Some work on a set, unless work of the same kind has not ended yet.
    pub(super) fn scheduled(
        self: &Arc<Self>,
        kind: &'static str,
        set: &DataSet,
        work: impl FnOnce(Arc<Self>, DataSet) -> BoxFuture<'static, ()>,
    ) -> Option<BoxFuture<'static, ()>> {
        let key = (kind, backup_key(set));
        if !self.state().scheduled.insert(key.clone()) {
            return None;
        }
        let manager = Arc::clone(self);
        let work = work(Arc::clone(self), set.clone());
        Some(Box::pin(async move {
            work.await;
            manager.state().scheduled.remove(&key);
        }))
    }

    /// Shows the problem of a set with a code, or that it has none.
    pub(super) fn show(&self, set: &DataSet, code: Code, problem: Option<Problem>) {
        self.show_for(set, "", code, problem);
    }

    /// The same for one of its members.
    pub(super) fn show_for(
        &self,
        set: &DataSet,
        member: &str,
        code: Code,
        problem: Option<Problem>,
    ) {
        // The set is not inspected, so nothing would end its problem.
        if set.protection.is_empty() || set.protection.is_default() {
            return;
        }
        let key = (backup_key(set), member.to_owned(), code);
        let former = self.state().problems.remove(&key).map(|(_, former)| former);
        if let Some(problem) = problem {
            let since = former.as_ref().map_or_else(now, |former| former.since);
            let condition = problem.of(set).since(since);
            if former.as_ref() != Some(&condition) {
                warn!("{}", condition.text);
            }
            self.state().problems.insert(key, (set.clone(), condition));
        }
        self.report_conditions();
    }

    pub(super) fn has_problem(&self, set: &DataSet, member: &str, code: Code) -> bool {
        let key = (backup_key(set), member.to_owned(), code);
        self.state().problems.contains_key(&key)
    }

    fn report_conditions(&self) {
        let all = Vec::from_iter(self.state().problems.values().map(|(_, one)| one.clone()));
        if self
            .conditions
            .send_if_modified(|known| std::mem::replace(known, all) != *known)
        {
            self.context.notify.report();
        }
    }

    /// Forgets the directories of the sets that have left this node. They get new ones when they return.
    pub(super) async fn forget_departed(self: Arc<Self>) {
        let mut changes = self.context.cache.changes();
        loop {
            let me = self.context.nodes.id();
            for set in protected_sets(&self.context) {
                if set.members.iter().any(|m| self.known(m).copied.is_some())
                    && holder(&self.context, &set).is_some_and(|node| node != me)
                    && let Err(e) = self.forget_content(&set.members).await
                {
                    debug!(data = set.name(), "{}", e.text());
                }
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Looks at the data of the sets that this node has, and forgets the problems of those that have left or changed.
    pub(super) async fn inspect_sets(self: Arc<Self>) {
        let mut sets = self.sets.subscribe();
        loop {
            let own = self.own_sets();
            self.state()
                .problems
                .retain(|_, (set, _)| own.contains(set));
            self.report_conditions();
            for set in own.iter().filter(|set| set.protection.promises_copies()) {
                if let Err(e) = self.inspect_content(set).await {
                    debug!(data = set.name(), "{}", e.text());
                }
            }
            if own.is_empty() && sets.borrow_and_update().is_empty() {
                let _ = sets.changed().await;
            } else {
                tokio::time::sleep(INSPECT_INTERVAL).await;
            }
        }
    }
}
