//! Reads how a container has fared.

use std::collections::VecDeque;
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, ContainerStateStatusEnum as Status};
use futures_util::StreamExt;
use wharfie_core::State;
use wharfie_core::model::outcome::{ContainerOutcome, LogLine};
use wharfie_core::model::{labels, names};

use crate::lines::Lines;
use crate::{Engine, Error, LogOptions, compiled_here};

/// Most text in the last lines of a container.
const MAX_LOG_BYTES: usize = 32 << 10;
/// Time for reading them. A logging plugin may hang.
const LOG_TIMEOUT: Duration = Duration::from_secs(2);

impl Engine {
    /// The state of a container, with up to `lines` last lines. They are missing if the logging driver cannot be read.
    ///
    /// # Errors
    /// The Engine cannot be reached or has no such container.
    #[compiled_here]
    pub async fn outcome(&self, id: &str, lines: usize) -> Result<ContainerOutcome, Error> {
        let (inspected, lines) = tokio::join!(self.inspect(id), self.last_lines(id, lines));
        Ok(ContainerOutcome {
            lines,
            ..outcome(inspected?)
        })
    }

    async fn last_lines(&self, id: &str, count: usize) -> Vec<LogLine> {
        if count == 0 {
            return Vec::new();
        }
        let options = LogOptions {
            tail: Some(count),
            timestamps: true,
            ..LogOptions::default()
        };
        let mut kept = VecDeque::new();
        let mut bytes = 0;
        let mut keep = |lines: Vec<LogLine>| {
            for line in lines {
                bytes += line.text.len();
                kept.push_back(line);
                while bytes > MAX_LOG_BYTES || kept.len() > count {
                    bytes -= kept.pop_front().map_or(0, |line| line.text.len());
                }
            }
        };
        let mut lines = Lines::default();
        let read = async {
            let mut log = std::pin::pin!(self.logs(id, &options));
            while let Some(Ok(output)) = log.next().await {
                keep(lines.add(&output));
            }
        };
        let _ = tokio::time::timeout(LOG_TIMEOUT, read).await;
        keep(lines.finish());
        kept.into()
    }
}

fn outcome(inspected: ContainerInspectResponse) -> ContainerOutcome {
    let is_unhealthy = crate::early_checks::is_unhealthy(&inspected, jiff::Timestamp::now());
    let config = inspected.config.unwrap_or_default();
    let all_labels = config.labels.unwrap_or_default();
    let label = |key: &str| all_labels.get(key).cloned().unwrap_or_default();
    let reported = inspected.state.unwrap_or_default();
    let state = match reported.status {
        Some(Status::RUNNING) => State::Running,
        Some(Status::PAUSED) => State::Paused,
        Some(Status::RESTARTING) => State::Restarting,
        Some(Status::CREATED) | None => State::Created,
        Some(_) => State::Exited,
    };
    let has_ended = matches!(state, State::Exited | State::Restarting);
    let health = reported.health.unwrap_or_default();
    let last_check = health.log.and_then(|mut checks| checks.pop());
    let health_output = last_check.and_then(|check| {
        let code = check.exit_code.filter(|code| *code != 0)?;
        let output = check.output.filter(|text| !text.trim().is_empty());
        Some(output.unwrap_or_else(|| format!("exit code {code}, no output")))
    });
    let created = inspected.created.and_then(|time| time.parse().ok());
    let name = inspected.name.unwrap_or_default();
    let id = inspected.id.unwrap_or_default();
    let name = final_name(name.trim_start_matches('/'));
    ContainerOutcome {
        name: names::before_previous(name, &id).unwrap_or(name).to_owned(),
        id,
        stack: label(labels::PROJECT),
        service: label(labels::SERVICE),
        number: if label(labels::ONEOFF).eq_ignore_ascii_case("true") {
            0
        } else {
            label(labels::NUMBER).parse().unwrap_or(0)
        },
        state,
        exit_code: if has_ended { reported.exit_code } else { None },
        out_of_memory: has_ended && reported.oom_killed == Some(true),
        restarts: u32::try_from(inspected.restart_count.unwrap_or(0)).unwrap_or(0),
        is_unhealthy,
        health_output,
        created: created.map_or(0, jiff::Timestamp::as_millisecond),
        ..ContainerOutcome::default()
    }
}

/// A container's name without the short id that it begins with while another container has the final name.
fn final_name(name: &str) -> &str {
    match name.split_once('_') {
        Some((id, rest)) if id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit()) => rest,
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_named_without_its_temporary_prefix() {
        assert_eq!(final_name("f73c3cbb819d_shop-web-1"), "shop-web-1");
        assert_eq!(final_name("twelveletter_web_1"), "twelveletter_web_1");
    }
}
