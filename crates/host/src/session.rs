//! Terminals and commands in containers.

use std::pin::Pin;
use std::time::Duration;

use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ExecConfig, Mount, MountType};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, ResizeContainerTTYOptionsBuilder, ResizeExecOptionsBuilder,
};
use futures_util::{Stream, StreamExt};
use tokio::io::AsyncWrite;
use tokio::time::Instant;
use wharfie_compose::model::{Project, Service};
use wharfie_core::Observed;
use wharfie_core::model::labels;

use crate::compiled_here;
use crate::streams::Output;
use crate::translate::{self, ContainerRef, ContainerSpec};
use crate::{CreatedContainer, Engine, Error};

/// The error of runc for a frozen container. The Engine does not know of the freeze for a snapshot, so it accepts the command,
/// and sends this as its output.
const FROZEN: &str = "cannot exec in a paused container";
/// How long a command waits for the end of a freeze.
const THAW_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a silent command may take to get a process, and the pause between checks and attempts.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of an attempt to start a command.
pub enum ExecStart {
    /// It runs, or has run. A detached command has no session.
    Started(Option<Box<Session>>),
    /// The container is frozen for a snapshot, and the command has not run. Prepare it again.
    Frozen,
}

/// A command to run inside a running container.
#[derive(Debug, Clone, Default)]
pub struct ExecOptions {
    /// The command with its arguments.
    pub command: Vec<String>,
    /// `NAME=value` entries, which override the container's environment.
    pub environment: Vec<String>,
    /// User, instead of the container's.
    pub user: String,
    /// Working directory, instead of the container's.
    pub working_dir: String,
    /// Allocate a terminal.
    pub tty: bool,
    /// Attach standard input.
    pub interactive: bool,
    /// Run with extended privileges.
    pub privileged: bool,
    /// Do not wait for the command.
    pub detach: bool,
}

/// What a session is attached to.
#[derive(Debug, Clone)]
enum Target {
    Exec(String),
    Container(String),
}

/// A connection to a command or a container: its output, its input and the size of its terminal.
pub struct Session {
    /// The output, until the command or container exits.
    pub output: Pin<Box<dyn Stream<Item = Result<Output, Error>> + Send>>,
    /// The input. Shutting it down closes the standard input.
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
    engine: Engine,
    target: Target,
}

impl Session {
    /// Sets the size of the terminal, in characters.
    ///
    /// # Errors
    /// The Engine refuses: the command may have ended.
    pub async fn resize(&self, width: u16, height: u16) -> Result<(), Error> {
        self.resizer().resize(width, height).await
    }

    /// A handle that resizes the terminal while the session is in use elsewhere.
    #[must_use]
    pub fn resizer(&self) -> Resizer {
        Resizer {
            engine: self.engine.clone(),
            target: self.target.clone(),
        }
    }

    /// The exit code, once the output has ended.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    pub fn exit_code(&self) -> impl Future<Output = Result<i64, Error>> + Send + use<> {
        // The future must not borrow the session: its streams cannot be shared between threads.
        let engine = self.engine.clone();
        let target = self.target.clone();
        async move {
            match target {
                Target::Container(id) => engine.wait(&id).await,
                Target::Exec(id) => {
                    let inspected = engine.docker.inspect_exec(&id).await;
                    let inspected = inspected
                        .map_err(|e| Error::from_engine("cannot ask for the exit code", e))?;
                    Ok(inspected.exit_code.unwrap_or(0))
                }
            }
        }
    }
}

/// Resizes a session's terminal.
#[derive(Debug, Clone)]
pub struct Resizer {
    engine: Engine,
    target: Target,
}

impl Resizer {
    /// Sets the size of the terminal, in characters.
    ///
    /// # Errors
    /// The Engine refuses: the command may have ended.
    #[compiled_here]
    pub async fn resize(&self, width: u16, height: u16) -> Result<(), Error> {
        let w = i32::from(width);
        let h = i32::from(height);
        let docker = &self.engine.docker;
        match &self.target {
            Target::Exec(id) => {
                let options = ResizeExecOptionsBuilder::default().w(w).h(h).build();
                docker.resize_exec(id, options).await
            }
            Target::Container(id) => {
                let options = ResizeContainerTTYOptionsBuilder::default()
                    .w(w)
                    .h(h)
                    .build();
                docker.resize_container_tty(id, options).await
            }
        }
        .map_err(|e| Error::from_engine("cannot resize the terminal", e))
    }
}

/// A one-off container of a service (`run`).
pub struct OneOff<'a> {
    /// Project.
    pub project: &'a Project,
    /// The service, with the options of `run` already applied.
    pub service: &'a Service,
    /// The observed state, which links and shared namespaces refer to.
    pub seen: &'a Observed,
    /// Name of the container.
    pub name: String,
    /// Whether it gets the service's network aliases.
    pub use_aliases: bool,
    /// Whether the Engine removes the container when it exits.
    pub auto_remove: bool,
    /// Files that the agent has prepared: path in the container, and path on the host.
    pub files: Vec<(String, String)>,
}

impl Engine {
    /// Runs a command in a container (`POST /containers/{id}/exec`). Returns `None` if it is
    /// detached.
    ///
    /// # Errors
    /// The Engine refuses: the container does not run, or has no such command.
    #[compiled_here]
    pub async fn exec(
        &self,
        container: &str,
        options: &ExecOptions,
    ) -> Result<Option<Session>, Error> {
        let first_try = Instant::now();
        loop {
            let id = self.create_exec(container, options).await?;
            match self.start_exec(container, id, options, first_try).await? {
                ExecStart::Started(session) => return Ok(session.map(|session| *session)),
                ExecStart::Frozen => tokio::time::sleep(START_POLL_INTERVAL).await,
            }
        }
    }

    /// Starts a prepared command. A minute after `first_try`, a freeze counts as the command's failure.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn start_exec(
        &self,
        container: &str,
        id: String,
        options: &ExecOptions,
        first_try: Instant,
    ) -> Result<ExecStart, Error> {
        let mut started = self.attach_exec(container, id.clone(), options).await;
        let was_frozen = match &mut started {
            Ok(Some(session)) => self.has_met_freeze(&id, session).await,
            Ok(None) => false,
            Err(error) => error.to_string().contains(FROZEN),
        };
        if was_frozen && first_try.elapsed() < THAW_TIMEOUT {
            return Ok(ExecStart::Frozen);
        }
        Ok(ExecStart::Started(started?.map(Box::new)))
    }

    /// Waits until a command runs or has output, and returns whether a freeze has kept it from running. The session loses no
    /// output, and has got no input yet.
    async fn has_met_freeze(&self, id: &str, session: &mut Session) -> bool {
        let has_no_process = async || {
            self.docker
                .inspect_exec(id)
                .await
                .is_ok_and(|exec| exec.pid == Some(0))
        };
        let runs = async {
            while has_no_process().await {
                tokio::time::sleep(START_POLL_INTERVAL).await;
            }
        };
        let mut output =
            std::mem::replace(&mut session.output, Box::pin(futures_util::stream::empty()))
                .peekable();
        let says_frozen = tokio::select! {
            first = Pin::new(&mut output).peek() => {
                matches!(first, Some(Ok(first)) if String::from_utf8_lossy(&first.bytes).contains(FROZEN))
            }
            _ = tokio::time::timeout(START_TIMEOUT, runs) => false,
        };
        session.output = Box::pin(output);
        says_frozen && has_no_process().await
    }

    /// Prepares a command, and returns its id.
    ///
    /// # Errors
    /// The Engine refuses: the container does not run.
    #[compiled_here]
    pub async fn create_exec(
        &self,
        container: &str,
        options: &ExecOptions,
    ) -> Result<String, Error> {
        let text = |s: &str| (!s.is_empty()).then(|| s.to_owned());
        let context = || format!("cannot run a command in {container}");
        let config = ExecConfig {
            attach_stdin: Some(options.interactive),
            attach_stdout: Some(!options.detach),
            attach_stderr: Some(!options.detach),
            tty: Some(options.tty),
            env: (!options.environment.is_empty()).then(|| options.environment.clone()),
            cmd: Some(options.command.clone()),
            privileged: options.privileged.then_some(true),
            user: text(&options.user),
            working_dir: text(&options.working_dir),
            ..ExecConfig::default()
        };
        let created = self.docker.create_exec(container, config).await;
        Ok(created.map_err(|e| Error::from_engine(context(), e))?.id)
    }

    /// Asks the Engine to start a prepared command. Returns `None` if it is detached.
    async fn attach_exec(
        &self,
        container: &str,
        id: String,
        options: &ExecOptions,
    ) -> Result<Option<Session>, Error> {
        let context = || format!("cannot run a command in {container}");
        let start = StartExecOptions {
            detach: options.detach,
            tty: options.tty,
            output_capacity: None,
        };
        match self
            .docker
            .start_exec(&id, Some(start))
            .await
            .map_err(|e| Error::from_engine(context(), e))?
        {
            StartExecResults::Detached => Ok(None),
            StartExecResults::Attached { output, input } => Ok(Some(Session {
                output: Box::pin(output.map(|o| convert_output(o, "the command's output"))),
                input,
                engine: self.clone(),
                target: Target::Exec(id),
            })),
        }
    }

    /// Runs a command until it exits, and returns its exit code and output.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn exec_until_exit(
        &self,
        container: &str,
        options: &ExecOptions,
    ) -> Result<(i64, String), Error> {
        let Some(mut session) = self.exec(container, options).await? else {
            return Ok((0, String::new()));
        };
        let mut text = Vec::new();
        while let Some(output) = session.output.next().await {
            text.extend_from_slice(&output?.bytes);
        }
        let code = session.exit_code().await?;
        Ok((code, String::from_utf8_lossy(&text).into_owned()))
    }

    /// Attaches to a container (`POST /containers/{id}/attach`).
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn attach(&self, container: &str, stdin: bool) -> Result<Session, Error> {
        self.attach_until(container, stdin, None).await
    }

    /// Like [`Self::attach`], with other detach keys than Ctrl-P Ctrl-Q. On a terminal the Engine
    /// looks for these keys in the input, and ignores everything after them.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn attach_until(
        &self,
        container: &str,
        stdin: bool,
        keys: Option<&str>,
    ) -> Result<Session, Error> {
        let mut options = AttachContainerOptionsBuilder::default()
            .stream(true)
            .stdin(stdin)
            .stdout(true)
            .stderr(true);
        if let Some(keys) = keys {
            options = options.detach_keys(keys);
        }
        let options = options.build();
        let attached = self.docker.attach_container(container, Some(options)).await;
        let attached =
            attached.map_err(|e| Error::from_engine(format!("cannot attach to {container}"), e))?;
        Ok(Session {
            output: Box::pin(
                attached
                    .output
                    .map(|o| convert_output(o, "the container's output")),
            ),
            input: attached.input,
            engine: self.clone(),
            target: Target::Container(container.to_owned()),
        })
    }

    /// Creates a one-off container without starting it.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn create_one_off(&self, one_off: &OneOff<'_>) -> Result<CreatedContainer, Error> {
        let mut others: std::collections::BTreeMap<String, Vec<ContainerRef>> =
            std::collections::BTreeMap::new();
        for c in one_off.seen.containers.iter().filter(|c| !c.oneoff) {
            let other = ContainerRef {
                id: c.id.clone(),
                name: c.name.clone(),
            };
            others.entry(c.service.clone()).or_default().push(other);
        }
        let image = wharfie_core::model::names::image(one_off.project, one_off.service);
        let image = self.image(&image).await?.unwrap_or_default();
        let names = one_off.service.networks.keys();
        let names = names.filter_map(|key| Some(&one_off.project.networks.get(key)?.name));
        let given = names.filter_map(|name| {
            let labels = &one_off.seen.networks.get(name)?.labels;
            let resolver = labels.get(labels::RESOLVER)?.parse().ok()?;
            let given = translate::NetworkAssignment {
                resolver: Some(resolver),
                ..translate::NetworkAssignment::default()
            };
            Some((name.clone(), given))
        });
        let request = ContainerSpec {
            bundle_paths: Default::default(),
            given: given.collect(),
            project: one_off.project,
            service: one_off.service,
            number: 1,
            oneoff: true,
            image,
            others: &others,
            inherited: std::collections::BTreeMap::new(),
            socket: self.socket(),
            contents: None,
            linked_ports: self.linked_ports(one_off.project, one_off.service).await,
        };
        let mut request = translate::request(&request, &one_off.name, self.api());
        if let Some(host) = &mut request.body.host_config {
            host.restart_policy = None;
            host.auto_remove = Some(one_off.auto_remove);
        }
        if one_off.use_aliases {
            let in_body = request
                .body
                .networking_config
                .iter_mut()
                .flat_map(|n| n.endpoints_config.iter_mut().flatten());
            let endpoints = in_body
                .map(|(_, e)| e)
                .chain(request.connections.iter_mut().map(|(_, e)| e));
            for endpoint in endpoints {
                endpoint
                    .aliases
                    .get_or_insert_default()
                    .push(one_off.service.name.clone());
            }
        }
        if one_off.service.stdin_open {
            request.body.attach_stdin = Some(true);
            request.body.stdin_once = Some(true);
        }
        // The command may run on another host than the one with those directories.
        request
            .body
            .labels
            .get_or_insert_default()
            .remove(labels::USER_DIRECTORIES);
        let is_prepared = |target: &String| one_off.files.iter().any(|(t, _)| t == target);
        request.injected.retain(|file| !is_prepared(&file.target));
        let mounts = one_off.files.iter().map(|(target, source)| Mount {
            typ: Some(MountType::BIND),
            source: Some(source.clone()),
            target: Some(target.clone()),
            read_only: Some(true),
            ..Mount::default()
        });
        let host = request.body.host_config.get_or_insert_default();
        host.mounts.get_or_insert_default().extend(mounts);
        let platform = &one_off.service.platform;
        let kept = self
            .store_files_in_memory(&one_off.name, &mut request)
            .await?;
        let made = self
            .create(&one_off.name, &one_off.name, platform, request)
            .await;
        self.finish_files(made, kept).await
    }
}

fn convert_output(
    item: Result<bollard::container::LogOutput, bollard::errors::Error>,
    what: &str,
) -> Result<Output, Error> {
    item.map(Into::into)
        .map_err(|e| Error::from_engine(format!("cannot read {what}"), e))
}
