//! Finds out whether a run of the reconciler can leave out this node's containers, and all but a few networks.

use std::collections::BTreeSet;

use wharfie_core::network::change::{changed_keys, networks_changed_elsewhere};
use wharfie_core::network::interest::is_assigned_to;

use super::state::{NetworkState, bridged_networks};
use crate::network::NetworkManager;

impl NetworkManager {
    /// The networks that differ between two states, if this node neither has nor expects a container on any of them.
    pub(super) fn changed_elsewhere(
        &self,
        old: &NetworkState,
        new: &NetworkState,
    ) -> Option<BTreeSet<String>> {
        // LAN addresses and sleeping services let containers depend on the tasks of any network.
        let is_plain =
            |state: &NetworkState| state.director.settings.is_none() && state.sleepers.is_empty();
        if !is_plain(old) || !is_plain(new) || !old.has_same_paths(new) {
            return None;
        }
        let [before, after] = [old, new].map(|state| {
            BTreeSet::from_iter(bridged_networks(state).map(|(name, ..)| name.as_str()))
        });
        let claimed = changed_keys(&old.objects.slices, &new.objects.slices);
        let also = before.symmetric_difference(&after).copied();
        let also = Vec::from_iter(also.chain(claimed.map(String::as_str)));
        let changed = old.with_snapshot(|old| {
            new.with_snapshot(|new| networks_changed_elsewhere(old, new, also.iter().copied()))
        })?;
        // The names on a network have to be there before its first container asks for them.
        let cache = &self.context.cache;
        let users = changed.iter().flat_map(|name| cache.users_of(name));
        let mut users = users.filter_map(|stack| cache.stack(&stack));
        let is_expected = users.any(|entry| is_assigned_to(&entry, &new.me));
        (!is_expected).then_some(changed)
    }
}
