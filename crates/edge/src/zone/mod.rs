//! The authoritative DNS server that each node runs for the zone that is delegated to the cluster,
//! and for its reverse zones.
//!
//! ```text
//! let (content, warnings) = entries.build_zone(params);      // all records of the zone
//! let version = serial::next(None, &content, changed, &peers);
//! let zone = Zone::new(content, version);                    // later: zone.with_content(…)
//! let (zones, receiver) = watch::channel(Arc::new(Zones::new(vec![zone])));
//! let server = Server::new(Settings::default(), receiver);
//! server.listen(&addresses).await;                           // call again when the list changes
//! ```
//!
//! The server answers from an immutable snapshot ([`Zones`]), which contains the records in wire
//! format. A change replaces the whole snapshot. One thread per UDP socket reads packets in batches
//! and answers them without locks. Only zone transfers and forwarded queries can wait, so they run
//! as separate tasks.

mod answer;
pub mod check;
mod client;
mod content;
mod entries;
mod file;
mod forward;
mod metrics;
mod name;
mod notify;
mod query;
mod rate_limit;
mod record;
mod reverse;
pub mod serial;
mod server;
mod table;
mod tcp;
mod text;
mod transfer;
mod tsig;
mod udp;
mod update;
mod zones;

pub use content::{Changes, Content, ZoneParams};
pub use entries::{Entries, Node, Port, Service};
pub use file::{FileMessage, Imported, export, import, read_record};
pub use metrics::Metrics;
pub use name::Name;
pub use rate_limit::RateLimit;
pub use record::{Data, Record, kind_name, kind_of};
pub use reverse::{AddressRange, ReverseZone, plan_reverse_zones, reverse_zones};
pub use serial::Version;
pub use server::{Server, Settings};
pub use text::show;
pub use tsig::Key;
pub use update::{Change, Update};
pub use zones::{Secondary, TransferRule, Zone, Zones};
