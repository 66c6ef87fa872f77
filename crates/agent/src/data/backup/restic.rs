//! Runs restic. It gets the repository and the credentials in its environment, where other users do not see them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, setpriority_process};
use serde::Deserialize;
use wharfie_api::data::{RESTIC_VARIABLES, SnapshotInfo};
use zeroize::Zeroizing;

use crate::data::WorkDirectory;
use crate::data::link::BACKGROUND_NICE;
use crate::error::AgentError;

/// Time for a question to a repository. restic itself tries for up to 15 minutes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for all other commands.
const TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The host of all backups, which come from whichever node has the data.
const HOST: &str = "wharfie";
/// The agent's own variables that restic gets: for `ssh` and `rclone`, and for the host's certificates and proxy.
const INHERITED: [&str; 6] = [
    "PATH",
    "HOME",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTPS_PROXY",
    "NO_PROXY",
];

/// The password of a repository, and the variables for its storage.
#[derive(Default)]
pub(super) struct Credentials {
    pub(super) password: Zeroizing<String>,
    pub(super) variables: BTreeMap<String, String>,
}

/// Parses lines of `NAME=value`, as people write them for a shell or for systemd. The error has no value in it.
pub(super) fn parse_variables(text: &str) -> Result<BTreeMap<String, String>, String> {
    let lines = (1..).zip(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let parse = |(number, line): (u32, &str)| {
        let pair = line.strip_prefix("export ").unwrap_or(line).split_once('=');
        let (name, value) = pair.ok_or_else(|| format!("line {number} is not NAME=value"))?;
        let (name, value) = (name.trim(), value.trim());
        if !RESTIC_VARIABLES.contains(&name) {
            return Err(format!(
                "line {number} sets none of {}",
                RESTIC_VARIABLES.join(", ")
            ));
        }
        let unquoted = ['"', '\'']
            .iter()
            .find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
        Ok((name.to_owned(), unquoted.unwrap_or(value).to_owned()))
    };
    lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .map(parse)
        .collect()
}

/// A snapshot in the output of `restic snapshots --json`.
#[derive(Deserialize)]
struct Listed {
    short_id: String,
    time: String,
    #[serde(default)]
    tags: Vec<String>,
}

/// The tags of a backup. restic splits them at commas.
pub(super) fn tags(stack: &str, members: &[String]) -> Vec<String> {
    let members = members
        .iter()
        .map(|member| format!("data={}", member.replace('%', "%25").replace(',', "%2C")));
    [format!("stack={stack}")]
        .into_iter()
        .chain(members)
        .collect()
}

/// A repository.
pub(super) struct Restic<'w> {
    pub(super) repository: String,
    pub(super) credentials: Credentials,
    pub(super) work: &'w WorkDirectory,
    pub(super) cache: std::path::PathBuf,
}

impl Restic<'_> {
    /// Runs a command in a directory, and returns its output.
    pub(super) async fn run_in(
        &self,
        directory: &Path,
        arguments: &[&str],
        timeout: Duration,
    ) -> Result<String, AgentError> {
        let inherited = INHERITED
            .into_iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        let allowed = self
            .credentials
            .variables
            .iter()
            .filter(|(name, _)| RESTIC_VARIABLES.contains(&name.as_str()));
        let mut command = tokio::process::Command::new("restic");
        command
            .args(arguments)
            .current_dir(directory)
            .env_clear()
            .envs(inherited)
            .envs(allowed)
            .env("RESTIC_REPOSITORY", &self.repository)
            .env("RESTIC_PASSWORD", &*self.credentials.password)
            .env("RESTIC_CACHE_DIR", &self.cache)
            // /tmp may be in memory.
            .env("TMPDIR", &self.work.path)
            // If restic outlives the agent, the next one must not remove files under it.
            .stdin(self.work.lock.try_clone()?)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let child = command.spawn().map_err(|e| match e.kind() {
            ErrorKind::NotFound => AgentError::failed("restic is not installed")
                .help("install the package `restic` on the nodes, or run `wharfie node add --restic HOST`"),
            _ => AgentError::failed(format!("cannot run restic: {e}")),
        })?;
        if let Some(pid) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            // It may have ended already.
            let _ = setpriority_process(Some(pid), BACKGROUND_NICE);
        }
        let (verb, repository) = (arguments.first().unwrap_or(&""), &self.repository);
        let Ok(output) = tokio::time::timeout(timeout, child.wait_with_output()).await else {
            let text = format!(
                "`restic {verb}` got no answer from {repository} within {} s",
                timeout.as_secs()
            );
            return Err(AgentError::failed(text).help("check that this node reaches the storage"));
        };
        let output = output?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(AgentError::failed(format!(
            "`restic {verb}` on {repository}: {}",
            reason(&String::from_utf8_lossy(&output.stderr))
        )))
    }

    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String, AgentError> {
        self.run_in(&self.work.path, arguments, TIMEOUT).await
    }

    /// The backups that Wharfie has made, the latest first.
    pub(super) async fn list(&self) -> Result<Vec<SnapshotInfo>, AgentError> {
        let listed = self
            .run_in(
                &self.work.path,
                &["snapshots", "--json", "--no-lock", "--host", HOST],
                QUERY_TIMEOUT,
            )
            .await?;
        let listed = serde_json::from_str::<Option<Vec<Listed>>>(&listed);
        let listed = listed
            .map_err(|e| AgentError::failed(format!("the list of restic cannot be read: {e}")))?;
        let describe = |listed: Listed| {
            let tagged = |prefix: &'static str| {
                listed
                    .tags
                    .iter()
                    .filter_map(move |tag| tag.strip_prefix(prefix))
            };
            Some(SnapshotInfo {
                id: listed.short_id.clone(),
                stack: tagged("stack=").next()?.to_owned(),
                members: tagged("data=")
                    .map(|member| member.replace("%2C", ",").replace("%25", "%"))
                    .collect(),
                taken: listed
                    .time
                    .parse::<jiff::Timestamp>()
                    .ok()?
                    .as_millisecond(),
                cause: "backup".to_owned(),
                path: self.repository.clone(),
                ..SnapshotInfo::default()
            })
        };
        let mut all: Vec<SnapshotInfo> =
            listed.into_iter().flatten().filter_map(describe).collect();
        all.sort_by_key(|backup| std::cmp::Reverse(backup.taken));
        Ok(all)
    }

    /// The same, in a repository that is created if it does not exist. Before 0.17, restic fails alike for a missing
    /// repository and for one that does not answer, so only `init` tells them apart.
    pub(super) async fn list_or_create(&self) -> Result<Vec<SnapshotInfo>, AgentError> {
        match self.list().await {
            Err(failure) if failure.help.is_none() => {
                match self.run_in(&self.work.path, &["init"], QUERY_TIMEOUT).await {
                    Ok(_) => Ok(Vec::new()),
                    Err(_) => Err(failure),
                }
            }
            listed => listed,
        }
    }

    /// Backs up some entries of a directory.
    pub(super) async fn back_up(
        &self,
        directory: &Path,
        entries: &[&str],
        tags: &[String],
    ) -> Result<(), AgentError> {
        let tags = tags.join(",");
        let options = ["backup", "--quiet", "--host", HOST, "--tag", &tags, "--"];
        self.run_in(directory, &[&options, entries].concat(), TIMEOUT)
            .await
            .map(drop)
    }

    /// Downloads a backup into a directory, and verifies it.
    pub(super) async fn restore(&self, id: &str, directory: &Path) -> Result<(), AgentError> {
        let target = directory.to_string_lossy();
        let mut arguments = vec!["restore", "--quiet", "--verify", "--target", &target];
        // Since 0.15.
        if self.run(&["restore", "--help"]).await?.contains("--sparse") {
            arguments.push("--sparse");
        }
        arguments.extend(["--", id]);
        self.run(&arguments).await.map(drop)
    }

    /// Removes the backups with some tags that a policy does not keep, and their data.
    pub(super) async fn forget(
        &self,
        tags: &[String],
        keep: &[(&str, u64)],
    ) -> Result<(), AgentError> {
        let policy: Vec<String> = keep
            .iter()
            .map(|(period, count)| format!("--keep-{period}={count}"))
            .collect();
        let tags = tags.join(",");
        // The paths differ from one backup to the next.
        let options = [
            "forget",
            "--quiet",
            "--prune",
            "--host",
            HOST,
            "--tag",
            &tags,
            "--group-by",
            "tags",
        ];
        self.run(&Vec::from_iter(
            options.into_iter().chain(policy.iter().map(String::as_str)),
        ))
        .await
        .map(drop)
    }
}

/// The line of restic's output that says why it has failed.
fn reason(errors: &str) -> String {
    let mut lines = errors
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    let line = lines
        .clone()
        .rfind(|line| line.contains("Fatal: "))
        .or_else(|| lines.next());
    let line = line.unwrap_or("it has failed without a message");
    // With `--json`, later versions wrap it.
    let wrapped = serde_json::from_str::<serde_json::Value>(line).ok();
    let line = wrapped
        .as_ref()
        .and_then(|json| json["message"].as_str()?.lines().next())
        .unwrap_or(line);
    wharfie_compose::printable(line.trim_start_matches("Fatal: "))
        .chars()
        .take(500)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_people_write_them() {
        let text = "\u{feff}# S3\r\nexport AWS_ACCESS_KEY_ID = \"a b\"\r\n\r\nAWS_SECRET_ACCESS_KEY=c=d\r\n";
        let expected = [
            ("AWS_ACCESS_KEY_ID", "a b"),
            ("AWS_SECRET_ACCESS_KEY", "c=d"),
        ];
        assert_eq!(
            parse_variables(text),
            Ok(expected
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into())
        );
        for wrong in [
            "hunter2",
            "hunter2=",
            "RESTIC_PASSWORD_COMMAND=hunter2",
            "LD_PRELOAD=hunter2",
        ] {
            let error = parse_variables(wrong).unwrap_err();
            assert!(
                error.starts_with("line 1") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn the_reason_is_the_fatal_line() {
        let plain = "Save(<data/1>) returned error, retrying\nFatal: wrong password or no key found\nmore\n";
        let json = r#"{"message_type":"exit_error","code":12,"message":"Fatal: wrong password or no key found\nmore"}"#;
        assert_eq!(
            [reason(plain), reason(json)],
            ["wrong password or no key found"; 2]
        );
    }
}
