//! Virtual service addresses (VIPs). The client's own network namespace translates the destination
//! before the packet leaves. So there is no proxy, a task that reaches itself takes no detour, and
//! the backend sees the client's real address.

mod early;
mod rules;

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::nft::{Family, LiveTable, TableId};
use super::{Error, Hold, Namespace, Protocol, hold};

pub use early::resume_early_connections;

const TABLE: TableId<'static> = TableId {
    family: Family::Inet,
    name: "wharfie_vip",
};

/// A virtual service address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    /// The address.
    pub address: IpAddr,
    /// The ports that the service answers on. If there are none, it answers on all ports, and to
    /// pings.
    pub ports: Vec<VipPort>,
    /// The addresses of the tasks, of the same family. Without tasks connections are refused at
    /// once.
    pub backends: Vec<IpAddr>,
    /// Whether a client always gets the same backend, as long as that exists.
    pub affinity: bool,
}

/// A port of a virtual service address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct VipPort {
    /// TCP, UDP or SCTP.
    pub protocol: Protocol,
    /// The port on the service address.
    pub port: u16,
    /// The port of the tasks.
    pub target: u16,
}

/// Manages the virtual service addresses in one container's namespace.
///
/// Open connections stay with their backend whatever changes here, because connection tracking
/// remembers it. UDP clients that keep sending to a dead backend need [`forget`](super::forget).
pub struct Vips {
    live: LiveTable,
    /// Makes each namespace start with a different backend.
    salt: u64,
    holds: BTreeSet<Hold>,
}

impl Vips {
    /// Opens the virtual service addresses in a container's namespace.
    pub fn open(namespace: &Namespace) -> Result<Self, Error> {
        Ok(Self {
            live: LiveTable::open(namespace, TABLE)?,
            salt: namespace.id(),
            holds: BTreeSet::new(),
        })
    }

    /// Sets the addresses at which new connections wait, from the next [`Self::apply`] on.
    pub fn hold(&mut self, holds: BTreeSet<Hold>) {
        self.holds = holds;
    }

    /// Makes exactly these addresses available, in one transaction, and repairs what other programs
    /// changed. Returns whether anything had to change.
    pub fn apply(&mut self, vips: &[Vip]) -> Result<bool, Error> {
        let mut seen = BTreeSet::new();
        for vip in vips {
            validate(vip)?;
            if !seen.insert(vip.address) {
                let message = format!("the address {} is given to two services", vip.address);
                return Err(Error::Invalid(message));
            }
        }
        let mut table = rules::table(vips, self.live.known(), self.salt);
        hold::add_rules(&mut table, &self.holds);
        self.live.set(table)
    }

    /// Adds or changes one address, in one transaction. The cost does not depend on the number of
    /// other addresses.
    pub fn set(&mut self, vip: &Vip) -> Result<bool, Error> {
        validate(vip)?;
        self.ensure_table()?;
        let salt = self.salt;
        self.live.edit(|edit| {
            rules::set_vip(edit, vip, salt);
            Ok(())
        })
    }

    /// Removes an address.
    pub fn remove(&mut self, address: IpAddr) -> Result<bool, Error> {
        self.ensure_table()?;
        self.live.edit(|edit| {
            rules::remove_vip(edit, address);
            Ok(())
        })
    }

    fn ensure_table(&mut self) -> Result<(), Error> {
        if self.live.known().is_none() {
            self.apply(&[])?;
        }
        Ok(())
    }

    /// Whether the kernel's table still has the content that was last written.
    pub fn is_intact(&mut self) -> Result<bool, Error> {
        self.live.is_intact()
    }

    /// Removes the table.
    pub fn purge(&mut self) -> Result<(), Error> {
        self.live.remove()
    }
}

fn validate(vip: &Vip) -> Result<(), Error> {
    let address = vip.address;
    let other_family = |backend: &&IpAddr| backend.is_ipv4() != address.is_ipv4();
    if let Some(backend) = vip.backends.iter().find(other_family) {
        let message = format!(
            "{backend} cannot be a backend of {address}: one is IPv4 and the other is IPv6"
        );
        return Err(Error::Invalid(message));
    }
    let has_ports = |port: &VipPort| {
        matches!(
            port.protocol,
            Protocol::Tcp | Protocol::Udp | Protocol::Sctp
        )
    };
    if let Some(port) = vip.ports.iter().find(|port| !has_ports(port)) {
        let message = format!("{address}: the protocol {} has no ports", port.protocol);
        return Err(Error::Invalid(message));
    }
    let mut seen = BTreeSet::new();
    let is_duplicate = |port: &&VipPort| !seen.insert((port.protocol, port.port));
    if let Some(port) = vip.ports.iter().find(is_duplicate) {
        let message = format!(
            "{address}: port {}/{} is given twice",
            port.port, port.protocol
        );
        return Err(Error::Invalid(message));
    }
    Ok(())
}
