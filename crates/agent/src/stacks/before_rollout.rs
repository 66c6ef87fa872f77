//! Runs the `before-rollout` jobs of an `up`. Each is brought up alone, with its dependencies, and has to succeed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use wharfie_api::{Fault, Message, Request, What};
use wharfie_compose::model::Project;
use wharfie_core::Intent;
use wharfie_core::jobs::{self, Ledger, RunState, before_rollout};
use wharfie_core::model::desired::Definition;

use super::StackManager;
use super::history::BEFORE_ROLLOUT;
use super::request::one;
use crate::context::Busy;
use crate::error::AgentError;
use crate::kinds::LEDGER;

/// Interval of the checks whether a run has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tells all nodes, as long as it exists, that a command will go on after the jobs of a stack.
pub(super) struct Releasing<'a> {
    manager: &'a StackManager,
    busy: Option<Busy>,
}

impl<'a> Releasing<'a> {
    fn new(manager: &'a StackManager, stack: &str) -> Self {
        let busy = Some(manager.releasing.enter(stack));
        manager.context.notify.report();
        Self { manager, busy }
    }
}

impl Drop for Releasing<'_> {
    fn drop(&mut self) {
        drop(self.busy.take());
        self.manager.context.notify.report();
    }
}

impl StackManager {
    /// The stacks with a [`Releasing`].
    pub(crate) fn releasing(&self) -> BTreeSet<String> {
        self.releasing.names()
    }

    /// The ledger of a job, as the store has it.
    pub(super) fn stored_ledger(&self, job: &str) -> Ledger {
        let ledger = LEDGER.get(&self.context.replica, job).ok().flatten();
        ledger.unwrap_or_default()
    }

    /// Returns the request with the jobs in its project, once they have succeeded.
    pub(super) async fn run_before_rollout<'a>(
        self: &'a Arc<Self>,
        name: &str,
        mut request: Request,
        tell: &UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<(Request, Option<Releasing<'a>>), Vec<Fault>> {
        let What::Intent(intent) = &mut request.what else {
            return Ok((request, None));
        };
        let Intent::Up {
            project: definition,
            options,
        } = &mut **intent
        else {
            return Ok((request, None));
        };
        if options.is_scale {
            return Ok((request, None));
        }
        let mut project = Project::from(std::mem::take(&mut **definition));
        let services = before_rollout::expand(&mut project, options)
            .map_err(|refusal| vec![refusal.into()])?;
        **definition = Definition::from(&project);
        let options = options.clone();
        if services.is_empty() {
            return Ok((request, None));
        }
        let releasing = Releasing::new(self, name);
        // No migration runs for a release that is then refused.
        Box::pin(self.rehearse(name, request.clone(), tell, cancel.clone())).await?;
        for service in services {
            let job = before_rollout::job_name(&service);
            let first =
                before_rollout::first_step(&project, &job, &options, &self.context.snapshot());
            let first = Request {
                what: What::Intent(Box::new(first)),
                ..request.clone()
            };
            let done = Box::pin(self.carry_out_request(
                name,
                first,
                Some(BEFORE_ROLLOUT),
                tell,
                cancel.clone(),
            ))
            .await?;
            // The first step makes a new revision. A project that was made from the stored one would undo any later change.
            request.if_revision = options.derived.as_ref().and(done.revision);
            tokio::select! {
                ended = self.await_job(name, &service, &job, tell) => ended.map_err(one)?,
                _ = cancel.wait_for(|c| *c) => return Err(Vec::new()),
            }
        }
        Ok((request, Some(releasing)))
    }

    async fn await_job(
        &self,
        stack: &str,
        service: &str,
        job: &str,
        tell: &UnboundedSender<Message>,
    ) -> Result<(), AgentError> {
        let version = || {
            Some(
                self.context
                    .cache
                    .stack(stack)?
                    .stack
                    .job_versions
                    .get(job)?
                    .since,
            )
        };
        let since = version();
        let key = jobs::key(stack, job);
        let mut told = String::new();
        while let Some(since) = since.filter(|since| version() == Some(*since)) {
            let run = self
                .stored_ledger(&key)
                .latest_since(since)
                .cloned()
                .unwrap_or_default();
            let status = match run.state() {
                RunState::Waiting if !run.waits.is_empty() => {
                    format!("before-rollout waits: {}", run.waits)
                }
                state => format!("before-rollout {}", state.word()),
            };
            // A revision whose job succeeded earlier needs no message.
            if status != told && !(told.is_empty() && run.state() == RunState::Succeeded) {
                told.clone_from(&status);
                let _ = tell.send(Message::Rollout {
                    service: service.to_owned(),
                    status,
                    over: run.state().has_ended(),
                    failed: run
                        .outcome()
                        .is_some_and(|end| end.state != RunState::Succeeded),
                });
            }
            match run.outcome() {
                None => tokio::time::sleep(POLL_INTERVAL).await,
                Some(end) if end.state == RunState::Succeeded => return Ok(()),
                Some(end) => {
                    let help = if run.tasks.is_empty() {
                        "the same command runs it".to_owned()
                    } else {
                        format!(
                            "`wharfie job logs {key}` shows its output; the same command runs it again"
                        )
                    };
                    let what = format!(
                        "{service} is not rolled out, because its `before-rollout` has not succeeded: {}",
                        end.why
                    );
                    return Err(AgentError::failed(what).help(help));
                }
            }
        }
        Err(AgentError::failed(format!(
            "{service} is not rolled out: another command has changed it meanwhile"
        )))
    }
}
