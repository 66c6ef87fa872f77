//! Transport between nodes: authenticated links to peers, with streams and datagrams.
//!
//! [`QuicTransport`] connects real nodes. [`memory::Network`] connects nodes of one process, for
//! tests.

mod carrier;
mod frame;
mod handshakes;
mod host_addresses;
mod keys;
pub mod memory;
mod nearby;
mod quic;
mod relay;
mod runtime;
mod tracked;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::id::PeerId;
pub use carrier::Carrier;
pub use frame::FRAME_HEADER_BYTES;
pub use host_addresses::{own_addresses, source_address};
pub use quic::{BindError, Listen, QuicTransport};
pub use relay::{Neighbour, RelaySocket};
pub(crate) use tracked::TrackedStream;

/// A boxed future.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Largest datagram, in bytes. With the overhead of QUIC, it fits into a packet on every path.
pub const MAX_DATAGRAM_BYTES: usize = 1_150;

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock()
}

/// A byte stream in both directions.
pub trait Bidirectional: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bidirectional for T {}

/// A boxed stream to a peer.
pub type Stream = Box<dyn Bidirectional>;

/// Purpose of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Connects two members.
    Member,
    /// Carries the join request of a node that is not a member yet.
    Join,
}

/// Reason for closing a link on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseReason {
    /// The agent of the closing node ends.
    Leaving,
    /// The peer is not a member.
    NotMember,
    /// The peer was removed from the cluster.
    Removed,
    /// The link is redundant: another link to the same peer is in use, or nothing needs this one.
    Redundant,
    /// The peer speaks another version of the protocol.
    Protocol,
}

impl CloseReason {
    const ALL: [Self; 5] = [
        Self::Leaving,
        Self::NotMember,
        Self::Removed,
        Self::Redundant,
        Self::Protocol,
    ];

    /// The reason's number on the wire.
    #[must_use]
    pub fn code(self) -> u32 {
        match self {
            Self::Leaving => 1,
            Self::NotMember => 2,
            Self::Removed => 3,
            Self::Redundant => 4,
            Self::Protocol => 5,
        }
    }

    /// The reason with this number on the wire.
    #[must_use]
    pub fn from_code(code: u64) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        all.find(|why| u64::from(why.code()) == code)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leaving => "its agent is stopping",
            Self::NotMember => "this node is not a member of its cluster",
            Self::Removed => "this node was removed from its cluster",
            Self::Redundant => "another connection is in use",
            Self::Protocol => "it speaks another version of the protocol",
        })
    }
}

/// How a link ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The peer closed it.
    ByPeer(CloseReason),
    /// This side closed it.
    Here,
    /// The peer fell silent, or its process ended.
    Lost,
}

/// A peer could not be reached.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unreachable {
    /// The peer refuses the connection.
    #[error("it refuses: {0}")]
    Refused(CloseReason),
    /// The peer does not answer. The text says what happened.
    #[error("{0}")]
    Silent(String),
}

/// A link whose shortest round trip takes this long leads to another site. Within one, it takes a millisecond or two.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(10);

/// Measurements of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkStats {
    /// Average of the recent round trips.
    pub round_trip: Duration,
    /// The shortest round trip. It does not grow with the load of either host.
    pub min_round_trip: Duration,
    /// Lost packets per thousand.
    pub loss_permille: u64,
    /// The largest UDP payload that is known to arrive, in bytes (RFC 8899).
    pub mtu: u16,
}

impl LinkStats {
    /// Whether the peer is too far away to be on the same LAN.
    #[must_use]
    pub fn is_distant(&self) -> bool {
        self.min_round_trip >= DISTANT_ROUND_TRIP
    }

    /// The time by which the failure detector extends its timeouts for this peer, at most `limit`.
    #[must_use]
    pub fn allowance(&self, limit: Duration) -> Duration {
        (2 * self.round_trip * u32::from(self.is_distant())).min(limit)
    }

    /// How often a datagram of the failure detector is repeated, so that fewer than one in a thousand is lost.
    #[must_use]
    pub fn repeats(&self) -> u32 {
        match self.loss_permille {
            _ if !self.is_distant() => 0,
            0..=1 => 0,
            2..=30 => 1,
            _ => 2,
        }
    }
}

/// Decides whether a peer may connect. Asked for every link, no matter which side opened it.
pub type PeerPolicy = Arc<dyn Fn(PeerId, Purpose) -> Result<(), CloseReason> + Send + Sync>;

/// Connects a node to its peers.
pub trait Transport: Send + Sync + 'static {
    /// The id of this node.
    fn id(&self) -> PeerId;

    /// Connects to a peer at the given addresses, or others that the transport has discovered. The
    /// link is guaranteed to lead to this peer.
    fn connect(
        &self,
        peer: PeerId,
        addresses: Vec<SocketAddr>,
        purpose: Purpose,
    ) -> BoxFuture<'_, Result<Arc<dyn Link>, Unreachable>>;

    /// The next link that a peer opened. None once the transport is closed.
    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Link>>>;

    /// Addresses at which other nodes can reach this one.
    fn addresses(&self) -> Vec<SocketAddr>;

    /// Announces this node's addresses on the LAN, if the transport supports that.
    fn announce(&self, _: &[SocketAddr]) {}

    /// The socket that sends through relays, if the transport has one.
    fn relay_socket(&self) -> Option<Arc<RelaySocket>> {
        None
    }

    /// Closes all links and tells the peers that this node leaves.
    fn close(&self) -> BoxFuture<'_, ()>;
}

/// A connection to a peer.
pub trait Link: Send + Sync + 'static {
    /// The id of the peer.
    fn peer(&self) -> PeerId;

    /// The purpose of the link.
    fn purpose(&self) -> Purpose;

    /// Whether this side opened the link.
    fn outgoing(&self) -> bool;

    /// Address of the peer. `None` if the link is relayed.
    fn address(&self) -> Option<SocketAddr>;

    /// The local address of the link, if known.
    fn local(&self) -> Option<IpAddr> {
        None
    }

    /// Whether the link was opened through a relay.
    fn is_relayed(&self) -> bool {
        false
    }

    /// The addresses of a direct link.
    fn neighbour(&self) -> Option<Neighbour> {
        None
    }

    /// A number that only the two ends of the link know.
    fn secret(&self) -> u64 {
        0
    }

    /// Measurements, if the transport takes any.
    fn stats(&self) -> Option<LinkStats> {
        None
    }

    /// A count that grows with the traffic from the peer, keep-alives included. None if the link is
    /// never silent while it is open.
    fn received(&self) -> Option<u64> {
        None
    }

    /// Opens a stream. The peer notices it with the first byte.
    fn open(&self) -> BoxFuture<'_, Result<Stream, Ended>>;

    /// Accepts the next stream that the peer opened.
    fn accept(&self) -> BoxFuture<'_, Result<Stream, Ended>>;

    /// Sends a datagram of up to [`MAX_DATAGRAM_BYTES`] bytes. It may get lost.
    fn send(&self, datagram: Bytes);

    /// Receives the next datagram.
    fn receive(&self) -> BoxFuture<'_, Result<Bytes, Ended>>;

    /// Closes the link.
    fn close(&self, why: CloseReason);

    /// Waits until the link has ended.
    fn ended(&self) -> BoxFuture<'_, Ended>;

    /// How the link ended. None while it is open.
    fn has_ended(&self) -> Option<Ended>;
}
