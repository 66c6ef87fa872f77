//! WireGuard (<https://www.wireguard.com/papers/wireguard.pdf>) in user space, for hosts whose
//! kernel lacks it. A tunnel is one network device with its peers. It is configured through a
//! socket that speaks the same protocol as other implementations.
//!
//! The boringtun library implements the WireGuard protocol. This crate moves the packets, which
//! dominates the CPU time. The kernel exchanges packets of up to 64 KiB with the tunnel and
//! attaches the offload metadata that a network card would get (`vnet`). The tunnel splits them
//! into segments for the wire (`segment`), joins received segments (`coalesce`), and sends and
//! receives many datagrams per system call (`udp`).

mod batch;
mod checksum;
mod coalesce;
mod device;
mod inbound;
mod key;
mod outbound;
mod segment;
mod serve;
mod table;
mod tap;
pub mod uapi;
mod udp;
mod vnet;
mod wait;

pub use checksum::udp_checksum;
pub use key::{InvalidKey, PrivateKey, PublicKey};
pub use serve::{Client, Settings, Tunnel};
