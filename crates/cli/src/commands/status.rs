//! `wharfie status`.

use clap::Args;
use serde_json::json;
use wharfie_api::failure::Failure;
use wharfie_api::{NodeState, StackInfo};

use super::node;
use crate::context::Context;
use crate::output::{self, Listing, when};

/// Shows an overview of the cluster, and its problems.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie status\n  wharfie status --format json\n  wharfie status --quiet || echo degraded"
)]
pub(crate) struct Status {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,

    /// Print only the first problem, with exit code 1; print nothing if there is none
    #[arg(short, long)]
    quiet: bool,
}

impl Status {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let nodes = node::nodes(&agent).await?;
        let stacks: Vec<StackInfo> = agent.get("/v1/stacks").await?;
        let lost: Vec<String> = agent.get("/v1/lost").await?;
        let up = nodes.iter().filter(|n| n.state == NodeState::Up).count();
        // The last reports of unreachable nodes are outdated.
        let there = nodes.iter().filter(|n| n.may_answer());
        let containers = there.filter_map(|n| n.report.as_ref());
        let containers = containers.flat_map(|r| &r.containers);
        let running = containers.filter(|c| c.is_running()).count();
        let mut problems: Vec<String> = nodes.iter().flat_map(node::describe_problems).collect();
        problems.extend(lost);
        // Older agents have no jobs.
        problems.extend(
            agent
                .get::<Vec<String>>("/v1/job-alarms")
                .await
                .unwrap_or_default(),
        );
        for stack in &stacks {
            let of = |what: &str| format!("stack {}: {what}", stack.name);
            problems.extend(stack.trouble.iter().map(|t| of(t)));
            let tasks = stack.troubles.iter();
            problems.extend(tasks.map(|t| of(&t.told(when::now_nanos() / 1_000_000))));
        }
        let mut notes: Vec<String> = stacks.iter().filter_map(|s| s.stays.clone()).collect();
        for stack in &stacks {
            let said = stack.tied.iter().chain(&stack.pods).chain(&stack.sleep);
            notes.extend(said.map(|t| format!("stack {}: {t}", stack.name)));
        }
        let there = nodes.iter().filter(|n| n.may_answer());
        let boot = there.filter_map(|n| Some((n.name.as_str(), &n.report.as_ref()?.boot)));
        let boot = wharfie_core::boot::status(boot);
        problems.extend(boot.problems);
        notes.extend(boot.notes);
        let info = agent.info().await?;
        notes.extend(info.into_iter().flat_map(|i| i.notes));
        if self.quiet {
            return match problems.first() {
                Some(first) => Err(Failure::failed(first.clone())),
                None => Ok(()),
            };
        }
        if matches!(self.format, Listing::Json) {
            let status = json!({
                "Nodes": nodes.len(),
                "NodesUp": up,
                "Stacks": stacks.len(),
                "Running": running,
                "Troubles": problems,
                "Notes": notes,
            });
            return output::line(&status.to_string());
        }
        output::line(&format!(
            "{} up of {}; {}; {} running",
            up,
            counted(nodes.len(), "node"),
            counted(stacks.len(), "stack"),
            counted(running, "container"),
        ))?;
        if problems.is_empty() {
            output::line("All is well")?;
        }
        let problems = problems.into_iter().map(|t| format!("! {t}"));
        Ok(output::lines(problems.chain(notes))?)
    }
}

fn counted(n: usize, what: &str) -> String {
    if n == 1 {
        format!("1 {what}")
    } else {
        format!("{n} {what}s")
    }
}
