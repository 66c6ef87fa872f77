//! One poll of a repository: lists its branches, and begins what they call for.

use std::sync::Arc;

use tracing::{info, warn};
use wharfie_core::git::{
    self, Deployment, GitUrl, MAX_ATTEMPTS, Phase, PollFindings, Preview, Repository, Situation,
    Step,
};
use wharfie_core::origin::Commit;
use wharfie_core::report::DELIVERY_LEVEL;
use wharfie_spawn::spawn;

use super::GitManager;
use super::credentials::Credentials;
use super::deploy::Work;
use super::program::Git;
use crate::context::now;
use crate::error::AgentError;
use crate::kinds::POLL;

/// A repository as one poll has found it.
pub(super) struct Polled {
    pub(super) name: String,
    pub(super) repository: Repository,
    pub(super) credentials: Credentials,
    pub(super) git: Git,
}

impl GitManager {
    /// Polls a repository, and stores what is wrong with it. Returns the commit at the head of its branch. The caller
    /// holds the lock of its poller.
    pub(super) async fn poll(self: &Arc<Self>, name: &str) -> Result<String, AgentError> {
        let known = self
            .context
            .cache
            .objects
            .of(&POLL)
            .get(name)
            .cloned()
            .unwrap_or_default();
        let polled = self.poll_branches(name).await;
        let findings = match &polled {
            Ok((_, notes)) => PollFindings {
                error: None,
                notes: notes.clone(),
            },
            Err(failure) => PollFindings {
                error: Some(failure.text()),
                ..known.clone()
            },
        };
        // The same error may name another duration or port each time.
        let words = |findings: &PollFindings| {
            findings
                .error
                .as_ref()
                .map(|why| why.replace(|c: char| c.is_ascii_digit(), ""))
        };
        let is_news = findings.notes != known.notes || words(&findings) != words(&known);
        if is_news && self.repository(name).is_ok() && self.may_act(&self.context.snapshot()) {
            findings
                .error
                .iter()
                .for_each(|why| warn!(stack = name, "its repository cannot be polled: {why}"));
            let put = POLL.put_or_delete(
                name,
                Some(&findings).filter(|findings| **findings != PollFindings::default()),
            );
            self.context.put_everywhere(put, "git").await?;
        }
        polled.map(|(head, _)| head)
    }

    async fn poll_branches(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<(String, Vec<String>), AgentError> {
        self.context
            .check_level(DELIVERY_LEVEL, "following repositories", false)?;
        self.caller(name)?;
        let (repository, credentials) = (self.repository(name)?, self.credentials(name).await?);
        let git = Git::new(
            &self.context,
            GitUrl::parse(&repository.settings.url)?,
            &credentials,
            Some(&repository.host_keys),
        )?;
        let heads = {
            let _permit = self.polls.acquire().await;
            git.heads(&repository.settings.branch).await?
        };
        let branch = Some(&repository.settings.branch)
            .filter(|branch| !branch.is_empty())
            .unwrap_or(&heads.default)
            .clone();
        // Without the main branch, the answer is no proof that the branches of previews are gone.
        let head = heads
            .commits
            .get(&branch)
            .cloned()
            .ok_or_else(|| missing_branch(&branch))?;
        git::check_branch(&branch)?;
        if !self.may_act(&self.context.snapshot()) || self.repository(name)? != repository {
            self.trigger(name);
            return Ok((head, Vec::new()));
        }
        let polled = Arc::new(Polled {
            name: name.to_owned(),
            repository,
            credentials,
            git,
        });
        self.advance(&polled, &branch, &head, None).await?;
        Ok((head, self.follow_previews(&polled, &heads, &branch).await?))
    }

    /// Takes the next step for the stack of one branch.
    pub(super) async fn advance(
        self: &Arc<Self>,
        polled: &Arc<Polled>,
        branch: &str,
        head: &str,
        preview: Option<Preview>,
    ) -> Result<(), AgentError> {
        let stack = preview
            .as_ref()
            .map_or_else(|| polled.name.clone(), Preview::stack);
        let (last, desired, snapshot) = (
            self.deployment(&stack),
            self.context.cache.desired(&stack),
            self.context.snapshot(),
        );
        let generation = polled.repository.generation_of(preview.is_some());
        let step = git::next_step(Situation {
            head,
            generation,
            last: last.as_ref(),
            is_busy: last
                .as_ref()
                .is_some_and(|last| self.is_busy(&snapshot, &stack, last)),
            origin: desired.origin.as_ref(),
            now: now(),
        });
        let last = last.unwrap_or_default();
        let (commit, attempts) = match step {
            Step::Wait => return Ok(()),
            Step::GiveUp => {
                let why = Some(last.error.as_str())
                    .filter(|why| !why.is_empty())
                    .unwrap_or("its node was lost");
                let error = format!("it was tried {MAX_ATTEMPTS} times: {why}");
                return self
                    .finish(
                        &stack,
                        Deployment {
                            phase: Phase::Failed,
                            error,
                            ..last
                        },
                    )
                    .await;
            }
            Step::Conclude => (
                desired.origin.clone().unwrap_or_default().latest,
                last.attempts,
            ),
            Step::Deploy { seen, attempt } => (
                Commit {
                    repository: polled.name.clone(),
                    id: head.to_owned(),
                    subject: String::new(),
                    seen,
                },
                attempt,
            ),
        };
        let claim = Deployment {
            commit,
            branch: branch.to_owned(),
            generation,
            attempts,
            node: self.context.nodes.id(),
            since: now(),
            ..Deployment::default()
        };
        info!(
            stack,
            commit = head,
            attempt = attempts,
            "deploying a commit"
        );
        let work = Work::begin(self, polled, stack, claim, preview).await?;
        spawn(work.carry_out(step == Step::Conclude));
        Ok(())
    }
}

pub(super) fn missing_branch(branch: &str) -> AgentError {
    match branch {
        "" => AgentError::failed("the repository has no default branch")
            .help("push a commit, or name a branch with --branch"),
        _ => AgentError::failed(format!("the repository has no branch {branch}"))
            .help("push it, or name another one with `wharfie git add --branch`"),
    }
}
