//! `wharfie dns import`.

use std::path::PathBuf;

use clap::Args;
use wharfie_api::dns::{Edited, ImportRecords};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use super::print_changes;
use crate::context::Context;
use crate::{input, output};

/// Maximum size of a zone file, in bytes. As JSON it must fit into a request to the agent.
const MAX_FILE_BYTES: usize = 8 << 20;

/// Adds the records of a zone file to the zone.
///
/// If the file has errors, the command lists all of them and imports nothing. It skips the zone's
/// SOA record and the NS records of nodes, because the cluster generates these.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie dns import zone.db --dry-run     show what it would add\n  wharfie dns import zone.db\n  wharfie dns import --replace zone.db     and remove added records that are not in the file"
)]
pub(super) struct Import {
    /// The zone file ("-" is standard input)
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Remove added records that are not in the file
    #[arg(long)]
    replace: bool,
}

impl Import {
    pub(super) async fn run(&self, agent: &Client, context: &Context) -> Result<(), Failure> {
        let (file, text) =
            input::read_argument(&self.file, MAX_FILE_BYTES, "split it into several files")?;
        let wanted = ImportRecords {
            file: file.clone(),
            text,
            replace: self.replace,
            dry_run: context.dry_run(),
        };
        let edited: Edited = agent.send(routes::DNS_IMPORT, &wanted).await?;
        if !edited.faults.is_empty() {
            edited.faults.iter().for_each(|fault| output::say(fault));
            let count = match edited.faults.len() {
                1 => "an error".to_owned(),
                n => format!("{n} errors"),
            };
            return Err(Failure::usage(format!(
                "{file} has {count}: nothing was imported"
            )));
        }
        print_changes(&edited, context.dry_run())
    }
}
