//! The state of the followed stacks, for lists, `status` and metrics.

use wharfie_api::git::{FollowedStack, GitState, Retry};
use wharfie_core::cluster::duty;
use wharfie_core::cluster::snapshot::StackEntry;
use wharfie_core::git::{Deployment, Phase, PollFindings, Repository, StackKind, rollout_verdict};
use wharfie_core::ingress::definition::hosts;
use wharfie_core::model::origin::Commit;

use crate::context::Context;
use crate::kinds::{DEPLOYMENT, POLL, REPOSITORY};

/// `is_due` says that the head is about to be deployed again.
fn state_of(last: Option<&Deployment>, entry: Option<&StackEntry>, is_due: bool) -> GitState {
    let origin = entry.and_then(|entry| entry.stack.origin.as_ref());
    let is_overridden = origin.is_some_and(|origin| origin.is_overridden());
    match last.map(|last| last.phase) {
        None if is_overridden => GitState::Held,
        None => GitState::Waiting,
        Some(Phase::Deploying | Phase::Interrupted) => GitState::Deploying,
        Some(_) if is_due => GitState::Deploying,
        Some(Phase::Failed) => GitState::Failed,
        Some(Phase::Deployed) if entry.is_none() => GitState::Down,
        Some(Phase::Deployed) if is_overridden => GitState::Held,
        Some(Phase::Deployed) => GitState::Deployed,
    }
}

fn retry_of(last: &Deployment) -> Option<Retry> {
    let is_in_attempt =
        last.retries > 0 && matches!(last.phase, Phase::Deploying | Phase::Interrupted);
    (last.retry_at.is_some() || is_in_attempt).then_some(Retry {
        at: last.retry_at,
        is_overdue: last.was_announced,
    })
}

/// One stack of a repository. `source` is its [`Commit::repository`].
fn describe(
    context: &Context,
    (stack, source): (&str, &str),
    repository: &Repository,
    last: Option<&Deployment>,
    findings: PollFindings,
) -> FollowedStack {
    let (name, kind) = StackKind::of(stack, source);
    let settings = &repository.settings;
    let is_main = kind == StackKind::Main;
    let is_paused = repository.pauses(stack);
    let entry = if is_main && settings.folders().is_some() {
        None
    } else {
        context.cache.stack(stack)
    };
    let origin = entry.as_ref().and_then(|entry| entry.stack.origin.as_ref());
    let is_due = last.is_some_and(|last| last.generation != repository.generation_of(stack, kind))
        && !is_paused
        && findings.error.is_none();
    // A rollback leaves some services at the commit, and others before it.
    let is_mixed = |commit: &Commit| {
        last.is_some_and(|last| last.phase == Phase::Failed && last.commit.id == commit.id)
            || entry
                .as_ref()
                .is_some_and(|entry| matches!(rollout_verdict(entry, commit.seen), Some(Err(_))))
    };
    let is_exact = is_main && !settings.branch.is_empty() && settings.tags().is_none();
    let PollFindings {
        error,
        mut notes,
        lacks_stacks,
    } = if is_main {
        findings
    } else {
        PollFindings::default()
    };
    notes.extend(last.iter().flat_map(|last| last.warnings.clone()));
    FollowedStack {
        name: stack.to_owned(),
        repository: name.to_owned(),
        url: settings.url.clone(),
        branch: match last {
            Some(last) if !is_exact => last.branch.clone(),
            _ => settings.branch.clone(),
        },
        state: state_of(last, entry.as_ref(), is_due),
        is_paused,
        running: origin
            .and_then(|origin| origin.running.as_ref())
            .filter(|commit| !is_mixed(commit))
            .map(Into::into),
        last: last
            .map(|last| &last.commit)
            .or(origin.map(|origin| &origin.latest))
            .map(Into::into),
        since: last.map(|last| last.since),
        error: last
            .map(|last| last.error.clone())
            .filter(|error| !error.is_empty()),
        node: last
            .filter(|last| last.phase == Phase::Deploying)
            .map(|last| context.name_of(&last.node))
            .unwrap_or_default(),
        needs: last.map(|last| last.needs.clone()).unwrap_or_default(),
        poll_error: error,
        notes,
        lacks_stacks,
        deploy_key: Some(repository.deploy_key.clone()).filter(|key| !key.is_empty()),
        hosts: entry
            .iter()
            .flat_map(|entry| hosts(&entry.stack.project))
            .map(str::to_owned)
            .collect(),
        path: match kind {
            StackKind::Folder(folder) => folder.to_owned(),
            _ => settings.path.clone(),
        },
        is_folder: matches!(kind, StackKind::Folder(_)),
        retry: last.and_then(retry_of),
    }
}

/// The stacks of all repositories, with their previews and folders, by name.
pub(crate) fn followed_stacks(context: &Context) -> Vec<FollowedStack> {
    let objects = &context.cache.objects;
    let repositories = objects.of(&REPOSITORY);
    if repositories.is_empty() {
        return Vec::new();
    }
    let deployments = objects.of(&DEPLOYMENT);
    let findings = objects.of(&POLL);
    let snapshot = context.snapshot();
    let others = deployments
        .iter()
        .map(|(stack, last)| (stack, &last.commit.repository))
        .filter(|(stack, source)| stack != source);
    let stacks = repositories.keys().map(|name| (name, name)).chain(others);
    let described = stacks.filter_map(|(stack, source)| {
        let name = StackKind::of(stack, source).0;
        let findings = findings.get(name).cloned().unwrap_or_default();
        let mut followed = describe(
            context,
            (stack, source),
            repositories.get(name)?,
            deployments.get(stack),
            findings,
        );
        if followed.node.is_empty()
            && let Some(poller) = duty::ranked(&snapshot, name).first()
        {
            followed.node.clone_from(&poller.name);
        }
        Some(followed)
    });
    let mut all: Vec<FollowedStack> = described.collect();
    let folders = all.iter().filter(|followed| followed.is_folder);
    let states =
        Vec::from_iter(folders.map(|followed| (followed.repository.clone(), followed.state)));
    // A folder reports its own failure.
    for whole in all.iter_mut().filter(|followed| followed.has_folders()) {
        let own = states.iter().filter(|(name, _)| *name == whole.name);
        whole.state = match own.map(|(_, state)| *state == GitState::Deploying).max() {
            Some(true) => GitState::Deploying,
            Some(false) => GitState::Deployed,
            None => GitState::Waiting,
        };
    }
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}
