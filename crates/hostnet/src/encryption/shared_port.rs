//! Sends and receives UDP datagrams on the port of the encryption device, beside the device itself. NAT and firewalls keep
//! their state for each port, so only probes from this one can open or test a path for it.
//!
//! A raw socket gets a copy of each UDP packet that the host's firewall accepts (raw(7)), and a filter drops all but ours.
//! With IPv4 the packet begins with its IP header, and with IPv6 after it (RFC 3542, section 3).

use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::sync::atomic::{AtomicU8, Ordering};

use nix::libc::{
    BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET,
    BPF_W,
};
use socket2::{Domain, Protocol, SockFilter, SockRef, Socket, Type};

const UDP_HEADER_BYTES: u16 = 8;
/// Largest packet that is read, with its headers.
const MAX_PACKET_BYTES: usize = 256;

/// A socket for one address family that shares a UDP port with another one. It never blocks.
#[derive(Debug)]
pub struct SharedPort {
    socket: UdpSocket,
    port: u16,
    is_ipv6: bool,
    sent: AtomicU8,
}

impl SharedPort {
    /// Opens the socket for IPv4, and one for IPv6 if the kernel has that. They receive the datagrams that begin with `magic`.
    pub fn open(port: u16, magic: [u8; 4]) -> io::Result<Vec<Self>> {
        let ipv4 = Self::open_family(Domain::IPV4, port, magic)?;
        let ipv6 = Self::open_family(Domain::IPV6, port, magic);
        Ok([ipv4].into_iter().chain(ipv6).collect())
    }

    fn open_family(family: Domain, port: u16, magic: [u8; 4]) -> io::Result<Self> {
        // The codes of classic BPF have eight bits.
        let step = |code: u32, if_false, value| SockFilter::new(code as u16, 0, if_false, value);
        let socket = Socket::new(family, Type::RAW, Some(Protocol::UDP))?;
        let is_ipv6 = family == Domain::IPV6;
        // The offset of the UDP header.
        let offset = if is_ipv6 { BPF_IMM } else { BPF_B | BPF_MSH };
        socket.attach_filter(&[
            step(BPF_LDX | offset, 0, 0),
            step(BPF_LD | BPF_H | BPF_IND, 0, 2),
            step(BPF_JMP | BPF_JEQ | BPF_K, 3, port.into()),
            step(BPF_LD | BPF_W | BPF_IND, 0, UDP_HEADER_BYTES.into()),
            step(BPF_JMP | BPF_JEQ | BPF_K, 1, u32::from_be_bytes(magic)),
            step(BPF_RET | BPF_K, 0, u32::MAX),
            step(BPF_RET | BPF_K, 0, 0),
        ])?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: socket.into(),
            port,
            is_ipv6,
            sent: AtomicU8::new(0),
        })
    }

    /// Whether it can send to an address.
    #[must_use]
    pub fn reaches(&self, to: SocketAddr) -> bool {
        to.is_ipv6() == self.is_ipv6
    }

    /// The same socket in a form that an event loop can wait for.
    pub fn readiness(&self) -> io::Result<UdpSocket> {
        self.socket.try_clone()
    }

    /// Sends a datagram. The receiver's kernel must not join it with others (GRO), or its filter would miss it. With IPv4,
    /// the lack of a checksum prevents that. IPv6 needs one, so there the hop limit changes (`ipv6_gro_flush`).
    pub fn send(&self, mut to: SocketAddr, payload: &[u8]) -> io::Result<()> {
        let length = u16::try_from(payload.len() + usize::from(UDP_HEADER_BYTES))
            .map_err(io::Error::other)?;
        let header = [self.port, to.port(), length, 0].map(u16::to_be_bytes);
        let mut datagram = [header.as_flattened(), payload].concat();
        if let SocketAddr::V6(to) = to {
            let checksum = wharfie_tunnel::udp_checksum(source_for(to)?, *to.ip(), &datagram);
            datagram[6..8].copy_from_slice(&checksum.to_be_bytes());
            let hops = 0x80 | self.sent.fetch_add(1, Ordering::Relaxed);
            SockRef::from(&self.socket).set_unicast_hops_v6(hops.into())?;
        }
        // For a raw socket, the port names a protocol.
        to.set_port(0);
        self.socket.send_to(&datagram, to).map(drop)
    }

    /// Receives a datagram, and returns its sender and its payload.
    pub fn receive(&self) -> io::Result<(SocketAddr, Vec<u8>)> {
        let mut packet = [0; MAX_PACKET_BYTES];
        let (length, mut sender) = self.socket.recv_from(&mut packet)?;
        let offset = if self.is_ipv6 {
            0
        } else {
            usize::from(packet[0] & 0xf) * 4
        };
        let Some(([high, low, _, _, _, _, _, _], payload)) = packet
            .get(offset..length)
            .and_then(<[u8]>::split_first_chunk)
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        sender.set_port(u16::from_be_bytes([*high, *low]));
        Ok((sender, payload.to_vec()))
    }
}

/// The address from which this host sends to another one. Connecting a UDP socket only selects the route.
fn source_for(to: SocketAddrV6) -> io::Result<Ipv6Addr> {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
    socket.connect(to)?;
    match socket.local_addr()? {
        SocketAddr::V6(own) => Ok(*own.ip()),
        SocketAddr::V4(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
    }
}
