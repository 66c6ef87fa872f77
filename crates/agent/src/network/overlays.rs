//! The overlays of this node. An overlay connects the bridges that a network has on all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use tracing::debug;
use wharfie_core::network::overlay::overlays;
use wharfie_hostnet::{
    Endpoint, Error, Mac, Namespace, Overlay, Overlays, VXLAN_PORT, announce_remote_neighbours,
};

use super::state::{NetworkState, bridged_networks};

/// Configures the overlays of this node in the kernel.
#[derive(Default)]
pub(super) struct NodeOverlays {
    kernel: Option<Overlays>,
    applied: Vec<Overlay>,
    last_macs: LastMacs,
    /// Endpoints that no longer exist but are still in the kernel, with the VNIs of their networks.
    departed: Vec<(u32, Endpoint)>,
    /// Endpoints that a previous agent configured on nodes that have not reported yet, by VNI. `None` until
    /// the kernel was asked.
    inherited: Option<BTreeMap<u32, Vec<Endpoint>>>,
}

impl NodeOverlays {
    /// Whether there are no overlays.
    pub(super) fn is_empty(&self) -> bool {
        self.applied.is_empty()
    }

    /// The overlays in the kernel.
    pub(super) fn applied(&self) -> &[Overlay] {
        &self.applied
    }

    /// Whether an overlay may send packets to a host. After a failure the kernel's state is unknown, so any
    /// host is possible.
    pub(super) fn may_send_to(&self, host: IpAddr) -> bool {
        let mut endpoints = self.applied.iter().flat_map(|o| &o.endpoints);
        let is_unknown = self.kernel.is_some() && self.applied.is_empty();
        is_unknown || endpoints.any(|e| e.host == host)
    }

    /// Connects the bridges of each network with those on other hosts. Departed endpoints stay in the kernel
    /// until [`Self::remove_departed`]. With `only`, the other networks stay as they are.
    pub(super) fn apply(
        &mut self,
        state: &NetworkState,
        only: Option<&BTreeSet<String>>,
        repair: bool,
    ) -> Result<(), Error> {
        let Some(local) = state.this_node().and_then(|n| n.address) else {
            return Ok(());
        };
        // Packets to other sites need another source address. The route to each host has the right one.
        let local = state
            .inner_address()
            .map_or(local, |_| Ipv4Addr::UNSPECIFIED.into());
        let is_meant = |name: &str| only.is_none_or(|only| only.contains(name));
        let remote = state.with_snapshot(|snapshot| overlays(snapshot, is_meant));
        let inherited = self.inherited_endpoints(state)?;
        let meant = bridged_networks(state).filter(|(name, ..)| is_meant(name));
        let desired = meant.filter_map(|(name, object, bridge)| {
            let kept = inherited.get(&object.vni).into_iter().flatten();
            let kept = kept.flat_map(|e| e.addresses.iter().map(|a| (*a, (e.mac, e.host))));
            let reported = remote.get(name).into_iter().flat_map(|o| &o.remote);
            let reported = reported.map(|(address, at)| (*address, (Mac(at.mac.0), at.host)));
            // Of two entries for an address, the later one stays.
            let mut by_address = BTreeMap::new();
            by_address.extend(kept.chain(reported));
            if by_address.is_empty() {
                return None;
            }
            let mut endpoints: BTreeMap<(Mac, IpAddr), Vec<IpAddr>> = BTreeMap::new();
            for (address, at) in by_address {
                endpoints.entry(at).or_default().push(address);
            }
            let endpoints = endpoints.into_iter();
            let endpoints = endpoints.filter(|((_, host), _)| host.is_ipv4() == local.is_ipv4());
            Some(Overlay {
                network: name.clone(),
                vni: object.vni,
                bridge,
                mtu: object.mtu(),
                port: VXLAN_PORT,
                local,
                endpoints: endpoints
                    .map(|((mac, host), addresses)| Endpoint {
                        mac,
                        addresses,
                        host,
                    })
                    .collect(),
            })
        });
        let desired: Vec<Overlay> = desired.collect();
        let was_known = !self.applied.is_empty();
        // After a failure the list is empty, and the kernel's state is unknown.
        let (old, mut all): (Vec<_>, Vec<_>) = std::mem::take(&mut self.applied)
            .into_iter()
            .partition(|overlay| is_meant(&overlay.network));
        let is_changed = desired != old;
        let is_done = !repair
            && self.kernel.is_some()
            && (!is_changed || was_known && self.change_endpoints(&old, &desired));
        all.extend(desired);
        all.sort_by(|a, b| a.network.cmp(&b.network));
        if !is_done {
            self.configure(&all)?;
        }
        self.applied = all;
        if !is_changed {
            return Ok(());
        }
        let vnis: BTreeSet<u32> = bridged_networks(state).map(|(_, n, _)| n.vni).collect();
        self.last_macs.0.retain(|vni, _| vnis.contains(vni));
        let meant = self
            .applied
            .iter()
            .filter(|overlay| is_meant(&overlay.network));
        for (bridge, neighbours) in self.last_macs.update(meant) {
            // If this fails, containers keep the old MAC address until their neighbour entries expire.
            if let Err(e) = announce_remote_neighbours(&Namespace::here()?, &bridge, &neighbours) {
                debug!(bridge, "{e}");
            }
        }
        Ok(())
    }

    /// The endpoints of nodes that have not reported since this agent started. Their containers may well be
    /// running, so they stay reachable.
    fn inherited_endpoints(
        &mut self,
        state: &NetworkState,
    ) -> Result<&BTreeMap<u32, Vec<Endpoint>>, Error> {
        let unheard = state.unheard_addresses();
        let mut inherited = match self.inherited.take() {
            Some(inherited) => inherited,
            None if unheard.is_empty() => BTreeMap::new(),
            None => Overlays::open(&Namespace::here()?)?.endpoints()?,
        };
        for endpoints in inherited.values_mut() {
            endpoints.retain(|endpoint| unheard.contains(&endpoint.host));
        }
        Ok(self.inherited.insert(inherited))
    }

    /// Applies the difference between two lists of overlays, without a look at the kernel. Returns whether that was possible.
    fn change_endpoints(&mut self, old: &[Overlay], desired: &[Overlay]) -> bool {
        let (Some(kernel), Some(changes)) = (&mut self.kernel, endpoint_changes(old, desired))
        else {
            return false;
        };
        let mut added = changes.added.into_iter();
        let mut created = changes.created.into_iter();
        let is_done = added.all(|(vni, e)| kernel.add(vni, e).is_ok())
            && created.all(|overlay| kernel.create(overlay).is_ok());
        if is_done {
            let removed = changes.removed.into_iter();
            self.departed = removed.map(|(vni, e)| (vni, e.clone())).collect();
        }
        is_done
    }

    /// Compares all overlays with the kernel's.
    fn configure(&mut self, all: &[Overlay]) -> Result<(), Error> {
        let kernel = match self.kernel.take() {
            Some(kernel) => kernel,
            None => Overlays::open(&Namespace::here()?)?,
        };
        self.kernel.insert(kernel).apply(all)?;
        Ok(())
    }

    /// Removes departed endpoints from the kernel. This can block while other programs change network
    /// devices, as the Engine does whenever a container ends. So service addresses are redirected to other
    /// tasks first.
    pub(super) fn remove_departed(&mut self) {
        let mut departed = std::mem::take(&mut self.departed).into_iter();
        if let Some(kernel) = &mut self.kernel
            && departed.any(|(vni, endpoint)| kernel.remove(vni, &endpoint).is_err())
        {
            // The next change then applies all overlays in full.
            self.kernel = None;
        }
    }
}

/// The last MAC address of each remote address, by VNI. Containers remember it after its owner is gone.
#[derive(Default)]
struct LastMacs(BTreeMap<u32, BTreeMap<IpAddr, Mac>>);

impl LastMacs {
    /// Notes the endpoints of overlays, and returns the addresses whose MAC address changed, by bridge. A host has new
    /// MAC addresses after each boot, and Engine 28 chooses one for each container.
    fn update<'a>(
        &mut self,
        overlays: impl IntoIterator<Item = &'a Overlay>,
    ) -> BTreeMap<String, Vec<(IpAddr, Mac)>> {
        let mut changed: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for overlay in overlays {
            let last = self.0.entry(overlay.vni).or_default();
            for Endpoint { mac, addresses, .. } in &overlay.endpoints {
                for address in addresses {
                    if last.insert(*address, *mac).is_some_and(|old| old != *mac) {
                        let of_bridge = changed.entry(overlay.bridge.clone()).or_default();
                        of_bridge.push((*address, *mac));
                    }
                }
            }
        }
        changed
    }
}

/// Endpoints that differ between two configurations, with the VNIs of their networks.
#[derive(Debug, Default, PartialEq)]
struct EndpointChanges<'a> {
    removed: Vec<(u32, &'a Endpoint)>,
    added: Vec<(u32, &'a Endpoint)>,
    /// New overlays, with all their endpoints.
    created: Vec<&'a Overlay>,
}

/// Returns the changes if only endpoints differ, or overlays are new. Then the kernel's other entries need no check. The
/// result is `None` if a removed endpoint shares an address with a present one, because its removal would delete the
/// entry of both.
fn endpoint_changes<'a>(old: &'a [Overlay], new: &'a [Overlay]) -> Option<EndpointChanges<'a>> {
    let mut changes = EndpointChanges::default();
    // Both lists are sorted by network.
    let mut remaining = old.iter().peekable();
    for new in new {
        let Some(old) = remaining.next_if(|old| old.network == new.network) else {
            changes.created.push(new);
            continue;
        };
        if old == new {
            continue;
        }
        let same = Overlay {
            endpoints: old.endpoints.clone(),
            ..new.clone()
        };
        if same != *old {
            return None;
        }
        let shares_address = |one: &Endpoint, other: &Endpoint| {
            one.mac == other.mac || one.addresses.iter().any(|a| other.addresses.contains(a))
        };
        for lost in old.endpoints.iter().filter(|e| !new.endpoints.contains(e)) {
            if new.endpoints.iter().any(|e| shares_address(e, lost)) {
                return None;
            }
            changes.removed.push((old.vni, lost));
        }
        let added = new.endpoints.iter().filter(|e| !old.endpoints.contains(e));
        changes.added.extend(added.map(|e| (new.vni, e)));
    }
    remaining.next().is_none().then_some(changes)
}

#[cfg(test)]
mod tests {
    use wharfie_core::network::bridge_name;

    use super::*;

    fn endpoint(number: u8, host: u8) -> Endpoint {
        Endpoint {
            mac: Mac([2, 0, 0, 0, 0, number]),
            addresses: vec![[10, 128, 0, number].into()],
            host: [192, 0, 2, host].into(),
        }
    }

    fn overlay(vni: u32, endpoints: &[Endpoint]) -> Overlay {
        Overlay {
            network: format!("n{vni}"),
            vni,
            bridge: bridge_name(vni),
            mtu: 1450,
            port: VXLAN_PORT,
            local: [192, 0, 2, 1].into(),
            endpoints: endpoints.to_vec(),
        }
    }

    #[test]
    fn finds_changed_mac_addresses() {
        let (a, b) = (endpoint(1, 2), endpoint(2, 3));
        let restarted = Endpoint {
            mac: Mac([2, 0, 0, 0, 0, 9]),
            ..a.clone()
        };
        let old = [overlay(1, &[a, b.clone()])];
        let new = [overlay(1, &[restarted, b.clone(), endpoint(3, 3)])];
        let neighbours = [([10, 128, 0, 1].into(), Mac([2, 0, 0, 0, 0, 9]))];
        let mut last = LastMacs::default();
        assert_eq!(last.update(&old), BTreeMap::new());
        assert_eq!(last.update(&old), BTreeMap::new());
        // The address is unused in between.
        assert_eq!(last.update(&[overlay(1, &[b])]), BTreeMap::new());
        assert_eq!(last.update(&[]), BTreeMap::new());
        assert_eq!(
            last.update(&new),
            [(bridge_name(1), neighbours.to_vec())].into()
        );
    }

    #[test]
    fn only_changed_endpoints_are_updated() {
        let (a, b, c) = (endpoint(1, 2), endpoint(2, 3), endpoint(3, 3));
        let still = overlay(1, std::slice::from_ref(&a));
        let old = [still.clone(), overlay(2, &[a.clone(), b.clone()])];
        let new = [still.clone(), overlay(2, &[a.clone(), c.clone()])];
        let changes = endpoint_changes(&old, &new).unwrap();
        assert_eq!(
            (changes.removed, changes.added),
            (vec![(2, &b)], vec![(2, &c)])
        );
        assert_eq!(
            endpoint_changes(&old, &old),
            Some(EndpointChanges::default())
        );
        let more = endpoint_changes(&old[1..], &new).unwrap();
        assert_eq!((more.created, more.added), (vec![&still], vec![(2, &c)]));
        assert_eq!(endpoint_changes(&old, &new[1..]), None);
        // A missing device, or one with other settings, needs a full update.
        assert_eq!(endpoint_changes(&old, &new[..1]), None);
        let mut other = new.clone();
        other[1].mtu = 1400;
        assert_eq!(endpoint_changes(&old, &other), None);
        // The endpoint moved to another host: removing the old entry would delete the new one.
        let moved = [still, overlay(2, &[a, endpoint(2, 2)])];
        assert_eq!(endpoint_changes(&old, &moved), None);
    }
}
