//! Encrypts the overlay traffic between hosts with a WireGuard device that carries VXLAN packets
//! and nothing else. Hosts keep their addresses, unless NAT is between them: then each has an inner
//! address, which only these routes know.
//!
//! Routing rules send VXLAN packets to a routing table of their own ([`routing`]). There each host
//! has a route through the device and, with a higher metric, an unreachable route: without the
//! device nothing passes, rather than unencrypted. The device is the kernel's ([`kernel`]). If the
//! kernel has no WireGuard, a separate process provides it, which outlives the agent
//! ([`wharfie_tunnel`]).

mod device;
mod difference;
mod kernel;
mod routing;
mod shared_port;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use wharfie_tunnel::uapi::State;
use wharfie_tunnel::{Client, PrivateKey, PublicKey};

use super::rtnetlink::Rtnetlink;
use super::{Error, Namespace};
use device::Kind;
use routing::RoutingEntry;
pub use shared_port::SharedPort;

/// The name of the encryption device.
pub const ENCRYPTION_DEVICE: &str = "wwg0";
/// The UDP port of encrypted packets.
pub const ENCRYPTION_PORT: u16 = 4790;
/// The overhead of encryption per packet in bytes, large enough for IPv6: IPv6 and UDP headers, and
/// 32 bytes of WireGuard.
const OVERHEAD_BYTES: u32 = 80;
/// How long the tunnel process may take to start or to stop.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The desired encryption of a host's overlay traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encryption {
    /// This host's private key.
    pub key: PrivateKey,
    /// The UDP port of encrypted packets.
    pub port: u16,
    /// The UDP port of overlays.
    pub overlay_port: u16,
    /// The MTU of this host's link.
    pub link: u32,
    /// This host's inner address, if any peer sends to it.
    pub inner: Option<Ipv4Addr>,
    /// Hosts whose packets are encrypted.
    pub peers: Vec<EncryptedPeer>,
    /// Hosts that get no packets, because they could not be encrypted.
    pub blocked: Vec<IpAddr>,
}

/// A host that receives encrypted packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncryptedPeer {
    /// The address that overlays use for the host.
    pub address: IpAddr,
    /// The address and port that its encrypted packets are sent to.
    pub endpoint: SocketAddr,
    /// Whether that endpoint is known to work, and replaces one that the device has learned.
    pub is_verified: bool,
    /// Whether it needs keepalives. A peer that has them keeps them until its key changes.
    pub is_kept_alive: bool,
    /// Its public key.
    pub key: PublicKey,
    /// The source address of VXLAN packets to it, unless their device has one.
    pub source: Option<IpAddr>,
    /// The largest VXLAN packet that its path takes, if that is less than the device does.
    pub mtu: Option<u32>,
}

impl EncryptedPeer {
    /// A host that is reached at its own address.
    #[must_use]
    pub fn at(endpoint: SocketAddr, key: PublicKey) -> Self {
        Self {
            address: endpoint.ip(),
            endpoint,
            is_verified: false,
            is_kept_alive: true,
            key,
            source: None,
            mtu: None,
        }
    }
}

/// Manages the encryption on one host.
pub struct Encrypter {
    rtnetlink: Rtnetlink,
    namespace: Namespace,
    client: Client,
    version: String,
}

impl Encrypter {
    /// Opens the encryption of a host. `socket` is where the tunnel process listens, if there is
    /// one. A process of another version is replaced.
    pub fn open(host: &Namespace, socket: &Path, version: &str) -> Result<Self, Error> {
        Ok(Self {
            rtnetlink: Rtnetlink::open(host)?,
            namespace: host.clone(),
            client: Client::at(socket),
            version: version.to_owned(),
        })
    }

    /// Whether this host can encrypt.
    #[must_use]
    pub fn is_possible() -> bool {
        let there = |path: &str| Path::new(path).exists();
        there("/dev/net/tun") || there("/sys/module/wireguard")
    }

    /// The private key and the peers of the running device.
    #[must_use]
    pub fn running(&self) -> Option<(PrivateKey, Vec<EncryptedPeer>)> {
        let user = self.client.get().ok();
        let state = user.or_else(|| kernel::get(&self.namespace, ENCRYPTION_DEVICE).ok())?;
        let peers = state.peers.iter().filter_map(|peer| {
            let address = peer.allowed.first()?.addr();
            let endpoint = peer.endpoint.unwrap_or((address, ENCRYPTION_PORT).into());
            Some(EncryptedPeer {
                address,
                ..EncryptedPeer::at(endpoint, peer.key)
            })
        });
        Some((state.private_key?, peers.collect()))
    }

    /// Applies the desired encryption, and repairs what other programs changed. `start` starts the
    /// tunnel process if the kernel has no WireGuard. Returns whether anything had to change.
    pub fn apply(
        &mut self,
        desired: &Encryption,
        start: &mut dyn FnMut() -> io::Result<()>,
    ) -> Result<bool, Error> {
        // Until there is a route through the device, nothing passes.
        let mut changed = self.apply_routing(desired, None)?;
        if desired.peers.is_empty() {
            return Ok(self.remove_device()? || changed);
        }
        let kind = self.ensure_device(start)?;
        let mtu = desired.link.saturating_sub(OVERHEAD_BYTES);
        changed |= self.configure(desired, kind)?;
        let index = device::configure(&mut self.rtnetlink, ENCRYPTION_DEVICE, kind, mtu)?;
        changed |= self.apply_routing(desired, Some(index))?;
        Ok(changed)
    }

    /// Removes the device, the rules and the routes.
    pub fn purge(&mut self) -> Result<(), Error> {
        self.remove_device()?;
        remove_routing(&mut self.rtnetlink)
    }

    /// Applies rules and routes. Without a device it adds only the unreachable routes, and keeps
    /// existing routes through the device.
    fn apply_routing(&mut self, desired: &Encryption, device: Option<u32>) -> Result<bool, Error> {
        let observed = routing::read(&mut self.rtnetlink)?;
        let all = routing::routing_entries(desired, device);
        let added: Vec<&RoutingEntry> = all
            .iter()
            .filter(|entry| !observed.contains(entry))
            .collect();
        let stays = |entry: &&RoutingEntry| {
            all.iter().any(|desired| desired.replaces(entry))
                || (device.is_none() && entry.is_encrypted())
        };
        let removed: Vec<&RoutingEntry> = observed.iter().filter(|entry| !stays(entry)).collect();
        routing::apply_changes(&mut self.rtnetlink, &added, RoutingEntry::addition)?;
        routing::apply_changes(&mut self.rtnetlink, &removed, RoutingEntry::removal)?;
        Ok(!added.is_empty() || !removed.is_empty())
    }

    /// Creates the device if needed, in the kernel if that has WireGuard, or else with the tunnel
    /// process.
    fn ensure_device(&mut self, start: &mut dyn FnMut() -> io::Result<()>) -> Result<Kind, Error> {
        let mut previous = None;
        if let Some(kind) = device::find(&mut self.rtnetlink, ENCRYPTION_DEVICE)? {
            let is_current = || self.client.version().is_ok_and(|v| v == self.version);
            if kind == Kind::Kernel || is_current() {
                return Ok(kind);
            }
            previous = self.client.get().ok();
            self.stop_process()?;
        } else if device::create(&mut self.rtnetlink, ENCRYPTION_DEVICE)? {
            return Ok(Kind::Kernel);
        }
        let failed = |e: io::Error| Error::system("start the tunnel", e);
        start().map_err(failed)?;
        if !wait_until(|| Ok(self.client.version().is_ok()))? {
            return Err(failed(io::Error::new(
                io::ErrorKind::TimedOut,
                "it does not answer",
            )));
        }
        // Only the previous process knows where peers behind NAT are. They would take 15 s to start a new session.
        if let Some(copy) = previous.map(difference::copy_of) {
            // The previous process frees its UDP port a moment after its device. If the port stays busy, `configure` fails.
            wait_until(|| Ok(self.client.set(&copy).is_ok()))?;
        }
        Ok(Kind::User)
    }

    fn configure(&mut self, desired: &Encryption, kind: Kind) -> Result<bool, Error> {
        let failed = |e| Error::system("configure the encryption", e);
        let observed: State = match kind {
            Kind::User => self.client.get().map_err(failed)?,
            Kind::Kernel => kernel::get(&self.namespace, ENCRYPTION_DEVICE)?,
        };
        let Some(change) = difference::difference(&observed, desired) else {
            return Ok(false);
        };
        match kind {
            Kind::User => self.client.set(&change).map_err(failed)?,
            Kind::Kernel => kernel::set(&self.namespace, ENCRYPTION_DEVICE, &change)?,
        }
        Ok(true)
    }

    /// Removes the device, of whichever kind. Returns whether there was one.
    fn remove_device(&mut self) -> Result<bool, Error> {
        match device::find(&mut self.rtnetlink, ENCRYPTION_DEVICE)? {
            None => Ok(false),
            Some(Kind::Kernel) => {
                device::remove(&mut self.rtnetlink, ENCRYPTION_DEVICE)?;
                Ok(true)
            }
            Some(Kind::User) => self.stop_process().map(|()| true),
        }
    }

    fn stop_process(&mut self) -> Result<(), Error> {
        // A process that does not answer is dead or hangs. It ends when its device is removed.
        let is_stopping = self.client.stop().is_ok();
        let rtnetlink = &mut self.rtnetlink;
        if is_stopping && wait_until(|| Ok(device::find(rtnetlink, ENCRYPTION_DEVICE)?.is_none()))?
        {
            return Ok(());
        }
        device::remove(rtnetlink, ENCRYPTION_DEVICE)
    }
}

/// Waits until a condition holds. Returns whether it did before [`PROCESS_TIMEOUT`].
fn wait_until(mut condition: impl FnMut() -> Result<bool, Error>) -> Result<bool, Error> {
    let since = Instant::now();
    while !condition()? {
        if since.elapsed() >= PROCESS_TIMEOUT {
            return Ok(false);
        }
        #[allow(clippy::disallowed_methods)] // for a condition, and with a deadline
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(true)
}

/// Lists our device, and counts our rules and routes.
pub(crate) fn list_ours(namespace: &Namespace) -> Result<(Vec<String>, usize), Error> {
    let mut rtnetlink = Rtnetlink::open(namespace)?;
    let device = device::find(&mut rtnetlink, ENCRYPTION_DEVICE)?;
    let devices = device.map(|_| ENCRYPTION_DEVICE.to_owned());
    let routes = routing::read(&mut rtnetlink)?.len();
    Ok((devices.into_iter().collect(), routes))
}

/// Removes the device, rules and routes. Returns what [`list_ours`] found before.
pub(crate) fn remove_all(namespace: &Namespace) -> Result<(Vec<String>, usize), Error> {
    let found = list_ours(namespace)?;
    let mut rtnetlink = Rtnetlink::open(namespace)?;
    // If a process provides the device, the process ends with it.
    device::remove(&mut rtnetlink, ENCRYPTION_DEVICE)?;
    remove_routing(&mut rtnetlink)?;
    Ok(found)
}

fn remove_routing(rtnetlink: &mut Rtnetlink) -> Result<(), Error> {
    let observed = routing::read(rtnetlink)?;
    routing::apply_changes(
        rtnetlink,
        &observed.iter().collect::<Vec<_>>(),
        RoutingEntry::removal,
    )
}
