//! Decisions about networks that span nodes. All of them are pure functions.
//!
//! | what | who decides | stored as |
//! | --- | --- | --- |
//! | VNI and subnets of a network ([`allocate_network`]) | its coordinator | object [`NETWORK`] |
//! | the addresses that a node assigns ([`claim_slice`]) | each node | object [`SLICE`] |
//! | addresses of services ([`vip::changes`]) | their coordinator | object [`VIP`] |
//! | addresses of containers ([`choose_addresses`]) | the container's node | its report |
//! | underlay address of a node ([`underlay`]) | that node | its report |
//!
//! The coordinator is the node that decides for a stack.
//!
//! Everything else is derived from these objects, the stacks and the reports, in a
//! [`NetworkSnapshot`]: forwarding entries ([`overlay`]), names ([`Catalog`]), the tasks behind
//! service addresses ([`balance`]), firewalls ([`firewall`]), and the explanation why one service
//! can or cannot reach another ([`trace()`]).
//!
//! Nodes choose without asking each other, so partitions may choose the same. Every search starts
//! at a hash, which makes this rare. When it happens, all nodes agree on which side has to change
//! ([`conflicts`], [`find_repairs`]).

mod allocate;
mod backend;
pub use backend::{TaskIndex, TaskPath};
pub mod balance;
pub mod change;
mod conflict;
pub mod firewall;
mod gateways;
pub mod interest;
mod layout;
mod local;
mod mtu;
mod names;
mod object;
pub mod overlay;
pub mod own_ports;
pub mod probe;
pub mod publish;
pub mod punch;
pub mod scope;
mod service_ports;
mod slice;
mod snapshot;
mod static_addresses;
pub mod trace;
pub mod underlay;
pub mod vip;

pub use allocate::{NetworkRequest, Refusal, Route, Settings, allocate_network};
pub use conflict::{Clash, Conflict, conflicts, may_conflict, renumber, route_overlaps};
pub use gateways::{DefaultGateways, default_gateways};
pub use layout::{Addresses, Layout};
pub use local::{
    BRIDGE_NAME_OPTION, BRIDGE_PREFIX, CleanupReport, bridge_name, engine_subnets, former_networks,
    localize, single_host_networks, vni_of_bridge,
};
pub use mtu::{link_mtu, mtu, tunnel_mtu};
pub use names::{Answer, Catalog, Data, DnsClient, ForwardedDomains, Kind, Record, ZONE};
pub use object::{
    Claims, NETWORK, Network, Networks, Pool, SLICE, Slice, Slices, VIP, slice_name, slice_of_name,
    vip_name, vip_of_name,
};
pub use service_ports::{ServicePort, service_ports};
pub use slice::{
    NoSlice, NodeAddresses, Repairs, choose_addresses, claim_slice, find_repairs, has_spare_slice,
    left_to_engine, node_addresses, slices_of, stale_slices,
};
pub use snapshot::{Local, NetworkSnapshot, Node, NodeContainer, assigned_nodes, mark_superseded};
pub use static_addresses::{Fault, Holder, StaticAddresses, stated_addresses, static_addresses};
pub use trace::trace;

pub use crate::model::attachment::{Attachment, Mac};
pub use crate::model::cidr::{IpNetExt, parse_cidr};
pub use crate::model::encrypt;
pub use crate::model::published_port::spans_nodes;
pub use crate::model::service_address::{Vip, VipKey, Vips, on_network};
