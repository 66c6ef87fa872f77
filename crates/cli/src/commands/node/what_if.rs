//! `wharfie node what-if`.

use std::collections::BTreeSet;

use clap::Args;
use wharfie_api::data::DataSetInfo;
use wharfie_api::{AffectedService, DrainedTask, Node, TiedVolume, routes};
use wharfie_client::failure::Failure;
use wharfie_core::data::DataSet;
use wharfie_core::model::report::AnonymousVolumes;

use super::remove::{anonymous_volumes, only_copies};
use crate::commands::volume_copies::all_sets;
use crate::context::Context;
use crate::output;
use crate::output::table::Table;

const NOTHING_LEFT: &str = "nothing";

/// Shows what the loss of a node would cost now.
///
/// It lists the services that would move or wait, and what would be left of the node's data. It changes nothing.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie node what-if h2")]
pub(super) struct WhatIf {
    /// Name, id, or id prefix
    #[arg(value_name = "NODE")]
    node: String,
}

fn outcome(service: &AffectedService, sets: &[DataSetInfo]) -> String {
    let mut own = sets
        .iter()
        .filter(|set| set.stack == service.stack && set.services.contains(&service.service));
    if own.any(|set| set.automatic_failover && !set.copies.is_empty()) {
        return "fails over to its standby".to_owned();
    }
    let (moving, staying): (Vec<_>, Vec<_>) = service.tasks.iter().partition(|task| task.moves);
    let targets = BTreeSet::from_iter(
        moving
            .iter()
            .filter_map(|task| Some(task.node.as_ref()?.as_str())),
    );
    let moves =
        (!targets.is_empty()).then(|| format!("moves to {}", Vec::from_iter(targets).join(", ")));
    let waits = staying
        .first()
        .map(|task| task.why.trim_end_matches(": it is lost").to_owned());
    Vec::from_iter(moves.into_iter().chain(waits)).join("; ")
}

/// The data sets of a node, with the copies and backups that would survive it.
async fn sets_without(
    context: &Context,
    node: &Node,
    others: &[&Node],
) -> Result<Vec<DataSetInfo>, Failure> {
    let mut sets = all_sets(context).await?;
    sets.retain(|set| set.node == node.id || others.is_empty());
    // All members vote on a failover.
    let can_vote = 2 * others.iter().filter(|other| other.may_answer()).count() > others.len() + 1;
    for set in &mut sets {
        set.copies.retain(|copy| copy.reachable);
        if set.is_backup_on_same_host {
            set.backup_age_ms = None;
        }
        set.automatic_failover &= can_vote;
    }
    Ok(sets)
}

fn what_is_left(set: &DataSetInfo) -> String {
    match &set.describe_copies()[..] {
        [] => NOTHING_LEFT.to_owned(),
        all if !set.copies.is_empty() && !set.automatic_failover => {
            format!(
                "{}; `wharfie volume promote` starts from a copy",
                all.join(", ")
            )
        }
        all => all.join(", "),
    }
}

/// The node's data, each with what would be left of it.
async fn data_of(
    context: &Context,
    node: &Node,
    others: &[&Node],
    sets: &[DataSetInfo],
) -> Result<Vec<[String; 2]>, Failure> {
    let agent = context.agent();
    let tied: Vec<TiedVolume> = agent.call(routes::VOLUME_LS).await?;
    let plan: Vec<DrainedTask> = agent.call(routes::NODE_DRAIN_PLAN.at([&node.id])).await?;
    let mut single = only_copies(node, others, &tied, &plan, sets);
    single.retain(|name| sets.iter().all(|set| !set.members.contains(name)));
    let anonymous = anonymous_volumes(node, &plan).into_iter();
    let written = anonymous.filter(|(_, state)| *state == AnonymousVolumes::Written);
    single.extend(written.map(|(task, _)| format!("an anonymous volume of {task}")));
    if !others.is_empty() {
        single.extend(
            agent
                .send(routes::SECRET_ONLY_ON, &vec![node.id.clone()])
                .await?,
        );
    }
    let copied = sets
        .iter()
        .map(|set| [set.copied_members().join(" and "), what_is_left(set)]);
    let left_out = sets.iter().flat_map(|set| {
        let members = set.members.iter();
        let members = members.filter(|member| !DataSet::overlaps(set.copied_members(), member));
        members.map(|member| [member.clone(), what_is_left(&set.for_member(member))])
    });
    let single = single
        .into_iter()
        .map(|name| [name, NOTHING_LEFT.to_owned()]);
    Ok(copied.chain(left_out).chain(single).collect())
}

impl WhatIf {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let nodes = super::nodes(&agent).await?;
        let node = wharfie_api::nodes::find(&nodes, &self.node)?;
        let others = Vec::from_iter(nodes.iter().filter(|other| other.id != node.id));
        let loss = agent.call(routes::NODE_LOSS.at([&node.id])).await?;
        let sets = sets_without(context, node, &others).await?;
        let data = data_of(context, node, &others, &sets).await?;
        let name = &node.name;

        if others.is_empty() {
            output::line(&format!(
                "{name} is the only node, so all services would stop."
            ))?;
        } else if loss.services.is_empty() {
            output::line(&format!("No service would have to leave {name}."))?;
        } else {
            let mut table = Table::new(0, ["SERVICE", "TASKS THERE", "AFTER THE LOSS"]);
            for one in &loss.services {
                let share = format!("{} of {}", one.tasks.len(), one.replicas);
                table.row([
                    format!("{}/{}", one.stack, one.service),
                    share,
                    outcome(one, &sets),
                ]);
            }
            output::print(&table.render())?;
        }
        let loses_data = data.iter().any(|[_, left]| left == NOTHING_LEFT);
        if !data.is_empty() {
            let mut table = Table::new(0, ["DATA", "WHAT WOULD BE LEFT"]);
            data.into_iter().for_each(|row| table.row(row));
            output::print(&format!("\n{}", table.render()))?;
        }

        if loses_data {
            output::warn(&format!(
                "data would be lost with {name}: give its volumes a `standby` or a `backup` in `x-wharfie`"
            ));
        }
        if others.is_empty() {
            return Ok(());
        }
        for one in &loss.services {
            if one.replicas > 1
                && one.tasks.len() == one.replicas
                && one
                    .tasks
                    .iter()
                    .all(|task| !task.moves && task.node.is_some())
            {
                output::warn(&format!(
                    "all {} replicas of {}/{} are tied to {name}, so none would be left",
                    one.replicas, one.stack, one.service
                ));
            }
        }
        if !loss.leaves_majority {
            output::warn(
                "the other nodes would be no majority: singletons and jobs that run at most once would stop",
            );
        }
        Ok(())
    }
}
