//! `wharfie start`.

use std::future::pending;

use clap::Args;
use tokio::sync::Notify;
use wharfie_client::failure::Failure;
use wharfie_compose::model::Condition;
use wharfie_core::reconcile::lifecycle as plans;
use wharfie_core::{Intent, Operation, Plan};
use wharfie_host::Engine;

use super::lifecycle;
use super::up::within;
use crate::context::Context;
use crate::control::{Container, Control, Execution, Observed};

/// Starts existing containers, dependencies first.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie start web\n  wharfie start --wait --wait-timeout 60")]
pub(crate) struct Start {
    /// Wait until the services are running, or healthy if they have a health check
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, in seconds
    #[arg(long, requires = "wait", value_name = "SECONDS")]
    wait_timeout: Option<u32>,
    /// Services to start, or containers by name or id [default: all of the project]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl Start {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let mut waits = Plan::default();
        let mut stack = String::new();
        let depends = Notify::new();
        // Without an agent there are no other nodes.
        let nodes = super::node::nodes(&context.agent())
            .await
            .ok()
            .filter(|nodes| nodes.len() > 1);
        let ask = lifecycle::ask(context, &self.services, |target, seen, services| {
            stack.clone_from(&target.name);
            let meant = |c: &&Container| {
                !c.oneoff && (services.is_empty() || services.contains(&c.service))
            };
            let mut containers = seen.containers.iter().filter(meant).peekable();
            let has_jobs = target
                .project()
                .and_then(wharfie_core::jobs::first_service)
                .is_some();
            let reported = nodes
                .iter()
                .flatten()
                .flat_map(|n| &n.report)
                .flat_map(|r| &r.containers);
            let is_elsewhere = reported
                .filter(|c| c.project == target.name)
                .any(|c| meant(&&Container::from(c)));
            if containers.peek().is_none() && !has_jobs && !is_elsewhere {
                return Err(Failure::failed(format!(
                    "project {:?} has no container to start",
                    target.name
                ))
                .help("create and start its containers with `wharfie up -d`"));
            }
            for container in containers {
                let wait = Operation::Wait {
                    service: container.service.clone(),
                    name: container.name.clone(),
                    // The executor waits for `healthy` if the container has a health check.
                    condition: Condition::Started,
                    required: true,
                    elsewhere: false,
                };
                waits.push(wait, Vec::new());
            }
            let plan = plans::start(target.project(), seen, &services);
            if plan
                .steps
                .iter()
                .any(|s| matches!(s.operation, Operation::Wait { .. }))
            {
                depends.notify_one();
            }
            let intent = Intent::Start {
                project: target.definition(),
                services,
            };
            Ok((intent, plan))
        });
        let words = ["start", "Starting", "Started"];
        let start = |engine: Engine, id: String| async move { engine.start(&id).await };
        let is_stopped = |c: &Container| !c.is_running();
        // `--wait-timeout` does not limit the start itself. It applies as soon as the plan contains
        // waits for dependencies.
        let late = async {
            depends.notified().await;
            within(self.wait_timeout, pending()).await
        };
        let named = tokio::select! {
            done = ask => done,
            late = late => late,
        };
        named?.each(context, words, is_stopped, start).await?;
        if !self.wait || waits.is_empty() {
            return Ok(());
        }
        let control = Control::connect_for(context, &stack, None).await?;
        let (seen, execution) = (Observed::default(), Execution::default());
        let progress = context.progress();
        // The containers are already started, so this plan only waits.
        let waiting = control.execute(None, &seen, &waits, &execution, &progress);
        within(self.wait_timeout, waiting).await
    }
}
