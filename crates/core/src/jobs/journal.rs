//! The journal of a job on one node: the tasks that the node has started. An entry is on disk before its process
//! starts, so no restart and no outdated ledger starts a task twice.

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use super::Ledger;
use super::ledger::KEPT_RUNS;
use crate::NodeId;
use crate::model::job_task::{Outcome, Reported, RunState, TaskId};

/// The latest attempt of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Attempt {
    /// The task.
    pub task: TaskId,
    /// Number of the attempt, from 1.
    pub number: u32,
    /// When it started.
    pub started: Millis,
    /// The Engine's id of a command in a running container; empty if the attempt has its own container.
    pub exec: String,
    /// The end of the task.
    pub outcome: Option<Outcome>,
}

/// The tasks of a job that a node has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Journal {
    /// The newest run that was removed to keep the journal short.
    floor: Millis,
    /// The tasks, in the order of their last change.
    pub attempts: Vec<Attempt>,
}

impl Journal {
    /// The journal of a node that has lost its own. It may have started any task that the ledger gives it.
    #[must_use]
    pub fn in_place_of_lost(ledger: &Ledger, me: &NodeId) -> Self {
        let open = ledger.runs.values().flat_map(super::Run::open_tasks);
        let own = open.filter(|task| task.node == me);
        Self {
            floor: own.map(|task| task.at).max().unwrap_or(0),
            attempts: Vec::new(),
        }
    }

    /// The latest attempt of a task.
    #[must_use]
    pub fn find(&self, task: &TaskId) -> Option<&Attempt> {
        self.attempts.iter().find(|a| a.task == *task)
    }

    /// Whether the node may have started a task that the journal does not list.
    fn has_forgotten(&self, task: &TaskId) -> bool {
        // Only jobs that may run twice have later rounds.
        task.at <= self.floor && task.round == 0
    }

    /// The tasks that the node `me` has to start.
    pub fn to_start<'a>(
        &'a self,
        ledger: &'a Ledger,
        me: &'a NodeId,
    ) -> impl Iterator<Item = &'a TaskId> {
        let open = ledger.runs.values().flat_map(super::Run::open_tasks);
        open.filter(move |task| {
            task.node == me && !self.has_forgotten(task) && self.find(task).is_none()
        })
    }

    /// The ends that a ledger lacks.
    #[must_use]
    pub fn to_report(&self, ledger: &Ledger, me: &NodeId) -> Vec<Reported> {
        let tasks = ledger.runs.values().flat_map(|run| &run.tasks);
        let news = tasks.filter_map(|(task, known)| {
            let outcome = match self.find(task) {
                Some(attempt) => attempt.outcome.clone()?,
                None if known.is_none() && task.node == me && self.has_forgotten(task) => {
                    Outcome::new(
                        RunState::Missed,
                        "its node no longer has a record of this run",
                    )
                }
                None => return None,
            };
            (Some(&outcome) > known.as_ref()).then(|| Reported {
                task: task.clone(),
                outcome,
            })
        });
        news.collect()
    }

    /// Records an attempt. Returns the tasks that it removes from the journal.
    pub fn record(&mut self, attempt: Attempt) -> Vec<TaskId> {
        self.attempts.retain(|a| a.task != attempt.task);
        self.attempts.push(attempt);
        let mut kept = Vec::new();
        for attempt in self.attempts.iter().rev() {
            if kept.len() <= KEPT_RUNS && !kept.contains(&attempt.task.at) {
                kept.push(attempt.task.at);
            }
        }
        let old = self
            .attempts
            .extract_if(.., |a| a.outcome.is_some() && !kept.contains(&a.task.at));
        let old: Vec<TaskId> = old.map(|a| a.task).collect();
        self.floor = old.iter().map(|task| task.at).fold(self.floor, Millis::max);
        old
    }
}
