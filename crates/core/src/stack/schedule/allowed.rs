//! The nodes that a service may ever run on.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_compose::model::Service;

use super::Cluster;
use super::pinned::RequiredNode;
use super::placer::Placer;
use crate::NodeId;
use crate::model::assignment::Tasks;
use crate::model::desired::Stack;
use crate::model::protection::has_standby;

/// Ids of the nodes that constraints, platforms and local data allow, for each service that has tasks. Whether a node is
/// up or has room does not matter. Data with a standby may come to any node.
#[must_use]
pub fn allowed_nodes(
    stack: &Stack,
    current: &Tasks,
    cluster: &Cluster<'_>,
) -> BTreeMap<String, BTreeSet<NodeId>> {
    nodes_by_service(stack, current, cluster, |s| has_standby(&stack.project, s))
}

/// The nodes that constraints and platforms allow, for services whose data all has copies.
pub(crate) fn allowed_nodes_with_copies(
    stack: &Stack,
    current: &Tasks,
    cluster: &Cluster<'_>,
) -> BTreeMap<String, BTreeSet<NodeId>> {
    nodes_by_service(stack, current, cluster, |_| true)
}

fn nodes_by_service(
    stack: &Stack,
    current: &Tasks,
    cluster: &Cluster<'_>,
    has_copies: impl Fn(&Service) -> bool,
) -> BTreeMap<String, BTreeSet<NodeId>> {
    let running = Tasks::new();
    let placer = Placer::new(stack, current, &running, cluster);
    let mut allowed = BTreeMap::new();
    for (index, group) in placer.groups.iter().enumerate() {
        let members = || group.members.iter().map(|i| &placer.specs[*i]);
        let services = members().flat_map(|spec| spec.services());
        let mut services = services.filter_map(|name| stack.project.any_service(name));
        let required = match placer.required_node(index) {
            RequiredNode::Node(..) if services.any(&has_copies) => None,
            RequiredNode::Node(node, _) => Some(node),
            RequiredNode::Unavailable(_) | RequiredNode::Any => None,
        };
        let fits = |node: u32| {
            let node = cluster.node(node);
            let mut rules = members().flat_map(|spec| &spec.constraints);
            rules.all(|rule| rule.is_met_by(node))
        };
        let all = 0..u32::try_from(cluster.nodes.len()).unwrap_or(u32::MAX);
        let nodes = all.filter(|n| required.is_none_or(|required| required == *n) && fits(*n));
        let nodes: BTreeSet<NodeId> = nodes.map(|n| cluster.node(n).id.clone()).collect();
        for service in members().flat_map(|spec| spec.services()) {
            allowed.insert(service.to_owned(), nodes.clone());
        }
    }
    allowed
}
