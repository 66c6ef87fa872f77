//! Carries connections and UDP sessions from the proxy through its agent to another node.
//!
//! ```text
//! client ─▶ proxy ─Unix socket─▶ agent ═link between nodes═▶ agent ─loopback─▶ proxy ─▶ target
//! ```
//!
//! Each stream begins with a [`request`]. UDP packets travel as frames: a length of 16 bits, then the content.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, mpsc};

use crate::forward::{MAX_UDP_PACKET_BYTES, connect_udp};

/// Largest frame of [`carry`].
const CHUNK_BYTES: usize = 16 << 10;
/// Frames that may be on their way in each direction of [`carry`].
const WINDOW_FRAMES: usize = 32;
/// In the place of a length: the other side has delivered a frame.
const CREDIT: u16 = u16::MAX;

/// A target that the agent connects to.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Relay {
    /// The agent's socket for the proxy.
    pub socket: PathBuf,
    /// The request to the agent.
    pub request: String,
}

impl Relay {
    /// Sends the request, and returns the stream once the agent has accepted it.
    pub async fn open(&self) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(&self.socket).await?;
        request(&mut stream, &self.request).await?;
        Ok(stream)
    }
}

/// Sends a request and waits for [`accept`]. The other side refuses by closing the stream.
pub async fn request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    text: &str,
) -> io::Result<()> {
    stream.write_all(&frame(text.as_bytes())?).await?;
    stream.read_u8().await.map(drop)
}

/// Reads a request: its first word, and the rest.
pub async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(String, String)> {
    let text = String::from_utf8(read_frame(stream).await?).map_err(io::Error::other)?;
    let (verb, name) = text.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
    Ok((verb.to_owned(), name.to_owned()))
}

/// Accepts a request.
pub async fn accept(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    stream.write_u8(0).await
}

pub(crate) fn frame(content: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(content.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes(), content].concat())
}

pub(crate) async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut content = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut content).await?;
    Ok(content)
}

/// Sends the frames of a stream to a UDP server, and its answers back, until the stream ends.
pub async fn exchange_packets(
    stream: impl AsyncRead + AsyncWrite,
    server: SocketAddr,
) -> io::Result<()> {
    let socket = connect_udp(server).await?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let send = async {
        while let Ok(packet) = read_frame(&mut reader).await {
            // A failed send counts as packet loss.
            let _ = socket.send(&packet).await;
        }
    };
    let answer = async {
        let mut packet = vec![0; MAX_UDP_PACKET_BYTES];
        loop {
            let length = socket.recv(&mut packet).await?;
            writer.write_all(&frame(&packet[..length])?).await?;
        }
    };
    tokio::select! {
        () = send => Ok(()),
        failed = answer => failed,
    }
}

/// Copies between a local stream and a stream to another node, which does the same.
///
/// All streams between two nodes share one receive window, so a few clients that stop reading could block the cluster's
/// own messages. Each side therefore always reads the link, and sends only as much as the other side has room for.
pub async fn carry(
    local: impl AsyncRead + AsyncWrite,
    link: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let (mut local_reader, mut local_writer) = tokio::io::split(local);
    let (mut link_reader, mut link_writer) = tokio::io::split(link);
    let credits = &Semaphore::new(WINDOW_FRAMES);
    let (data_out, mut outgoing) = mpsc::channel::<Vec<u8>>(WINDOW_FRAMES);
    let credits_out = data_out.clone();
    let (data_in, mut incoming) = mpsc::channel::<Vec<u8>>(WINDOW_FRAMES);
    // An empty frame ends its direction.
    let read_local = async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            credits.acquire().await.map_err(io::Error::other)?.forget();
            let length = local_reader.read(&mut chunk).await?;
            data_out
                .send(frame(&chunk[..length])?)
                .await
                .map_err(io::Error::other)?;
            if length == 0 {
                return io::Result::Ok(());
            }
        }
    };
    let write_local = async move {
        loop {
            let chunk = incoming.recv().await.ok_or(io::ErrorKind::UnexpectedEof)?;
            if chunk.is_empty() {
                return local_writer.shutdown().await;
            }
            local_writer.write_all(&chunk).await?;
            credits_out
                .send(CREDIT.to_be_bytes().into())
                .await
                .map_err(io::Error::other)?;
        }
    };
    let write_link = async move {
        while let Some(bytes) = outgoing.recv().await {
            link_writer.write_all(&bytes).await?;
        }
        link_writer.shutdown().await
    };
    let read_link = async move {
        while let Ok(length) = link_reader.read_u16().await {
            if length == CREDIT {
                credits.add_permits(usize::from(credits.available_permits() < WINDOW_FRAMES));
                continue;
            }
            let mut chunk = vec![0; length.into()];
            link_reader.read_exact(&mut chunk).await?;
            data_in.try_send(chunk).map_err(io::Error::other)?;
        }
        credits.close();
        io::Result::Ok(())
    };
    tokio::try_join!(read_local, write_local, write_link, read_link).map(drop)
}
