//! `wharfie token`.

use clap::Args;
use serde_json::json;
use wharfie_api::routes;
use wharfie_api::{TokenReply, TokenRequest};
use wharfie_client::failure::Failure;

use super::access::credentials::Credentials;
use crate::context::Context;
use crate::control::Control;
use crate::output::{self, Listing};

/// Creates a token with which another host can join this node's cluster.
///
/// The first token creates the cluster: from then on the agent listens for other nodes on 7700/udp.
/// A token works once and expires. Keep it secret: anyone who has it can join the cluster.
///
/// `create`, `ls` and `revoke` manage the tokens with which users log in.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:\n  wharfie token                  then run on the new node: wharfie join TOKEN\n  wharfie token --count 2        for two new nodes\n  wharfie token --ttl 10m"
)]
pub(crate) struct Token {
    #[command(subcommand)]
    of_users: Option<Credentials>,

    /// Time until the token expires
    #[arg(long, default_value = "1h", value_name = "DURATION")]
    ttl: String,

    /// Number of tokens to create, one for each new node
    #[arg(short = 'n', long, default_value_t = 1, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1000))]
    count: u16,

    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
}

/// Parses the value of `--ttl`: a duration as in compose files, or a number of days.
pub(super) fn seconds(text: &str) -> Result<u64, Failure> {
    let days = text
        .strip_suffix('d')
        .and_then(|days| days.parse::<u32>().ok());
    let other =
        || u64::try_from(wharfie_compose::units::parse_duration(text).ok()? / 1_000_000_000).ok();
    let seconds = days.map(|days| u64::from(days) * 24 * 3600).or_else(other);
    seconds.filter(|seconds| *seconds > 0).ok_or_else(|| {
        Failure::usage(format!(
            "--ttl: {text:?} is not a duration of at least one second"
        ))
        .help("write it as in 10m, 1h or 7d")
    })
}

impl Token {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if let Some(command) = &self.of_users {
            return command.run(context).await;
        }
        let ttl = seconds(&self.ttl)?;
        let control = Control::acting(context).await?;
        let request = TokenRequest { ttl };
        let mut tokens: Vec<TokenReply> = Vec::new();
        for _ in 0..self.count {
            tokens.push(control.agent().send(routes::JOIN_TOKEN, &request).await?);
        }
        if matches!(self.format, Listing::Json) {
            return Ok(output::lines(tokens.iter().map(|reply| {
                json!({
                    "Token": reply.token,
                    "Expires": reply.expires,
                    "Addresses": reply.addresses,
                })
                .to_string()
            }))?);
        }
        let subject = if self.count == 1 {
            "Valid"
        } else {
            "Each is valid"
        };
        output::say(&format!(
            "{subject} for one node, for {}. On the new node, run: wharfie join TOKEN",
            self.ttl
        ));
        if tokens.iter().any(|reply| reply.addresses.is_empty()) {
            output::warn(
                "this node does not know its own address, so new nodes can only find it by multicast; to use another network, set `cluster-advertise` in the agent's settings on this node",
            );
        }
        Ok(output::lines(tokens.iter().map(|reply| &reply.token))?)
    }
}
