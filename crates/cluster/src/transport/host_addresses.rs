//! The addresses of this host.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{PoisonError, RwLock, Weak};
use std::time::Duration;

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
            *own.write().unwrap_or_else(PoisonError::into_inner) = seen;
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
    let found = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let found = found.filter(|one| is_selected(&one.interface_name));
    let found = found.filter_map(|one| {
        let address = one.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    });
    let mut found: Vec<IpAddr> = found.filter(|a| !a.is_loopback()).collect();
    found.sort_unstable();
    found.dedup();
    found
}

/// The host's addresses without those of container bridges, which come and go.
pub(super) fn stable_addresses() -> Vec<IpAddr> {
    // By name: a bridge that is down has its address, but no route.
    addresses_of(|name| !is_bridge(name))
}

/// The local address from which this host sends to a remote one.
pub(super) fn source_address(to: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = match to.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket sends nothing. It only selects the route.
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}
