//! Stacks that follow git repositories. One node polls each repository ([`poll`]), and deploys its new commits ([`deploy`])
//! with the `up` of the command line, so a commit means the same as any other project. Decisions are in
//! [`wharfie_core::git`].

mod checkout;
mod credentials;
mod deploy;
mod list;
mod poll;
mod previews;
mod program;
mod routes;
mod settings;
mod up;
mod webhook;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use axum::Router;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tracing::warn;
use wharfie_access::{Caller, Principal, Role, TEAM_PREFIX};
use wharfie_api::Node;
use wharfie_core::git::{Deployment, Phase, Repository};
use wharfie_core::presence::Confidence;
use wharfie_core::{ClusterSnapshot, duty};
use wharfie_spawn::spawn;

use crate::context::Context;
use crate::error::AgentError;
use crate::kinds::{DEPLOYMENT, POLL, REPOSITORY};
use crate::secrets::SecretManager;
pub(crate) use list::followed_stacks;
pub(crate) use routes::routes;

/// Interval of the search for due polls, while there are repositories.
const TICK: Duration = Duration::from_secs(1);

/// Interval of a repository's polls, unless it has its own.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);

/// Least time between two such polls on one node. Each starts programs, so this bounds the cost of an idle node.
const POLL_SPACING: Duration = Duration::from_secs(6);

/// Pause before a deployment that was interrupted is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

const PARALLEL_POLLS: usize = 8;
const PARALLEL_DEPLOYMENTS: usize = 3;
/// Previews have their own turns, so that they do not hold up main stacks.
const PARALLEL_PREVIEWS: usize = 2;

pub(crate) struct GitManager {
    context: Arc<Context>,
    secrets: Arc<SecretManager>,
    /// The agent's API, through which deployments act.
    api: OnceLock<Router>,
    state: Mutex<State>,
    wake: Notify,
    polls: Semaphore,
    deployments: Semaphore,
    preview_deployments: Semaphore,
    /// Held while settings are changed.
    changing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// The repositories that this node polls.
    pollers: BTreeMap<String, Poller>,
    /// The stacks that this process is deploying.
    deploying: BTreeSet<String>,
    /// When the last poll at the default interval began.
    last_spaced: Option<Instant>,
}

#[derive(Default)]
struct Poller {
    /// When the last poll began.
    last: Option<Instant>,
    is_triggered: bool,
    /// Held during a poll.
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl GitManager {
    pub(crate) fn new(context: Arc<Context>, secrets: Arc<SecretManager>) -> Arc<Self> {
        Arc::new(Self {
            context,
            secrets,
            api: OnceLock::new(),
            state: Mutex::default(),
            wake: Notify::new(),
            polls: Semaphore::new(PARALLEL_POLLS),
            deployments: Semaphore::new(PARALLEL_DEPLOYMENTS),
            preview_deployments: Semaphore::new(PARALLEL_PREVIEWS),
            changing: tokio::sync::Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn api(&self) -> Router {
        self.api.get().cloned().unwrap_or_default()
    }

    fn repository(&self, name: &str) -> Result<Repository, AgentError> {
        let found = self
            .context
            .cache
            .objects
            .of(&REPOSITORY)
            .get(name)
            .cloned();
        found.ok_or_else(|| {
            AgentError::failed(format!("stack {name} follows no repository"))
                .help("`wharfie git ls` lists those that do")
        })
    }

    fn deployment(&self, stack: &str) -> Option<Deployment> {
        self.context
            .cache
            .objects
            .of(&DEPLOYMENT)
            .get(stack)
            .cloned()
    }

    /// The directory below which commits are checked out.
    fn checkouts(&self) -> PathBuf {
        self.context.state_dir().join("git")
    }

    /// The node that polls a repository.
    fn poller(&self, name: &str) -> Node {
        let id = duty::ranked(&self.context.snapshot(), name)
            .first()
            .map(|node| node.id.clone());
        id.and_then(|id| self.context.nodes.by_id(&id))
            .unwrap_or_else(|| self.context.nodes.me())
    }

    /// Whether this node may write what it decides about commits. One that is cut off, or has just started, may not know
    /// what the others have done.
    fn may_act(&self, snapshot: &ClusterSnapshot) -> bool {
        duty::may_act(snapshot)
            && !self.context.is_closing()
            && self.context.confidence() != Confidence::Rejoined
    }

    /// Whether a node is working on a deployment.
    fn is_busy(&self, snapshot: &ClusterSnapshot, stack: &str, deployment: &Deployment) -> bool {
        let is_elsewhere = snapshot
            .nodes
            .iter()
            .any(|node| node.id == deployment.node && !node.me && node.reachable);
        self.state().deploying.contains(stack)
            || deployment.phase == Phase::Deploying && is_elsewhere
    }

    /// The rights with which the commits of a repository are deployed: those of its stack's owner.
    fn caller(&self, name: &str) -> Result<Caller, AgentError> {
        let (is_of_admin, directory) = (
            self.repository(name)?.is_of_admin,
            self.context.access.directory(),
        );
        let owner = directory
            .owners
            .0
            .get(name)
            .map_or("", |ownership| &ownership.owner);
        // No user has a colon in the name.
        let unnamed = |role| Principal::new(format!("git:{name}"), role);
        let principal = match (owner, owner.strip_prefix(TEAM_PREFIX)) {
            ("", _) => is_of_admin.then(|| unnamed(Role::Admin)),
            (_, Some(team)) => Some(Principal {
                teams: [team.to_owned()].into(),
                ..unnamed(Role::Operator)
            }),
            (user, None) => directory.principal(user),
        };
        let mut principal = principal.ok_or_else(|| {
            AgentError::failed(format!("stack {name} has lost its owner"))
                .help("`wharfie owner set` gives it a new one")
        })?;
        principal.role = principal.role.min(if is_of_admin {
            Role::Admin
        } else {
            Role::Operator
        });
        Ok(Caller {
            principal: Arc::new(principal),
            source: format!("git {name}").into(),
        })
    }

    /// Asks for a poll on this node. Many requests during a poll lead to one more.
    fn trigger(&self, name: &str) {
        self.state()
            .pollers
            .entry(name.to_owned())
            .or_default()
            .is_triggered = true;
        self.wake.notify_one();
    }

    /// Polls the repositories of this node as long as the agent runs.
    pub(crate) async fn run(self: Arc<Self>, api: Router) {
        let _ = self.api.set(api);
        for left_over in [self.checkouts(), program::PrivateDir::parent(&self.context)] {
            let _ = tokio::fs::remove_dir_all(left_over).await;
        }
        let mut changes = self.context.cache.objects.changes(&REPOSITORY);
        loop {
            let repositories = self.context.cache.objects.of(&REPOSITORY);
            if !repositories.is_empty() {
                let snapshot = self.context.snapshot();
                if self.may_act(&snapshot) {
                    self.release_own_claims().await;
                    self.start_due_polls(&snapshot, &repositories);
                }
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = self.wake.notified() => {}
                () = tokio::time::sleep(TICK), if !repositories.is_empty() => {}
            }
        }
    }

    /// Marks the deployments as interrupted that an earlier agent of this node has begun. Other nodes wait for them.
    async fn release_own_claims(&self) {
        let me = self.context.nodes.id();
        for (stack, deployment) in self.context.cache.objects.of(&DEPLOYMENT).iter() {
            let is_own = deployment.phase == Phase::Deploying && deployment.node == me;
            if is_own
                && !self.state().deploying.contains(stack)
                && self.deployment(stack).as_ref() == Some(deployment)
            {
                let error = format!("the agent of {} has stopped", self.context.nodes.me().name);
                let released = Deployment {
                    phase: Phase::Interrupted,
                    error,
                    ..deployment.clone()
                };
                if let Err(failure) = self.record(stack, &released).await {
                    warn!(stack, "{}", failure.text());
                }
            }
        }
    }

    async fn record(&self, stack: &str, deployment: &Deployment) -> Result<(), AgentError> {
        self.context
            .put_everywhere(DEPLOYMENT.put(stack, deployment), "git")
            .await
    }

    /// The repositories with a deployment that has not ended and that nobody works on, or with none for their settings.
    fn unfinished<'r>(
        &self,
        snapshot: &ClusterSnapshot,
        repositories: &'r BTreeMap<String, Repository>,
    ) -> BTreeSet<&'r String> {
        let (deployments, findings) = (
            self.context.cache.objects.of(&DEPLOYMENT),
            self.context.cache.objects.of(&POLL),
        );
        let is_open = |(stack, d): &(&String, &Deployment)| {
            matches!(d.phase, Phase::Deploying | Phase::Interrupted)
                && !self.is_busy(snapshot, stack, d)
        };
        let open: BTreeSet<&String> = deployments
            .iter()
            .filter(is_open)
            .map(|(_, d)| &d.commit.repository)
            .collect();
        let unfinished = repositories.iter().filter(|(name, repository)| {
            let is_outdated = deployments.get(*name).is_some_and(|d| {
                d.generation != repository.generation && d.phase != Phase::Deploying
            });
            // A server that refuses is not asked every few seconds.
            (open.contains(name) || is_outdated)
                && findings
                    .get(*name)
                    .is_none_or(|found| found.error.is_none())
        });
        unfinished.map(|(name, _)| name).collect()
    }

    fn start_due_polls(
        self: &Arc<Self>,
        snapshot: &ClusterSnapshot,
        repositories: &BTreeMap<String, Repository>,
    ) {
        let is_own = |name: &String| {
            duty::ranked(snapshot, name)
                .first()
                .is_some_and(|node| node.me)
        };
        let own: BTreeMap<&String, &Repository> = repositories
            .iter()
            .filter(|(name, r)| !r.is_paused && is_own(name))
            .collect();
        let (unfinished, now) = (self.unfinished(snapshot, repositories), Instant::now());
        let mut state = self.state();
        state
            .pollers
            .retain(|name, poller| own.contains_key(name) || poller.lock.try_lock().is_err());
        let (mut due, mut longest_waiting) = (Vec::new(), None);
        for (name, repository) in own {
            let poller = state.pollers.entry(name.clone()).or_default();
            let has_waited = |pause: Duration| poller.last.is_none_or(|last| now - last >= pause);
            let every = repository
                .settings
                .every_ms
                .map(|every| Duration::from_millis(every.unsigned_abs()));
            if poller.lock.try_lock().is_err() {
                continue;
            } else if poller.is_triggered
                || every.is_some_and(has_waited)
                || unfinished.contains(name) && has_waited(RETRY_PAUSE)
            {
                due.push(name);
            } else if every.is_none() && has_waited(DEFAULT_INTERVAL) {
                longest_waiting = longest_waiting
                    .into_iter()
                    .chain([(poller.last, name)])
                    .min();
            }
        }
        if let Some((_, name)) = longest_waiting.filter(|_| {
            state
                .last_spaced
                .is_none_or(|last| now - last >= POLL_SPACING)
        }) {
            state.last_spaced = Some(now);
            due.push(name);
        }
        for name in due {
            let poller = state.pollers.entry(name.clone()).or_default();
            let Ok(held) = Arc::clone(&poller.lock).try_lock_owned() else {
                continue;
            };
            (poller.last, poller.is_triggered) = (Some(now), false);
            let (manager, name) = (Arc::clone(self), name.clone());
            spawn(async move {
                // The poll has stored its failure.
                let _ = manager.poll(&name).await;
                drop(held);
                manager.wake.notify_one();
            });
        }
    }
}
