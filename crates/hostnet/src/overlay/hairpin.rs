//! Lets a container reach itself through a published port.
//!
//! With `br_netfilter`, a packet whose new destination is on the bridge that it came from is bridged
//! rather than routed. A bridge sends no packet back out of the port that received it, unless that
//! port is in hairpin mode.

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoBridgePort, InfoPortData, InfoPortKind, LinkAttribute, LinkInfo, LinkMessage,
};
use wharfie_core::network::BRIDGE_PREFIX;

use super::super::rtnetlink::{Change, Rtnetlink};
use super::super::{Error, Namespace};
use super::VethPair;
use super::device::{Link, Links};

/// Puts the host's ends of these veth pairs into hairpin mode, if they are ports of our bridges.
pub fn enable_hairpin(host: &Namespace, pairs: &[VethPair]) -> Result<(), Error> {
    let mut rtnetlink = Rtnetlink::open(host)?;
    let links = Links::read(&mut rtnetlink)?;
    let is_our_bridge = |index: u32| {
        let mut all = links.all();
        all.any(|link| link.index == index && link.name.starts_with(BRIDGE_PREFIX))
    };
    let is_listed = |link: &&Link| {
        let mut pairs = pairs.iter();
        pairs.any(|pair| link.index == pair.host_index && link.peer == Some(pair.container_index))
    };
    let ports = links.all().filter(is_listed);
    let ports: Vec<&Link> = ports
        .filter(|link| link.master.is_some_and(is_our_bridge))
        .collect();
    let change = |port: &&Link| {
        let mut message = LinkMessage::default();
        message.header.index = port.index;
        let flags = vec![InfoBridgePort::HairpinMode(true)];
        message.attributes = vec![LinkAttribute::LinkInfo(vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(InfoPortData::BridgePort(flags)),
        ])];
        Change::modify_if_device_exists(RouteNetlinkMessage::NewLink(message))
    };
    let changes: Vec<Change> = ports.iter().map(change).collect();
    rtnetlink.change(&changes, |at| {
        format!("hairpin mode for {}", ports[at].name)
    })
}
