//! The routes of snapshots, standby copies and backups.

use std::sync::Arc;

use axum::extract::{FromRequest, Path, Query, Request, State};
use axum::response::{IntoResponse, Response};
use axum::{RequestExt, Router};
use serde::de::DeserializeOwned;
use wharfie_api::data::{
    DataProgress, DataSetInfo, OfDataSet, OfSnapshot, RestorePart, RestoreRepository, SetUpBackups,
    SnapshotInfo, WhichDataSets,
};
use wharfie_api::routes::{self, OnNode};
use wharfie_core::data::lease;
use wharfie_core::data::retention::Cause;
use wharfie_core::data::{self, DataSet};

use super::backup::{Occasion, RepositoryCheck, Turn};
use super::{DataManager, Progress};
use crate::data_status;
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::{ActiveRequest, Routes, reply, stream_lines};
use crate::json::Json;
use crate::kinds::STACK;

type Manager = State<Arc<DataManager>>;
type Outcome = Result<Vec<SnapshotInfo>, AgentError>;

/// The routes.
pub(crate) fn routes(manager: &Arc<DataManager>) -> Router {
    Routes::new(manager)
        .serve(routes::DATA_SET_LS, list_sets)
        .serve(routes::SNAPSHOT_LS, async |State(manager): Manager| {
            reply(manager.all_snapshots().await)
        })
        .serve(routes::SNAPSHOT_LS_OWN, async |State(manager): Manager| {
            reply(manager.own_snapshots().await)
        })
        .serve(routes::SNAPSHOT_CREATE, take_snapshot)
        .serve(routes::SNAPSHOT_RESTORE, restore_snapshot)
        .serve(routes::SNAPSHOT_RM, remove_snapshot)
        .serve(routes::VOLUME_PROMOTE, promote)
        .serve(routes::VOLUME_ACCEPT, accept)
        .serve(
            routes::VOLUME_BACKUP,
            async |request: StackRequest<OfDataSet>| back_up(request, Occasion::Command),
        )
        .serve(
            routes::VOLUME_BACKUP_TAKE_OVER,
            async |request: StackRequest<OfDataSet>| back_up(request, Occasion::TakeOver),
        )
        .serve(routes::VOLUME_VERIFY, verify)
        .serve(routes::VOLUME_RESTORE_PART, restore_part)
        .serve(routes::BACKUP_SETUP, set_up_backups)
        .serve(routes::REPOSITORY_LS, list_repository)
        .serve(
            routes::REPOSITORY_TURN,
            async |State(manager): Manager, Json(turn): Json<Turn>| Json(manager.grant_turn(turn)),
        )
        .serve(routes::REPOSITORY_CHECK, check_repository)
        .serve(routes::VOLUME_BACKUP_LS, list_backups)
        .serve(routes::VOLUME_BACKUP_RESTORE, restore_backup)
        .serve(routes::RESTORE_REPOSITORY, restore_repository)
        .serve(routes::DATA_VOTE, vote)
        .into_router()
}

impl DataManager {
    /// The set of a stack that has a volume or a path.
    fn find_set(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        let desired = self.context.cache.desired(stack);
        data::sets(&desired)
            .into_iter()
            .find(|set| set.members.contains(volume))
            .or_else(|| DataSet::of_anonymous(&desired, volume))
            .ok_or_else(|| {
                AgentError::failed(format!("no service of stack {stack} uses {volume}"))
                    .help("`wharfie volume ls` lists the volumes")
            })
    }

    /// The set with a volume or a path, also if its stack is down or no longer uses it.
    async fn find_set_or_last(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        let missing = match self.find_set(stack, volume) {
            Ok(set) => return Ok(set),
            Err(missing) => missing,
        };
        let last = self.stacks.before_down(stack).await?;
        let mut sets = last.iter().flat_map(data::sets);
        if let Some(set) = sets.find(|set| set.members.contains(volume)) {
            return Ok(set);
        }
        let mut former = self.former_sets(&self.all_snapshots().await?).into_iter();
        former
            .find(|set| set.stack == stack && set.members.contains(volume))
            .ok_or(missing)
    }

    async fn restorable_set(&self, stack: &str, volume: &String) -> Result<DataSet, AgentError> {
        let set = self.find_set_or_last(stack, volume).await?;
        self.check_is_here(&set).map(|()| set)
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

async fn list_sets(State(manager): Manager, Query(which): Query<WhichDataSets>) -> Response {
    let context = &manager.context;
    let all = data_status::all(context, which.all).into_iter();
    let mut all: Vec<DataSetInfo> = all.map(|status| status.info).collect();
    let deleted = if which.down {
        context.replica.deleted_keys()
    } else {
        Vec::new()
    };
    for key in deleted.iter().filter(|key| key.kind == STACK.name) {
        match manager.stacks.before_down(&key.name).await {
            Ok(last) => all.extend(
                last.iter()
                    .flat_map(|stack| data_status::of_down(context, stack)),
            ),
            Err(failure) => return reply(Err::<(), _>(failure)),
        }
    }
    if which.down {
        let mut former = manager.describe_former_sets().await;
        let is_listed = |stack: &String, member: &String| {
            all.iter()
                .any(|set| set.stack == *stack && set.members.contains(member))
        };
        former.retain(|set| {
            !set.members
                .iter()
                .all(|member| is_listed(&set.stack, member))
        });
        all.extend(former);
    }
    Json(all).into_response()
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
        let snapshot = manager.take_snapshot(&set, cause, &progress).await?;
        if body.is_for_update {
            manager.await_update(&set, &snapshot.id).await?;
        }
        Ok(vec![snapshot])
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
        let set = manager.restorable_set(&stack, &body.volume).await?;
        let restore = manager.restore_snapshot(&set, &body.volume, &body.id, &progress);
        manager.restore_and_resume(&set, Box::pin(restore)).await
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
        let copied = manager.copied_sets();
        let set = match copied
            .iter()
            .find(|set| set.stack == stack && DataSet::overlaps(&set.members, &body.volume))
        {
            Some(set) => set.clone(),
            None => manager.find_set(&stack, &body.volume)?,
        };
        manager.promote(&set, &progress).await.map(|()| Vec::new())
    })
}

async fn accept(request: StackRequest<OfDataSet>) -> Response {
    stream(request.manager, async move |manager, progress| {
        let set = manager.own_set(&request.stack, &request.body.volume)?;
        manager.accept(&set, &progress).await.map(|()| Vec::new())
    })
}

fn back_up(request: StackRequest<OfDataSet>, occasion: Occasion) -> Response {
    stream(request.manager, async move |manager, progress| {
        let set = manager.own_set(&request.stack, &request.body.volume)?;
        Ok(Vec::from_iter(
            manager.back_up(&set, occasion, &progress).await?,
        ))
    })
}

async fn verify(request: StackRequest<OfSnapshot>) -> Response {
    stream(request.manager, async move |manager, progress| {
        let set = manager.own_set(&request.stack, &request.body.volume)?;
        Ok(vec![
            manager
                .verify_backup(&set, &request.body.id, &progress)
                .await?,
        ])
    })
}

async fn restore_part(request: StackRequest<RestorePart>) -> Response {
    stream(request.manager, async move |manager, progress| {
        let set = manager
            .restorable_set(&request.stack, &request.body.volume)
            .await?;
        let restore = manager.restore_part(&set, &request.body, &progress);
        if request.body.to.is_some() {
            return restore.await;
        }
        manager.restore_and_resume(&set, Box::pin(restore)).await
    })
}

async fn set_up_backups(
    State(manager): Manager,
    Path(stack): Path<String>,
    Json(request): Json<SetUpBackups>,
) -> Response {
    // It goes on if the client disconnects.
    let done = wharfie_spawn::spawn(async move { manager.set_up_backups(&stack, request).await });
    reply(
        done.await
            .unwrap_or_else(|e| Err(AgentError::internal(e.to_string()))),
    )
}

async fn check_repository(State(manager): Manager, Json(check): Json<RepositoryCheck>) -> Response {
    reply(manager.check_repository(&check).await)
}

async fn list_repository(
    State(manager): Manager,
    Json(request): Json<RestoreRepository>,
) -> Response {
    stream(manager, |manager, _| async move {
        manager.list_repository(&request).await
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
        let set = manager.find_set_or_last(&stack, &body.volume).await?;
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
        let set = manager.restorable_set(&stack, &body.volume).await?;
        let restore = manager.restore_backup(&set, &body.volume, &body.id, &progress);
        manager.restore_and_resume(&set, Box::pin(restore)).await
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
