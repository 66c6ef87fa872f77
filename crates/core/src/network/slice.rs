//! Slices: which node assigns which addresses of a network, and which address a container gets.
//!
//! A node claims a slice by writing an object. If two nodes claim the same one while they are
//! partitioned, the last writer keeps it. The other node then gives its containers new addresses
//! ([`find_repairs`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::layout::{Addresses, Layout};
use super::{Claims, Network};
use crate::support::hash;
use crate::{NodeId, NodeName};

/// All slices of a network are claimed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "network {network}: all {slices} parts of {subnets} are taken by nodes ({users}); give it a larger subnet"
)]
pub struct NoSlice {
    /// The network.
    pub network: String,
    /// Number of slices.
    pub slices: u32,
    /// Its subnets.
    pub subnets: String,
    /// The nodes, and the number of slices of each.
    pub users: String,
}

/// Returns the index of a slice that a node can claim. All nodes claim one of a routed network at the same time, so their
/// searches start at even distances. `fixed` are the static addresses of tasks. `members` has the nodes' names by id.
///
/// # Errors
/// All slices are taken.
pub fn claim_slice(
    name: &str,
    network: &Network,
    claims: &Claims,
    fixed: &BTreeSet<IpAddr>,
    me: &NodeId,
    members: &BTreeMap<NodeId, NodeName>,
) -> Result<u32, NoSlice> {
    let layout = Layout::of(network);
    let slices = layout.slices();
    let count = u64::from(slices.max(1));
    let position = members.keys().take_while(|id| *id < me).count() as u64;
    let start = (hash::text(name) % count + position * count / members.len().max(1) as u64) % count;
    let start = u32::try_from(start).unwrap_or(0);
    // A slice is useless if all its addresses are reserved or fixed.
    let useful = |index: u32| layout.own_number(index, fixed).is_some();
    let free = |index: &u32| !claims.contains_key(index) && useful(*index);
    let found = (start..slices).chain(0..start).find(free);
    found.ok_or_else(|| {
        let mut users: BTreeMap<&str, u32> = BTreeMap::new();
        for slice in claims.values() {
            *users
                .entry(
                    members
                        .get(&slice.node)
                        .map_or(&slice.node, NodeName::as_str),
                )
                .or_default() += 1;
        }
        let users = users.into_iter();
        let users: Vec<_> = users.map(|(n, c)| format!("{n}: {c}")).collect();
        let subnets: Vec<_> = network.pools().map(|p| p.subnet.to_string()).collect();
        NoSlice {
            network: name.to_owned(),
            slices,
            subnets: subnets.join(" and "),
            users: users.join(", "),
        }
    })
}

/// Whether another slice can be claimed, and one would still be left for each of the `members` that has none.
#[must_use]
pub fn has_spare_slice(network: &Network, claims: &Claims, members: usize) -> bool {
    let holders = BTreeSet::from_iter(claims.values().map(|slice| &slice.node));
    claims.len() + members.saturating_sub(holders.len()) < Layout::of(network).slices() as usize
}

/// Returns the slices of a node, oldest first.
#[must_use]
pub fn slices_of(claims: &Claims, node: &NodeId) -> Vec<u32> {
    let own = claims.iter().filter(|(_, s)| s.node == node);
    let mut own: Vec<(i64, u32)> = own.map(|(index, s)| (s.since, *index)).collect();
    own.sort_unstable();
    own.into_iter().map(|(_, index)| index).collect()
}

/// A node's own addresses on a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The gateway of its containers: from the compose file, or else the own addresses of the node.
    pub gateway: Addresses,
    /// Addresses that only this node uses. Packets from the host to the network come from them.
    /// They are set on the bridge, in addition to the gateway if they differ.
    pub own: Addresses,
}

/// Returns the own addresses of a node on a network, or `None` if it has no slice. `fixed` are the
/// static addresses of tasks.
#[must_use]
pub fn node_addresses(
    network: &Network,
    claims: &Claims,
    node: &NodeId,
    fixed: &BTreeSet<IpAddr>,
) -> Option<NodeAddresses> {
    let layout = Layout::of(network);
    let first = *slices_of(claims, node).first()?;
    let own = layout.addresses(layout.own_number(first, fixed)?);
    let given = layout.gateway();
    Some(NodeAddresses {
        gateway: Addresses {
            v4: given.v4.or(own.v4),
            v6: given.v6.or(own.v6),
        },
        own,
    })
}

/// Chooses addresses for a container from the slices of a node. Returns `None` if all are in use:
/// then the node claims another slice. `fixed` are the static addresses of tasks. `used` are all
/// other addresses on the network that are observed or were just assigned. `last` is the address
/// that was assigned last. The search continues after it, so that a released address is not reused
/// at once.
#[must_use]
pub fn choose_addresses(
    network: &Network,
    claims: &Claims,
    node: &NodeId,
    fixed: &BTreeSet<IpAddr>,
    used: &BTreeSet<IpAddr>,
    last: Option<IpAddr>,
) -> Option<Addresses> {
    let layout = Layout::of(network);
    let all = used.union(fixed);
    let used: BTreeSet<u32> = all.filter_map(|a| layout.number(*a)).collect();
    let mut slices = slices_of(claims, node);
    let own = layout.own_number(*slices.first()?, fixed);
    slices.sort_unstable();
    let last = last.and_then(|a| layout.number(a));
    let numbers = slices.iter().flat_map(|s| layout.numbers(*s));
    let mut free = numbers.filter(|n| Some(*n) != own && !used.contains(n));
    let first = free.next()?;
    let behind = |last: u32| std::iter::once(first).chain(free).find(|n| *n > last);
    let number = last.and_then(behind).unwrap_or(first);
    Some(layout.addresses(number))
}

/// Returns the addresses that tasks get last: the lowest quarter of a node's oldest slice. The
/// Engine gives its lowest free address to containers of `run` and `docker run`. It counts the
/// address of a stopped task as free, and that task could not start again.
#[must_use]
pub fn left_to_engine(network: &Network, claims: &Claims, node: &NodeId) -> BTreeSet<IpAddr> {
    let layout = Layout::of(network);
    let oldest = slices_of(claims, node).into_iter().take(1);
    let lowest = oldest
        .flat_map(|s| layout.numbers(s))
        .take(layout.slice_size() as usize / 4);
    lowest
        .filter_map(|n| layout.addresses(n).all().next())
        .collect()
}

/// What a node has to repair on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Repairs {
    /// Unclaimed slices from which this node has assigned addresses. It claims them again.
    pub claim: BTreeSet<u32>,
    /// Addresses of containers on this node that are now in the slice of another node, or outside
    /// the network. These containers get new ones.
    pub moves: BTreeSet<IpAddr>,
}

/// Finds what a node has to repair on a network. `here` are the addresses of its own containers,
/// without gateways and without tasks that have their static address. `fixed` are the static
/// addresses of tasks.
#[must_use]
pub fn find_repairs(
    network: &Network,
    claims: &Claims,
    node: &NodeId,
    here: &BTreeSet<IpAddr>,
    fixed: &BTreeSet<IpAddr>,
) -> Repairs {
    let layout = Layout::of(network);
    let own = node_addresses(network, claims, node, fixed).map(|o| o.own);
    let own = own.and_then(|a| layout.number(a.all().next()?));
    let mut repairs = Repairs::default();
    for address in here {
        if fixed.contains(address) {
            repairs.moves.insert(*address);
            continue;
        }
        let Some(number) = layout.number(*address) else {
            repairs.moves.insert(*address);
            continue;
        };
        match layout.slice(number) {
            Some(slice) => match claims.get(&slice) {
                // The node's own address may have moved onto this one, after the node lost its
                // oldest slice.
                Some(s) if s.node == node && Some(number) == own => {
                    repairs.moves.insert(*address);
                }
                Some(s) if s.node == node => {}
                Some(_) => {
                    repairs.moves.insert(*address);
                }
                None => {
                    repairs.claim.insert(slice);
                }
            },
            // The address is in the range for services.
            None => {
                repairs.moves.insert(*address);
            }
        }
    }
    repairs
}

/// Returns the slices that can be deleted: those of removed nodes, and those out of range because
/// the network has a new subnet.
#[must_use]
pub fn stale_slices(network: &Network, claims: &Claims, members: &BTreeSet<&str>) -> BTreeSet<u32> {
    let slices = Layout::of(network).slices();
    let gone = |(index, slice): &(&u32, &super::Slice)| {
        **index >= slices || !members.contains(slice.node.as_str())
    };
    claims
        .iter()
        .filter(gone)
        .map(|(index, _)| *index)
        .collect()
}
