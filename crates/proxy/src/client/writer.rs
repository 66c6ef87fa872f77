//! The sending half of a client's connection.

use tokio::io::{AsyncWrite, WriteHalf};

/// The sending half of a client's connection.
pub(crate) trait Writer: AsyncWrite + Unpin + Send {
    /// Sends the last bytes of the connection, as far as that needs no wait. Returns their number. The caller writes
    /// the rest, and learns of errors by that.
    fn try_send_last(&self, _bytes: &[u8]) -> usize {
        0
    }
}

impl<T: AsyncWrite + Send> Writer for WriteHalf<T> {}
