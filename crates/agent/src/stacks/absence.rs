//! The labels that take this node's vote away while it is absent.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::broadcast::error::RecvError;
use tracing::{info, warn};
use wharfie_api::NodeState;
use wharfie_cluster::{Cluster, Event};
use wharfie_core::cluster::presence::{CONFIRMED_DOWN, LEFT, has_confirmation, may_vote_again};
use wharfie_spawn::join_all;

use crate::context::Context;

/// Time in which another node says who else has left.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Gives up the vote of a drained node whose agent stops.
pub(crate) async fn announce_absence(cluster: &Cluster, context: &Context) {
    if !context.is_alone() && context.cache.is_drained(&context.nodes.id()) {
        let label = [(LEFT.to_owned(), Some("true".to_owned()))].into();
        if let Err(e) = cluster.label(cluster.me(), label).await {
            warn!("this node keeps its vote while it is away: {e}");
        }
    }
}

/// Other nodes may have left after this one, so it decides only on what the nodes that answer know.
async fn is_back_among_voters(context: &Context) -> bool {
    let nodes = context.nodes.remaining();
    let up = nodes.iter().filter(|n| n.state == NodeState::Up);
    let asked = BTreeSet::from_iter(up.map(|n| &n.id));
    join_all(Vec::from_iter(
        asked
            .iter()
            .map(|id| context.nodes.catch_up_with(id, CATCH_UP_TIMEOUT)),
    ))
    .await;
    let nodes = context.nodes.remaining();
    let counted = nodes
        .iter()
        .filter(|n| n.me || n.may_answer() || !has_confirmation(&n.labels));
    let each = counted.map(|n| {
        (
            &n.id,
            &n.labels,
            n.me || n.state == NodeState::Up && asked.contains(&n.id),
        )
    });
    may_vote_again(&Vec::from_iter(each))
}

/// Removes [`CONFIRMED_DOWN`] and [`LEFT`] whenever this node has them, as long as the agent runs. They must not count for the next outage.
pub(crate) async fn end_absences(cluster: Arc<Cluster>, context: Arc<Context>) {
    let mut events = cluster.events();
    loop {
        for label in [CONFIRMED_DOWN, LEFT] {
            if context.nodes.me().labels.contains_key(label)
                && (label != LEFT || is_back_among_voters(&context).await && !context.is_closing())
            {
                match cluster
                    .label(cluster.me(), [(label.to_owned(), None)].into())
                    .await
                {
                    Ok(()) => info!("this node is back, and has removed its label {label}"),
                    Err(e) => warn!("the label {label} cannot be removed: {e}"),
                }
            }
        }
        // The cluster holds the sender, so the channel stays open.
        while !matches!(
            events.recv().await,
            Ok(Event::Roster | Event::Liveness | Event::Missed) | Err(RecvError::Lagged(_))
        ) {}
    }
}
