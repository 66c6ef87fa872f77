//! Jobs in Compose files: `x-wharfie.schedule`, and the job modes of `deploy.mode`.

mod check;
mod labels;
mod schedule;

use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use check::is_name;
pub(crate) use check::{check_stack, is_url};
pub(crate) use labels::shifted_times;
pub use labels::unread_labels;
pub use schedule::{Schedule, format_instant};

use crate::model::Service;

/// Handling of a run that is due while an earlier one has not ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Forbid,
    /// The new run waits.
    Queue,
    /// The earlier run is cancelled.
    Replace,
    /// Both run.
    Allow,
}

/// Handling of instants that passed without a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missed {
    /// The job waits for its next instant.
    Skip,
    /// One run makes up for all of them.
    Once,
}

/// The promise for a run whose fate no node can know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Guarantee {
    /// The run is reported as missed.
    #[default]
    AtMostOnce,
    /// The run is repeated.
    AtLeastOnce,
}

/// One entry of `x-wharfie.schedule`. Durations are in milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct JobSettings {
    /// Name of the job within its stack.
    pub name: String,
    /// The schedule; empty if the job has none.
    pub cron: String,
    /// Time zone of the schedule.
    pub time_zone: String,
    /// Longest delay of a start.
    #[serde(deserialize_with = "millis")]
    pub jitter: Option<i64>,
    /// Command to run in a container of the service. Without it, each run gets containers of its own.
    pub exec: Option<Vec<String>>,
    /// User of that command.
    pub user: String,
    /// Time limit of one attempt.
    #[serde(deserialize_with = "millis")]
    pub timeout: Option<i64>,
    /// Further attempts after a failure.
    pub retries: u32,
    /// Pause before the first retry.
    #[serde(deserialize_with = "millis")]
    pub retry_pause: Option<i64>,
    /// Delay after which a run that has not started counts as missed.
    #[serde(deserialize_with = "millis")]
    pub deadline: Option<i64>,
    /// Handling of overlapping runs.
    pub overlap: Overlap,
    /// Handling of missed runs. The default follows from the guarantee.
    pub missed: Option<Missed>,
    /// The promise for node failures and partitions.
    pub guarantee: Guarantee,
    /// Jobs that have to succeed first.
    pub after: Vec<String>,
    /// Image of another scheduler. Scheduled runs are skipped while a container of it runs.
    pub unless_running: String,
}

fn millis<'de, D: Deserializer<'de>>(d: D) -> Result<Option<i64>, D::Error> {
    let nanoseconds =
        crate::units::parse_duration(&String::deserialize(d)?).map_err(serde::de::Error::custom)?;
    Ok(Some(nanoseconds / 1_000_000).filter(|ms| *ms != 0))
}

fn entries(service: &Service) -> &[Value] {
    let list = service
        .extensions
        .get("x-wharfie")
        .and_then(|x| x.get("schedule")?.as_array());
    list.map_or(&[], Vec::as_slice)
}

/// Whether `deploy.mode` is `replicated-job` or `global-job`.
#[must_use]
pub fn has_job_mode(service: &Service) -> bool {
    service
        .deploy
        .as_ref()
        .is_some_and(|d| matches!(d.mode.as_str(), "replicated-job" | "global-job"))
}

/// Whether a service has containers only during its runs.
#[must_use]
pub fn is_job(service: &Service) -> bool {
    has_job_mode(service) || entries(service).iter().any(|entry| entry["exec"].is_null())
}

/// The jobs that a service defines.
#[must_use]
pub fn jobs_of(service: &Service) -> Vec<JobSettings> {
    let read = entries(service)
        .iter()
        .filter_map(|entry| JobSettings::deserialize(entry).ok());
    let mut jobs: Vec<JobSettings> = read.collect();
    if jobs.is_empty() && has_job_mode(service) {
        // Swarm repeats a failed task as its restart policy says.
        let policy = service
            .deploy
            .as_ref()
            .and_then(|d| d.restart_policy.as_ref());
        let policy = policy.filter(|p| p.condition != "none");
        jobs.push(JobSettings {
            retries: policy
                .and_then(|p| p.max_attempts?.try_into().ok())
                .unwrap_or(0),
            retry_pause: policy.and_then(|p| Some(p.delay?.0 / 1_000_000)),
            ..JobSettings::default()
        });
    }
    for job in jobs.iter_mut().filter(|job| job.name.is_empty()) {
        job.name.clone_from(&service.name);
    }
    jobs
}
