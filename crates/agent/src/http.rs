//! The router of the agent's API, and the routes that concern the agent as a whole.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{Path as UrlPath, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures_util::{Stream, StreamExt};
use hyper::body::Body as _;
use wharfie_access::Caller;
use wharfie_api::conditions::Summary;
use wharfie_api::ingress::CheckRoutes;
use wharfie_api::nodes::{AGENT, ENGINE, Endpoint};
use wharfie_api::routes;
use wharfie_api::secrets::{Restore, RotateKeys};
use wharfie_api::{Info, Node};

use crate::agent::Agent;
use crate::error::AgentError;
use crate::handler::Routes;
use crate::handler::{ActiveRequest, MAX_BODY_BYTES, Origin, error_response, reply};
use crate::json::Json;
use crate::nodes::proxy;
use crate::{
    guards, images, ingress, lan, members, network, secrets, stacks, templates, volumes, zone,
};

/// Longest pause within a request body.
const BODY_PAUSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the agent waits for the first answer of an Engine.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(15);

/// The routes.
pub(crate) fn router(agent: Arc<Agent>) -> Router {
    let routes = Routes::new(&agent)
        .serve(routes::AGENT_INFO, info)
        .serve(routes::AGENT_RELOAD, reload)
        .serve(routes::AGENT_STOP, stop)
        .serve(routes::NODE_LS, all_nodes)
        .serve(routes::ENDPOINT_LS, endpoints)
        .serve(routes::NODE_CONNECT, connect_service)
        .serve(routes::STATUS, status)
        .serve(routes::RESTORE, restore)
        .serve(routes::SECRET_ROTATE_KEYS, rotate_keys)
        .into_router()
        .merge(members::routes(&agent))
        .merge(images::routes(&agent.images))
        .merge(crate::bundles::routes(&agent.context))
        .merge(crate::git::routes(&agent.git))
        .merge(crate::updates::routes(&agent.updates))
        .merge(secrets::routes(&agent.stacks.secrets))
        .merge(crate::identity::routes(&agent.stacks.secrets.identity))
        .merge(stacks::routes(&agent.stacks))
        .merge(crate::jobs::routes(&agent.jobs))
        .merge(crate::conditions::routes(&agent.conditions))
        .merge(crate::notifications::routes(&agent.notifications))
        .merge(crate::metrics::routes(&agent.metrics))
        .merge(templates::routes(&agent.context))
        .merge(volumes::routes(&agent.volumes))
        .merge(crate::data::routes(&agent.data))
        .merge(network::api(&agent.networks))
        .merge(zone::api(&agent.zone))
        .merge(lan::api(&agent.lan))
        .merge(ingress::api(&agent.ingress))
        .merge(crate::ambassadors::routes(&agent.networks.ambassadors))
        .merge(crate::access::routes(&agent.access))
        .layer(axum::extract::DefaultBodyLimit::max(MAX_BODY_BYTES));
    agent
        .rest
        .guard(routes)
        .layer(axum::middleware::from_fn_with_state(
            Arc::clone(&agent.context.tracer),
            crate::metrics::trace_request,
        ))
        .layer(axum::middleware::map_request_with_state(
            Arc::clone(&agent),
            await_first_contact,
        ))
        .layer(axum::middleware::map_request_with_state(
            Arc::clone(&agent),
            members::await_erasure,
        ))
        .layer(axum::middleware::map_request(limit_body_pauses))
}

/// Holds a command's change back until a new agent knows whether its Engine answers. `up` sends one right after it has
/// started the agent.
async fn await_first_contact(State(agent): State<Arc<Agent>>, request: Request) -> Request {
    if !request.method().is_safe() && request.extensions().get() == Some(&Origin::Socket) {
        let mut engine = agent.context.engine.subscribe();
        // After the timeout, the handler says that the Engine was not reached.
        let _ = tokio::time::timeout(FIRST_CONTACT_TIMEOUT, engine.wait_for(Option::is_some)).await;
    }
    request
}

/// Ends a request if its body pauses for too long.
async fn limit_body_pauses(request: Request) -> Request {
    request.map(|body| {
        if body.is_end_stream() {
            body
        } else {
            Body::from_stream(with_timeout(body.into_data_stream(), BODY_PAUSE_TIMEOUT))
        }
    })
}

/// The chunks of a body. Fails if a chunk does not arrive in time.
fn with_timeout(
    chunks: BodyDataStream,
    timeout: Duration,
) -> impl Stream<Item = Result<Bytes, axum::Error>> {
    futures_util::stream::unfold(Some(chunks), move |chunks| async move {
        let mut chunks = chunks?;
        match tokio::time::timeout(timeout, chunks.next()).await {
            Ok(chunk) => Some((chunk?, Some(chunks))),
            Err(_) => {
                let late = axum::Error::new("timed out waiting for the rest of the request");
                Some((Err(late), None))
            }
        }
    })
}

async fn info(State(agent): State<Arc<Agent>>) -> Json<Info> {
    let context = &agent.context;
    let away = context.engine().err().map(|f| f.what);
    Json(Info {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        engine: context.engine_address(),
        engine_away: away,
        state_dir: context.state_dir().display().to_string(),
        background: agent.start.background,
        nodes: agent.context.nodes.count(),
        notes: agent_notes(&agent),
    })
}

/// The warnings about this agent's settings.
fn agent_notes(agent: &Agent) -> Vec<String> {
    let mut notes = guards::warnings(&agent.start, &agent.context.settings.borrow());
    notes.extend(agent.access.faults());
    notes
}

async fn status(
    State(agent): State<Arc<Agent>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<CheckRoutes>,
) -> Json<Summary> {
    let mut summary = agent.conditions.summary(&caller.principal, &query).await;
    if caller.principal.is_admin() {
        summary.notes.extend(agent_notes(&agent));
    }
    Json(summary)
}

async fn restore(State(agent): State<Arc<Agent>>, Json(request): Json<Restore>) -> Response {
    reply(agent.stacks.restore(request).await)
}

async fn rotate_keys(State(agent): State<Arc<Agent>>, Json(request): Json<RotateKeys>) -> Response {
    reply(agent.stacks.rotate_keys(request).await)
}

async fn reload(State(agent): State<Arc<Agent>>) -> Response {
    match agent.reload().await {
        Ok(changed) => Json(changed).into_response(),
        Err(failure) => error_response(StatusCode::BAD_REQUEST, failure),
    }
}

async fn stop(State(agent): State<Arc<Agent>>) -> StatusCode {
    agent.end.notify_one();
    StatusCode::ACCEPTED
}

async fn all_nodes(State(agent): State<Arc<Agent>>) -> Json<Vec<Node>> {
    let mut nodes = agent.context.nodes.with_reports();
    let mut paths = agent.networks.node_paths();
    for node in &mut nodes {
        node.path = paths.remove(&node.id);
        node.drained = agent.context.cache.is_drained(&node.id);
    }
    Json(nodes)
}

async fn endpoints(State(agent): State<Arc<Agent>>) -> Json<Vec<Endpoint>> {
    Json(
        agent
            .context
            .nodes
            .remaining()
            .iter()
            .map(Endpoint::from)
            .collect(),
    )
}

/// Connects a client to a service of a node.
async fn connect_service(
    State(agent): State<Arc<Agent>>,
    UrlPath((name, service)): UrlPath<(String, String)>,
    (Extension(caller), Extension(origin)): (Extension<Caller>, Extension<Origin>),
    request: Request,
) -> Response {
    let node = match agent.context.nodes.find(&name) {
        Ok(node) => node,
        Err(failure) => return error_response(StatusCode::NOT_FOUND, failure),
    };
    if !matches!(service.as_str(), ENGINE | AGENT) {
        let failure = AgentError::invalid(format!("nodes have no service {service:?}"));
        return error_response(StatusCode::NOT_FOUND, failure);
    }
    let active_request = ActiveRequest::new(&agent.context.active_requests);
    if service == ENGINE && origin == Origin::User {
        let engine = crate::docker::checked_engine(&agent.docker, caller, &node.id);
        return proxy::switch_to(engine, request, active_request);
    }
    proxy::upgrade(
        &agent.context.nodes,
        &node,
        &service,
        request,
        active_request,
    )
    .await
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_whose_body_pauses_fails() {
        let first = futures_util::stream::iter([Ok::<_, axum::Error>(Bytes::from_static(b"{"))]);
        let body = Body::from_stream(first.chain(futures_util::stream::pending()));
        let read = axum::body::to_bytes(
            Body::from_stream(with_timeout(body.into_data_stream(), BODY_PAUSE_TIMEOUT)),
            MAX_BODY_BYTES,
        );
        let error = read.await.unwrap_err().to_string();
        assert!(error.contains("timed out waiting for the rest"), "{error}");
    }
}
