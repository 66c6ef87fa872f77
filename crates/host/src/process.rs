//! The process of a container or of a command, for callers that may be restarted while it runs.

use bollard::models::{
    ContainerStateStatusEnum as Status, ContainerUpdateBody, RestartPolicy, RestartPolicyNameEnum,
};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use wharfie_compose::model::Service;

use crate::{Engine, Error, compiled_here, translate};

/// The state of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    /// The Engine does not know it.
    Unknown,
    /// It was never started.
    Created,
    /// It runs.
    Running,
    /// It has ended.
    Exited {
        /// Its exit code.
        code: i64,
        /// How long it ran, if the Engine says so.
        duration_ms: Option<i64>,
    },
}

impl Engine {
    /// The state of a container's main process.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn process_state(&self, container: &str) -> Result<ProcessState, Error> {
        let state = match self.inspect(container).await {
            Err(e) if e.is_not_found() => return Ok(ProcessState::Unknown),
            inspected => inspected?.state.unwrap_or_default(),
        };
        let millis =
            |time: Option<String>| Some(time?.parse::<jiff::Timestamp>().ok()?.as_millisecond());
        Ok(match state.status {
            Some(Status::CREATED) => ProcessState::Created,
            _ if state.running == Some(true) => ProcessState::Running,
            _ => ProcessState::Exited {
                code: state.exit_code.unwrap_or(-1),
                duration_ms: millis(state.finished_at)
                    .zip(millis(state.started_at))
                    .map(|(end, start)| (end - start).max(0)),
            },
        })
    }

    /// The state of a command (`GET /exec/{id}/json`). The Engine forgets it some minutes after its end.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn exec_state(&self, id: &str) -> Result<ProcessState, Error> {
        let inspected = self.docker.inspect_exec(id).await;
        Ok(
            match inspected.map_err(|e| Error::from_engine("cannot inspect a command", e)) {
                Err(e) if e.is_not_found() => ProcessState::Unknown,
                Err(e) => return Err(e),
                Ok(exec) if exec.running == Some(true) => ProcessState::Running,
                Ok(exec) => {
                    exec.exit_code
                        .map_or(ProcessState::Created, |code| ProcessState::Exited {
                            code,
                            duration_ms: None,
                        })
                }
            },
        )
    }

    /// Kills a command with its process group. The Engine has no request for this.
    ///
    /// # Errors
    /// This process does not see the host's processes, or may not signal them.
    #[compiled_here]
    pub async fn kill_exec(&self, id: &str) -> Result<(), Error> {
        let exec = self
            .docker
            .inspect_exec(id)
            .await
            .map_err(|e| Error::from_engine("cannot inspect a command", e))?;
        if exec.running != Some(true) {
            return Ok(());
        }
        let pid = exec
            .pid
            .and_then(|pid| i32::try_from(pid).ok())
            .filter(|pid| *pid > 1);
        // In another PID namespace the number belongs to another process.
        let is_inside = |pid: &i32| {
            let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
            exec.container_id
                .as_ref()
                .is_some_and(|container| groups.contains(container))
        };
        let pid = pid.filter(is_inside).and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| {
            Error::Local("the agent does not see the command's process".to_owned())
        })?;
        let killed =
            kill_process_group(pid, Signal::KILL).or_else(|_| kill_process(pid, Signal::KILL));
        killed.map_err(|e| Error::Local(format!("cannot kill the command: {e}")))
    }

    /// Whether the Engine restarts a container by itself.
    ///
    /// # Errors
    /// The Engine cannot be reached or has no such container.
    #[compiled_here]
    pub async fn restarts_itself(&self, id: &str) -> Result<bool, Error> {
        let policy = self
            .inspect(id)
            .await?
            .host_config
            .and_then(|host| host.restart_policy);
        Ok(
            matches!(policy, Some(RestartPolicy { name: Some(name), .. }) if !matches!(name, RestartPolicyNameEnum::NO | RestartPolicyNameEnum::EMPTY)),
        )
    }

    /// Gives a container the restart policy of a service, or none (`POST /containers/{id}/update`).
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn set_restart_policy<'a>(
        &'a self,
        id: &'a str,
        service: Option<&'a Service>,
    ) -> Result<(), Error> {
        let restart_policy = service
            .and_then(translate::restart_policy)
            .or_else(translate::no_restart);
        let body = ContainerUpdateBody {
            restart_policy,
            ..ContainerUpdateBody::default()
        };
        let updated = self.docker.update_container(id, body).await;
        updated.map_err(|e| Error::from_engine(format!("cannot set the restart policy of {id}"), e))
    }
}
