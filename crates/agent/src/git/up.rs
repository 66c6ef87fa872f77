//! Runs the command that deploys a checkout. It reaches the agent, and through it the Engines, only by a socket of its
//! own, at which it has the rights of the stack's owner.

use std::convert::Infallible;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::task::JoinSet;
use wharfie_api::routes;
use wharfie_core::cluster::presence::Partition;
use wharfie_core::git::{
    self, DeployOrder, DeployReport, Inputs, Outcome, Phase, Preview, StackKind,
};
use wharfie_core::model::origin::Commit;

use super::GitManager;
use super::checkout::{Fetched, Scratch};
use super::credentials::Credentials;
use super::deploy::Work;
use super::poll::{Polled, moved_on};
use super::program::{Git, PrivateDir};
use crate::boot::own_program;
use crate::error::AgentError;
use crate::handler::{Origin, error_response};
use crate::nodes::proxy::serve_as;

const MAX_ERROR_CHARS: usize = 1_500;
const MAX_WARNINGS: usize = 10;

/// The exit code of a command that has lost an agent or an Engine, or lacks a right.
const UNAVAILABLE: i32 = 4;

/// The files of a commit for one command.
pub(super) struct Checkout {
    pub(super) fetched: Arc<Fetched>,
    dir: Scratch,
    private_dir: PrivateDir,
}

impl Checkout {
    pub(super) async fn write(
        manager: &GitManager,
        polled: &Polled,
        fetched: Arc<Fetched>,
        dir: Scratch,
    ) -> Result<Self, AgentError> {
        let repository = &polled.repository;
        let key = &polled.credentials.submodule_key;
        let git = if key.is_empty() {
            Arc::clone(&polled.git)
        } else {
            let credentials = Credentials {
                private_key: key.clone(),
                ..polled.credentials.clone()
            };
            let url = polled.git.url.clone();
            Arc::new(Git::new(
                &manager.context,
                url,
                &repository.settings.ca,
                &credentials,
                Some(&repository.host_keys),
            )?)
        };
        let checkout = Self {
            fetched,
            dir,
            private_dir: PrivateDir::create(&manager.context)?,
        };
        checkout
            .fetched
            .write_files(
                &checkout.files(),
                &git,
                &repository.settings.skipped_submodules,
            )
            .await?;
        Ok(checkout)
    }

    fn files(&self) -> PathBuf {
        self.dir.0.join("files")
    }

    /// The order for a stack. A preview gets none of the secrets of its main stack.
    pub(super) fn order(
        &self,
        polled: &Polled,
        stack: &str,
        commit: Commit,
        preview: Option<Preview>,
    ) -> DeployOrder {
        let credentials = polled.credentials.clone();
        let mut settings = polled.repository.settings.clone();
        if let StackKind::Folder(folder) = StackKind::of(stack, &commit.repository).1 {
            folder.clone_into(&mut settings.path);
        }
        let (variables, sops_key, supplied) = match preview {
            Some(_) => (
                credentials.preview_variables,
                credentials.preview_sops_key,
                [].into(),
            ),
            None => (
                credentials.variables,
                credentials.sops_key,
                credentials.supplied,
            ),
        };
        DeployOrder {
            stack: stack.to_owned(),
            checkout: self.files(),
            checkouts: self.dir.0.parent().unwrap_or(&self.dir.0).to_owned(),
            socket: self.private_dir.0.join("sock"),
            private_dir: self.private_dir.0.clone(),
            variables_file: credentials.variables_file,
            is_confirmed: polled.repository.confirmed.get(stack) == Some(&commit.id),
            settings,
            commit,
            variables,
            sops_key,
            supplied,
            preview,
            ..DeployOrder::default()
        }
    }
}

/// Guards the socket of one command, and records its requests.
#[derive(Default)]
pub(super) struct Gate {
    /// Unset for a command that may not change its stack.
    work: Weak<Work>,
    stack: String,
    report_file: PathBuf,
    fetched: Weak<Fetched>,
    has_changed_stack: AtomicBool,
    was_stopped: AtomicBool,
    was_forbidden: AtomicBool,
}

impl Gate {
    pub(super) fn closed(order: &DeployOrder) -> Self {
        Self {
            stack: order.stack.clone(),
            report_file: order.report_file(),
            ..Self::default()
        }
    }

    /// What the command has reported so far. Passes its inputs on to the polls.
    pub(super) async fn read_report(&self) -> DeployReport {
        let bytes = tokio::fs::read(&self.report_file).await.unwrap_or_default();
        let mut report: DeployReport = serde_json::from_slice(&bytes).unwrap_or_default();
        if let (Some(work), Some(fetched)) = (self.work.upgrade(), self.fetched.upgrade())
            && let Some(paths) = report.inputs.take()
        {
            work.running
                .inputs
                .get_or_init(|| Inputs::of(paths, &fetched.listing));
        }
        report
    }

    /// Lets the command change its stack only while its commit is the right one. The build before that can take long.
    async fn admit_change(&self) -> Result<(), AgentError> {
        let work = self
            .work
            .upgrade()
            .ok_or_else(|| AgentError::failed("no deployment is going on"))?;
        work.check_is_current().await?;
        self.read_report().await;
        self.has_changed_stack.store(true, Ordering::SeqCst);
        work.turn.lock().take();
        Ok(())
    }
}

async fn guard(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let is_change = request.method() == Method::POST
        && request.uri().path() == routes::STACK_CHANGE.at([&gate.stack]).target();
    if is_change && let Err(failure) = gate.admit_change().await {
        gate.was_stopped.store(true, Ordering::SeqCst);
        return error_response(StatusCode::CONFLICT, failure);
    }
    let response = next.run(request).await;
    gate.was_forbidden
        .fetch_or(response.status() == StatusCode::FORBIDDEN, Ordering::SeqCst);
    response
}

/// Text from a commit, for a line of `status`.
fn one_line(text: &str) -> String {
    let line = text.lines().collect::<Vec<_>>().join(" ");
    wharfie_compose::printable(&line)
        .chars()
        .take(MAX_ERROR_CHARS)
        .collect()
}

pub(super) fn for_status(warnings: &[String]) -> Vec<String> {
    let shown = warnings.iter().take(MAX_WARNINGS);
    shown.map(|text| one_line(text)).collect()
}

impl GitManager {
    /// Serves a command's connections until it is dropped.
    async fn serve(
        &self,
        name: &str,
        listener: UnixListener,
        api: Router,
    ) -> Result<Infallible, AgentError> {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await?;
            // Each request has a connection, so an owner who loses a right loses it here too.
            let caller = self.caller(name)?;
            connections.spawn(serve_as(
                Box::new(stream),
                api.clone(),
                (caller, Origin::User),
            ));
        }
    }

    /// Runs the command for an order of a repository to its end.
    pub(super) async fn run_order(
        &self,
        name: &str,
        order: &DeployOrder,
        gate: &Arc<Gate>,
        [stdout, stderr]: [Stdio; 2],
    ) -> Result<Output, AgentError> {
        let listener = UnixListener::bind(&order.socket)?;
        let mut child = {
            let mut command = own_program();
            command
                .args(["--ansi", "never", "--progress", "plain", "git-deploy"])
                .current_dir(&order.checkout);
            if !self.caller(name)?.principal.is_admin() {
                // The node's logins to registries are for admins.
                command.env("DOCKER_CONFIG", &order.private_dir);
            }
            command
                .stdin(Stdio::piped())
                .stdout(stdout)
                .stderr(stderr)
                .spawn()?
        };
        let input = serde_json::to_vec(order).map_err(|e| AgentError::internal(e.to_string()))?;
        let ended = async {
            if let Some(mut pipe) = child.stdin.take() {
                pipe.write_all(&input).await?;
            }
            child.wait_with_output().await
        };
        let api = self
            .api()
            .layer(from_fn_with_state(Arc::clone(gate), guard));
        tokio::select! {
            ended = ended => Ok(ended?),
            Err(failure) = self.serve(name, listener, api) => Err(failure),
        }
    }
}

impl Work {
    async fn check_is_current(&self) -> Result<(), AgentError> {
        // The other half may have deployed a later commit, and the last write wins when the two meet again.
        if self.manager.context.snapshot().partition == Partition::Half {
            let branch = if self.preview.is_some() {
                &self.claim.branch
            } else {
                &self.polled.repository.settings.branch
            };
            let head = self.polled.git.heads(branch).await?.head_of(branch);
            if head.is_none_or(|(_, id)| id != self.claim.commit.id) {
                return Err(moved_on());
            }
        }
        self.obstacle()
            .map_or(Ok(()), |why| Err(AgentError::failed(why)))
    }

    pub(super) async fn up(
        self: &Arc<Self>,
        checkout: &Checkout,
        order: DeployOrder,
    ) -> Result<Outcome, AgentError> {
        let gate = Arc::new(Gate {
            work: Arc::downgrade(self),
            fetched: Arc::downgrade(&checkout.fetched),
            ..Gate::closed(&order)
        });
        let (writer, output) = pipe::pipe()?;
        let writer = writer.into_blocking_fd()?;
        let command = self.manager.run_order(
            &self.polled.name,
            &order,
            &gate,
            [writer.try_clone()?.into(), writer.into()],
        );
        let collected = async {
            self.running.collect(output).await;
            Ok(())
        };
        let (Output { status, .. }, ()) = tokio::try_join!(command, collected)?;
        let report = gate.read_report().await;
        let phase = match status.code() {
            Some(0) => Phase::Deployed,
            _ if gate.was_stopped.load(Ordering::SeqCst) => Phase::Interrupted,
            Some(UNAVAILABLE) if !gate.was_forbidden.load(Ordering::SeqCst) => Phase::Interrupted,
            Some(_) => Phase::Failed,
            None => Phase::Interrupted,
        };
        let error = match report.error {
            _ if status.success() => String::new(),
            Some(error) => error,
            None => format!("its command has ended with {status}"),
        };
        Ok(Outcome {
            may_pass: git::may_pass(&error) && !gate.has_changed_stack.load(Ordering::SeqCst),
            warnings: for_status(&report.warnings),
            needs: report.needs,
            ..Outcome::of(phase, one_line(&error))
        })
    }
}
