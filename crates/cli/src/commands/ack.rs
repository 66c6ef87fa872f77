//! `wharfie ack`.

use clap::Args;
use wharfie_api::conditions::Acknowledge;
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output;

/// Acknowledges events that stay in `status`: failovers, rollbacks, failed updates.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie ack shop\n  wharfie ack --all")]
pub(crate) struct Ack {
    /// Stack [default: the project]
    #[arg(value_name = "STACK")]
    stack: Option<String>,

    /// Acknowledge the events of all stacks, and of the cluster
    #[arg(short, long, conflicts_with = "stack")]
    all: bool,
}

impl Ack {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let stack = if self.all {
            None
        } else {
            Some(context.stack(self.stack.as_ref())?)
        };
        if context.dry_run() {
            let of = stack.as_deref().unwrap_or("all stacks");
            return output::line(&format!("acknowledge the events of {of}"));
        }
        let ended = context
            .agent()
            .send(routes::ACKNOWLEDGE, &Acknowledge { stack })
            .await?;
        if ended.is_empty() {
            output::say("Nothing to acknowledge");
        }
        Ok(output::lines(
            ended
                .iter()
                .map(|event| format!("acknowledged: {}", event.text)),
        )?)
    }
}
