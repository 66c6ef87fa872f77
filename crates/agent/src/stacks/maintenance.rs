//! Maintenance of nodes: draining, rebalancing, and the reasons for each placement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wharfie_api::{AffectedService, Drain, DrainedTask, Explained, Loss, Moved, Rebalance};
use wharfie_core::cluster::drain::{self, Absence};
use wharfie_core::cluster::presence::Partition;
use wharfie_core::cluster::snapshot::{Placement, tasks};
use wharfie_core::data::{DataSet, drain_target, written_paths};
use wharfie_core::model::assignment::{Assignments, runs_isolated};
use wharfie_core::model::protection::tie_name;
use wharfie_core::model::small_networks;
use wharfie_core::stack::schedule::{self, Decision, Move, Verdict};
use wharfie_core::{ClusterSnapshot, NodeId, NodeName, Stack};

use super::StackManager;
use super::worker::StackState;
use crate::context::now;
use crate::data_status::protected_sets;
use crate::error::AgentError;
use crate::handler::error_response;
use crate::json::Json;
use crate::kinds::{DesiredNode, NODE};
use wharfie_core::stack::schedule::phrase_wait;

/// Age up to which `rebalance` uses one snapshot for further stacks. It may wait long for the lock of a stack, and must not
/// move tasks to a node that went down meanwhile.
const MAX_SNAPSHOT_AGE: Duration = Duration::from_secs(1);

/// Names of nodes by id.
struct NodeNames(BTreeMap<NodeId, NodeName>);

impl NodeNames {
    /// The name of a node; its id if it is unknown.
    fn name_of(&self, id: NodeId) -> NodeName {
        self.0
            .get(&id)
            .cloned()
            .unwrap_or_else(|| id.as_str().into())
    }
}

impl StackManager {
    fn node_names(&self) -> NodeNames {
        let nodes = self.context.nodes.members().into_iter();
        NodeNames(nodes.map(|node| (node.id, node.name)).collect())
    }

    /// Drains a node, or lets tasks return to it.
    pub(super) async fn drain(&self, id: NodeId, drained: bool) -> Result<(), AgentError> {
        let note = if drained {
            "node drain"
        } else {
            "node undrain"
        };
        let put = NODE.put(id, &DesiredNode { drained });
        let records = self.context.put_all(vec![put], note).await?;
        self.context.reread()?;
        self.context.nodes.send_records(records);
        self.context.notify.place_stacks();
        Ok(())
    }

    /// Moves tasks so that all nodes have a similar load. Returns the moves; with `dry_run`, does nothing else.
    async fn rebalance(self: &Arc<Self>, wanted: &Rebalance) -> Result<Vec<Moved>, AgentError> {
        let known = self.context.cache.stacks();
        if let Some(name) = wanted.stacks.iter().find(|s| !known.contains_key(*s)) {
            return Err(AgentError::invalid(format!("there is no stack {name}")));
        }
        // A stack that has to stay on one host has no other node to move to.
        let selected = known.iter().filter(|(name, entry)| {
            (wanted.stacks.is_empty() || wanted.stacks.contains(name))
                && !self.networks.is_of_one_host(&entry.stack)
        });
        let mut selected = selected.collect::<Vec<_>>().into_iter();
        let names = self.node_names();
        let mut all = Vec::new();
        while selected.len() > 0 {
            let snapshot = self.context.snapshot();
            let mut cluster = snapshot.cluster_to_rebalance(wanted.with_volumes);
            let taken = Instant::now();
            for (name, entry) in selected.by_ref() {
                let worker = self.worker(name);
                let _request = worker.request();
                let mut state = worker.lock().await;
                let mut current = tasks(&state.controller.assignments);
                let is_outdated = taken.elapsed() > MAX_SNAPSHOT_AGE;
                let mut moves = if is_outdated {
                    let snapshot = self.context.snapshot();
                    schedule::rebalance(
                        &entry.stack,
                        &current,
                        &snapshot.cluster_to_rebalance(wanted.with_volumes),
                    )
                } else {
                    schedule::rebalance(&entry.stack, &current, &cluster)
                };
                let latest = self.context.snapshot();
                for m in &moves {
                    let slots = current.entry(m.service.clone()).or_default();
                    slots.insert(m.slot, m.to.clone());
                    all.push(Moved {
                        stack: name.clone(),
                        task: format!("{}/{}", m.service, m.slot),
                        from: names.name_of(m.from.clone()),
                        to: names.name_of(m.to.clone()),
                        with_volumes: latest.carries_volumes(&entry.stack, m),
                    });
                }
                moves.retain(|m| !latest.carries_volumes(&entry.stack, m));
                // The moves of the next stacks depend on these.
                cluster.add(&entry.stack, &current);
                if !(wanted.dry_run || moves.is_empty()) {
                    self.write_moves(&mut state, moves).await?;
                }
                if is_outdated {
                    break;
                }
            }
        }
        Ok(all)
    }

    async fn write_moves(
        &self,
        state: &mut StackState,
        moves: Vec<Move>,
    ) -> Result<(), AgentError> {
        let mut assignments: Assignments = state.controller.assignments.as_ref().clone();
        for m in moves {
            if let Some(assignment) = assignments.get_mut(&m.service) {
                assignment.tasks.insert(m.slot, m.to);
            }
        }
        let placement = Placement {
            assignments,
            ..Placement::default()
        };
        let records = self.write_placement(state, placement, "rebalance").await?;
        self.context.nodes.send_records(records);
        Ok(())
    }

    /// The data sets that a drained node would try to hand over, each with the id of its standby.
    fn switchovers(&self, snapshot: &ClusterSnapshot, id: &NodeId) -> Vec<(DataSet, NodeId)> {
        let is_up = snapshot.nodes.iter().any(|n| n.id == id && n.reachable);
        if !is_up || snapshot.partition != Partition::Majority {
            return Vec::new();
        }
        let terms = self.context.cache.terms();
        let with_target = |set| {
            let term = terms.of(&set).filter(|term| term.node == id)?;
            let to = drain_target(snapshot, &set, term, now())?;
            Some((set, to))
        };
        let sets = protected_sets(&self.context).into_iter();
        sets.filter_map(with_target).collect()
    }

    /// A stack gets the networks of the cluster as soon as its only host is drained.
    fn is_spread_by_drain(&self, stack: &Stack, id: &NodeId) -> bool {
        stack.home == id
            && self.networks.is_of_one_host(stack)
            && self.networks.allocate_networks(stack).is_ok()
    }

    /// The decisions about an absent node's tasks, by stack, after some data sets have left it.
    fn decide_without(
        &self,
        mut snapshot: ClusterSnapshot,
        id: &NodeId,
        absence: Absence,
        switchovers: &[(DataSet, NodeId)],
    ) -> BTreeMap<String, Vec<Decision>> {
        for (set, to) in switchovers {
            let ties = set.members.iter().map(|m| tie_name(&set.stack, m));
            snapshot
                .stored
                .volumes
                .extend(ties.map(|tie| (tie, to.clone())));
        }
        drain::plan(snapshot, id, absence, |snapshot, stack| {
            if self.networks.is_of_one_host(stack) && !self.is_spread_by_drain(stack, id) {
                self.networks.close_other_hosts(snapshot, stack);
            }
        })
    }

    /// The placement of a node's tasks if the node were drained.
    pub(super) fn plan_drain(&self, id: &NodeId) -> Vec<DrainedTask> {
        let names = self.node_names();
        let snapshot = Arc::unwrap_or_clone(self.context.snapshot());
        let mut switchovers = self.switchovers(&snapshot, id);
        if !switchovers.is_empty() {
            // A move is refused unless all tasks of its set can follow.
            let tried = self.decide_without(snapshot.clone(), id, Absence::Drained, &switchovers);
            switchovers.retain(|(set, _)| {
                let mut decisions = tried.get(&set.stack).into_iter().flatten();
                decisions.all(|d| {
                    !set.services.contains(&d.service) || matches!(d.verdict, Verdict::Moved { .. })
                })
            });
        }
        let mut all = Vec::new();
        for (stack, decisions) in self.decide_without(snapshot, id, Absence::Drained, &switchovers)
        {
            let entry = self.context.cache.stack(&stack).unwrap_or_default();
            let desired = &entry.stack;
            let spreads = self.is_spread_by_drain(desired, id);
            for decision in decisions {
                let service = desired.project.any_service(&decision.service);
                let is_recreated = spreads
                    && service.is_some_and(|service| !service.networks.is_empty())
                    && !matches!(decision.verdict, Verdict::Moved { .. });
                let mut sets = switchovers.iter().map(|(set, _)| set);
                let set =
                    sets.find(|set| set.stack == stack && set.services.contains(&decision.service));
                let assignment = entry.assignments.get(&decision.service);
                let paths = service.map(|service| written_paths(&desired.project, service));
                all.push(DrainedTask {
                    paths: paths.into_iter().flatten().cloned().collect(),
                    stack: stack.clone(),
                    has_anonymous_data: assignment
                        .is_some_and(|a| a.anchored.contains(&decision.slot)),
                    volumes: set.map(|set| set.members.clone()).unwrap_or_default(),
                    placement: describe_decision(decision, &names),
                    is_recreated,
                });
            }
        }
        all
    }

    /// Plans which of a node's services would move after its loss, and which would wait.
    fn plan_loss(&self, id: &NodeId) -> Loss {
        let names = self.node_names();
        let snapshot = Arc::unwrap_or_clone(self.context.snapshot());
        let leaves_majority = drain::leaves_majority(&snapshot, id);
        let mut services = Vec::new();
        for (stack, decisions) in self.decide_without(snapshot, id, Absence::Lost, &[]) {
            let entry = self.context.cache.stack(&stack).unwrap_or_default();
            let mut by_service = BTreeMap::<String, Vec<Explained>>::new();
            for decision in decisions {
                let service = entry.stack.project.any_service(&decision.service);
                // No other node takes over the task of a global service.
                if service.is_some_and(|service| service.is_global()) {
                    continue;
                }
                let tasks = by_service.entry(decision.service.clone()).or_default();
                let stops = !leaves_majority && !runs_isolated(&entry.stack, &decision.service);
                let mut task = describe_decision(decision, &names);
                if stops && task.moves {
                    (task.moves, task.waits, task.node) = (false, true, None);
                    "waits for a majority".clone_into(&mut task.why);
                }
                tasks.push(task);
            }
            services.extend(
                by_service
                    .into_iter()
                    .map(|(service, tasks)| AffectedService {
                        stack: stack.clone(),
                        replicas: entry.assignments.get(&service).map_or(0, |a| a.tasks.len()),
                        service,
                        tasks,
                    }),
            );
        }
        Loss {
            services,
            leaves_majority,
        }
    }
}

fn describe_decision(d: Decision, names: &NodeNames) -> Explained {
    let called = |id: NodeId| names.name_of(id);
    let moves = matches!(d.verdict, Verdict::Moved { .. });
    let waits = matches!(d.verdict, Verdict::Waits { .. });
    let fits_nowhere = matches!(d.verdict, Verdict::Waits { cause, .. } if cause.fits_nowhere());
    let moves_with_data = matches!(
        d.verdict,
        Verdict::Waits {
            cause: wharfie_core::stack::schedule::WaitCause::AnonymousVolume,
            ..
        }
    );
    let (node, why) = match d.verdict {
        Verdict::Stays { on } => {
            let why = match &d.tie {
                Some(what) => format!("it stays: {what} is there"),
                None => "it stays".to_owned(),
            };
            (Some(called(on)), why)
        }
        Verdict::Chosen { on, why } => (Some(called(on)), why),
        Verdict::Moved { from, to, why } => {
            let why = format!("moved from {}: {why}", called(from));
            (Some(called(to)), why)
        }
        Verdict::Waits { on, why, .. } => (on.map(&called), phrase_wait(&why)),
    };
    Explained {
        task: format!("{}/{}", d.service, d.slot),
        node,
        why,
        moves,
        waits,
        fits_nowhere,
        moves_with_data,
        tie: d.tie,
    }
}

/// `GET /v1/nodes/{node}/drain`.
pub(super) async fn plan_drain(
    State(manager): State<Arc<StackManager>>,
    Path(wanted): Path<String>,
) -> Response {
    match manager.context.nodes.find(&wanted) {
        Ok(node) => Json(manager.plan_drain(&node.id)).into_response(),
        Err(failure) => error_response(StatusCode::NOT_FOUND, failure),
    }
}

/// `GET /v1/nodes/{node}/loss`.
pub(super) async fn plan_loss(
    State(manager): State<Arc<StackManager>>,
    Path(wanted): Path<String>,
) -> Response {
    match manager.context.nodes.find(&wanted) {
        Ok(node) => Json(manager.plan_loss(&node.id)).into_response(),
        Err(failure) => error_response(StatusCode::NOT_FOUND, failure),
    }
}

/// `POST /v1/nodes/{node}/drain`: drains a node, or ends that.
pub(super) async fn drain(
    State(manager): State<Arc<StackManager>>,
    Path(wanted): Path<String>,
    Json(Drain { drained, waits }): Json<Drain>,
) -> Response {
    let node = match manager.context.nodes.find(&wanted) {
        Ok(node) => node,
        Err(failure) => return error_response(StatusCode::NOT_FOUND, failure),
    };
    if let Err(failure) = manager.drain(node.id.clone(), drained).await {
        return error_response(StatusCode::INTERNAL_SERVER_ERROR, failure);
    }
    if drained
        && waits
        && let Err(failure) = manager.wait_for_visitors(&node).await
    {
        return error_response(StatusCode::CONFLICT, failure);
    }
    Json(()).into_response()
}

/// `POST /v1/rebalance`.
pub(super) async fn rebalance(
    State(manager): State<Arc<StackManager>>,
    Json(wanted): Json<Rebalance>,
) -> Response {
    match manager.rebalance(&wanted).await {
        Ok(moved) => Json(moved).into_response(),
        Err(failure) => error_response(StatusCode::BAD_REQUEST, failure),
    }
}

/// `POST /v1/stacks/{name}/placement`: explains where each task runs. If the request contains a stack, explains where
/// its tasks would run after an `up`.
pub(super) async fn explain(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
    Json(stack): Json<Option<Stack>>,
) -> Response {
    let entry = manager.context.cache.stack(&name);
    let after_up = stack.is_some();
    let stack = stack.or_else(|| entry.map(|e| e.stack.as_ref().clone()));
    let Some(mut stack) = stack else {
        let failure = AgentError::failed(format!("there is no stack {name}"));
        return error_response(StatusCode::NOT_FOUND, failure);
    };
    if after_up && let Err(excess) = stack.check_task_limits() {
        return error_response(
            StatusCode::BAD_REQUEST,
            AgentError::invalid(excess.to_string()),
        );
    }
    if after_up {
        small_networks::resolve(&mut stack.project, |network| {
            manager.networks.must_span(&name, network)
        });
    }
    if stack.home.is_empty() {
        stack.home = manager.context.nodes.id();
    }
    let decisions = if manager.context.is_alone() {
        Vec::new()
    } else {
        manager.explain(&name, &stack, after_up)
    };
    let names = manager.node_names();
    let each = decisions
        .into_iter()
        .map(|decision| describe_decision(decision, &names));
    Json::<Vec<Explained>>(each.collect()).into_response()
}
