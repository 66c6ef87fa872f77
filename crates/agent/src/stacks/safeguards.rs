//! Refuses changes that would remove protection without a confirmation, or lead a route to a closed port.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use wharfie_api::{Node, Request, What, routes};
use wharfie_compose::model::Project;
use wharfie_core::model::deploy_defaults::{DeployDefaults, routed_ports};
use wharfie_core::model::services;
use wharfie_core::{Intent, Observed, Stack, safeguards};

use super::StackManager;
use super::history::ROLLBACK;
use crate::error::AgentError;
use crate::json::Json;

/// A node that takes longer does not hold up a deploy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// `POST /v1/open-ports`.
pub(super) async fn open_ports(
    State(manager): State<Arc<StackManager>>,
    Json(id): Json<String>,
) -> Json<BTreeSet<u16>> {
    Json(manager.own_open_ports(&id).await)
}

impl StackManager {
    /// The protection that a stack loses between two versions.
    pub(super) fn unprotected(&self, before: &Stack, after: &Stack) -> Vec<String> {
        let settings = self.context.cache.ingress().settings.clone();
        safeguards::removed(
            before,
            after,
            &self.context.route_surroundings(),
            &settings.unwrap_or_default(),
        )
    }

    /// Says if a plain `undo` would replace a service that a rollback has kept on its data.
    pub(super) async fn risk_of_undo(
        &self,
        before: &Stack,
        after: &Stack,
    ) -> Result<Option<String>, AgentError> {
        if let Some(service) = safeguards::replaced_on_data(before, after)
            && let Some(record) = self.current(&before.project.name).await?
            && record.note == ROLLBACK
        {
            return Ok(Some(format!(
                "this would take {service} back too, and its earlier version may not be able to read its data"
            )));
        }
        Ok(None)
    }

    /// Runs before anything of a request is stored, be it a secret or its migration. Other faults of the request are left to its decision.
    pub(super) async fn check_confirmation(
        &self,
        name: &str,
        request: &Request,
    ) -> Result<(), AgentError> {
        let (Some(before), false) = (self.context.cache.stack(name), request.is_confirmed) else {
            return Ok(());
        };
        let after = match &request.what {
            What::Intent(intent) => match &**intent {
                Intent::Up { project, options } if !options.is_scale && !options.is_update => {
                    let project = Project::from((**project).clone());
                    Stack::after_up(Some(&before.stack), &project, options, &Observed::default())
                        .ok()
                }
                _ => None,
            },
            undo @ What::Undo { .. } => match self.intent(name, undo.clone()).await {
                Ok(Intent::Restore { stack }) => Some(*stack),
                _ => None,
            },
        };
        if let (What::Undo { to: None }, Some(after)) = (&request.what, &after)
            && let Some(what) = self.risk_of_undo(&before.stack, after).await?
        {
            return Err(AgentError::failed(what).help(
                "nothing was changed. Restore its data, or check that it can; then add --yes",
            ));
        }
        let removed = after.map_or_default(|after| self.unprotected(&before.stack, &after));
        if removed.is_empty() {
            return Ok(());
        }
        let is_commit = matches!(&request.what, What::Intent(intent) if matches!(&**intent, Intent::Up { options, .. } if options.commit.is_some()));
        let help = if is_commit {
            format!(
                "nothing was changed. If that is meant, `wharfie git sync --force {name}` deploys this commit"
            )
        } else {
            "nothing was changed. Is an override file missing? If that is meant, add --yes"
                .to_owned()
        };
        Err(
            AgentError::failed(format!("{}: {}", safeguards::REFUSAL, removed.join("; ")))
                .help(help),
        )
    }

    /// Refuses a route that moves from an open port to a closed one while its containers stay. No rollout would notice that.
    pub(super) async fn check_route_ports(
        &self,
        before: &Stack,
        after: &Stack,
    ) -> Result<(), AgentError> {
        for name in before.active.intersection(&after.active) {
            let Some((old, new)) = before
                .project
                .any_service(name)
                .zip(after.project.any_service(name))
            else {
                continue;
            };
            let [had, has] =
                [old, new].map(|service| DeployDefaults::of(service).unwrap_or_default().ports);
            if had == has
                || services::revision(&before.project, old)
                    != services::revision(&after.project, new)
            {
                continue;
            }
            let nodes = self
                .context
                .nodes
                .remaining()
                .into_iter()
                .filter(|node| node.me || node.may_answer());
            let task = nodes.into_iter().find_map(|node| {
                let report = self.context.nodes.report_of(&node)?;
                let mut tasks = report
                    .containers
                    .iter()
                    .filter(|c| c.project == after.project.name && c.service == *name);
                Some((tasks.find(|c| c.is_task() && c.is_ready())?.clone(), node))
            });
            let Some((task, node)) = task else { continue };
            let [had, has] = [old, new]
                .map(|service| BTreeSet::from_iter(routed_ports(service, task.tcp_ports())));
            let open = self.open_ports_on(&node, &task.id).await;
            let (left, added) = (&had - &has, &has - &had);
            if let Some((left, closed)) = left.intersection(&open).next().zip(added.first())
                && added.is_disjoint(&open)
            {
                let what = format!(
                    "the route of {name} would lead to port {closed}, but {} listens at {left} and not there",
                    task.name
                );
                return Err(
                    AgentError::failed(what).help("the route stays as it was: correct its port")
                );
            }
        }
        Ok(())
    }

    /// Empty if they cannot be found out.
    async fn open_ports_on(&self, node: &Node, id: &str) -> BTreeSet<u16> {
        if node.me {
            return self.own_open_ports(id).await;
        }
        let asked = tokio::time::timeout(
            ANSWER_TIMEOUT,
            self.context.nodes.ask(node, routes::OPEN_PORTS, &id),
        );
        asked.await.ok().and_then(Result::ok).unwrap_or_default()
    }

    async fn own_open_ports(&self, id: &str) -> BTreeSet<u16> {
        let sockets = self.context.sockets_of(id).await.and_then(Result::ok);
        sockets.map_or_default(|sockets| &sockets.ports | &sockets.loopback_ports)
    }
}
