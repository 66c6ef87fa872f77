//! Removes everything that this module created.

use std::net::IpAddr;

use super::{
    Error, LanAddresses, Namespace, docker_user, encryption, host_firewall, nft, overlay,
    reply_routes,
};

/// What [`purge`] removed, or would remove.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Purged {
    /// Devices, by name.
    pub devices: Vec<String>,
    /// nftables tables, with their family.
    pub tables: Vec<String>,
    /// The number of routing rules and routes.
    pub routes: usize,
    /// The number of rules in Docker's chains.
    pub docker_user_rules: usize,
    /// The number of rules in the chains of the host's firewall.
    pub firewall_rules: usize,
    /// The number of neighbour and forwarding entries.
    pub neighbours: usize,
    /// Service addresses on the LAN.
    pub addresses: Vec<IpAddr>,
}

/// What [`purge`] would remove.
pub fn purgeable(namespace: &Namespace) -> Result<Purged, Error> {
    let (mut devices, neighbours) = overlay::list_ours(namespace)?;
    let (encryption_devices, routes) = encryption::list_ours(namespace)?;
    devices.extend(encryption_devices);
    Ok(Purged {
        devices,
        neighbours,
        docker_user_rules: docker_user::count_ours(namespace)?,
        firewall_rules: host_firewall::count_ours(namespace)?,
        addresses: LanAddresses::open(namespace)?.all()?,
        routes: routes + reply_routes::count_ours(namespace)?,
        tables: nft::list_ours(namespace)?,
    })
}

/// Removes everything with our mark from a namespace of the host or a container, and nothing else.
pub fn purge(namespace: &Namespace) -> Result<Purged, Error> {
    let docker_user_rules = docker_user::remove_all(namespace)?;
    let firewall_rules = host_firewall::remove_all(namespace)?;
    // Addresses go before the rules that handle packets for them.
    let addresses = LanAddresses::open(namespace)?.remove_all()?;
    let (mut devices, neighbours) = overlay::remove_all(namespace)?;
    let (encryption_devices, routes) = encryption::remove_all(namespace)?;
    devices.extend(encryption_devices);
    Ok(Purged {
        devices,
        neighbours,
        docker_user_rules,
        firewall_rules,
        addresses,
        routes: routes + reply_routes::remove_all(namespace)?,
        tables: nft::remove_ours(namespace)?,
    })
}
