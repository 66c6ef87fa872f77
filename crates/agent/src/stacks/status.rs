//! Status of stacks in the API, and the choice of the node that serves requests for a stack.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wharfie_api::{Node, NodeState, StackInfo};
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::desired::service_of;
use wharfie_core::heal::Trouble;
use wharfie_core::report::Report;
use wharfie_core::rollout::Phase;
use wharfie_core::schedule::{self, Cluster, Tasks, WaitCause};
use wharfie_core::snapshot::{self, StackEntry};
use wharfie_core::{ClusterSnapshot, Stack, pod};

use super::StackManager;
use crate::error::AgentError;
use crate::handler::error_response;
use crate::json::Json;
use crate::nodes::proxy::FORWARDED_BY;
use wharfie_core::transit;

/// The node that coordinates a stack.
pub(crate) enum Coordinator {
    /// This node.
    Me,
    /// Another one.
    Other(Box<Node>),
}

impl StackManager {
    /// The node that carries out a request for a stack. This node carries out every request that was forwarded to it,
    /// even if it considers another node the coordinator. One of the two is not up to date yet, and forwarding again
    /// could go in circles.
    pub(crate) fn coordinator(&self, stack: &str, request: &HttpRequest) -> Coordinator {
        let context = &self.context;
        if context.is_alone() || request.headers().contains_key(FORWARDED_BY) {
            return Coordinator::Me;
        }
        let coordinator = context.coordinator(stack);
        match coordinator.and_then(|id| context.nodes.by_id(&id)) {
            Some(node) if !node.me => Coordinator::Other(Box::new(node)),
            _ => Coordinator::Me,
        }
    }

    /// The condition of a stack that this node cannot repair.
    pub(crate) fn blockage(&self, shown: &StackInfo) -> Option<Condition> {
        let (name, why) = (&shown.name, shown.trouble.as_ref()?);
        let mut text = format!("stack {name}: {why}");
        if !self.context.is_alone() {
            text += &format!(" (on {})", self.context.nodes.me().name);
        }
        let fix = format!(
            "the agent tries again by itself. Remove the cause, or correct the file and {}",
            self.context.how_to_redeploy(name)
        );
        Some(Condition::new(
            Subject::Stack(name.clone()),
            Code::StackBlocked,
            text,
            fix,
        ))
    }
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
        let wanted = replicas(entry, service);
        (
            format!("{service}: {run} of {wanted} running; {}", t.reason),
            t,
        )
    };
    ended.iter().rev().map(line).collect()
}

/// Number of desired tasks of a service. A global service has as many as nodes.
fn replicas(entry: &StackEntry, service: &str) -> u32 {
    let assigned = entry.assignments.get(service).map_or(0, |a| a.tasks.len());
    entry
        .stack
        .count(service)
        .max(assigned.try_into().unwrap_or(u32::MAX))
}

/// The pods of a stack, for people: `web with proxy: 2 pods on h1, h2`. A single host is not named.
fn pods(entry: &StackEntry, nodes: &[Node]) -> Vec<String> {
    let StackEntry { stack, assignments } = entry;
    let each = stack.active.iter().filter_map(|owner| {
        let sidecars = pod::sidecars(&stack.project, owner).map(|(s, _)| s);
        let sidecars: Vec<&str> = sidecars.filter(|s| stack.active.contains(*s)).collect();
        if sidecars.is_empty() {
            return None;
        }
        let tasks = assignments.get(owner).map(|a| &a.tasks);
        let ids: BTreeSet<&String> = tasks.into_iter().flat_map(BTreeMap::values).collect();
        let names = nodes.iter().filter(|n| ids.contains(&n.id));
        let names: BTreeSet<&str> = names.map(|n| n.name.as_str()).collect();
        let pods = wharfie_api::counted(replicas(entry, owner) as usize, "pod");
        let mut line = format!("{owner} with {}: {pods}", sidecars.join(", "));
        if !names.is_empty() {
            let names: Vec<&str> = names.into_iter().collect();
            line += &format!(" on {}", names.join(", "));
        }
        Some(line)
    });
    each.collect()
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

/// The secrets and configs of a stack, each with the services that use it.
fn secrets(stack: &Stack) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for service in stack
        .services()
        .filter_map(|s| stack.project.any_service(s))
    {
        for (kind, used) in [("secret", &service.secrets), ("config", &service.configs)] {
            for reference in used {
                let users = all.entry(format!("{kind} {}", reference.source));
                users.or_default().push(service.name.clone());
            }
        }
    }
    all
}

/// The facts that the descriptions of all stacks share. Each takes a pass over the cluster.
struct Survey<'s> {
    snapshot: &'s ClusterSnapshot,
    /// A single node has none.
    cluster: Option<&'s Cluster<'s>>,
    levels: &'s [(String, Option<u32>)],
    /// The nodes that have reported.
    reports: &'s [(&'s Node, Arc<Report>)],
}

/// Describes the stacks with the names that `is_wanted` accepts.
fn describe_all(manager: &StackManager, is_wanted: &dyn Fn(&str) -> bool) -> Vec<StackInfo> {
    let context = &manager.context;
    let snapshot = context.snapshot();
    let cluster = (!context.is_alone()).then(|| snapshot.cluster());
    let nodes = context.nodes.remaining();
    let reports = nodes
        .iter()
        .filter_map(|node| Some((node, context.nodes.report_of(node)?)));
    let survey = Survey {
        snapshot: &snapshot,
        cluster: cluster.as_ref(),
        levels: &context.levels(),
        reports: &Vec::from_iter(reports),
    };
    let mut running = snapshot.running_by_stack(is_wanted);
    let workers = manager.workers().into_iter().filter(|w| is_wanted(&w.name));
    let described = workers.filter_map(|worker| {
        let running = running.remove(&worker.name).unwrap_or_default();
        describe(manager, &survey, &worker.name, worker.shown(), &running)
    });
    described.collect()
}

/// Describes a stack: its desired state, the nodes of its tasks, and why some of them wait.
fn describe(
    manager: &StackManager,
    &Survey {
        snapshot,
        cluster,
        levels,
        reports,
    }: &Survey<'_>,
    name: &str,
    shown: Option<StackInfo>,
    running: &schedule::Tasks,
) -> Option<StackInfo> {
    let entry = manager.context.cache.stack(name)?;
    let nodes = manager.context.nodes.shared();
    let mut count: BTreeMap<&str, usize> = BTreeMap::new();
    let tasks = entry.assignments.values().flat_map(|a| a.tasks.values());
    tasks.for_each(|id| *count.entry(id).or_default() += 1);
    let mut on: Vec<&Node> = nodes
        .iter()
        .filter(|n| count.contains_key(n.id.as_str()))
        .collect();
    if manager.context.is_alone() {
        on = nodes.iter().filter(|n| n.me).collect();
    }
    on.sort_by(|a, b| a.name.cmp(&b.name));
    // Of the nodes that answer, the one with most tasks.
    let most = on.iter().filter(|n| n.me || n.may_answer());
    let most = most.max_by_key(|n| (count.get(n.id.as_str()), n.id == entry.stack.home));
    let decisions = match cluster {
        None => Vec::new(),
        Some(_) if manager.networks.is_of_one_host(&entry.stack) => {
            manager.explain(name, &entry.stack, false)
        }
        Some(cluster) => {
            schedule::explain(
                &entry.stack,
                &snapshot::tasks(&entry.assignments),
                running,
                cluster,
            )
            .decisions
        }
    };
    let mut reasons = manager.waiting(&decisions, running);
    let held = wharfie_core::volumes::held_services(snapshot, &entry.stack).into_iter();
    reasons.extend(held.map(|(service, why)| (WaitCause::Volume, format!("{service} {why}"))));
    let revision = shown.as_ref().map_or(0, |s| s.revision);
    let trouble = shown.as_ref().and_then(|s| s.trouble.clone());
    let mut conditions = Vec::from_iter(shown.as_ref().and_then(|shown| manager.blockage(shown)));
    conditions.extend(
        manager
            .context
            .unmet_requirement(&entry.stack.project, levels),
    );
    let member = |id: &str| {
        nodes
            .iter()
            .find(|node| node.id == id && node.state != NodeState::Removed)
    };
    let name_of = |id: &str| Some(member(id)?.name.clone());
    conditions.extend(schedule::services_away(
        &entry.stack,
        running,
        name_of,
        manager.context.how_to_redeploy(name),
    ));
    let mut troubles = shown.map(|s| s.troubles).unwrap_or_default();
    let mut crash_loops = Vec::new();
    let volumes = entry.stack.project.volumes.values();
    let mut volumes: BTreeMap<_, Vec<_>> = volumes.map(|v| (v.name.clone(), Vec::new())).collect();
    for (node, report) in reports {
        for (volume, holders) in &mut volumes {
            let has_it = report.volumes.iter().any(|all| all.contains(volume));
            holders.extend(has_it.then(|| node.name.clone()));
        }
        if !node.me && node.may_answer() {
            troubles.extend(report.troubles.get(name).into_iter().flatten().cloned());
        }
        if node.me || node.may_answer() {
            crash_loops.extend(report.crash_loops.get(name).into_iter().flatten().cloned());
            for condition in report
                .conditions
                .iter()
                .filter(|c| c.subject.stack() == Some(name))
            {
                // This node's own blockage is more recent than its report, and several proxies may see the same errors.
                if !(node.me && condition.code == Code::StackBlocked
                    || conditions.contains(condition))
                {
                    conditions.push(condition.clone());
                }
            }
        }
    }
    let (ended, troubles): (Vec<_>, Vec<_>) = troubles.into_iter().partition(|t| t.attempts == 0);
    crash_loops.retain(|found| {
        let is_desired = entry.stack.active.contains(service_of(&found.task));
        let has_ended = ended.iter().any(|trouble| trouble.task == found.task);
        is_desired && !has_ended && !entry.stack.halted.contains(&found.task)
    });
    let mut whole = Vec::from_iter(trouble);
    for (cause, text) in reasons {
        let (subject, fix) = (
            Subject::Stack(name.to_owned()),
            cause.fix(manager.context.how_to_redeploy(name)),
        );
        conditions.push(Condition::new(
            subject,
            Code::TaskUnplaced,
            format!("stack {name}: {text}"),
            fix,
        ));
        whole.push(text);
    }
    let mut shortfalls = BTreeMap::new();
    for (text, Trouble { task, waits, .. }) in short(&entry, running, &ended) {
        if *waits {
            let (subject, fix) = (
                Subject::Task(name.to_owned(), task.clone()),
                "provide what it waits for: the agent then starts it",
            );
            conditions.push(Condition::new(
                subject,
                Code::TaskWaiting,
                format!("stack {name}: {text}"),
                fix,
            ));
        } else {
            shortfalls.insert(task.clone(), text.clone());
        }
        whole.push(text);
    }
    Some(StackInfo {
        name: name.to_owned(),
        revision,
        services: entry.stack.active.iter().cloned().collect(),
        replicas: entry
            .stack
            .active
            .iter()
            .map(|service| (service.clone(), replicas(&entry, service)))
            .collect(),
        halted: entry.stack.halted.iter().cloned().collect(),
        troubles,
        crash_loops,
        paused_rollouts: paused_rollouts(&entry),
        rolled_back: rolled_back(&entry),
        volumes,
        secrets: secrets(&entry.stack),
        ended: ended
            .into_iter()
            .filter(|t| !t.waits)
            .map(|t| t.task)
            .collect(),
        trouble: (!whole.is_empty()).then(|| whole.join("; ")),
        conditions: Some(conditions),
        shortfalls,
        stays: manager.networks.one_host_notice(&entry.stack),
        tied: [
            manager.tied(&decisions),
            manager.unplaced_after_up(&entry.stack),
        ]
        .concat(),
        pods: pods(&entry, &nodes),
        sleep: manager.networks.sleepers.describe(name),
        node: on
            .iter()
            .map(|n| n.name.clone())
            .collect::<Vec<_>>()
            .join(","),
        home: most.map_or_else(|| entry.stack.home.clone(), |n| n.id.clone()),
        adopted: entry.stack.adopted.0.clone(),
        renewed: transit::renewed(&entry.stack.project)
            .map(str::to_owned)
            .collect(),
        builds: wharfie_core::builds::by_name(&entry.stack.project),
    })
}

/// `GET /v1/stacks`: all stacks, by name.
pub(crate) async fn stacks(State(manager): State<Arc<StackManager>>) -> Json<Vec<StackInfo>> {
    Json(describe_all(&manager, &|_| true))
}

/// `GET /v1/stacks/{name}`.
pub(crate) async fn stack(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
) -> Response {
    match describe_all(&manager, &|other| other == name).pop() {
        Some(info) => Json(info).into_response(),
        None => error_response(
            StatusCode::NOT_FOUND,
            AgentError::failed(format!("there is no stack {name}")),
        ),
    }
}
