//! The part of the agent's API that manages networks (`/v1/networks`).

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde::de::DeserializeOwned;
use wharfie_api::network::{
    CreateNetwork, DroppedPacket, FirewallLogRequest, ListenerQuery, Listening, NetworkInfo,
    PruneNetworks, RemoveNetwork, StartFirewalled, TraceNetwork,
};
use wharfie_api::nodes::AGENT;
use wharfie_api::routes::{self, OnNode, Opaque, Route};
use wharfie_api::{Fault, Node};
use wharfie_core::model::report::ReportedContainer;
use wharfie_core::network::CleanupReport;
use wharfie_core::network::trace::PacketPath;
use wharfie_host::LocalNetwork;
use wharfie_host::sweep::{CleanupScope, sweep};

use super::firewall::compile_firewalls;
use super::firewall_log::is_selected;
use super::probes::{ProbeOutcome, ProbeRequest};
use super::resolvers::{container_resolvers, dns_listen_addresses};
use super::trace::finish_trace;
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::Routes;
use crate::handler::{ActiveRequest, MAX_BODY_BYTES, error_response, stream_lines};
use crate::json::Json;
use crate::network::NetworkManager;
use crate::nodes::proxy::forward_request;

/// The routes of the API.
pub(crate) fn routes(manager: &Arc<NetworkManager>) -> Router {
    Routes::new(manager)
        .serve(routes::NETWORK_LS, list)
        .serve(routes::NETWORK_CREATE, create)
        .serve(routes::NETWORK_RM, remove)
        .serve(routes::NETWORK_RM_LOCAL, drop_here)
        .serve(routes::NETWORK_TRACE, trace)
        .serve(routes::NETWORK_LISTENERS, listeners)
        .serve(routes::NETWORK_PROBE, probe)
        .serve(routes::NODE_PING, ping)
        .serve(routes::NETWORK_PRUNE, prune)
        .serve(routes::FIREWALL_START, start)
        .serve(routes::FIREWALL_COUNTERS, drops)
        .serve(routes::FIREWALL_FOLLOW, follow)
        .into_router()
}

fn answer<T: Serialize>(result: Result<T, AgentError>) -> Response {
    match result {
        Ok(value) => Json(value).into_response(),
        Err(failure) => error_response(StatusCode::CONFLICT, failure),
    }
}

async fn list(State(manager): State<Arc<NetworkManager>>) -> Json<Vec<NetworkInfo>> {
    Json(manager.network_infos())
}

async fn ping(State(manager): State<Arc<NetworkManager>>, Path(node): Path<String>) -> Response {
    crate::handler::reply(manager.ping(&node).await)
}

async fn create(
    State(manager): State<Arc<NetworkManager>>,
    Json(request): Json<CreateNetwork>,
) -> Response {
    answer(manager.create_network(request).await)
}

/// Sends a request to the agent of another node.
async fn call_node<T: DeserializeOwned>(
    manager: &NetworkManager,
    node: &Node,
    route: Route<Opaque>,
    body: &impl Serialize,
) -> Result<T, AgentError> {
    let body = serde_json::to_vec(body).map_err(|e| AgentError::internal(e.to_string()))?;
    let request = axum::http::Request::post(route.target())
        .header("content-type", "application/json")
        .body(axum::body::Body::from(body))
        .map_err(|e| AgentError::internal(e.to_string()))?;
    let response = forward_request(&manager.context.nodes, node, request).await?;
    let is_success = response.status().is_success();
    let bytes = axum::body::to_bytes(response.into_body(), MAX_BODY_BYTES).await;
    let bytes = bytes.map_err(|e| AgentError::failed(e.to_string()))?;
    let invalid = |_| {
        AgentError::failed(format!(
            "the {AGENT} of node {} sent an invalid answer",
            node.name
        ))
        .help("run the same version of wharfie on all nodes of a cluster")
    };
    if is_success {
        serde_json::from_slice(&bytes).map_err(invalid)
    } else {
        Err(serde_json::from_slice::<Fault>(&bytes).map_or_else(invalid, AgentError::from))
    }
}

async fn remove(
    State(manager): State<Arc<NetworkManager>>,
    Json(request): Json<RemoveNetwork>,
) -> Response {
    let remove_on = |node: Node| {
        let manager = &manager;
        let request = &request;
        async move {
            if node.me {
                manager.remove_engine_network(&request.name).await
            } else {
                call_node(manager, &node, routes::NETWORK_RM_LOCAL.opaque(), request).await
            }
        }
    };
    answer(manager.remove_network(&request.name, remove_on).await)
}

/// Removes a network from the Engine of this node only.
async fn drop_here(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let request: RemoveNetwork = match read_or_forward(&manager.context, target, request).await {
        Ok(request) => request,
        Err(answer) => return answer,
    };
    if let Err(failure) = manager.check_network_unused(&request.name) {
        return error_response(StatusCode::CONFLICT, failure);
    }
    answer(manager.remove_engine_network(&request.name).await)
}

async fn start(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    match read_or_forward::<StartFirewalled>(&manager.context, target, request).await {
        Ok(request) => answer(manager.start_firewalled(&request).await),
        Err(answer) => answer,
    }
}

async fn trace(
    State(manager): State<Arc<NetworkManager>>,
    Json(request): Json<TraceNetwork>,
) -> Response {
    let mut path = match manager.trace_connection(&request).await {
        Ok(path) => path,
        Err(failure) => return error_response(StatusCode::BAD_REQUEST, failure),
    };
    let target = if path.arrives() {
        path.target.as_ref()
    } else {
        None
    };
    let query = target.zip(request.port).map(|(target, port)| {
        let query = ListenerQuery {
            container: target.container.clone(),
            protocol: request.protocol.clone(),
            port: target.port.unwrap_or(port),
            address: target.address,
        };
        (target.node.clone(), query)
    });
    let ask_target = async {
        let (node, query) = query?;
        let node = manager.context.nodes.by_id(&node)?;
        Some(if node.me {
            manager.find_listener(&query).await
        } else {
            call_node(&manager, &node, routes::NETWORK_LISTENERS, &query).await
        })
    };
    // Both wait for a node that has just died.
    let (listening, ()) = tokio::join!(ask_target, probe_crossing(&manager, &mut path));
    let listening = if path.arrives() { listening } else { None };
    // A failed check does not count as a missing listener.
    let listening = listening.map(|checked: Result<Listening, AgentError>| {
        checked.unwrap_or_else(|failure| Listening {
            yes: true,
            why: format!("cannot check whether a process listens: {}", failure.text()),
        })
    });
    Json(finish_trace(path, &request, listening)).into_response()
}

/// Checks the hop between two nodes with a probe. Either of them can send it, unless its version is too old.
async fn probe_crossing(manager: &NetworkManager, path: &mut PacketPath) {
    let Some(crossing) = path.crossing.take() else {
        return;
    };
    if !path.arrives() {
        return;
    }
    let [from, to] = &crossing.nodes;
    for (node, peer) in [(from, to), (to, from)] {
        let request = ProbeRequest {
            peer: peer.clone(),
            network: crossing.network.clone(),
        };
        let outcome = match manager.context.nodes.by_id(node) {
            Some(node) if node.me => Some(manager.probe_now(&request).await),
            Some(node) => call_node(manager, &node, routes::NETWORK_PROBE, &request)
                .await
                .ok(),
            None => None,
        };
        match outcome {
            Some(ProbeOutcome::Answered) => return,
            Some(ProbeOutcome::Silent(why)) => return path.stop_at(crossing.hop, why),
            Some(ProbeOutcome::NotSent) | None => {}
        }
    }
    let note = "no probe could be sent between the nodes, so that hop rests on their configuration";
    path.notes.push(note.to_owned());
}

async fn probe(
    State(manager): State<Arc<NetworkManager>>,
    Json(request): Json<ProbeRequest>,
) -> Json<ProbeOutcome> {
    Json(manager.probe_now(&request).await)
}

async fn listeners(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let query: ListenerQuery = match read_or_forward(&manager.context, target, request).await {
        Ok(query) => query,
        Err(answer) => return answer,
    };
    answer(manager.find_listener(&query).await)
}

async fn prune(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let request: PruneNetworks = match read_or_forward(&manager.context, target, request).await {
        Ok(request) => request,
        Err(answer) => return answer,
    };
    answer(manager.prune_networks(request.dry_run).await)
}

impl NetworkManager {
    /// Removes what this node no longer needs: networks from its Engine, and kernel state of containers. The
    /// reconciler itself cleans up after networks that still exist.
    async fn prune_networks(&self, dry_run: bool) -> Result<CleanupReport, AgentError> {
        let engine = self.context.engine().map_err(AgentError::from)?;
        let objects = self.context.cache.networks();
        let state = self.state();
        let resolvers = container_resolvers(&dns_listen_addresses(&state));
        let firewalls = state.with_snapshot(|snapshot| compile_firewalls(snapshot, &resolvers));
        let of_stacks: BTreeSet<String> = self
            .context
            .cache
            .stacks()
            .values()
            .flat_map(|e| e.stack.project.networks.values().map(|n| n.name.clone()))
            .collect();
        let is_needed = |network: &LocalNetwork| {
            objects.networks.contains_key(&network.name) || of_stacks.contains(&network.name)
        };
        let holds_address = state
            .director
            .addresses
            .values()
            .any(|a| a.node == state.me);
        let is_configured = |c: &ReportedContainer| {
            let mut networks = c.attachments.keys();
            let service = (c.project.clone(), c.service.clone());
            holds_address
                || networks.any(|name| objects.networks.contains_key(name))
                || firewalls.contains_key(&service)
        };
        let scope = CleanupScope {
            wanted: &is_needed,
            served: &is_configured,
            host: !self.has_networks(),
            dry_run,
        };
        let report = sweep(Some(&engine), &scope).await;
        self.context.notify.planes();
        Ok(report?)
    }
}

async fn drops(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let request: FirewallLogRequest = match read_or_forward(&manager.context, target, request).await
    {
        Ok(request) => request,
        Err(answer) => return answer,
    };
    answer(manager.rule_hits(&request).await)
}

/// Streams the packets that firewalls drop on this node, until the client disconnects.
async fn follow(
    State(manager): State<Arc<NetworkManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let request: FirewallLogRequest = match read_or_forward(&manager.context, target, request).await
    {
        Ok(request) => request,
        Err(answer) => return answer,
    };
    let mut packets = manager.firewall_log.follow();
    let active_request = ActiveRequest::new(&manager.context.active_requests);
    stream_lines(|tell, mut cancelled| async move {
        drop(active_request);
        loop {
            let packet: DroppedPacket = tokio::select! {
                next = packets.recv() => match next {
                    Ok(packet) => packet,
                    // The client was too slow and misses some packets. The counters include them.
                    Err(tokio::sync::broadcast::error::RecvError::Lagged(_)) => continue,
                    Err(tokio::sync::broadcast::error::RecvError::Closed) => return,
                },
                _ = cancelled.wait_for(|c| *c) => return,
            };
            if manager.is_requested(&request.of, &packet.container) && tell.send(packet).is_err() {
                return;
            }
        }
    })
}

impl NetworkManager {
    /// Whether a request for these names includes a container of this node.
    fn is_requested(&self, names: &[String], container: &str) -> bool {
        let state = self.state();
        let mut containers = state.this_node().into_iter().flat_map(|n| &n.containers);
        let found = containers.find(|c| c.name == container);
        names.is_empty() || found.is_some_and(|c| is_selected(names, c))
    }
}
