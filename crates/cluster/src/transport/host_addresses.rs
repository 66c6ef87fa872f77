//! The addresses of this host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Weak;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc::{RTMGRP_IPV4_IFADDR, RTMGRP_IPV6_IFADDR};
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket,
};
use parking_lot::{Mutex, RwLock};
use wharfie_spawn::spawn_blocking;

use crate::bridges::is_bridge;

/// How often the node reads its host's addresses.
const ADDRESS_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Regularly reads the host's addresses while the transport exists. The call can block in the
/// kernel while network devices are created, so it runs in a thread of its own.
pub(super) async fn refresh_addresses(own: Weak<RwLock<Vec<IpAddr>>>) {
    loop {
        tokio::time::sleep(ADDRESS_REFRESH_INTERVAL).await;
        let Some(own) = own.upgrade() else {
            return;
        };
        if let Ok(seen) = spawn_blocking(stable_addresses).await {
            *own.write() = seen;
        }
    }
}

/// The addresses of this host, except loopback addresses. This call may block in the kernel.
#[must_use]
pub fn own_addresses() -> Vec<IpAddr> {
    addresses_of(|_| true)
}

/// The addresses of the interfaces with these names, except loopback addresses.
fn addresses_of(is_selected: impl Fn(&str) -> bool) -> Vec<IpAddr> {
    static KNOWN: Mutex<Option<AddressList>> = Mutex::new(None);
    let mut known = KNOWN.lock();
    known.take_if(|list| !list.is_current());
    let all = known.get_or_insert_with(AddressList::read).addresses.iter();
    let selected = all.filter(|(name, address)| is_selected(name) && !address.is_loopback());
    let mut found: Vec<IpAddr> = selected.map(|(_, address)| *address).collect();
    found.sort_unstable();
    found.dedup();
    found
}

/// The addresses with their interfaces. Reading them lists all devices, of which a host with containers has hundreds.
struct AddressList {
    addresses: Vec<(String, IpAddr)>,
    /// Receives a notification with the next change.
    changes: Option<OwnedFd>,
}

impl AddressList {
    fn read() -> Self {
        let changes = subscribe_to_addresses();
        let found = nix::ifaddrs::getifaddrs();
        let changes = if found.is_ok() { changes.ok() } else { None };
        let addresses = found.into_iter().flatten().filter_map(|one| {
            let address = one.address?;
            let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
            let ip = v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))?;
            Some((one.interface_name, ip))
        });
        Self {
            addresses: addresses.collect(),
            changes,
        }
    }

    fn is_current(&self) -> bool {
        self.changes.as_ref().is_some_and(|socket| {
            recv(socket.as_raw_fd(), &mut [0], MsgFlags::MSG_DONTWAIT) == Err(Errno::EAGAIN)
        })
    }
}

fn subscribe_to_addresses() -> nix::Result<OwnedFd> {
    let groups = (RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR).unsigned_abs();
    let changes = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkRoute,
    )?;
    bind(changes.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
    Ok(changes)
}

/// The host's addresses without those of container bridges, which come and go.
pub(super) fn stable_addresses() -> Vec<IpAddr> {
    // By name: a bridge that is down has its address, but no route.
    addresses_of(|name| !is_bridge(name))
}

/// The local address from which this host sends to a remote one.
///
/// # Errors
/// It has no route there.
pub fn source_address(to: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // Connecting a UDP socket sends nothing. It only selects the route.
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}
