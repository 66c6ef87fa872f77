//! Runs hooks, and waits for the conditions of dependencies.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bollard::models::{ContainerStateStatusEnum, HealthStatusEnum};
use wharfie_compose::model::{Condition, Hook, Service};
use wharfie_core::model::deploy_defaults::{PORT_IS_CLOSED, PORT_TIMEOUT_MS};
use wharfie_core::stack::reconcile::{meets_condition, misses_condition};
use wharfie_core::support::shell;
use wharfie_time::Backoff;

use super::Executor;
use crate::session::ExecOptions;
use crate::{Error, early_checks};

/// Interval for checking what other nodes report.
const REMOTE_POLL_INTERVAL: Duration = Duration::from_millis(30);
/// Pauses between the checks whether a new container serves.
const SERVING_PAUSES: Backoff = Backoff::from_millis(10, 100);
/// Time that another node has to start or replace an optional dependency, before a report of its failure counts.
const OPTIONAL_DEPENDENCY_GRACE: Duration = Duration::from_secs(10);

/// A replacement is known by its id until it gets the name of its predecessor.
fn is_replacement(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}

fn subject(service: &str, name: &str) -> String {
    if is_replacement(name) {
        format!("the new container of {service}")
    } else {
        format!("container {name}")
    }
}

impl Executor<'_> {
    pub(super) async fn run_hooks(
        &self,
        service: &str,
        container: &str,
        which: impl Fn(&Service) -> &Vec<Hook>,
        kind: &str,
    ) -> Result<(), Error> {
        let Some(service) = self.service(service) else {
            return Ok(());
        };
        for hook in which(service) {
            let options = ExecOptions {
                command: hook.command.clone().unwrap_or_default(),
                environment: hook
                    .environment
                    .iter()
                    .map(|(k, v)| v.as_ref().map_or_else(|| k.clone(), |v| format!("{k}={v}")))
                    .collect(),
                user: hook.user.clone(),
                working_dir: hook.working_dir.clone(),
                privileged: hook.privileged,
                ..ExecOptions::default()
            };
            let ended = Box::pin(self.engine.exec_until_exit(container, &options));
            let (code, output) = self.step_slots.release_while(ended).await?;
            if code != 0 {
                return Err(Error::Local(format!(
                    "{kind} of {}: `{}` exited with code {code}: {}",
                    service.name,
                    options.command.join(" "),
                    output.trim()
                )));
            }
        }
        Ok(())
    }

    /// Waits until a container of another node meets a condition, according to that node's reports. If a required one
    /// fails, its own node reports that, and the coordinator cancels this wait.
    pub(super) async fn wait_for_remote(
        &self,
        name: &str,
        condition: Condition,
        is_required: bool,
    ) -> Result<(), Error> {
        let find = self.context.elsewhere;
        let began = Instant::now();
        loop {
            if let Some(container) = find.and_then(|find| find(name)) {
                if meets_condition(condition, &container) {
                    return Ok(());
                }
                if !is_required
                    && began.elapsed() >= OPTIONAL_DEPENDENCY_GRACE
                    && let Some(why) = misses_condition(condition, &container)
                {
                    return Err(Error::Wait(format!("container {name} {why}")));
                }
            }
            if self.failed.load(Ordering::Relaxed) || self.is_cancelled() {
                return Err(Error::Cancelled(format!("waiting for container {name}")));
            }
            tokio::time::sleep(REMOTE_POLL_INTERVAL).await;
        }
    }

    /// Waits until a container can take requests: it is healthy, or else has opened the port of its route.
    pub(super) async fn wait_until_serving(&self, service: &str, name: &str) -> Result<(), Error> {
        self.wait(service, name, Condition::Started).await?;
        let subject = subject(service, name);
        let id = if is_replacement(name) {
            name.to_owned()
        } else {
            self.find_task(service, name).map_or_default(|(_, id)| id)
        };
        let began = tokio::time::Instant::now();
        let mut round = 1;
        while self
            .context
            .serves
            .is_some_and(|serves| !id.is_empty() && !serves(service, &id))
        {
            if self.failed.load(Ordering::Relaxed) || self.is_cancelled() {
                return Err(Error::Cancelled(format!("waiting for {subject}")));
            }
            if began.elapsed() > Duration::from_millis(PORT_TIMEOUT_MS.unsigned_abs()) {
                return Err(Error::Wait(format!("{subject} {PORT_IS_CLOSED}")));
            }
            tokio::time::sleep(SERVING_PAUSES.pause(round)).await;
            round += 1;
            // It may have ended meanwhile.
            self.wait(service, name, Condition::Started).await?;
        }
        Ok(())
    }

    /// Waits until a container of a service meets a condition. `Started` is the condition of
    /// `--wait`: the container is running, and it is healthy if the service or the image has a
    /// health check.
    pub(super) async fn wait(
        &self,
        service: &str,
        name: &str,
        condition: Condition,
    ) -> Result<(), Error> {
        let mut pause = Duration::from_millis(20);
        loop {
            let inspected = self.engine.inspect(name).await?;
            let is_unhealthy = early_checks::is_unhealthy(&inspected, jiff::Timestamp::now());
            let state = inspected.state.unwrap_or_default();
            let status = state.status.unwrap_or(ContainerStateStatusEnum::EMPTY);
            let code = state.exit_code.unwrap_or(0);
            let ended = matches!(
                status,
                ContainerStateStatusEnum::EXITED
                    | ContainerStateStatusEnum::STOPPED
                    | ContainerStateStatusEnum::DEAD
            );
            let runs = matches!(
                status,
                ContainerStateStatusEnum::RUNNING | ContainerStateStatusEnum::PAUSED
            );
            let health = match state.health.and_then(|h| h.status) {
                Some(HealthStatusEnum::STARTING) if is_unhealthy => {
                    Some(HealthStatusEnum::UNHEALTHY)
                }
                health => health,
            };
            let is_replacement = is_replacement(name);
            let subject = subject(service, name);
            // One that fails is removed.
            let logs = if is_replacement {
                "logs --previous"
            } else {
                "logs"
            };
            // Its restart policy must not hide a crash. The exit code is there until the next start.
            let has_crashed = is_replacement && status == ContainerStateStatusEnum::RESTARTING;
            match condition {
                Condition::CompletedSuccessfully if ended && code == 0 => return Ok(()),
                Condition::CompletedSuccessfully if ended => {
                    return Err(Error::Wait(format!(
                        "container {name} exited with code {code}, but it must end with 0"
                    )));
                }
                Condition::CompletedSuccessfully => {}
                Condition::Started if ended && code == 0 => {
                    return Err(Error::Wait(format!(
                        "{service} has finished (code 0), but it is expected to keep running; if it is a job, let a service depend on it with service_completed_successfully"
                    )));
                }
                _ if ended || has_crashed => {
                    return Err(Error::Wait(format!(
                        "{subject} exited with code {code}; `wharfie {logs} {operand}` shows its output",
                        operand = shell::operand(service)
                    )));
                }
                Condition::Started | Condition::Healthy => match health {
                    Some(HealthStatusEnum::HEALTHY) => return Ok(()),
                    Some(HealthStatusEnum::UNHEALTHY) => {
                        return Err(Error::Wait(format!(
                            "{subject} is unhealthy; `wharfie {logs} {operand}` shows its output",
                            operand = shell::operand(service)
                        )));
                    }
                    Some(HealthStatusEnum::STARTING) => {}
                    _ if !runs => {}
                    _ if condition == Condition::Started => return Ok(()),
                    _ => {
                        return Err(Error::Wait(format!(
                            "container {name} has no health check, but another service waits until it is healthy"
                        )));
                    }
                },
            }
            if self.failed.load(Ordering::Relaxed) || self.is_cancelled() {
                return Err(Error::Cancelled(format!("waiting for container {name}")));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 5 / 4).min(Duration::from_millis(200));
        }
    }
}
