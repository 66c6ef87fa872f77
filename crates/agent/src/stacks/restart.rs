//! Carries out a `restart` in [turns](wharfie_core::stack::restart).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::time::Instant;
use wharfie_api::{Fault, Message, Request, What};
use wharfie_core::cluster::snapshot::StackEntry;
use wharfie_core::model::deploy_defaults::{PORT_IS_CLOSED, PORT_TIMEOUT_MS};
use wharfie_core::model::desired::{Definition, service_of, task};
use wharfie_core::model::report::ReportedContainer;
use wharfie_core::model::up_options::Derived;
use wharfie_core::stack::restart::{self, Turn};
use wharfie_core::support::shell;
use wharfie_core::{Health, Intent, State, revise};

use super::StackManager;
use super::carry_out::Done;
use super::request::one;
use crate::bundles;
use crate::error::AgentError;

/// Time in which the reports show that a container was restarted.
const REPORT_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl StackManager {
    /// Carries out a request. A `restart` replaces the containers whose files were edited on one node, so that all get them.
    pub(super) async fn carry_out_with_edits(
        self: &Arc<Self>,
        name: &str,
        mut request: Request,
        tell: &UnboundedSender<Message>,
        cancel: watch::Receiver<bool>,
    ) -> Result<Done, Vec<Fault>> {
        if let What::Intent(intent) = &mut request.what
            && let Intent::Restart { services, .. } = &mut **intent
            && let Some(StackEntry { stack, .. }) = self.context.cache.stack(name)
            && self.context.check_all_are_upgraded("restart").is_ok()
        {
            let mut meant = Vec::from_iter(
                stack
                    .active
                    .iter()
                    .filter(|s| services.is_empty() || services.contains(s))
                    .cloned(),
            );
            if let Some(project) = bundles::with_edited_files(&self.context, &stack.project, &meant)
                .await
                .map_err(one)?
            {
                let options = revise::options(&stack, &project, Derived::Files);
                meant.retain(|service| !options.services.contains(service));
                let has_others = !meant.is_empty();
                *services = meant;
                let up = Intent::Up {
                    project: Box::new(Definition::from(&project)),
                    options,
                };
                let mut replacement = Request {
                    what: What::Intent(Box::new(up)),
                    ..request.clone()
                };
                replacement.if_revision = request
                    .if_revision
                    .or(self.worker(name).shown().map(|shown| shown.revision));
                if has_others {
                    let done =
                        Box::pin(self.carry_out_in_turns(name, request, tell, cancel.clone()))
                            .await?;
                    if done.stack.is_some_and(|now| now.project == stack.project) {
                        replacement.if_revision = done.revision;
                    }
                }
                return Box::pin(self.carry_out_request(name, replacement, None, tell, cancel))
                    .await;
            }
        }
        self.carry_out_in_turns(name, request, tell, cancel).await
    }

    /// Carries out a request, in turns if it is a `restart` of replicas.
    async fn carry_out_in_turns(
        self: &Arc<Self>,
        name: &str,
        mut request: Request,
        tell: &UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<Done, Vec<Fault>> {
        let mut turns = self.turns(name, &request.what).into_iter();
        let mut turn = turns.next().unwrap_or_default();
        loop {
            if let What::Intent(intent) = &mut request.what
                && let Intent::Restart {
                    services, spared, ..
                } = &mut **intent
                && !turn.spared.is_empty()
            {
                *services = turn.services;
                *spared = turn.spared;
            }
            let next = turns.next();
            // Other requests are large, and have only one turn.
            let following = next.as_ref().map(|_| request.clone());
            let done = self.carry_out_request(name, request, None, tell, cancel.clone());
            let done = done.await?;
            tokio::select! {
                biased;
                back = self.await_tasks(name, &turn.awaited) => back.map_err(one)?,
                _ = cancel.wait_for(|c| *c) => return Err(Vec::new()),
            }
            let Some(rest) = next.zip(following) else {
                return Ok(done);
            };
            (turn, request) = rest;
            request.if_revision = None;
        }
    }

    fn turns(&self, name: &str, what: &What) -> Vec<Turn> {
        // The latest release spares no tasks.
        if let What::Intent(intent) = what
            && let Intent::Restart { services, .. } = &**intent
            && let Some(entry) = self.context.cache.stack(name)
            && self.context.check_all_are_upgraded("restart").is_ok()
        {
            let snapshot = self.context.snapshot();
            return restart::turns(&entry.stack, &entry.assignments, services, &snapshot);
        }
        Vec::new()
    }

    /// Waits until tasks serve again.
    async fn await_tasks(&self, stack: &str, tasks: &BTreeSet<String>) -> Result<(), AgentError> {
        if tasks.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(REPORT_DELAY).await;
        let deadline = Instant::now() + Duration::from_millis(PORT_TIMEOUT_MS.unsigned_abs());
        for key in tasks {
            let why = loop {
                let is_it = |c: &&ReportedContainer| {
                    c.project == stack
                        && c.is_task()
                        && !c.is_previous()
                        && task(&c.service, c.number) == *key
                };
                let reports = Vec::from_iter(self.context.reports());
                let containers = reports
                    .iter()
                    .flat_map(|r| r.containers.iter().filter(is_it));
                match containers.max_by_key(|c| (c.is_ready(), c.state == State::Running)) {
                    Some(c) if c.is_ready() && !c.dying => break None,
                    Some(c) if c.exit_code.is_some() && c.state != State::Running => {
                        break Some("has exited");
                    }
                    Some(c) if c.health == Health::Unhealthy => break Some("is unhealthy"),
                    // Its health check has limits of its own.
                    Some(c) if c.health == Health::Starting => {}
                    _ if Instant::now() < deadline => {}
                    Some(c) if c.is_port_closed => break Some(PORT_IS_CLOSED),
                    _ => break Some("does not run"),
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            };
            if let Some(why) = why {
                return Err(AgentError::failed(format!("after its restart, {key} {why}")).help(format!(
                    "no further replica is restarted; `wharfie -p {stack} logs {}` shows the output",
                    shell::operand(service_of(key))
                )));
            }
        }
        Ok(())
    }
}
