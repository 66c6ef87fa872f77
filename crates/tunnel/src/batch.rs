//! Collects datagrams of equal size to one address, to send them with one system call.

use std::net::SocketAddr;

use crate::udp::Socket;

/// Maximum size of a batch: the longest UDP packet without its headers.
const MAX_BATCH_BYTES: usize = 65_000;
/// Space after a full batch for one more datagram: a handshake packet (at most 148 bytes) or an
/// encrypted packet (at most 64 KiB and its overhead).
const SPARE_BYTES: usize = 70_000;

/// The collected datagrams.
pub(crate) struct Batch {
    buffer: Vec<u8>,
    used: usize,
    count: usize,
    size: usize,
    to: Option<SocketAddr>,
    is_closed: bool,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Self {
            buffer: vec![0; MAX_BATCH_BYTES + SPARE_BYTES],
            used: 0,
            count: 0,
            size: 0,
            to: None,
            is_closed: false,
        }
    }

    /// Returns the buffer for a datagram of this length. Flushes the batch first if the datagram
    /// cannot join it.
    pub(crate) fn reserve(&mut self, to: SocketAddr, length: usize, socket: &Socket) -> &mut [u8] {
        let joins = self.to == Some(to)
            && !self.is_closed
            && length <= self.size
            && self.used + length <= MAX_BATCH_BYTES
            && self.count < socket.max_segments();
        if !joins {
            self.flush(socket);
            self.to = Some(to);
            self.size = length;
        }
        &mut self.buffer[self.used..]
    }

    /// Adds the datagram that was written into the reserved buffer. A datagram of another length
    /// than the reserved one is sent on its own.
    pub(crate) fn commit(&mut self, length: usize, reserved: usize, socket: &Socket) {
        if length == reserved {
            self.used += length;
            self.count += 1;
            self.is_closed = length < self.size;
            return;
        }
        let own = self.used..self.used + length;
        let to = self.to;
        self.flush(socket);
        if let Some(to) = to {
            send_best_effort(socket, to, &self.buffer[own], length);
        }
    }

    /// Sends the collected datagrams.
    pub(crate) fn flush(&mut self, socket: &Socket) {
        if let Some(to) = self.to.take()
            && self.used > 0
        {
            send_best_effort(socket, to, &self.buffer[..self.used], self.size);
        }
        self.used = 0;
        self.count = 0;
        self.is_closed = false;
    }
}

/// Sends datagrams, and drops them on errors. Senders retransmit, as they do after any packet loss.
pub(crate) fn send_best_effort(socket: &Socket, to: SocketAddr, contents: &[u8], size: usize) {
    if let Err(e) = socket.send(to, contents, size) {
        tracing::debug!(target: "packets", %to, bytes = contents.len(), "not sent: {e}");
    }
}
