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
use wharfie_api::{Node, routes};
use wharfie_core::git::{Phase, PlanOrder};
use wharfie_spawn::spawn;

use super::versions::VERSIONS;
use super::webhook_host::webhook_host;
use super::{GitManager, followed_stacks, wait_until, webhook};
use crate::error::AgentError;
use crate::forward::{forward_counted, forward_long};
use crate::handler::{Routes, reply};
use crate::json::Json;
use crate::nodes::proxy::FORWARDED_BY;

/// How long `sync` waits for a node that has just started or come back.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `sync` polls if nodes keep coming and going meanwhile.
const SYNC_ATTEMPTS: u32 = 5;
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
        .serve(routes::GIT_SYNC, sync)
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

async fn sync(State(manager): Manager, Path(stack): Path<String>, request: Request) -> Response {
    if request.headers().contains_key(FORWARDED_BY) {
        let versions = request.headers().get(VERSIONS).cloned();
        if let Err(failure) = manager.catch_up(&stack, versions).await {
            return reply::<()>(Err(failure));
        }
        let mut answer = sync_here(Arc::clone(&manager), stack.clone()).await;
        let results = manager.versions_of(&stack);
        answer.headers_mut().insert(VERSIONS, results);
        return answer;
    }
    let poller = manager.poller(&manager.repository_name(&stack));
    if poller.me {
        return sync_here(manager, stack).await;
    }
    forward_sync(&manager, &stack, &poller, request).await
}

async fn sync_here(manager: Arc<GitManager>, stack: String) -> Response {
    // In a task of its own: a client that leaves must not cut a poll short.
    let polled = spawn(async move { manager.poll_now(&stack).await }).await;
    reply(polled.unwrap_or_else(|e| Err(AgentError::internal(e.to_string()))))
}

async fn forward_sync(
    manager: &GitManager,
    stack: &str,
    poller: &Node,
    mut request: Request,
) -> Response {
    let versions = manager.versions_of(stack);
    request.headers_mut().insert(VERSIONS, versions);
    let mut answer = forward_long(&manager.context, poller, request).await;
    // The client lists the stacks next, and has to find the poll's results.
    let results = answer.headers_mut().remove(VERSIONS);
    match manager.catch_up(stack, results).await {
        Ok(()) => answer,
        Err(failure) => reply::<()>(Err(failure)),
    }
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

    async fn poll_now(self: &Arc<Self>, stack: &str) -> Result<String, AgentError> {
        let name = &self.repository_name(stack);
        for _ in 0..SYNC_ATTEMPTS {
            self.check_is_polled(name, stack)?;
            self.wait_until_settled().await?;
            let found = self.poll(name).await?;
            self.wake.notify_one();
            if !found.is_incomplete {
                let commit = found.commits.get(stack).or_else(|| found.commits.get(name));
                return Ok(commit.cloned().unwrap_or_default());
            }
        }
        let what = format!("the nodes or the settings kept changing while {name} was polled");
        Err(AgentError::failed(what).help("check the nodes with `wharfie status`, and try again"))
    }

    async fn wait_until_settled(&self) -> Result<(), AgentError> {
        if wait_until(SETTLE_TIMEOUT, || self.may_act(&self.context.snapshot())).await {
            return Ok(());
        }
        Err(
            AgentError::failed("no commit is deployed while less than half of the nodes answer")
                .help("`wharfie status` names the nodes that are down"),
        )
    }
}
