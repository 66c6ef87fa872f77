//! Maintenance of nodes: draining, rebalancing, and the reasons for each placement.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wharfie_api::failure::Failure;
use wharfie_api::{Drain, DrainedTask, Explained, Moved, Rebalance};
use wharfie_cluster::Options;
use wharfie_core::Stack;
use wharfie_core::assignment::Assignments;
use wharfie_core::schedule::{self, Decision, Readiness, Verdict};
use wharfie_core::snapshot::{Placement, tasks};

use super::placement::phrase_wait;
use super::{StackManager, stamp};
use crate::context::cache::{DesiredNode, NODE};
use crate::context::with_replica;
use crate::handler::error_response;
use crate::json::Json;

impl StackManager {
    /// Drains a node, or lets tasks return to it.
    async fn drain(&self, id: String, drained: bool) -> Result<(), Failure> {
        let value = serde_json::to_value(DesiredNode { drained }).ok();
        let record = with_replica(&self.context.replica, move |r| {
            let word = if drained {
                "node drain"
            } else {
                "node undrain"
            };
            r.put(
                (NODE, &id),
                value,
                (word, stamp()),
                Options::default(),
                None,
            )
        })
        .await?;
        self.context.reread()?;
        self.context.nodes.send_records(vec![record]);
        self.context.notify.place_stacks();
        Ok(())
    }

    /// Moves tasks so that all nodes have a similar load. Returns the moves; with `dry_run`, does nothing else.
    async fn rebalance(self: &Arc<Self>, wanted: &Rebalance) -> Result<Vec<Moved>, Failure> {
        let known = self.context.cache.stacks();
        if let Some(name) = wanted.stacks.iter().find(|s| !known.contains_key(*s)) {
            return Err(Failure::usage(format!("there is no stack {name}")));
        }
        let mut all = Vec::new();
        for (name, entry) in &known {
            if !(wanted.stacks.is_empty() || wanted.stacks.contains(name)) {
                continue;
            }
            let worker = self.worker(name);
            let _request = worker.request();
            let mut state = worker.lock().await;
            // A new snapshot for each stack, since it must include the moves of the previous ones.
            let snapshot = self.snapshot_for(&entry.stack);
            let current = tasks(&state.controller.assignments);
            let moves = schedule::rebalance(&entry.stack, &current, &snapshot.cluster());
            all.extend(moves.iter().map(|m| Moved {
                stack: name.clone(),
                task: format!("{}/{}", m.service, m.slot),
                from: self.context.name_of(&m.from),
                to: self.context.name_of(&m.to),
            }));
            if wanted.dry_run || moves.is_empty() {
                continue;
            }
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
            let records = self.write_placement(&mut state, placement, "rebalance");
            self.context.nodes.send_records(records.await?);
        }
        Ok(all)
    }

    fn describe_decision(&self, d: Decision) -> Explained {
        let called = |id: String| self.context.name_of(&id);
        let moves = matches!(d.verdict, Verdict::Moved { .. });
        let (node, why) = match d.verdict {
            Verdict::Stays { on } => {
                let why = match &d.host_path {
                    Some(file) => format!("it stays: {file} is there"),
                    None => "it stays".to_owned(),
                };
                (Some(called(on)), why)
            }
            Verdict::Chosen { on, why } => (Some(called(on)), why),
            Verdict::Moved { from, to, why } => {
                let why = format!("moved from {}: {why}", called(from));
                (Some(called(to)), why)
            }
            Verdict::Waits { on, why } => (on.map(&called), phrase_wait(&why)),
        };
        Explained {
            task: format!("{}/{}", d.service, d.slot),
            node,
            why,
            moves,
        }
    }

    /// The placement of a node's tasks if the node were drained.
    fn plan_drain(&self, id: &str) -> Vec<DrainedTask> {
        let mut all = Vec::new();
        for (name, entry) in self.context.cache.stacks() {
            let current = tasks(&entry.assignments);
            if !current
                .values()
                .flat_map(|slots| slots.values())
                .any(|node| node == id)
            {
                continue;
            }
            let mut snapshot = self.snapshot_for(&entry.stack);
            let places = snapshot.places.iter_mut();
            places
                .filter(|place| place.id == id)
                .for_each(|place| place.readiness = Readiness::Drained);
            let decided = schedule::explain(
                &entry.stack,
                &current,
                &snapshot.running(&name),
                &snapshot.cluster(),
            );
            let is_there = |d: &Decision| {
                current
                    .get(&d.service)
                    .and_then(|slots| slots.get(&d.slot))
                    .is_some_and(|node| node == id)
            };
            all.extend(
                decided
                    .decisions
                    .into_iter()
                    .filter(is_there)
                    .map(|decision| DrainedTask {
                        stack: name.clone(),
                        placement: self.describe_decision(decision),
                    }),
            );
        }
        all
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

/// `POST /v1/nodes/{node}/drain`: drains a node, or ends that.
pub(super) async fn drain(
    State(manager): State<Arc<StackManager>>,
    Path(wanted): Path<String>,
    Json(Drain { drained }): Json<Drain>,
) -> Response {
    let node = match manager.context.nodes.find(&wanted) {
        Ok(node) => node,
        Err(failure) => return error_response(StatusCode::NOT_FOUND, failure),
    };
    match manager.drain(node.id, drained).await {
        Ok(()) => Json(()).into_response(),
        Err(failure) => error_response(StatusCode::INTERNAL_SERVER_ERROR, failure),
    }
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
        let failure = Failure::failed(format!("there is no stack {name}"));
        return error_response(StatusCode::NOT_FOUND, failure);
    };
    if stack.home.is_empty() {
        stack.home = manager.context.nodes.id();
    }
    let decisions = match manager.context.is_alone() {
        true => Vec::new(),
        false => manager.explain(&name, &stack, after_up),
    };
    let each = decisions
        .into_iter()
        .map(|decision| manager.describe_decision(decision));
    Json::<Vec<Explained>>(each.collect()).into_response()
}
