//! `wharfie director release`.

use clap::Args;
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output;

/// Removes all director addresses and names from the nodes, and deletes the director's settings.
///
/// Containers keep running. Addresses that Wharfie did not add stay unchanged.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie director release")]
pub(super) struct Release {}

impl Release {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if context.dry_run() {
            return output::line("release all addresses, and delete the director's settings");
        }
        let agent = context.agent();
        let gone: usize = agent.call(routes::DIRECTOR_RELEASE).await?;
        output::line(&match gone {
            1 => "released 1 address".to_owned(),
            n => format!("released {n} addresses"),
        })
    }
}
