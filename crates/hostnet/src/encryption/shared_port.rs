//! Sends and receives UDP datagrams on the port of the encryption device, beside the device itself. NAT keeps a mapping for
//! each port, so only probes from this one can open or test a path for it.
//!
//! A raw socket gets a copy of each UDP packet that the host's firewall accepts (raw(7)), and a filter drops all but ours.

use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};

use nix::libc::{
    BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W,
};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

const UDP_HEADER_BYTES: u16 = 8;
/// Largest packet that is read, with its headers.
const MAX_PACKET_BYTES: usize = 256;

/// A socket for IPv4 that shares a UDP port with another one. It never blocks.
#[derive(Debug)]
pub struct SharedPort {
    socket: Socket,
    port: u16,
}

impl SharedPort {
    /// Opens the socket. It receives the datagrams that begin with `magic`.
    pub fn open(port: u16, magic: [u8; 4]) -> io::Result<Self> {
        // The codes of classic BPF have eight bits.
        let step = |code: u32, if_false, value| SockFilter::new(code as u16, 0, if_false, value);
        let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP))?;
        socket.attach_filter(&[
            // The length of the IP header.
            step(BPF_LDX | BPF_B | BPF_MSH, 0, 0),
            step(BPF_LD | BPF_H | BPF_IND, 0, 2),
            step(BPF_JMP | BPF_JEQ | BPF_K, 3, port.into()),
            step(BPF_LD | BPF_W | BPF_IND, 0, UDP_HEADER_BYTES.into()),
            step(BPF_JMP | BPF_JEQ | BPF_K, 1, u32::from_be_bytes(magic)),
            step(BPF_RET | BPF_K, 0, u32::MAX),
            step(BPF_RET | BPF_K, 0, 0),
        ])?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, port })
    }

    /// The same socket in a form that an event loop can wait for.
    pub fn readiness(&self) -> io::Result<UdpSocket> {
        self.socket.try_clone().map(UdpSocket::from)
    }

    /// Sends a datagram. It has no checksum, which also keeps the receiver's kernel from joining it with others.
    pub fn send(&self, to: SocketAddrV4, payload: &[u8]) -> io::Result<()> {
        let length = u16::try_from(payload.len() + usize::from(UDP_HEADER_BYTES))
            .map_err(io::Error::other)?;
        let header = [self.port, to.port(), length, 0].map(u16::to_be_bytes);
        let host = SocketAddrV4::new(*to.ip(), 0);
        self.socket
            .send_to(&[header.as_flattened(), payload].concat(), &host.into())
            .map(drop)
    }

    /// Receives a datagram, and returns its sender and its payload.
    pub fn receive(&self) -> io::Result<(SocketAddrV4, Vec<u8>)> {
        let mut packet = [0; MAX_PACKET_BYTES];
        let length = (&self.socket).read(&mut packet)?;
        parse(&packet[..length]).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

fn parse(packet: &[u8]) -> Option<(SocketAddrV4, Vec<u8>)> {
    let sender = Ipv4Addr::from(*packet.get(12..)?.first_chunk::<4>()?);
    let udp = packet.get(usize::from(packet.first()? & 0xf) * 4..)?;
    let port = u16::from_be_bytes(*udp.first_chunk()?);
    Some((
        SocketAddrV4::new(sender, port),
        udp.get(UDP_HEADER_BYTES.into()..)?.to_vec(),
    ))
}
