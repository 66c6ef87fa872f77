//! `wharfie node rm`, and what stays behind on a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use clap::Args;
use wharfie_api::data::DataSetInfo;
use wharfie_api::routes;
use wharfie_api::{DrainedTask, Node, NodeState, RemoveNode, TiedVolume};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::data::{DataSet, describe_age};
use wharfie_core::model::desired::service_of;
use wharfie_core::model::protection::is_path;
use wharfie_core::model::report::AnonymousVolumes;
use wharfie_core::stack::volumes::TaskName;

use super::promote::{self, plan_promotions};
use crate::commands::volume_copies::all_sets;
use crate::context::Context;
use crate::{output, terminal};

/// Removes nodes from the cluster.
///
/// A node that is up is drained first. Then all nodes disconnect it, and reject its key from then on.
/// It stops its remaining tasks; if it is down, it does so when it returns. The command lists the
/// tasks that cannot move, and asks first if the node has the only copy of a volume.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie node rm h3\n  wharfie node rm --promote h1    after the loss of a host with data"
)]
pub(super) struct Rm {
    /// Names, ids, or id prefixes
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    /// Do not ask, even if data is lost with a node
    #[arg(short, long, visible_alias = "force", short_alias = 'f')]
    yes: bool,
    /// Remove the node at once, although its tasks may then run twice for a moment
    #[arg(long)]
    no_drain: bool,
    /// First start the data of a node that is down from its standby copies
    #[arg(long)]
    promote: bool,
}

/// The data sets that a drained node hands over to their standbys.
pub(super) async fn leaving_sets(context: &Context, node: &Node) -> Vec<DataSetInfo> {
    let mut sets = all_sets(context).await.unwrap_or_default();
    sets.retain(|set| set.node == node.id && !set.copies.is_empty() && !set.is_standby_default);
    sets
}

/// Warns of the tasks in the plan of a drain that cannot leave a node. Those of the `leaving` data sets can.
pub(super) fn warn_of_staying_tasks(node: &Node, plan: &[DrainedTask], leaving: &[DataSetInfo]) {
    let leaves = |task: &DrainedTask| {
        let service = service_of(&task.placement.task);
        task.placement.moves && task.volumes.is_empty()
            || leaving
                .iter()
                .any(|set| set.stack == task.stack && set.services.iter().any(|s| s == service))
    };
    for task in plan.iter().filter(|task| !leaves(task)) {
        let why = if task.volumes.is_empty() {
            // The reason is the one for a drained node, also before a removal.
            let waits = format!("waits for node {}, which has", node.name);
            task.placement
                .why
                .replace(&waits, "needs")
                .replace(": it is drained", "")
        } else {
            format!("needs volume {}", task.volumes.join(" and "))
        };
        output::warn(&format!(
            "{}: {} cannot leave {}: {why}",
            task.stack, task.placement.task, node.name
        ));
    }
}

/// The tasks of a node that have anonymous volumes, by their full names. The plan knows those of a node whose report is lost.
pub(super) fn anonymous_volumes(
    node: &Node,
    plan: &[DrainedTask],
) -> BTreeMap<String, AnonymousVolumes> {
    let containers = node.report.iter().flat_map(|report| &report.containers);
    let reported = containers.filter(|c| c.is_task()).filter_map(|c| {
        let name = TaskName::new(&c.project, &c.service, c.number);
        Some((name.to_string(), c.anonymous?))
    });
    let written = plan.iter().filter(|task| task.has_anonymous_data);
    let written = written.map(|task| (task.full_name(), AnonymousVolumes::Written));
    reported.chain(written).collect()
}

/// The volumes that a node has and none of the `remaining` ones, or that stacks use there, and the paths to which its tasks write.
/// Those that the `leaving` data sets copy do not count.
pub(super) fn only_copies(
    node: &Node,
    remaining: &[&Node],
    tied: &[TiedVolume],
    plan: &[DrainedTask],
    leaving: &[DataSetInfo],
) -> BTreeSet<String> {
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
    only.extend(plan.iter().flat_map(|task| task.paths.clone()));
    only.retain(|name| {
        !leaving
            .iter()
            .any(|set| DataSet::overlaps(set.copied_members(), name))
    });
    only
}

impl Rm {
    fn drains(&self, node: &Node) -> bool {
        !self.no_drain && !node.me && node.may_answer()
    }

    /// All nodes, once those to remove are up or down. A suspect one could be neither drained nor given up.
    async fn decided_nodes(&self, agent: &Client) -> Result<Vec<Node>, Failure> {
        const TIMEOUT: Duration = Duration::from_secs(120);
        const INTERVAL: Duration = Duration::from_millis(200);
        let deadline = Instant::now() + TIMEOUT;
        let mut has_told = false;
        loop {
            let nodes = super::nodes(agent).await?;
            let mut named = self
                .nodes
                .iter()
                .flat_map(|name| wharfie_api::nodes::find(&nodes, name));
            let suspect = named.find(|node| node.state == NodeState::Suspect);
            let Some(suspect) = suspect else {
                return Ok(nodes);
            };
            if self.no_drain || Instant::now() >= deadline {
                return Ok(nodes);
            }
            if !std::mem::replace(&mut has_told, true) {
                output::say(&format!(
                    "Waiting until {} answers or counts as down",
                    suspect.name
                ));
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let nodes = self.decided_nodes(&agent).await?;
        // Change nothing unless all of them exist.
        let found = self
            .nodes
            .iter()
            .map(|n| wharfie_api::nodes::find(&nodes, n));
        let found = found.collect::<Result<Vec<_>, _>>()?;
        if let Some(node) = found.iter().find(|node| self.promote && node.may_answer()) {
            return Err(Failure::usage(format!(
                "--promote is for a node that is down, and {} is up",
                node.name
            ))
            .help(format!(
                "`wharfie node drain --volumes {}` moves its data, and loses no writes",
                node.name
            )));
        }
        let remaining: Vec<&Node> = nodes.iter().filter(|n| !found.contains(n)).collect();
        let tied: Vec<TiedVolume> = agent.call(routes::VOLUME_LS).await?;
        let sets = all_sets(context).await?;
        let mut promotions = Vec::new();
        let mut has_data = false;
        let mut moves = BTreeMap::<_, Vec<String>>::new();
        // The agent refuses to remove itself.
        for node in found.iter().filter(|node| !node.me) {
            let plan: Vec<DrainedTask> = agent.call(routes::NODE_DRAIN_PLAN.at([&node.id])).await?;
            let (leaving, drained) = if self.drains(node) {
                (leaving_sets(context, node).await, plan.as_slice())
            } else if self.promote {
                let promoted = plan_promotions(&sets, node, &remaining, &nodes)?;
                let leaving = Vec::from_iter(promoted.iter().map(|one| one.set.clone()));
                promotions.extend(promoted);
                (leaving, &[][..])
            } else {
                Default::default()
            };
            // The plan is that of a drain, and knows nothing of promotions.
            if !self.promote {
                warn_of_staying_tasks(node, &plan, &leaving);
            }
            let volumes = only_copies(node, &remaining, &tied, &plan, &leaving);
            let mut kept = BTreeSet::new();
            for name in &volumes {
                let mut own = sets.iter().filter(|set| set.node == node.id);
                let set = own.find(|set| DataSet::overlaps(set.copied_members(), name));
                let kind = if is_path(name) { "path" } else { "volume" };
                if let Some(copy) = set.and_then(|set| set.copies.first()) {
                    output::warn(&format!(
                        "{} has {kind} {name}, and its copy on {} is {} old",
                        node.name,
                        copy.node,
                        describe_age(copy.age_ms)
                    ));
                    has_data = true;
                } else {
                    kept.insert(format!("{kind} {name}"));
                }
            }
            for (name, state) in anonymous_volumes(node, &plan) {
                let planned = drained.iter().find(|task| task.full_name() == name);
                if planned.is_some_and(|task| task.placement.moves) {
                    moves.entry(&node.id).or_default().push(name);
                } else if planned.is_some() || state == AnonymousVolumes::Written {
                    // A task that cannot leave may write its files only when it stops.
                    kept.insert(format!("an anonymous volume of {name}"));
                }
            }
            for what in kept {
                output::warn(&format!("{} has the only copy of {what}", node.name));
                has_data = true;
            }
        }
        let promotions = promote::without_repeats(promotions);
        promote::describe(&promotions)
            .iter()
            .for_each(|line| output::say(line));
        has_data |= !promotions.is_empty();
        // Nodes that are up hand their secrets over.
        let down = found.iter().filter(|node| !node.me && !node.may_answer());
        let down = Vec::from_iter(down.map(|node| node.id.clone()));
        if !down.is_empty() {
            for what in agent.send(routes::SECRET_ONLY_ON, &down).await? {
                output::warn(&format!("no remaining node can decrypt {what}"));
                has_data = true;
            }
        }
        if context.dry_run() {
            return Ok(output::lines(found.iter().flat_map(|node| {
                let drain = self
                    .drains(node)
                    .then(|| format!("drain node {}", node.name));
                drain
                    .into_iter()
                    .chain([format!("remove node {}", node.name)])
            }))?);
        }
        if has_data && !self.yes && !terminal::ask_on_terminal()? {
            let help = if self.promote {
                "confirm with --yes"
            } else {
                "move volumes with `wharfie volume move`, start from the standby copies of a lost node with --promote, give up its volumes with `wharfie volume rm --force`, or confirm with --yes"
            };
            return Err(Failure::failed(
                "nothing was removed, because the cluster would lose data",
            )
            .help(help));
        }
        promote::carry_out(context, &promotions).await?;
        // All are drained first, so that no task moves to a node that is removed next.
        for node in found.iter().filter(|node| self.drains(node)) {
            super::set_drained(&agent, &[node.id.to_string()], true).await?;
        }
        if found.iter().any(|node| self.drains(node)) {
            super::announce_wait_for_visitors(&agent).await?;
        }
        for node in found {
            // The question above has relied on the drain.
            let drain = if self.no_drain {
                Some(false)
            } else {
                self.drains(node).then_some(true)
            };
            let query = RemoveNode {
                drain,
                moves: moves.get(&node.id).map(|names| names.join(",")),
            };
            agent
                .call(routes::NODE_RM.at([&node.id]).query(&query))
                .await?;
            let effect = if node.may_answer() {
                "it stops"
            } else {
                "if it returns, it stops"
            };
            output::say(&format!(
                "Removed {}: {effect} its tasks and erases the cluster's secrets; containers and volumes stay",
                node.name
            ));
        }
        Ok(())
    }
}
