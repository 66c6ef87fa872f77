//! Immutable snapshots: one version of a zone, and all zones of a server with their access rules. A
//! change replaces the whole snapshot.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;

use super::content::{Changes, Content};
use super::name::{self, Name};
use super::record::Record;
use super::serial::{self, Version};
use super::table::NameTable;
use super::tsig::Key;

/// Number of old versions for which differences are kept.
const MAX_OLD_VERSIONS: usize = 64;

/// The difference between two successive versions.
#[derive(Debug)]
pub(crate) struct ZoneChange {
    /// The SOA records of the old and the new version.
    pub(crate) from: Record,
    pub(crate) to: Record,
    from_serial: u32,
    pub(crate) changes: Changes,
}

/// One version of a zone. It is immutable and cheap to share.
#[derive(Debug)]
pub struct Zone {
    content: Content,
    version: Version,
    pub(crate) table: NameTable,
    history: VecDeque<Arc<ZoneChange>>,
}

impl Zone {
    /// Creates the first version of a zone.
    #[must_use]
    pub fn new(content: Content, version: Version) -> Arc<Self> {
        Arc::new(Self {
            table: NameTable::new(&content, version.serial),
            content,
            version,
            history: VecDeque::new(),
        })
    }

    /// Creates the next version of the zone, or returns the current one if nothing changed.
    /// `changed` and `peers` are those of [`serial::next`].
    #[must_use]
    pub fn with_content(
        self: &Arc<Self>,
        content: Content,
        changed: u64,
        peers: &[Version],
    ) -> Arc<Self> {
        let version = serial::next(Some(self.version), &content, changed, peers);
        if version == self.version {
            return Arc::clone(self);
        }
        let mut history = self.history.clone();
        history.push_back(Arc::new(ZoneChange {
            from: self.soa(),
            to: content.params().soa_record(version.serial),
            from_serial: self.version.serial,
            changes: Changes::between(&self.content, &content),
        }));
        // A difference larger than the zone is useless: a full transfer is smaller.
        let mut size: usize = history.iter().map(|s| s.changes.len() + 2).sum();
        while history.len() > MAX_OLD_VERSIONS || size > content.records().len() + 2 {
            match history.pop_front() {
                Some(step) => size -= step.changes.len() + 2,
                None => break,
            }
        }
        Arc::new(Self {
            table: NameTable::new(&content, version.serial),
            content,
            version,
            history,
        })
    }

    /// The name of the zone.
    #[must_use]
    pub fn origin(&self) -> &Name {
        &self.content.params().origin
    }

    /// The content of the zone.
    #[must_use]
    pub fn content(&self) -> &Content {
        &self.content
    }

    /// The serial, with the digest of the content. Other nodes need both.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Number of names, including those that only have names below them.
    #[must_use]
    pub fn names(&self) -> usize {
        self.table.len()
    }

    /// The SOA record.
    #[must_use]
    pub fn soa(&self) -> Record {
        self.content.params().soa_record(self.version.serial)
    }

    /// The differences from an old version to this one. `None` if they are not available.
    pub(crate) fn changes_since(&self, serial: u32) -> Option<Vec<Arc<ZoneChange>>> {
        let first = self.history.iter().position(|s| s.from_serial == serial)?;
        Some(self.history.range(first..).cloned().collect())
    }
}

/// A rule that allows zone transfers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferRule {
    /// Addresses of the clients.
    pub from: IpNet,
    /// The TSIG key that the request must be signed with. `None` if no signature is required.
    pub key: Option<Name>,
}

/// A secondary server, which is notified of changes (RFC 1996).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Secondary {
    /// Address.
    pub at: SocketAddr,
    /// The TSIG key that signs the notification.
    pub key: Option<Name>,
}

/// Everything that a server answers from. A change creates a new value.
#[derive(Debug, Clone, Default)]
pub struct Zones {
    /// Each zone has a different name. There are only a few.
    zones: Vec<Arc<Zone>>,
    /// TSIG keys.
    pub keys: Vec<Arc<Key>>,
    /// Rules for zone transfers. Without a matching rule, a transfer is refused.
    pub allowed: Vec<TransferRule>,
    /// Secondaries that are notified of changes.
    pub secondaries: Vec<Secondary>,
    /// Clients whose queries can be forwarded to upstream resolvers. All other clients only get
    /// answers from the zones.
    pub forward_for: Vec<IpNet>,
}

impl Zones {
    /// Creates a set of zones without any access rules.
    #[must_use]
    pub fn new(zones: Vec<Arc<Zone>>) -> Self {
        let mut zones = zones;
        // Check the most specific zone first.
        zones.sort_by_key(|z| std::cmp::Reverse(z.origin().labels().count()));
        Self {
            zones,
            ..Self::default()
        }
    }

    /// The zones.
    #[must_use]
    pub fn zones(&self) -> &[Arc<Zone>] {
        &self.zones
    }

    /// The most specific zone that contains a name.
    pub(crate) fn zone_of(&self, name: &[u8]) -> Option<&Arc<Zone>> {
        self.zones
            .iter()
            .find(|z| name::is_in(name, z.origin().wire()))
    }

    pub(crate) fn key(&self, name: &[u8]) -> Option<&Arc<Key>> {
        self.keys.iter().find(|k| k.name().wire() == name)
    }

    /// Whether a client can transfer zones. `key` is the key that signed the request, if any.
    pub(crate) fn may_transfer(&self, from: IpAddr, key: Option<&Name>) -> bool {
        let from = from.to_canonical();
        let fits =
            |a: &TransferRule| a.from.contains(&from) && (a.key.is_none() || a.key.as_ref() == key);
        self.allowed.iter().any(fits)
    }

    pub(crate) fn forwards_for(&self, from: IpAddr) -> bool {
        let from = from.to_canonical();
        self.forward_for.iter().any(|n| n.contains(&from))
    }
}
