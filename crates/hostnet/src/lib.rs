//! Applies the network state of one host through netlink: VXLAN overlays, virtual service
//! addresses, firewalls and published ports. It runs no external programs and makes no decisions:
//! callers pass in the desired state.
//!
//! Functions take plain data and return a `Result`; they block while the kernel works. Every object
//! carries our mark: devices an alias, tables a comment, and neighbours, rules and routes a
//! protocol number. Changes are atomic where the kernel has transactions. `apply` compares the
//! kernel's state with the desired state and repairs what other programs changed.

mod conntrack;
mod default_route;
mod dns_redirect;
mod docker_user;
mod encryption;
mod error;
mod firewall;
mod hold;
mod host_firewall;
mod isolation;
mod lan;
mod listeners;
mod load_balancer;
mod mac;
mod meter;
mod mtu;
mod netlink;
mod netns;
mod nflog;
mod nft;
mod overlay;
mod protocol;
mod published;
mod purge;
mod quarantine;
mod reply_routes;
mod rtnetlink;
mod slots;
mod sockets;
mod vip;

pub use conntrack::{forget, forget_port, forget_stranded, forget_untranslated};
pub use default_route::replace_default_gateway;
pub use dns_redirect::{DnsRedirect, DnsSockets};
pub use docker_user::{DockerUserRule, has_docker_rules};
pub use encryption::{
    ENCRYPTION_DEVICE, ENCRYPTION_PORT, EncryptedPeer, Encrypter, Encryption, SharedPort,
};
pub use error::Error;
pub use firewall::{Action, ContainerFirewall, Direction, Firewall, FirewallRule, Hits};
pub use hold::{Hold, hold_connections};
pub use host_firewall::{ClosedFirewall, HostFirewall};
pub use isolation::{IsolatedNetwork, Isolation, Isolator};
pub use lan::{
    Conflicts, LanAddress, LanAddresses, LanChanges, LanDevice, OwnAddress, Redirected,
    Redirecting, Redirector, announce, announce_remote_neighbours, device, device_of,
    on_link_subnets, own_addresses, probe,
};
pub use listeners::{Listener, connections, listeners};
pub use mac::Mac;
pub use meter::Meter;
pub use mtu::link_mtu;
pub use netns::Namespace;
pub use nflog::{NflogPacket, NflogReader};
pub use nft::{Fence, Timer};
pub use overlay::{
    BypassRules, BypassedOverlay, Endpoint, LinkMonitor, Overlay, OverlayChanges, OverlayProbe,
    Overlays, VXLAN_PORT, VethPair, enable_hairpin, overlay_device_name, probe_overlays,
    veth_pairs,
};
pub use protocol::Protocol;
pub use published::{Published, Publisher, Publishing};
pub use purge::{Purged, purge, purgeable};
pub use quarantine::{ClosedNetwork, QuarantineRules};
pub use reply_routes::{Gateway, ReplyRoutes};
pub use sockets::Sockets;
pub use vip::{Vip, VipPort, Vips, resume_early_connections};
