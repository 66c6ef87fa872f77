//! Checks the jobs of a project, and the references between them.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{JobSettings, Schedule, is_job, jobs_of, labels, schedule};
use crate::consistency::find_cycle;
use crate::model::{Project, Service};

/// Longest name of a job, in bytes.
const MAX_NAME_BYTES: usize = 128;

/// Whether a text can be the name of a job.
#[must_use]
pub fn is_name(text: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&text.len())
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

/// Whether a text is the URL of a webhook.
pub(crate) fn is_url(text: &str) -> bool {
    text != "https" && crate::ingress::is_redirect(text)
}

/// Turns labels of other schedulers into jobs where the file asks for it, and checks all jobs.
pub(crate) fn check_stack(project: &mut Project, fault: &mut dyn FnMut(String, String)) {
    labels::convert(project, fault);
    let top = project.extensions.get("x-wharfie").unwrap_or(&Value::Null);
    for key in ["schedule", "before-rollout"]
        .into_iter()
        .filter(|key| top.get(key).is_some())
    {
        fault(
            format!("x-wharfie.{key}"),
            format!("`{key}` belongs to a service: set it there"),
        );
    }
    let mut paths: BTreeMap<String, String> = BTreeMap::new();
    let mut earlier: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, service) in &project.services {
        if service
            .extensions
            .get("x-wharfie")
            .is_some_and(|x| x.get("job-labels").is_some())
        {
            let message =
                "`job-labels` belongs to the whole file: set it at its top level".to_owned();
            fault(format!("services.{name}.x-wharfie.job-labels"), message);
        }
        for (i, mut job) in jobs_of(service).into_iter().enumerate() {
            let path = format!("services.{name}.x-wharfie.schedule[{i}]");
            if let Err((key, why)) = check_job(service, &job) {
                fault(
                    format!("{path}.{key}"),
                    format!("job `{}`: {why}", job.name),
                );
            }
            if paths.insert(job.name.clone(), path.clone()).is_some() {
                fault(
                    path,
                    format!("two jobs are called `{}`: give each a `name`", job.name),
                );
            }
            let needed = service
                .depends_on
                .keys()
                .filter_map(|other| project.services.get(other));
            job.after.extend(
                needed
                    .filter(|s| is_job(s))
                    .flat_map(jobs_of)
                    .map(|other| other.name),
            );
            earlier.insert(job.name, job.after);
        }
    }
    for (name, others) in &earlier {
        for other in others.iter().filter(|other| !earlier.contains_key(*other)) {
            fault(
                format!("{}.after", paths[name]),
                format!("job `{name}` comes after `{other}`, which is not a job"),
            );
        }
    }
    if let Some(cycle) = find_cycle(&earlier, |others| others.iter().collect()) {
        fault(
            format!("{}.after", paths[&cycle[0]]),
            format!("dependency cycle of jobs: {}", cycle.join(" -> ")),
        );
    }
}

/// The error is the key of the first invalid setting, and the reason.
fn check_job(service: &Service, job: &JobSettings) -> Result<(), (&'static str, String)> {
    if !is_name(&job.name) {
        return Err((
            "name",
            format!("a name may have at most {MAX_NAME_BYTES} letters, digits, `.`, `_` and `-`"),
        ));
    }
    schedule::time_zone(&job.time_zone).map_err(|why| ("time-zone", why))?;
    if !job.cron.is_empty() {
        Schedule::parse(&job.cron, &job.time_zone).map_err(|why| ("cron", why.0))?;
    }
    let durations = [
        ("jitter", job.jitter),
        ("timeout", job.timeout),
        ("retry-pause", job.retry_pause),
        ("deadline", job.deadline),
    ];
    if let Some((key, _)) = durations
        .into_iter()
        .find(|(_, ms)| ms.is_some_and(|ms| ms < 0))
    {
        return Err((key, format!("`{key}` cannot be negative")));
    }
    let (key, why) = match &job.exec {
        Some(command) if command.is_empty() => ("exec", "`exec` needs a command"),
        Some(_) if is_job(service) => (
            "exec",
            "`exec` needs a service that keeps running, but this one is a job itself",
        ),
        None if !job.user.is_empty() => (
            "user",
            "`user` applies only to `exec`: set the `user` of the service instead",
        ),
        _ => return Ok(()),
    };
    Err((key, why.to_owned()))
}
