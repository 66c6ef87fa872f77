//! Forwards ports of this host to tasks, by relaying connections and packets in user space.
//!
//! Programs on the host itself reach published ports through this relay when they connect to
//! `localhost`. The kernel cannot redirect such connections to another host by address translation.
//! Where the kernel does no address translation at all, the relay serves all clients. It also keeps
//! the port occupied, so that no other program can take it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tracing::debug;

use crate::relay::{self, Relay};

/// Time that a task has to accept a connection before the next task is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A UDP session ends after this time without a packet from the task.
const UDP_SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// UDP sessions that each port can have at a time.
const MAX_UDP_SESSIONS: usize = 1_024;
/// TCP connections that each port can have at a time.
const MAX_CONNECTIONS: usize = 4_096;
/// Pause after `accept` or `recv_from` fails, for example because no file descriptors are left.
const ERROR_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The longest UDP packet (RFC 768: its length field has 16 bits).
pub(crate) const MAX_UDP_PACKET_BYTES: usize = 65_535;
/// Packets of one UDP session that may wait for a relay. Further ones are lost.
const MAX_QUEUED_PACKETS: usize = 64;

/// A port of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// Whether it is a UDP port. Otherwise it is a TCP port.
    pub udp: bool,
    /// Port number.
    pub number: u16,
}

/// One target of a port.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Destination {
    /// A task or a server.
    Address(SocketAddr),
    /// An ambassador of another node.
    Relay(Relay),
}

impl From<SocketAddr> for Destination {
    fn from(address: SocketAddr) -> Self {
        Self::Address(address)
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Destination {
    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Address(address) => {
                let stream = TcpStream::connect(address).await?;
                let _ = stream.set_nodelay(true);
                Ok(Box::new(stream))
            }
            Self::Relay(relay) => Ok(Box::new(relay.open().await?)),
        }
    }
}

/// The targets that a port forwards to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Targets {
    /// Addresses of the tasks. Each client is forwarded to one of them. One that stands here more often gets more clients.
    pub all: Vec<Destination>,
    /// Targets for clients that none of the others accepts.
    pub backup: Vec<Destination>,
    /// Forwards a client to the same target each time, as long as that target accepts connections.
    /// Without it, clients are distributed round-robin.
    pub affinity: bool,
    /// How a target learns the client's address.
    pub header: ClientHeader,
    /// Connections that began with another generation end.
    pub generation: u64,
}

/// Header in front of each TCP connection, with the client's address: the PROXY protocol of HAProxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientHeader {
    /// None.
    #[default]
    None,
    /// Version 1, a line of text.
    V1,
    /// Version 2, which is binary.
    V2,
}

impl ClientHeader {
    /// The header for a connection from one address to another one.
    fn bytes(self, from: SocketAddr, to: SocketAddr) -> Vec<u8> {
        let (source, target) = (from.ip().to_canonical(), to.ip().to_canonical());
        let is_v4 = source.is_ipv4() && target.is_ipv4();
        match self {
            Self::None => Vec::new(),
            Self::V1 => {
                let family = if is_v4 { "TCP4" } else { "TCP6" };
                let (from_port, to_port) = (from.port(), to.port());
                format!("PROXY {family} {source} {target} {from_port} {to_port}\r\n").into_bytes()
            }
            Self::V2 => {
                let mut addresses = Vec::new();
                for ip in [source, target] {
                    match ip {
                        IpAddr::V4(ip) if is_v4 => addresses.extend(ip.octets()),
                        IpAddr::V4(ip) => addresses.extend(ip.to_ipv6_mapped().octets()),
                        IpAddr::V6(ip) => addresses.extend(ip.octets()),
                    }
                }
                for port in [from.port(), to.port()] {
                    addresses.extend(port.to_be_bytes());
                }
                // Version 2 and the command PROXY, then TCP over IPv4 or IPv6.
                let mut bytes = b"\r\n\r\n\0\r\nQUIT\n\x21".to_vec();
                bytes.push(if is_v4 { 0x11 } else { 0x21 });
                bytes.extend(u16::try_from(addresses.len()).unwrap_or(0).to_be_bytes());
                bytes.extend(addresses);
                bytes
            }
        }
    }
}

impl Targets {
    /// The targets in the order in which to try them for a client. `turn` counts the clients.
    fn order(&self, client: IpAddr, turn: usize) -> Vec<Destination> {
        let mut all = self.all.clone();
        match self.affinity {
            // Rendezvous hashing: if a target disappears, only its own clients move to another one.
            true => all.sort_by_cached_key(|target| {
                let mut hasher = DefaultHasher::new();
                client.to_canonical().hash(&mut hasher);
                match target {
                    Destination::Address(address) => address.hash(&mut hasher),
                    Destination::Relay(relay) => relay.hash(&mut hasher),
                }
                hasher.finish()
            }),
            false => {
                let first = turn % all.len().max(1);
                all.rotate_left(first);
            }
        }
        all.extend_from_slice(&self.backup);
        let mut known = HashSet::new();
        all.retain(|target| known.insert(target.clone()));
        all
    }
}

/// The forwarded ports of a host.
#[derive(Default)]
pub struct Forwards {
    open: BTreeMap<Port, Forward>,
}

struct Forward {
    targets: watch::Sender<Arc<Targets>>,
    listener: JoinHandle<()>,
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl Forwards {
    /// Forwards exactly the `desired` ports. Returns the ports that could not be opened, usually
    /// because another program uses them. Established connections continue. New connections to a
    /// port without targets are closed at once.
    pub fn set(&mut self, desired: &BTreeMap<Port, Targets>) -> BTreeMap<Port, io::Error> {
        self.open.retain(|port, _| desired.contains_key(port));
        let mut failed = BTreeMap::new();
        for (port, targets) in desired {
            if let Some(open) = self.open.get(port) {
                open.targets.send_if_modified(|known| {
                    let changed = **known != *targets;
                    if changed {
                        *known = Arc::new(targets.clone());
                    }
                    changed
                });
                continue;
            }
            match Forward::open(*port, targets) {
                Ok(forward) => drop(self.open.insert(*port, forward)),
                Err(error) => drop(failed.insert(*port, error)),
            }
        }
        failed
    }
}

impl Forward {
    fn open(port: Port, targets: &Targets) -> io::Result<Self> {
        let (targets, known) = watch::channel(Arc::new(targets.clone()));
        let socket = bind(port)?;
        let listener = if port.udp {
            let socket = UdpSocket::from_std(socket.into())?;
            tokio::spawn(relay_packets(Arc::new(socket), known))
        } else {
            let listener = TcpListener::from_std(socket.into())?;
            tokio::spawn(relay_connections(listener, known))
        };
        Ok(Self { targets, listener })
    }
}

/// Binds a port on all IPv4 and IPv6 addresses, or on IPv4 alone if the host has no IPv6.
fn bind(port: Port) -> io::Result<Socket> {
    let kind = if port.udp { Type::DGRAM } else { Type::STREAM };
    let bound = |domain: Domain, address: SocketAddr| -> io::Result<Socket> {
        let socket = Socket::new(domain, kind.nonblocking().cloexec(), None)?;
        if domain == Domain::IPV6 {
            socket.set_only_v6(false)?;
        }
        if !port.udp {
            socket.set_reuse_address(true)?;
        }
        socket.bind(&address.into())?;
        if !port.udp {
            socket.listen(1_024)?;
        }
        Ok(socket)
    };
    let v6 = bound(Domain::IPV6, (Ipv6Addr::UNSPECIFIED, port.number).into());
    v6.or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied => Err(error),
        _ => bound(Domain::IPV4, (Ipv4Addr::UNSPECIFIED, port.number).into()),
    })
}

async fn relay_connections(listener: TcpListener, targets: watch::Receiver<Arc<Targets>>) {
    let mut turn = 0_usize;
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let (client, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!("{error}");
                tokio::time::sleep(ERROR_RETRY_DELAY).await;
                continue;
            }
        };
        let mut current = targets.clone();
        let known = Arc::clone(&current.borrow_and_update());
        let order = known.order(from.ip(), turn);
        turn = turn.wrapping_add(1);
        tokio::spawn(async move {
            let other = current.wait_for(|new| new.generation != known.generation);
            tokio::select! {
                () = relay_connection(client, from, &order, known.header) => {}
                // After the listener has gone, the connection continues.
                Ok(_) = other => {}
            }
            drop(permit);
        });
    }
}

/// Relays a connection between a client and the first target that accepts it.
async fn relay_connection(
    mut client: TcpStream,
    from: SocketAddr,
    targets: &[Destination],
    header: ClientHeader,
) {
    let Ok(at) = client.local_addr() else {
        return;
    };
    for target in targets {
        let Ok(Ok(mut task)) = tokio::time::timeout(CONNECT_TIMEOUT, target.connect()).await else {
            continue;
        };
        // Small writes must not wait for more data.
        let _ = client.set_nodelay(true);
        if task.write_all(&header.bytes(from, at)).await.is_err() {
            continue;
        }
        if let Err(error) = tokio::io::copy_bidirectional(&mut client, &mut task).await {
            debug!(?target, "{error}");
        }
        return;
    }
}

/// The UDP packets of one client. They have a socket or a stream of their own, connected to one target.
struct UdpSession {
    outlet: Outlet,
    answers: JoinHandle<()>,
}

enum Outlet {
    Socket(Arc<UdpSocket>),
    Relay(mpsc::Sender<Vec<u8>>),
}

impl UdpSession {
    async fn open(
        target: &Destination,
        socket: Arc<UdpSocket>,
        client: SocketAddr,
    ) -> io::Result<Self> {
        Ok(match target {
            Destination::Address(address) => {
                let task_socket = Arc::new(connect_udp(*address).await?);
                Self {
                    outlet: Outlet::Socket(Arc::clone(&task_socket)),
                    answers: tokio::spawn(relay_answers(task_socket, socket, client)),
                }
            }
            Destination::Relay(relay) => {
                let (sender, frames) = mpsc::channel(MAX_QUEUED_PACKETS);
                Self {
                    outlet: Outlet::Relay(sender),
                    answers: tokio::spawn(relay_frames(relay.clone(), frames, socket, client)),
                }
            }
        })
    }

    async fn send(&self, packet: &[u8]) -> io::Result<()> {
        match &self.outlet {
            Outlet::Socket(socket) => socket.send(packet).await.map(drop),
            Outlet::Relay(queue) => queue
                .try_send(relay::frame(packet)?)
                .map_err(io::Error::other),
        }
    }
}

impl Drop for UdpSession {
    fn drop(&mut self) {
        // The relay of the answers would keep the port occupied.
        self.answers.abort();
    }
}

/// Relays UDP packets.
async fn relay_packets(socket: Arc<UdpSocket>, targets: watch::Receiver<Arc<Targets>>) {
    let mut sessions: HashMap<SocketAddr, UdpSession> = HashMap::new();
    let mut packet = vec![0; MAX_UDP_PACKET_BYTES];
    let (mut turn, mut generation) = (0_usize, targets.borrow().generation);
    loop {
        let (length, client) = match socket.recv_from(&mut packet).await {
            Ok(received) => received,
            // An earlier answer could not be delivered: ICMP port unreachable (RFC 1122 section
            // 4.1.3.3).
            Err(error) => {
                debug!("{error}");
                tokio::time::sleep(ERROR_RETRY_DELAY).await;
                continue;
            }
        };
        let current = targets.borrow().generation;
        if std::mem::replace(&mut generation, current) != current {
            sessions.clear();
        }
        let alive = |session: &UdpSession| !session.answers.is_finished();
        if !sessions.get(&client).is_some_and(alive) {
            if sessions.len() >= MAX_UDP_SESSIONS {
                sessions.retain(|_, session| alive(session));
            }
            let known = targets.borrow().order(client.ip(), turn);
            let Some(target) = known.first().filter(|_| sessions.len() < MAX_UDP_SESSIONS) else {
                continue;
            };
            turn = turn.wrapping_add(1);
            let Ok(session) = UdpSession::open(target, Arc::clone(&socket), client).await else {
                continue;
            };
            sessions.insert(client, session);
        }
        if let Some(session) = sessions.get(&client) {
            // A failed send counts as packet loss.
            let _ = session.send(&packet[..length]).await;
        }
    }
}

/// Exchanges the packets of a client with a relay, until no answer arrives for `UDP_SESSION_TIMEOUT`.
async fn relay_frames(
    relay: Relay,
    mut frames: mpsc::Receiver<Vec<u8>>,
    socket: Arc<UdpSocket>,
    client: SocketAddr,
) {
    let Ok(Ok(mut stream)) = tokio::time::timeout(CONNECT_TIMEOUT, relay.open()).await else {
        return;
    };
    let (mut reader, mut writer) = stream.split();
    let send = async {
        while let Some(frame) = frames.recv().await {
            writer.write_all(&frame).await?;
        }
        io::Result::Ok(())
    };
    let answer = async {
        while let Ok(packet) =
            tokio::time::timeout(UDP_SESSION_TIMEOUT, relay::read_frame(&mut reader)).await
        {
            socket.send_to(&packet?, client).await?;
        }
        io::Result::Ok(())
    };
    tokio::select! {
        _ = send => {}
        _ = answer => {}
    }
}

pub(crate) async fn connect_udp(target: SocketAddr) -> io::Result<UdpSocket> {
    let any: SocketAddr = match target {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(target).await?;
    Ok(socket)
}

/// Relays a target's answers to a client until none arrives for `UDP_SESSION_TIMEOUT`.
async fn relay_answers(task_socket: Arc<UdpSocket>, socket: Arc<UdpSocket>, client: SocketAddr) {
    let mut packet = vec![0; MAX_UDP_PACKET_BYTES];
    while let Ok(Ok(length)) =
        tokio::time::timeout(UDP_SESSION_TIMEOUT, task_socket.recv(&mut packet)).await
    {
        if socket.send_to(&packet[..length], client).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Starts a server that sends `name` to each client. Returns its address.
    async fn serve(name: &'static str) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                client.write_all(name.as_bytes()).await.unwrap();
            }
        });
        address
    }

    async fn free(udp: bool) -> Port {
        let port = if udp {
            UdpSocket::bind("[::]:0").await.unwrap().local_addr()
        } else {
            TcpListener::bind("[::]:0").await.unwrap().local_addr()
        };
        let number = port.unwrap().port();
        Port { udp, number }
    }

    fn to(all: &[SocketAddr]) -> Targets {
        Targets {
            all: all.iter().copied().map(Destination::from).collect(),
            ..Targets::default()
        }
    }

    async fn ask(port: Port) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", port.number))
            .await
            .unwrap();
        let mut said = String::new();
        stream.read_to_string(&mut said).await.unwrap();
        said
    }

    #[tokio::test]
    async fn clients_are_distributed_round_robin_over_reachable_targets() {
        let (one, two) = (serve("one").await, serve("two").await);
        let gone = SocketAddr::from(([127, 0, 0, 1], free(false).await.number));
        let port = free(false).await;
        let mut forwards = Forwards::default();
        let failed = forwards.set(&BTreeMap::from([(port, to(&[one, gone, two]))]));
        assert!(failed.is_empty(), "{failed:?}");
        let mut said = Vec::new();
        for _ in 0..6 {
            said.push(ask(port).await);
        }
        assert!(said.contains(&"one".to_owned()) && said.contains(&"two".to_owned()));
        forwards.set(&BTreeMap::from([(port, to(&[two]))]));
        assert_eq!(ask(port).await, "two");
        forwards.set(&BTreeMap::from([(port, to(&[]))]));
        assert_eq!(ask(port).await, "", "closed at once");
    }

    #[test]
    fn affinity_keeps_a_client_on_its_target_while_that_exists() {
        let target = |n: u8| Destination::Address(([10, 0, 0, n], 80).into());
        let mut targets = Targets {
            all: (1..=5).map(target).collect(),
            affinity: true,
            ..Targets::default()
        };
        let first = |targets: &Targets, client: u8, turn| {
            let client = IpAddr::from([192, 0, 2, client]);
            targets.order(client, turn)[0].clone()
        };
        let before: Vec<Destination> = (0..100).map(|c| first(&targets, c, 0)).collect();
        targets.all.retain(|t| *t != target(3));
        for (client, old) in (0..100).zip(&before) {
            let new = first(&targets, client, 7);
            assert!(new == *old || *old == target(3));
        }
        assert!((1..=5).all(|n| before.contains(&target(n))));
    }

    #[test]
    fn weights_and_backups_decide_who_is_next() {
        let target = |n: u8| Destination::Address(([10, 0, 0, n], 80).into());
        let targets = Targets {
            all: vec![target(1), target(1), target(1), target(2)],
            backup: vec![target(3)],
            ..Targets::default()
        };
        let client = IpAddr::from([192, 0, 2, 1]);
        let orders = (0..4).map(|turn| targets.order(client, turn));
        let firsts = orders.map(|order| {
            assert_eq!((order.len(), &order[2]), (3, &target(3)));
            order[0].clone()
        });
        assert_eq!(firsts.filter(|t| *t == target(1)).count(), 3);
    }

    #[test]
    fn targets_learn_the_address_of_clients() {
        let v4 = SocketAddr::from(([192, 0, 2, 1], 1_000));
        let mapped: SocketAddr = "[::ffff:192.0.2.2]:80".parse().unwrap();
        let v6: SocketAddr = "[2001:db8::1]:80".parse().unwrap();
        assert_eq!(
            ClientHeader::V1.bytes(v4, mapped),
            b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 80\r\n"
        );
        let binary = ClientHeader::V2.bytes(v4, mapped);
        assert_eq!(binary[12..16], [0x21, 0x11, 0, 12]);
        assert_eq!(binary[16..], [192, 0, 2, 1, 192, 0, 2, 2, 3, 232, 0, 80]);
        assert_eq!(ClientHeader::V2.bytes(v4, v6)[12..16], [0x21, 0x21, 0, 36]);
        assert!(ClientHeader::None.bytes(v4, v6).is_empty());
    }

    #[tokio::test]
    async fn connections_are_cut_if_asked() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = free(false).await;
        let mut targets = to(&[silent.local_addr().unwrap()]);
        let mut forwards = Forwards::default();
        forwards.set(&BTreeMap::from([(port, targets.clone())]));
        let mut client = TcpStream::connect(("127.0.0.1", port.number))
            .await
            .unwrap();
        let (mut task, _) = silent.accept().await.unwrap();
        // New targets alone leave it open.
        targets.backup = vec![Destination::Address(([127, 0, 0, 1], 9).into())];
        forwards.set(&BTreeMap::from([(port, targets.clone())]));
        task.write_all(b"x").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'x');
        targets.generation = 1;
        forwards.set(&BTreeMap::from([(port, targets)]));
        assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn a_port_in_use_is_reported() {
        let other = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let number = other.local_addr().unwrap().port();
        let port = Port { udp: false, number };
        let mut forwards = Forwards::default();
        let desired = BTreeMap::from([(port, to(&[]))]);
        let failed = forwards.set(&desired);
        assert_eq!(failed[&port].kind(), io::ErrorKind::AddrInUse);
        drop(other);
        assert!(forwards.set(&desired).is_empty());
    }

    #[tokio::test]
    async fn udp_packets_are_relayed_in_both_directions() {
        let echo = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let target = echo.local_addr().unwrap();
        tokio::spawn(async move {
            let mut packet = [0; 100];
            while let Ok((length, from)) = echo.recv_from(&mut packet).await {
                echo.send_to(&packet[..length], from).await.unwrap();
            }
        });
        let port = free(true).await;
        let mut forwards = Forwards::default();
        assert!(
            forwards
                .set(&BTreeMap::from([(port, to(&[target]))]))
                .is_empty()
        );
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.connect(("127.0.0.1", port.number)).await.unwrap();
        for word in ["one", "two"] {
            client.send(word.as_bytes()).await.unwrap();
            let mut packet = [0; 100];
            let length = client.recv(&mut packet).await.unwrap();
            assert_eq!(&packet[..length], word.as_bytes());
        }
        // Another program can have the port as soon as it is not forwarded.
        forwards.set(&BTreeMap::new());
        let bound = async {
            while UdpSocket::bind(("::", port.number)).await.is_err() {
                tokio::task::yield_now().await;
            }
        };
        let deadline = UDP_SESSION_TIMEOUT / 2;
        tokio::time::timeout(deadline, bound).await.unwrap();
    }
}
