//! One attempt to deploy a commit, from its claim in the store to its outcome there.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tracing::{info, warn};
use wharfie_api::git::CommitInfo;
use wharfie_core::git::{self, DEFAULT_MAX_BYTES, Deployment, Phase, Preview};
use wharfie_core::jobs::alarm::Notice;
use wharfie_core::origin::Commit;
use wharfie_core::presence::Partition;

use super::GitManager;
use super::checkout::Checkout;
use super::poll::Polled;
use crate::context::now;
use crate::error::{AgentError, ErrorKind};
use crate::handler::ActiveRequest;

/// Interval of the checks whether the claim still holds, and whether rollouts have ended.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Longest attempt, with its builds, migrations and rollouts.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// How an attempt has ended.
pub(super) struct Outcome {
    pub(super) phase: Phase,
    pub(super) error: String,
    pub(super) log: String,
}

impl Outcome {
    pub(super) fn of(phase: Phase, error: impl Into<String>) -> Self {
        Self {
            phase,
            error: error.into(),
            log: String::new(),
        }
    }
}

impl From<AgentError> for Outcome {
    fn from(failure: AgentError) -> Self {
        let phase = if failure.kind == ErrorKind::Invalid {
            Phase::Failed
        } else {
            Phase::Interrupted
        };
        Self::of(phase, failure.text())
    }
}

/// An attempt of this node. Until it is dropped, no other one for its stack begins here.
pub(super) struct Work {
    pub(super) manager: Arc<GitManager>,
    pub(super) polled: Arc<Polled>,
    pub(super) stack: String,
    /// The deployment as it was stored when the attempt began.
    pub(super) claim: Deployment,
    pub(super) preview: Option<Preview>,
    _active: ActiveRequest,
}

impl Drop for Work {
    fn drop(&mut self) {
        self.manager.state().deploying.remove(&self.stack);
        self.manager.wake.notify_one();
    }
}

impl Work {
    /// Stores the claim, so that no other node begins the same.
    pub(super) async fn begin(
        manager: &Arc<GitManager>,
        polled: &Arc<Polled>,
        stack: String,
        claim: Deployment,
        preview: Option<Preview>,
    ) -> Result<Arc<Self>, AgentError> {
        manager.state().deploying.insert(stack.clone());
        let work = Self {
            manager: Arc::clone(manager),
            polled: Arc::clone(polled),
            _active: ActiveRequest::new(&manager.context.active_requests),
            stack,
            claim,
            preview,
        };
        manager.record(&work.stack, &work.claim).await?;
        Ok(Arc::new(work))
    }

    fn holds_claim(&self) -> bool {
        self.manager.deployment(&self.stack).as_ref() == Some(&self.claim)
    }

    /// Why this node must not go on, if there is a reason.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let repository = self.manager.repository(&self.polled.name);
        match () {
            () if !self.holds_claim() => Some("another node has taken over"),
            () if repository.is_ok_and(|now| {
                now.generation_of(self.preview.is_some()) != self.claim.generation
            }) =>
            {
                Some("a user has asked for a new deployment")
            }
            () if self.manager.context.snapshot().partition == Partition::Minority => {
                Some("its node was cut off from the others")
            }
            () => None,
        }
    }

    /// Deploys the commit, or only watches its rollouts if it `is_stored` already. Then stores the outcome.
    pub(super) async fn carry_out(self: Arc<Self>, is_stored: bool) {
        let (manager, mut commit) = (&self.manager, self.claim.commit.clone());
        let attempt = async {
            let turns = if self.preview.is_some() {
                &manager.preview_deployments
            } else {
                &manager.deployments
            };
            let _turn = turns.acquire().await;
            let work = async {
                match is_stored {
                    true => self.watch_rollouts().await,
                    false => self.deploy(&mut commit).await.unwrap_or_else(Outcome::from),
                }
            };
            let late = |_| Outcome::of(Phase::Failed, "it has not finished within 4 hours");
            tokio::time::timeout(ATTEMPT_TIMEOUT, work)
                .await
                .unwrap_or_else(late)
        };
        let obstacle = async {
            loop {
                tokio::time::sleep(WATCH_INTERVAL).await;
                if let Some(why) = self.obstacle() {
                    return why;
                }
            }
        };
        let Outcome { phase, error, log } = tokio::select! {
            outcome = attempt => outcome,
            why = obstacle => Outcome::of(Phase::Interrupted, why),

        };
        let _ = tokio::fs::remove_dir_all(manager.checkouts().join(&self.stack)).await;
        // A node that is cut off would overwrite the newer records of the others.
        while self.holds_claim() && !manager.may_act(&manager.context.snapshot()) {
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
        if !self.holds_claim() {
            return;
        }
        let ended = Deployment {
            commit,
            phase,
            error,
            log,
            ..self.claim.clone()
        };
        if let Err(failure) = manager.finish(&self.stack, ended).await {
            warn!(
                stack = self.stack,
                "the end of a deployment cannot be stored: {}",
                failure.text()
            );
        }
        let (manager, name) = (Arc::clone(manager), self.polled.name.clone());
        drop(self);
        if phase != Phase::Interrupted {
            // A push during the deployment has triggered a poll that had to wait.
            manager.request_poll(&name).await;
        }
    }

    async fn watch_rollouts(&self) -> Outcome {
        loop {
            let entry = self
                .manager
                .context
                .cache
                .stack(&self.stack)
                .unwrap_or_default();
            match git::rollout_verdict(&entry, self.claim.commit.seen) {
                None => tokio::time::sleep(WATCH_INTERVAL).await,
                Some(Ok(())) => return Outcome::of(Phase::Deployed, ""),
                Some(Err(why)) => return Outcome::of(Phase::Failed, why),
            }
        }
    }

    /// Adds the subject to the commit once that is known.
    async fn deploy(self: &Arc<Self>, commit: &mut Commit) -> Result<Outcome, AgentError> {
        let (manager, settings) = (&self.manager, &self.polled.repository.settings);

        let nodes = self.working_nodes();
        let dir = manager.checkouts().join(&self.stack);
        let _ = tokio::fs::remove_dir_all(&dir).await;
        tokio::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .await?;
        let checkout = Checkout {
            git: &self.polled.git,
            dir: tokio::fs::canonicalize(dir).await?,
            max_bytes: settings.max_bytes.unwrap_or(DEFAULT_MAX_BYTES),
        };
        let subject = checkout.fetch_head(&self.claim.branch, &commit.id).await?;
        commit.subject = subject.ok_or_else(|| AgentError::failed("the branch has moved on"))?;
        checkout.write_files(&commit.id).await?;
        if self.preview.is_some() {
            manager.prepare_preview(&self.polled, &self.stack).await?;
        }
        let mut outcome = self.up(checkout.files(), commit).await?;
        if outcome.phase == Phase::Failed && !nodes.is_subset(&self.working_nodes()) {
            // The lost node may have had the build, or the stack's coordinator.
            outcome.phase = Phase::Interrupted;
        }
        Ok(outcome)
    }

    /// The nodes that answer and have an Engine.
    fn working_nodes(&self) -> BTreeSet<String> {
        let snapshot = self.manager.context.snapshot();
        let has_engine =
            |report: &wharfie_core::report::Report| report.engine_away.is_none() && !report.leaving;
        let working = snapshot.nodes.iter().filter(|node| {
            node.reachable && !node.is_suspected && node.report.as_deref().is_some_and(has_engine)
        });
        working.map(|node| node.id.clone()).collect()
    }
}

impl GitManager {
    /// Stores how a deployment has ended, and notifies of a failure.
    pub(super) async fn finish(&self, stack: &str, ended: Deployment) -> Result<(), AgentError> {
        let ended = Deployment {
            since: now(),
            ..ended
        };
        self.record(stack, &ended).await?;
        let (commit, why) = (CommitInfo::from(&ended.commit), &ended.error);
        match ended.phase {
            Phase::Deployed => info!(stack, commit = commit.id, "the commit is deployed"),
            Phase::Deploying | Phase::Interrupted => warn!(
                stack,
                commit = commit.id,
                "the deployment was interrupted: {why}"
            ),
            Phase::Failed => {
                warn!(stack, commit = commit.id, "the commit has failed: {why}");
                let text = format!(
                    "stack {stack}: commit {commit} has failed: {why}. `wharfie git logs {stack}` shows the output"
                );
                let notice = Notice {
                    event: "deploy-failed",
                    subject: stack.to_owned(),
                    text,
                };
                // Previews have no receivers of their own.
                crate::jobs::notify(&self.context, &ended.commit.repository, "", &notice);
            }
        }
        Ok(())
    }
}
