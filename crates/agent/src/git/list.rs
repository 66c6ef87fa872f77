//! The state of the followed stacks, for lists, `status` and metrics.

use wharfie_api::git::{FollowedStack, GitState};
use wharfie_core::duty;
use wharfie_core::git::{Phase, rollout_verdict};
use wharfie_core::ingress::definition::hosts;
use wharfie_core::origin::Commit;

use crate::context::Context;
use crate::kinds::{DEPLOYMENT, POLL, REPOSITORY};

/// The stacks of all repositories and their previews, by name.
pub(crate) fn followed_stacks(context: &Context) -> Vec<FollowedStack> {
    let objects = &context.cache.objects;
    let (repositories, deployments, findings) = (
        objects.of(&REPOSITORY),
        objects.of(&DEPLOYMENT),
        objects.of(&POLL),
    );
    if repositories.is_empty() {
        return Vec::new();
    }
    let snapshot = context.snapshot();
    let previews = deployments
        .iter()
        .map(|(stack, d)| (stack, &d.commit.repository))
        .filter(|(stack, name)| stack != name);
    let stacks = repositories.keys().map(|name| (name, name)).chain(previews);
    let described = stacks.filter_map(|(stack, name)| {
        let (repository, last, entry) = (
            repositories.get(name)?,
            deployments.get(stack),
            context.cache.stack(stack),
        );
        let origin = entry.as_ref().and_then(|entry| entry.stack.origin.as_ref());
        let is_main = stack == name;
        let findings = findings
            .get(name)
            .filter(|_| is_main)
            .cloned()
            .unwrap_or_default();
        let is_due = last.is_some_and(|last| last.generation != repository.generation_of(!is_main))
            && !repository.is_paused
            && findings.error.is_none();
        let state = match last.map(|last| last.phase) {
            None if origin.is_some_and(|origin| origin.is_overridden()) => GitState::Held,
            None => GitState::Waiting,
            Some(Phase::Deploying | Phase::Interrupted) => GitState::Deploying,
            Some(_) if is_due => GitState::Deploying,
            Some(Phase::Failed) => GitState::Failed,
            Some(Phase::Deployed) if entry.is_none() => GitState::Down,
            Some(Phase::Deployed) if origin.is_some_and(|origin| origin.is_overridden()) => {
                GitState::Held
            }
            Some(Phase::Deployed) => GitState::Deployed,
        };
        let deployer = last
            .filter(|last| last.phase == Phase::Deploying)
            .map(|last| context.name_of(&last.node));
        let poller = || {
            duty::ranked(&snapshot, name)
                .first()
                .map(|node| node.name.clone())
        };
        // A rollback leaves some services at the commit, and others before it.
        let is_mixed = |commit: &Commit| {
            last.is_some_and(|last| last.phase == Phase::Failed && last.commit.id == commit.id)
                || entry.as_ref().is_some_and(|entry| {
                    matches!(rollout_verdict(entry, commit.seen), Some(Err(_)))
                })
        };
        Some(FollowedStack {
            name: stack.clone(),
            repository: name.clone(),
            url: repository.settings.url.clone(),
            branch: last
                .filter(|_| !is_main || repository.settings.branch.is_empty())
                .map_or(&repository.settings.branch, |last| &last.branch)
                .clone(),
            state,
            is_paused: repository.is_paused,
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
            node: deployer.or_else(poller).unwrap_or_default(),
            poll_error: findings.error,
            notes: findings.notes,
            deploy_key: Some(repository.deploy_key.clone()).filter(|key| !key.is_empty()),
            hosts: entry
                .iter()
                .flat_map(|entry| hosts(&entry.stack.project))
                .map(str::to_owned)
                .collect(),
        })
    });
    let mut all: Vec<FollowedStack> = described.collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}
