//! Runs `wharfie up` and `wharfie down` for stack files. The command line pulls and builds images and reads secrets, so
//! a stack file means the same as any other compose file.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;
use wharfie_settings::Settings;

/// Longest reason of a failure in the node's report.
const MAX_REASON_CHARS: usize = 400;

/// The environment of stack files. It has little of the agent's, which depends on how the agent was started.
pub(super) fn environment() -> BTreeMap<String, String> {
    // The empty name hides one in `.env`, which all files share.
    let fixed = [("COMPOSE_PROJECT_NAME", ""), ("WHARFIE_START_AGENT", "0")];
    let mut all = BTreeMap::from(fixed.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for name in ["PATH", "HOME", "DOCKER_CONFIG"] {
        all.extend(std::env::var(name).map(|value| (name.to_owned(), value)));
    }
    if rustix::process::geteuid().is_root() {
        // Init systems set none, or `/`.
        all.insert("HOME".to_owned(), "/root".to_owned());
    }
    all
}

/// The command that applies a file.
pub(super) fn up(settings: &Settings, stack: &str, file: &Path) -> Command {
    let mut command = wharfie(settings, stack);
    command.current_dir(&settings.boot.stacks_dir);
    command.arg("-f").arg(file);
    command.args(["up", "--detach", "--remove-orphans"]);
    command
}

/// The command that takes a stack down. Volumes stay.
pub(super) fn down(settings: &Settings, stack: &str) -> Command {
    let mut command = wharfie(settings, stack);
    command.current_dir("/").args(["down", "--remove-orphans"]);
    command
}

fn wharfie(settings: &Settings, stack: &str) -> Command {
    let socket = std::path::absolute(&settings.socket).unwrap_or_default();
    let mut command = own_program();
    command.arg("--socket").arg(socket);
    command.args(["--ansi", "never", "--progress", "quiet", "-p", stack]);
    command
}

/// A command of the running program, even if its file was replaced.
pub(crate) fn own_program() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("wharfie").env_clear().envs(environment());
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a command to its end. The error is one line.
pub(super) async fn run(mut command: Command) -> Result<(), String> {
    let output = command.output().await.map_err(|e| e.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines = errors.lines().map(str::trim);
    // Quoted lines of the file may contain secrets, and the report goes to all nodes.
    let is_message = |line: &&str| ["error:", "help:", "×"].iter().any(|p| line.starts_with(p));
    let lines = lines.filter(is_message);
    let lines = lines.filter_map(|line| Some(line.split_once(' ')?.1));
    match lines.collect::<Vec<_>>().join("; ") {
        reason if reason.is_empty() => Err(format!("the command failed ({})", output.status)),
        reason => Err(shorten(&reason)),
    }
}

/// The first line of a reason, in a length that fits into a report.
pub(super) fn shorten(reason: &str) -> String {
    let line = reason.lines().next().unwrap_or_default();
    line.chars().take(MAX_REASON_CHARS).collect()
}
