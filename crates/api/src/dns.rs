//! Messages about the DNS zone in the agent's API.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// `GET /v1/dns`: the zone as the answering node knows it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ZoneInfo {
    /// Fully qualified name of the zone, with the trailing dot.
    pub zone: String,
    /// Serial number.
    pub serial: u32,
    /// Whether this node serves the zone.
    pub answers: bool,
    /// All records except the SOA.
    pub records: Vec<RecordInfo>,
    /// Requested names and records that conflict with others. One line each.
    pub conflicts: Vec<String>,
}

/// One record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RecordInfo {
    /// Name, relative to the zone.
    pub name: String,
    /// Time to live in seconds.
    pub ttl: u32,
    /// Type.
    pub kind: String,
    /// Data.
    pub value: String,
    /// Description of the record's owner.
    pub of: String,
}

/// `POST /v1/dns/add`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AddRecord {
    /// Name in the zone.
    pub name: String,
    /// Type.
    pub kind: String,
    /// Data, in the syntax of a zone file.
    pub values: Vec<String>,
    /// Time to live in seconds.
    pub ttl: Option<u32>,
    /// Whether to replace the name's existing records of that type.
    pub replace: bool,
    /// Report the changes without making them.
    pub dry_run: bool,
}

/// `POST /v1/dns/remove`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RemoveRecord {
    /// Name in the zone.
    pub name: String,
    /// Remove only records of this type.
    pub kind: Option<String>,
    /// Remove only records with this data.
    pub value: Option<String>,
    /// Report the changes without making them.
    pub dry_run: bool,
}

/// `POST /v1/dns/import`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ImportRecords {
    /// Name of the zone file, for messages.
    pub file: String,
    /// Content of the zone file.
    pub text: String,
    /// Whether to remove added records that the file does not have.
    pub replace: bool,
    /// Report the changes without making them.
    pub dry_run: bool,
}

/// The answer to [`AddRecord`], [`RemoveRecord`] and [`ImportRecords`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Edited {
    /// Errors in the zone file. If there are any, no record was changed.
    pub faults: Vec<String>,
    /// Added records, one line each.
    pub added: Vec<String>,
    /// Removed records, one line each.
    pub removed: Vec<String>,
    /// Further notes for the user.
    pub notes: Vec<String>,
}

/// `POST /v1/dns/check`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CheckZone {
    /// Resolvers that clients use. The host's resolvers if empty.
    pub resolvers: Vec<SocketAddr>,
    /// Name servers of the parent zone. Looked up if empty.
    pub parents: Vec<SocketAddr>,
    /// Maximum number of names to query.
    pub names: usize,
}

/// The answer to [`CheckZone`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Checked {
    /// Results of the checks.
    pub findings: Vec<Finding>,
    /// Records that the administrators of the parent zone have to add, as zone file lines.
    pub delegation: String,
}

/// The result of one check.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Finding {
    /// `ok`, `warning` or `fault`.
    pub level: String,
    /// Description.
    pub what: String,
}
