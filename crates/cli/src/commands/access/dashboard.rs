//! `wharfie dashboard`.

use clap::Args;
use wharfie_api::access::{IssuedLink, NewLink};
use wharfie_api::counted;
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use super::{only_says, plain_name};
use crate::context::Context;
use crate::control::Control;
use crate::output;

/// Prints a link that logs a browser in to the dashboard.
///
/// The link works once, for ten minutes. Until a user has a password or a token, the dashboard
/// listens on the node's loopback only.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie dashboard\n  wharfie dashboard --user ada")]
pub(crate) struct Dashboard {
    /// Log in as this user [default: yourself]
    #[arg(long, value_name = "NAME", value_parser = plain_name)]
    user: Option<String>,
    /// End the sessions of all browsers instead
    #[arg(long, conflicts_with = "user")]
    log_out_all: bool,
}

impl Dashboard {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        if only_says(
            context,
            if self.log_out_all {
                "end all sessions"
            } else {
                "create a link"
            },
        )? {
            return Ok(());
        }
        let agent = context.agent();
        if agent.info().await?.is_none() {
            Control::acting(context).await?;
        }
        if self.log_out_all {
            let ended: usize = agent.call(routes::DASHBOARD_LOG_OUT_ALL).await?;
            output::say(&format!("Ended {}", counted(ended, "session")));
            return Ok(());
        }
        let link: IssuedLink = agent
            .send(routes::DASHBOARD_LINK, &NewLink { user: self.user })
            .await?;
        let (url, advice) = describe(&link, agent.url());
        output::line(&url)?;
        output::say("The link works once, for ten minutes.");
        advice.iter().for_each(|line| output::say(line));
        Ok(())
    }
}

/// The URL of a link, and advice for those whose browser does not reach it. `context` is the URL of a remote agent.
fn describe(link: &IssuedLink, context: Option<&str>) -> (String, Vec<String>) {
    let IssuedLink { path, node, .. } = link;
    let own_authority = "The certificate is from the cluster's own authority: `wharfie ingress ca` prints its root.".to_owned();
    let remote = link.remote.as_ref().map(|host| format!("https://{host}"));
    let https = context
        .filter(|url| url.starts_with("https://"))
        .map(str::to_owned)
        .or(remote);
    match (https, link.local) {
        (Some(https), local) => {
            let on_node = local.map(|local| format!("On {node} itself: http://{local}{path}"));
            (
                format!("{https}{path}"),
                on_node.into_iter().chain([own_authority]).collect(),
            )
        }
        (None, Some(local)) => {
            let advice = [
                format!(
                    "From another machine, forward the port first: ssh -L {}:{local} {node}",
                    local.port()
                ),
                "To open the dashboard to the network, run `wharfie user add` and `wharfie user password`."
                    .to_owned(),
            ];
            (format!("http://{local}{path}"), advice.into())
        }
        (None, None) => (path.clone(), Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_leads_where_the_user_can_reach_the_node() {
        let link = |remote: Option<&str>| IssuedLink {
            path: "/ui/login#x".to_owned(),
            local: "127.0.0.1:7701".parse().ok(),
            remote: remote.map(str::to_owned),
            node: "h1".to_owned(),
            expires: 0,
        };
        let (url, advice) = describe(&link(None), Some("ssh://h1"));
        assert_eq!(url, "http://127.0.0.1:7701/ui/login#x");
        assert!(
            advice[0].ends_with("ssh -L 7701:127.0.0.1:7701 h1"),
            "{advice:?}"
        );
        let open = link(Some("10.0.0.1:7701"));
        assert_eq!(describe(&open, None).0, "https://10.0.0.1:7701/ui/login#x");
        assert_eq!(
            describe(&open, Some("https://prod:443")).0,
            "https://prod:443/ui/login#x"
        );
    }
}
