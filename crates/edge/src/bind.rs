//! Binds the UDP and TCP sockets of a DNS server. Several UDP sockets can share an address, but
//! only one TCP listener can have it.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

/// The port of DNS servers.
pub(crate) const DNS_PORT: u16 = 53;
/// Connections that the kernel queues until they are accepted.
const TCP_BACKLOG: i32 = 128;
/// Size of the kernel's send and receive buffers. They hold packets while the process is busy.
const UDP_BUFFER_BYTES: usize = 1 << 20;
/// Attempts to find a port that is free for both TCP and UDP, if port 0 is requested.
const PORT_ATTEMPTS: usize = 16;

/// Whether a server leaves its TCP port to a listener on all addresses of the host, which gets the connections to the
/// other addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Exclusive,
    /// A service may publish port 53.
    WithPublishedPort,
}

/// Binds a TCP listener and `udp_sockets` UDP sockets to one address. Returns them with that
/// address, which includes the port that was chosen. No interface needs to have the address yet.
pub(crate) fn bind_tcp_and_udp(
    address: SocketAddr,
    udp_sockets: usize,
    sharing: Sharing,
) -> io::Result<(TcpListener, SocketAddr, Vec<UdpSocket>)> {
    let bind = || -> io::Result<_> {
        // TCP first: its port is exclusive, while UDP sockets with SO_REUSEPORT share theirs. So a
        // second server fails here.
        let listener = bind_tcp(address, sharing)?;
        let at = listener.local_addr()?;
        let sockets = (0..udp_sockets).map(|_| bind_udp(at));
        Ok((listener, at, sockets.collect::<io::Result<Vec<_>>>()?))
    };
    let mut bound = bind();
    // A port that the kernel chose for TCP may be in use for UDP.
    for _ in 0..PORT_ATTEMPTS {
        if address.port() != 0 || bound.is_ok() {
            break;
        }
        bound = bind();
    }
    bound
}

fn bind_tcp(address: SocketAddr, sharing: Sharing) -> io::Result<TcpListener> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(sharing == Sharing::WithPublishedPort && address.port() == DNS_PORT)?;
    allow_missing_address(&socket, address)?;
    socket.bind(&address.into())?;
    socket.listen(TCP_BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Binds a UDP socket that shares its address with the server's other sockets.
fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(true)?;
    allow_missing_address(&socket, address)?;
    // The kernel caps the size at its configured maximum. Smaller buffers work too.
    let _ = socket.set_recv_buffer_size(UDP_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(UDP_BUFFER_BYTES);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Allows binding to an address that no interface has yet (`IP_FREEBIND`), because bridges come and
/// go.
fn allow_missing_address(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true),
        SocketAddr::V6(_) => {
            socket.set_only_v6(true)?;
            socket.set_freebind_v6(true)
        }
    }
}
