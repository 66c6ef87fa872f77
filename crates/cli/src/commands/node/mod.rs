//! `wharfie node`.

mod add;
mod back;
mod confirm_down;
mod firewall;
mod ping;
mod promote;
mod remove;
mod upgrade;
mod what_if;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_api::nodes::{NodePath, PathKind};
use wharfie_api::routes;
use wharfie_api::{Labels, Node as Member, NodeState};
use wharfie_client::Client;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output::table::Table;
use crate::output::{self, Listing, format};

/// Manages the nodes of the cluster.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie node add root@h1 root@h2 root@h3\n  wharfie node ls\n  wharfie node inspect h2\n  wharfie node label h2 rack=7 ssd=true\n  wharfie node drain h3\n  wharfie node rm h3\n  wharfie node upgrade --all"
)]
pub(crate) struct Node {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Add(add::Add),
    Ls(Ls),
    Inspect(Inspect),
    Ping(ping::Ping),
    Label(Label),
    Drain(Drain),
    Undrain(Undrain),
    WhatIf(what_if::WhatIf),
    ConfirmDown(confirm_down::ConfirmDown),
    Rm(remove::Rm),
    Upgrade(upgrade::Upgrade),
    RestoreState(back::RestoreState),
    Admits(back::Admits),
}

/// Lists the nodes.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  wharfie node ls\n  wharfie node ls --format json")]
struct Ls {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print names only
    #[arg(short, long)]
    quiet: bool,
}

/// Shows all details of nodes, as JSON.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node inspect h2")]
struct Inspect {
    /// Names, ids, or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

/// Sets or removes labels of a node.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie node label h2 rack=7\n  wharfie node label h2 rack-       remove the label \"rack\""
)]
struct Label {
    /// Name, id, or id prefix
    #[arg(value_name = "NODE")]
    node: String,
    /// Labels to set or remove
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    labels: Vec<String>,
}

/// Moves all tasks from nodes to other nodes.
///
/// Volumes with `standby` move with their tasks. Other tasks with local data stay, and are listed:
/// `--volumes` moves those too, and stops each of them for a moment. If the cluster publishes DNS records,
/// the command ends once visitors have stopped using the node's address.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node drain h3")]
struct Drain {
    /// Names, ids, or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Also move volumes without `standby`, with their tasks
    #[arg(long)]
    volumes: bool,
}

/// Allows tasks on drained nodes again.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node undrain h3")]
struct Undrain {
    /// Names, ids, or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
}

impl Node {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        match &self.what {
            What::Add(add) => add.run(context).await,
            What::Upgrade(upgrade) => upgrade.run(context).await,
            What::RestoreState(restore) => restore.run(context),
            What::Admits(admits) => admits.run(&agent).await,
            What::Ls(ls) => ls.run(&agent).await,
            What::Ping(ping) => ping.run(&agent).await,
            What::Inspect(inspect) => {
                let nodes = nodes(&agent).await?;
                for wanted in &inspect.nodes {
                    let node = wharfie_api::nodes::find(&nodes, wanted)?;
                    let text = serde_json::to_string_pretty(node);
                    output::line(&text.map_err(|e| Failure::failed(e.to_string()))?)?;
                }
                Ok(())
            }
            What::Label(label) => label.run(&agent).await,
            What::Drain(drain) => drain.run(context).await,
            What::Undrain(undrain) => set_drained(&agent, &undrain.nodes, false).await.map(drop),
            What::WhatIf(what_if) => what_if.run(context).await,
            What::ConfirmDown(confirm) => confirm.run(context).await,
            What::Rm(rm) => rm.run(context).await,
        }
    }
}

/// The results of all hosts, or the failures of all that failed.
fn all_or_failures<T>(
    results: impl IntoIterator<Item = Result<T, Failure>>,
) -> Result<Vec<T>, Failure> {
    let (mut values, mut failures) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(failure) => failures.push(failure),
        }
    }
    if failures.is_empty() {
        Ok(values)
    } else {
        Err(Failure::all(failures))
    }
}

impl Drain {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let drained = set_drained(&agent, &self.nodes, true).await?;
        for node in &drained {
            if self.volumes {
                super::volume::move_all_from(context, node, &nodes(&agent).await?).await?;
            }
            let leaving = remove::leaving_sets(context, node).await;
            for set in &leaving {
                output::say(&format!(
                    "{} moves to its standby",
                    set.members.join(" and ")
                ));
            }
            let plan = agent.call(routes::NODE_DRAIN_PLAN.at([&node.id])).await?;
            remove::warn_of_staying_tasks(node, &plan, &leaving);
        }
        if announce_wait_for_visitors(&agent).await? {
            let request = wharfie_api::Drain {
                drained: true,
                waits: true,
            };
            let waits = drained
                .iter()
                .map(|node| agent.send(routes::NODE_DRAIN.at([&node.id]), &request));
            all_or_failures(wharfie_spawn::join_all(waits).await)?;
        }
        Ok(())
    }
}

/// Returns whether the cluster publishes DNS records, so that a drain waits for their TTL.
async fn announce_wait_for_visitors(agent: &Client) -> Result<bool, Failure> {
    let settings = agent.call(routes::INGRESS_LS).await?.settings;
    let publishing = settings.and_then(|settings| settings.publish_dns);
    if let Some(publishing) = &publishing {
        output::say(&format!(
            "Waiting until no public name sends visitors there; its records have a TTL of {} s",
            publishing.ttl
        ));
    }
    Ok(publishing.is_some())
}

async fn set_drained(
    agent: &Client,
    names: &[String],
    drained: bool,
) -> Result<Vec<Member>, Failure> {
    let nodes = nodes(agent).await?;
    // Change nothing unless all of them exist.
    let found = names.iter().map(|n| wharfie_api::nodes::find(&nodes, n));
    let found = found.collect::<Result<Vec<_>, _>>()?;
    for node in &found {
        if drained {
            let plan = agent.call(routes::NODE_DRAIN_PLAN.at([&node.id])).await?;
            for task in plan.iter().filter(|task| task.is_recreated) {
                output::warn(&format!(
                    "{}: {} gets a new container, because the stack's networks are extended to the other nodes",
                    task.stack, task.placement.task
                ));
            }
        }
        let route = routes::NODE_DRAIN.at([&node.id]);
        agent
            .send(
                route,
                &wharfie_api::Drain {
                    drained,
                    waits: false,
                },
            )
            .await?;
        output::say(&if drained {
            format!(
                "Draining {}: its tasks move to other nodes where possible",
                node.name
            )
        } else {
            format!("{} accepts tasks again", node.name)
        });
    }
    Ok(found.into_iter().cloned().collect())
}

/// Gets the nodes from the agent.
pub(super) async fn nodes(agent: &Client) -> Result<Vec<Member>, Failure> {
    agent.call(routes::NODE_LS).await
}

impl Ls {
    async fn run(&self, agent: &Client) -> Result<(), Failure> {
        let nodes = nodes(agent).await?;
        if self.quiet {
            return Ok(output::lines(nodes.into_iter().map(|n| n.name))?);
        }
        if matches!(self.format, Listing::Json) {
            return Ok(output::lines(nodes.iter().map(|n| row(n).to_string()))?);
        }
        let headers = [
            "NAME",
            "ID",
            "STATE",
            "SINCE",
            "CONTAINERS",
            "CPUS",
            "MEMORY",
            "ENGINE",
            "ADDRESS",
            "SITE",
            "PATH",
            "LABELS",
        ];
        let mut table = Table::new(0, headers).with_minor(&["ID", "ENGINE", "CPUS", "MEMORY"]);
        for node in &nodes {
            let report = node.report.clone().unwrap_or_default();
            let running = report.containers.iter().filter(|c| c.is_running()).count();
            // The last report of an unreachable node is outdated.
            let running = if node.may_answer() {
                running.to_string()
            } else {
                "-".to_owned()
            };
            let labels: Vec<String> = node
                .labels
                .iter()
                .map(|(k, v)| format!("{k}={v}"))
                .collect();
            let drained = if node.drained { ", drained" } else { "" };
            let here = if node.me { " (here)" } else { "" };
            let state = format!("{}{drained}{here}", state(node.state));
            let distant = node.path.as_ref().filter(|path| path.kind != PathKind::Lan);
            let outer = distant.and_then(|path| path.address.as_ref());
            table.row([
                node.name.to_string(),
                node.id.chars().take(10).collect(),
                state,
                format::ago(node.since / 1000, wharfie_time::now_seconds()),
                running,
                report.cpus.to_string(),
                bytes::binary(report.memory),
                report.engine,
                // Nodes at several sites may have the same private address.
                outer
                    .or(node.addresses.first())
                    .cloned()
                    .unwrap_or_default(),
                node.site().to_owned(),
                node.path
                    .as_ref()
                    .map(NodePath::summary)
                    .unwrap_or_default(),
                labels.join(","),
            ]);
        }
        output::line(table.render().trim_end())
    }
}

/// The name of a state.
pub(super) fn state(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Suspect => "suspect",
        NodeState::Down => "down",
        NodeState::Removed => "removed",
    }
}

fn row(node: &Member) -> Value {
    let report = node.report.clone().unwrap_or_default();
    json!({
        "Name": node.name,
        "ID": node.id,
        "State": state(node.state),
        "Drained": node.drained,
        "Here": node.me,
        "Since": node.since,
        "Containers": report.containers.len(),
        "CPUs": report.cpus,
        "Memory": report.memory,
        "Engine": report.engine,
        "Version": node.version,
        "Addresses": node.addresses,
        "Underlay": report.underlay,
        "MTU": report.mtu,
        "Site": node.site(),
        "Path": node.path,
        "Labels": node.labels,
    })
}

impl Label {
    async fn run(&self, agent: &Client) -> Result<(), Failure> {
        let mut labels: BTreeMap<String, Option<String>> = BTreeMap::new();
        for text in &self.labels {
            let (key, value) = match (text.split_once('='), text.strip_suffix('-')) {
                (Some((key, value)), _) => (key, Some(value.to_owned())),
                (None, Some(key)) => (key, None),
                (None, None) => ("", None),
            };
            if key.is_empty() {
                return Err(Failure::usage(format!("{text:?} is not a label"))
                    .help("write KEY=VALUE, or KEY- to remove it"));
            }
            labels.insert(key.to_owned(), value);
        }
        let nodes = nodes(agent).await?;
        let node = wharfie_api::nodes::find(&nodes, &self.node)?;
        let route = routes::NODE_LABEL.at([&node.id]);
        agent.send(route, &Labels { labels }).await?;
        Ok(())
    }
}
