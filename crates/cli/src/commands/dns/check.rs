//! `wharfie dns check`.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use serde_json::json;
use wharfie_api::dns::{CheckZone, Checked};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use crate::output::{self, Listing};

/// Standard port of DNS servers.
const PORT: u16 = 53;

/// Checks that the zone resolves, and prints the delegation records for the parent zone.
///
/// It checks the delegation on the parent zone's servers, queries each node for the zone, and looks
/// up the names through resolvers. The exit code is 1 if something is wrong.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie dns check\n  wharfie dns check --resolver 10.0.0.53 --parent 10.0.0.2\n  wharfie dns check --quiet || echo broken"
)]
pub(super) struct Check {
    /// Resolver to look names up with (repeatable) [default: those of this host]
    #[arg(long, value_name = "ADDRESS", value_parser = parse_server)]
    resolver: Vec<SocketAddr>,
    /// DNS server of the parent zone (repeatable) [default: those that the resolver finds]
    #[arg(long, value_name = "ADDRESS", value_parser = parse_server)]
    parent: Vec<SocketAddr>,
    /// Maximum number of names to look up through the resolvers
    #[arg(long, value_name = "NUMBER", default_value_t = 100)]
    names: usize,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print only problems
    #[arg(short, long)]
    quiet: bool,
}

/// Parses an address with an optional port.
fn parse_server(text: &str) -> Result<SocketAddr, String> {
    let plain = text.parse::<IpAddr>().map(|a| SocketAddr::new(a, PORT));
    let whole = plain.or_else(|_| text.parse());
    whole.map_err(|_| "write an address such as 10.0.0.53, or 10.0.0.53:5353".to_owned())
}

impl Check {
    pub(super) async fn run(&self, agent: &Client) -> Result<(), Failure> {
        let wanted = CheckZone {
            resolvers: self.resolver.clone(),
            parents: self.parent.clone(),
            names: self.names,
        };
        let checked: Checked = agent.send(routes::DNS_CHECK, &wanted).await?;
        let faults = checked.findings.iter().filter(|f| f.level == "fault");
        let faults = faults.count();
        let shown = checked.findings.iter();
        let shown = shown.filter(|f| !self.quiet || f.level != "ok");
        match self.format {
            Listing::Json => output::lines(
                shown.map(|f| json!({ "Level": f.level, "What": f.what }).to_string()),
            )?,
            Listing::Table => {
                output::lines(shown.map(|f| format!("{}: {}", f.level, f.what)))?;
                if !self.quiet {
                    output::print_raw(&format!("\n{}", checked.delegation))?;
                }
            }
        }
        match faults {
            0 => Ok(()),
            1 => Err(Failure::failed("the zone has 1 problem")),
            n => Err(Failure::failed(format!("the zone has {n} problems"))),
        }
    }
}
