//! `wharfie status`.

use clap::Args;
use serde_json::json;
use wharfie_api::conditions::Summary;
use wharfie_api::conditions::verdict;
use wharfie_api::counted;
use wharfie_api::ingress::CheckRoutes;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output::{self, Listing};

/// Shows whether all is well, what is wrong, and what to do about it.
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

    /// Try every route from every node, however large the cluster is
    #[arg(long)]
    all_routes: bool,
}

impl Status {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let check = CheckRoutes {
            max_age_ms: 0,
            all: self.all_routes,
        };
        let Summary {
            nodes,
            nodes_up,
            stacks,
            running,
            conditions: problems,
            notes,
        } = context.agent().summary(&check).await?;
        if self.quiet {
            return match problems.first() {
                Some(first) => Err(Failure::failed(&first.text)),
                None => Ok(()),
            };
        }
        if matches!(self.format, Listing::Json) {
            let status = json!({
                "Nodes": nodes,
                "NodesUp": nodes_up,
                "Stacks": stacks,
                "Running": running,
                "Troubles": problems.iter().map(|p| &p.text).collect::<Vec<_>>(),
                "Fixes": problems.iter().map(|p| &p.fix).collect::<Vec<_>>(),
                "Conditions": problems,
                "Notes": notes,
            });
            return output::line(&status.to_string());
        }
        let mut lines = vec![verdict(&problems)];
        // Replicas of a service fail together, and have the same fix.
        for group in problems.chunk_by(|one, other| one.fix == other.fix) {
            lines.extend(group.iter().map(|problem| format!("! {}", problem.text)));
            lines.push(format!("  fix: {}", group[0].fix));
        }
        lines.push(format!(
            "{} up of {}; {}; {} running",
            nodes_up,
            counted(nodes, "node"),
            counted(stacks, "stack"),
            counted(running, "container"),
        ));
        Ok(output::lines(lines.into_iter().chain(notes))?)
    }
}
