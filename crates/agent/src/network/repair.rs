//! Repairs the addresses of this node's containers after a partition: another node may have claimed the
//! slices that they come from.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use tracing::{info, warn};
use wharfie_core::network::{self, Claims, Slice, slice_name};

use super::state::NetworkState;
use crate::context::{ContainerEvent, Puts, holder_of, now};
use crate::kinds::SLICE;
use crate::network::NetworkManager;

/// Younger slices are never deleted: their node may have joined so recently that this one does not know it
/// yet.
const MIN_STALE_SLICE_AGE_MS: i64 = 300_000;

impl NetworkManager {
    /// Repairs the addresses of this node's containers. Returns the problems that remain.
    pub(super) async fn repair_addresses(self: &Arc<Self>, state: &NetworkState) -> Vec<String> {
        let mut failed: Vec<String> = Vec::new();
        for conflict in network::conflicts(&state.objects.networks) {
            if matches!(conflict.what, network::Clash::Given(_)) {
                failed.push(conflict.to_string());
            }
        }
        let Some(this_node) = state.this_node() else {
            return failed;
        };
        self.forget_reported_addresses();
        let none = Claims::new();
        let static_addresses = state.static_addresses();
        let mut by_network: BTreeMap<&String, Vec<_>> = BTreeMap::new();
        for container in &this_node.containers {
            for (name, at) in &container.networks {
                by_network.entry(name).or_default().push((container, at));
            }
        }
        for (name, attached) in by_network {
            let Some(object) = state.objects.networks.get(name) else {
                continue;
            };
            let holders = static_addresses.holders.get(name);
            let is_static = |c: &network::NodeContainer, a: &IpAddr| {
                let holder = holders.and_then(|of| of.get(a));
                holder.is_some_and(|h| *h == holder_of(c))
            };
            let assigned = attached
                .iter()
                .flat_map(|(c, at)| at.addresses().filter(|a| !is_static(c, a)));
            let assigned: BTreeSet<IpAddr> = assigned.collect();
            if assigned.is_empty() {
                continue;
            }
            let claims = state.objects.slices.get(name).unwrap_or(&none);
            let reserved = static_addresses.on(name);
            let repairs = network::find_repairs(object, claims, &state.me, &assigned, &reserved);
            let claims = repairs.claim.iter().map(|index| {
                let slice = Slice {
                    node: state.me.clone(),
                    since: now(),
                };
                SLICE.put(slice_name(name, *index), &slice)
            });
            match self
                .context
                .put_cached(claims.collect(), "claim again")
                .await
            {
                Ok(records) => self.context.nodes.send_records(records),
                Err(e) => failed.push(e.text().to_owned()),
            }
            for (container, at) in attached {
                // If the subnet of the network changed, the network and its containers are recreated anyway.
                let is_in_subnet = at.addresses().all(|a| object.contains(a));
                if is_in_subnet && at.addresses().any(|a| repairs.moves.contains(&a)) {
                    failed.extend(self.replace_address(name, container).await.err());
                }
            }
        }
        failed
    }

    /// Gives a running container another address on a network. Its open connections there break.
    async fn replace_address(
        self: &Arc<Self>,
        name: &str,
        container: &network::NodeContainer,
    ) -> Result<(), String> {
        if self.context.busy.contains(&container.stack) {
            return Ok(());
        }
        let describe = |e: String| {
            format!(
                "container {} has an address that another node assigns, and cannot get a new one: {e}",
                container.name
            )
        };
        let static_addresses = self.static_addresses();
        let assigned = self.assign_addresses(name, &static_addresses).await;
        let assigned = assigned.map_err(|f| describe(f.text().to_owned()))?;
        let engine = self.context.engine().map_err(|f| describe(f.what))?;
        let addresses = (assigned.v4, assigned.v6);
        let moved = engine.readdress(name, &container.id, addresses).await;
        moved.map_err(|e| describe(e.to_string()))?;
        info!(
            container = container.name,
            network = name,
            "the container has a new address, because another node assigns the old one"
        );
        self.context
            .notify
            .containers
            .add(ContainerEvent::Changed(container.id.clone()));
        Ok(())
    }

    /// Deletes slices of nodes that have left the cluster. Only the live node with the lowest ID does this.
    pub(super) async fn delete_stale_slices(&self, state: &NetworkState) {
        let first = state.nodes().filter(|n| n.live).map(|n| &n.id).min();
        if first != Some(&state.me) {
            return;
        }
        let members: BTreeSet<&str> = state.nodes().map(|n| n.id.as_str()).collect();
        let mut puts = Puts::new();
        for (name, object) in &state.objects.networks {
            let Some(claims) = state.objects.slices.get(name) else {
                continue;
            };
            let is_old = |index: &u32| {
                let slice = claims.get(index);
                slice.is_some_and(|s| now() - s.since > MIN_STALE_SLICE_AGE_MS)
            };
            let stale = network::stale_slices(object, claims, &members);
            let stale = stale.into_iter().filter(is_old);
            puts.extend(stale.map(|index| SLICE.delete(slice_name(name, index))));
        }
        match self.context.put_cached(puts, "tidy").await {
            Ok(records) => self.context.nodes.send_records(records),
            Err(e) => warn!("{}", e.text()),
        }
    }
}
