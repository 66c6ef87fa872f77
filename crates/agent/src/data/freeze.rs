//! Freezes containers through a process of its own, `wharfie freeze`. That thaws them when its time is up, or when the agent
//! closes its input or dies.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tracing::warn;
use wharfie_host::freezer::Freezer;

/// Lists the cgroups that may be frozen, in case both processes are killed.
const NOTE: &str = "frozen";

/// Runs work while cgroups are frozen. Returns for how long they were, or `None` if they were thawed before its end.
pub(super) fn while_frozen(
    freezers: &[Freezer],
    budget: Duration,
    state_dir: &Path,
    work: impl FnOnce() -> io::Result<()>,
) -> io::Result<Option<Duration>> {
    if freezers.is_empty() {
        return work().map(|()| Some(Duration::ZERO));
    }
    let directories: Vec<&PathBuf> = freezers.iter().map(|freezer| &freezer.0).collect();
    // No cgroup outlives a power cut, so the note need not.
    fs::write(state_dir.join(NOTE), serde_json::to_vec(&directories)?)?;
    let mut helper = Command::new("/proc/self/exe")
        .arg0("wharfie")
        .args(["freeze", &budget.as_millis().to_string()])
        .args(directories)
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let lines = helper
        .stdout
        .take()
        .map(|output| BufReader::new(output).lines());
    let mut lines = lines.into_iter().flatten().map_while(Result::ok);
    let worked = if lines.next().is_some_and(|line| line == "frozen") {
        work()
    } else {
        Ok(())
    };
    drop(helper.stdin.take());
    let microseconds = lines
        .next()
        .and_then(|line| line.strip_prefix("thawed after ")?.parse().ok());
    let ended = helper.wait_with_output()?;
    if !ended.status.success() {
        thaw_left_over(state_dir);
        let why = String::from_utf8_lossy(&ended.stderr);
        return Err(io::Error::other(format!(
            "cannot freeze the containers ({}): {}",
            ended.status,
            why.trim()
        )));
    }
    fs::remove_file(state_dir.join(NOTE))?;
    worked.map(|()| microseconds.map(Duration::from_micros))
}

/// Thaws what a killed process has left frozen.
pub(super) fn thaw_left_over(state_dir: &Path) {
    let Ok(note) = fs::read(state_dir.join(NOTE)) else {
        return;
    };
    let directories: Vec<PathBuf> = serde_json::from_slice(&note).unwrap_or_default();
    let thawed = directories
        .into_iter()
        .map(|directory| Freezer(directory).thaw());
    if let Err(e) = thawed
        .fold(Ok(()), Result::and)
        .and_then(|()| fs::remove_file(state_dir.join(NOTE)))
    {
        warn!("a container may still be frozen: {e}");
    }
}
