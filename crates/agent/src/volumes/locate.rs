//! The node on which `wharfie run` finds the local data and the small networks of a service.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;
use wharfie_api::DataOf;
use wharfie_compose::model::Project;
use wharfie_core::model::desired::Definition;
use wharfie_core::model::small_networks;
use wharfie_core::stack::schedule::LocalData;
use wharfie_core::{NodeId, Stack};

use super::VolumeManager;
use crate::context::Context;
use crate::error::AgentError;
use crate::handler::reply;
use crate::json::Json;
use crate::volume_ties::tied_to;

/// `POST /v1/stacks/{name}/data`.
pub(super) async fn locate(
    State(manager): State<Arc<VolumeManager>>,
    Query(DataOf { service }): Query<DataOf>,
    Json(definition): Json<Definition>,
) -> Response {
    reply(find_node(&manager.stacks.context, definition.into(), service).await)
}

/// The node of the tasks with which a service shares a local network, and that network.
fn place_of_network(
    context: &Context,
    project: &Project,
    service: &str,
) -> Option<(NodeId, String)> {
    let entry = context.cache.stack(&project.name)?;
    let deployed = &entry.stack.project;
    let own = Vec::from_iter(small_networks::of_service(
        deployed,
        project.any_service(service)?,
    ));
    entry.assignments.iter().find_map(|(other, assignment)| {
        let mut networks = small_networks::of_service(deployed, deployed.any_service(other)?);
        let shared = networks.find(|name| own.contains(name))?;
        Some((
            assignment.tasks.values().next()?.clone(),
            format!("network {shared}"),
        ))
    })
}

async fn find_node(
    context: &Context,
    project: Project,
    service: String,
) -> Result<Option<NodeId>, AgentError> {
    let data = project
        .any_service(&service)
        .map(|s| LocalData::of(&project, s));
    let data = data.unwrap_or_default();
    let home = context
        .cache
        .stack(&project.name)
        .map(|e| e.stack.home.clone());
    let network = place_of_network(context, &project, &service);
    let mut snapshot = context.snapshot();
    context.refresh_volumes(&mut snapshot, &project).await;
    let stack = Stack {
        project,
        active: [service.clone()].into(),
        scale: [(service.clone(), 1)].into(),
        ..Stack::default()
    };
    let mut found = context.find_volumes(&snapshot, &stack).await?;
    let volumes = data.volumes.iter().filter_map(|(name, _)| {
        let node = tied_to(context, name).or_else(|| found.remove(name))?;
        Some((node, format!("volume {name}")))
    });
    let path = home
        .zip(data.host_path)
        .filter(|(home, _)| !home.is_empty());
    let places: Vec<(NodeId, String)> = volumes.chain(path).chain(network).collect();
    let Some((id, what)) = places.first() else {
        return Ok(None);
    };
    if let Some((other, which)) = places.iter().find(|(other, _)| other != id) {
        let first = context.name_of(id);
        let second = context.name_of(other);
        return Err(AgentError::failed(format!(
            "{service} needs {what} on {first}, and {which} on {second}"
        ))
        .help("`wharfie volume move` brings them to one node"));
    }
    match context.nodes.by_id(id) {
        Some(node) if node.me || node.may_answer() => Ok(Some(node.id)),
        Some(node) => Err(AgentError::node_unreachable(format!(
            "{service} needs {what}, and {}",
            node.unreachable_reason()
        ))),
        None => Err(AgentError::failed(format!(
            "{service} needs {what}, which is on a node that is no longer a member"
        ))
        .help("`wharfie volume rm --force VOLUME` gives a volume up")),
    }
}
