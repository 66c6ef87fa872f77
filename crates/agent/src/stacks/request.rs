//! Accepts a request, passes it to the stack's coordinator, and reports its progress to the client.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Request as HttpRequest, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use wharfie_access::Caller;
use wharfie_api::{Fault, Message, Request, What};
use wharfie_compose::model::Project;
use wharfie_core::model::condition::{Code, Condition, Subject};
use wharfie_core::model::desired::{Definition, setting_changes};
use wharfie_core::{Intent, promote, updates};

use super::StackManager;
use super::carry_out::Done;
use super::rollouts::Followed;
use super::status::Coordinator;
use crate::bundles;
use crate::context::now;
use crate::error::AgentError;
use crate::forward::forward_counted;
use crate::handler::{ActiveRequest, IfRevision, Origin, error_response, read_json, stream_lines};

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
    if parts.extensions.get() != Some(&Origin::Node) {
        asked.author = parts
            .extensions
            .get::<Caller>()
            .map_or_default(|caller| caller.principal.name.clone());
    }
    let on = asked.on.as_deref().map(|on| manager.context.nodes.find(on));
    if let Some(Err(failure)) = on {
        return error_response(StatusCode::BAD_REQUEST, failure);
    }
    manager.context.nodes.wait_for_first_reports().await;
    if let Err(failure) = manager.check_requirements(&name, &asked.what).await {
        return error_response(StatusCode::CONFLICT, failure);
    }
    let is_from_this_host = parts.extensions.get() == Some(&Origin::Socket);
    let active_request = ActiveRequest::new(&manager.context.active_requests);
    let admitted = match (
        manager.check_confirmation(&name, &asked).await,
        &mut asked.what,
    ) {
        (Err(failure), _) => Err(one(failure)),
        (Ok(()), What::Intent(intent)) => manager.admit(&name, intent, is_from_this_host).await,
        (Ok(()), What::Undo { .. }) => Ok(()),
    };
    if let Err(failures) = admitted {
        return stream_lines(|tell, _| async move {
            let _ = tell.send(Message::Failed { failures });
        });
    }
    if let Coordinator::Other(node) = coordinator {
        // The home of a new stack is the node that received the request.
        asked.on = asked.on.or_else(|| Some(manager.context.nodes.id().into()));
        match forward_counted(&manager.context, &node, rewrite(parts, &asked)).await {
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

/// Puts together what [`read`] has taken apart, for another node.
pub(super) fn rewrite(mut head: axum::http::request::Parts, asked: &Request) -> HttpRequest {
    head.headers.remove(CONTENT_LENGTH);
    let body = serde_json::to_vec(asked).unwrap_or_default();
    HttpRequest::from_parts(head, Body::from(body))
}

impl StackManager {
    /// Refuses a request that needs a newer version on some node. Both the node that is asked and the coordinator do this.
    pub(super) async fn check_requirements(
        &self,
        name: &str,
        what: &What,
    ) -> Result<(), AgentError> {
        let project = match what {
            What::Intent(intent) if intent.brings_up() => intent.project(),
            What::Intent(_) => None,
            // The coordinator reports a version that does not exist.
            What::Undo { .. } => self
                .intent(name, what.clone())
                .await
                .ok()
                .and_then(|intent| intent.project()),
        };
        project.map_or(Ok(()), |project| self.context.check_requirements(&project))
    }

    /// Checks an intent against the limits, before anything is stored. Then encrypts its secrets and configs, since their
    /// contents leave this node only encrypted.
    async fn admit(
        &self,
        name: &str,
        intent: &mut Intent,
        is_from_this_host: bool,
    ) -> Result<(), Vec<Fault>> {
        let before = self.context.cache.stack(name).map(|entry| entry.stack);
        let checked = intent.check_task_limits(before.as_deref());
        checked.map_err(|refusal| vec![Fault::from(refusal)])?;
        if intent.is_scale() {
            return Ok(());
        }
        let project = self.continue_from_stack(name, intent).map_err(one)?;
        self.secrets.protect_intent(intent, true).await?;
        if let (Some(project), Intent::Up { options, .. }, true) =
            (project, intent, is_from_this_host)
            && options.derived.is_none()
        {
            bundles::mark_live(&self.context, &project, options)
                .await
                .map_err(one)?;
        }
        Ok(())
    }

    /// Adds to an `up` what follows from the stack as it is: which of its files have changed, and the versions that
    /// updates have moved it to. Returns its project.
    pub(super) fn continue_from_stack(
        &self,
        name: &str,
        intent: &mut Intent,
    ) -> Result<Option<Project>, AgentError> {
        let Intent::Up {
            project: sent,
            options,
        } = intent
        else {
            return Ok(None);
        };
        let mut project = Project::from(std::mem::take(&mut **sent));
        bundles::admit(&self.context, &mut project)?;
        let desired = self.context.cache.desired(name);
        if !options.is_update && options.derived.is_none() {
            let kept = self.context.kept_images(name);
            updates::keep_updated_names(&mut project, &kept.added_to(&desired));
            promote::keep_images(&mut project, &desired.project, options);
        }
        **sent = Definition::from(&project);
        Ok(Some(project))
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
        let is_commit = matches!(&request.what, What::Intent(intent) if matches!(&**intent, Intent::Up { options, .. } if options.commit.is_some()));
        let since = if is_commit {
            self.oldest_running_rollout(&name)
        } else {
            None
        };
        let since = since.unwrap_or_else(now);
        // A `before-rollout` job stores a part of the change in a version of its own.
        let before = self.context.cache.stack(&name).map(|entry| entry.stack);
        let word = match &request.what {
            What::Intent(intent) => intent.word(),
            What::Undo { .. } => "undo",
        };
        let is_deployment =
            matches!(&request.what, What::Intent(intent) if matches!(**intent, Intent::Up { .. }));
        let is_from_files = matches!(&request.what, What::Intent(intent) if intent.deploys_files());
        let stoppable = self.stoppable_containers(&name, &request.what);
        let mut span = self.context.tracer.begin(&format!("stack {word}"));
        span.set("wharfie.stack", name.as_str());
        let crashing = if is_commit {
            self.crashing_services(&name)
        } else {
            BTreeSet::new()
        };
        let done = async {
            let (request, _releasing) = self
                .run_before_rollout(&name, request, &tell, cancel.clone())
                .await?;
            self.carry_out_with_edits(&name, request, &tell, cancel.clone())
                .await
        };
        let followed = match span.around(Box::pin(done)).await {
            Ok(done) => {
                let of = Followed {
                    since,
                    goals: &done.goals,
                    release: done.stack.as_deref(),
                    is_from_files,
                };
                let rollouts = self.follow_rollouts(&name, of, &tell, &mut cancel);
                let added = async {
                    match &done.stack {
                        Some(after) if is_commit => {
                            self.watch_added_services(before.as_deref(), after, &crashing)
                                .await
                        }
                        _ => Ok(()),
                    }
                };
                let (rolled_out, added) = tokio::join!(rollouts, added);
                let followed = rolled_out.and(added.map_err(one));
                if followed.is_ok() {
                    self.report_kills(&name, stoppable, &tell).await;
                }
                followed.map(|()| done)
            }
            Err(faults) => Err(faults),
        };
        if let Ok(Done {
            stack: Some(stack),
            revision: Some(revision),
            ..
        }) = &followed
            && is_deployment
            && before.as_ref() != Some(stack)
        {
            let text = format!("stack {name}: revision {revision} is deployed");
            let event = Condition::new(Subject::Stack(name.clone()), Code::Deployed, text, "");
            self.context.announce(event).await;
        }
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
}
