//! Parses the files of `/proc` (proc(5)).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::file::{columns, counts, ticks};
use crate::reading::{Cpu, Disk, Interface, Machine, Memory};

/// Bytes in a sector of `/proc/diskstats`, on every device.
const SECTOR_BYTES: u64 = 512;
/// Most interfaces of one namespace that are reported. A container may create any number.
const MAX_INTERFACES: usize = 64;

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    /// The directory of the file system that is mounted.
    pub(crate) root: PathBuf,
    /// Where it is mounted.
    pub(crate) point: PathBuf,
    kind: String,
    pub(crate) source: String,
    options: String,
}

impl Mount {
    /// Whether it has the cgroups of a controller of version 1, or those of version 2 for the empty name.
    pub(crate) fn has_cgroups(&self, controller: &str) -> bool {
        match controller {
            "" => self.kind == "cgroup2",
            _ => self.kind == "cgroup" && self.options.split(',').any(|o| o == controller),
        }
    }

    /// Whether it is on a block device, and can fill up.
    pub(crate) fn is_disk(&self) -> bool {
        let is_image = matches!(self.kind.as_str(), "squashfs" | "iso9660");
        // A process serves FUSE, and may hang.
        self.source.starts_with("/dev/") && !is_image && !self.kind.starts_with("fuse")
    }
}

/// The mounts of cgroups and disks in `/proc/self/mountinfo`, with their paths below `base`.
pub(crate) fn mounts(text: &str, base: &Path) -> Vec<Mount> {
    let parse = |line: &str| {
        let (own, general) = line.split_once(" - ")?;
        let mut paths = own.split(' ').skip(3).map(|p| p.replace("\\040", " "));
        let mut general = general.split(' ').map(str::to_owned);
        Some(Mount {
            root: paths.next()?.into(),
            point: base.join(paths.next()?.trim_start_matches('/')),
            kind: general.next()?,
            source: general.next()?,
            options: general.next()?,
        })
    };
    let all = text.lines().filter_map(parse);
    all.filter(|m| m.is_disk() || m.kind.starts_with("cgroup"))
        .collect()
}

/// The interfaces in `/proc/PID/net/dev`, except the loopback and those whose names begin with one of `ignored`.
pub(crate) fn interfaces(text: &str, ignored: &[&str]) -> Vec<Interface> {
    let parse = |line: &str| {
        let (name, numbers) = line.trim_start().split_once(':')?;
        if name == "lo" || ignored.iter().any(|prefix| name.starts_with(prefix)) {
            return None;
        }
        let numbers = columns::<12>(numbers);
        let pair = |column: usize| [numbers[column], numbers[column + 8]];
        Some(Interface {
            name: name.to_owned(),
            bytes: pair(0),
            packets: pair(1),
            errors: pair(2),
            dropped: pair(3),
        })
    };
    let all = text.lines().filter_map(parse);
    // The kernel adds devices such as `sit0` to every namespace. They never carry a packet.
    let used = all.filter(|i| i.packets != [0, 0] || i.name.starts_with("eth"));
    used.take(MAX_INTERFACES).collect()
}

/// The processor time in `/proc/stat`, and the time of the boot in seconds since 1970.
pub(crate) fn cpu_and_boot(text: &str) -> (Option<Cpu>, u64) {
    let line = text.lines().find_map(|line| line.strip_prefix("cpu "));
    let cpu = line.map(|line| {
        let [user, nice, system, _idle, _waiting, hard, soft] = columns(line).map(ticks);
        let user = user.saturating_add(nice);
        let system = system.saturating_add(hard).saturating_add(soft);
        Cpu {
            total: user.saturating_add(system),
            user,
            system,
        }
    });
    (cpu, counts(text, ["btime"])[0])
}

fn bytes<const N: usize>(meminfo: &str, keys: [&str; N]) -> [u64; N] {
    counts(meminfo, keys).map(|kibibytes| kibibytes.saturating_mul(1_024))
}

/// The memory in `/proc/meminfo`.
pub(crate) fn memory(text: &str) -> Memory {
    let [total, free, swap, free_swap] =
        bytes(text, ["MemTotal:", "MemFree:", "SwapTotal:", "SwapFree:"]);
    let [inactive_files, cache, rss, mapped_files] = bytes(
        text,
        ["Inactive(file):", "Cached:", "AnonPages:", "Mapped:"],
    );
    Memory {
        usage: total.saturating_sub(free),
        inactive_files,
        cache,
        rss,
        mapped_files,
        swap: swap.saturating_sub(free_swap),
        ..Memory::default()
    }
}

/// The averages in `/proc/loadavg`.
pub(crate) fn load(text: &str) -> [f64; 3] {
    let mut words = text.split(' ').map(|word| word.parse::<f64>().ok());
    std::array::from_fn(|_| {
        words
            .next()
            .flatten()
            .filter(|n| n.is_finite())
            .unwrap_or(0.0)
    })
}

/// The block devices in `/proc/diskstats`, with their names.
pub(crate) fn disks(text: &str) -> impl Iterator<Item = (&str, Disk)> {
    text.lines().filter_map(|line| {
        let [major, minor, _, reads, _, read, _, writes, _, written] = columns(line);
        let disk = Disk {
            device: (major.try_into().ok()?, minor.try_into().ok()?),
            bytes: [read, written].map(|sectors| sectors.saturating_mul(SECTOR_BYTES)),
            requests: [reads, writes],
        };
        Some((line.split_ascii_whitespace().nth(2)?, disk))
    })
}

/// The processors in `/proc/cpuinfo` and the memory in `/proc/meminfo`. Only some architectures name cores and sockets.
pub(crate) fn machine(cpuinfo: &str, meminfo: &str) -> Machine {
    let (mut cpus, mut socket) = (0, "");
    let (mut sockets, mut cores) = (BTreeSet::new(), BTreeSet::new());
    for (key, value) in cpuinfo.lines().filter_map(|line| line.split_once(':')) {
        match key.trim() {
            "processor" => cpus += 1,
            "physical id" => {
                socket = value;
                sockets.insert(socket);
            }
            "core id" => _ = cores.insert((socket, value)),
            _ => {}
        }
    }
    let [memory_bytes, swap_bytes] = bytes(meminfo, ["MemTotal:", "SwapTotal:"]);
    Machine {
        cpus,
        cores: Some(cores.len() as u64).filter(|n| *n > 0).unwrap_or(cpus),
        sockets: sockets.len().max(1) as u64,
        memory_bytes,
        swap_bytes,
        ..Machine::default()
    }
}

/// The processor time of this process in nanoseconds, and its resident memory in bytes.
#[must_use]
pub fn own_usage() -> Option<(u64, u64)> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The columns begin with the third one, after the program's name.
    let [.., user, system] = columns::<13>(stat.rsplit_once(')')?.1);
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let [memory] = bytes(&status.replace('\t', " "), ["VmRSS:"]);
    Some((ticks(user.saturating_add(system)), memory))
}
