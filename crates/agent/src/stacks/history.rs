//! Earlier versions of stacks: what `history` lists and `undo` restores.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use wharfie_api::git::CommitInfo;
use wharfie_api::{Fault, OfVersion, Version, What};
use wharfie_cluster::Record;
use wharfie_compose::model::Project;
use wharfie_core::bundles;
use wharfie_core::model::desired::Definition;
use wharfie_core::model::desired::changes;
use wharfie_core::model::names;
use wharfie_core::updates::is_partly_updated;
use wharfie_core::{Intent, Stack};

use super::StackManager;
use crate::context::with_replica;
use crate::error::AgentError;
use crate::handler::error_response;
use crate::json::Json;
use crate::kinds::STACK;

/// Note in the history for a version that was restored because a rollout had failed.
pub(super) const ROLLBACK: &str = "rollback";
/// Note for a version in which an `up` has only updated a `before-rollout` job and its dependencies.
pub(super) const BEFORE_ROLLOUT: &str = "before-rollout";
/// Notes for versions that have the same state as the one before them, in another form.
pub(super) const ENCRYPT: &str = "encrypt";
pub(super) const ROTATE_KEYS: &str = "rotate-keys";
pub(crate) const IDENTIFY_IMAGES: &str = "identify-images";

/// `GET /v1/stacks/{name}/history`.
pub(super) async fn history(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
) -> Response {
    match manager.history(&name).await {
        Ok(versions) => Json::<Vec<Version>>(versions).into_response(),
        Err(failure) => error_response(StatusCode::INTERNAL_SERVER_ERROR, failure),
    }
}

/// `GET /v1/stacks/{name}/definition`.
pub(super) async fn definition(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
    Query(OfVersion { version }): Query<OfVersion>,
) -> Response {
    let missing = |failure| error_response(StatusCode::NOT_FOUND, failure);
    if version.is_none() {
        return match manager.context.cache.stack(&name) {
            Some(entry) => Json(&*entry.stack).into_response(),
            None => missing(AgentError::failed(format!("there is no stack {name}"))),
        };
    }
    match manager.version(&name, version).await {
        Ok(stack) => Json(stack).into_response(),
        Err(fault) => missing(fault.into()),
    }
}

impl StackManager {
    /// The intent of a request. An `undo` becomes an [`Intent::Restore`] of the version that it selects.
    pub(crate) async fn intent(&self, name: &str, what: What) -> Result<Intent, Fault> {
        Ok(match what {
            What::Intent(mut intent) => {
                // Only `up` sends the project's files.
                if let Intent::Down {
                    project: Some(sent),
                    ..
                }
                | Intent::Start {
                    project: Some(sent),
                    ..
                } = &mut *intent
                {
                    let mut project = Project::from(std::mem::take(&mut **sent));
                    bundles::inherit(&mut project, &self.context.cache.desired(name).project);
                    **sent = Definition::from(&project);
                }
                *intent
            }
            What::Undo { to } => Intent::Restore {
                stack: Box::new(self.version(name, to).await?),
            },
        })
    }

    /// The desired state of a version; by default of the last good one before the current one.
    async fn version(&self, name: &str, revision: Option<String>) -> Result<Stack, Fault> {
        let usage = |text: String| {
            Fault::from(AgentError::invalid(text).help(format!(
                "`wharfie history {name}` lists the revisions that are kept"
            )))
        };
        let history = self.versions(name).await.map_err(Fault::from)?;
        if history.is_empty() {
            let missing = AgentError::invalid(format!("there is no stack {name}"));
            return Err(missing.help("`wharfie ls` lists the stacks").into());
        }
        let version = match &revision {
            Some(revision) => history.into_iter().find(|(v, _)| v.id() == *revision),
            None => last_good(history),
        };
        match version {
            Some((_, Some(stack))) => Ok(stack),
            Some((version, None)) => Err(usage(format!(
                "in revision {} stack {name} was taken down: run `wharfie down` to return to that state",
                version.id()
            ))),
            None => Err(usage(match revision {
                Some(revision) => format!("stack {name} has no revision {revision}"),
                None => format!("stack {name} has no earlier revision"),
            })),
        }
    }

    /// The last version of a stack that is down, while the history has it.
    pub(crate) async fn before_down(&self, name: &str) -> Result<Option<Stack>, AgentError> {
        if self.context.cache.stack(name).is_some() {
            return Ok(None);
        }
        let mut versions = self.versions(name).await?.into_iter();
        Ok(versions.find_map(|(version, stack)| if version.lost { None } else { stack }))
    }

    /// The versions that were deployed, the latest first, back to the last automatic update. That has its own way back.
    pub(super) async fn releases(&self, name: &str) -> Result<Vec<Stack>, AgentError> {
        let mut releases = Vec::new();
        for (version, stack) in self.versions(name).await? {
            let note = version.record.note.as_str();
            // A step towards the next release counts as a part of that, unless it is the current version.
            if version.lost || note == BEFORE_ROLLOUT && !releases.is_empty() {
                continue;
            }
            let Some(stack) = stack else { break };
            releases.push(stack);
            if note == "update" {
                break;
            }
        }
        Ok(releases)
    }

    /// The versions of a stack, the latest first.
    async fn versions(
        &self,
        name: &str,
    ) -> Result<Vec<(wharfie_cluster::Version, Option<Stack>)>, AgentError> {
        let of = name.to_owned();
        let history =
            with_replica(&self.context.replica, move |r| r.history(STACK.name, &of)).await?;
        let read = |value: serde_json::Value| {
            serde_json::from_value(value).map_err(|e| {
                AgentError::internal(format!("an earlier version of {name} cannot be read: {e}"))
            })
        };
        let mut versions: Vec<(wharfie_cluster::Version, Option<Stack>)> = Vec::new();
        let mut same_state = None;
        for mut version in history {
            let stack = version.record.value.take().map(read).transpose()?;
            // The same state in another form: it takes the place of the version before it.
            if [ENCRYPT, ROTATE_KEYS, IDENTIFY_IMAGES].contains(&version.record.note.as_str()) {
                same_state = same_state.or(stack);
                continue;
            }
            let stack = if version.lost {
                stack
            } else {
                same_state.take().or(stack)
            };
            // An `up` that only adds the source, which released versions do not keep, is the same state too.
            if let Some((later, Some(newer))) = versions.last_mut()
                && !later.lost
                && !version.lost
                && stack
                    .as_ref()
                    .is_some_and(|older| only_adds_source(older, newer))
            {
                *later = version;
                continue;
            }
            versions.push((version, stack));
        }
        Ok(versions)
    }

    /// The history of a stack, the latest version first.
    async fn history(&self, name: &str) -> Result<Vec<Version>, AgentError> {
        let mut kept = self.versions(name).await?;
        // A step towards a release is a part of that, unless nothing has followed it.
        let current = kept.first().map(|(version, _)| version.record.stamp);
        kept.retain(|(version, _)| {
            version.record.note != BEFORE_ROLLOUT || Some(version.record.stamp) == current
        });
        let versions = kept.iter().enumerate().map(|(i, (version, stack))| {
            // Compare with the version that this one replaced. If that is no longer stored, use the next older one.
            let parent = version.record.parent;
            let older = &kept[i + 1..];
            let before = older.iter().find(|(v, _)| Some(v.record.stamp) == parent);
            let before = before
                .or(older.iter().find(|(v, _)| !v.lost))
                .and_then(|(_, s)| s.as_ref());
            let authorship = stack
                .as_ref()
                .map_or_default(|stack| stack.authorship.clone());
            let promoted = authorship
                .promotion
                .as_ref()
                .and_then(|promotion| promotion.commit.as_deref());
            Version {
                id: version.id(),
                revision: version.record.revision,
                time: version.record.time(),
                command: version.record.note.clone(),
                services: stack.as_ref().map(|s| s.active.iter().cloned().collect()),
                changes: changes(before, stack.as_ref()),
                lost: version.lost,
                commit: stack
                    .as_ref()
                    .and_then(|stack| deployed_commit(&version.record.note, stack, before))
                    .or(promoted.map(Into::into)),
                images: stack
                    .as_ref()
                    .map_or_default(|stack| new_images(stack, before)),
                promoted_from: authorship.promotion.map(|promotion| promotion.from),
                author: authorship.user,
            }
        });
        Ok(versions.collect())
    }

    /// The current record of a stack.
    pub(super) async fn current(&self, name: &str) -> Result<Option<Record>, AgentError> {
        let of = name.to_owned();
        with_replica(&self.context.replica, move |r| r.get(STACK.name, &of)).await
    }

    /// The desired state of every stack.
    pub(crate) async fn stored(&self) -> Result<Vec<(String, Stack)>, AgentError> {
        let records = with_replica(&self.context.replica, |r| r.list(STACK.name)).await?;
        let read = records.into_iter().filter_map(|record| {
            let stack = serde_json::from_value(record.value?).ok()?;
            Some((record.name, stack))
        });
        Ok(read.collect())
    }
}

/// The commit that a version has deployed or restored.
fn deployed_commit(note: &str, stack: &Stack, before: Option<&Stack>) -> Option<CommitInfo> {
    let running = stack.running_commit()?;
    let is_new = before.is_none_or(|before| before.origin != stack.origin);
    (is_new || note == "undo").then(|| running.into())
}

/// The builds that a version has given to services.
fn new_images(stack: &Stack, before: Option<&Stack>) -> Vec<String> {
    let project = &stack.project;
    let images = stack.services().filter_map(|name| {
        let id = &project.builds.get(name)?.id;
        let old = before.and_then(|before| before.project.builds.get(name));
        let image = names::image(project, project.any_service(name)?);
        old.is_none_or(|old| old.id != *id)
            .then(|| format!("{image} ({:.12})", id.trim_start_matches("sha256:")))
    });
    Vec::from_iter(BTreeSet::from_iter(images))
}

fn only_adds_source(older: &Stack, newer: &Stack) -> bool {
    older.project.source.is_none() && newer.project.source.is_some() && {
        let mut without = newer.clone();
        without.project.source = None;
        without.authorship.clone_from(&older.authorship);
        without == *older
    }
}

/// The version that `undo` restores by default: the last one before the current one that ran well. Versions that a
/// concurrent edit overwrote were never the state of the stack. Versions that were rolled back did not run well. If the
/// current version is itself a rollback, an `undo` or a commit, versions equal to it are skipped too. So are the steps
/// within an update of several services.
fn last_good(
    history: Vec<(wharfie_cluster::Version, Option<Stack>)>,
) -> Option<(wharfie_cluster::Version, Option<Stack>)> {
    let mut versions = history.into_iter();
    let (first, current) = versions.next()?;
    let came_back = first.record.note == ROLLBACK;
    let must_differ = came_back
        || first.record.note == "undo"
        || current
            .as_ref()
            .is_some_and(|stack| stack.running_commit().is_some());
    let mut rolled_back = came_back;
    versions
        .filter(|(v, _)| !v.lost && v.record.note != BEFORE_ROLLOUT)
        .find(|(version, stack)| {
            let failed = std::mem::replace(&mut rolled_back, version.record.note == ROLLBACK);
            let differs = || !changes(stack.as_ref(), current.as_ref()).is_empty();
            let is_step = ["update", ROLLBACK].contains(&version.record.note.as_str())
                && stack
                    .as_ref()
                    .is_some_and(|stack| is_partly_updated(&stack.project));
            !failed && !is_step && stack.is_some() && (!must_differ || differs())
        })
}
