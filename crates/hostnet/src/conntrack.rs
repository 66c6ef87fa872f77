//! Removes connections from the kernel's connection tracking
//! (`linux/netfilter/nfnetlink_conntrack.h`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use rustix::io::Errno;

use super::netlink::attributes::{Attributes, attribute};
use super::netlink::message::{self, NLM_F_ACK, NLM_F_DUMP};
use super::netlink::{Payload, Socket};
use super::nft::connect;
use super::{Error, Namespace, Protocol};

const NFNL_SUBSYS_CTNETLINK: u16 = 1;
const IPCTNL_MSG_CT_GET: u16 = 1;
const IPCTNL_MSG_CT_DELETE: u16 = 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
/// A bit of `CTA_STATUS` (`linux/netfilter/nf_conntrack_common.h`).
const IPS_SEEN_REPLY: u32 = 1 << 1;
const AF_UNSPEC: u8 = 0;

/// Makes the kernel forget connections of a namespace whose replies come from dead backends. The
/// next packet then starts a new connection, which gets another backend. This is meant for UDP,
/// whose clients do not notice when a backend ends; the peer of a forgotten TCP connection would
/// reset it. Returns the number of forgotten connections.
///
/// # Errors
/// The kernel refuses to list or to delete connections.
pub fn forget(
    namespace: &Namespace,
    backends: &BTreeSet<IpAddr>,
    protocol: Protocol,
) -> Result<usize, Error> {
    forget_matching(namespace, |entry| leads_to(entry, backends, protocol))
}

/// Does the same for the connections that clients opened to one port.
///
/// # Errors
/// The kernel refuses to list or to delete connections.
pub fn forget_port(
    namespace: &Namespace,
    backends: &BTreeSet<IpAddr>,
    protocol: Protocol,
    port: u16,
) -> Result<usize, Error> {
    forget_matching(namespace, |entry| {
        leads_to(entry, backends, protocol) && is_to_port(entry, port)
    })
}

/// Does the same, with one listing, for the UDP flows to `udp` and for the TCP connections that `tcp`
/// never answered. The clients of these repeat the first packet, and it then reaches another
/// backend. Open TCP connections stay.
///
/// # Errors
/// The kernel refuses to list or to delete connections.
pub fn forget_stranded(
    namespace: &Namespace,
    udp: &BTreeSet<IpAddr>,
    tcp: &BTreeSet<IpAddr>,
) -> Result<usize, Error> {
    forget_matching(namespace, |entry| {
        leads_to(entry, udp, Protocol::Udp)
            || (is_unanswered(entry) && leads_to(entry, tcp, Protocol::Tcp))
    })
}

/// Forgets the UDP flows to these ports that end at the host itself. The kernel translates only the first packet of a flow, so a
/// client that began to send before its port was published would never meet the rules.
///
/// # Errors
/// The kernel refuses to list addresses, or to list or to delete connections.
pub fn forget_untranslated(host: &Namespace, ports: &BTreeSet<u16>) -> Result<usize, Error> {
    let devices = host.enter("list the addresses of the host", || {
        let addresses = getifaddrs()?.filter_map(|device| device.address);
        Ok(Vec::from_iter(addresses))
    })?;
    let own = BTreeSet::from_iter(devices.iter().filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|at| IpAddr::from(at.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|at| at.ip().into()))
    }));
    forget_matching(host, |entry| {
        ports.iter().any(|port| is_to_port(entry, *port)) && leads_to(entry, &own, Protocol::Udp)
    })
}

fn forget_matching(namespace: &Namespace, matches: impl Fn(&[u8]) -> bool) -> Result<usize, Error> {
    let mut socket = connect(namespace)?;
    let entries = request(
        &mut socket,
        (IPCTNL_MSG_CT_GET, NLM_F_DUMP),
        AF_UNSPEC,
        &[],
        matches,
    )?;
    let mut forgotten = 0;
    for (family, entry) in entries {
        let mut key = Vec::new();
        for kind in [CTA_TUPLE_ORIG, CTA_ID, CTA_ZONE] {
            if let Some(value) = attribute(&entry, kind) {
                let nested = kind == CTA_TUPLE_ORIG;
                let mut attributes = Attributes(&mut key);
                if nested {
                    attributes.nest(kind, |inner| inner.0.extend_from_slice(value));
                } else {
                    attributes.bytes(kind, value);
                }
            }
        }
        let delete = (IPCTNL_MSG_CT_DELETE, NLM_F_ACK);
        match request(&mut socket, delete, family, &key, |_| false) {
            Ok(_) => forgotten += 1,
            Err(error) if error.is(Errno::NOENT) => {} // the connection ended in the meantime
            Err(error) => return Err(error),
        }
    }
    Ok(forgotten)
}

/// Whether no packet of a connection has come back yet.
fn is_unanswered(entry: &[u8]) -> bool {
    let status = attribute(entry, CTA_STATUS).and_then(|bytes| bytes.try_into().ok());
    status.is_some_and(|bytes| u32::from_be_bytes(bytes) & IPS_SEEN_REPLY == 0)
}

/// Whether a client opened a connection to a port, before its destination was translated.
fn is_to_port(entry: &[u8], port: u16) -> bool {
    let original = attribute(entry, CTA_TUPLE_ORIG);
    let protocol = original.and_then(|tuple| attribute(tuple, CTA_TUPLE_PROTO));
    let own = protocol.and_then(|protocol| attribute(protocol, CTA_PROTO_DST_PORT));
    own == Some(&port.to_be_bytes()[..])
}

/// Whether a connection leads to one of these backends.
fn leads_to(entry: &[u8], backends: &BTreeSet<IpAddr>, protocol: Protocol) -> bool {
    let mut backends = backends.iter();
    backends.any(|backend| is_answered_by(entry, *backend, protocol))
}

/// Whether replies come from an address. With a translated destination that is the backend's.
fn is_answered_by(entry: &[u8], backend: IpAddr, protocol: Protocol) -> bool {
    let Some(reply) = attribute(entry, CTA_TUPLE_REPLY) else {
        return false;
    };
    let source = attribute(reply, CTA_TUPLE_IP);
    let number =
        attribute(reply, CTA_TUPLE_PROTO).and_then(|proto| attribute(proto, CTA_PROTO_NUM));
    let is_from = source.is_some_and(|ip| match backend {
        IpAddr::V4(address) => attribute(ip, CTA_IP_V4_SRC) == Some(&address.octets()[..]),
        IpAddr::V6(address) => attribute(ip, CTA_IP_V6_SRC) == Some(&address.octets()[..]),
    });
    is_from && number == Some(&[protocol.number(backend.is_ipv6())][..])
}

/// Sends a request. Returns the matching entries, each with its address family (`nfgenmsg`).
fn request(
    socket: &mut Socket,
    (kind, flags): (u16, u16),
    family: u8,
    attributes: &[u8],
    matches: impl Fn(&[u8]) -> bool,
) -> Result<Vec<(u8, Vec<u8>)>, Error> {
    let mut bytes = Vec::new();
    let sequence = socket.next_sequence();
    message::write(
        &mut bytes,
        NFNL_SUBSYS_CTNETLINK << 8 | kind,
        flags,
        sequence,
        |out| {
            out.extend_from_slice(&[family, 0, 0, 0]);
            out.extend_from_slice(attributes);
        },
    );
    let mut objects = Vec::new();
    for response in socket.request(&bytes)?.all {
        match response.payload {
            Payload::Object { body, .. } => {
                let (Some(family), Some(entry)) = (body.first(), body.get(4..)) else {
                    continue;
                };
                if matches(entry) {
                    objects.push((*family, entry.to_vec()));
                }
            }
            Payload::Ack => {}
            Payload::Refused { errno, message } => {
                return Err(Error::refused(
                    "to list or delete connections",
                    errno,
                    message.as_deref(),
                ));
            }
        }
    }
    Ok(objects)
}
