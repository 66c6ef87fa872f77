//! The sending half of a client's connection.

use rustix::net::{SendFlags, Shutdown};
use tokio::io::{AsyncWrite, WriteHalf};
use tokio::net::tcp::OwnedWriteHalf;

/// The sending half of a client's connection.
pub(crate) trait Writer: AsyncWrite + Unpin + Send {
    /// Sends the last bytes of the connection, as far as that needs no wait. Returns their number. The caller writes
    /// the rest, and learns of errors by that.
    fn try_send_last(&self, _bytes: &[u8]) -> usize {
        0
    }
}

impl<T: AsyncWrite + Send> Writer for WriteHalf<T> {}

impl Writer for OwnedWriteHalf {
    fn try_send_last(&self, bytes: &[u8]) -> usize {
        // `MSG_MORE` holds the bytes back, so that they share a packet with the FIN.
        let flags = SendFlags::MORE | SendFlags::NOSIGNAL;
        let sent = rustix::net::send(self.as_ref(), bytes, flags).unwrap_or(0);
        if sent == bytes.len() {
            // `close` would drop the bytes if the client has sent any that were not read.
            let _ = rustix::net::shutdown(self.as_ref(), Shutdown::Write);
        }
        sent
    }
}
