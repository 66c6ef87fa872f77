//! Conditions: what is wrong in a cluster. `status`, the dashboard, notifications and one metric read the same list.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use wharfie_compose::{Invalid, without_passwords};

use super::node::NodeName;

/// Something that is wrong, or that has happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Condition {
    /// The object that it is about, such as `node/h1` or `task/shop/web/2`.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub subject: Subject,
    /// Its kind, such as `node-down`. Codes are stable, unlike texts.
    #[cfg_attr(feature = "schemas", schemars(with = "String"))]
    pub code: Code,
    /// How urgent it is.
    pub severity: Severity,
    /// When it began or was first noticed, in milliseconds since 1970. 0 if that is not known.
    pub since: Millis,
    /// Description in one line.
    pub text: String,
    /// The next step, with its command. Empty if there is nothing to do.
    pub fix: String,
}

impl Condition {
    /// A condition whose beginning is not known.
    pub fn new(
        subject: Subject,
        code: Code,
        text: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            subject,
            code,
            severity: code.severity(),
            since: 0,
            text: without_passwords(&text.into()).into_owned(),
            fix: fix.into(),
        }
    }

    /// The same with its beginning.
    #[must_use]
    pub fn since(self, since: Millis) -> Self {
        Self { since, ..self }
    }

    /// Identifies it while its text changes. Each event has a key of its own.
    #[must_use]
    pub fn key(&self) -> String {
        let code = self.code;
        let subject = &self.subject;
        match code.lifetime() {
            Lifetime::WhileTrue => format!("{code}/{subject}"),
            Lifetime::UntilAcknowledged | Lifetime::Moment => {
                format!("{code}/{subject}/{}", self.since)
            }
        }
    }
}

/// The end of the fix of an event that stays until it is acknowledged.
#[must_use]
pub fn how_to_acknowledge(subject: &Subject) -> String {
    let argument = subject.stack().unwrap_or("--all");
    format!("`wharfie ack {argument}` ends this alarm")
}

/// How urgent a condition is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Nothing is wrong.
    Info,
    /// Services work, but somebody should act.
    Warning,
    /// A service or a node does not work, or data is at risk.
    Critical,
}

impl Severity {
    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl FromStr for Severity {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let mut all = [Self::Info, Self::Warning, Self::Critical].into_iter();
        let found = all.find(|severity| severity.name() == text);
        found.ok_or_else(|| Invalid("the severities are info, warning and critical".to_owned()))
    }
}

/// When a condition ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// With its cause.
    WhileTrue,
    /// It is an event that has cost something, and stays until a user has seen it.
    UntilAcknowledged,
    /// At once. It only appears in notifications.
    Moment,
}

macro_rules! codes {
    ($(#[doc = $doc:literal] $variant:ident = $name:literal, $severity:ident, $lifetime:ident;)*) => {
        /// The kind of a condition. Causes stand before their effects.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String", into = "&'static str")]
        pub enum Code {
            $(#[doc = $doc] $variant,)*
            /// A code of a newer version.
            Unknown,
        }

        impl Code {
            /// All codes but [`Self::Unknown`].
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            fn properties(self) -> (&'static str, Severity, Lifetime) {
                match self {
                    $(Self::$variant => ($name, Severity::$severity, Lifetime::$lifetime),)*
                    Self::Unknown => ("unknown", Severity::Warning, Lifetime::WhileTrue),
                }
            }
        }
    };
}

codes! {
    /// A node does not answer.
    NodeDown = "node-down", Critical, WhileTrue;
    /// A node cannot use its Engine.
    EngineDown = "engine-down", Critical, WhileTrue;
    /// A node cannot save the desired state.
    StoreUnwritable = "store-unwritable", Critical, WhileTrue;
    /// A disk is about to run out of space or inodes.
    DiskNearlyFull = "disk-nearly-full", Warning, WhileTrue;
    /// The clocks of two nodes differ.
    ClockSkew = "clock-skew", Warning, WhileTrue;
    /// A node cannot set up a network, an address, its DNS server or its proxy.
    NetworkFault = "network-fault", Warning, WhileTrue;
    /// Containers on two nodes cannot reach each other.
    PathBroken = "path-broken", Critical, WhileTrue;
    /// A stack file, dom0 or the boot hook fails.
    BootFailed = "boot-failed", Warning, WhileTrue;
    /// A concurrent edit has overwritten another one.
    EditOverwritten = "edit-overwritten", Warning, UntilAcknowledged;
    /// A standby copy has taken over, without the last writes.
    Failover = "failover", Critical, UntilAcknowledged;
    /// A node cannot repair a stack.
    StackBlocked = "stack-blocked", Critical, WhileTrue;
    /// A task has no node to run on.
    TaskUnplaced = "task-unplaced", Critical, WhileTrue;
    /// A task waits for a dependency, or for something of its host.
    TaskWaiting = "task-waiting", Warning, WhileTrue;
    /// A task crashes, is unhealthy, cannot start or has failed.
    TaskFailing = "task-failing", Critical, WhileTrue;
    /// A service has a loopback port, and does not run on the host that uses it.
    ServiceAway = "service-away", Warning, WhileTrue;
    /// A rollout has paused after a failure.
    RolloutPaused = "rollout-paused", Warning, WhileTrue;
    /// A release has started its `before-rollout`, and was interrupted before its rollouts.
    ReleaseUnfinished = "release-unfinished", Warning, WhileTrue;
    /// A rollout was rolled back after a failure.
    RolledBack = "rolled-back", Warning, UntilAcknowledged;
    /// A task has got a changed secret or config, but not the signal or the command that makes it read that.
    ReloadFailed = "reload-failed", Warning, UntilAcknowledged;
    /// The last run of a job has failed.
    JobFailed = "job-failed", Warning, WhileTrue;
    /// The last run of a job was missed.
    JobMissed = "job-missed", Warning, WhileTrue;
    /// A job should have started a run.
    JobOverdue = "job-overdue", Warning, WhileTrue;
    /// A volume has too few recent standby copies.
    StandbyStale = "standby-stale", Warning, WhileTrue;
    /// A volume waits for its first copy, or cannot fail over as its settings ask.
    StandbyIncomplete = "standby-incomplete", Warning, WhileTrue;
    /// A volume is empty, another directory or older than its standby copy, and replaces no copy.
    VolumeReplaced = "volume-replaced", Critical, WhileTrue;
    /// A service with copies writes to an anonymous volume of its image.
    VolumeUncovered = "volume-uncovered", Warning, WhileTrue;
    /// A volume is about to be migrated to btrfs, which restarts its services.
    BtrfsPending = "btrfs-pending", Warning, WhileTrue;
    /// A volume does not get the btrfs file system that it asks for.
    BtrfsFailed = "btrfs-failed", Warning, WhileTrue;
    /// The copies of a volume freeze its containers for so long that they will soon fail.
    FreezeLong = "freeze-long", Warning, WhileTrue;
    /// A scheduled snapshot has failed.
    SnapshotFailed = "snapshot-failed", Warning, WhileTrue;
    /// Another cluster writes the backups of a stack, so this one makes none.
    BackupForeign = "backup-foreign", Critical, WhileTrue;
    /// A backup or the check of its repository has failed or is overdue.
    BackupFailed = "backup-failed", Critical, WhileTrue;
    /// A volume waits for its first backup, or its backups would be lost with it.
    BackupMissing = "backup-missing", Warning, WhileTrue;
    /// A backup cannot be restored, or its service does not work on it.
    VerifyFailed = "verify-failed", Critical, WhileTrue;
    /// The verification of a backup cannot run.
    VerifySkipped = "verify-skipped", Warning, WhileTrue;
    /// The proxy cannot reach the tasks behind a route.
    RouteFailing = "route-failing", Critical, WhileTrue;
    /// A route is closed, because of its settings or its host name.
    RouteClosed = "route-closed", Warning, WhileTrue;
    /// The tasks behind a route answer mostly with 5xx.
    RouteErrors = "route-errors", Critical, WhileTrue;
    /// A certificate has expired, or cannot be ordered.
    CertificateFailed = "certificate-failed", Warning, WhileTrue;
    /// The records of a public host name do not follow the nodes.
    PublicDnsFailed = "public-dns-failed", Warning, WhileTrue;
    /// A git repository cannot be polled.
    GitPollFailed = "git-poll-failed", Warning, WhileTrue;
    /// The last commit has failed.
    DeployFailed = "deploy-failed", Warning, WhileTrue;
    /// A registry cannot be asked for new images.
    UpdateCheckFailed = "update-check-failed", Warning, WhileTrue;
    /// An automatic update has failed.
    UpdateFailed = "update-failed", Warning, UntilAcknowledged;
    /// A receiver does not accept notifications.
    ReceiverRefuses = "receiver-refuses", Warning, WhileTrue;
    /// A compose file names a receiver that does not exist.
    ReceiverMissing = "receiver-missing", Warning, WhileTrue;
    /// A webhook or command in a compose file has not accepted a notification.
    NotifyFailed = "notify-failed", Warning, UntilAcknowledged;
    /// A stack was deployed.
    Deployed = "deployed", Info, Moment;
    /// A registry has a new image.
    UpdateAvailable = "update-available", Info, Moment;
    /// A user tests a receiver.
    Test = "test", Info, Moment;
}

impl Code {
    /// Its name.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.properties().0
    }

    /// The severity of its conditions.
    #[must_use]
    pub fn severity(self) -> Severity {
        self.properties().1
    }

    /// When its conditions end.
    #[must_use]
    pub fn lifetime(self) -> Lifetime {
        self.properties().2
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Code {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let found = Self::ALL.iter().find(|code| code.name() == text);
        found.copied().ok_or_else(|| {
            let names = Vec::from_iter(Self::ALL.iter().map(|code| code.name()));
            Invalid(format!("the codes are {}", names.join(", ")))
        })
    }
}

impl From<String> for Code {
    fn from(text: String) -> Self {
        text.parse().unwrap_or(Self::Unknown)
    }
}

impl From<Code> for &'static str {
    fn from(code: Code) -> Self {
        code.name()
    }
}

/// The object of a [`Condition`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub enum Subject {
    /// The cluster.
    Cluster,
    /// A node.
    Node(NodeName),
    /// A stack as a whole.
    Stack(String),
    /// A service: its stack, and its name.
    Service(String, String),
    /// A task: its stack, and `service/number`.
    Task(String, String),
    /// A job: its stack, and its name.
    Job(String, String),
    /// The routes of a stack.
    Routes(String),
    /// A volume or path with copies: its stack, and its name.
    Volume(String, String),
    /// A receiver of notifications, by name.
    Receiver(String),
}

impl Subject {
    /// The routes of a stack. Those that an admin added have an empty name for a stack, and belong to the cluster.
    #[must_use]
    pub fn of_routes(stack: &str) -> Self {
        match stack {
            "" => Self::Cluster,
            stack => Self::Routes(stack.to_owned()),
        }
    }

    /// The stack that it belongs to.
    #[must_use]
    pub fn stack(&self) -> Option<&str> {
        match self {
            Self::Stack(stack)
            | Self::Service(stack, _)
            | Self::Task(stack, _)
            | Self::Job(stack, _)
            | Self::Routes(stack)
            | Self::Volume(stack, _) => Some(stack),
            Self::Cluster | Self::Node(_) | Self::Receiver(_) => None,
        }
    }

    /// The service or job that it belongs to.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::Service(_, name) | Self::Job(_, name) => Some(name),
            Self::Task(_, task) => task.split('/').next(),
            _ => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Node(name) => write!(f, "node/{name}"),
            Self::Stack(stack) => write!(f, "stack/{stack}"),
            Self::Service(stack, name) => write!(f, "service/{stack}/{name}"),
            Self::Task(stack, task) => write!(f, "task/{stack}/{task}"),
            Self::Job(stack, name) => write!(f, "job/{stack}/{name}"),
            Self::Routes(stack) => write!(f, "routes/{stack}"),
            Self::Volume(stack, name) => write!(f, "volume/{stack}/{name}"),
            Self::Receiver(name) => write!(f, "receiver/{name}"),
        }
    }
}

/// A subject of a newer version counts as the cluster, which only admins see.
impl From<String> for Subject {
    fn from(text: String) -> Self {
        let (kind, rest) = text.split_once('/').unwrap_or_default();
        let (stack, name) = rest.split_once('/').unwrap_or((rest, ""));
        match kind {
            "node" => Self::Node(rest.into()),
            "stack" => Self::Stack(rest.into()),
            "service" => Self::Service(stack.into(), name.into()),
            "task" => Self::Task(stack.into(), name.into()),
            "job" => Self::Job(stack.into(), name.into()),
            "routes" => Self::Routes(rest.into()),
            "volume" => Self::Volume(stack.into(), name.into()),
            "receiver" => Self::Receiver(rest.into()),
            _ => Self::Cluster,
        }
    }
}

impl From<Subject> for String {
    fn from(subject: Subject) -> Self {
        subject.to_string()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_manual_has_every_code_with_its_severity() {
        let manual = include_str!("../../../../docs/notifications.md");
        for code in Code::ALL {
            let row = format!("| `{code}` | {} |", code.severity().name());
            assert!(manual.contains(&row), "docs/notifications.md lacks {row}");
        }
    }

    #[test]
    fn the_table_of_fixes_has_every_code_of_a_problem() {
        let table = include_str!("../../../../tests/notify/fixes.py");
        for code in Code::ALL
            .iter()
            .filter(|c| c.lifetime() != Lifetime::Moment)
        {
            let row = format!("\ndef {}(case: Case)", code.name().replace('-', "_"));
            assert!(table.contains(&row), "tests/notify/fixes.py lacks {code}");
        }
    }

    #[test]
    fn subjects_are_read_as_they_are_written() {
        for text in [
            "cluster",
            "node/h1",
            "stack/shop",
            "service/shop/web",
            "task/shop/web/2",
            "job/shop/dump",
            "routes/shop",
            "volume/shop//srv/data",
            "receiver/ops",
        ] {
            assert_eq!(Subject::from(text.to_owned()).to_string(), text);
        }
    }

    #[test]
    fn a_condition_of_a_newer_version_is_still_a_problem() {
        let newer = json!({"subject": "site/home", "code": "flooded", "severity": "critical", "since": 1, "text": "wet", "fix": ""});
        let read: Condition = serde_json::from_value(newer).unwrap();
        assert_eq!(
            (read.subject, read.code, read.severity),
            (Subject::Cluster, Code::Unknown, Severity::Critical)
        );
    }
}
