//! The figures of a host and its containers at one moment. What the kernel does not account is `None`.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::text::Labels;

/// Everything that one scrape reads.
#[derive(Debug, Clone, Default)]
pub struct Reading {
    /// When it was read, in milliseconds since 1970.
    pub time: i64,
    /// Facts about the host that rarely change.
    pub machine: Arc<Machine>,
    /// Load averages of 1, 5 and 15 minutes.
    pub load: [f64; 3],
    /// The whole host, as a container with the id `/`.
    pub host: Sample,
    /// The host's file systems on block devices.
    pub file_systems: Vec<FileSystem>,
    /// Paths of block devices, by major and minor number.
    pub devices: BTreeMap<(u32, u32), String>,
    /// The containers, by id.
    pub containers: Vec<Sample>,
}

/// Facts about a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// Logical processors.
    pub cpus: u64,
    /// Cores.
    pub cores: u64,
    /// Processor sockets.
    pub sockets: u64,
    /// Memory.
    pub memory_bytes: u64,
    /// Swap space.
    pub swap_bytes: u64,
    /// Release of the kernel.
    pub kernel: String,
    /// Name of the distribution.
    pub os: String,
}

/// A file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSystem {
    /// Path of its device.
    pub device: String,
    /// Size.
    pub size_bytes: u64,
    /// Used space.
    pub used_bytes: u64,
    /// Number of inodes.
    pub inodes: u64,
    /// Free inodes.
    pub free_inodes: u64,
}

/// What stays the same while a container runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Container {
    /// Id.
    pub id: String,
    /// Name.
    pub name: String,
    /// Its labels on the Engine.
    pub labels: BTreeMap<String, String>,
    /// The labels of its samples.
    pub series: Labels,
    /// When it was started, in seconds since 1970.
    pub started: u64,
}

/// A container with its figures.
#[derive(Debug, Clone, Default)]
pub struct Sample {
    /// The container.
    pub container: Arc<Container>,
    /// Its limits.
    pub limits: Limits,
    /// Its usage.
    pub usage: Usage,
}

/// Limits of a cgroup. A limit of 0 means none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    /// Period of the processor quota, in microseconds.
    pub cpu_period: Option<u64>,
    /// Processor time in each period, in microseconds.
    pub cpu_quota: Option<u64>,
    /// Weight, on the scale of cgroup v1.
    pub cpu_shares: Option<u64>,
    /// Memory.
    pub memory_bytes: Option<u64>,
    /// Memory and swap together in cgroup v1, swap alone in v2.
    pub swap_bytes: Option<u64>,
    /// Reserved memory.
    pub reservation_bytes: Option<u64>,
    /// Threads.
    pub threads: Option<u64>,
}

/// Usage of a cgroup or a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time.
    pub cpu: Option<Cpu>,
    /// Effects of the processor quota, if there is one.
    pub throttling: Option<Throttling>,
    /// Memory.
    pub memory: Option<Memory>,
    /// Number of threads.
    pub threads: Option<u64>,
    /// Block devices that were used.
    pub disks: Vec<Disk>,
    /// Network interfaces.
    pub interfaces: Vec<Interface>,
}

/// Processor time in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cpu {
    /// All of it.
    pub total: u64,
    /// In user mode.
    pub user: u64,
    /// In the kernel.
    pub system: u64,
}

/// Effects of a processor quota.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Throttling {
    /// Periods that have passed.
    pub periods: u64,
    /// Periods in which the quota was used up.
    pub throttled_periods: u64,
    /// Time without a processor, in nanoseconds.
    pub throttled: u64,
}

/// Memory in bytes, and its events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    /// All of it, with caches.
    pub usage: u64,
    /// The highest usage so far.
    pub peak: Option<u64>,
    /// Cached files that were not used recently.
    pub inactive_files: u64,
    /// Cached files.
    pub cache: u64,
    /// Anonymous memory.
    pub rss: u64,
    /// Mapped files.
    pub mapped_files: u64,
    /// Swapped memory.
    pub swap: u64,
    /// How often the usage reached the limit.
    pub limit_hits: Option<u64>,
    /// Page faults: all, and major ones.
    pub faults: Option<[u64; 2]>,
    /// Processes that were killed for lack of memory.
    pub oom_kills: Option<u64>,
}

impl Memory {
    /// The usage without caches that the kernel can drop at no cost.
    #[must_use]
    pub fn working_set(&self) -> u64 {
        self.usage.saturating_sub(self.inactive_files)
    }
}

/// Use of a block device. Each pair has reads, then writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Disk {
    /// Major and minor number.
    pub device: (u32, u32),
    /// Bytes.
    pub bytes: [u64; 2],
    /// Requests.
    pub requests: [u64; 2],
}

/// Counters of a network interface. Each pair has the received, then the sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Interface {
    /// Name.
    pub name: String,
    /// Bytes.
    pub bytes: [u64; 2],
    /// Packets.
    pub packets: [u64; 2],
    /// Errors.
    pub errors: [u64; 2],
    /// Dropped packets.
    pub dropped: [u64; 2],
}
