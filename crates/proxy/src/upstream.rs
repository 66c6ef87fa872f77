//! Connections to tasks. Each thread keeps its own for further requests.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::client::SendRequest;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use wharfie_core::ingress::ProxyProtocol;
use wharfie_edge::forward::ClientHeader;

use crate::http2::failed;
use crate::reader::Reader;

/// Time that a task has to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time without data the kernel checks whether the task is still there.
const KEEPALIVE_TIME: Duration = Duration::from_secs(20);
/// Pause between such checks.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time in which the host of a task must acknowledge data or a check. A lost host sends no reset, and the kernel would
/// retransmit a request for 15 minutes.
const HOST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an unused connection is kept. Many servers close theirs after 60 s.
pub(crate) const IDLE_LIFETIME: Duration = Duration::from_secs(50);
/// After this time a connection is only used for requests that may be repeated: Node.js closes connections after 5 s, and
/// a request that is under way then is lost.
pub(crate) const SURE_LIFETIME: Duration = Duration::from_secs(2);
/// Unused connections that a thread keeps to one task. A few HTTP/2 clients have hundreds of requests open, which
/// end together.
const MAX_IDLE: usize = 1_024;
/// Window for the bodies of one HTTP/2 stream, in bytes.
pub(crate) const WINDOW_BYTES: u32 = 1 << 20;

/// An HTTP/1 connection to a task.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) reader: Reader<OwnedReadHalf>,
    pub(crate) writer: OwnedWriteHalf,
    /// Whether it served a request before.
    pub(crate) reused: bool,
    allows_pauses: bool,
}

impl Connection {
    /// Lets the task stop reading for any time. The kernel applies [`HOST_TIMEOUT`] to a full receive window as well
    /// (tcp(7), `TCP_USER_TIMEOUT`).
    pub(crate) fn allow_pauses(&mut self, allowed: bool) {
        if std::mem::replace(&mut self.allows_pauses, allowed) != allowed {
            let timeout = (!allowed).then_some(HOST_TIMEOUT);
            // This fails only for a connection that has ended.
            let _ = socket2::SockRef::from(self.writer.as_ref()).set_tcp_user_timeout(timeout);
        }
    }
}

/// The PROXY header that begins a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProxyHeader {
    pub(crate) version: ProxyProtocol,
    /// Source and destination of the client's connection. Unset for a request of the proxy itself.
    pub(crate) ends: Option<(SocketAddr, SocketAddr)>,
}

struct Idle {
    connection: Connection,
    since: Instant,
}

#[derive(Default)]
struct Pool {
    http1: HashMap<SocketAddr, Vec<Idle>>,
    http2: HashMap<SocketAddr, SendRequest<Bytes>>,
    /// Whether a task removes old connections.
    swept: bool,
}

thread_local! {
    static POOL: RefCell<Pool> = RefCell::default();
}

/// Takes an unused connection that is not older than this.
pub(crate) fn take(address: SocketAddr, at_most: Duration) -> Option<Connection> {
    POOL.with_borrow_mut(|pool| {
        let idle = pool.http1.get_mut(&address)?;
        while let Some(Idle { connection, since }) = idle.pop() {
            if since.elapsed() > at_most {
                // The others are older.
                idle.push(Idle { connection, since });
                return None;
            }
            // A server that has closed it, or that sends something without a request, is of no use.
            let silent = connection.reader.io().try_read(&mut [0]);
            if silent.is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
                return Some(connection);
            }
        }
        None
    })
}

/// Keeps a connection for further requests.
pub(crate) fn keep(address: SocketAddr, mut connection: Connection) {
    connection.reused = true;
    let sweep = POOL.with_borrow_mut(|pool| {
        let idle = pool.http1.entry(address).or_default();
        if idle.len() < MAX_IDLE {
            idle.push(Idle {
                connection,
                since: Instant::now(),
            });
        }
        !std::mem::replace(&mut pool.swept, true)
    });
    if sweep {
        tokio::spawn(remove_old());
    }
}

/// Closes the unused connections to some tasks. An HTTP/2 connection ends with its last request.
pub(crate) fn close_unused(tasks: &[SocketAddr]) {
    POOL.with_borrow_mut(|pool| {
        for task in tasks {
            pool.http1.remove(task);
            pool.http2.remove(task);
        }
    });
}

/// Closes old connections until there are none.
async fn remove_old() {
    loop {
        tokio::time::sleep(IDLE_LIFETIME / 4).await;
        let left = POOL.with_borrow_mut(|pool| {
            pool.http1.retain(|_, idle| {
                idle.retain(|i| i.since.elapsed() < IDLE_LIFETIME);
                !idle.is_empty()
            });
            pool.swept = !pool.http1.is_empty();
            pool.swept
        });
        if !left {
            return;
        }
    }
}

async fn open(address: SocketAddr, header: Option<ProxyHeader>) -> io::Result<TcpStream> {
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let mut stream = stream.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    stream.set_nodelay(true)?;
    // Otherwise connections to a task that vanished would stay for ever.
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(KEEPALIVE_TIME)
        .with_interval(KEEPALIVE_INTERVAL);
    let socket = socket2::SockRef::from(&stream);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(HOST_TIMEOUT))?;
    if let Some(ProxyHeader { version, ends }) = header {
        let (from, to) = ends.unwrap_or((stream.local_addr()?, address));
        let version = match version {
            ProxyProtocol::V1 => ClientHeader::V1,
            ProxyProtocol::V2 => ClientHeader::V2,
        };
        stream.write_all(&version.bytes(from, to)).await?;
    }
    Ok(stream)
}

/// Opens an HTTP/1 connection.
pub(crate) async fn connect(
    address: SocketAddr,
    header: Option<ProxyHeader>,
) -> io::Result<Connection> {
    let (reader, writer) = open(address, header).await?.into_split();
    Ok(Connection {
        reader: Reader::new(reader),
        writer,
        reused: false,
        allows_pauses: false,
    })
}

/// An HTTP/2 connection, which all requests of this thread share. One with a header ends with its request.
pub(crate) async fn http2(
    address: SocketAddr,
    header: Option<ProxyHeader>,
) -> io::Result<SendRequest<Bytes>> {
    let known = POOL.with_borrow(|pool| pool.http2.get(&address).cloned());
    let is_shared = header.is_none();
    if let Some(known) = known.filter(|_| is_shared)
        && let Ok(ready) = known.ready().await
    {
        return Ok(ready);
    }
    // HTTP/2 has windows of its own, so a task keeps reading from the connection while a request waits.
    let stream = open(address, header).await?;
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(4 * WINDOW_BYTES);
    let (sender, connection) = builder.handshake(stream).await.map_err(failed)?;
    tokio::spawn(async move {
        // Each request notices a failure itself.
        let _ = connection.await;
        if is_shared {
            POOL.with_borrow_mut(|pool| pool.http2.remove(&address));
        }
    });
    if is_shared {
        POOL.with_borrow_mut(|pool| pool.http2.insert(address, sender.clone()));
    }
    sender.ready().await.map_err(failed)
}
