//! Finds the addresses by which other machines can reach a host.

use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};

use super::super::rtnetlink::Rtnetlink;
use super::super::{ENCRYPTION_DEVICE, Error, Namespace};
use super::addresses::HostAddress;
use super::device::Link;

/// Addresses on the loopback device are for the host alone, or for a load balancer that
/// deliberately sends packets here.
const LOOPBACK: &str = "lo";

/// An address of a host, with its subnet and device.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnAddress {
    /// The address.
    pub address: IpAddr,
    /// The prefix length of its subnet.
    pub prefix: u8,
    /// Its device.
    pub device: String,
}

/// Lists the addresses by which other machines may reach a host. It leaves out loopback and
/// link-local addresses, service addresses, and temporary addresses, which the host uses only for
/// outgoing connections (RFC 8981). It also leaves out bridges that lead only to the host's own
/// containers and virtual machines: on some of them another DNS server answers, such as libvirt's.
pub fn own_addresses(namespace: &Namespace) -> Result<Vec<OwnAddress>, Error> {
    let mut rtnetlink = Rtnetlink::open(namespace)?;
    let links = rtnetlink.links()?;
    let links: Vec<Link> = links.iter().map(Link::from_message).collect();
    let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
    let all = rtnetlink.list("the addresses", &request)?;
    let own = all.iter().filter(|message| !is_temporary(message));
    let own = own.filter_map(HostAddress::from_message);
    let own = own.filter(|one| !one.is_ours && is_reachable(one.address));
    let mut own: Vec<OwnAddress> = own
        .filter_map(|one| {
            let link = links.iter().find(|link| link.index == one.index)?;
            let is_internal = link.name == LOOPBACK || link.name == ENCRYPTION_DEVICE;
            let leads_out = link.is_up && !is_internal && !link.is_internal_bridge(&links);
            leads_out.then(|| OwnAddress {
                address: one.address,
                prefix: one.prefix,
                device: link.name.clone(),
            })
        })
        .collect();
    own.sort();
    Ok(own)
}

/// Whether other machines can have a route to the address.
fn is_reachable(address: IpAddr) -> bool {
    let local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !local && !address.is_loopback() && !address.is_unspecified()
}

/// Whether it is a temporary IPv6 address. For IPv4 the same flag means a secondary address of the
/// same subnet.
fn is_temporary(message: &RouteNetlinkMessage) -> bool {
    let RouteNetlinkMessage::NewAddress(message) = message else {
        return false;
    };
    let is_ipv6 = message.header.family == netlink_packet_route::AddressFamily::Inet6;
    let mut attributes = message.attributes.iter();
    is_ipv6
        && attributes
            .any(|a| matches!(a, AddressAttribute::Flags(f) if f.contains(AddressFlags::Secondary)))
}
