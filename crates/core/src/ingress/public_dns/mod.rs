//! Keeps the address records of public host names at the nodes that answer.
//!
//! One node, the *publisher*, writes them at a DNS provider. It changes only names that have no addresses yet, or that have the
//! cluster's *mark*: a TXT record at [`mark_name`]. Each write replaces all addresses of a name at once, so the publishers of
//! two partitions cannot empty it together.

mod hosts;
mod publisher;

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use wharfie_compose::Invalid;

pub use hosts::{
    ADDRESS_LABEL, AddressSource, Answer, FoundAddresses, PublicHost, Targets, address_in,
    is_public, leaving_addresses, public_hosts,
};
pub use publisher::{DnsProblem, Failure, Goal, Publisher, Work};

use super::Route;
use super::certificates::{DnsProvider, is_name, is_private};

/// The addresses of a name or of a node.
pub type Addresses = BTreeSet<IpAddr>;

/// The TTL of records by default, in seconds. Cloudflare allows no shorter one on its common plans.
pub const DEFAULT_TTL_SECS: u32 = 60;
/// A drain waits for the TTL, and visitors of a dead node do.
const MAX_TTL_SECS: u32 = 3_600;
/// The name of the stored mark.
pub const MARK: &str = "mark";
const MARK_PREFIX: &str = "wharfie=";
/// The mark of a name that its user manages.
const MARK_OFF: &str = "wharfie=off";

/// Where and how the records are written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Publishing {
    /// The provider.
    pub provider: DnsProvider,
    /// The TTL of the records, in seconds.
    pub ttl: u32,
}

impl Publishing {
    /// Checks that the provider can write such records.
    ///
    /// # Errors
    /// It cannot.
    pub fn check(&self) -> Result<(), Invalid> {
        let provider = &self.provider;
        let shortest = match provider {
            DnsProvider::Zone | DnsProvider::Lego(_) => {
                return Err(Invalid(format!(
                    "{provider} only proves names: publish them with cloudflare, rfc2136:SERVER or command:PROGRAM"
                )));
            }
            DnsProvider::Cloudflare(_) => DEFAULT_TTL_SECS,
            DnsProvider::Rfc2136(_) | DnsProvider::Command(_) => 1,
        };
        if (shortest..=MAX_TTL_SECS).contains(&self.ttl) {
            return Ok(());
        }
        Err(Invalid(format!(
            "`--dns-ttl` must be between {shortest}s and 1h for {provider}"
        )))
    }
}

/// The public host names of routes.
#[must_use]
pub fn names(routes: &[Route]) -> BTreeSet<String> {
    let hosts = routes.iter().filter_map(|route| route.rule.hosts());
    let public = hosts.flatten().filter(|h| is_name(h) && !is_private(h));
    public.map(str::to_ascii_lowercase).collect()
}

/// The text of a mark with a random id.
#[must_use]
pub fn new_mark(id: u64) -> String {
    format!("{MARK_PREFIX}{id:016x}")
}

/// The name of the TXT record that says who manages the addresses of a name.
#[must_use]
pub fn mark_name(name: &str) -> String {
    match name.strip_prefix("*.") {
        Some(parent) => format!("_wharfie-wildcard.{parent}"),
        None => format!("_wharfie.{name}"),
    }
}

/// The records of a name at its provider.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FoundRecords {
    /// The texts at its [`mark_name`].
    pub marks: BTreeSet<String>,
    /// Its A and AAAA records.
    pub addresses: Addresses,
    /// Whether it has a CNAME record.
    pub is_alias: bool,
    /// Whether these may be the records of a wildcard above it. The provider then refuses an [`Edit::Claim`] if they are not.
    pub may_be_inherited: bool,
}

/// A change of a name's records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Edit {
    /// Adds the mark and the first addresses.
    Claim(Addresses),
    /// Replaces the addresses. There is at least one.
    Replace(Addresses),
    /// Removes the addresses and the mark.
    Remove,
}

impl Edit {
    /// The addresses that it takes from a name that stays.
    #[must_use]
    pub fn withdrawn_from(&self, found: &FoundRecords) -> Addresses {
        match self {
            Self::Replace(addresses) => &found.addresses - addresses,
            Self::Claim(_) | Self::Remove => Addresses::new(),
        }
    }
}

impl std::fmt::Display for Edit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Claim(addresses) | Self::Replace(addresses) => f.write_str(&list(addresses)),
            Self::Remove => f.write_str("removed"),
        }
    }
}

impl FoundRecords {
    fn marks(&self) -> impl Iterator<Item = &String> {
        self.marks.iter().filter(|m| m.starts_with(MARK_PREFIX))
    }

    /// Whether the cluster with this mark manages the name, and no other does.
    fn is_own(&self, mark: &str) -> bool {
        !self.is_alias && self.marks().eq([mark])
    }

    fn may_be_free(&self) -> bool {
        let is_empty = !self.is_alias && self.addresses.is_empty();
        self.marks().next().is_none() && (is_empty || self.may_be_inherited)
    }

    /// The state of the name if the cluster must leave it alone.
    #[must_use]
    pub fn state_of_other(&self) -> NameState {
        if self.is_alias {
            NameState::Alias
        } else if self.marks.contains(MARK_OFF) {
            NameState::Off
        } else {
            NameState::Foreign
        }
    }
}

/// The state of a name's publication.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NameState {
    /// The provider has not been asked yet.
    #[default]
    Pending,
    /// It has these addresses.
    Published(Addresses),
    /// The provider has no zone for it.
    NoZone,
    /// It has a CNAME record.
    Alias,
    /// Its mark says that its user manages it.
    Off,
    /// It has addresses without a mark, or the mark of another cluster.
    Foreign,
}

/// A name as the publisher has last seen it. It is stored, so that another node can remove its records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PublicName {
    /// The settings of that time.
    pub publishing: Publishing,
    /// Its state.
    pub state: NameState,
}

impl PublicName {
    /// The addresses that it has got at a provider.
    #[must_use]
    pub fn addresses_at(&self, provider: &DnsProvider) -> Option<&Addresses> {
        match &self.state {
            NameState::Published(all) if self.publishing.provider == *provider => Some(all),
            _ => None,
        }
    }

    /// Its state in one line.
    #[must_use]
    pub fn describe(&self, name: &str) -> String {
        let provider = &self.publishing.provider;
        let why = match &self.state {
            NameState::Published(all) => {
                return format!("{name} is published with {}", list(all));
            }
            NameState::Pending => return format!("{name} is not published yet"),
            NameState::NoZone => format!("{provider} has no zone for it"),
            NameState::Alias => "it has a CNAME record".to_owned(),
            NameState::Off => format!("{} says {MARK_OFF}", mark_name(name)),
            NameState::Foreign => "its records are not this cluster's".to_owned(),
        };
        format!("{name} is not published: {why}")
    }
}

/// Addresses for people.
#[must_use]
pub fn list(addresses: &Addresses) -> String {
    Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(", ")
}
