//! An entry of uncloud's `x-ports`: `[HOST_NAME:][PORT:]CONTAINER_PORT[/PROTOCOL]`, or
//! `[ADDRESS:]PORT:CONTAINER_PORT[/PROTOCOL]@host`.

use std::net::IpAddr;
use std::str::FromStr;

/// A port in Wharfie's terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    /// A route of the HTTP proxy.
    Route {
        /// The host name.
        host: String,
        /// The container's port.
        target: u16,
        /// Whether clients use HTTPS.
        is_https: bool,
    },
    /// A TCP or UDP port.
    Published {
        /// The address of the host; all if unset.
        address: Option<IpAddr>,
        /// The port of the host; any if unset.
        published: Option<u16>,
        /// The container's port.
        target: u16,
        /// `tcp` or `udp`.
        protocol: String,
        /// Whether only the hosts of the tasks publish it.
        is_host_mode: bool,
    },
}

impl FromStr for Port {
    /// Why the entry is invalid, or has no counterpart.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let in_host_mode = text.strip_suffix("@host");
        // From the end, since an IPv6 address has colons.
        let mut parts = in_host_mode.unwrap_or(text).rsplitn(3, ':');
        let last = parts.next().unwrap_or_default();
        let (target, protocol) = last.split_once('/').unwrap_or((last, ""));
        let number = |text: &str| text.parse().ok().filter(|port| *port != 0);
        let target =
            number(target).ok_or("the container's port is not a number from 1 to 65535")?;
        let (published, name) = match (parts.next(), parts.next()) {
            (Some(port), Some(name)) => (
                Some(number(port).ok_or("the published port is not a number from 1 to 65535")?),
                name,
            ),
            (Some(name), None) if number(name).is_none() => (None, name),
            (port, _) => (port.and_then(number), ""),
        };
        let is_host_mode = in_host_mode.is_some();
        let is_route = !is_host_mode && (!name.is_empty() || protocol.starts_with("http"));
        match (is_route, protocol) {
            (true, "" | "http" | "https") => {
                let is_https = protocol != "http";
                if name.is_empty() {
                    return Err(
                        "it uses the domain that uncloud reserves for a cluster, so it needs a host name",
                    );
                }
                if published.is_some_and(|port| port != if is_https { 443 } else { 80 }) {
                    return Err("all routes share the ports of `wharfie ingress init`");
                }
                let host = name.to_owned();
                Ok(Self::Route {
                    host,
                    target,
                    is_https,
                })
            }
            (false, "" | "tcp" | "udp") => {
                let address = Some(name.trim_matches(['[', ']'])).filter(|name| !name.is_empty());
                let address = address.map(str::parse).transpose();
                Ok(Self::Published {
                    address: address
                        .map_err(|_| "a port is published at one IP address, or at all")?,
                    published,
                    target,
                    protocol: if protocol == "udp" { "udp" } else { "tcp" }.to_owned(),
                    is_host_mode,
                })
            }
            _ => Err("its protocol is unknown, or does not go with the rest"),
        }
    }
}
