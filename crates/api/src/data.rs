//! Messages about snapshots, standby copies and backups of volumes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_core::data::{DataSet, describe_age};
use wharfie_core::model::condition::Code;
use wharfie_core::{NodeId, NodeName};

use crate::Fault;

/// Query of `GET /v1/data-sets`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct WhichDataSets {
    /// Also list those without standby copies and backups.
    pub all: bool,
    /// Also list those of stacks that are down, as their last version had them, and those of which only snapshots or backups are left.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub down: bool,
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
    pub node: NodeId,
    /// Number of standby copies that it should have.
    pub standby: usize,
    /// Whether it has that copy without a setting. A drain does not move such data.
    pub is_standby_default: bool,
    /// All volumes and paths in that default copy. It may have more than `members`.
    pub default_members: Vec<String>,
    /// Whether a standby takes over without a command.
    pub automatic_failover: bool,
    /// The complete copies, the latest first.
    pub copies: Vec<StandbyCopy>,
    /// The repository of its backups, if it has one.
    pub repository: Option<String>,
    /// Age of the last backup, in milliseconds.
    pub backup_age_ms: Option<i64>,
    /// Whether the repository is on the host of the data, so that it is lost with that.
    pub is_backup_on_same_host: bool,
    /// The last verification of a backup that has passed.
    pub verified: Option<Verified>,
    /// What is wrong.
    pub problems: Vec<DataProblem>,
}

/// A backup that was restored as a test.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Verified {
    /// Time since then, in milliseconds.
    pub age_ms: i64,
    /// How long it took, in milliseconds.
    pub took_ms: i64,
    /// Whether services were started on it.
    pub has_started: bool,
}

impl Verified {
    /// For example "restored and started 2 days ago, in 41 s".
    #[must_use]
    pub fn describe(&self) -> String {
        let done = if self.has_started {
            "restored and started"
        } else {
            "restored"
        };
        let seconds = (self.took_ms + 999) / 1000;
        format!("{done} {} ago, in {seconds} s", describe_age(self.age_ms))
    }
}

impl DataSetInfo {
    /// The volumes and paths that its standby copies are of.
    #[must_use]
    pub fn copied_members(&self) -> &[String] {
        if self.is_standby_default {
            &self.default_members
        } else {
            &self.members
        }
    }

    /// The set as it concerns one member. A default copy may leave that out.
    #[must_use]
    pub fn for_member(&self, member: &str) -> Self {
        let mut own = self.clone();
        if !DataSet::overlaps(self.copied_members(), member) {
            own.copies.clear();
        }
        own
    }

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
        let backup = self
            .describe_backup()
            .map(|text| format!("a backup ({text})"));
        copies.chain(backup).collect()
    }

    /// The age of its last backup, and the last verification.
    #[must_use]
    pub fn describe_backup(&self) -> Option<String> {
        let age = describe_age(self.backup_age_ms?);
        let place = if self.is_backup_on_same_host {
            ", on the same host"
        } else {
            ""
        };
        let has_failed = self
            .problems
            .iter()
            .any(|problem| problem.code == Some(Code::VerifyFailed));
        Some(match self.verified {
            _ if has_failed => format!("{age} old{place}; its verification has failed"),
            Some(verified) => format!("{age} old{place}; {}", verified.describe()),
            None => format!("{age} old{place}"),
        })
    }
}

/// A copy of a data set on another node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct StandbyCopy {
    /// Name of the node.
    pub node: NodeName,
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
    /// The code of its condition.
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
    pub node: NodeName,
    /// The instant that it shows, in milliseconds since 1970.
    pub taken: i64,
    /// Orders the snapshots or backups of a volume, whatever the clocks said. If it is 0, `taken` does.
    pub sequence: i64,
    /// Why it exists: `manual`, `scheduled`, `replaced`, `unreplicated`, `moved`, `standby`, `update` or `backup`.
    pub cause: String,
    /// Size of its files, if that is known.
    pub bytes: Option<u64>,
    /// The directory on the node that has its files, or the repository.
    pub path: String,
}

impl SnapshotInfo {
    /// Its place among the snapshots or backups of its volumes.
    #[must_use]
    pub fn order(&self) -> i64 {
        if self.sequence == 0 {
            self.taken
        } else {
            self.sequence
        }
    }

    /// Whether it is in a repository.
    #[must_use]
    pub fn is_backup(&self) -> bool {
        self.cause == "backup"
    }

    /// For example "backup 5f3a91c2".
    #[must_use]
    pub fn label(&self) -> String {
        let kind = if self.is_backup() {
            "backup"
        } else {
            "snapshot"
        };
        format!("{kind} {}", self.id)
    }
}

/// Names a data set.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct OfDataSet {
    /// One of its volumes or paths.
    pub volume: String,
    /// For a snapshot: whether it precedes an automatic update. Such snapshots do not push out those of users.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_for_update: bool,
}

impl OfDataSet {
    /// Names the set with a volume or path.
    #[must_use]
    pub fn new(volume: impl Into<String>) -> Self {
        Self {
            volume: volume.into(),
            is_for_update: false,
        }
    }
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

/// Names a part of a snapshot or backup, or another place for it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RestorePart {
    /// The volume or path whose copy it is.
    pub volume: String,
    /// Id of the snapshot or backup.
    pub id: String,
    /// Whether it is a backup.
    pub is_backup: bool,
    /// A file or directory, relative to the volume. By default all of it.
    pub path: Option<String>,
    /// Name of a new volume that gets the files. By default they replace those in the volume itself.
    pub to: Option<String>,
}

/// The repositories of a stack, and new credentials for them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SetUpBackups {
    /// restic's names of the repositories.
    pub repositories: Vec<String>,
    /// Their password. By default the stack's, or a new one.
    pub password: Option<String>,
    /// Lines of `NAME=value` for their storage. By default the stack's.
    pub environment: Option<String>,
    /// The stack's project. A repository on the file system of its data is refused.
    #[cfg_attr(test, schemars(with = "Option<crate::schema::Definition>"))]
    pub project: Option<wharfie_core::model::desired::Definition>,
}

/// What a restore needs besides the recovery key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BackupSheet {
    /// The password of the repositories.
    pub password: String,
    /// The variables for their storage.
    pub environment: BTreeMap<String, String>,
    /// Whether the cluster has a recovery key.
    pub has_recovery_key: bool,
    /// Why some nodes could make no backup.
    pub warnings: Vec<String>,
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
    /// Id of the backup to restore, with those of its stack that are nearest in time. By default the latest.
    #[serde(default)]
    pub backup: Option<String>,
    /// Whether this cluster goes on with the backups. Otherwise it leaves the repository as it is.
    #[serde(default)]
    pub takes_over: bool,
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

/// The variables that restic gets besides the repository, its password and [`RESTIC_FILE_VARIABLES`]. Others could make it run
/// programs.
#[rustfmt::skip]
pub const RESTIC_VARIABLES: [&str; 48] = [
    "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION", "AWS_REGION", "AWS_PROFILE",
    "RESTIC_AWS_ASSUME_ROLE_ARN", "RESTIC_AWS_ASSUME_ROLE_SESSION_NAME", "RESTIC_AWS_ASSUME_ROLE_EXTERNAL_ID", "RESTIC_AWS_ASSUME_ROLE_REGION",
    "AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY", "AZURE_ACCOUNT_SAS", "AZURE_ENDPOINT_SUFFIX", "AZURE_CLIENT_ID", "AZURE_CLIENT_SECRET",
    "AZURE_TENANT_ID", "B2_ACCOUNT_ID", "B2_ACCOUNT_KEY",
    "GOOGLE_PROJECT_ID", "GOOGLE_ACCESS_TOKEN", "RESTIC_REST_USERNAME", "RESTIC_REST_PASSWORD",
    "OS_AUTH_URL", "OS_REGION_NAME", "OS_USERNAME", "OS_USER_ID", "OS_PASSWORD", "OS_TENANT_ID", "OS_TENANT_NAME", "OS_USER_DOMAIN_NAME",
    "OS_USER_DOMAIN_ID", "OS_PROJECT_NAME", "OS_PROJECT_DOMAIN_NAME", "OS_PROJECT_DOMAIN_ID", "OS_APPLICATION_CREDENTIAL_ID",
    "OS_APPLICATION_CREDENTIAL_NAME", "OS_APPLICATION_CREDENTIAL_SECRET", "OS_STORAGE_URL", "OS_AUTH_TOKEN",
    "ST_AUTH", "ST_USER", "ST_KEY", "RESTIC_COMPRESSION", "RESTIC_PACK_SIZE", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY",
];

/// restic's variables that name a file of the node.
pub const RESTIC_FILE_VARIABLES: [&str; 5] = [
    "AWS_SHARED_CREDENTIALS_FILE",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "RESTIC_CACERT",
    "RESTIC_TLS_CLIENT_CERT",
    "SSL_CERT_FILE",
];
