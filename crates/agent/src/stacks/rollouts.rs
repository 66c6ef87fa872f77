//! Rollouts in the API: their status, and requests to pause, resume or undo them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::Instant;
use wharfie_api::{Change, Fault, Message, Rollout, RolloutChange};
use wharfie_core::cluster::presence::Partition;
use wharfie_core::model::assignment::{Assignment, Assignments};
use wharfie_core::stack::controller::RolloutWrite;
use wharfie_core::stack::heal::Millis;
use wharfie_core::stack::release;
use wharfie_core::stack::rollout::{self, Phase};
use wharfie_core::support::shell;
use wharfie_core::{Stack, StackController};

use super::StackManager;
use super::history::ROLLBACK;
use super::status::Coordinator;
use crate::context::now;
use crate::error::AgentError;
use crate::handler::{MAX_BODY_BYTES, error_response};
use crate::json::Json;
use crate::nodes::proxy::forward_request;

/// Pause between progress messages of a rollout.
const TELL: Duration = Duration::from_millis(100);

/// How long a request waits after a rollback for the services that go back without a rollout.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// The request whose rollouts are followed.
pub(super) struct Followed<'a> {
    /// When the first of them began, at the earliest.
    pub since: Millis,
    /// The revisions that it rolls out, by service.
    pub goals: &'a BTreeMap<String, String>,
    /// The stack as it has left it.
    pub release: Option<&'a Stack>,
    /// Whether it deploys compose files. Who sends any other request may have none.
    pub is_from_files: bool,
}

impl StackManager {
    /// The current or last rollout of each service of a stack.
    pub(crate) fn rollouts(&self, name: &str) -> Vec<Rollout> {
        let Some(entry) = self.context.cache.stack(name) else {
            return Vec::new();
        };
        let snapshot = self.context.snapshot();
        let with = entry
            .assignments
            .iter()
            .filter(|(_, a)| a.rollout.is_some());
        let each = with.filter_map(|(service, assignment)| {
            let tasks = snapshot.observe_tasks(&entry.stack, service, &assignment.tasks);
            let status = rollout::status(&entry.stack, service, assignment, &tasks)?;
            Some(Rollout {
                over: assignment
                    .rollout
                    .as_ref()
                    .is_some_and(rollout::Rollout::is_over),
                status,
            })
        });
        each.collect()
    }

    /// When the oldest rollout of a stack began that is still updating. A commit answers for those of the one before it.
    pub(super) fn oldest_running_rollout(&self, name: &str) -> Option<Millis> {
        let entry = self.context.cache.stack(name)?;
        let rollouts = entry
            .assignments
            .values()
            .filter_map(|assignment| assignment.rollout.as_ref());
        rollouts
            .filter(|rollout| rollout.phase == Phase::Updating)
            .map(|rollout| rollout.began)
            .min()
    }

    /// Reports the progress of the rollouts that a request began, until they have ended. Fails if one was paused or
    /// rolled back, or if a later change replaced it.
    pub(super) async fn follow_rollouts(
        &self,
        name: &str,
        request: Followed<'_>,
        tell: &UnboundedSender<Message>,
        cancel: &mut watch::Receiver<bool>,
    ) -> Result<(), Vec<Fault>> {
        let Followed { since, goals, .. } = request;
        let mut told: BTreeMap<String, String> = BTreeMap::new();
        let mut unfinished: BTreeSet<String> = BTreeSet::new();
        let mut return_deadline = None;
        loop {
            let entry = self.context.cache.stack(name);
            let assignments = entry.map(|e| e.assignments).unwrap_or_default();
            let mine = |a: &wharfie_core::model::assignment::Assignment| {
                a.rollout.as_ref().is_some_and(|r| r.began >= since)
            };
            let mut left = false;
            let mut is_rolled_back = false;
            let mut faults = Vec::new();
            // A later change has removed these services, or the stack.
            let removed = unfinished.iter().filter(|s| !assignments.contains_key(*s));
            let mut undone = Vec::from_iter(removed.map(|service| replaced(name, service)));
            for rollout in self.rollouts(name) {
                let assignment = assignments.get(&rollout.status.service).filter(|a| mine(a));
                let Some(of) = assignment.and_then(|a| a.rollout.as_ref()) else {
                    continue;
                };
                let service = &rollout.status.service;
                if goals.get(service).is_some_and(|goal| of.replaces(goal)) {
                    faults.push(replaced(name, service));
                    continue;
                }
                if rollout.over {
                    unfinished.remove(service);
                } else {
                    unfinished.insert(service.clone());
                }
                let line = rollout.status.to_string();
                if told.get(&rollout.status.service) != Some(&line) {
                    let _ = tell.send(Message::Rollout {
                        service: rollout.status.service.clone(),
                        status: line.clone(),
                        over: rollout.over,
                        failed: matches!(&of.phase, Phase::Paused(why) | Phase::RolledBack(why) if why != wharfie_core::stack::rollout::REDEPLOYED),
                    });
                    told.insert(rollout.status.service.clone(), line.clone());
                }
                match &of.phase {
                    Phase::Updating | Phase::RollingBack(_) if self.is_in_minority() => {
                        let why = "less than half of the nodes answer; it continues on the side with the majority";
                        let help = "`wharfie status` names the nodes that are down".to_owned();
                        faults.push(halted(service, "waits", why, help));
                    }
                    Phase::Updating | Phase::RollingBack(_) => left = true,
                    Phase::Completed => {}
                    Phase::RolledBack(why) if why == wharfie_core::stack::rollout::REDEPLOYED => {
                        // Another user's `undo` or `up` may have brought the former revision back.
                        if goals.get(service).is_some_and(|goal| *goal != of.revision) {
                            undone.push(replaced(name, service));
                        }
                    }
                    Phase::Paused(why) => {
                        let help = format!(
                            "`wharfie -p {name} logs {operand}` shows the output; continue with `wharfie -p {name} \
                             rollout resume`, or roll back with `wharfie -p {name} rollout undo`, or all services with `wharfie -p {name} undo`",
                            operand = shell::operand(service)
                        );
                        faults.push(halted(service, "is paused", why, help));
                    }
                    Phase::RolledBack(why) => {
                        is_rolled_back = true;
                        let help = self.after_rollback(name, service, request.is_from_files);
                        faults.push(halted(service, "was rolled back", why, help));
                    }
                }
            }
            if !left
                && is_rolled_back
                && let Some(failed) = request.release
            {
                let late = release::still_going_back(&self.context.snapshot(), failed);
                let deadline = *return_deadline.get_or_insert(Instant::now() + RETURN_TIMEOUT);
                left = !late.is_empty() && Instant::now() < deadline;
                faults.extend(late.iter().map(|service| not_back(name, service)));
            }
            if !left {
                // Services that go back with one that has failed are no further failure.
                if faults.is_empty() {
                    faults = undone;
                }
                return if faults.is_empty() {
                    Ok(())
                } else {
                    Err(faults)
                };
            }
            tokio::select! {
                () = tokio::time::sleep(TELL) => {}
                // The client has disconnected. The rollout continues.
                _ = cancel.wait_for(|c| *c) => return Err(Vec::new()),
            }
        }
    }

    /// Advice for a service that was rolled back. The name of a built image still stands for the build that has failed.
    fn after_rollback(&self, name: &str, service: &str, is_from_files: bool) -> String {
        let stack = self.context.cache.desired(name);
        let is_built = stack
            .project
            .any_service(service)
            .is_some_and(|service| service.build.is_some());
        let redeploy = if !is_from_files {
            "run the command again"
        } else if is_built && stack.origin.is_none() {
            "run `wharfie up -d --build`"
        } else {
            self.context.how_to_redeploy(name)
        };
        format!(
            "the previous version is deployed again, and `wharfie -p {name} logs --previous {operand}` shows the failed one: fix the cause, and {redeploy}",
            operand = shell::operand(service)
        )
    }

    /// Pauses, resumes or undoes rollouts.
    async fn change_rollouts(
        self: &Arc<Self>,
        name: &str,
        change: &RolloutChange,
    ) -> Result<Vec<Rollout>, AgentError> {
        let worker = self.worker(name);
        let _request = worker.request();
        let mut state = worker.lock().await;
        let Some(stack) = state.controller.stack.clone() else {
            return Err(AgentError::failed(format!("there is no stack {name}")));
        };
        for service in &change.services {
            if !stack.active.contains(service) {
                return Err(AgentError::invalid(format!("no such service: {service}")));
            }
        }
        let services = chosen(&state.controller.assignments, change);
        if services.is_empty() {
            return Err(AgentError::failed(format!(
                "stack {name} has no rollout to {}",
                change.change.word()
            )));
        }
        for service in services {
            let write = requested_step(&state.controller, &service, change.change)?;
            let written = self.write_rollout(&worker, &mut state, write, ROLLBACK);
            written.await?;
        }
        drop(state);
        Ok(self.rollouts(name))
    }

    fn is_in_minority(&self) -> bool {
        let snapshot = self.context.snapshot();
        !snapshot.is_alone() && snapshot.partition == Partition::Minority
    }
}

/// The rollout step that a user requested.
fn requested_step(
    controller: &StackController,
    service: &str,
    change: Change,
) -> Result<RolloutWrite, AgentError> {
    let none = Assignment::default();
    let assignment = controller.assignments.get(service).unwrap_or(&none);
    let stack = controller.stack.as_deref().cloned().unwrap_or_default();
    let step = match change {
        Change::Pause => rollout::pause(service, assignment, rollout::USER_PAUSE),
        Change::Resume => rollout::resume(service, assignment),
        Change::Undo => rollout::undo(&stack, service, assignment, rollout::USER_REQUEST, now()),
    };
    let step = step.map_err(|refused| AgentError::failed(refused.to_string()))?;
    Ok(controller.apply_step(service, step, now()))
}

fn replaced(stack: &str, service: &str) -> Fault {
    AgentError::failed(format!(
        "the rollout of {service} was superseded: a later change replaced this one"
    ))
    .help(format!("`wharfie history {stack}` lists both changes"))
    .into()
}

fn not_back(stack: &str, service: &str) -> Fault {
    AgentError::failed(format!("{service} has not gone back yet"))
        .help(format!(
            "`wharfie -p {stack} ps -a` shows its containers, and `wharfie status` any obstacle"
        ))
        .into()
}

fn halted(service: &str, what: &str, why: &str, help: String) -> Fault {
    let failure = AgentError::failed(format!("the rollout of {service} {what}: {why}"));
    failure.help(help).into()
}

/// The services whose rollout to change: the named ones or, without names, all to which the change applies.
fn chosen(assignments: &Assignments, change: &RolloutChange) -> Vec<String> {
    if !change.services.is_empty() {
        return change.services.clone();
    }
    let applies = |phase: &Phase| match change.change {
        Change::Pause => phase.is_under_way(),
        Change::Resume => matches!(phase, Phase::Paused(_)),
        Change::Undo => matches!(phase, Phase::Updating | Phase::Paused(_)),
    };
    let with = assignments.iter();
    let with = with.filter(|(_, a)| a.rollout.as_ref().is_some_and(|r| applies(&r.phase)));
    with.map(|(service, _)| service.clone()).collect()
}

/// `GET /v1/stacks/{name}/rollout`.
pub(super) async fn status(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
) -> Response {
    Json(manager.rollouts(&name)).into_response()
}

/// `POST /v1/stacks/{name}/rollout`: pauses, resumes or undoes rollouts.
pub(super) async fn change(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Response {
    if let Coordinator::Other(node) = manager.coordinator(&name, &request) {
        return match forward_request(&manager.context.nodes, &node, request).await {
            Ok(answer) => answer,
            Err(failure) => error_response(StatusCode::BAD_GATEWAY, failure),
        };
    }
    let body = axum::body::to_bytes(request.into_body(), MAX_BODY_BYTES).await;
    let change = body.ok().and_then(|b| serde_json::from_slice(&b).ok());
    let Some(change) = change else {
        let failure = AgentError::invalid("the request cannot be understood");
        return error_response(StatusCode::BAD_REQUEST, failure);
    };
    match manager.change_rollouts(&name, &change).await {
        Ok(rollouts) => Json(rollouts).into_response(),
        Err(failure) => error_response(StatusCode::CONFLICT, failure),
    }
}
