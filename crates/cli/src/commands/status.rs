//! `wharfie status`.

use clap::Args;
use serde_json::json;
use wharfie_api::failure::Failure;
use wharfie_api::status::counted;

use crate::context::Context;
use crate::output::{self, Listing, when};

/// Shows whether the cluster is healthy, and lists its problems.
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
        let status = wharfie_api::status::Status::fetch(&context.agent()).await?;
        let (nodes, stacks, up, running) = (
            &status.nodes,
            &status.stacks,
            status.nodes_up(),
            status.running(),
        );
        let problems = status.problems(when::now_nanos() / 1_000_000).into_iter();
        let problems: Vec<String> = problems.map(|problem| problem.text).collect();
        let notes = status.notes();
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
