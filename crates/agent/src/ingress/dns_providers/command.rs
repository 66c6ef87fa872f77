//! A program that writes records at any DNS provider. For challenges, it has the arguments of lego's provider `exec`.

use std::process::Stdio;
use std::time::Duration;

use wharfie_core::ingress::certificates::Credentials;

use super::ProviderError;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// Characters at the end of its error output that a message has.
const MAX_MESSAGE_CHARS: usize = 300;

/// The last line of a program's output, without secrets.
pub(in crate::ingress) fn last_line(output: &[u8], credentials: &Credentials) -> String {
    let text = String::from_utf8_lossy(output);
    let line = text.trim().lines().last().unwrap_or_default().to_owned();
    let secrets = credentials.values().map(|secret| secret.trim());
    let secrets = secrets.filter(|secret| secret.len() >= 8);
    let line = secrets.fold(line, |line, secret| line.replace(secret, "***"));
    line.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Runs the program with the credentials as variables, and returns its exit code if that is one of the `expected`. Failures count as
/// temporary.
pub(in crate::ingress) async fn run(
    program: &str,
    credentials: &Credentials,
    arguments: &[&str],
    expected: &[i32],
) -> Result<i32, ProviderError> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).envs(credentials).kill_on_drop(true);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let run = async { command.spawn()?.wait_with_output().await };
    let why = match tokio::time::timeout(COMMAND_TIMEOUT, run).await {
        Ok(Ok(output)) => match output.status.code() {
            Some(code) if expected.contains(&code) => return Ok(code),
            _ => format!(
                "{}: {}",
                output.status,
                last_line(&output.stderr, credentials)
            ),
        },
        Ok(Err(error)) => format!("{error}; the program has to be on every node"),
        Err(_) => format!("it did not end within {} s", COMMAND_TIMEOUT.as_secs()),
    };
    Err(ProviderError::Delayed(format!(
        "`{program} {}` failed: {why}",
        arguments.first().unwrap_or(&"")
    )))
}
