//! `wharfie reload`.

use clap::Args;
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output;

/// Makes the agent reload its settings, without a restart.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie reload")]
pub(crate) struct Reload {}

impl Reload {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let changed: Vec<String> = context.agent().call(routes::AGENT_RELOAD).await?;
        Ok(output::lines([if changed.is_empty() {
            "nothing changed".to_owned()
        } else {
            format!("changed: {}", changed.join(", "))
        }])?)
    }
}
