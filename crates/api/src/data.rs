//! Messages about snapshots, standby copies and backups of volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_core::condition::Code;
use wharfie_core::data::describe_age;

use crate::Fault;

/// Query of `GET /v1/data-sets`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WhichDataSets {
    /// Also list those without standby copies and backups.
    pub all: bool,
}

/// Volumes and paths of a stack that are copied together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DataSetInfo {
    /// Name of the stack.
    pub stack: String,
    /// Names of the volumes, then paths of the host.
    pub members: Vec<String>,
    /// The services and jobs that run where the data is.
    pub services: Vec<String>,
    /// Id of the node that has the data. Empty if that is not known, or if there is only one.
    pub node: String,
    /// Number of standby copies that it should have.
    pub standby: usize,
    /// Whether a standby takes over without a command.
    pub automatic_failover: bool,
    /// The complete copies, the latest first.
    pub copies: Vec<StandbyCopy>,
    /// The repository of its backups, if it has one.
    pub repository: Option<String>,
    /// Age of the last backup, in milliseconds.
    pub backup_age_ms: Option<i64>,
    /// What is wrong.
    pub problems: Vec<DataProblem>,
}

impl DataSetInfo {
    /// The member by which messages name the set.
    #[must_use]
    pub fn name(&self) -> &str {
        self.members.first().map_or("", String::as_str)
    }

    /// Its standby copies and its last backup, each with its age.
    #[must_use]
    pub fn describe_copies(&self) -> Vec<String> {
        let copies = self.copies.iter().map(|copy| {
            format!(
                "a copy on {} ({} old)",
                copy.node,
                describe_age(copy.age_ms)
            )
        });
        copies
            .chain(
                self.backup_age_ms
                    .map(|age| format!("a backup ({} old)", describe_age(age))),
            )
            .collect()
    }
}

/// A copy of a data set on another node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StandbyCopy {
    /// Name of the node.
    pub node: String,
    /// Whether the node answers.
    pub reachable: bool,
    /// Time since the instant that the copy shows, in milliseconds.
    pub age_ms: i64,
}

/// A problem of a data set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct DataProblem {
    /// Description in one line.
    pub text: String,
    /// The next step.
    pub fix: String,
    /// The code of its condition. Unset from older versions.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub code: Option<Code>,
}

/// A snapshot on a node, or a backup in a repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SnapshotInfo {
    /// Its id.
    pub id: String,
    /// Name of the stack.
    pub stack: String,
    /// Names of the volumes, then paths of the host.
    pub members: Vec<String>,
    /// Name of the node. Empty for a backup.
    pub node: String,
    /// The instant that it shows, in milliseconds since 1970.
    pub taken: i64,
    /// Why it exists: `manual`, `replaced`, `unreplicated`, `moved`, `standby`, `update` or `backup`.
    pub cause: String,
    /// Size of its files, if that is known.
    pub bytes: Option<u64>,
    /// The directory on the node that has its files, or the repository.
    pub path: String,
}

/// Names a data set.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OfDataSet {
    /// One of its volumes or paths.
    pub volume: String,
    /// For a snapshot: whether it precedes an automatic update. Such snapshots do not push out those of users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_update: bool,
}

/// Names a snapshot or a backup of a data set.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OfSnapshot {
    /// One of its volumes or paths.
    pub volume: String,
    /// The id.
    pub id: String,
}

/// `POST /v1/restore/repository`: brings stacks back from a repository, with their data.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RestoreRepository {
    /// restic's name of the repository.
    pub repository: String,
    /// Its password.
    pub password: String,
    /// Credentials of its storage, as restic's environment variables.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// The recovery key.
    pub key: String,
    /// The stack to restore; by default all.
    #[serde(default)]
    pub stack: Option<String>,
}

/// A line of the answer to a request about data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum DataProgress {
    /// The current step.
    At {
        /// Description in one line.
        text: String,
    },
    /// Something that the user should know.
    Note {
        /// Description.
        text: String,
    },
    /// The request has succeeded.
    Done {
        /// The snapshots or backups that it has made or found.
        snapshots: Vec<SnapshotInfo>,
    },
    /// The request has failed.
    Failed {
        /// The reason.
        fault: Fault,
    },
}

/// The variables that restic gets besides the repository and its password. Others could make it run programs, or read the
/// host's files.
#[rustfmt::skip]
pub const RESTIC_VARIABLES: [&str; 30] = [
    "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION",
    "AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS", "B2_ACCOUNT_ID", "B2_ACCOUNT_KEY",
    "GOOGLE_PROJECT_ID", "GOOGLE_ACCESS_TOKEN", "RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD",
    "OS_AUTH_URL", "OS_REGION_NAME", "OS_USERNAME", "OS_PASSWORD", "OS_TENANT_ID", "OS_TENANT_NAME", "OS_USER_DOMAIN_NAME",
    "OS_PROJECT_NAME", "OS_PROJECT_DOMAIN_NAME", "OS_APPLICATION_CREDENTIAL_ID", "OS_APPLICATION_CREDENTIAL_SECRET",
    "ST_AUTH", "ST_USER", "ST_KEY", "RESTIC_COMPRESSION", "HTTPS_PROXY", "NO_PROXY",
];
