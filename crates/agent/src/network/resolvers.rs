//! The DNS servers that the containers of this node query.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use wharfie_core::network::own_ports::RESOLVER_PORT;

use super::resolver;
use super::state::{NetworkState, bridged_networks};

/// The address of systemd's stub resolver (systemd-resolved(8)).
const SYSTEMD_STUB: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53));
/// Lists the resolvers behind systemd's stub resolver.
const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";

/// Where this node answers the DNS queries of its containers.
pub(super) fn dns_listen_addresses(state: &NetworkState) -> BTreeSet<SocketAddr> {
    let Some(this_node) = state.this_node() else {
        return BTreeSet::new();
    };
    let static_addresses = state.static_addresses();
    let addresses = bridged_networks(state).filter_map(|(name, ..)| {
        let own = state.objects.own(name, &this_node.id, &static_addresses)?;
        resolver(&own)
    });
    addresses
        .map(|address| SocketAddr::new(address, RESOLVER_PORT))
        .collect()
}

/// All resolvers that containers may query: this node, which answers at `listen_addresses`, and those of the
/// host.
pub(super) fn container_resolvers(listen_addresses: &BTreeSet<SocketAddr>) -> BTreeSet<IpAddr> {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let of_host = host_resolvers(&read("/etc/resolv.conf"), || read(SYSTEMD_RESOLV_CONF));
    let own = listen_addresses.iter().map(SocketAddr::ip);
    own.chain(of_host).collect()
}

/// The resolvers of the host. Containers cannot reach systemd's stub resolver, so the Engine gives them the
/// resolvers behind it.
fn host_resolvers(
    resolv_conf: &str,
    systemd_resolv_conf: impl FnOnce() -> String,
) -> BTreeSet<IpAddr> {
    let mut servers = nameservers(resolv_conf);
    if servers == [SYSTEMD_STUB].into() {
        servers.extend(nameservers(&systemd_resolv_conf()));
    }
    servers
}

fn nameservers(resolv_conf: &str) -> BTreeSet<IpAddr> {
    let lines = resolv_conf.lines();
    let servers = lines.filter_map(|l| l.strip_prefix("nameserver"));
    servers.filter_map(|s| s.trim().parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolvers_behind_the_systemd_stub_are_included() {
        let all = |text: &str| -> BTreeSet<IpAddr> {
            let addresses = text.split_whitespace();
            addresses.map(|a| a.parse().unwrap()).collect()
        };
        let systemd = || "# by systemd\nnameserver 10.0.0.2\nnameserver fd00::2\n".to_owned();
        let of = |resolv_conf: &str| host_resolvers(resolv_conf, systemd);
        assert_eq!(
            of("nameserver 127.0.0.53\noptions edns0\n"),
            all("127.0.0.53 10.0.0.2 fd00::2")
        );
        assert_eq!(of("nameserver 10.0.0.1\nsearch a.b\n"), all("10.0.0.1"));
        assert_eq!(
            of("nameserver 127.0.0.53\nnameserver 10.0.0.1\n"),
            all("127.0.0.53 10.0.0.1")
        );
    }
}
