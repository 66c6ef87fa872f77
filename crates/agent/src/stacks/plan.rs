//! `POST /v1/stacks/{name}/plan`: what a request would do, on every node, without doing it. It runs the same code as
//! the request up to the execution.

use std::sync::Arc;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::response::{IntoResponse, Response};
use wharfie_api::{Fault, Node, NodePlan, Planned, Request, What};
use wharfie_core::ingress::maintenance::Maintenance;
use wharfie_core::model::desired::setting_changes;
use wharfie_core::stack::release;
use wharfie_core::{Plan, Stack, promote};
use wharfie_spawn::join_all;

use super::StackManager;
use super::apply::{DryRun, Prepared, Target, extent};
use super::decide::Decided;
use super::local::images;
use super::request::{one, read, rewrite};
use super::status::Coordinator;
use super::worker::StackState;
use crate::context::NetworkObjects;
use crate::json::Json;
use crate::nodes::proxy::forward_request;

/// Plans a request on the node that coordinates the stack.
pub(super) async fn plan(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Response {
    let coordinator = manager.coordinator(&name, &request);
    let (head, mut asked) = match read(request).await {
        Ok(read) => read,
        Err(answer) => return answer,
    };
    // If the coordinator went down a moment ago, this node would carry the request out.
    if let Coordinator::Other(node) = coordinator
        && let Ok(answer) =
            forward_request(&manager.context.nodes, &node, rewrite(head, &asked)).await
    {
        return answer;
    }
    manager.context.nodes.wait_for_first_reports().await;
    if let Err(failure) = manager.check_requirements(&name, &asked.what).await {
        return Json(refused(vec![failure.into()])).into_response();
    }
    if let What::Intent(intent) = &mut asked.what
        && let Err(failure) = manager.continue_from_stack(&name, intent)
    {
        return Json(refused(vec![failure.into()])).into_response();
    }
    if let What::Intent(intent) = &mut asked.what
        && let Err(faults) = manager.secrets.protect_intent(intent, false).await
    {
        return Json(refused(faults)).into_response();
    }
    Json(manager.plan(&name, asked).await.unwrap_or_else(refused)).into_response()
}

fn refused(faults: Vec<Fault>) -> Planned {
    Planned {
        faults,
        ..Planned::default()
    }
}

impl StackManager {
    /// Plans a request for every node that has a part in it.
    async fn plan(self: &Arc<Self>, name: &str, request: Request) -> Result<Planned, Vec<Fault>> {
        // A plan for an unknown stack leaves nothing behind.
        let unknown = StackState::new(name);
        let worker = self.lock().get(name).cloned();
        let locked = match &worker {
            Some(worker) => Some(worker.lock().await),
            None => None,
        };
        let state = locked.as_deref().unwrap_or(&unknown);
        let before = state.controller.stack.clone();
        let is_plain_undo = matches!(request.what, What::Undo { to: None });
        let decided = self.decide(state, request).await?;
        let placement = &decided.requested.placement.assignments;
        let old = Arc::clone(&state.controller.assignments);
        // Unlock the stack: other requests need not wait for the plans.
        drop(locked);
        let mut nodes = vec![self.context.nodes.me()];
        nodes.extend(self.involved(name, &decided.intent, &old, placement));
        let objects = self.context.cache.networks().with(&decided.networks);
        let plans = nodes.iter().map(|node| async {
            let plan = self.plan_for(node, &decided, before.as_deref(), &objects);
            let (plan, away) = match plan.await {
                Ok(plan) => (plan, None),
                Err(fault) => match self.context.nodes.by_id(&node.id) {
                    // The node does its part when it is back. It may have gone down while it was asked.
                    Some(node) if !node.me && !node.may_answer() => {
                        (Plan::default(), Some(node.unreachable_reason()))
                    }
                    _ => return Err(fault),
                },
            };
            let node = node.name.clone();
            Ok(NodePlan { node, plan, away })
        });
        let (mut planned, mut faults) = (Vec::new(), Vec::new());
        for plan in join_all(plans).await {
            match plan {
                Ok(plan) => planned.push(plan),
                Err(fault) => faults.push(fault),
            }
        }
        planned.sort_by(|a, b| a.node.cmp(&b.node));
        if faults.is_empty() {
            let versions = if decided.intent.brings_up() {
                before.as_deref().zip(decided.after.as_ref())
            } else {
                None
            };
            let mut notes = versions
                .map_or_default(|(before, after)| release::describe_rollouts(before, after));
            notes.extend(
                decided
                    .after
                    .iter()
                    .flat_map(|after| promote::describe_kept(&after.project)),
            );
            let maintenance = self
                .context
                .cache
                .ingress()
                .maintenance
                .get(name)
                .map(Maintenance::describe);
            notes.extend(maintenance.map(|who| format!("stack {name} is in maintenance: {who}")));
            let risk = match versions {
                Some((before, after)) if is_plain_undo => {
                    self.risk_of_undo(before, after).await.map_err(one)?
                }
                _ => None,
            };
            Ok(Planned {
                notes,
                risks: Vec::from_iter(risk),
                unprotected: versions
                    .map_or_default(|(before, after)| self.unprotected(before, after)),
                nodes: planned,
                changes: setting_changes(before.as_deref(), decided.after.as_ref()),
                faults,
            })
        } else {
            Err(faults)
        }
    }

    /// Plans the part of one node.
    async fn plan_for(
        &self,
        node: &Node,
        decided: &Decided,
        before: Option<&Stack>,
        objects: &NetworkObjects,
    ) -> Result<Plan, Fault> {
        let engine = self.context.engine_on(node).await?;
        let intent = &decided.intent;
        let snapshot = decided.snapshot.seen_from(&node.id);
        let assignments = &decided.requested.placement.assignments;
        let after = decided.after.as_ref();
        // Tasks that a rollout updates later are part of the plan.
        let local = after.map(|stack| snapshot.local_tasks(stack, assignments));
        let current = after.map(|stack| snapshot.current_tasks(stack, assignments));
        let target = Target {
            stack: &decided.name,
            extent: extent(intent, decided.project.as_ref()),
            project: decided.project.clone(),
            unstored: after,
            local: local.as_ref(),
            images: images(intent),
        };
        let dry_run = DryRun {
            engine,
            node: &node.id,
            objects,
        };
        let plan = |p: &Prepared| {
            let seen = intent.confine(&p.seen, &node.id);
            let whole = intent.plan(before, p.project.as_ref(), &seen, local.as_ref())?;
            if current == local {
                return Ok(whole);
            }
            // Containers that wait for their rollout keep running while their network is replaced.
            let mut first = intent.plan(before, p.project.as_ref(), &seen, current.as_ref())?;
            if !first.carries_containers() {
                return Ok(whole);
            }
            first.replace_carried(&whole);
            Ok(first)
        };
        let planned = self.prepare(target, None, Some(dry_run), plan, |_| false);
        let (_, plan) = planned.await?;
        Ok(plan)
    }
}
