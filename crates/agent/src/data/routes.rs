//! The routes of snapshots, standby copies and backups.

use std::sync::Arc;

use axum::extract::{FromRequest, Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::{RequestExt, Router};
use serde::de::DeserializeOwned;
use wharfie_api::data::{
    DataProgress, DataSetInfo, OfDataSet, OfSnapshot, RestoreRepository, SnapshotInfo,
    WhichDataSets,
};
use wharfie_api::routes::{self, OnNode};
use wharfie_core::data::lease;
use wharfie_core::data::retention::Cause;
use wharfie_core::data::{self, DATA_LEVEL, DataSet};
use wharfie_spawn::join_all;

use super::{DataManager, Progress};
use crate::data_status;
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::{ActiveRequest, Routes, reply, stream_lines};
use crate::json::Json;

type Manager = State<Arc<DataManager>>;
type Outcome = Result<Vec<SnapshotInfo>, AgentError>;

/// The routes.
pub(crate) fn routes(manager: &Arc<DataManager>) -> Router {
    Routes::new(manager)
        .serve(routes::DATA_SET_LS, list_sets)
        .serve(routes::SNAPSHOT_LS, list_snapshots)
        .serve(routes::SNAPSHOT_LS_OWN, async |State(manager): Manager| {
            reply(manager.own_snapshots().await)
        })
        .serve(routes::SNAPSHOT_CREATE, take_snapshot)
        .serve(routes::SNAPSHOT_RESTORE, restore_snapshot)
        .serve(routes::SNAPSHOT_RM, remove_snapshot)
        .serve(routes::VOLUME_PROMOTE, promote)
        .serve(routes::VOLUME_BACKUP, back_up)
        .serve(routes::VOLUME_BACKUP_LS, list_backups)
        .serve(routes::VOLUME_BACKUP_RESTORE, restore_backup)
        .serve(routes::RESTORE_REPOSITORY, restore_repository)
        .serve(routes::DATA_VOTE, vote)
        .into_router()
}

impl DataManager {
    /// The set of a stack that has a volume or a path.
    fn find_set(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        data::sets(&self.context.cache.desired(stack))
            .into_iter()
            .find(|set| set.members.contains(volume))
            .ok_or_else(|| {
                AgentError::failed(format!("no service of stack {stack} uses {volume}"))
                    .help("`wharfie volume ls` lists the volumes")
            })
    }

    /// Fails unless the data of a set is on this node.
    pub(super) fn check_is_here(&self, set: &DataSet) -> Result<(), AgentError> {
        match data_status::holder(&self.context, set)
            .filter(|node| *node != self.context.nodes.id())
        {
            Some(node) => Err(AgentError::failed(format!(
                "{} is on node {}, not on {}",
                set.name(),
                self.context.name_of(&node),
                self.context.nodes.me().name
            ))),
            None => Ok(()),
        }
    }

    fn own_set(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        let set = self.find_set(stack, volume)?;
        self.check_is_here(&set).map(|()| set)
    }
}

/// Answers with the progress of some work. It goes on if the client disconnects.
fn stream<F>(
    manager: Arc<DataManager>,
    work: impl FnOnce(Arc<DataManager>, Progress) -> F + Send + 'static,
) -> Response
where
    F: Future<Output = Outcome> + Send,
{
    let active_request = ActiveRequest::new(&manager.context.active_requests);
    stream_lines(|sender, _| async move {
        let progress = Progress(Some(sender));
        progress.send(match work(manager, progress.clone()).await {
            Ok(snapshots) => DataProgress::Done { snapshots },
            Err(failure) => DataProgress::Failed {
                fault: failure.into(),
            },
        });
        drop(active_request);
    })
}

/// A request about a stack, for this node. One for another node is forwarded instead.
struct StackRequest<B> {
    manager: Arc<DataManager>,
    stack: String,
    body: B,
}

impl<B: DeserializeOwned + Send> FromRequest<Arc<DataManager>> for StackRequest<B> {
    type Rejection = Response;

    async fn from_request(
        mut request: Request,
        manager: &Arc<DataManager>,
    ) -> Result<Self, Response> {
        let Path(stack) = request
            .extract_parts()
            .await
            .map_err(IntoResponse::into_response)?;
        let Query::<OnNode>(node) = request
            .extract_parts()
            .await
            .map_err(IntoResponse::into_response)?;
        Ok(Self {
            body: read_or_forward(&manager.context, node, request).await?,
            manager: Arc::clone(manager),
            stack,
        })
    }
}

async fn list_sets(
    State(manager): Manager,
    Query(which): Query<WhichDataSets>,
) -> Json<Vec<DataSetInfo>> {
    Json(
        data_status::all(&manager.context, which.all)
            .into_iter()
            .map(|status| status.info)
            .collect(),
    )
}

/// The snapshots of the nodes that answer.
async fn list_snapshots(State(manager): Manager) -> Response {
    let nodes = &manager.context.nodes;
    let mut others = nodes.remaining();
    others.retain(|node| {
        !node.me
            && node.may_answer()
            && nodes.report_of(node).is_some_and(|r| r.level >= DATA_LEVEL)
    });
    let answers = join_all(
        others
            .iter()
            .map(|node| nodes.ask(node, routes::SNAPSHOT_LS_OWN, &())),
    )
    .await;
    let lists: Result<Vec<Vec<SnapshotInfo>>, _> = answers
        .into_iter()
        .chain([manager.own_snapshots().await])
        .collect();
    reply(lists.map(|lists| {
        let mut all = lists.concat();
        all.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.taken));
        all
    }))
}

async fn take_snapshot(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfDataSet>,
) -> Response {
    stream(manager, async move |manager, progress| {
        let set = manager.own_set(&stack, &body.volume)?;
        let cause = if body.is_for_update {
            Cause::Update
        } else {
            Cause::Manual
        };
        Ok(vec![manager.take_snapshot(&set, cause, &progress).await?])
    })
}

async fn restore_snapshot(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfSnapshot>,
) -> Response {
    stream(manager, async move |manager, progress| {
        let set = manager.own_set(&stack, &body.volume)?;
        manager
            .restore_snapshot(&set, &body.volume, &body.id, &progress)
            .await
    })
}

async fn remove_snapshot(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfSnapshot>,
) -> Response {
    stream(manager, async move |manager, _| {
        let removed = manager.remove_snapshot(&stack, &body.volume, &body.id);
        Ok(vec![removed.await?])
    })
}

async fn promote(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfDataSet>,
) -> Response {
    stream(manager, async move |manager, progress| {
        let set = manager.find_set(&stack, &body.volume)?;
        manager.promote(&set, &progress).await.map(|()| Vec::new())
    })
}

async fn back_up(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfDataSet>,
) -> Response {
    stream(manager, async move |manager, progress| {
        let set = manager.own_set(&stack, &body.volume)?;
        Ok(vec![manager.back_up(&set, &progress).await?])
    })
}

async fn list_backups(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfDataSet>,
) -> Response {
    stream(manager, async move |manager, _| {
        let set = manager.find_set(&stack, &body.volume)?;
        manager.backups(&set, &body.volume).await
    })
}

async fn restore_backup(
    StackRequest {
        manager,
        stack,
        body,
    }: StackRequest<OfSnapshot>,
) -> Response {
    stream(manager, async move |manager, progress| {
        let set = manager.own_set(&stack, &body.volume)?;
        manager
            .restore_backup(&set, &body.volume, &body.id, &progress)
            .await
    })
}

async fn restore_repository(
    State(manager): Manager,
    Json(request): Json<RestoreRepository>,
) -> Response {
    stream(manager, |manager, progress| async move {
        manager.restore_repository(request, &progress).await
    })
}

async fn vote(State(manager): Manager, Json(request): Json<lease::Request>) -> Response {
    reply(manager.vote(&request).await)
}
