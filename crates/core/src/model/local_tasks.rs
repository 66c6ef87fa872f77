//! The tasks of a stack that one node runs.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::observed::Container;

/// Numbers of tasks by service.
pub type Numbers = BTreeMap<String, BTreeSet<u32>>;

/// What a node runs of a stack, and what it has to know of other nodes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LocalTasks {
    /// Tasks that this node runs.
    pub here: Numbers,
    /// Tasks whose containers on this node stay as they are for now: another plan covers them, or they are removed once
    /// they run elsewhere.
    pub aside: Numbers,
    /// Tasks whose replaced container keeps running: see [`Rollout::keeps_previous`](super::rollout_state::Rollout::keeps_previous).
    pub keeps_previous: Numbers,
    /// Tasks of other nodes, with their last reported containers.
    pub elsewhere: BTreeMap<String, BTreeMap<u32, Option<Container>>>,
}

impl LocalTasks {
    /// Numbers of a service's tasks that this node runs.
    pub fn here(&self, service: &str) -> impl Iterator<Item = u32> + '_ {
        self.here.get(service).into_iter().flatten().copied()
    }

    /// Whether this node runs a task of a service, or has set one aside.
    #[must_use]
    pub fn has_any(&self, service: &str) -> bool {
        let mut sets = [&self.here, &self.aside].into_iter();
        sets.any(|set| set.get(service).is_some_and(|numbers| !numbers.is_empty()))
    }

    /// Whether this node runs a task.
    #[must_use]
    pub fn is_here(&self, service: &str, number: u32) -> bool {
        self.here.get(service).is_some_and(|n| n.contains(&number))
    }

    /// Whether a task's containers on this node stay as they are.
    #[must_use]
    pub fn is_aside(&self, service: &str, number: u32) -> bool {
        self.aside.get(service).is_some_and(|n| n.contains(&number))
    }

    /// Whether a task's replaced container keeps running.
    #[must_use]
    pub fn keeps_previous(&self, service: &str, number: u32) -> bool {
        self.keeps_previous
            .get(service)
            .is_some_and(|n| n.contains(&number))
    }

    /// Whether a task has moved to another node, and its container here waits for the successor.
    #[must_use]
    pub fn is_leaving(&self, service: &str, number: u32) -> bool {
        let others = self.elsewhere.get(service);
        self.is_aside(service, number) && others.is_some_and(|tasks| tasks.contains_key(&number))
    }

    /// Numbers of all tasks of a service, on any node.
    #[must_use]
    pub fn all(&self, service: &str) -> BTreeSet<u32> {
        let sets = [&self.here, &self.aside].into_iter();
        let own = sets.filter_map(|s| s.get(service)).flatten();
        let others = self.elsewhere.get(service).into_iter().flatten();
        own.chain(others.map(|(n, _)| n)).copied().collect()
    }

    /// Whether the stack has no tasks on this node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let none = |numbers: &Numbers| numbers.values().all(BTreeSet::is_empty);
        none(&self.here) && none(&self.aside)
    }
}
