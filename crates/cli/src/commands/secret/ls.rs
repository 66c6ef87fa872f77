//! `ls` and `inspect`.

use clap::Args;
use jiff::Timestamp;
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_api::routes;
use wharfie_api::secrets::SecretInfo;
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::secrets::Kind;

use crate::output::table::Table;
use crate::output::{self, Listing};

/// Lists the secrets or configs of the cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie secret ls\n  wharfie config ls --format json")]
pub(crate) struct Ls {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print names only
    #[arg(short, long)]
    quiet: bool,
}

/// Shows details of secrets or configs, without their contents.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie secret inspect db_password")]
pub(crate) struct Inspect {
    /// Names
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

fn time(info: &SecretInfo) -> Timestamp {
    Timestamp::from_millisecond(info.time).unwrap_or_default()
}

fn details(info: &SecretInfo) -> Value {
    json!({
        "Name": info.name,
        "ID": info.id,
        "Version": info.revision,
        "UpdatedAt": time(info).to_string(),
        "Size": info.size,
        "Labels": info.labels,
        "UsedBy": info.used_by,
        "Nodes": info.nodes,
        "File": info.file,
    })
}

impl Ls {
    /// Whether it has no options.
    pub(super) fn is_plain(&self) -> bool {
        self.format == Listing::Table && !self.quiet
    }

    pub(super) async fn run(&self, kind: Kind, agent: &Client) -> Result<(), Failure> {
        let infos: Vec<SecretInfo> = agent.call(routes::SECRET_LS.at([kind.word()])).await?;
        if self.quiet {
            return Ok(output::lines(infos.iter().map(|i| &i.name))?);
        }
        if self.format == Listing::Json {
            return Ok(output::lines(infos.iter().map(|i| details(i).to_string()))?);
        }
        let mut table = Table::new(20, ["NAME", "UPDATED", "SIZE", "USED BY", "NODES"]);
        for info in &infos {
            table.row([
                info.name.clone(),
                wharfie_api::time::show(info.time),
                bytes::decimal(info.size),
                info.used_by.join(", "),
                info.nodes.join(", "),
            ]);
        }
        Ok(output::print(&table.render())?)
    }
}

impl Inspect {
    pub(super) async fn run(&self, kind: Kind, agent: &Client) -> Result<(), Failure> {
        let infos: Vec<SecretInfo> = agent.call(routes::SECRET_LS.at([kind.word()])).await?;
        let mut found = Vec::new();
        for name in &self.names {
            let info = infos.iter().find(|i| i.name == *name).ok_or_else(|| {
                let word = kind.word();
                Failure::failed(format!("there is no {word} {name}"))
                    .help(format!("`wharfie {word} ls` lists them"))
            })?;
            found.push(details(info));
        }
        Ok(output::json(&json!(found))?)
    }
}
