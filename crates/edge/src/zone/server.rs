//! The server, its settings, and the state that its sockets share.

use std::collections::BTreeSet;
use std::io;
use std::net::{Shutdown, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use wharfie_spawn::{spawn, spawn_blocking};

use super::metrics::Metrics;
use super::rate_limit::{Limiter, RateLimit};
use super::transfer::SentVersions;
use super::zones::Zones;
use super::{notify, tcp, udp};
use crate::bind::{Sharing, bind_tcp_and_udp};
use crate::compiled_here;
use crate::connection_limit::ConnectionLimiter;
use crate::dns::forward::Forwarder;
use crate::dns::{Limits, Upstreams};
use crate::listeners::{Listener, ListenerQuery};

/// TCP connections at a time, of all clients.
const MAX_CONNECTIONS: usize = 256;
/// TCP connections at a time, of one client.
const MAX_CONNECTIONS_PER_CLIENT: usize = 64;
/// Zone transfers at a time.
const MAX_TRANSFERS: usize = 8;

/// Settings of the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// UDP sockets per address, each with a thread. The kernel distributes clients over them.
    pub sockets: usize,
    /// Rate limit for answers over UDP.
    pub rate: RateLimit,
    /// The upstream resolvers for names outside the zones. Only the clients in
    /// [`Zones::forward_for`] can use them.
    pub upstreams: Upstreams,
    /// Limits for forwarded queries.
    pub limits: Limits,
}

impl Default for Settings {
    fn default() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            sockets: threads.min(4),
            rate: RateLimit::default(),
            upstreams: Upstreams::default(),
            limits: Limits::default(),
        }
    }
}

/// The authoritative server. It answers until it is dropped.
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    sockets: usize,
    listeners: ListenerQuery<AddressListener>,
    /// The addresses that the server listens on. The notifier sends from them.
    addresses: watch::Sender<BTreeSet<SocketAddr>>,
    notifier: JoinHandle<()>,
}

/// State that all sockets share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) zones: watch::Receiver<Arc<Zones>>,
    pub(super) metrics: Metrics,
    pub(super) limiter: Limiter,
    pub(super) connections: Arc<ConnectionLimiter>,
    pub(super) transfers: Semaphore,
    pub(super) sent_versions: SentVersions,
    pub(super) forwarder: Arc<Forwarder>,
    pub(super) forwarded: Arc<crate::dns::Metrics>,
    started: Instant,
}

impl Shared {
    /// Microseconds since the server was created.
    pub(super) fn micros(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// The current time in Unix seconds.
pub(super) fn unix_time() -> u64 {
    wharfie_time::since_epoch().as_secs()
}

/// The sockets of the server at one address, with the task and the threads that serve them.
#[derive(Debug)]
struct AddressListener {
    /// The address, with the port that the kernel chose if port 0 was requested.
    at: SocketAddr,
    tcp: JoinHandle<()>,
    stop: Arc<AtomicBool>,
    udp: Vec<(Arc<UdpSocket>, std::thread::JoinHandle<()>)>,
}

impl AddressListener {
    fn stop(&self) {
        self.tcp.abort();
        self.stop.store(true, Ordering::Relaxed);
        for (socket, _) in &self.udp {
            // The call returns an error, because UDP sockets are not connected. But it wakes the
            // thread that waits in `recvmmsg`.
            let _ = socket2::SockRef::from(&**socket).shutdown(Shutdown::Both);
        }
    }
}

impl Listener for AddressListener {
    fn local_addr(&self) -> SocketAddr {
        self.at
    }

    async fn close(mut self) {
        self.stop();
        let _ = (&mut self.tcp).await;
        let threads = std::mem::take(&mut self.udp);
        let join = move || threads.into_iter().for_each(|(_, t)| drop(t.join()));
        let _ = spawn_blocking(join).await;
    }
}

impl Drop for AddressListener {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Server {
    /// Creates a server that does not listen on any address yet. Must be called inside a Tokio
    /// runtime.
    #[must_use]
    pub fn new(settings: Settings, zones: watch::Receiver<Arc<Zones>>) -> Self {
        let shared = Arc::new(Shared {
            zones,
            metrics: Metrics::default(),
            limiter: Limiter::new(settings.rate),
            connections: ConnectionLimiter::new(MAX_CONNECTIONS, MAX_CONNECTIONS_PER_CLIENT),
            transfers: Semaphore::new(MAX_TRANSFERS),
            sent_versions: SentVersions::default(),
            forwarder: Forwarder::new(settings.upstreams, settings.limits),
            forwarded: Arc::default(),
            started: Instant::now(),
        });
        let (addresses, watched) = watch::channel(BTreeSet::new());
        Self {
            notifier: spawn(notify::run(Arc::clone(&shared), watched)),
            shared,
            sockets: settings.sockets.max(1),
            listeners: ListenerQuery::default(),
            addresses,
        }
    }

    /// Listens on exactly these addresses, over UDP and TCP, and closes all others. No interface
    /// needs to have an address yet. Returns the addresses that could not be opened, with the
    /// error. They do not affect the other addresses, and the next call tries them again.
    ///
    /// Addresses must be specific, not 0.0.0.0 or ::. Otherwise the answer to a query can come from
    /// another address of the host than the one that was asked.
    #[compiled_here]
    pub async fn listen(&self, addresses: &BTreeSet<SocketAddr>) -> Vec<(SocketAddr, io::Error)> {
        let open = |address| self.open(address);
        let forwarder = &self.shared.forwarder;
        let failed = self.listeners.set(addresses, forwarder, open).await;
        self.addresses
            .send_replace(self.listeners.addresses().await);
        failed
    }

    fn open(&self, address: SocketAddr) -> io::Result<AddressListener> {
        let (listener, at, sockets) = bind_tcp_and_udp(address, self.sockets, Sharing::Exclusive)?;
        let stop = Arc::new(AtomicBool::new(false));
        let mut udp = Vec::new();
        for socket in sockets {
            socket.set_nonblocking(false)?;
            let socket = Arc::new(socket);
            let worker = udp::Worker {
                socket: Arc::clone(&socket),
                shared: Arc::clone(&self.shared),
                stop: Arc::clone(&stop),
                runtime: tokio::runtime::Handle::current(),
            };
            let thread = std::thread::Builder::new().name("dns-zone".to_owned());
            udp.push((socket, thread.spawn(move || worker.run())?));
        }
        let tcp = spawn(tcp::serve(listener, Arc::clone(&self.shared)));
        Ok(AddressListener { at, tcp, stop, udp })
    }

    /// The addresses that the server listens on.
    #[compiled_here]
    pub async fn addresses(&self) -> Vec<SocketAddr> {
        self.listeners.addresses().await.into_iter().collect()
    }

    /// Counters of the server's work.
    #[must_use]
    pub fn metrics(&self) -> &Metrics {
        &self.shared.metrics
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.notifier.abort();
    }
}
