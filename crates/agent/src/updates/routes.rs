//! The routes of updates: what is waiting, and a check on request.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use wharfie_api::{UpdateInfo, routes};

use super::{Answers, UpdateManager, Watched, checker, watched};
use crate::context::{Context, now};
use crate::error::AgentError;
use crate::forward::forward_counted;
use crate::handler::{Routes, reply};
use crate::json::Json;
use crate::nodes::proxy::FORWARDED_BY;

pub(crate) fn routes(manager: &Arc<UpdateManager>) -> Router {
    Routes::new(manager)
        .serve(routes::UPDATE_LS, list)
        .serve(routes::UPDATE_CHECK, check)
        .into_router()
}

/// All services whose images are kept current.
pub(crate) fn all_updates(context: &Context) -> Vec<UpdateInfo> {
    let stacks = context.cache.extended_stacks();
    stacks
        .values()
        .flat_map(|entry| watched(&entry.stack))
        .map(|service| describe(context, &service))
        .collect()
}

fn describe(context: &Context, service: &Watched<'_>) -> UpdateInfo {
    let (state, policy) = (service.state(context), &service.policy);
    let is_checked = state.image == service.image();
    let offer = state.offer.as_ref().filter(|offer| {
        is_checked && (&*offer.image, &*offer.digest) != (service.image(), service.digest())
    });
    let due = offer.filter(|_| policy.is_automatic && !state.was_tried);
    UpdateInfo {
        stack: service.stack.project.name.clone(),
        service: service.service.to_owned(),
        image: service.image().to_owned(),
        is_automatic: policy.is_automatic,
        available: offer.map(|offer| format!("{}@{}", offer.image, offer.digest)),
        seen: offer.map(|offer| offer.seen),
        due: due.and_then(|offer| {
            policy.schedule.after(
                now()
                    .max(offer.seen.saturating_add(policy.min_age) - 1)
                    .max(state.not_before),
            )
        }),
        checked: Some(state.checked).filter(|checked| *checked > 0),
        failure: state.failure.clone().filter(|_| offer.is_some()),
        is_acknowledged: state.is_acknowledged,
        error: state.error.clone().filter(|_| is_checked),
    }
}

async fn list(State(manager): State<Arc<UpdateManager>>) -> Json<Vec<UpdateInfo>> {
    Json(all_updates(&manager.context))
}

async fn check(
    State(manager): State<Arc<UpdateManager>>,
    Path(name): Path<String>,
    request: Request,
) -> Response {
    let (context, stack) = (&manager.context, manager.context.cache.desired(&name));
    let node = checker(&context.snapshot(), &stack).and_then(|node| context.nodes.by_id(&node.id));
    if let Some(node) =
        node.filter(|node| !node.me && !request.headers().contains_key(FORWARDED_BY))
    {
        return forward_counted(context, &node, request)
            .await
            .unwrap_or_else(|failure| reply::<()>(Err(failure)));
    }
    let checked = async {
        let mut answers = Answers::new();
        for service in Vec::from_iter(watched(&stack)) {
            manager.check(&service, true, &mut answers).await?;
        }
        Ok::<_, AgentError>(())
    };
    reply(checked.await)
}
