//! Sends notifications to webhooks and commands.

use std::process::Stdio;
use std::time::Duration;

use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Request, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use serde_json::json;
use tokio::time::Instant;
use wharfie_compose::job::format_instant;
use wharfie_core::heal::Millis;
use wharfie_core::jobs::Ledger;
use wharfie_core::jobs::alarm::{self, Notice, Problems, Receiver};
use wharfie_spawn::spawn;

use super::JobManager;
use crate::context::{Context, now};
use crate::data_status;
use crate::http_client::{self, AnyError};

/// Time for one delivery.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Pauses before the attempts of a delivery, in seconds.
const DELIVERY_PAUSES: [u64; 5] = [0, 1, 10, 60, 300];
/// Interval of the search for overdue jobs, which reads every schedule.
const OVERDUE_INTERVAL: Duration = Duration::from_secs(30);

/// Notifies when a lasting problem begins, and when it ends.
#[derive(Default)]
pub(super) struct ProblemWatcher {
    known: Problems,
    overdue: Problems,
    searched: Option<Instant>,
}

impl ProblemWatcher {
    /// Returns the time at which a node may come to count as down.
    pub(super) fn check(&mut self, manager: &JobManager) -> Option<Millis> {
        if self
            .searched
            .is_none_or(|at| at.elapsed() >= OVERDUE_INTERVAL)
        {
            // The first search waits too: a new agent has outdated ledgers.
            self.overdue = self
                .searched
                .map(|_| manager.overdue_problems())
                .unwrap_or_default();
            self.searched = Some(Instant::now());
        }
        // Receivers are settings under `x-wharfie`.
        if self.known.is_empty() && manager.context.cache.extended_stacks().is_empty() {
            return None;
        }
        let snapshot = manager.context.snapshot();
        let mut problems = alarm::problems(&snapshot);
        problems.extend(self.overdue.clone());
        add_data_problems(&manager.context, &mut problems);
        let mut notices = Vec::new();
        for (key, problem) in &problems {
            if self.known.remove(key).is_none() {
                notices.push((key.0.clone(), problem.clone()));
            }
        }
        for (key, problem) in std::mem::take(&mut self.known) {
            // The next run of an overdue job tells its own result.
            if problem.event == alarm::OVERDUE {
                continue;
            }
            match alarm::resolution(&snapshot, &problem) {
                Some(notice) => notices.push((key.0, notice)),
                None => drop(problems.insert(key, problem)),
            }
        }
        for (receiver, notice) in notices {
            if alarm::is_sender(&snapshot, &notice) && !manager.context.is_closing() {
                send(&manager.context, receiver, vec![notice]);
            }
        }
        self.known = problems;
        snapshot.wake
    }
}

/// Adds the stale copies and failed backups, for the receivers of their stacks and services.
fn add_data_problems(context: &Context, problems: &mut Problems) {
    for status in data_status::all(context, false) {
        let stack = context.cache.desired(&status.set.stack);
        let receivers = status
            .set
            .services
            .iter()
            .flat_map(|service| alarm::receivers(&stack.project, service));
        let receivers: Vec<Receiver> = receivers.collect();
        for problem in status.problems {
            let Some(event) = problem.event else { continue };
            let notice = Notice {
                event,
                subject: status.set.name().to_owned(),
                text: problem.text,
            };
            alarm::add_problem(problems, receivers.clone(), &notice);
        }
    }
}

impl JobManager {
    fn overdue_problems(&self) -> Problems {
        let (state, now, mut problems) = (self.state(), now(), Problems::new());
        for of in state.stacks.values() {
            for job in of.scheduler.jobs.values() {
                let receivers = alarm::receivers(&of.stack.project, &job.service);
                if !receivers.is_empty()
                    && let Some(notice) =
                        alarm::overdue(job, Ledger::of(&state.ledgers, &job.key), now)
                {
                    alarm::add_problem(&mut problems, receivers, &notice);
                }
            }
        }
        problems
    }
}

/// Notifies the receivers of a service, or those of its stack if `service` is empty.
pub(crate) fn notify(context: &Context, stack: &str, service: &str, notice: &Notice) {
    for receiver in alarm::receivers(&context.cache.desired(stack).project, service) {
        send(context, receiver, vec![notice.clone()]);
    }
}

/// Delivers notifications in their order, in the background.
pub(super) fn send(context: &Context, receiver: Receiver, notices: Vec<Notice>) {
    let (node, time) = (context.nodes.me().name, format_instant(now()));
    spawn(async move {
        for notice in &notices {
            if let Some(url) = &receiver.url {
                let body = json!({"event": notice.event, "subject": notice.subject, "text": notice.text, "node": node, "time": time});
                deliver(notice, || post(url, body.to_string())).await;
            }
            if let Some(command) = &receiver.command {
                deliver(notice, || run(command, notice)).await;
            }
        }
    });
}

async fn deliver<F: Future<Output = Result<(), AnyError>>>(
    notice: &Notice,
    attempt: impl Fn() -> F,
) {
    for pause in DELIVERY_PAUSES {
        tokio::time::sleep(Duration::from_secs(pause)).await;
        match tokio::time::timeout(DELIVERY_TIMEOUT, attempt())
            .await
            .unwrap_or_else(|late| Err(late.into()))
        {
            Ok(()) => return,
            // The URL stays out of the log, since it often contains a token.
            Err(e) => tracing::warn!(
                event = notice.event,
                subject = notice.subject,
                "a notification was not delivered: {e}"
            ),
        }
    }
}

async fn post(url: &str, body: String) -> Result<(), AnyError> {
    let uri: Uri = url.parse()?;
    let tls = (uri.scheme_str() == Some("https"))
        .then(|| http_client::connector(Vec::new()))
        .transpose()?;
    let mut request = Request::post(&uri).header(CONTENT_TYPE, "application/json");
    if let Some((user, _)) = uri.authority().and_then(|a| a.as_str().rsplit_once('@')) {
        request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(user)));
    }
    match http_client::send(tls, request.body(Full::new(Bytes::from(body)))?)
        .await?
        .status()
    {
        status if status.is_success() => Ok(()),
        status => Err(format!("the webhook answers {status}").into()),
    }
}

async fn run(command: &[String], notice: &Notice) -> Result<(), AnyError> {
    let (program, arguments) = command.split_first().ok_or("the command is empty")?;
    let mut process = tokio::process::Command::new(program);
    process
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .kill_on_drop(true);
    process.envs([
        ("WHARFIE_EVENT", notice.event),
        ("WHARFIE_SUBJECT", &notice.subject),
        ("WHARFIE_TEXT", &notice.text),
    ]);
    match process
        .status()
        .await
        .map_err(|e| format!("{program}: {e}"))?
    {
        status if status.success() => Ok(()),
        status => Err(format!("{program}: {status}").into()),
    }
}
