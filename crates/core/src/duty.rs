//! Which nodes do the work that one node does for all: polling a repository, asking a registry, keeping a spare copy.

use std::cmp::Reverse;

use crate::hash;
use crate::presence::Partition;
use crate::report::DELIVERY_LEVEL;
use crate::schedule::Readiness;
use crate::snapshot::{ClusterSnapshot, NodeSnapshot};

/// The nodes that can do some work, the first choice first. The order depends on `key`, and on no other node. Nodes that
/// take no tasks come last.
#[must_use]
pub fn ranked<'s>(snapshot: &'s ClusterSnapshot, key: &str) -> Vec<&'s NodeSnapshot> {
    let key = hash::text(key);
    let is_able = |node: &NodeSnapshot| {
        node.reachable
            && node
                .report
                .as_ref()
                .is_some_and(|r| r.level >= DELIVERY_LEVEL)
    };
    let mut able: Vec<_> = snapshot
        .nodes
        .iter()
        .zip(&snapshot.places)
        .filter(|(node, _)| is_able(node))
        .collect();
    able.sort_by_key(|(node, place)| {
        (
            place.readiness != Readiness::Ready,
            Reverse(hash::pair(key, hash::text(&node.id))),
        )
    });
    able.into_iter().map(|(node, _)| node).collect()
}

/// Whether this node may take on work. It must not be cut off, and must know what the reachable nodes have done.
#[must_use]
pub fn may_act(snapshot: &ClusterSnapshot) -> bool {
    let is_known = |node: &NodeSnapshot| !node.reachable || node.report.is_some();
    snapshot.partition != Partition::Minority
        && !snapshot.unsettled
        && !snapshot.expelled
        && snapshot.nodes.iter().all(is_known)
}
