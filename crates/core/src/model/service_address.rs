//! The address of a service on a network, as it is stored.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

/// Addresses of services, by [`VipKey`].
pub type Vips = BTreeMap<VipKey, Vip>;

/// The address of a service on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vip {
    /// IPv4, if the network has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub v4: Option<Ipv4Addr>,
    /// IPv6, if the network has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub v6: Option<Ipv6Addr>,
    /// When the address was allocated, in milliseconds since 1970.
    pub since: i64,
}

impl Vip {
    /// The addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let v4 = self.v4.map(IpAddr::V4);
        let v6 = self.v6.map(IpAddr::V6);
        v4.into_iter().chain(v6)
    }
}

/// Identifies the address of a service on a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VipKey {
    /// Name of the network on the Engines.
    pub network: String,
    /// Stack.
    pub stack: String,
    /// Service.
    pub service: String,
}

/// The entries of one network, in a map by service address.
pub fn on_network<'a, V>(
    all: &'a BTreeMap<VipKey, V>,
    network: &'a str,
) -> impl Iterator<Item = (&'a VipKey, &'a V)> {
    let first = VipKey {
        network: network.to_owned(),
        stack: String::new(),
        service: String::new(),
    };
    all.range(first..)
        .take_while(move |(key, _)| key.network == network)
}
