//! The state of one stack, from the reports of all nodes and the decisions of the scheduler.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::presence::Partition;
use crate::cluster::snapshot::StackEntry;
use crate::model::assignment::runs_isolated;
use crate::model::condition::{Code, Condition, Subject};
use crate::model::crashes::CrashLoop;
use crate::model::desired::{service_of, task};
use crate::stack::heal::Trouble;
use crate::stack::rollout::{Phase, USER_PAUSE};
use crate::stack::schedule::{self, Decision, Tasks, Verdict, WaitCause, phrase_wait};
use crate::stack::volumes;
use crate::support::shell;
use crate::{ClusterSnapshot, NodeId};

pub(super) const HOW_TO_END_WAIT: &str = "provide what it waits for: the agent then starts it";

/// The part of a stack's state that this node knows before its report has it, or that is in no report.
#[derive(Debug, Clone, Default)]
pub struct LocalState {
    /// The revision of the stack.
    pub revision: u64,
    /// Its tasks that fail on this node.
    pub troubles: Vec<Trouble>,
    /// Why this node cannot repair it.
    pub obstacle: Option<String>,
    /// Its condition, if a node is too old for it.
    pub unmet_requirement: Option<Condition>,
    /// The end of a fix that changes its files.
    pub redeploy: &'static str,
}

/// The problems of one stack.
#[derive(Debug, Clone, Default)]
pub struct StackHealth {
    /// Its name.
    pub name: String,
    /// Its revision.
    pub revision: u64,
    /// The end of a fix that changes its files.
    pub redeploy: &'static str,
    /// Its desired services.
    pub services: BTreeSet<String>,
    /// Tasks that are being repaired, or were recently.
    pub troubles: Vec<Trouble>,
    /// Tasks that crash again and again.
    pub crash_loops: Vec<CrashLoop>,
    /// Tasks that have failed, and that their restart policy leaves ended.
    pub ended: Vec<String>,
    /// How many tasks a service lacks and why, by one of the tasks in `ended`.
    pub shortfalls: BTreeMap<String, String>,
    /// Why rollouts are paused, by service.
    pub paused_rollouts: BTreeMap<String, String>,
    /// Services whose last update is being rolled back, or was.
    pub rolled_back: Vec<String>,
    /// The problems that have no field of their own.
    pub conditions: Vec<Condition>,
    /// The reasons why tasks do not run and are not being repaired.
    pub obstacles: Vec<String>,
}

impl StackHealth {
    /// Assesses a stack. `decisions` explain its placement; a single node has none.
    #[must_use]
    pub fn of(
        snapshot: &ClusterSnapshot,
        entry: &StackEntry,
        running: &Tasks,
        decisions: &[Decision],
        local: LocalState,
    ) -> Self {
        let stack = &entry.stack;
        let name = &stack.project.name;
        let redeploy = local.redeploy;
        let name_of = |id: &NodeId| Some(snapshot.nodes.iter().find(|n| n.id == id)?.name.clone());
        let host = if snapshot.is_alone() {
            None
        } else {
            name_of(snapshot.me())
        };
        let blocked = local.obstacle.as_deref();
        let blocked = blocked.map(|why| blockage(name, why, host.as_deref(), redeploy));
        let mut health = Self {
            name: name.clone(),
            revision: local.revision,
            redeploy,
            services: stack.active.iter().cloned().collect(),
            troubles: local.troubles,
            paused_rollouts: paused_rollouts(entry),
            rolled_back: rolled_back(entry),
            conditions: blocked.into_iter().chain(local.unmet_requirement).collect(),
            obstacles: local.obstacle.into_iter().collect(),
            ..Self::default()
        };
        let away = schedule::services_away(stack, running, name_of, redeploy);
        health.conditions.extend(away);
        health.add_reports(snapshot);
        let ended = Vec::from_iter(health.troubles.extract_if(.., |t| t.attempts == 0));
        health.crash_loops.retain(|found| {
            let is_desired = stack.active.contains(service_of(&found.task));
            let has_ended = ended.iter().any(|trouble| trouble.task == found.task);
            is_desired && !has_ended && !stack.halted.contains(&found.task)
        });

        let mut reasons = waiting(snapshot, decisions, running);
        let held = volumes::held_services(snapshot, stack).into_iter();
        reasons.extend(held.map(|(service, why)| (WaitCause::Volume, format!("{service} {why}"))));
        for (cause, text) in reasons {
            let fix = cause.fix(redeploy, &snapshot.unconfirmed_nodes());
            health.add_obstacle(Subject::Stack(name.clone()), Code::TaskUnplaced, text, &fix);
        }
        let stopped = stopped_without_majority(snapshot, entry, running);
        if !stopped.is_empty() {
            let text = format!(
                "{} may run only among a majority of the nodes, and too few answer",
                stopped.join(" and ")
            );
            let fix =
                "bring a node back, or remove one that is gone for good with `wharfie node rm`";
            health.add_obstacle(Subject::Stack(name.clone()), Code::TaskUnplaced, text, fix);
        }
        for (text, Trouble { task, waits, .. }) in short(entry, running, &ended) {
            if *waits {
                let subject = Subject::Task(name.clone(), task.clone());
                health.add_obstacle(subject, Code::TaskWaiting, text, HOW_TO_END_WAIT);
            } else {
                health.shortfalls.insert(task.clone(), text.clone());
                health.obstacles.push(text);
            }
        }
        let failed = ended.into_iter().filter(|trouble| !trouble.waits);
        health.ended = failed.map(|trouble| trouble.task).collect();
        health
    }

    fn add_obstacle(&mut self, subject: Subject, code: Code, text: String, fix: &str) {
        let line = format!("stack {}: {text}", self.name);
        self.conditions
            .push(Condition::new(subject, code, line, fix));
        self.obstacles.push(text);
    }

    fn add_reports(&mut self, snapshot: &ClusterSnapshot) {
        let name = self.name.as_str();
        for node in snapshot.nodes.iter().filter(|n| n.me || n.reachable) {
            let Some(report) = &node.report else { continue };
            if !node.me {
                let troubles = report.troubles.get(name).into_iter().flatten();
                self.troubles.extend(troubles.cloned());
            }
            let loops = report.crash_loops.get(name).into_iter().flatten();
            self.crash_loops.extend(loops.cloned());
            for condition in report
                .conditions
                .iter()
                .filter(|c| c.subject.stack() == Some(name))
            {
                // This node's own blockage is more recent than its report, and several proxies may see the same errors.
                let is_outdated = node.me && condition.code == Code::StackBlocked;
                if !is_outdated && !self.conditions.contains(condition) {
                    self.conditions.push(condition.clone());
                }
            }
        }
    }

    /// The services whose rollouts a user has paused.
    pub fn paused_by_user(&self) -> impl Iterator<Item = &String> {
        let paused = self.paused_rollouts.iter();
        paused.filter_map(|(service, why)| (why == USER_PAUSE).then_some(service))
    }

    /// The conditions of the rollouts that have paused after a failure.
    pub(super) fn failed_rollouts(&self) -> impl Iterator<Item = Condition> {
        let name = &self.name;
        let failed = self
            .paused_rollouts
            .iter()
            .filter(|(_, why)| *why != USER_PAUSE);
        failed.map(move |(service, why)| {
            let operand = shell::operand(service);
            let fix = if self.rolled_back.contains(service) {
                format!("fix the cause, then `wharfie -p {name} rollout resume {operand}` continues the rollback")
            } else {
                format!("`wharfie -p {name} rollout undo {operand}` rolls it back, and `wharfie -p {name} rollout resume {operand}` continues it")
            };
            let subject = Subject::Service(name.clone(), service.clone());
            let text = format!("stack {name}: the rollout of {service} is paused: {why}");
            Condition::new(subject, Code::RolloutPaused, text, fix)
        })
    }
}

/// The condition of a stack that a node cannot repair. `node` is its name, unless it is the only one.
#[must_use]
pub fn blockage(stack: &str, why: &str, node: Option<&str>, redeploy: &str) -> Condition {
    let place = node.map(|name| format!(" (on {name})")).unwrap_or_default();
    Condition::new(
        Subject::Stack(stack.to_owned()),
        Code::StackBlocked,
        format!("stack {stack}: {why}{place}"),
        format!(
            "the agent tries again by itself. Remove the cause, or correct the file and {redeploy}"
        ),
    )
}

fn answers(snapshot: &ClusterSnapshot, id: &NodeId) -> bool {
    let mut nodes = snapshot.nodes.iter();
    nodes.any(|n| n.id == *id && (n.me || n.reachable))
}

/// Why tasks of a stack wait for a node, one line for each reason.
#[must_use]
pub fn waiting(
    snapshot: &ClusterSnapshot,
    decisions: &[Decision],
    running: &Tasks,
) -> Vec<(WaitCause, String)> {
    let runs = |d: &Decision, on: &Option<NodeId>| {
        let there = running.get(&d.service).and_then(|of| of.get(&d.slot));
        on.is_some() && there == on.as_ref() && on.as_ref().is_some_and(|id| answers(snapshot, id))
    };
    let mut waiting: BTreeMap<(String, WaitCause), BTreeMap<String, usize>> = BTreeMap::new();
    for decision in decisions {
        if let Verdict::Waits { on, why, cause } = &decision.verdict
            && (*cause == WaitCause::SharedVolume || !runs(decision, on))
        {
            let of = waiting.entry((phrase_wait(why), *cause)).or_default();
            *of.entry(decision.service.clone()).or_default() += 1;
        }
    }
    let line = |((why, cause), services): ((String, WaitCause), BTreeMap<String, usize>)| {
        let each = services.into_iter().map(|(service, count)| match count {
            1 => service,
            _ => format!("{service} ({count})"),
        });
        (
            cause,
            format!("{} {why}", each.collect::<Vec<_>>().join(" and ")),
        )
    };
    waiting.into_iter().map(line).collect()
}

/// The singletons and the services with `when-isolated: stop` that do not run, while this node is in no majority.
fn stopped_without_majority<'e>(
    snapshot: &ClusterSnapshot,
    entry: &'e StackEntry,
    running: &Tasks,
) -> Vec<&'e str> {
    let stack = &entry.stack;
    if snapshot.is_alone() || snapshot.partition == Partition::Majority {
        return Vec::new();
    }
    let is_stopped = |service: &&str| {
        !runs_isolated(stack, service)
            && running
                .get(*service)
                .is_none_or(|tasks| !tasks.values().any(|id| answers(snapshot, id)))
            && (1..=entry.replicas(service)).any(|n| !stack.halted.contains(&task(service, n)))
    };
    let services = stack.active.iter().map(String::as_str);
    services.filter(is_stopped).collect()
}

/// Services with fewer running tasks than desired, because their restart policy leaves ended tasks as they are. One line
/// each, with one of its tasks.
fn short<'t>(
    entry: &StackEntry,
    running: &Tasks,
    ended: &'t [Trouble],
) -> BTreeMap<String, &'t Trouble> {
    let line = |t: &'t Trouble| {
        let service = service_of(&t.task);
        let run = running.get(service).map_or(0, BTreeMap::len);
        let wanted = entry.replicas(service);
        (
            format!("{service}: {run} of {wanted} running; {}", t.reason),
            t,
        )
    };
    ended.iter().rev().map(line).collect()
}

/// Why rollouts are paused, by service.
fn paused_rollouts(entry: &StackEntry) -> BTreeMap<String, String> {
    let paused = entry
        .assignments
        .iter()
        .filter_map(
            |(service, assignment)| match &assignment.rollout.as_ref()?.phase {
                Phase::Paused(why) => Some((service.clone(), why.clone())),
                _ => None,
            },
        );
    paused.collect()
}

fn rolled_back(entry: &StackEntry) -> Vec<String> {
    let services = entry
        .assignments
        .iter()
        .filter_map(|(service, assignment)| {
            let rollout = assignment.rollout.as_ref()?;
            let is_back = rollout.back.is_some() || matches!(rollout.phase, Phase::RolledBack(_));
            is_back.then(|| service.clone())
        });
    services.collect()
}
