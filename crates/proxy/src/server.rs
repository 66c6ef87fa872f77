//! Listeners and threads. Each thread accepts connections and serves them to their end.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use quinn::Incoming;
use socket2::{Domain, Socket, Type};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use wharfie_edge::forward::{Forwards, Port, Targets};
use wharfie_edge::{ConnectionLimiter, ConnectionPermit};

use crate::client;
use crate::config::{Config, Listen};
use crate::exchange::Peer;
use crate::http3;
use crate::proxy_protocol;
use crate::state::{Shared, State};
use crate::tls;

/// Time for the handshake of TLS, and for the header of a load balancer.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`, for example because no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Connections that may wait to be accepted, on each socket.
const BACKLOG: i32 = 4_096;
/// Connections if the limit for open files allows more.
const MAX_CONNECTIONS: usize = 200_000;
/// Sockets of one address. The kernel distributes connections over them; threads beyond this number share them.
const MAX_SOCKETS: usize = 16;

/// Work for a thread.
type Job = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A running proxy.
pub struct Server {
    context: Context,
    workers: Vec<UnboundedSender<Job>>,
    http3: quinn::ServerConfig,
    listeners: BTreeMap<Listen, Listening>,
    config: Config,
    forwards: Forwards,
}

/// An address that the proxy listens on.
struct Listening {
    sockets: Vec<TcpListener>,
    /// The threads accept nothing more when this is dropped.
    _stop: watch::Sender<()>,
}

/// A socket for one thread.
struct Listener {
    socket: TcpListener,
    tls: bool,
    port: u16,
    /// Whether clients can use HTTP/3 at the same port.
    http3: Arc<AtomicBool>,
    stopped: watch::Receiver<()>,
}

/// Counts a connection as long as it exists.
struct Guard {
    _permit: ConnectionPermit,
    open: Arc<AtomicUsize>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.open.fetch_sub(1, SeqCst);
    }
}

/// Opens sockets for an address. IPv6 sockets serve IPv6 only.
fn bind(address: SocketAddr, count: usize) -> io::Result<Vec<TcpListener>> {
    let mut sockets: Vec<TcpListener> = Vec::new();
    for _ in 0..count {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM.cloexec(), None)?;
        if address.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        // Accepted connections inherit this (tcp(7)).
        socket.set_tcp_nodelay(true)?;
        // All need the port that the kernel chose for the first.
        let first = sockets.first().map_or(Ok(address), TcpListener::local_addr);
        socket.bind(&first?.into())?;
        socket.listen(BACKLOG)?;
        sockets.push(socket.into());
    }
    Ok(sockets)
}

impl Server {
    /// Starts the threads, with a configuration and sockets that another process had.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start(config: Config, opened: Vec<(Listen, OwnedFd)>) -> io::Result<Self> {
        let shared = Arc::new(Shared::new(State::new(&config, None)));
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let files = files
            .and_then(|f| usize::try_from(f).ok())
            .unwrap_or(usize::MAX);
        // Each connection may need another one to a task.
        let total = (files / 2).saturating_sub(100).clamp(100, MAX_CONNECTIONS);
        let tls = tls::server_config(&shared).map_err(io::Error::other)?;
        let http3 = tls::http3_config(&shared).map_err(io::Error::other)?;
        let mut server = Self {
            workers: Vec::new(),
            listeners: BTreeMap::new(),
            config,
            forwards: Forwards::default(),
            http3: http3::server_config(http3)?,
            context: Context {
                tls: TlsAcceptor::from(Arc::new(tls)),
                limiter: ConnectionLimiter::new(total, total / 2),
                open: Arc::default(),
                shared,
            },
        };
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        for number in 0..threads {
            let (sender, mut jobs) = unbounded_channel::<Job>();
            // Blocking threads check passwords, which must not take the processors from everything else.
            let runtime = tokio::runtime::Builder::new_current_thread()
                .max_blocking_threads(1)
                .enable_all()
                .build()?;
            let shared = Arc::clone(&server.context.shared);
            let work = async move {
                tokio::spawn(crate::sleep::close_unused(shared));
                while let Some(job) = jobs.recv().await {
                    tokio::spawn(job);
                }
            };
            std::thread::Builder::new()
                .name(format!("worker {number}"))
                .spawn(move || runtime.block_on(work))?;
            server.workers.push(sender);
        }
        let mut by_address: BTreeMap<Listen, Vec<TcpListener>> = BTreeMap::new();
        for (listen, socket) in opened {
            by_address.entry(listen).or_default().push(socket.into());
        }
        for (listen, sockets) in by_address {
            server.listen(listen, sockets)?;
        }
        Ok(server)
    }

    /// Uses a configuration. Returns the addresses at which the proxy cannot listen, with the reason.
    pub fn configure(&mut self, config: Config) -> Vec<(Listen, io::Error)> {
        let state = State::new(&config, Some(&self.context.shared.state()));
        self.context.shared.set(state);
        self.listeners
            .retain(|listen, _| config.listen.contains(listen));
        let mut failed = Vec::new();
        for listen in &config.listen {
            if self.listeners.contains_key(listen) {
                continue;
            }
            let sockets = bind(listen.address, self.workers.len().min(MAX_SOCKETS));
            let opened = sockets.and_then(|sockets| self.listen(*listen, sockets));
            failed.extend(opened.err().map(|error| (*listen, error)));
        }
        self.config = config;
        failed
    }

    /// Forwards exactly the configured ports. Returns those that cannot be opened, with the reason. Must be called in a
    /// Tokio runtime.
    pub fn forward(&mut self) -> Vec<(u16, io::Error)> {
        let desired = self.config.forwards.iter().map(|forward| {
            let port = Port {
                udp: forward.udp,
                number: forward.port,
            };
            let targets = Targets {
                all: forward.to.clone(),
                backup: forward.backup.clone(),
                affinity: false,
                header: forward.header,
                generation: forward.generation,
            };
            (port, targets)
        });
        let failed = self.forwards.set(&desired.collect());
        failed
            .into_iter()
            .map(|(port, error)| (port.number, error))
            .collect()
    }

    /// Frees the forwarded ports for another process. Open connections continue.
    pub(crate) fn release_forwards(&mut self) {
        self.forwards = Forwards::default();
    }

    /// Has all threads accept connections from these sockets.
    fn listen(&mut self, listen: Listen, sockets: Vec<TcpListener>) -> io::Result<()> {
        let (stop, stopped) = watch::channel(());
        let http3 = Arc::new(AtomicBool::new(false));
        let address = sockets[0].local_addr()?;
        for number in 0..self.workers.len().max(sockets.len()) {
            let socket = sockets[number % sockets.len()].try_clone()?;
            socket.set_nonblocking(true)?;
            let listener = Listener {
                socket,
                tls: listen.tls,
                port: address.port(),
                http3: Arc::clone(&http3),
                stopped: stopped.clone(),
            };
            let accept = self.context.clone().accept(listener);
            let _ = self.workers[number % self.workers.len()].send(Box::pin(accept));
        }
        if listen.tls {
            self.listen_http3(address, http3, stopped);
        }
        let listening = Listening {
            sockets,
            _stop: stop,
        };
        self.listeners.insert(listen, listening);
        Ok(())
    }

    /// Accepts HTTP/3 connections in one thread, and has all threads serve them.
    fn listen_http3(
        &self,
        address: SocketAddr,
        is_open: Arc<AtomicBool>,
        mut stopped: watch::Receiver<()>,
    ) {
        let (context, workers) = (self.context.clone(), self.workers.clone());
        let (config, port) = (self.http3.clone(), address.port());
        let mut turn = 0;
        let mut serve = move |incoming: Incoming, ended: watch::Receiver<()>| {
            if context.limiter.is_over_half_full() && !incoming.remote_address_validated() {
                // The address may be wrong, so the client has to prove it.
                let _ = incoming.retry();
                return;
            }
            let Some(guard) = context.admit(incoming.remote_address().ip()) else {
                incoming.refuse();
                return;
            };
            let served = serve_http3(incoming, port, Arc::clone(&context.shared), ended, guard);
            turn = (turn + 1) % workers.len();
            let _ = workers[turn].send(Box::pin(served));
        };
        let shared = Arc::clone(&self.context.shared);
        let listen = async move {
            let offers = |is: bool| shared.until(move |state| state.offers_http3(port) == is);
            loop {
                tokio::select! {
                    biased;
                    _ = stopped.changed() => return,
                    () = offers(true) => {}
                }
                let (end, ended) = watch::channel(());
                let accept = |incoming| serve(incoming, ended.clone());
                let listen = http3::listen(address, &config, &is_open, ended.clone(), accept);
                let close = async {
                    tokio::select! {
                        _ = stopped.changed() => {}
                        () = offers(false) => {}
                    }
                    drop(end);
                };
                tokio::join!(listen, close);
            }
        };
        let _ = self.workers[0].send(Box::pin(listen));
    }

    /// The configuration in use.
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// The sockets, for a process that takes over.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = (Listen, impl AsFd)> {
        let all = self.listeners.iter();
        all.flat_map(|(listen, listening)| listening.sockets.iter().map(|s| (*listen, s)))
    }

    /// The address of a listener whose port the kernel chose.
    #[must_use]
    pub fn address(&self, listen: &Listen) -> Option<SocketAddr> {
        self.listeners
            .get(listen)?
            .sockets
            .first()?
            .local_addr()
            .ok()
    }

    /// Number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.context.open.load(SeqCst)
    }

    /// The requests that each route has answered.
    #[must_use]
    pub fn counts(&self) -> Vec<crate::RouteCounts> {
        let state = self.context.shared.state();
        let routes = state.counters.iter().map(|(name, of)| of.read(name));
        routes.chain([state.unrouted.read("")]).collect()
    }

    /// Accepts nothing more, and returns when the open connections have ended.
    pub async fn close(&mut self) {
        self.listeners.clear();
        self.context.shared.close();
        while self.connections() > 0 {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// The parts of the proxy that all threads share.
#[derive(Clone)]
struct Context {
    shared: Arc<Shared>,
    tls: TlsAcceptor,
    limiter: Arc<ConnectionLimiter>,
    open: Arc<AtomicUsize>,
}

impl Context {
    /// Counts a connection. `None` if there are too many, of this client or of all.
    fn admit(&self, client: IpAddr) -> Option<Guard> {
        let permit = self.limiter.take(client)?;
        self.open.fetch_add(1, SeqCst);
        Some(Guard {
            _permit: permit,
            open: Arc::clone(&self.open),
        })
    }

    async fn accept(self, listener: Listener) {
        let Listener {
            socket,
            tls,
            port,
            http3,
            mut stopped,
        } = listener;
        let Ok(socket) = tokio::net::TcpListener::from_std(socket) else {
            return;
        };
        loop {
            let accepted = tokio::select! {
                accepted = socket.accept() => accepted,
                _ = stopped.changed() => return,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "accepting a connection failed");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let Some(guard) = self.admit(from.ip()) else {
                continue;
            };
            let shared = Arc::clone(&self.shared);
            let tls = tls.then(|| (self.tls.clone(), Arc::clone(&http3)));
            tokio::spawn(async move {
                // A failed handshake concerns only the client.
                let _ = serve(stream, (from, port), tls, shared).await;
                drop(guard);
            });
        }
    }
}

/// Serves a connection. `tls` comes with whether the port is open for HTTP/3 too.
async fn serve(
    mut stream: tokio::net::TcpStream,
    (from, port): (SocketAddr, u16),
    tls: Option<(TlsAcceptor, Arc<AtomicBool>)>,
    shared: Arc<Shared>,
) -> io::Result<()> {
    let is_balancer = {
        let state = shared.state();
        let mut balancers = state.settings.proxy_protocol.iter();
        balancers.any(|r| r.contains(&from.ip().to_canonical()))
    };
    let mut address = from;
    if is_balancer {
        let said = tokio::time::timeout(HANDSHAKE_TIMEOUT, proxy_protocol::read(&mut stream)).await;
        address = said??.unwrap_or(from);
    }
    let mut peer = Peer::new(address.ip(), tls.is_some(), port);
    let Some((tls, http3)) = tls else {
        let (reader, writer) = stream.into_split();
        if let Some(writer) = client::serve(reader, writer, peer, None, shared).await {
            // Closing the socket is enough; dropping the half would end its direction first, with another system call.
            writer.forget();
        }
        return Ok(());
    };
    if !is_balancer {
        // Balancers lead only TCP here.
        peer = peer.with_http3(http3);
    }
    let mut stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await??;
    let protocol = stream.get_ref().1.alpn_protocol();
    if protocol == Some(tls::CHALLENGE_PROTOCOL) {
        return stream.shutdown().await;
    }
    let http2 = protocol == Some(b"h2");
    let (reader, writer) = tokio::io::split(stream);
    match client::serve(reader, writer, peer, Some(http2), shared).await {
        Some(mut writer) => writer.shutdown().await,
        None => Ok(()),
    }
}

async fn serve_http3(
    incoming: Incoming,
    port: u16,
    shared: Arc<Shared>,
    stopped: watch::Receiver<()>,
    guard: Guard,
) {
    let peer = Peer::new(incoming.remote_address().ip(), true, port);
    if let Ok(connecting) = incoming.accept()
        && let Ok(Ok(connection)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, connecting).await
    {
        client::http3::serve(connection, peer, shared, stopped).await;
    }
    drop(guard);
}
