//! Forwarding and neighbour entries for remote containers (`linux/neighbour.h`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::super::rtnetlink::{Change, PROTOCOL, Rtnetlink};
use super::super::{Error, Mac};
use super::device::Device;
use super::{Endpoint, Overlay};

/// `NUD_NOARP | NUD_REACHABLE`: what `bridge fdb` calls static. The entry does not age.
const STATIC: u16 = 0x42;
/// `NUD_PERMANENT`
const PERMANENT: u16 = 0x80;

/// An entry of one of the three tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Entry {
    /// In the VXLAN device's forwarding table: packets for this MAC address go to this host.
    VxlanFdb { device: u32, mac: Mac, host: IpAddr },
    /// In the bridge's forwarding table: packets for this MAC address leave by this port.
    BridgeFdb { device: u32, mac: Mac },
    /// In the bridge's neighbour table: this IP address has this MAC address.
    Neighbour {
        bridge: u32,
        address: IpAddr,
        mac: Mac,
    },
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VxlanFdb { device, mac, host } => {
                write!(
                    f,
                    "the VXLAN forwarding entry for {mac} to {host} (device {device})"
                )
            }
            Self::BridgeFdb { device, mac } => {
                write!(f, "the bridge's forwarding entry for {mac} (port {device})")
            }
            Self::Neighbour {
                bridge,
                address,
                mac,
            } => {
                write!(f, "the neighbour {address} at {mac} (bridge {bridge})")
            }
        }
    }
}

impl Entry {
    pub(super) fn addition(&self) -> Change {
        Change::replace(RouteNetlinkMessage::NewNeighbour(self.message()))
    }

    /// For a device that we do not manage and that may no longer exist.
    pub(super) fn addition_if_device_exists(&self) -> Change {
        Change::replace_if_device_exists(RouteNetlinkMessage::NewNeighbour(self.message()))
    }

    pub(super) fn removal(&self) -> Change {
        Change::remove(RouteNetlinkMessage::DelNeighbour(self.message()))
    }

    fn message(&self) -> NeighbourMessage {
        let mut message = NeighbourMessage::default();
        let header = &mut message.header;
        let link_layer = |mac: &Mac| NeighbourAttribute::LinkLayerAddress(mac.0.to_vec());
        let (index, mac) = match self {
            Self::VxlanFdb { device, mac, host } => {
                header.family = AddressFamily::Bridge;
                header.state = NeighbourState::Other(STATIC);
                header.flags = NeighbourFlags::Own;
                let host = NeighbourAttribute::Destination(destination(*host));
                message.attributes.push(host);
                (device, mac)
            }
            Self::BridgeFdb { device, mac } => {
                header.family = AddressFamily::Bridge;
                header.state = NeighbourState::Other(STATIC);
                header.flags = NeighbourFlags::Controller;
                (device, mac)
            }
            Self::Neighbour {
                bridge,
                address,
                mac,
            } => {
                header.family = match address {
                    IpAddr::V4(_) => AddressFamily::Inet,
                    IpAddr::V6(_) => AddressFamily::Inet6,
                };
                header.state = NeighbourState::Permanent;
                let address = NeighbourAttribute::Destination(destination(*address));
                let protocol = NeighbourAttribute::Protocol(RouteProtocol::Other(PROTOCOL));
                message.attributes.extend([address, protocol]);
                (bridge, mac)
            }
        };
        message.header.ifindex = *index;
        message.attributes.push(link_layer(mac));
        message
    }

    fn from_message(message: &NeighbourMessage) -> Option<Self> {
        let index = message.header.ifindex;
        let (mut mac, mut address, mut on_bridge, mut is_ours) = (None, None, false, false);
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => {
                    mac = bytes.as_slice().try_into().ok().map(Mac);
                }
                NeighbourAttribute::Destination(destination) => {
                    address = parse_address(destination)
                }
                NeighbourAttribute::Controller(_) => on_bridge = true,
                NeighbourAttribute::Protocol(RouteProtocol::Other(PROTOCOL)) => is_ours = true,
                _ => {}
            }
        }
        let (mac, state) = (mac?, u16::from(message.header.state));
        match (message.header.family, address) {
            (AddressFamily::Bridge, Some(host)) if !on_bridge => Some(Self::VxlanFdb {
                device: index,
                mac,
                host,
            }),
            // The bridge also has a permanent entry for each port's own MAC address.
            (AddressFamily::Bridge, None) if on_bridge && state & PERMANENT == 0 => {
                Some(Self::BridgeFdb { device: index, mac })
            }
            (AddressFamily::Inet | AddressFamily::Inet6, Some(address)) if is_ours => {
                let bridge = index;
                (state & PERMANENT != 0).then_some(Self::Neighbour {
                    bridge,
                    address,
                    mac,
                })
            }
            _ => None,
        }
    }
}

fn destination(address: IpAddr) -> NeighbourAddress {
    match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    }
}

fn parse_address(address: &NeighbourAddress) -> Option<IpAddr> {
    match address {
        NeighbourAddress::Inet(address) => Some((*address).into()),
        NeighbourAddress::Inet6(address) => Some((*address).into()),
        NeighbourAddress::Other(bytes) => match bytes.len() {
            4 => Some(IpAddr::from(<[u8; 4]>::try_from(bytes.as_slice()).ok()?)),
            16 => Some(IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?)),
            _ => None,
        },
        _ => None,
    }
}

/// The entries that a remote container needs in the three tables.
pub(super) fn entries(device: Device, endpoint: &Endpoint) -> Vec<Entry> {
    let Device {
        index: device,
        bridge,
    } = device;
    let Endpoint { mac, host, .. } = *endpoint;
    let mut entries = vec![
        Entry::VxlanFdb { device, mac, host },
        Entry::BridgeFdb { device, mac },
    ];
    let neighbour = |address: &IpAddr| Entry::Neighbour {
        bridge,
        address: *address,
        mac,
    };
    entries.extend(endpoint.addresses.iter().map(neighbour));
    entries
}

/// Entries by the key of their table, so that each key has one entry.
#[derive(Debug, Default)]
pub(super) struct Entries {
    by_key: BTreeMap<(u8, u32, Vec<u8>), Entry>,
}

impl Entries {
    /// Reads the kernel's entries.
    pub(super) fn read(rtnetlink: &mut Rtnetlink) -> Result<Self, Error> {
        let mut all = Self::default();
        for family in [
            AddressFamily::Bridge,
            AddressFamily::Inet,
            AddressFamily::Inet6,
        ] {
            let mut request = NeighbourMessage::default();
            request.header.family = family;
            let request = RouteNetlinkMessage::GetNeighbour(request);
            for message in rtnetlink.list("neighbours and forwarding entries", &request)? {
                if let RouteNetlinkMessage::NewNeighbour(message) = message
                    && let Some(entry) = Entry::from_message(&message)
                {
                    all.insert(entry);
                }
            }
        }
        Ok(all)
    }

    fn insert(&mut self, entry: Entry) {
        let (table, index, key) = match entry {
            Entry::VxlanFdb { device, mac, .. } => (0, device, mac.0.to_vec()),
            Entry::BridgeFdb { device, mac } => (1, device, mac.0.to_vec()),
            Entry::Neighbour {
                bridge,
                address: IpAddr::V4(address),
                ..
            } => (2, bridge, address.octets().to_vec()),
            Entry::Neighbour {
                bridge,
                address: IpAddr::V6(address),
                ..
            } => (3, bridge, address.octets().to_vec()),
        };
        // If two containers claim the same key, the first one gets it, on every host.
        self.by_key.entry((table, index, key)).or_insert(entry);
    }

    /// The remote containers that the entries of a device describe.
    pub(super) fn endpoints(&self, of: Device) -> Vec<Endpoint> {
        let mut addresses: BTreeMap<Mac, Vec<IpAddr>> = BTreeMap::new();
        for entry in self.by_key.values() {
            if let Entry::Neighbour {
                bridge,
                address,
                mac,
            } = *entry
                && bridge == of.bridge
            {
                addresses.entry(mac).or_default().push(address);
            }
        }
        let endpoints = self.by_key.values().filter_map(|entry| match *entry {
            Entry::VxlanFdb { device, mac, host } if device == of.index => Some(Endpoint {
                mac,
                addresses: addresses.remove(&mac)?,
                host,
            }),
            _ => None,
        });
        endpoints.collect()
    }

    /// Adds the entries of an overlay's remote containers.
    pub(super) fn add(&mut self, device: Device, overlay: &Overlay) {
        let remote = overlay
            .endpoints
            .iter()
            .filter(|endpoint| endpoint.host != overlay.local);
        let mut remote: Vec<&Endpoint> = remote.collect();
        remote.sort();
        for endpoint in remote {
            entries(device, endpoint)
                .into_iter()
                .for_each(|entry| self.insert(entry));
        }
    }

    /// The entries to remove and the entries to add to get from `self` to `desired`. Forwarding
    /// entries are compared on our devices only.
    pub(super) fn diff(&self, desired: &Self, devices: &[Device]) -> (Vec<Entry>, Vec<Entry>) {
        let devices: BTreeSet<u32> = devices.iter().map(|device| device.index).collect();
        let is_ours = |entry: &Entry| match entry {
            Entry::VxlanFdb { device, .. } | Entry::BridgeFdb { device, .. } => {
                devices.contains(device)
            }
            Entry::Neighbour { .. } => true,
        };
        let observed = self.by_key.iter().filter(|(_, entry)| is_ours(entry));
        // An entry with another value is replaced, so that there is no gap.
        let removed = observed.filter(|(key, _)| !desired.by_key.contains_key(key));
        let removed = removed.map(|(_, entry)| *entry).collect();
        let added = desired
            .by_key
            .iter()
            .filter(|(key, entry)| self.by_key.get(key) != Some(entry));
        (removed, added.map(|(_, entry)| *entry).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEVICE: Device = Device {
        index: 7,
        bridge: 3,
    };

    fn endpoint(last: u8, host: u8) -> Endpoint {
        Endpoint {
            mac: Mac([2, 0, 0, 0, 0, last]),
            addresses: vec![[10, 0, 0, last].into(), "fd00::1".parse().unwrap()],
            host: [192, 0, 2, host].into(),
        }
    }

    fn of(endpoints: &[Endpoint]) -> Entries {
        let mut all = Entries::default();
        let each = endpoints
            .iter()
            .flat_map(|endpoint| entries(DEVICE, endpoint));
        each.for_each(|entry| all.insert(entry));
        all
    }

    #[test]
    fn entries_survive_encoding() {
        for entry in entries(DEVICE, &endpoint(1, 2)) {
            let mut message = entry.message();
            if matches!(entry, Entry::BridgeFdb { .. }) {
                // In the kernel's answer an entry of the bridge also names the bridge.
                message.attributes.push(NeighbourAttribute::Controller(3));
            }
            assert_eq!(Entry::from_message(&message), Some(entry));
        }
    }

    #[test]
    fn a_moved_container_changes_only_its_vxlan_entry() {
        let (removed, added) = of(&[endpoint(1, 2)]).diff(&of(&[endpoint(1, 9)]), &[DEVICE]);
        assert_eq!(removed, []);
        assert!(matches!(added[..], [Entry::VxlanFdb { .. }]), "{added:?}");
    }

    #[test]
    fn entries_on_foreign_devices_are_kept() {
        let (removed, _) = of(&[endpoint(1, 2)]).diff(&Entries::default(), &[]);
        assert!(
            removed
                .iter()
                .all(|entry| matches!(entry, Entry::Neighbour { .. }))
        );
        assert_eq!(removed.len(), 2);
    }
}
