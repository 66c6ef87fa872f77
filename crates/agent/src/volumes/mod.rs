//! Local volumes: which node has each of them, and how they move to another node.
//!
//! A replicated object, the *tie* of the volume, says which node has it. The last step of a move changes the
//! tie. The source node writes it. Before that, a crash of any node leaves the volume and its tasks where
//! they were. After that, they belong to the target, even if some nodes learn of it later. [`source`] is the
//! part of the node that sends the volume, and [`target`] the part of the node that receives it.

mod anonymous;
mod commit;
mod images;
mod locate;
mod passes;
mod plan;
mod protocol;
mod source;
mod switchover;
mod target;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::{info, warn};
use wharfie_api::routes::{self, OnNode};
use wharfie_api::{MoveVolumes, Moving, RemoveVolume, TiedVolume};
use wharfie_core::model::condition::Condition;
use wharfie_core::model::protection::is_tie_of_path;
use wharfie_core::model::protection::{is_path, tie_name};
use wharfie_core::stack::volumes::{GIVEN_UP, TaskName};
use wharfie_spawn::spawn;

use crate::context::with_replica;
use crate::data::{DataManager, tasks};
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::Routes;
use crate::handler::{ActiveRequest, error_response, reply, stream_lines};
use crate::json::Json;
use crate::kinds::VolumePlace;
use crate::nodes::{ConnectionHandler, Nodes};
use crate::stacks::StackManager;
use crate::volume_ties::{tie, tied_to, untie};

/// Name of the service through which a node receives volumes.
const VOLUME_SERVICE: &str = "volume";
/// Prefix of the local keys of moves that this node has begun as the source. The values are [`Stopped`].
const OUTGOING_PREFIX: &str = "volume-out/";
/// Prefix of the local keys of volumes that this node receives. The values are [`INCOMPLETE`] or
/// [`COMPLETE`].
const INCOMING_PREFIX: &str = "volume-in/";
/// The content is incomplete. The volume can be removed.
const INCOMPLETE: &[u8] = b"part";
/// The content is complete. The source decides whether the volume is used.
const COMPLETE: &[u8] = b"whole";

/// The containers that a move stopped. They must start again if the move fails.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Stopped {
    /// Names of the volumes.
    volumes: Vec<String>,
    /// Ids of the containers.
    containers: Vec<String>,
    /// The tasks that move with their anonymous volumes.
    #[serde(default)]
    tasks: Vec<TaskName>,
}

/// The moves of volumes from and to this node.
pub(crate) struct VolumeManager {
    stacks: Arc<StackManager>,
    data: Arc<DataManager>,
    locked: Mutex<BTreeSet<String>>,
}

impl VolumeManager {
    pub(crate) fn new(stacks: Arc<StackManager>, data: Arc<DataManager>) -> Arc<Self> {
        Arc::new(Self {
            stacks,
            data,
            locked: Mutex::default(),
        })
    }

    /// Locks a volume for one move or removal.
    fn lock_volume(self: &Arc<Self>, name: &str) -> Result<VolumeLock, AgentError> {
        let mut locked = self.locked.lock();
        if locked.insert(name.to_owned()) {
            return Ok(VolumeLock(Arc::clone(self), name.to_owned()));
        }
        Err(AgentError::failed(format!(
            "volume {name} is already being moved to or from node {}",
            self.stacks.context.nodes.me().name
        )))
    }

    /// Saves the progress of a move, or deletes it.
    async fn save_progress(&self, key: String, value: Option<Vec<u8>>) -> Result<(), AgentError> {
        with_replica(&self.stacks.context.replica, move |r| {
            r.store().set_local(&key, value.as_deref())
        })
        .await
    }
}

/// The lock of a volume.
struct VolumeLock(Arc<VolumeManager>, String);

impl Drop for VolumeLock {
    fn drop(&mut self) {
        self.0.locked.lock().remove(&self.1);
    }
}

/// Offers the service that receives volumes, and cleans up after moves that the previous agent did not
/// finish.
pub(crate) fn offer(nodes: &Nodes, volumes: &Arc<VolumeManager>) {
    spawn(recover(Arc::clone(volumes)));
    let volumes = Arc::clone(volumes);
    nodes.offer(VOLUME_SERVICE, move || {
        let volumes = Arc::clone(&volumes);
        let serving: ConnectionHandler =
            Box::new(|peer| Box::pin(target::receive_volume(volumes, peer)));
        Box::pin(async { Ok(serving) })
    });
}

/// Moves data off this node by itself: sets with standby copies, and tasks with anonymous volumes.
pub(crate) async fn follow_drains(
    manager: Arc<VolumeManager>,
    failures: watch::Sender<Vec<Condition>>,
) {
    tokio::join!(
        switchover::follow_drains(&manager),
        anonymous::hand_over(&manager, failures)
    );
}

/// Starts the containers that interrupted moves have stopped, and removes incomplete volumes.
async fn recover(volumes: Arc<VolumeManager>) {
    let stacks = &volumes.stacks;
    let context = &volumes.stacks.context;
    let interrupted = with_replica(&context.replica, |r| {
        let outgoing = r.store().locals(OUTGOING_PREFIX)?;
        let incoming = r.store().locals(INCOMING_PREFIX)?;
        Ok((outgoing, incoming))
    });
    let (outgoing, incoming) = match interrupted.await {
        Ok(interrupted) => interrupted,
        Err(e) => return warn!("{}", e.text()),
    };
    if outgoing.is_empty() && incoming.is_empty() {
        return;
    }
    let mut engine = context.engine.subscribe();
    let is_connected = |e: &Option<Result<_, _>>| matches!(e, Some(Ok(_)));
    let Ok(found) = engine.wait_for(is_connected).await.map(|e| e.clone()) else {
        return;
    };
    let Some(Ok(engine)) = found else { return };
    for (key, bytes) in outgoing {
        let stopped: Stopped = serde_json::from_slice(&bytes).unwrap_or_default();
        info!(volumes = ?stopped.volumes, "a move was interrupted: its containers start again");
        source::restart_containers(stacks, &engine, &stopped).await;
        if let Err(e) = volumes
            .save_progress(format!("{OUTGOING_PREFIX}{key}"), None)
            .await
        {
            warn!("{}", e.text());
        }
    }
    for (name, progress) in incoming {
        let Ok(_lock) = volumes.lock_volume(&name) else {
            continue;
        };
        if let Err(e) = target::clean_up(&volumes, &engine, &name, &progress).await {
            warn!(volume = name, "{}", e.text());
        }
    }
}

/// The routes.
pub(crate) fn routes(manager: &Arc<VolumeManager>) -> Router {
    Routes::new(manager)
        .serve(routes::VOLUME_LS, list)
        .serve(routes::VOLUME_MOVE, move_volumes)
        .serve(routes::VOLUME_MOVE_PLAN, plan_move)
        .serve(routes::VOLUME_RM, remove)
        .serve(routes::STACK_DATA, locate::locate)
        .serve(routes::VOLUME_FORGET, forget)
        .into_router()
}

/// Lists the local volumes that are tied to a node.
async fn list(State(manager): State<Arc<VolumeManager>>) -> Json<Vec<TiedVolume>> {
    let known = manager.stacks.context.cache.volumes();
    let tied = known
        .iter()
        .filter(|(name, place)| place.node != GIVEN_UP && !is_tie_of_path(name));
    let each = tied.map(|(name, place)| TiedVolume {
        name: name.clone(),
        node: place.node.clone(),
        stack: place.stack.clone(),
    });
    Json(each.collect())
}

/// Moves volumes from this node to another one. The answer has one [`Moving`] per line. If the client
/// disconnects before the content has arrived, the move is cancelled.
async fn move_volumes(
    State(manager): State<Arc<VolumeManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let body: MoveVolumes = match read_or_forward(&manager.stacks.context, target, request).await {
        Ok(body) => body,
        Err(answer) => return answer,
    };
    let active_request = ActiveRequest::new(&manager.stacks.context.active_requests);
    stream_lines(|progress, cancelled| async move {
        let last = match source::move_volumes(&manager, &body, &progress, cancelled).await {
            Ok(()) => Moving::Done,
            Err(failure) => Moving::Failed {
                fault: failure.into(),
            },
        };
        // The client may have disconnected.
        let _ = progress.send(last);
        drop(active_request);
    })
}

async fn plan_move(
    State(manager): State<Arc<VolumeManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    match read_or_forward(&manager.stacks.context, target, request).await {
        Ok(body) => reply(source::plan_move(&manager, &body).await),
        Err(answer) => answer,
    }
}

/// Removes a volume that no container uses, and deletes its tie.
async fn remove(
    State(manager): State<Arc<VolumeManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let volume: RemoveVolume = match read_or_forward(&manager.stacks.context, target, request).await
    {
        Ok(volume) => volume,
        Err(answer) => return answer,
    };
    let context = &manager.stacks.context;
    let work = async {
        let _lock = manager.lock_volume(&volume.name)?;
        let engine = context.engine().map_err(AgentError::from)?;
        let users = engine.volume_users(&volume.name).await?;
        if let Some(user) = users.first() {
            return Err(AgentError::failed(format!(
                "container {} uses volume {}",
                user.name, volume.name
            ))
            .help("run `wharfie down` or remove the container first"));
        }
        let is_tied = tied_to(context, &volume.name) == Some(context.nodes.id());
        let terms = context.cache.all_terms();
        let is_primary = terms
            .with("", &volume.name)
            .any(|term| term.node == context.nodes.id());
        if !(engine.remove_volume(&volume.name).await? || is_primary) {
            return Err(AgentError::failed(format!(
                "there is no volume {} on node {}",
                volume.name,
                context.nodes.me().name
            )));
        }
        context
            .forget_owners(None, |v| v.name == volume.name)
            .await?;
        let given_up_on = context.given_up_on(&volume.name);
        if is_tied || given_up_on == Some(context.nodes.id()) {
            untie(context, vec![volume.name], "volume rm").await?;
        } else if is_primary {
            // An external volume may have no tie, whose deletion would end its copies.
            let ended = tie(context, vec![(volume.name, None)], "volume rm").await?;
            context.nodes.send_records(ended);
        }
        Ok(())
    };
    answer(work.await)
}

/// Gives up a volume whose node will not come back, so that its tasks start on another one.
async fn forget(
    State(manager): State<Arc<VolumeManager>>,
    Json(volume): Json<RemoveVolume>,
) -> Response {
    let context = &manager.stacks.context;
    // External volumes have no tie.
    let ties = context.cache.volumes();
    let tied = ties
        .iter()
        .find(|(name, place)| **name == tie_name(&place.stack, &volume.name));
    if let Some((_, place)) = tied
        && is_path(&volume.name)
        && context.cache.stack(&place.stack).is_some()
        && let Some(node) = context
            .nodes
            .remaining()
            .iter()
            .find(|node| node.id == place.node && (node.me || node.may_answer()))
    {
        let failure = AgentError::failed(format!(
            "stack {} has {} on node {}, which is up",
            place.stack, volume.name, node.name
        ));
        return error_response(
            StatusCode::CONFLICT,
            failure.help("run `wharfie down` first"),
        );
    }
    let given_up_on =
        tied.map(|(_, place)| place.given_up_on.as_ref().unwrap_or(&place.node).clone());
    let tied = tied.map(|(_, place)| place.stack.clone());
    let user = || tasks::stacks_using(context, std::slice::from_ref(&volume.name)).pop();
    let Some(stack) = tied.or_else(user) else {
        let failure =
            AgentError::failed(format!("no node is known to have volume {}", volume.name));
        return error_response(StatusCode::NOT_FOUND, failure);
    };
    let node = GIVEN_UP.to_owned();
    let written = tie(
        context,
        vec![(
            tie_name(&stack, &volume.name),
            Some(VolumePlace {
                node,
                stack,
                given_up_on,
            }),
        )],
        "volume rm",
    )
    .await;
    context.notify.repair_stacks();
    answer(written.map(|records| context.nodes.send_records(records)))
}

fn answer(done: Result<(), AgentError>) -> Response {
    match done {
        Ok(()) => Json(()).into_response(),
        Err(failure) => error_response(StatusCode::CONFLICT, failure),
    }
}
