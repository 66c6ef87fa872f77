//! `wharfie node rm`, and what stays behind on a node.

use std::collections::BTreeSet;

use clap::Args;
use wharfie_api::data::DataSetInfo;
use wharfie_api::routes;
use wharfie_api::{DrainedTask, Node, TiedVolume};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::desired::service_of;
use wharfie_core::report::AnonymousVolumes;

use crate::context::Context;
use crate::{output, terminal};

/// Removes nodes from the cluster.
///
/// All nodes disconnect a removed node at once and reject its key from then on. Its containers keep
/// running there, outside the cluster; if it is away, it stops them when it returns. The command lists
/// the tasks that cannot move, and asks first if the node has the only copy of a volume.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node rm h3")]
pub(super) struct Rm {
    /// Names, ids, or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Do not ask, even if a node has the only copy of a volume
    #[arg(short, long, visible_alias = "force", short_alias = 'f')]
    yes: bool,
}

/// The tasks that cannot leave a node, each with the reason. Those of the `leaving` data sets can.
pub(super) async fn staying_tasks(
    agent: &Client,
    node: &Node,
    leaving: &[DataSetInfo],
) -> Result<Vec<String>, Failure> {
    let tasks: Vec<DrainedTask> = agent.call(routes::NODE_DRAIN_PLAN.at([&node.id])).await?;
    let leaves = |task: &DrainedTask| {
        let service = service_of(&task.placement.task);
        task.placement.moves && task.volumes.is_empty()
            || leaving
                .iter()
                .any(|set| set.stack == task.stack && set.services.iter().any(|s| s == service))
    };
    let staying = tasks.into_iter().filter(|task| !leaves(task));
    let lines = staying.map(|task| {
        let DrainedTask {
            stack,
            mut placement,
            volumes,
            ..
        } = task;
        if !volumes.is_empty() {
            placement.why = format!("needs volume {}", volumes.join(" and "));
        }
        // The reason is the one for a drained node, also before a removal.
        let why = placement
            .why
            .replace(&format!("waits for node {}, which has", node.name), "needs");
        let why = why.replace(": it is drained", "");
        format!(
            "{stack}: {} cannot leave {}: {why}",
            placement.task, node.name
        )
    });
    Ok(lines.collect())
}

/// The volumes that a node has and none of the `remaining` ones, or that stacks use there.
fn only_copies(node: &Node, remaining: &[&Node], tied: &[TiedVolume]) -> BTreeSet<String> {
    let volumes = |node: &Node| {
        node.report
            .as_ref()
            .and_then(|r| r.volumes.clone())
            .unwrap_or_default()
    };
    let mut only = (*volumes(node)).clone();
    only.retain(|name| {
        tied.iter().all(|t| t.name != *name)
            && !remaining.iter().any(|other| volumes(other).contains(name))
    });
    only.extend(
        tied.iter()
            .filter(|t| t.node == node.id)
            .map(|t| t.name.clone()),
    );
    let containers = node.report.iter().flat_map(|report| &report.containers);
    let written = containers.filter(|c| c.anonymous == Some(AnonymousVolumes::Written));
    let anonymous = written.map(|c| format!("an anonymous volume of {}", c.name));
    only.into_iter()
        .map(|name| format!("volume {name}"))
        .chain(anonymous)
        .collect()
}

impl Rm {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let nodes = super::nodes(&agent).await?;
        // Change nothing unless all of them exist.
        let found = self
            .nodes
            .iter()
            .map(|n| wharfie_api::nodes::find(&nodes, n));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        let remaining: Vec<&Node> = nodes.iter().filter(|n| !found.contains(n)).collect();
        let tied: Vec<TiedVolume> = agent.call(routes::VOLUME_LS).await?;
        let mut has_data = false;
        // The agent refuses to remove itself.
        for node in found.iter().filter(|node| !node.me) {
            staying_tasks(&agent, node, &[])
                .await?
                .iter()
                .for_each(|line| output::warn(line));
            for what in only_copies(node, &remaining, &tied) {
                output::warn(&format!("{} has the only copy of {what}", node.name));
                has_data = true;
            }
        }
        if context.dry_run() {
            return Ok(output::lines(
                found.iter().map(|n| format!("remove node {}", n.name)),
            )?);
        }
        if has_data && !self.yes && !terminal::ask_on_terminal()? {
            return Err(Failure::failed("nothing was removed, because the cluster would lose data").help(
                "move volumes with `wharfie volume move`, start from standby copies with `wharfie volume promote`, give up those of a lost node with `wharfie volume rm --force`, or confirm with --yes",
            ));
        }
        for node in found {
            agent.call(routes::NODE_RM.at([&node.id])).await?;
            output::say(&match node.may_answer() {
                true => format!(
                    "Removed {}: its containers keep running there, outside the cluster",
                    node.name
                ),
                false => format!(
                    "Removed {}: if it returns, it stops its tasks and keeps their volumes",
                    node.name
                ),
            });
        }
        Ok(())
    }
}
