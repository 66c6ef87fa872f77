//! The routes of followed repositories: `/v1/git`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::{Extension, Router};
use tracing::debug;
use wharfie_access::Caller;
use wharfie_api::git::{AddRepository, FollowedStack, GitChange};
use wharfie_api::routes;
use wharfie_spawn::spawn;

use super::settings::paused;
use super::{GitManager, followed_stacks, webhook};
use crate::error::AgentError;
use crate::forward::forward_counted;
use crate::handler::{Routes, reply};
use crate::json::Json;
use crate::nodes::proxy::FORWARDED_BY;

/// How long `sync` waits for a node that has just started or come back.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_INTERVAL: Duration = Duration::from_millis(100);

type Manager = State<Arc<GitManager>>;

pub(crate) fn routes(manager: &Arc<GitManager>) -> Router {
    Routes::new(manager)
        .serve(routes::GIT_LS, list)
        .serve(routes::GIT_ADD, add)
        .serve(routes::GIT_CHANGE, change)
        .serve(routes::GIT_RM, remove)
        .serve(routes::GIT_SYNC, sync)
        .serve(routes::GIT_LOGS, logs)
        .serve(routes::GIT_WEBHOOK, webhook::receive)
        .serve(routes::GIT_TRIGGER, trigger)
        .into_router()
}

async fn list(State(manager): Manager) -> Json<Vec<FollowedStack>> {
    Json(followed_stacks(&manager.context))
}

async fn add(
    State(manager): Manager,
    Path(name): Path<String>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<AddRepository>,
) -> Response {
    reply(manager.add(&caller.principal, &name, request).await)
}

async fn change(
    State(manager): Manager,
    Path(name): Path<String>,
    Json(change): Json<GitChange>,
) -> Response {
    reply(manager.change(&name, change).await)
}

async fn remove(State(manager): Manager, Path(name): Path<String>) -> Response {
    reply(manager.remove(&name).await)
}

async fn logs(State(manager): Manager, Path(name): Path<String>) -> Response {
    let none = || {
        AgentError::failed(format!("no commit was deployed to stack {name}"))
            .help("`wharfie git ls` lists the followed stacks")
    };
    reply(
        manager
            .deployment(&name)
            .map(|last| {
                if last.log.is_empty() {
                    last.error
                } else {
                    last.log
                }
            })
            .ok_or_else(none),
    )
}

async fn trigger(State(manager): Manager, Path(name): Path<String>) -> Json<()> {
    manager.trigger(&name);
    Json(())
}

async fn sync(State(manager): Manager, Path(name): Path<String>, request: Request) -> Response {
    let poller = manager.poller(&name);
    if !poller.me && !request.headers().contains_key(FORWARDED_BY) {
        let answer = forward_counted(&manager.context, &poller, request).await;
        return answer.unwrap_or_else(|failure| reply::<()>(Err(failure)));
    }
    // In a task of its own: a client that leaves must not cut a poll short.
    let polled = spawn(async move { manager.poll_now(&name).await }).await;
    reply(polled.unwrap_or_else(|e| Err(AgentError::internal(e.to_string()))))
}

impl GitManager {
    /// Asks the node that polls a repository to do so soon.
    pub(super) async fn request_poll(&self, name: &str) {
        let poller = self.poller(name);
        if poller.me {
            return self.trigger(name);
        }
        if let Err(failure) = self
            .context
            .nodes
            .ask::<()>(&poller, routes::GIT_TRIGGER.at([name]), &())
            .await
        {
            // The node that takes over begins with a poll.
            debug!(stack = name, "no poll was triggered: {}", failure.text());
        }
    }

    async fn poll_now(self: &Arc<Self>, name: &str) -> Result<String, AgentError> {
        if self.repository(name)?.is_paused {
            return Err(paused(name));
        }
        let settled = async {
            while !self.may_act(&self.context.snapshot()) {
                tokio::time::sleep(SETTLE_INTERVAL).await;
            }
        };
        tokio::time::timeout(SETTLE_TIMEOUT, settled)
            .await
            .map_err(|_| {
                AgentError::failed("no commit is deployed while less than half of the nodes answer")
                    .help("`wharfie status` names the nodes that are down")
            })?;
        let lock = Arc::clone(
            &self
                .state()
                .pollers
                .entry(name.to_owned())
                .or_default()
                .lock,
        );
        let polled = {
            let _held = lock.lock().await;
            self.poll(name).await
        };
        self.wake.notify_one();
        polled
    }
}
