//! Starts all data of a lost node from its standby copies, for `node rm --promote`.

use std::collections::BTreeSet;

use wharfie_api::data::{DataSetInfo, OfDataSet};
use wharfie_api::data_plans::{Promotion, plan_promotion};
use wharfie_api::{Node, routes};
use wharfie_client::failure::Failure;
use wharfie_spawn::join_all;

use crate::commands::volume_copies::{all_sets, follow, on};
use crate::context::Context;
use crate::output;

/// A data set, and its way to another node.
pub(super) struct Planned<'a> {
    pub(super) set: &'a DataSetInfo,
    /// The member that stands for the set.
    volume: &'a str,
    promotion: Promotion<'a>,
}

/// The promotions of those sets of a node that have copies, each to one of the `remaining` nodes among `all`.
pub(super) fn plan_promotions<'a>(
    sets: &'a [DataSetInfo],
    lost: &Node,
    remaining: &[&Node],
    all: &'a [Node],
) -> Result<Vec<Planned<'a>>, Failure> {
    let mut planned = Vec::new();
    for set in sets.iter().filter(|set| set.node == lost.id) {
        let Some(volume) = set.members.first().filter(|_| !set.copies.is_empty()) else {
            continue;
        };
        let mut copies = set.copies.iter().filter(|copy| copy.reachable);
        let Some(copy) = copies.find(|copy| remaining.iter().any(|node| node.name == copy.node))
        else {
            return Err(Failure::failed(format!("no remaining node that is up has a copy of {volume}"))
                .help("`wharfie volume ls` shows the copies. Bring such a node back, and do not remove it"));
        };
        let promotion = plan_promotion(set, volume, all, Some(copy.node.as_str()))?;
        planned.push(Planned {
            set,
            volume,
            promotion,
        });
    }
    Ok(planned)
}

/// One default copy may cover several sets.
pub(super) fn without_repeats(mut all: Vec<Planned<'_>>) -> Vec<Planned<'_>> {
    let mut seen = BTreeSet::new();
    all.retain(|one| {
        let set = one.set;
        !set.is_standby_default || seen.insert((&set.stack, &set.default_members))
    });
    all
}

/// Says what they do, and then what to make sure of.
pub(super) fn describe<'p>(all: &'p [Planned<'_>]) -> Vec<&'p String> {
    let lines = all
        .iter()
        .filter_map(|one| one.promotion.lines.split_first());
    let (actions, warnings): (Vec<_>, BTreeSet<_>) = lines.unzip();
    actions
        .into_iter()
        .chain(warnings.into_iter().flatten())
        .collect()
}

/// They run at the same time, since each waits for its service, which may depend on another one.
pub(super) async fn carry_out(context: &Context, all: &[Planned<'_>]) -> Result<(), Failure> {
    let promote = async |one: &Planned<'_>| {
        let to = one.promotion.to;
        let route = on(routes::VOLUME_PROMOTE, &one.set.stack, &to.id);
        follow(
            context,
            route,
            &OfDataSet::new(one.volume),
            (one.volume, ""),
        )
        .await?;
        output::say(&format!("Promoted {} on {}", one.volume, to.name));
        Ok::<(), Failure>(())
    };
    let results = join_all(all.iter().map(promote)).await;
    let sets = all_sets(context).await?;
    let mut failures = Vec::new();
    for (one, result) in all.iter().zip(results) {
        let Err(failure) = result else { continue };
        let mut same = sets
            .iter()
            .filter(|set| set.stack == one.set.stack && set.members == one.set.members);
        if same.any(|set| set.node == one.promotion.to.id) {
            // Its services may wait for one that only the removal lets move.
            output::warn(&format!("{}: {}", one.volume, failure.text()));
        } else {
            failures.push(failure);
        }
    }
    if failures.is_empty() {
        return Ok(());
    }
    failures
        .push(Failure::failed("no node was removed").help("fix the cause, and repeat the command"));
    Err(Failure::all(failures))
}
