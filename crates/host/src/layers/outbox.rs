//! Passes the files of an image from the thread that reads them to the stream.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use tokio::sync::mpsc;

use super::Digest;
use super::wire::{Answer, MAX_DATA_BYTES, invalid};

/// Size of a piece of a layer in bytes.
const PIECE_BYTES: usize = 256 << 10;
/// Number of pieces that may be queued.
pub(super) const MAX_QUEUED_PIECES: usize = 4;

pub(super) enum Piece {
    Message(Answer),
    Data(Bytes),
}

/// All functions block the thread while the stream is busy.
#[derive(Clone)]
pub(super) struct Outbox(mpsc::Sender<Piece>);

impl Outbox {
    pub(super) fn new() -> (Self, mpsc::Receiver<Piece>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_PIECES);
        (Self(sender), receiver)
    }

    fn put(&self, piece: Piece) -> io::Result<()> {
        let sent = self.0.blocking_send(piece);
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    /// Says that a file of this size follows, from a certain byte on.
    pub(super) fn announce(&self, digest: &Digest, size: u64, from: u64) -> io::Result<()> {
        if from > size {
            return Err(invalid(format!(
                "{digest} has {size} bytes, but was requested from byte {from} on"
            )));
        }
        let digest = digest.clone();
        self.put(Piece::Message(Answer::Part { digest, size, from }))
    }

    /// Takes the data of that file. It has to be flushed.
    pub(super) fn data(&self) -> BufWriter<Self> {
        BufWriter::with_capacity(PIECE_BYTES, self.clone())
    }
}

impl Write for Outbox {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(MAX_DATA_BYTES)];
        self.put(Piece::Data(Bytes::copy_from_slice(piece)))?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
