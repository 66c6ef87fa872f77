//! The loop of notifications: reads the conditions, takes a step of the [`Notifier`], and performs its actions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tracing::{info, warn};
use wharfie_client::status::Status;
use wharfie_core::ClusterSnapshot;
use wharfie_core::heal::Millis;
use wharfie_core::notifications::{
    ADDRESS_SECRET, Action, Audience, Facts, Message, Notifier, Outcome, absences,
    add_affected_services, named_receivers, sender,
};
use wharfie_core::presence::Partition;
use wharfie_spawn::spawn;

use super::NotificationManager;
use crate::context::{Puts, now};
use crate::kinds::{ALERT, RECEIVER};

/// Interval at which a node checks whether it has become the sender. It begins one interval later, when it has the last
/// writes of the former one.
const DUTY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl NotificationManager {
    /// Sends notifications whenever this node is the sender, as long as the agent runs.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut receivers = self.context.cache.objects.changes(&RECEIVER);
        let mut readable_at = None;
        loop {
            if self.context.cache.objects.of(&RECEIVER).is_empty() {
                // The cache outlives this loop.
                let _ = receivers.changed().await;
                continue;
            }
            // A node that has joined gets the addresses now: later it may be the last one that is up.
            let changes = self.secrets.changes();
            if readable_at != Some(changes) && self.secrets.all_with_prefix(ADDRESS_SECRET).await.1
            {
                readable_at = Some(changes);
            }
            let was_sender = self.is_sender();
            tokio::time::sleep(DUTY_CHECK_INTERVAL).await;
            if was_sender {
                self.send_while_sender().await;
            }
        }
    }

    fn is_sender(&self) -> bool {
        let (context, snapshot) = (&self.context, self.context.snapshot());
        sender(&snapshot) == snapshot.me()
            && !context.is_closing()
            && !context.cache.objects.of(&RECEIVER).is_empty()
    }

    async fn send_while_sender(self: &Arc<Self>) {
        let mut notifier = Notifier::default();
        let (report, mut ended) = unbounded_channel();
        let mut outcomes = Vec::new();
        while self.is_sender() {
            let wake_at = match self.conditions.whole().await {
                // A closing agent takes the other nodes for absent.
                Ok(_) if !self.is_sender() => break,
                Ok(status) => {
                    self.step(
                        &mut notifier,
                        status,
                        std::mem::take(&mut outcomes),
                        &report,
                    )
                    .await
                }
                Err(failure) => {
                    warn!("the conditions cannot be listed: {}", failure.text());
                    now() + wharfie_time::millis(DUTY_CHECK_INTERVAL)
                }
            };
            let pause = Duration::from_millis((wake_at - now()).max(0).unsigned_abs());
            let _ = tokio::time::timeout(pause, ended.recv_many(&mut outcomes, usize::MAX)).await;
        }
        drop(report);
        while ended.recv_many(&mut outcomes, usize::MAX).await > 0 {}
        let alerts = self.context.cache.objects.of(&ALERT);
        if !self.context.cache.objects.of(&RECEIVER).is_empty() {
            self.store(notifier.hand_over(&alerts, outcomes, now()))
                .await;
        }
    }

    /// Performs the actions that write, and returns the messages of the others with their receivers.
    async fn store(&self, actions: Vec<Action>) -> Vec<(String, Message)> {
        let (mut puts, mut messages) = (Puts::new(), Vec::new());
        for action in actions {
            match action {
                Action::Store(key, alert) => puts.push(ALERT.put_or_delete(key, alert.as_ref())),
                Action::NoteRefusal(receiver, why) => self.note_refusal(&receiver, why).await,
                Action::Send(receiver, message) => messages.push((receiver, message)),
            }
        }
        self.context.put_or_warn(puts).await;
        messages
    }

    /// Takes one step, and returns the time of the next.
    async fn step(
        self: &Arc<Self>,
        notifier: &mut Notifier,
        mut status: Status,
        outcomes: Vec<Outcome>,
        report: &UnboundedSender<Outcome>,
    ) -> Millis {
        let (context, snapshot) = (&self.context, self.context.snapshot());
        add_affected_services(&snapshot, &mut status.conditions);
        let facts = Facts {
            conditions: &status.conditions,
            stored: &context.cache.objects.of(&ALERT),
            audiences: &self.audiences(&snapshot),
            absences: &absences(&snapshot, |id| {
                context.nodes.by_id(id).map_or(0, |node| node.since)
            }),
            is_minority: snapshot.partition == Partition::Minority,
        };
        let step = notifier.step(&facts, outcomes, now());
        for (receiver, message) in self.store(step.actions).await {
            spawn(Arc::clone(self).send_and_report(receiver, message, report.clone()));
        }
        step.wake_at
    }

    async fn send_and_report(
        self: Arc<Self>,
        name: String,
        message: Message,
        report: UnboundedSender<Outcome>,
    ) {
        let Some(receiver) = self.context.cache.objects.of(&RECEIVER).get(&name).cloned() else {
            return;
        };
        let result = self.send(&name, &receiver, &message).await;
        match &result {
            Ok(()) if message.has_news() => {
                info!(receiver = name, title = message.title(), "notified")
            }
            Ok(()) => {}
            Err(refusal) => warn!(
                receiver = name,
                "a notification was not delivered: {}", refusal.why
            ),
        }
        // The loop has ended if the agent stops.
        let _ = report.send(Outcome {
            receiver: name,
            message,
            result,
        });
    }

    fn audiences(&self, snapshot: &ClusterSnapshot) -> Vec<Audience> {
        let context = &self.context;
        let extended = context.cache.extended_stacks();
        let named = extended.iter().flat_map(|(stack, entry)| {
            let named = named_receivers(&entry.stack.project).into_iter();
            named.map(move |(receiver, service)| {
                (receiver, (stack.clone(), service.map(str::to_owned)))
            })
        });
        let named = Vec::from_iter(named);
        let stacks_of = |owner: &String| -> BTreeSet<String> {
            let who = context.access.directory().principal(owner);
            let is_own = |stack: &&String| {
                who.as_ref()
                    .is_some_and(|who| context.may_change_stack(who, stack).is_ok())
            };
            snapshot
                .stored
                .stacks
                .keys()
                .filter(is_own)
                .cloned()
                .collect()
        };
        let receivers = context.cache.objects.of(&RECEIVER);
        let each = receivers.iter().map(|(name, receiver)| Audience {
            name: name.clone(),
            receiver: receiver.clone(),
            owned_stacks: receiver.owner.as_ref().map(stacks_of),
            named_by: named
                .iter()
                .filter(|(receiver, _)| receiver == name)
                .map(|(_, by)| by.clone())
                .collect(),
        });
        each.collect()
    }
}
