//! Counts the packets that clients send to a container.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::load_balancer::{address_type, set_name};
use super::nft::{
    Chain, Direction, End, Family, Hook, HookPoint, LiveTable, Load, Rule, Set, Table, TableId,
    concat,
};
use super::{Error, Namespace};

const TABLE: TableId<'static> = TableId {
    family: Family::Inet,
    name: "wharfie_meter",
};
/// Packets that the container's firewall drops do not count.
const AFTER_FIREWALL: i32 = 10;

/// Counts the packets of incoming connections in a container's namespace. Health checks run in that namespace and use
/// its loopback device, so they do not count. Neither do broadcasts, or replies to the container's own connections.
pub struct Meter(LiveTable);

impl Meter {
    /// Opens the meter of a container.
    pub fn open(namespace: &Namespace) -> Result<Self, Error> {
        LiveTable::open(namespace, TABLE).map(Self)
    }

    /// Counts the packets of all clients but the `ignored` ones, and returns their number so far. `None` if the rules
    /// had to be written, so that packets may have been missed.
    pub fn count(&mut self, ignored: &BTreeSet<IpAddr>) -> Result<Option<u64>, Error> {
        let mut table = Table::default();
        let mut rules = Vec::new();
        for ipv6 in [false, true] {
            let name = set_name("ignored", ipv6);
            let source = [Load::Address {
                end: End::Source,
                ipv6,
            }];
            let incoming = Rule::new()
                .family(ipv6)
                .not_in_interface("lo")
                .direction(Direction::Original);
            rules.push(
                incoming
                    .in_set(&source, &name, false)
                    .to_local_address()
                    .counter(),
            );
            let own = ignored.iter().filter(|ip| ip.is_ipv6() == ipv6);
            let keys = own.map(|ip| concat(&[(*ip).into()]));
            table
                .sets
                .insert(name, Set::new([address_type(ipv6)]).with_keys(keys));
        }
        let hook = Some(Hook::filter(HookPoint::Input, AFTER_FIREWALL));
        table.chains.insert("input".into(), Chain { hook, rules });
        if self.0.set(table)? {
            return Ok(None);
        }
        Ok(Some(self.0.counters()?.iter().map(|c| c.packets).sum()))
    }

    /// Removes the table.
    pub fn purge(&mut self) -> Result<(), Error> {
        self.0.remove()
    }
}
