//! Runs the command that deploys a checkout. It reaches the agent, and through it the Engines, only by a socket of its
//! own, at which it has the rights of the stack's owner.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio::net::unix::pipe;
use tokio::task::JoinSet;
use wharfie_api::routes;
use wharfie_core::git::{DeployOrder, Phase};
use wharfie_core::origin::Commit;
use wharfie_core::presence::Partition;

use super::deploy::{Outcome, Work};
use super::program::PrivateDir;
use crate::boot::own_program;
use crate::error::AgentError;
use crate::handler::{Origin, error_response};
use crate::nodes::proxy::serve_as;

/// Bytes of output that are kept. Every node stores them.
const MAX_LOG_BYTES: usize = 32 << 10;

const MAX_ERROR_CHARS: usize = 600;
/// Shorter values, such as `1`, occur in any text.
const MIN_HIDDEN_BYTES: usize = 4;

/// The exit code of a command that has lost an agent or an Engine, or lacks a right.
const UNAVAILABLE: i32 = 4;

/// Guards the socket of one deployment, and records the command's requests.
struct Gate {
    work: std::sync::Weak<Work>,
    was_stopped: AtomicBool,
    was_forbidden: AtomicBool,
}

/// Lets the command change its stack only while its commit is the right one. The build before that can take long.
async fn guard(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let checked = match gate.work.upgrade() {
        Some(work)
            if request.method() == Method::POST
                && request.uri().path() == routes::STACK_CHANGE.at([&work.stack]).target() =>
        {
            work.check_is_current().await
        }
        Some(_) => Ok(()),
        None => Err(AgentError::failed("the deployment has ended")),
    };
    if let Err(failure) = checked {
        gate.was_stopped.store(true, Ordering::SeqCst);
        return error_response(StatusCode::CONFLICT, failure);
    }
    let response = next.run(request).await;
    gate.was_forbidden
        .fetch_or(response.status() == StatusCode::FORBIDDEN, Ordering::SeqCst);
    response
}

/// Reads to the end, and returns the last whole lines.
async fn tail(mut output: pipe::Receiver) -> String {
    let (mut kept, mut buffer) = (Vec::new(), vec![0; MAX_LOG_BYTES]);
    while let Ok(count @ 1..) = output.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..count]);
        if let Some(excess @ 1..) = kept.len().checked_sub(MAX_LOG_BYTES) {
            let rest_of_line = kept[excess..]
                .iter()
                .position(|byte| *byte == b'\n')
                .map_or(0, |at| at + 1);
            kept.drain(..excess + rest_of_line);
        }
    }
    String::from_utf8_lossy(&kept).into_owned()
}

/// Puts the names of variables in place of their values. Viewers see the error of a deployment.
fn without_values(text: String, variables: &BTreeMap<String, String>) -> String {
    let mut telling: Vec<_> = variables
        .iter()
        .filter(|(_, value)| value.len() >= MIN_HIDDEN_BYTES)
        .collect();
    telling.sort_by_key(|(_, value)| Reverse(value.len()));
    telling.into_iter().fold(text, |text, (name, value)| {
        let name = format!("${{{name}}}");
        text.replace(value, &name)
            .replace(&value.escape_debug().to_string(), &name)
    })
}

impl Work {
    async fn check_is_current(&self) -> Result<(), AgentError> {
        let branch = &self.claim.branch;
        // The other half may have deployed a later commit, and the last write wins when the two meet again.
        if self.manager.context.snapshot().partition == Partition::Half
            && self.polled.git.heads(branch).await?.commits.get(branch)
                != Some(&self.claim.commit.id)
        {
            return Err(AgentError::failed("the branch has moved on"));
        }
        self.obstacle()
            .map_or(Ok(()), |why| Err(AgentError::failed(why)))
    }

    /// Serves the command's connections until it is dropped.
    async fn serve(
        &self,
        listener: UnixListener,
        gate: Arc<Gate>,
    ) -> Result<Infallible, AgentError> {
        let api = self.manager.api().layer(from_fn_with_state(gate, guard));
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await?;
            // Each request has a connection, so an owner who loses a right loses it here too.
            let caller = self.manager.caller(&self.polled.name)?;
            connections.spawn(serve_as(
                Box::new(stream),
                api.clone(),
                (caller, Origin::User),
            ));
        }
    }

    pub(super) async fn up(
        self: &Arc<Self>,
        checkout: PathBuf,
        commit: &Commit,
    ) -> Result<Outcome, AgentError> {
        let (dir, credentials) = (
            PrivateDir::create(&self.manager.context)?,
            &self.polled.credentials,
        );
        let order = DeployOrder {
            stack: self.stack.clone(),
            checkout,
            checkouts: tokio::fs::canonicalize(self.manager.checkouts()).await?,
            socket: dir.0.join("sock"),
            failure_file: dir.0.join("failure"),
            settings: self.polled.repository.settings.clone(),
            commit: commit.clone(),
            variables: if self.preview.is_some() {
                &credentials.preview_variables
            } else {
                &credentials.variables
            }
            .clone(),
            preview: self.preview.clone(),
        };
        let listener = UnixListener::bind(&order.socket)?;
        let gate = Arc::new(Gate {
            work: Arc::downgrade(self),
            was_stopped: AtomicBool::default(),
            was_forbidden: AtomicBool::default(),
        });
        let (writer, output) = pipe::pipe()?;
        let mut child = {
            let (writer, mut command) = (writer.into_blocking_fd()?, own_program());
            command
                .args(["--ansi", "never", "--progress", "plain", "git-deploy"])
                .current_dir(&order.checkout);
            if !self.manager.caller(&self.polled.name)?.principal.is_admin() {
                // The node's logins to registries are for admins.
                command.env("DOCKER_CONFIG", &dir.0);
            }
            command
                .stdin(Stdio::piped())
                .stdout(writer.try_clone()?)
                .stderr(writer)
                .spawn()?
        };
        let input = serde_json::to_vec(&order).map_err(|e| AgentError::internal(e.to_string()))?;
        let ended = async {
            if let Some(mut pipe) = child.stdin.take() {
                pipe.write_all(&input).await?;
            }
            let (log, status) = tokio::join!(tail(output), child.wait());
            status.map(|status| (log, status))
        };
        let (log, status) = tokio::select! {
            ended = ended => ended?,
            Err(failure) = self.serve(listener, Arc::clone(&gate)) => return Err(failure),
        };
        let phase = match status.code() {
            Some(0) => {
                return Ok(Outcome {
                    log,
                    ..Outcome::of(Phase::Deployed, "")
                });
            }
            _ if gate.was_stopped.load(Ordering::SeqCst) => Phase::Interrupted,
            Some(UNAVAILABLE) if !gate.was_forbidden.load(Ordering::SeqCst) => Phase::Interrupted,
            Some(_) => Phase::Failed,
            None => Phase::Interrupted,
        };
        let error = tokio::fs::read_to_string(&order.failure_file)
            .await
            .unwrap_or_else(|_| format!("its command has ended with {status}"));
        let error = without_values(error, &order.variables);
        let error = wharfie_compose::printable(&error.lines().collect::<Vec<_>>().join(" "))
            .chars()
            .take(MAX_ERROR_CHARS)
            .collect();
        Ok(Outcome { phase, error, log })
    }
}
