//! The routes of followed repositories: `/v1/git`.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::{Extension, Router};
use tracing::debug;
use wharfie_access::Caller;
use wharfie_api::git::{
    AddRepository, FollowedStack, GitChange, GitOutput, RepositoryInfo, SetRepository,
};
use wharfie_api::routes;
use wharfie_core::git::{Phase, PlanOrder};
use wharfie_spawn::spawn;

use super::webhook_host::webhook_host;
use super::{GitManager, followed_stacks, sync, webhook};
use crate::error::AgentError;
use crate::forward::forward_counted;
use crate::handler::{Routes, reply};
use crate::json::Json;
use crate::nodes::proxy::FORWARDED_BY;

/// How often a poller that does not answer is asked, and the pause in between.
const TRIGGER_ATTEMPTS: u32 = 5;
const TRIGGER_PAUSE: Duration = Duration::from_secs(2);

type Manager = State<Arc<GitManager>>;

pub(crate) fn routes(manager: &Arc<GitManager>) -> Router {
    Routes::new(manager)
        .serve(routes::GIT_LS, list)
        .serve(routes::GIT_ADD, add)
        .serve(routes::GIT_CHANGE, change)
        .serve(routes::GIT_RM, remove)
        .serve(routes::GIT_SYNC, sync::sync)
        .serve(routes::GIT_SET, set)
        .serve(routes::GIT_INSPECT, inspect)
        .serve(routes::GIT_LOGS, logs)
        .serve(routes::GIT_OUTPUT, output)
        .serve(routes::GIT_PLAN, plan)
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

async fn set(
    State(manager): Manager,
    Path(name): Path<String>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<SetRepository>,
) -> Response {
    reply(manager.set(&caller.principal, &name, request).await)
}

async fn inspect(
    State(manager): Manager,
    Path(name): Path<String>,
    Extension(caller): Extension<Caller>,
) -> Response {
    let info = async {
        let repository = manager.repository(&name)?;
        if repository.is_of_admin && !caller.principal.is_admin() {
            let why = "only admins may read the settings that an admin has made";
            return Err(AgentError::not_permitted(why));
        }
        let credentials = manager.credentials(&name).await?;
        let listen = manager.context.settings.borrow().api.listen;
        let host = webhook_host(&manager.context).await;
        let has_webhook = repository.settings.webhook;
        Ok(RepositoryInfo {
            deploy_key: Some(repository.deploy_key).filter(|key| !key.is_empty()),
            webhook_secret: has_webhook.then_some(credentials.webhook_secret),
            webhook_address: host
                .zip(listen)
                .map(|(host, listen)| format!("{host}:{}", listen.port())),
            variables: credentials.variables.into_keys().collect(),
        })
    };
    reply(info.await)
}

async fn plan(
    State(manager): Manager,
    Path(name): Path<String>,
    Json(order): Json<PlanOrder>,
) -> Response {
    reply(manager.plan(&name, order).await)
}

/// Only the node that deploys has the output so far.
async fn reply_with_output<T: serde::Serialize>(
    manager: &GitManager,
    name: &str,
    request: Request,
    answer: fn(GitOutput) -> T,
) -> Response {
    let running = manager
        .deployment(name)
        .filter(|last| last.phase == Phase::Deploying);
    if let Some(node) = running.and_then(|last| manager.context.nodes.by_id(&last.node))
        && !node.me
        && !request.headers().contains_key(FORWARDED_BY)
        && let Ok(answer) = forward_counted(&manager.context, &node, request).await
        && answer.status().is_success()
    {
        return answer;
    }
    reply(manager.output(name).map(answer))
}

async fn logs(State(manager): Manager, Path(name): Path<String>, request: Request) -> Response {
    reply_with_output(&manager, &name, request, |output| output.text).await
}

async fn output(State(manager): Manager, Path(name): Path<String>, request: Request) -> Response {
    reply_with_output(&manager, &name, request, |output| output).await
}

async fn trigger(State(manager): Manager, Path(name): Path<String>) -> Json<()> {
    manager.trigger(&name);
    Json(())
}

impl GitManager {
    /// Asks the node that polls a repository to do so soon. Git servers wait only seconds for the answer to a webhook, and
    /// do not repeat it, so this goes on in the background.
    pub(super) fn request_poll(self: &Arc<Self>, name: String) {
        let manager = Arc::clone(self);
        spawn(async move {
            // If the poller stays away, the node that takes over begins with a poll.
            for _ in 0..TRIGGER_ATTEMPTS {
                let poller = manager.poller(&name);
                if poller.me {
                    return manager.trigger(&name);
                }
                let route = routes::GIT_TRIGGER.at([&name]);
                match manager.context.nodes.ask::<()>(&poller, route, &()).await {
                    Ok(()) => return,
                    Err(failure) => {
                        debug!(stack = name, "no poll was triggered: {}", failure.text())
                    }
                }
                tokio::time::sleep(TRIGGER_PAUSE).await;
            }
        });
    }
}
