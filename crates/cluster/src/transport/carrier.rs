//! Carries the packets of the local WireGuard device to a peer that it cannot reach itself. The device takes a port on the
//! loopback address for the peer's endpoint.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};

use tokio::net::UdpSocket;
use tokio::task::AbortHandle;

use super::frame::Payload;
use super::relay::RelaySocket;
use crate::id::NodeId;

/// Largest packet that is carried, in bytes. No path between sites takes longer ones.
const MAX_PACKET_BYTES: usize = 1_500;
/// Packets that are read before they are sent on.
const BATCH_PACKETS: usize = 32;
/// The device sends in bursts that exceed the default size of a socket's buffer.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// Carries packets between the device and one peer until it is dropped. There must be only one for each peer.
#[derive(Debug)]
pub struct Carrier {
    /// Weak, so that the address of a mesh that has stopped is free.
    relay: Weak<RelaySocket>,
    peer: NodeId,
    endpoint: SocketAddr,
    task: AbortHandle,
}

impl Carrier {
    /// Starts to carry for the device at a local port. Must be called in a Tokio runtime.
    pub(crate) fn start(
        relay: &Arc<RelaySocket>,
        peer: NodeId,
        device_port: u16,
    ) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        // A connected socket accepts nothing from other programs.
        socket.connect((Ipv4Addr::LOCALHOST, device_port))?;
        socket.set_nonblocking(true)?;
        // Without the privilege, bursts lose packets.
        let _ =
            rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER_BYTES);
        let socket = Arc::new(UdpSocket::from_std(socket)?);
        let endpoint = socket.local_addr()?;
        relay.set_tunnel(peer, Some(Arc::clone(&socket)));
        let relay = Arc::downgrade(relay);
        let task = tokio::spawn(carry(Weak::clone(&relay), peer, socket)).abort_handle();
        Ok(Self {
            relay,
            peer,
            endpoint,
            task,
        })
    }

    /// The address that the device sends the peer's packets to.
    #[must_use]
    pub fn endpoint(&self) -> SocketAddr {
        self.endpoint
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(relay) = self.relay.upgrade() {
            relay.set_tunnel(self.peer, None);
        }
    }
}

async fn carry(relay: Weak<RelaySocket>, peer: NodeId, socket: Arc<UdpSocket>) {
    let mut buffer = vec![0; BATCH_PACKETS * MAX_PACKET_BYTES];
    while socket.readable().await.is_ok()
        && let Some(relay) = relay.upgrade()
    {
        // An error says that the socket is empty, or that the device does not listen yet.
        let packets = buffer.chunks_exact_mut(MAX_PACKET_BYTES).map_while(|room| {
            let length = socket.try_recv(room).ok()?;
            Some(&room[..length])
        });
        relay.send_to(peer.into(), Payload::Tunnel, packets);
        // The failure detector shares this thread.
        tokio::task::yield_now().await;
    }
}
