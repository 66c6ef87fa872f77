//! `wharfie image outdated`.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use wharfie_api::{UpdateInfo, routes};
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use crate::output::table::Table;
use crate::output::{self, Listing, say, warn};

#[derive(Debug, Args)]
pub(super) struct Outdated {
    /// Ask the registries now; nothing is deployed
    #[arg(long)]
    check: bool,

    /// Also list the services that are up to date
    #[arg(short, long)]
    all: bool,

    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
}

impl Outdated {
    pub(super) async fn run(&self, agent: &Client) -> Result<(), Failure> {
        let mut updates: Vec<UpdateInfo> = agent.call(routes::UPDATE_LS).await?;
        let mut failed = 0;
        if self.check {
            for stack in BTreeSet::from_iter(updates.into_iter().map(|update| update.stack)) {
                if let Err(failure) = agent.send(routes::UPDATE_CHECK.at([&stack]), &()).await {
                    warn(&format!(
                        "stack {stack} was not checked: {}",
                        failure.text()
                    ));
                    failed += 1;
                }
            }
            updates = agent.call(routes::UPDATE_LS).await?;
            failed += updates
                .iter()
                .filter(|update| update.error.is_some())
                .count();
        }
        let is_on = !updates.is_empty();
        updates.retain(|update| {
            self.all
                || update.available.is_some()
                || update.error.is_some()
                || update.checked.is_none()
        });
        match self.format {
            Listing::Json => output::lines(updates.iter().map(|update| json!(update).to_string()))?,
            _ if !is_on => say("No service has `x-wharfie.updates`"),
            _ if updates.is_empty() => say("All images are up to date"),
            _ => output::print(&table(&updates))?,
        }
        match failed {
            0 => Ok(()),
            _ => Err(Failure::failed(format!(
                "{} failed",
                wharfie_api::counted(failed, "check")
            ))),
        }
    }
}

fn table(updates: &[UpdateInfo]) -> String {
    let mut table = Table::new(10, ["SERVICE", "IMAGE", "AVAILABLE", "FIRST SEEN", "STATE"]);
    for update in updates {
        table.row([
            format!("{}/{}", update.stack, update.service),
            update.image.clone(),
            update.short_available(),
            update.seen.map(wharfie_api::time::show).unwrap_or_default(),
            update.describe(),
        ]);
    }
    table.render()
}
