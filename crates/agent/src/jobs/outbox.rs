//! Stores the events for the URLs and commands in compose files, and delivers them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Request, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::Full;
use serde_json::json;
use tracing::warn;
use wharfie_compose::job::format_instant;
use wharfie_core::condition::{Code, Condition, Subject, how_to_acknowledge};
use wharfie_core::hash;
use wharfie_core::jobs::alarm::{self, Notice, Receiver};
use wharfie_core::jobs::outbox::{Attempts, Hook, MAX_AGE_MS, MAX_PENDING, PendingEvent, due};
use wharfie_spawn::spawn;

use crate::context::{Context, now};
use crate::http_client::{self, AnyError};
use crate::kinds::{CONDITION, PENDING_EVENT};
use crate::transmit::{DELIVERY_TIMEOUT, run};

/// Interval at which waiting events are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which a starting agent learns which of its events other nodes have delivered.
const STARTUP_DELAY: Duration = Duration::from_secs(3);
/// The failed attempt that makes a condition. Only one does, since it may be acknowledged while the attempts go on.
const NOTED_ATTEMPT: u32 = 2;

fn hooks(receiver: Receiver) -> impl Iterator<Item = Hook> {
    let url = receiver.url.map(Hook::Url);
    url.into_iter().chain(receiver.command.map(Hook::Command))
}

/// Stores notifications for a receiver in the file of a stack, in the background.
pub(super) fn send(context: &Arc<Context>, stack: &str, receiver: Receiver, notices: Vec<Notice>) {
    static SERIAL: AtomicU32 = AtomicU32::new(0);
    let (node, time, stored) = (
        context.nodes.id(),
        now(),
        context.cache.objects.of(&PENDING_EVENT),
    );
    let mut events = Vec::new();
    for hook in hooks(receiver) {
        if stored.values().filter(|event| event.hook == hook).count() >= MAX_PENDING {
            warn!(
                stack,
                "a notification is dropped: {MAX_PENDING} wait for its receiver"
            );
            continue;
        }
        for notice in &notices {
            let name = format!(
                "{time:015}/{:010}/{node}",
                SERIAL.fetch_add(1, Ordering::Relaxed)
            );
            let event = PendingEvent {
                hook: hook.clone(),
                stack: stack.to_owned(),
                event: notice.event.to_owned(),
                subject: notice.subject.clone(),
                text: notice.text.clone(),
                node: node.clone(),
                time,
            };
            events.push((name, event));
        }
    }
    let context = Arc::clone(context);
    spawn(async move {
        let puts = events
            .iter()
            .map(|(name, event)| PENDING_EVENT.put(name, event));
        match context.put_cached(puts.collect(), "notify").await {
            Ok(records) => context.nodes.send_records(records),
            // A full disk must not silence the alarms.
            Err(_) => {
                for (_, event) in &events {
                    let _ = attempt(&context, event).await;
                }
            }
        }
    });
}

/// Delivers the stored events that are this node's, one at a time for each hook, as long as the agent runs.
pub(crate) async fn deliver_events(context: Arc<Context>) {
    let mut changes = context.cache.objects.changes(&PENDING_EVENT);
    if !context.cache.objects.of(&PENDING_EVENT).is_empty() {
        tokio::time::sleep(STARTUP_DELAY).await;
    }
    let mut attempts = BTreeMap::<String, Attempts>::new();
    // Their deletion may fail.
    let mut ended = BTreeSet::new();
    let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    loop {
        let stored = context.cache.objects.of(&PENDING_EVENT);
        attempts.retain(|name, _| stored.contains_key(name));
        ended.retain(|name| stored.contains_key(name));
        let mut by_hook = BTreeMap::<&Hook, Vec<_>>::new();
        if !stored.is_empty() && !context.is_closing() {
            let snapshot = context.snapshot();
            for (name, event) in stored.iter().filter(|(name, _)| !ended.contains(*name)) {
                if !busy.contains(&event.hook) && event.is_sent_here(&snapshot) {
                    let failed = attempts.get(name).copied().unwrap_or_default();
                    by_hook
                        .entry(&event.hook)
                        .or_default()
                        .push((name, event, failed));
                }
            }
        }
        for events in by_hook.into_values() {
            let position = due(
                events.iter().map(|(_, event, failed)| (*event, *failed)),
                now(),
            );
            if let Some((name, event, failed)) = position.map(|position| events[position]) {
                busy.insert(event.hook.clone());
                running.push(deliver(
                    &context,
                    name.clone(),
                    event.clone(),
                    failed.count + 1,
                ));
            }
        }
        tokio::select! {
            Some((name, hook, is_over)) = running.next() => {
                busy.remove(&hook);
                if is_over {
                    ended.insert(name);
                } else {
                    attempts.entry(name).or_default().fail(now());
                }
            }
            // The cache outlives this loop.
            _ = changes.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if !stored.is_empty() => {}
        }
    }
}

/// Makes the attempt with this number. Returns the name and the hook of the event, and whether it needs no further one.
async fn deliver(
    context: &Context,
    name: String,
    event: PendingEvent,
    number: u32,
) -> (String, Hook, bool) {
    let (stack, hook) = (&event.stack, &event.hook);
    let condition = format!(
        "{}/{stack}/{:x}",
        Code::NotifyFailed,
        hash::text(&format!("{hook:?}"))
    );
    let is_over = match attempt(context, &event).await {
        Ok(()) => {
            context.resolve(&condition).await;
            true
        }
        Err(error) => {
            let is_wanted = is_in_file(context, stack, hook);
            if is_wanted
                && number == NOTED_ATTEMPT
                && !context
                    .cache
                    .objects
                    .of(&CONDITION)
                    .contains_key(&condition)
            {
                context
                    .raise(condition, failure(stack, &context.nodes.me().name, &error))
                    .await;
            }
            (!is_wanted && number > NOTED_ATTEMPT) || now() - event.time > MAX_AGE_MS
        }
    };
    if is_over {
        context.put_or_warn(vec![PENDING_EVENT.delete(&name)]).await;
    }
    (name, event.hook, is_over)
}

fn is_in_file(context: &Context, stack: &str, hook: &Hook) -> bool {
    let project = &context.cache.desired(stack).project;
    let services = project.services.keys().map(String::as_str).chain([""]);
    let receivers = services.flat_map(|service| alarm::receivers(project, service));
    receivers.flat_map(hooks).any(|known| known == *hook)
}

fn failure(stack: &str, node: &str, error: &AnyError) -> Condition {
    let subject = Subject::Stack(stack.to_owned());
    let text = format!(
        "stack {stack}: a notification was not delivered to a receiver in its `notify`: {error} (on node {node})"
    );
    let fix = format!(
        "correct the receiver or the file. {}",
        how_to_acknowledge(&subject)
    );
    Condition::new(subject, Code::NotifyFailed, text, fix)
}

async fn attempt(context: &Context, pending: &PendingEvent) -> Result<(), AnyError> {
    let PendingEvent {
        event,
        subject,
        text,
        ..
    } = pending;
    let delivered = async {
        match &pending.hook {
            Hook::Url(url) => {
                let (node, time) = (context.name_of(&pending.node), format_instant(pending.time));
                let body = json!({"event": event, "subject": subject, "text": text, "node": node, "time": time});
                post(url, body.to_string()).await
            }
            Hook::Command(command) => run(command, event, subject, text).await,
        }
    };
    let delivered = tokio::time::timeout(DELIVERY_TIMEOUT, delivered).await;
    let delivered = delivered.unwrap_or_else(|late| Err(late.into()));
    // The URL stays out of the log, since it often contains a token.
    delivered
        .inspect_err(|error| warn!(event, subject, "a notification was not delivered: {error}"))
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
