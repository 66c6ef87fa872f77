//! Reads the usage of a host and its containers. Between readings it keeps what does not change.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use crate::cadvisor;
use crate::cgroup::{Files, Location, OPEN_FILES};
use crate::file::Reader;
use crate::parallel;
use crate::procfs::{self, Mount};
use crate::reading::{Container, FileSystem, Limits, Machine, Reading, Sample, Usage};

/// Age at which the limits of a container are read again, and for how many containers one reading does that.
const LIMITS_MAX_AGE_MS: i64 = 5_000;
const LIMITS_PER_READING: usize = 100;
/// Age at which mounts and facts about the host are read again.
const MACHINE_MAX_AGE_MS: i64 = 60_000;
/// Beginnings of the names of the host's interfaces whose packets other interfaces count too.
const INNER_INTERFACES: [&str; 7] = ["veth", "docker", "br-", "podman", "wbr", "wvx", "wwg"];

/// A running container, as the Engine describes it.
#[derive(Debug, Clone, Default)]
pub struct Inspected {
    /// Id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Name of its image.
    pub image: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Its main process.
    pub pid: u32,
    /// When it was started, in seconds since 1970.
    pub started: u64,
    /// Whether it has network interfaces of its own.
    pub has_network: bool,
}

/// A container whose cgroup was found.
#[derive(Debug)]
struct Watched {
    container: Arc<Container>,
    location: Location,
    inode: u64,
    files: Files,
    is_open: bool,
    /// The file with its interfaces. It is not kept open, since that would keep its network namespace alive.
    network: Option<PathBuf>,
    limits: Limits,
    /// When the limits were read; `None` if the next reading has to read them.
    limits_read: Option<i64>,
    /// Whether the container has ended, restarted or was renamed.
    is_stale: bool,
}

impl Watched {
    fn sample(&mut self, reader: &mut Reader, now: i64) -> Option<Sample> {
        if self.limits_read.is_none() {
            self.limits = self.location.limits(reader);
            self.limits_read = Some(now);
        }
        let mut usage = self.files.usage(reader, self.limits.cpu_quota.is_some())?;
        if let Some(text) = self.network.as_ref().and_then(|path| reader.path(path)) {
            usage.interfaces = procfs::interfaces(text, &["veth", "docker"]);
        }
        Some(Sample {
            container: Arc::clone(&self.container),
            limits: self.limits,
            usage,
        })
    }
}

/// Reads the usage of a host and its containers. All its functions wait for the kernel.
#[derive(Debug)]
pub struct Collector {
    /// The directory with `proc` and `sys`.
    root: PathBuf,
    /// Number of further containers whose files may stay open.
    open_left: usize,
    watched: BTreeMap<String, Watched>,
    mounts: Vec<Mount>,
    machine: Arc<Machine>,
    /// Names of the block devices that are neither partitions nor built on others.
    drives: BTreeSet<String>,
    machine_read: i64,
    reader: Reader,
}

/// Whether something that was read at a time is too old, or the clock was set back since.
fn is_outdated(read: i64, max_age: i64, now: i64) -> bool {
    !(0..max_age).contains(&now.saturating_sub(read))
}

impl Collector {
    /// A collector that keeps at most `max_open` files open. `root` is `/`, except in tests. Times are in milliseconds
    /// since 1970.
    #[must_use]
    pub fn new(root: PathBuf, max_open: usize, now: i64) -> Self {
        let mut collector = Self {
            root,
            open_left: max_open / OPEN_FILES,
            watched: BTreeMap::new(),
            mounts: Vec::new(),
            machine: Arc::default(),
            drives: BTreeSet::new(),
            machine_read: now,
            reader: Reader::default(),
        };
        collector.read_machine();
        collector
    }

    /// Reads a file of the host whole; it is empty if it cannot be read.
    fn text(&self, path: &str) -> String {
        let bytes = std::fs::read(self.root.join(path)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn read_machine(&mut self) {
        self.mounts = procfs::mounts(&self.text("proc/self/mountinfo"), &self.root);
        let release = self.text("etc/os-release");
        let mut os = release
            .lines()
            .filter_map(|l| l.strip_prefix("PRETTY_NAME="));
        self.machine = Arc::new(Machine {
            kernel: self.text("proc/sys/kernel/osrelease").trim().to_owned(),
            os: os.next().unwrap_or_default().trim_matches('"').to_owned(),
            ..procfs::machine(&self.text("proc/cpuinfo"), &self.text("proc/meminfo"))
        });
        let devices = std::fs::read_dir(self.root.join("sys/block"));
        let devices = devices.into_iter().flatten().flatten();
        let drives = devices.filter(|entry| entry.path().join("device").exists());
        let names = drives.filter_map(|entry| entry.file_name().into_string().ok());
        self.drives = names.collect();
    }

    /// Sets the running containers: their names by their ids. Returns the ids that have to be passed to [`Self::add`]:
    /// those of new, restarted and renamed containers.
    pub fn follow(&mut self, running: &BTreeMap<&str, &str>) -> Vec<String> {
        let mut all: Vec<_> = self.watched.iter_mut().collect();
        parallel::for_each(&mut all, |(id, watched), _| {
            watched.is_stale = running.get(id.as_str()) != Some(&watched.container.name.as_str())
                || watched.location.inode() != Some(watched.inode);
        });
        self.watched.retain(|_, watched| {
            self.open_left += usize::from(watched.is_stale && watched.is_open);
            !watched.is_stale
        });
        let new = running.keys().filter(|id| !self.watched.contains_key(**id));
        new.map(|id| (*id).to_owned()).collect()
    }

    /// Adds a container.
    ///
    /// # Errors
    /// Its process or its cgroup is not visible.
    pub fn add(&mut self, inspected: Inspected) -> std::io::Result<()> {
        let process = self.root.join(format!("proc/{}", inspected.pid));
        let name = &inspected.name;
        let invisible =
            |what| std::io::Error::other(format!("the {what} of {name} is not visible"));
        let memberships = self.reader.path(&process.join("cgroup"));
        let memberships = memberships.ok_or_else(|| invisible("process"))?;
        let location = Location::find(memberships, &inspected.id, &self.mounts);
        let found = location.and_then(|location| Some((location.inode()?, location)));
        let (inode, location) = found.ok_or_else(|| invisible("cgroup"))?;
        let is_open = self.open_left > 0;
        self.open_left -= usize::from(is_open);
        let watched = Watched {
            network: inspected.has_network.then(|| process.join("net/dev")),
            files: Files::open(&location, is_open),
            container: Arc::new(Container {
                series: cadvisor::series(&location.path, &inspected),
                id: inspected.id.clone(),
                name: inspected.name,
                labels: inspected.labels,
                started: inspected.started,
            }),
            location,
            inode,
            is_open,
            limits: Limits::default(),
            limits_read: None,
            is_stale: false,
        };
        let replaced = self.watched.insert(inspected.id, watched);
        self.open_left += usize::from(replaced.is_some_and(|old| old.is_open));
        Ok(())
    }

    /// Has the oldest limits read again.
    fn expire_limits(&mut self, now: i64) {
        let is_due = |w: &&mut Watched| {
            w.limits_read
                .is_some_and(|at| is_outdated(at, LIMITS_MAX_AGE_MS, now))
        };
        let mut due: Vec<&mut Watched> = self.watched.values_mut().filter(is_due).collect();
        due.sort_by_key(|watched| watched.limits_read);
        for watched in due.into_iter().take(LIMITS_PER_READING) {
            watched.limits_read = None;
        }
    }

    fn read_containers(&mut self, now: i64) -> Vec<Sample> {
        let mut all: Vec<_> = self.watched.values_mut().map(|w| (w, None)).collect();
        parallel::for_each(&mut all, |(watched, sample), reader| {
            *sample = watched.sample(reader, now);
        });
        all.into_iter().filter_map(|(_, sample)| sample).collect()
    }

    fn read_file_systems(&self) -> Vec<FileSystem> {
        let mut seen = BTreeSet::new();
        let disks = self.mounts.iter().filter(|m| m.is_disk());
        let each = disks
            .filter(|m| seen.insert(&m.source))
            .filter_map(|mount| {
                let stat = rustix::fs::statvfs(&mount.point).ok()?;
                let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
                Some(FileSystem {
                    device: mount.source.clone(),
                    size_bytes: bytes(stat.f_blocks),
                    used_bytes: bytes(stat.f_blocks.saturating_sub(stat.f_bfree)),
                    inodes: stat.f_files,
                    free_inodes: stat.f_ffree,
                })
            });
        each.collect()
    }

    /// Reads the usage. Containers that have just ended are left out.
    pub fn read(&mut self, now: i64) -> Reading {
        if is_outdated(self.machine_read, MACHINE_MAX_AGE_MS, now) {
            self.machine_read = now;
            self.read_machine();
        }
        self.expire_limits(now);
        let (cpu, started) = procfs::cpu_and_boot(&self.text("proc/stat"));
        let disks = self.text("proc/diskstats");
        let drives = procfs::disks(&disks).filter(|(name, _)| self.drives.contains(*name));
        let paths = procfs::disks(&disks).map(|(name, disk)| (disk.device, format!("/dev/{name}")));
        let host = Sample {
            container: Arc::new(Container {
                series: cadvisor::series("/", &Inspected::default()),
                started,
                ..Container::default()
            }),
            limits: Limits {
                memory_bytes: Some(self.machine.memory_bytes),
                ..Limits::default()
            },
            usage: Usage {
                cpu,
                memory: Some(procfs::memory(&self.text("proc/meminfo"))),
                disks: drives.map(|(_, disk)| disk).collect(),
                interfaces: procfs::interfaces(&self.text("proc/net/dev"), &INNER_INTERFACES),
                ..Usage::default()
            },
        };
        Reading {
            time: now,
            machine: Arc::clone(&self.machine),
            load: procfs::load(&self.text("proc/loadavg")),
            host,
            file_systems: self.read_file_systems(),
            devices: paths.collect(),
            containers: self.read_containers(now),
        }
    }
}
