//! `wharfie dns add` and `rm`.

use clap::Args;
use wharfie_api::dns::{AddRecord, Edited, RemoveRecord};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use super::print_changes;
use crate::context::Context;

/// Adds records to the zone.
///
/// Write names without the zone: "@" is the zone itself, "*.test" matches every name below "test".
/// Write values as in a zone file.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie dns add www A 192.0.2.10 192.0.2.11\n  wharfie dns add www A 192.0.2.12 --replace --ttl 5m\n  wharfie dns add wiki CNAME wiki.example.net.\n  wharfie dns add @ MX '10 mail.example.net.'"
)]
pub(super) struct Add {
    /// Name in the zone
    #[arg(value_name = "NAME")]
    name: String,
    /// Record type: A, AAAA, CAA, CNAME, MX, NS, PTR, SRV, TXT, or TYPE with a number
    #[arg(value_name = "TYPE")]
    kind: String,
    /// Value of the record
    #[arg(value_name = "VALUE", required = true)]
    values: Vec<String>,
    /// Time to live (TTL) [default: 1h, or that of existing records with this name and type]
    #[arg(long, value_name = "DURATION")]
    ttl: Option<String>,
    /// Replace the records that were added with this name and type
    #[arg(long)]
    replace: bool,
}

/// Removes records that were added to the zone.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie dns rm www                    all records added with this name\n  wharfie dns rm www A\n  wharfie dns rm www A 192.0.2.10"
)]
pub(super) struct Rm {
    /// Name in the zone
    #[arg(value_name = "NAME")]
    name: String,
    /// Only records of this type
    #[arg(value_name = "TYPE")]
    kind: Option<String>,
    /// Only the record with this value
    #[arg(value_name = "VALUE")]
    value: Option<String>,
}

/// Parses a duration such as 90, 5m or 1h into seconds.
fn parse_seconds(text: &str) -> Result<u32, Failure> {
    let plain = text.parse::<u32>().ok();
    let units = || {
        let nanoseconds = wharfie_compose::units::parse_duration(text).ok()?;
        u32::try_from(nanoseconds / 1_000_000_000).ok()
    };
    // A TTL has 31 bits (RFC 2181 section 8).
    let read = plain.or_else(units).filter(|s| *s <= i32::MAX as u32);
    read.ok_or_else(|| {
        Failure::usage(format!("--ttl: {text:?} is not a duration"))
            .help("write it as in 60, 5m or 1h")
    })
}

impl Add {
    pub(super) async fn run(&self, agent: &Client, context: &Context) -> Result<(), Failure> {
        let wanted = AddRecord {
            name: self.name.clone(),
            kind: self.kind.clone(),
            values: self.values.clone(),
            ttl: self.ttl.as_deref().map(parse_seconds).transpose()?,
            replace: self.replace,
            dry_run: context.dry_run(),
        };
        let edited: Edited = agent.send(routes::DNS_ADD, &wanted).await?;
        print_changes(&edited, context.dry_run())
    }
}

impl Rm {
    pub(super) async fn run(&self, agent: &Client, context: &Context) -> Result<(), Failure> {
        let wanted = RemoveRecord {
            name: self.name.clone(),
            kind: self.kind.clone(),
            value: self.value.clone(),
            dry_run: context.dry_run(),
        };
        let edited: Edited = agent.send(routes::DNS_RM, &wanted).await?;
        print_changes(&edited, context.dry_run())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttls_are_parsed_with_and_without_units() {
        assert_eq!(parse_seconds("60").unwrap(), 60);
        assert_eq!(parse_seconds("1h30m").unwrap(), 5_400);
        assert!(parse_seconds("soon").is_err() && parse_seconds("-5s").is_err());
        assert!(parse_seconds("99999999999").is_err());
    }
}
