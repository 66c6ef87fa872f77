//! The socket through which agents configure the proxy, and through which a new process takes over its listeners.
//!
//! Each connection carries one request and one reply, both as a line of JSON.

use std::io::{self, BufRead, BufReader, IoSlice, IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::config::{Config, Listen};
use crate::counters::RouteCounts;
use crate::server::Server;

/// Time for a request of an agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Listeners that can be passed on.
const MAX_LISTENERS: usize = 64;

/// A request to the proxy.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Use this configuration.
    Configure(Box<Config>),
    /// Tell how you are.
    Status,
    /// Pass your listeners on, and end with your last connection.
    TakeOver,
    /// End now.
    Stop,
}

/// The proxy's reply.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reply {
    /// Version of the program.
    pub version: String,
    /// Number of open connections.
    pub connections: usize,
    /// Where it cannot listen, with the reason.
    pub failed: Vec<(Listen, String)>,
    /// Forwarded ports that it cannot open, with the reason.
    pub failed_forwards: Vec<(u16, String)>,
    /// The listeners that come with this, after [`Request::TakeOver`].
    pub listeners: Vec<Listen>,
    /// The configuration in use, after [`Request::TakeOver`].
    pub config: Option<Box<Config>>,
    /// The requests of each route, after [`Request::Status`].
    pub routes: Vec<RouteCounts>,
}

/// Sends a request to a proxy.
///
/// # Errors
/// There is no proxy, or it does not answer.
pub async fn ask(socket: &Path, request: &Request) -> io::Result<Reply> {
    let asked = async {
        let mut stream = UnixStream::connect(socket).await?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        let mut reply = String::new();
        tokio::io::BufReader::new(stream)
            .read_line(&mut reply)
            .await?;
        Ok(serde_json::from_str(&reply)?)
    };
    tokio::time::timeout(REQUEST_TIMEOUT, asked).await?
}

/// Takes configuration and listeners of a running proxy. There are none if none runs.
fn take_over(socket: &Path) -> io::Result<(Config, Vec<(Listen, OwnedFd)>)> {
    let Ok(mut stream) = StdUnixStream::connect(socket) else {
        return Ok(Default::default());
    };
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut request = serde_json::to_vec(&Request::TakeOver)?;
    request.push(b'\n');
    stream.write_all(&request)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_LISTENERS))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut mark = [0; 1];
    let flags = RecvFlags::CMSG_CLOEXEC;
    rustix::net::recvmsg(
        &stream,
        &mut [IoSliceMut::new(&mut mark)],
        &mut ancillary,
        flags,
    )?;
    let sockets = ancillary.drain().flat_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => sockets.collect(),
        _ => Vec::new(),
    });
    let sockets: Vec<OwnedFd> = sockets.collect();
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply)?;
    let reply: Reply = serde_json::from_str(&reply)?;
    let config = reply.config.map(|c| *c).unwrap_or_default();
    Ok((config, reply.listeners.into_iter().zip(sockets).collect()))
}

/// Sends a byte with the listeners.
fn pass_on(stream: &UnixStream, sockets: &[impl AsFd]) -> io::Result<()> {
    let borrowed: Vec<_> = sockets
        .iter()
        .take(MAX_LISTENERS)
        .map(AsFd::as_fd)
        .collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_LISTENERS))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !borrowed.is_empty() {
        ancillary.push(SendAncillaryMessage::ScmRights(&borrowed));
    }
    rustix::net::sendmsg(
        stream,
        &[IoSlice::new(b"\n")],
        &mut ancillary,
        SendFlags::NOSIGNAL,
    )?;
    Ok(())
}

/// Runs a proxy until it is asked to end. It takes over from the one that runs already. Must be called in a Tokio runtime.
///
/// # Errors
/// The socket cannot be opened.
pub async fn run(socket: PathBuf, version: String) -> io::Result<()> {
    let former = socket.clone();
    let taken = tokio::task::spawn_blocking(move || take_over(&former)).await;
    let (config, sockets) = taken.map_err(io::Error::other)??;
    let mut server = Server::start(config, sockets)?;
    // The name changes hands at once, so that there is always a proxy behind it.
    let new = socket.with_extension(format!("proxy.{}", std::process::id()));
    let _ = std::fs::remove_file(&new);
    let listener = UnixListener::bind(&new)?;
    std::fs::set_permissions(&new, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    std::fs::rename(&new, &socket)?;
    loop {
        let (stream, _) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // The usual cause is a lack of file descriptors, which can pass.
                tracing::warn!(%error, "the agent cannot be heard");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let served = tokio::time::timeout(REQUEST_TIMEOUT, answer(stream, &mut server, &version));
        match served.await {
            Ok(Ok(Next::Continue)) => {}
            Ok(Ok(Next::Close)) => break,
            Ok(Ok(Next::Stop)) => {
                let _ = std::fs::remove_file(&socket);
                return Ok(());
            }
            Ok(Err(error)) => tracing::warn!(%error, "a request of the agent failed"),
            Err(_) => tracing::warn!("a request of the agent took too long"),
        }
    }
    drop(listener);
    server.close().await;
    Ok(())
}

/// The next step after a request.
enum Next {
    Continue,
    Close,
    Stop,
}

async fn answer(stream: UnixStream, server: &mut Server, version: &str) -> io::Result<Next> {
    let mut reader = tokio::io::BufReader::new(stream);
    let mut line = Vec::new();
    reader.read_until(b'\n', &mut line).await?;
    let request: Request = serde_json::from_slice(&line)?;
    let mut stream = reader.into_inner();
    let mut reply = Reply {
        version: version.to_owned(),
        ..Reply::default()
    };
    let next = match request {
        Request::Configure(config) => {
            let failed = server.configure(*config).into_iter();
            reply.failed = failed.map(|(at, error)| (at, error.to_string())).collect();
            let failed = server.forward().into_iter();
            let failed = failed.map(|(port, error)| (port, error.to_string()));
            reply.failed_forwards = failed.collect();
            Next::Continue
        }
        Request::Status => {
            reply.routes = server.counts();
            Next::Continue
        }
        Request::TakeOver => {
            let (listeners, sockets): (Vec<_>, Vec<_>) = server.sockets().unzip();
            pass_on(&stream, &sockets)?;
            drop(sockets);
            reply.listeners = listeners;
            server.release_forwards();
            reply.config = Some(Box::new(server.config().clone()));
            Next::Close
        }
        Request::Stop => Next::Stop,
    };
    reply.connections = server.connections();
    let mut line = serde_json::to_vec(&reply)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    Ok(next)
}
