//! The difference between two snapshots of a node. Most changes in a large cluster, such as a new route, concern a few
//! networks on which the node has no container.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::overlay::{networks_here, used_by};
use super::{NetworkSnapshot, Node, NodeContainer};
use crate::support::diff::changed_items;

/// The keys whose values differ, or that only one of two maps has.
pub fn changed_keys<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let differing = new
        .iter()
        .filter(|(key, value)| old.get(key) != Some(value));
    let removed = old.keys().filter(|key| !new.contains_key(key));
    differing.map(|(key, _)| key).chain(removed)
}

/// Returns the networks that have changed, together with those in `also`. Returns `None` if the change may concern the
/// containers of the snapshot's node, or all networks.
#[must_use]
pub fn networks_changed_elsewhere<'a>(
    old: &NetworkSnapshot<'a>,
    new: &NetworkSnapshot<'a>,
    also: impl Iterator<Item = &'a str>,
) -> Option<BTreeSet<String>> {
    if old.me != new.me || old.nodes.len() != new.nodes.len() {
        return None;
    }
    let me = new.nodes.iter().find(|node| node.id == new.me)?;
    let mut changed = BTreeSet::from_iter(also);
    for (before, after) in old.nodes.iter().zip(new.nodes) {
        let containers = changed_containers(before, after);
        if without_networks(before) != without_networks(after)
            || after.id == me.id && !containers.is_empty()
        {
            return None;
        }
        let attached = containers.into_iter().flat_map(|c| c.networks.keys());
        changed.extend(attached.map(String::as_str));
        if !Arc::ptr_eq(&before.own.0, &after.own.0) {
            changed.extend(changed_keys(&before.own, &after.own).map(String::as_str));
        }
    }
    let [before, after] = [old, new].map(|snapshot| snapshot.stacks.iter().copied());
    for stack in changed_items(before, after, |stack| &stack.project.name) {
        if me.containers.iter().any(|c| c.stack == stack.project.name) {
            return None;
        }
        changed.extend(stack.project.networks.values().map(|n| n.name.as_str()));
    }
    for name in changed_keys(old.networks, new.networks) {
        // Its VNI or its subnet may have gone to another network.
        if old.networks.contains_key(name) {
            return None;
        }
        changed.insert(name);
    }
    changed.extend(changed_keys(old.vips, new.vips).map(|key| key.network.as_str()));
    changed.extend(networks_here(old).symmetric_difference(&networks_here(new)));
    let is_elsewhere = used_by(me).all(|name| !changed.contains(name));
    is_elsewhere.then(|| changed.into_iter().map(str::to_owned).collect())
}

/// The part of a node that all networks depend on.
fn without_networks(node: &Node) -> Node {
    Node {
        own: Default::default(),
        containers: Default::default(),
        ..node.clone()
    }
}

/// Both versions of each container that has changed.
fn changed_containers<'a>(old: &'a Node, new: &'a Node) -> Vec<&'a NodeContainer> {
    if Arc::ptr_eq(&old.containers.0, &new.containers.0) {
        return Vec::new();
    }
    changed_items(old.containers.iter(), new.containers.iter(), |c| &c.id)
}
