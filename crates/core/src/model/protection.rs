//! The settings that protect data: standby copies, snapshots and backups, under `x-wharfie` of a volume or a service.

use serde_json::{Map, Value};
use wharfie_compose::job::Schedule;
use wharfie_compose::model::{MountKind, Project, Service, Volume};
use wharfie_compose::units::{parse_bytes, parse_duration};
use wharfie_time::Millis;

use crate::model::extension;

/// The one setting that is not shared by the volumes of a set.
const BTRFS: &str = "btrfs";
const KEYS: [&str; 9] = [
    "backup",
    BTRFS,
    "every",
    "failover",
    "freeze",
    "max-loss",
    "rate",
    "snapshots",
    "standby",
];
/// The attribute of a stored project that says that its data gets default copies.
pub(crate) const DEFAULT_COPIES: &str = "x-wharfie-default-copies";
/// In the settings of a default copy: whether its data has backups. No file can have this key.
const BY_DEFAULT: &str = "by default, beside backups";
const MINUTE_MS: Millis = 60_000;
const DAY_MS: Millis = 24 * 60 * MINUTE_MS;
/// About half of a gigabit link.
const DEFAULT_RATE_BYTES: u64 = 50 << 20;
/// The periods of `backup.keep`, as restic names them.
const PERIODS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

/// The settings that a file has. The methods add the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Protection(Map<String, Value>);

/// Where backups go, and when.
#[derive(Debug, Clone)]
pub struct Backup {
    /// restic's name of the repository.
    pub repository: String,
    /// Whether the file says that the repository is meant to be on the host of the data.
    pub may_be_on_same_host: bool,
    /// When backups are made.
    pub schedule: Schedule,
    /// When the repository is checked.
    pub check: Schedule,
    /// How many backups are kept for each period. Without any, all are.
    pub keep: Vec<(&'static str, u64)>,
    /// When the latest backup is restored and started as a test. `None` is never.
    pub verify: Option<Schedule>,
    /// The services that are started for that, if the file names them.
    pub verified_services: Option<Vec<String>>,
}

fn duration(value: &Value) -> Option<Millis> {
    Some(parse_duration(value.as_str()?).ok()? / 1_000_000)
}

fn bytes(value: &Value) -> Option<u64> {
    let parsed = || u64::try_from(parse_bytes(value.as_str()?).ok()?).ok();
    value.as_u64().or_else(parsed)
}

fn texts(value: &Value) -> Option<Vec<String>> {
    let words = value.as_array()?.iter().filter_map(Value::as_str);
    Some(words.map(str::to_owned).collect())
}

impl Protection {
    fn read<'a>(setting: impl Fn(&str) -> Option<&'a Value>) -> Self {
        let given = KEYS
            .iter()
            .filter_map(|key| Some(((*key).to_owned(), setting(key)?.clone())));
        Self(given.collect())
    }

    /// The settings of a volume.
    #[must_use]
    pub fn of_volume(volume: &Volume) -> Self {
        Self::read(|key| volume.extensions.get(extension::KEY)?.get(key))
    }

    /// The settings of a service, with the defaults of its stack.
    #[must_use]
    pub fn of_service(project: &Project, service: &Service) -> Self {
        Self::read(|key| extension::setting(project, service, key))
    }

    /// The settings of the default copy of data with these.
    pub(crate) fn of_default_copy(&self) -> Self {
        let mut copy = Self::default();
        let every = self.0.get("every").cloned().unwrap_or("5m".into());
        copy.0.insert("every".to_owned(), every);
        copy.0.insert("rate".to_owned(), self.get("rate").clone());
        // A longer freeze may be meant for a nightly backup.
        let freeze = format!("{}ms", self.freeze().min(250));
        copy.0.insert("freeze".to_owned(), freeze.into());
        copy.0.insert("standby".to_owned(), 1.into());
        copy.0
            .insert(BY_DEFAULT.to_owned(), self.has("backup").into());
        copy
    }

    /// Whether these are the settings of a copy that no file has asked for.
    #[must_use]
    pub fn is_default(&self) -> bool {
        self.has(BY_DEFAULT)
    }

    /// Whether they are, and its data has backups.
    #[must_use]
    pub fn is_default_beside_backups(&self) -> bool {
        *self.get(BY_DEFAULT) == true
    }

    /// Whether anything is set, besides a `standby: 0` that only turns the default copy off.
    pub(crate) fn asks_for_anything(&self) -> bool {
        self.standby() > 0 || self.0.keys().any(|key| key != "standby")
    }

    /// Whether nothing is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds other settings. Returns the name of one that both have with different values.
    pub(crate) fn merge(&mut self, other: Self) -> Option<String> {
        let mut differing = None;
        for (key, value) in other.0 {
            if *self.0.entry(&key).or_insert_with(|| value.clone()) != value && key != BTRFS {
                differing = Some(key);
            }
        }
        differing
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    fn get(&self, key: &str) -> &Value {
        self.0.get(key).unwrap_or(&Value::Null)
    }

    /// Number of copies on other nodes.
    #[must_use]
    pub fn standby(&self) -> usize {
        self.get("standby")
            .as_u64()
            .map_or(0, |count| count as usize)
    }

    /// Interval of the copies.
    #[must_use]
    pub fn every(&self) -> Millis {
        duration(self.get("every")).unwrap_or(MINUTE_MS)
    }

    /// Whether a standby takes over without a command.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.standby() > 0 && *self.get("failover") == "auto"
    }

    /// Age of the oldest copy that takes over without a command.
    #[must_use]
    pub fn max_loss(&self) -> Millis {
        duration(self.get("max-loss")).unwrap_or(self.every().max(MINUTE_MS).saturating_mul(5))
    }

    /// Age from which a copy is an alarm.
    #[must_use]
    pub fn stale_after(&self) -> Millis {
        let missed = self.every().saturating_mul(2) + self.every().max(MINUTE_MS);
        if self.is_automatic() {
            missed.min(self.max_loss())
        } else {
            missed
        }
    }

    /// Longest time for which containers are frozen.
    #[must_use]
    pub fn freeze(&self) -> Millis {
        duration(self.get("freeze")).unwrap_or(2_000)
    }

    /// Most bytes that a standby gets in a second, after compression. 0 is no limit.
    #[must_use]
    pub fn rate(&self) -> u64 {
        bytes(self.get("rate")).unwrap_or(DEFAULT_RATE_BYTES)
    }

    /// The size of the btrfs file system that a volume asks for. It means nothing for a set.
    pub(crate) fn btrfs_bytes(&self) -> Option<u64> {
        bytes(self.get(BTRFS))
    }

    /// When snapshots are taken without a command.
    #[must_use]
    pub fn snapshot_schedule(&self) -> Option<Schedule> {
        Schedule::parse(self.get("snapshots")["schedule"].as_str()?, "").ok()
    }

    /// Whether the set has standby copies or backups.
    #[must_use]
    pub fn promises_copies(&self) -> bool {
        self.standby() > 0 || self.has("backup")
    }

    /// How many snapshots a node keeps.
    #[must_use]
    pub fn kept_snapshots(&self) -> usize {
        self.get("snapshots")["keep"]
            .as_u64()
            .map_or(10, |count| count as usize)
    }

    /// How long it keeps them.
    #[must_use]
    pub fn max_snapshot_age(&self) -> Millis {
        duration(&self.get("snapshots")["max-age"]).unwrap_or(30 * DAY_MS)
    }

    /// The settings of backups, if there are any.
    #[must_use]
    pub fn backup(&self) -> Option<Backup> {
        let backup = self.get("backup");
        let schedule =
            |key: &str, default| Schedule::parse(backup[key].as_str().unwrap_or(default), "").ok();
        let keep = PERIODS
            .into_iter()
            .filter_map(|period| Some((period, backup["keep"][period].as_u64()?)));
        Some(Backup {
            repository: backup["to"].as_str()?.to_owned(),
            may_be_on_same_host: backup["same-host"] == true,
            schedule: schedule("schedule", "@daily")?,
            check: schedule("check", "@weekly")?,
            keep: keep.collect(),
            // `never` is no schedule.
            verify: schedule("verify", "@weekly"),
            verified_services: texts(&backup["verify-services"]),
        })
    }
}

/// Whether the data of a stored project gets [default copies](crate::data::default_copies).
#[must_use]
pub fn has_default_copies(project: &Project) -> bool {
    project.extensions.contains_key(DEFAULT_COPIES)
}

/// Whether a project has any of these settings.
#[must_use]
pub fn is_used_in(project: &Project) -> bool {
    let services = project
        .services
        .values()
        .chain(project.disabled_services.values());
    let all = services
        .map(|service| &service.extensions)
        .chain([&project.extensions]);
    let mut all = all.chain(project.volumes.values().map(|volume| &volume.extensions));
    all.any(|extensions| {
        let settings = extensions.get(extension::KEY);
        settings.is_some_and(|settings| KEYS.iter().any(|key| settings.get(key).is_some()))
    })
}

/// Whether a service mounts data that has standby copies, by its own settings or by those of a volume.
#[must_use]
pub fn has_standby(project: &Project, service: &Service) -> bool {
    let is_own = Protection::of_service(project, service).standby() > 0;
    service.volumes.iter().any(|mount| match mount.kind {
        MountKind::Volume => {
            let volume = project.volumes.get(&mount.source);
            volume.is_some_and(|volume| is_own || Protection::of_volume(volume).standby() > 0)
        }
        MountKind::Bind => is_own && !mount.read_only,
        _ => false,
    })
}

/// The command that runs in a service's containers `before-snapshot`, `after-snapshot`, or to `verify` a backup.
#[must_use]
pub fn hook(service: &Service, name: &str) -> Option<Vec<String>> {
    texts(service.extensions.get(extension::KEY)?.get(name)?).filter(|words| !words.is_empty())
}

/// Whether a member of a data set is a path of the host, and not the name of a volume.
#[must_use]
pub fn is_path(member: &str) -> bool {
    member.starts_with('/')
}

/// The name of the tie that says which node has a volume, or a path of a stack. No volume has a colon in its name.
#[must_use]
pub fn tie_name(stack: &str, member: &str) -> String {
    if is_path(member) {
        format!("{stack}:{member}")
    } else {
        member.to_owned()
    }
}

/// Whether a [`tie_name`] is that of a path.
#[must_use]
pub fn is_tie_of_path(tie: &str) -> bool {
    tie.contains(':')
}
