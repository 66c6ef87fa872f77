//! Finds and kills the processes of a lab, and only those.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

use crate::layout::{Layout, namespace_file};
use crate::mounts;
use crate::wait::eventually;

/// Environment variable that marks the processes started in a lab, and their children. Its value is
/// the machine's directory.
pub(crate) const LAB_VARIABLE: &str = "WHARFIE_LAB";
/// How long a process may take to die or to stop after a signal that it cannot catch. That is up to the kernel, and has
/// taken more than ten seconds on a busy machine.
pub(crate) const SIGNAL_TIMEOUT: Duration = Duration::from_secs(120);

/// Programs of an Engine. They have the lab's directory in their arguments. Other programs with
/// such arguments, such as an editor or the `tail` of a log, do not belong to the lab.
const ENGINE_PROGRAMS: [&str; 4] = ["dockerd", "containerd", "containerd-shim", "docker-proxy"];

/// Identifies a process even if a later one gets the same pid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProcessIdentity {
    pub(crate) pid: u32,
    start_time: u64,
    boot: String,
}

impl ProcessIdentity {
    pub(crate) fn current() -> Result<Self> {
        let pid = std::process::id();
        let Some(start_time) = start_time(pid) else {
            anyhow::bail!("cannot read /proc/{pid}/stat");
        };
        Ok(Self {
            pid,
            start_time,
            boot: boot_id(),
        })
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.boot == boot_id() && start_time(self.pid) == Some(self.start_time)
    }
}

fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

/// Start time of a living process, in ticks since boot. None for zombies.
fn start_time(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (state, _parent, start) = parse_stat(&stat)?;
    (state != 'Z' && state != 'X').then_some(start)
}

/// Parses state, parent and start time. The program's name is in parentheses and can contain any
/// character.
fn parse_stat(stat: &str) -> Option<(char, u32, u64)> {
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    Some((
        fields.first()?.chars().next()?,
        fields.get(1)?.parse().ok()?,
        fields.get(19)?.parse().ok()?,
    ))
}

/// Whether a process exists and is not a zombie.
pub(crate) fn is_alive(pid: u32) -> bool {
    start_time(pid).is_some()
}

/// Waits until a stop signal has stopped all threads. They stop one by one, and can still answer a
/// request until then.
pub(crate) fn wait_stopped(pid: u32) -> Result<()> {
    eventually(SIGNAL_TIMEOUT, || {
        ensure!(has_stopped(pid), "process {pid} still runs");
        Ok(())
    })
}

fn has_stopped(pid: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else {
        return true;
    };
    threads.flatten().all(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        parse_stat(&stat).is_none_or(|(state, ..)| matches!(state, 'T' | 't' | 'Z' | 'X'))
    })
}

/// Decides whether a process belongs to a lab, or to one machine of it.
pub(crate) struct ProcessScope {
    /// Directory of the lab or machine, with a slash at the end.
    dir: String,
    /// Parent cgroup of its containers, with a slash at the end.
    cgroup: String,
    /// The inodes of its network namespaces.
    namespaces: BTreeSet<u64>,
}

impl ProcessScope {
    pub(crate) fn lab(layout: &Layout) -> Self {
        Self {
            dir: format!("{}/", layout.dir.display()),
            cgroup: format!("/{}/", layout.prefix),
            namespaces: namespaces(&format!("{}-", layout.prefix))
                .iter()
                .filter_map(|name| inode(name))
                .collect(),
        }
    }

    pub(crate) fn machine(layout: &Layout, name: &str) -> Self {
        Self {
            dir: format!("{}/", layout.machine_dir(name).display()),
            cgroup: format!("{}/", layout.cgroup(name)),
            namespaces: inode(&layout.namespace(name)).into_iter().collect(),
        }
    }

    /// Kills all processes that belong to the lab or machine, including those that start meanwhile.
    pub(crate) fn kill_all(&self) -> Result<()> {
        eventually(SIGNAL_TIMEOUT, || {
            let found = self.processes();
            for pid in &found {
                self.kill(*pid);
            }
            ensure!(found.is_empty(), "processes {found:?} are still there");
            Ok(())
        })
    }

    /// Kills a process through a pidfd. It checks the process again after opening the pidfd,
    /// because from then on the pid cannot be reused.
    fn kill(&self, pid: u32) {
        let raw = i32::try_from(pid).ok().and_then(Pid::from_raw);
        if let Some(Ok(fd)) = raw.map(|pid| pidfd_open(pid, PidfdFlags::empty()))
            && self.owns(pid)
        {
            // It is fine if the process has already ended. The next round finds it if it is still
            // there.
            let _ = pidfd_send_signal(&fd, Signal::KILL);
        }
    }

    fn processes(&self) -> Vec<u32> {
        let spared = self_and_ancestors();
        all_pids()
            .filter(|pid| !spared.contains(pid) && self.owns(*pid))
            .collect()
    }

    fn owns(&self, pid: u32) -> bool {
        let proc = format!("/proc/{pid}");
        let proc = Path::new(&proc);
        is_alive(pid)
            && (inode_of(&proc.join("ns/net")).is_some_and(|n| self.namespaces.contains(&n))
                || self.owns_cgroup(&read(proc, "cgroup"))
                || self.owns_environment(&read(proc, "environ"))
                || self.owns_engine_program(&read(proc, "comm"), &read(proc, "cmdline"))
                || self.owns_root(proc))
    }

    fn owns_cgroup(&self, cgroups: &str) -> bool {
        cgroups
            .lines()
            .filter_map(|line| line.splitn(3, ':').nth(2))
            .any(|path| path.starts_with(&self.cgroup))
    }

    fn owns_environment(&self, environ: &str) -> bool {
        environ
            .split('\0')
            .filter_map(|entry| entry.strip_prefix(LAB_VARIABLE)?.strip_prefix('='))
            .any(|dir| format!("{dir}/").starts_with(&self.dir))
    }

    fn owns_engine_program(&self, comm: &str, cmdline: &str) -> bool {
        ENGINE_PROGRAMS.contains(&comm.trim_end()) && cmdline.contains(&self.dir)
    }

    /// Detects containers with a cgroup that their user has chosen: their root is an overlay of the
    /// lab.
    fn owns_root(&self, proc: &Path) -> bool {
        inode_of(&proc.join("ns/mnt")) != inode_of(Path::new("/proc/self/ns/mnt"))
            && mounts::parse(&read(proc, "mountinfo"))
                .iter()
                .any(|m| m.point == Path::new("/") && m.options.contains(&self.dir))
    }
}

fn read(proc: &Path, file: &str) -> String {
    let bytes = fs::read(proc.join(file)).unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

fn inode_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|file| file.ino())
}

fn inode(namespace: &str) -> Option<u64> {
    inode_of(&namespace_file(namespace))
}

/// Names of the network namespaces that start with a prefix.
pub(crate) fn namespaces(prefix: &str) -> Vec<String> {
    let Ok(entries) = fs::read_dir(namespace_file("")) else {
        return Vec::new();
    };
    entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(prefix))
        .collect()
}

fn all_pids() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

/// The cleanup itself may run in a shell inside the lab.
fn self_and_ancestors() -> BTreeSet<u32> {
    let mut chain = BTreeSet::new();
    let mut pid = std::process::id();
    while pid != 0 && chain.insert(pid) {
        pid = parse_stat(&read(Path::new(&format!("/proc/{pid}")), "stat"))
            .map_or(0, |(_, parent, _)| parent);
    }
    chain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope() -> ProcessScope {
        let layout = Layout::new(Path::new("/var/tmp/wharfie-lab"), "wl1ag");
        ProcessScope::machine(&layout, "h1")
    }

    #[test]
    fn stat_is_read_past_a_hostile_name() {
        let stat = "7 (a) R 1 (b)) S 42 7 7 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987 1 1";
        assert_eq!(parse_stat(stat), Some(('S', 42, 987)));
    }

    #[test]
    fn this_process_is_alive_and_a_reused_pid_is_not() {
        let mut identity = ProcessIdentity::current().expect("readable");
        assert!(identity.is_alive());
        identity.start_time += 1;
        assert!(!identity.is_alive());
    }

    #[test]
    fn containers_are_known_by_their_cgroup() {
        let scope = scope();
        assert!(scope.owns_cgroup("9:pids:/wl1ag/h1/27\n0::/wl1ag/h1/27"));
        assert!(!scope.owns_cgroup("9:pids:/wl1ag/h11/27\n0::/docker/27"));
    }

    #[test]
    fn children_are_known_by_the_variable() {
        let scope = scope();
        let dir = "/var/tmp/wharfie-lab/wl1ag";
        assert!(scope.owns_environment(&format!("A=b\0WHARFIE_LAB={dir}/h1\0")));
        assert!(!scope.owns_environment(&format!("WHARFIE_LAB={dir}/h11\0")));
        assert!(!scope.owns_environment(&format!("WHARFIE_LAB_DIR={dir}/h1\0")));
    }

    #[test]
    fn only_engine_programs_are_known_by_their_arguments() {
        let scope = scope();
        let arguments = "x\0-p\0/var/tmp/wharfie-lab/wl1ag/h1/docker.pid\0";
        assert!(scope.owns_engine_program("dockerd\n", arguments));
        assert!(!scope.owns_engine_program("tail\n", arguments));
        assert!(!scope.owns_engine_program("dockerd\n", "dockerd\0-p\0/var/run/docker.pid\0"));
    }
}
