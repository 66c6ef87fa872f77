//! The routes of snapshots, standby copies and backups.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query, Request, State};
use axum::response::Response;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use wharfie_api::data::{
    DataProgress, DataSetInfo, OfDataSet, OfSnapshot, RestoreRepository, SnapshotInfo,
    WhichDataSets,
};
use wharfie_api::routes::{self, OnNode};
use wharfie_core::data::lease;
use wharfie_core::data::{self, DATA_LEVEL, DataSet};

use super::{DataManager, Progress};
use crate::data_status;
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::{ActiveRequest, Serve, reply, stream_lines};
use crate::json::Json;

type Manager = State<Arc<DataManager>>;
type Outcome = Result<Vec<SnapshotInfo>, AgentError>;

/// The routes.
pub(crate) fn routes(manager: &Arc<DataManager>) -> Router {
    Router::new()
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
        .with_state(Arc::clone(manager))
}

impl DataManager {
    /// The set of a stack that has a volume or a path.
    fn find_set(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        let sets = self
            .context
            .cache
            .stack(stack)
            .into_iter()
            .flat_map(|entry| data::sets(&entry.stack));
        sets.into_iter()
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

/// The same on the node that a request names.
async fn stream_on<B: DeserializeOwned + Send + 'static, F>(
    State(manager): Manager,
    Query(node): Query<OnNode>,
    request: Request,
    work: impl FnOnce(Arc<DataManager>, B, Progress) -> F + Send + 'static,
) -> Response
where
    F: Future<Output = Outcome> + Send,
{
    match read_or_forward(&manager.context, node, request).await {
        Ok(body) => stream(manager, |manager, progress| work(manager, body, progress)),
        Err(answer) => answer,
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
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfDataSet, progress| async move {
            let set = manager.own_set(&stack, &of.volume)?;
            Ok(vec![manager.take_snapshot(&set, &progress).await?])
        },
    )
    .await
}

async fn restore_snapshot(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfSnapshot, progress| async move {
            let set = manager.own_set(&stack, &of.volume)?;
            manager
                .restore_snapshot(&set, &of.volume, &of.id, &progress)
                .await
        },
    )
    .await
}

async fn remove_snapshot(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfSnapshot, _| async move {
            Ok(vec![
                manager.remove_snapshot(&stack, &of.volume, &of.id).await?,
            ])
        },
    )
    .await
}

async fn promote(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfDataSet, progress| async move {
            let set = manager.find_set(&stack, &of.volume)?;
            manager.promote(&set, &progress).await.map(|()| Vec::new())
        },
    )
    .await
}

async fn back_up(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfDataSet, progress| async move {
            let set = manager.own_set(&stack, &of.volume)?;
            Ok(vec![manager.back_up(&set, &progress).await?])
        },
    )
    .await
}

async fn list_backups(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfDataSet, _| async move {
            manager
                .backups(&manager.find_set(&stack, &of.volume)?, &of.volume)
                .await
        },
    )
    .await
}

async fn restore_backup(
    manager: Manager,
    Path(stack): Path<String>,
    node: Query<OnNode>,
    request: Request,
) -> Response {
    stream_on(
        manager,
        node,
        request,
        |manager, of: OfSnapshot, progress| async move {
            let set = manager.own_set(&stack, &of.volume)?;
            manager
                .restore_backup(&set, &of.volume, &of.id, &progress)
                .await
        },
    )
    .await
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
