//! Health checks that find a new container healthy as soon as it is, whatever their `interval` says.
//!
//! Since API 1.44 the Engine checks at `start_interval` until the first success, as long as `start_period` lasts, and counts no
//! failure meanwhile. So that period is extended over the time in which the container could have become healthy anyway. The Engine
//! would then call it unhealthy too late, which [`is_overdue`] makes up for.

use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, HealthConfig, HealthStatusEnum,
};
use jiff::{SignedDuration, Timestamp};
use wharfie_core::model::labels;
use wharfie_core::model::observed::{Container, Health, HealthCheck};
use wharfie_spawn::join_all;

use crate::observe::INSPECT_TIMEOUT;
use crate::{ApiVersion, Engine};

const MILLISECOND: i64 = 1_000_000;
/// The Engine's defaults.
const DEFAULT_INTERVAL: i64 = 30_000 * MILLISECOND;
const DEFAULT_RETRIES: i64 = 3;
/// Pause between early checks. Each starts a process in the container, and dozens of containers may start together.
const EARLY_INTERVAL: i64 = 500 * MILLISECOND;
/// Pause between those of a container that replaces a running one. A rollout starts few of these at a time.
const EARLY_INTERVAL_OF_SUCCESSOR: i64 = 100 * MILLISECOND;
/// Makes sure that an early check begins after the container's time is up.
const LAST_CHECK_MARGIN: i64 = 1_000 * MILLISECOND;

pub(crate) fn timing(config: Option<&HealthConfig>) -> HealthCheck {
    config.map_or_default(|config| HealthCheck {
        is_enabled: config
            .test
            .iter()
            .flatten()
            .next()
            .map(|kind| kind != "NONE"),
        interval: config.interval.unwrap_or(0),
        retries: config.retries.unwrap_or(0),
        start_period: config.start_period.unwrap_or(0),
        start_interval: config.start_interval.unwrap_or(0),
    })
}

/// The check that a container runs: its own values, else those of its image, else the defaults.
fn effective(own: HealthCheck, image: HealthCheck) -> HealthCheck {
    let first = |values: [i64; 3]| values.into_iter().find(|value| *value > 0).unwrap_or(0);
    HealthCheck {
        is_enabled: own.is_enabled.or(image.is_enabled),
        interval: first([own.interval, image.interval, DEFAULT_INTERVAL]),
        retries: first([own.retries, image.retries, DEFAULT_RETRIES]),
        start_period: first([own.start_period, image.start_period, 0]),
        start_interval: first([own.start_interval, image.start_interval, 0]),
    }
}

/// Gives a new container early checks, unless its file or its image has a `start_interval`.
pub(crate) fn add(
    body: &mut ContainerCreateBody,
    image: HealthCheck,
    api: ApiVersion,
    is_successor: bool,
) {
    let check = effective(timing(body.healthcheck.as_ref()), image);
    let early = if is_successor {
        EARLY_INTERVAL_OF_SUCCESSOR
    } else {
        EARLY_INTERVAL
    };
    if api < ApiVersion(1, 44)
        || check.is_enabled != Some(true)
        || check.start_interval > 0
        || check.interval <= early
    {
        return;
    }
    let extension = check
        .interval
        .saturating_mul(check.retries)
        .saturating_add(LAST_CHECK_MARGIN);
    let config = body.healthcheck.get_or_insert_default();
    config.start_interval = Some(early);
    config.start_period = Some(check.start_period.saturating_add(extension));
    let labels = body.labels.get_or_insert_default();
    labels.insert(
        labels::START_PERIOD.to_owned(),
        check.start_period.to_string(),
    );
}

/// Whether a container has failed its health check for as long as its settings allow. Its status does not say: the Engine marks
/// every stopped container as unhealthy.
pub(crate) fn is_unhealthy(container: &ContainerInspectResponse, now: Timestamp) -> bool {
    let health = container
        .state
        .as_ref()
        .and_then(|state| state.health.as_ref());
    let streak = health.and_then(|health| health.failing_streak);
    streak >= Some(check_of(container).retries) || is_overdue(container, now) == Some(true)
}

fn check_of(container: &ContainerInspectResponse) -> HealthCheck {
    let config = container
        .config
        .as_ref()
        .and_then(|c| c.healthcheck.as_ref());
    effective(timing(config), HealthCheck::default())
}

/// Whether a container would be unhealthy by now without early checks. `None` if it has had none, or has passed one.
fn is_overdue(container: &ContainerInspectResponse, now: Timestamp) -> Option<bool> {
    let labels = container.config.as_ref()?.labels.as_ref()?;
    let start_period: i64 = labels.get(labels::START_PERIOD)?.parse().ok()?;
    let state = container.state.as_ref()?;
    let health = state.health.as_ref()?;
    let last = health.log.as_ref()?.last()?;
    if health.status == Some(HealthStatusEnum::HEALTHY) || last.exit_code == Some(0) {
        return None;
    }
    let time = |text: &Option<String>| text.as_ref()?.parse::<Timestamp>().ok();
    let started = time(&state.started_at)?;
    let began = time(&last.start)?;
    let check = check_of(container);
    let pauses = SignedDuration::from_nanos(
        start_period.saturating_add(check.interval.saturating_mul(check.retries)),
    );
    // The pause begins when a check ends, so slow checks give a container more time.
    let checking = time(&last.end)?
        .duration_since(began)
        .saturating_mul(i32::try_from(check.retries).ok()?);
    Some(
        began.duration_since(started) >= pauses
            && now.duration_since(started) >= pauses.saturating_add(checking),
    )
}

impl Engine {
    /// Marks the listed containers as unhealthy that the Engine calls starting only because of early checks.
    pub(crate) async fn mark_overdue(&self, containers: &mut [Container]) {
        let starting = containers.iter_mut().filter(|c| {
            c.health == Health::Starting && c.labels.contains_key(labels::START_PERIOD)
        });
        let marks = starting.map(|container| async {
            let inspected =
                tokio::time::timeout(INSPECT_TIMEOUT, self.inspect(&container.id)).await;
            if matches!(inspected, Ok(Ok(found)) if is_unhealthy(&found, Timestamp::now())) {
                container.health = Health::Unhealthy;
                container.status = container.status.replace("health: starting", "unhealthy");
            }
        });
        join_all(marks).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SECOND: i64 = 1_000 * MILLISECOND;

    /// The start period and the start interval that a container gets, in milliseconds.
    fn added(own: serde_json::Value, image: serde_json::Value) -> Option<(i64, i64)> {
        let mut body: ContainerCreateBody =
            serde_json::from_value(json!({ "Healthcheck": own })).unwrap();
        let image: Option<HealthConfig> = serde_json::from_value(image).unwrap();
        add(&mut body, timing(image.as_ref()), ApiVersion(1, 44), false);
        body.labels?;
        let check = timing(body.healthcheck.as_ref());
        Some((
            check.start_period / MILLISECOND,
            check.start_interval / MILLISECOND,
        ))
    }

    #[test]
    fn early_checks_cover_the_time_that_the_file_and_the_image_allow() {
        let command = json!({"Test": ["CMD", "true"]});
        assert_eq!(added(command.clone(), json!(null)), Some((91_000, 500)));
        let of_image =
            json!({"Test": ["CMD", "true"], "Interval": 10 * SECOND, "StartPeriod": 60 * SECOND});
        assert_eq!(
            added(json!({"Retries": 2}), of_image.clone()),
            Some((81_000, 500))
        );
        assert_eq!(added(json!({"Test": ["NONE"]}), of_image), None);
        assert_eq!(added(json!({"StartInterval": SECOND}), command), None);
        assert_eq!(added(json!({"Retries": 2}), json!(null)), None);
    }

    #[test]
    fn a_container_is_unhealthy_when_it_would_have_been_without_them() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let is_unhealthy_after = |began: i64, ended: i64, now: i64| {
            let last = json!({"Start": at(began).to_string(), "End": at(ended).to_string(), "ExitCode": 1});
            let container = json!({
                "Config": {"Labels": {labels::START_PERIOD: "0"}, "Healthcheck": {"Interval": 10 * SECOND}},
                "State": {"StartedAt": at(0).to_string(), "Health": {"Status": "starting", "FailingStreak": 0, "Log": [last]}},
            });
            is_unhealthy(&serde_json::from_value(container).unwrap(), at(now))
        };
        assert!(is_unhealthy_after(30, 30, 30));
        assert!(
            !is_unhealthy_after(29, 29, 40),
            "a later check may still pass"
        );
        assert!(
            !is_unhealthy_after(30, 35, 44),
            "three checks would take 15 seconds"
        );
        assert!(is_unhealthy_after(30, 35, 45));
    }
}
