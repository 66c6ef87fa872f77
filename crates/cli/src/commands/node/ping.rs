//! `wharfie node ping`.

use clap::Args;
use wharfie_api::nodes::{self, PathKind, milliseconds};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use crate::output::{self, Listing};

/// Tests the path to a node, and names the ports that would give a better one.
///
/// The pings come from the node that answers your commands. The exit code is 1 if containers on the
/// two nodes cannot reach each other, and 4 if the other agent does not answer.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node ping home")]
pub(super) struct Ping {
    /// Name, id, or id prefix
    #[arg(value_name = "NODE")]
    node: String,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
}

impl Ping {
    pub(super) async fn run(&self, agent: &Client) -> Result<(), Failure> {
        let members = super::nodes(agent).await?;
        let node = nodes::find(&members, &self.node)?;
        let ping = agent.call(routes::NODE_PING.at([&node.id])).await?;
        if matches!(self.format, Listing::Json) {
            output::line(
                &serde_json::to_string(&ping).map_err(|e| Failure::failed(e.to_string()))?,
            )?;
        } else {
            output::lines(describe(&ping))?;
        }
        if ping.containers_answer == Some(false) {
            return Err(Failure::failed(format!(
                "containers cannot reach those on node {}",
                ping.node
            ))
            .help("`wharfie status` names the likely cause within half a minute"));
        }
        Ok(())
    }
}

fn describe(ping: &nodes::Ping) -> Vec<String> {
    let path = &ping.path;
    let times: Vec<String> = ping
        .round_trips_us
        .iter()
        .copied()
        .map(milliseconds)
        .collect();
    let route = match path.kind {
        _ if !path.containers_via_agents => "direct",
        PathKind::Relayed => "through the relay",
        _ => "through the agents",
    };
    let answer = match ping.containers_answer {
        Some(true) => "a probe was answered",
        Some(false) => "a probe got no answer",
        None => "not probed, since the nodes share no network",
    };
    let rows = [
        ("path", Some(path.describe())),
        ("address", path.address.clone()),
        ("round trips", Some(times.join(", "))),
        (
            "loss",
            Some(format!(
                "{}.{} % of all packets so far",
                path.loss_permille / 10,
                path.loss_permille % 10
            )),
        ),
        ("tunnel MTU", ping.mtu.map(|mtu| mtu.to_string())),
        ("containers", Some(format!("{route}; {answer}"))),
        ("advice", ping.advice.clone()),
    ];
    rows.into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<12} {}", value?)))
        .collect()
}
