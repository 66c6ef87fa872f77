//! Carries out requests: decides, writes the desired state, then has every node do its part.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use wharfie_api::{Durable, Fault, LocalTasksRequest, Message, Request, What};
use wharfie_cluster::Record;
use wharfie_core::controller::Requested;
use wharfie_core::desired::setting_changes;
use wharfie_core::{Intent, Stack, rollout};

use super::local::Work;
use super::status::Coordinator;
use super::store::unfinished;
use super::worker::{Locked, StackState, StackWorker};
use super::{StackManager, fan_out};
use crate::context::now;
use crate::error::AgentError;
use crate::forward::forward_counted;
use crate::handler::{ActiveRequest, IfRevision, error_response, read_json, stream_lines};

/// Time after which a client is told that it waits for another request.
const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(300);

/// Result of a request.
pub(super) struct Done {
    revision: Option<u64>,
    durable: Option<Durable>,
    warnings: Vec<String>,
    /// The desired state after the request.
    stack: Option<Arc<Stack>>,
    /// Revisions that the services are rolled out to.
    goals: BTreeMap<String, String>,
}

/// Converts a single failure into a list of faults.
pub(super) fn one(failure: AgentError) -> Vec<Fault> {
    vec![failure.into()]
}

/// `POST /v1/stacks/{name}`: carries out a request on the node that coordinates the stack. The response has one message
/// per line. If the client disconnects, the work is cancelled.
pub(super) async fn act(
    State(manager): State<Arc<StackManager>>,
    Path(name): Path<String>,
    request: HttpRequest,
) -> Response {
    let coordinator = manager.coordinator(&name, &request);
    let (parts, mut asked) = match read(request).await {
        Ok(read) => read,
        Err(answer) => return answer,
    };
    let of_header = parts
        .extensions
        .get::<IfRevision>()
        .and_then(|expected| expected.0);
    asked.if_revision = asked.if_revision.or(of_header);
    let on = asked.on.as_deref().map(|on| manager.context.nodes.find(on));
    if let Some(Err(failure)) = on {
        return error_response(StatusCode::BAD_REQUEST, failure);
    }
    let supported = manager.check_job_support(&asked);
    if let Err(failure) = supported.and_then(|()| manager.secrets.identity.check_support(&asked)) {
        return error_response(StatusCode::CONFLICT, failure);
    }
    let active_request = ActiveRequest::new(&manager.context.active_requests);
    if let What::Intent(intent) = &mut asked.what
        && let Err(failures) = manager.admit(&name, intent).await
    {
        return stream_lines(|tell, _| async move {
            let _ = tell.send(Message::Failed { failures });
        });
    }
    if let Coordinator::Other(node) = coordinator {
        // The home of a new stack is the node that received the request.
        asked.on = asked.on.or_else(|| Some(manager.context.nodes.id()));
        let body = serde_json::to_vec(&asked).unwrap_or_default();
        let mut request = HttpRequest::from_parts(parts, Body::from(body));
        request.headers_mut().remove(CONTENT_LENGTH);
        match forward_counted(&manager.context, &node, request).await {
            Ok(answer) => return answer,
            // The coordinator went down a moment ago, so this node takes over.
            Err(failure) => tracing::warn!(
                stack = name,
                "{}; this node handles the request instead",
                failure.text()
            ),
        }
    }
    let stacks = Arc::clone(&manager);
    stream_lines(|tell, cancelled| async move {
        stacks.act(name, asked, tell, cancelled).await;
        drop(active_request);
    })
}

/// Reads and parses a request. The error is the response to the client.
pub(super) async fn read(
    request: HttpRequest,
) -> Result<(axum::http::request::Parts, Request), Response> {
    let (parts, body) = request.into_parts();
    let asked = read_json(body).await?;
    Ok((parts, asked))
}

impl StackManager {
    /// Checks an intent against the limits, before anything is stored. Then encrypts its secrets and configs, since their
    /// contents leave this node only encrypted.
    async fn admit(&self, name: &str, intent: &mut Intent) -> Result<(), Vec<Fault>> {
        let before = self.context.cache.stack(name).map(|entry| entry.stack);
        let checked = intent.check_task_limits(before.as_deref());
        checked.map_err(|refusal| vec![Fault::from(refusal)])?;
        self.secrets.protect_intent(intent, true).await.map(drop)
    }

    /// Carries out a request, and reports its progress. When `cancel` becomes true, no new step starts. The new desired
    /// state remains, and repairs continue towards it.
    async fn act(
        self: Arc<Self>,
        name: String,
        request: Request,
        tell: UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) {
        let since = now();
        // A `before-rollout` job stores a part of the change in a version of its own.
        let before = self.context.cache.stack(&name).map(|entry| entry.stack);
        let word = match &request.what {
            What::Intent(intent) => intent.word(),
            What::Undo { .. } => "undo",
        };
        let mut span = self.context.tracer.begin(&format!("stack {word}"));
        span.set("wharfie.stack", name.as_str());
        let done = async {
            let request = self
                .run_before_rollout(&name, request, &tell, cancel.clone())
                .await?;
            self.carry_out_request(&name, (request, None), &tell, cancel.clone())
                .await
        };
        let followed = match span.around(Box::pin(done)).await {
            Ok(done) => {
                let of = (since, &done.goals);
                let rollouts = self.follow_rollouts(&name, of, &tell, &mut cancel);
                rollouts.await.map(|()| done)
            }
            Err(faults) => Err(faults),
        };
        let last = match followed {
            Ok(Done {
                revision,
                durable,
                warnings,
                stack,
                ..
            }) => Message::Done {
                revision,
                durable,
                warnings,
                changes: setting_changes(before.as_deref(), stack.as_deref()),
            },
            Err(failures) => {
                span.fail(failures.first().map_or("cancelled", |fault| &fault.what));
                Message::Failed { failures }
            }
        };
        // The client may be gone.
        let _ = tell.send(last);
    }

    /// Locks the state of a stack. Tells the client if it has to wait for another request.
    async fn lock_for<'w>(
        &self,
        worker: &'w StackWorker,
        tell: &UnboundedSender<Message>,
        cancel: &mut watch::Receiver<bool>,
    ) -> Result<Locked<'w>, Vec<Fault>> {
        let state = match tokio::time::timeout(WAIT_NOTICE_DELAY, worker.lock()).await {
            Ok(state) => state,
            Err(_) => {
                let _ = tell.send(Message::Waiting);
                tokio::select! {
                    state = worker.lock() => state,
                    _ = cancel.wait_for(|c| *c) => return Err(Vec::new()),
                }
            }
        };
        match self.context.is_closing() {
            true => Err(one(AgentError::failed("the agent is stopping: try again"))),
            false => Ok(state),
        }
    }

    /// Makes the secrets and configs of a stack readable for its nodes, before they need them. Returns the new records.
    async fn share_secrets(&self, state: &StackState, written: &Option<Record>) -> Vec<Record> {
        let (Some(stack), Some(record)) = (&state.controller.stack, written) else {
            return Vec::new();
        };
        if stack.project.secrets.is_empty() && stack.project.configs.is_empty() {
            return Vec::new();
        }
        // Nodes share a content only if a stack entitles the other node to it.
        self.context.nodes.send_records(vec![record.clone()]);
        let assignments = &state.controller.assignments;
        let shared = self.secrets.share_with_nodes(stack, assignments).await;
        shared.records
    }

    /// Decides, writes the result, asks the other nodes to do their parts, and executes this node's part. A `note`
    /// replaces the name of the command in the history.
    pub(super) async fn carry_out_request(
        self: &Arc<Self>,
        name: &str,
        (request, note): (Request, Option<&'static str>),
        tell: &UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<Done, Vec<Fault>> {
        let worker = self.worker(name);
        let _request = worker.request();
        let mut state = self.lock_for(&worker, tell, &mut cancel).await?;
        let revision = state
            .controller
            .stack
            .as_ref()
            .map_or(0, |_| state.revision);
        if let Some(expected) = request.if_revision.filter(|expected| *expected != revision) {
            let failure = AgentError::failed(format!(
                "stack {name} has revision {revision}, not {expected}"
            ));
            return Err(one(failure.help("nothing was changed")));
        }
        self.check_replicated(request.replicated).map_err(one)?;
        if matches!(&request.what, What::Intent(intent) if matches!(**intent, Intent::Up { .. })) {
            self.identify_builds(&worker, &mut state)
                .await
                .map_err(one)?;
        }
        let (parallel, replicated) = (request.parallel, request.replicated);
        let mut decided = self.decide(&state, request).await?;
        let word = note.unwrap_or(decided.intent.word());
        // Containers refer to networks, so the networks are written before the plan is made.
        let puts = std::mem::take(&mut decided.networks);
        let networks = self.networks.put_networks(puts, word).await.map_err(one)?;
        let before = state.controller.stack.clone();
        let planned = match decided.seen.take() {
            Some(seen) => {
                let local = decided.local_tasks();
                let of = (before.as_deref(), decided.project.clone(), local.as_ref());
                let planned = self.plan_here(name, &decided.intent, of, Some(seen));
                Some(planned.await.map_err(|e| vec![e.into()])?)
            }
            None => None,
        };
        let local_project = planned.as_ref().and_then(|(p, _)| p.project.clone());
        let project = local_project.or(decided.project);
        let Requested {
            change,
            placement,
            reset,
        } = decided.requested;
        let involved = self.involved(
            name,
            &decided.intent,
            &state.controller.assignments,
            &placement.assignments,
        );
        let unfinished = unfinished(&decided.intent, project.as_ref());
        let stopped = |state: &StackState| {
            let stack = state.controller.stack.as_ref();
            stack.map(|s| s.halted.clone()).unwrap_or_default()
        };
        let stopped_before = stopped(&state);
        // Nodes wait while the assignments and the stack do not match. The assignments are written first, so that no
        // node starts a task of the new version that is assigned to another one.
        let placed = self.write_placement(&mut state, placement, word).await;
        let placed = placed.map_err(one)?;
        let written = self.write_stack(&mut state, change, word, unfinished).await;
        let written = written.map_err(one)?;
        let shared = self.share_secrets(&state, &written).await;
        let stopped = stopped(&state);
        let stopped: BTreeSet<String> = stopped.difference(&stopped_before).cloned().collect();
        let records = networks
            .iter()
            .chain(&written)
            .chain(&placed)
            .chain(&shared);
        let records: Vec<Record> = records.cloned().collect();
        let share = LocalTasksRequest {
            intent: decided.intent.clone(),
            before: before.map(|stack| Box::new(stack.as_ref().clone())),
            records: fan_out::packed(&records),
            anew: reset.clone(),
            halted: stopped.clone(),
            parallel,
        };
        let answers = self.ask_others(name, involved, &share, tell).await;
        let elsewhere = Self::hear_others(answers, tell, cancel.clone());
        self.context.nodes.send_records(placed);
        self.context.nodes.send_records(networks);
        let written = match written {
            // The request changed nothing: its durability is that of the current state.
            None if replicated.is_some() && state.controller.stack.is_some() => {
                self.current(name).await.map_err(one)?
            }
            written => written,
        };
        // The change is replicated while this node executes its part.
        let durable = written.map(|record| tokio::spawn(self.replicate(record, replicated)));
        let here = async {
            let Some((prepared, plan)) = &planned else {
                return Ok(());
            };
            let work = Work {
                intent: &decided.intent,
                prepared,
                plan,
                reset: &reset,
                stopped: &stopped,
                parallel,
            };
            self.execute_request(&worker, &mut state, work, tell, cancel)
                .await
        };
        let (here, elsewhere) = tokio::join!(here, elsewhere);
        let mut faults = here.err().unwrap_or_default();
        faults.extend(elsewhere);
        if !faults.is_empty() {
            return Err(faults);
        }
        let warnings = crate::volume_ties::untie_removed(
            &self.context,
            name,
            &decided.intent,
            project.as_ref(),
        )
        .await;
        if matches!(decided.intent, Intent::Down { .. }) && state.controller.stack.is_none() {
            let mut gone = self.networks.release_networks(name);
            gone.extend(self.lan.release_stack_addresses(name));
            let gone = self.networks.put_networks(gone, word).await;
            self.context.nodes.send_records(gone.map_err(one)?);
            self.secrets.release_files(name).await.map_err(one)?;
        }
        let durable = match durable {
            Some(durable) => durable.await.ok().flatten(),
            None => None,
        };
        Ok(Done {
            revision: state.controller.stack.as_ref().map(|_| state.revision),
            durable,
            warnings,
            stack: state.controller.stack.clone(),
            goals: rollout::target_revisions(&state.controller.assignments),
        })
    }
}
