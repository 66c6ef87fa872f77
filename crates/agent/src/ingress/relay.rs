//! Requests of the proxy to its agent: to wake a service, or to connect to an ambassador of another node
//! ([`wharfie_edge::relay`]).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tracing::debug;
use wharfie_core::ingress::ambassador::{Ambassador, far_end, read_remote};
use wharfie_core::ingress::sleep::SLEEP_LEVEL;
use wharfie_edge::relay::{self, Relay};
use wharfie_host::BoxedStream;

use super::IngressManager;
use crate::context::{Context, ServiceName};
use crate::error::AgentError;
use crate::nodes::ConnectionHandler;

/// The service that nodes offer each other.
const SERVICE: &str = "ambassador";
const WAKE: &str = "wake";
const TCP: &str = "tcp";
const UDP: &str = "udp";
/// Connections and UDP sessions to other nodes. The rest of a link's streams stays free for the cluster.
const MAX_STREAMS: usize = 1_024;
const PIPE_BYTES: usize = 64 << 10;
/// Pause after a failed `accept`.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

impl IngressManager {
    fn relay_socket(&self) -> PathBuf {
        self.context
            .settings
            .borrow()
            .socket
            .with_extension("relay")
    }

    /// The request that wakes a service.
    pub(super) fn wake_request(&self, (stack, service): &ServiceName) -> Relay {
        Relay {
            socket: self.relay_socket(),
            request: format!("{WAKE} {stack}/{service}"),
        }
    }

    /// The request that connects to `NAME@node`.
    pub(super) fn remote_request(&self, target: &str, udp: bool) -> Relay {
        let protocol = if udp { UDP } else { TCP };
        Relay {
            socket: self.relay_socket(),
            request: format!("{protocol} {target}"),
        }
    }

    /// Checks that the targets `NAME@node` of an ambassador name nodes that can serve them.
    pub(super) fn check_remote_nodes(&self, ambassador: &Ambassador) -> Result<(), AgentError> {
        for (_, node) in ambassador.to.iter().filter_map(|to| read_remote(to)) {
            let node = self.context.nodes.find(node)?;
            let report = self.context.nodes.report_of(&node);
            if !node.me && report.is_some_and(|r| r.level < SLEEP_LEVEL) {
                let text = format!("node {} runs an older version of wharfie", node.name);
                return Err(AgentError::failed(text).help("upgrade it, or choose another node"));
            }
        }
        Ok(())
    }

    /// Messages about targets `NAME@node` that lead nowhere.
    pub(super) fn remote_faults(&self) -> Vec<String> {
        let all = self.context.ambassadors();
        let each = all.iter().filter_map(|(name, near)| {
            let mut targets = near.to.iter().filter_map(|to| read_remote(to));
            let why = targets.find_map(|(far, _)| far_end(&all, far, near.udp).err());
            let why = why.or_else(|| Some(self.check_remote_nodes(near).err()?.text()))?;
            Some(format!("ambassador {name} cannot reach a target: {why}"))
        });
        each.collect()
    }

    /// Opens the socket for the proxy's requests, and serves it until the agent stops.
    pub(super) fn listen_to_proxy(&self) -> io::Result<()> {
        let path = self.relay_socket();
        // A previous agent may have left its socket.
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        let context = Arc::clone(&self.context);
        let streams = Arc::new(Semaphore::new(MAX_STREAMS));
        tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                };
                tokio::spawn(logged(serve_proxy(
                    Arc::clone(&context),
                    stream,
                    Arc::clone(&streams),
                )));
            }
        });
        Ok(())
    }
}

async fn logged(work: impl Future<Output = io::Result<()>>) {
    if let Err(error) = work.await {
        debug!(%error, "a relayed connection failed");
    }
}

async fn serve_proxy(
    context: Arc<Context>,
    mut proxy: UnixStream,
    streams: Arc<Semaphore>,
) -> io::Result<()> {
    if proxy.peer_cred()?.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let (verb, target) = relay::read_request(&mut proxy).await?;
    if verb == WAKE {
        context
            .wake(&context.pod_owner(&target).ok_or(io::ErrorKind::NotFound)?)
            .await;
        return relay::accept(&mut proxy).await;
    }
    let _permit = streams.try_acquire().map_err(io::Error::other)?;
    let (name, node) = read_remote(&target).ok_or(io::ErrorKind::InvalidData)?;
    let failed = |failure: AgentError| io::Error::other(failure.text());
    let node = context.nodes.find(node).map_err(failed)?;
    let mut link = context.nodes.open(&node, SERVICE).await.map_err(failed)?;
    relay::request(&mut link, &format!("{verb} {name}")).await?;
    relay::accept(&mut proxy).await?;
    relay::carry(proxy, link).await
}

/// Offers the ambassadors of this node to all nodes.
pub(super) fn offer(context: &Arc<Context>) {
    let shared = Arc::clone(context);
    context.nodes.offer(SERVICE, move || {
        let context = Arc::clone(&shared);
        let serving: ConnectionHandler =
            Box::new(|link| Box::pin(logged(serve_node(context, link))));
        Box::pin(async { Ok(serving) })
    });
}

async fn serve_node(context: Arc<Context>, mut link: BoxedStream) -> io::Result<()> {
    let (protocol, name) = relay::read_request(&mut link).await?;
    let ambassador = far_end(&context.ambassadors(), &name, protocol == UDP).cloned();
    let ambassador = ambassador.map_err(io::Error::other)?;
    if !context.holds_port(&ambassador) {
        return Err(io::Error::other(format!("the port of {name} is not open")));
    }
    let port = SocketAddr::from((Ipv4Addr::LOCALHOST, ambassador.port));
    // Accepting comes first, since the connection waits if the ambassador leads to a sleeping service.
    relay::accept(&mut link).await?;
    if ambassador.udp {
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        return tokio::try_join!(relay::carry(near, link), relay::exchange_packets(far, port))
            .map(drop);
    }
    // The link is read meanwhile, so that waiting connections do not fill its window.
    let (near, mut far) = tokio::io::duplex(PIPE_BYTES);
    let connection = async move {
        let mut stream = TcpStream::connect(port).await?;
        stream.set_nodelay(true)?;
        tokio::io::copy_bidirectional(&mut far, &mut stream).await
    };
    let (carried, copied) = tokio::join!(relay::carry(near, link), connection);
    copied.and(carried)
}
