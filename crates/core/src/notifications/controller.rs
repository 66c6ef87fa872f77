//! Decides what each receiver is sent, and when.
//!
//! A condition that lasts becomes an [`Alert`], which is stored with the receivers that know of it. There is no queue: a
//! message is composed when it is sent, from all that its receiver does not know yet. So another node can take over at
//! any time, and a receiver that was away gets one message.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_time::{Backoff, Millis, millis};

use super::alert::{Alert, Alerts, CHECK_INTERVAL_MS, DAY_MS, HOUR_MS, MINUTE_MS, Sent};
use super::calls::{Call, subscribe};
use super::formats::Refusal;
use super::hook::Hook;
use super::message::{Change, Item, Message};
use super::receiver::{Audience, Mode};
use crate::model::condition::{Code, Condition, Lifetime, Subject};
use crate::{ClusterSnapshot, NodeName};

/// Time after the loss of a node in which its effects show, a failover included. They share its message.
const GATHER_MS: Millis = 21_000;
/// Longest time that nodes which come and go can hold back an alert.
const MAX_GATHER_MS: Millis = 75_000;
/// A condition that returns within this time has not ended. It doubles with each return after an end.
const CALM: Backoff = Backoff::from_millis(10_000, 30 * 60_000);
/// How long an ended alert is kept, to count its returns.
const FLAP_MEMORY_MS: Millis = HOUR_MS;
/// How long an ended alert is kept for a receiver that refuses it.
const RETENTION_MS: Millis = 7 * DAY_MS;
/// Time after the loss of a node in which nothing counts as resolved: failing tasks vanish with their node.
const UNSETTLED_MS: Millis = 2 * MINUTE_MS;
/// Pause between two messages to a receiver. The strictest service, ntfy, allows a request every 5 s.
const SPACING_MS: Millis = 5_000;
pub(super) const RETRIES: Backoff = Backoff::from_millis(5_000, 60_000);
/// Number of refusals in a row that is no accident.
pub(super) const LASTING_REFUSALS: u32 = 2;

/// How long a condition has to last before anybody is told.
fn onset(code: Code) -> Millis {
    match code {
        Code::NodeDown | Code::JobFailed | Code::JobMissed | Code::DeployFailed => 0,
        Code::GitPollFailed | Code::UpdateCheckFailed => 3 * MINUTE_MS,
        // The first copy of a large volume takes its time.
        Code::StandbyIncomplete | Code::BackupMissing => 15 * MINUTE_MS,
        _ if code.lifetime() == Lifetime::WhileTrue => 30_000,
        _ => 0,
    }
}

/// Whether the loss of a node can cause a condition, and its return can end it.
fn may_follow_loss(code: Code) -> bool {
    let is_unrelated = matches!(
        code,
        Code::NodeDown
            | Code::EngineDown
            | Code::StoreUnwritable
            | Code::DiskNearlyFull
            | Code::ClockSkew
            | Code::BootFailed
            | Code::RouteClosed
            | Code::CertificateFailed
            | Code::PublicDnsFailed
            | Code::ReceiverRefuses
            | Code::ReceiverMissing
    );
    code.lifetime() == Lifetime::WhileTrue && !is_unrelated
}

/// A node that is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Absence {
    /// Its name.
    pub node: NodeName,
    /// Since when.
    pub since: Millis,
    /// Whether it is within a grace period, as during an upgrade.
    pub is_expected_back: bool,
}

/// What the sender knows.
#[derive(Debug, Clone, Copy)]
pub struct Facts<'a> {
    /// All that is wrong now.
    pub conditions: &'a [Condition],
    /// The alerts in the store.
    pub stored: &'a Alerts,
    /// The receivers.
    pub audiences: &'a [Audience],
    /// The cluster, if its files may have hooks.
    pub snapshot: Option<&'a ClusterSnapshot>,
    /// The nodes that are down.
    pub absences: &'a [Absence],
    /// Whether this node reaches less than half of the nodes. It may be the one that is cut off, so it resolves nothing,
    /// and stores only what a receiver has accepted.
    pub is_minority: bool,
}

impl Facts<'_> {
    fn absence(&self, subject: &Subject) -> Option<&Absence> {
        let mut all = self.absences.iter();
        all.find(|absence| matches!(subject, Subject::Node(name) if *name == absence.node))
    }

    /// The conditions by key, without nodes that are only suspected or are expected back.
    fn current(&self) -> BTreeMap<String, &Condition> {
        let counts = |c: &&Condition| {
            c.code != Code::NodeDown
                || self
                    .absence(&c.subject)
                    .is_some_and(|a| !a.is_expected_back)
        };
        let all = self.conditions.iter().rev().filter(counts);
        all.map(|condition| (condition.key(), condition)).collect()
    }
}

/// How a delivery has ended.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// Name of the receiver.
    pub receiver: String,
    /// What it was sent.
    pub message: Message,
    /// Whether it has accepted that.
    pub result: Result<(), Refusal>,
}

/// Something for the sender to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Stores or deletes the alert with a key. A failed write is asked for again.
    Store(String, Option<Box<Alert>>),
    /// Notes why a receiver keeps refusing or one of its recipients has missed a message, or that it accepts messages.
    NoteRefusal(String, Option<String>),
    /// Sends a message to a receiver. A later step gets the [`Outcome`].
    Send(String, Message),
    /// Notes why a hook keeps refusing, or that it accepts events.
    NoteHookRefusal(Hook, Option<String>),
    /// Calls a hook with events, in their order. [`Notifier::note_calls`] gets the outcome.
    Call(Hook, Vec<Call>),
}

/// The result of [`Notifier::step`].
#[derive(Debug, Clone, Default)]
pub struct Step {
    /// The actions. Writes come first.
    pub actions: Vec<Action>,
    /// When to take the next step, unless a delivery ends earlier.
    pub wake_at: Millis,
}

/// A condition that has not lasted long enough yet.
#[derive(Debug, Clone, Copy)]
struct Pending {
    first_seen: Millis,
    last_seen: Millis,
}

/// The deliveries to one receiver.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Deliveries {
    pub(super) is_sending: bool,
    pub(super) not_before: Millis,
    last_accepted: Option<Millis>,
    pub(super) refusals: u32,
}

/// The sender's state. It keeps its own copy of the alerts, so that a full disk causes no repeated messages.
#[derive(Debug, Clone, Default)]
pub struct Notifier {
    pub(super) alerts: Alerts,
    /// The store's alerts at the last step.
    stored: Alerts,
    pending: BTreeMap<String, Pending>,
    /// Since when the conditions of open alerts are gone.
    absent_since: BTreeMap<String, Millis>,
    deliveries: BTreeMap<String, Deliveries>,
    pub(super) calls: BTreeMap<Hook, Deliveries>,
}

impl Notifier {
    /// Takes a step. `outcomes` are those of the deliveries that have ended since the last one.
    pub fn step(&mut self, facts: &Facts<'_>, outcomes: Vec<Outcome>, now: Millis) -> Step {
        self.take_over_changes(facts.stored);
        let mut actions = Vec::new();
        for outcome in outcomes {
            actions.extend(self.note_outcome(outcome, facts.is_minority, now));
        }
        let current = facts.current();
        let opened = self.open_alerts(&current, facts, now);
        if !facts.is_minority {
            self.end_alerts(&current, facts, now);
            self.detach_from_returned_nodes(now);
            self.forget_alerts(facts.audiences, now);
        }
        let mut alerts = self.alerts.clone();
        alerts.extend(opened);
        if let Some(snapshot) = facts.snapshot {
            subscribe(&mut alerts, snapshot);
        }
        if !facts.is_minority {
            self.alerts.clone_from(&alerts);
        }
        actions.extend(self.writes());
        self.deliveries
            .retain(|name, _| facts.audiences.iter().any(|a| a.name == *name));
        for audience in facts.audiences {
            let deliveries = self.deliveries.entry(audience.name.clone()).or_default();
            if let Some(message) = compose(
                &alerts,
                &current,
                &self.absent_since,
                audience,
                deliveries,
                now,
            ) {
                deliveries.is_sending = true;
                actions.push(Action::Send(audience.name.clone(), message));
            }
        }
        if let Some(snapshot) = facts.snapshot {
            actions.extend(self.call_hooks(&alerts, snapshot, now));
        }
        let gathered = facts.absences.iter().map(|a| a.since + GATHER_MS);
        let wake_at = gathered
            .filter(|at| *at > now)
            .fold(now + CHECK_INTERVAL_MS, Millis::min);
        Step { actions, wake_at }
    }

    /// The last actions of a node that is no longer the sender. Its deliveries may have ended only when a partition did, and
    /// the new sender has to know of them to tell the recovery.
    #[must_use]
    pub fn hand_over(
        mut self,
        stored: &Alerts,
        outcomes: Vec<Outcome>,
        now: Millis,
    ) -> Vec<Action> {
        self.take_over_changes(stored);
        for outcome in outcomes {
            self.note_outcome(outcome, true, now);
        }
        self.writes().collect()
    }

    /// Adopts what has changed in the store, by this node's writes or by those of others.
    pub(super) fn take_over_changes(&mut self, stored: &Alerts) {
        let before = std::mem::replace(&mut self.stored, stored.clone());
        self.alerts
            .retain(|key, _| stored.contains_key(key) || !before.contains_key(key));
        for (key, alert) in stored {
            if before.get(key) != Some(alert) {
                self.alerts.insert(key.clone(), alert.clone());
            }
        }
    }

    fn note_outcome(&mut self, outcome: Outcome, is_minority: bool, now: Millis) -> Option<Action> {
        let deliveries = self.deliveries.get_mut(&outcome.receiver)?;
        deliveries.is_sending = false;
        let refusal = outcome.result.err();
        // Another attempt after a partial refusal would repeat the message to the recipients that have it.
        if let Some(refusal) = refusal.as_ref().filter(|refusal| !refusal.is_partial) {
            let pause = millis(RETRIES.next(&mut deliveries.refusals));
            let retry_at = refusal.retry_at.unwrap_or(0).min(now + DAY_MS);
            deliveries.not_before = (now + pause).max(retry_at);
            let is_lasting = deliveries.refusals >= LASTING_REFUSALS && !is_minority;
            let note = Action::NoteRefusal(outcome.receiver, Some(refusal.why.clone()));
            return is_lasting.then_some(note);
        }
        *deliveries = Deliveries {
            not_before: now + SPACING_MS,
            last_accepted: Some(now),
            ..Deliveries::default()
        };
        for item in outcome.message.items {
            let key = item.condition.key();
            let is_final = item.ended.is_some();
            if item.change == Change::Began {
                // A minority has not kept the alert.
                let alert = self.alerts.entry(key.clone());
                let alert = alert.or_insert_with(|| Alert::open(item.condition, now));
                alert.ended = alert.ended.filter(|ended| *ended >= item.opened);
            }
            if let Some(alert) = self.alerts.get_mut(&key)
                && item.change != Change::Unchanged
            {
                let sent = Sent { at: now, is_final };
                alert.sent.insert(outcome.receiver.clone(), sent);
            }
        }
        let why = refusal.map(|refusal| refusal.why);
        Some(Action::NoteRefusal(outcome.receiver, why))
    }

    /// The alerts for the conditions that have lasted long enough now.
    fn open_alerts(
        &mut self,
        current: &BTreeMap<String, &Condition>,
        facts: &Facts<'_>,
        now: Millis,
    ) -> Alerts {
        let is_open = |key: &String| self.alerts.get(key).is_some_and(Alert::is_open);
        self.pending.retain(|key, pending| {
            !is_open(key) && now - pending.last_seen <= 3 * CHECK_INTERVAL_MS
        });
        let mut candidates = Vec::new();
        for (key, condition) in current.iter().filter(|(key, _)| !is_open(key)) {
            let pending = self.pending.entry(key.clone()).or_insert(Pending {
                first_seen: now,
                last_seen: now,
            });
            pending.last_seen = now;
            candidates.push((key, *condition, now - pending.first_seen));
        }
        let mut absences = facts.absences.iter();
        let is_gathering = absences.any(|a| a.is_expected_back || now < a.since + GATHER_MS);
        let is_ripe = |condition: &Condition, age: Millis| {
            age >= onset(condition.code) && (!is_gathering || age >= MAX_GATHER_MS)
        };
        let has_lost_node = candidates
            .iter()
            .any(|(_, c, age)| c.code == Code::NodeDown && is_ripe(c, *age));
        candidates.retain(|(_, condition, age)| has_lost_node || is_ripe(condition, *age));
        let losses = candidates
            .iter()
            .filter(|(_, c, _)| c.code == Code::NodeDown);
        let losses = losses.filter_map(|(_, c, _)| facts.absence(&c.subject));
        let lost_nodes = BTreeSet::from_iter(losses.map(|absence| absence.node.clone()));
        let opened = candidates.into_iter().map(|(key, condition, _)| {
            let mut alert = Alert::open(condition.clone(), now);
            if may_follow_loss(condition.code) {
                alert.lost_nodes.clone_from(&lost_nodes);
            }
            if let Some(former) = self.alerts.get(key) {
                alert.returns = former.returns + 1;
                alert.sent.clone_from(&former.sent);
                alert.sent.retain(|_, sent| !sent.is_final);
                if former.is_owed_to_hooks() {
                    alert.hooks.clone_from(&former.hooks);
                }
            }
            (key.clone(), alert)
        });
        opened.collect()
    }

    /// Ends the alerts whose conditions have stayed away, or were acknowledged.
    fn end_alerts(
        &mut self,
        current: &BTreeMap<String, &Condition>,
        facts: &Facts<'_>,
        now: Millis,
    ) {
        let is_unsettled = facts.absences.iter().any(|a| now < a.since + UNSETTLED_MS);
        let before = std::mem::take(&mut self.absent_since);
        for (key, alert) in &mut self.alerts {
            let is_out_of_sight = is_unsettled || facts.absence(&alert.condition.subject).is_some();
            let is_event = alert.condition.code.lifetime() != Lifetime::WhileTrue;
            if alert.ended.is_some() || current.contains_key(key) || is_out_of_sight && !is_event {
                continue;
            }
            let since = before.get(key).copied().unwrap_or(now);
            if is_event || now - since >= millis(CALM.pause(alert.returns + 1)) {
                alert.ended = Some(since);
            } else {
                self.absent_since.insert(key.clone(), since);
            }
        }
    }

    /// A problem that lasts long after a node's return is no effect of its loss.
    fn detach_from_returned_nodes(&mut self, now: Millis) {
        let is_recent = |alert: &&Alert| alert.ended.is_none_or(|at| now < at + UNSETTLED_MS);
        let losses = self.alerts.values().filter(is_recent);
        let lost = BTreeSet::from_iter(losses.filter_map(Alert::down_node).cloned());
        for alert in self.alerts.values_mut().filter(|alert| alert.is_open()) {
            alert.lost_nodes.retain(|node| lost.contains(node));
        }
    }

    fn forget_alerts(&mut self, audiences: &[Audience], now: Millis) {
        self.alerts.retain(|_, alert| {
            let Some(ended) = alert.ended else {
                return true;
            };
            let is_owed =
                alert.is_owed_to_hooks() || audiences.iter().any(|a| alert.due(a, now).is_some());
            let may_return =
                alert.event.is_none() && alert.condition.code.lifetime() == Lifetime::WhileTrue;
            is_owed && now < ended + RETENTION_MS || may_return && now < ended + FLAP_MEMORY_MS
        });
    }

    fn writes(&self) -> impl Iterator<Item = Action> {
        let changed =
            (self.alerts.iter()).filter(|(key, alert)| self.stored.get(*key) != Some(alert));
        let dropped = self
            .stored
            .keys()
            .filter(|key| !self.alerts.contains_key(*key));
        changed
            .map(|(key, alert)| Action::Store(key.clone(), Some(Box::new(alert.clone()))))
            .chain(dropped.map(|key| Action::Store(key.clone(), None)))
    }
}

/// Whether the end of an alert waits for others that began with it, so that one message says that all is back.
fn awaits_others(alert: &Alert, alerts: &Alerts, audience: &Audience, now: Millis) -> bool {
    let is_with_it =
        |other: &&Alert| other.opened == alert.opened && audience.hears(&other.condition);
    let group = || alerts.values().filter(is_with_it);
    let last_end = group().filter_map(|other| other.ended).max();
    let waited = now - last_end.unwrap_or(now);
    group().any(|other| {
        let code = other.condition.code;
        let limit = match (alert.down_node(), other.down_node()) {
            (None, Some(_)) if may_follow_loss(alert.condition.code) => HOUR_MS,
            (Some(_), None) if !may_follow_loss(code) => 0,
            _ => 2 * MINUTE_MS,
        };
        other.ended.is_none() && code.lifetime() == Lifetime::WhileTrue && waited < limit
    })
}

/// The message that is due for a receiver now.
fn compose(
    alerts: &Alerts,
    current: &BTreeMap<String, &Condition>,
    absent_since: &BTreeMap<String, Millis>,
    audience: &Audience,
    deliveries: &Deliveries,
    now: Millis,
) -> Option<Message> {
    if deliveries.is_sending || now < deliveries.not_before {
        return None;
    }
    let due = alerts
        .iter()
        .filter_map(|(key, alert)| Some((key, alert, alert.due(audience, now)?)));
    // A receiver that does not know of a problem which seems to be over learns of both at once.
    let due =
        Vec::from_iter(due.filter(|(key, _, change)| {
            *change != Change::Began || !absent_since.contains_key(*key)
        }));
    let has_news = due.iter().any(|(_, alert, change)| match change {
        Change::Unchanged => false,
        Change::Ended => !awaits_others(alert, alerts, audience, now),
        _ => true,
    });
    let is_quiet_for = |pause: Millis| deliveries.last_accepted.is_none_or(|at| now - at >= pause);
    let mode = audience.receiver.mode;
    let is_due = match mode {
        Mode::Messages => has_news,
        Mode::Alerts => has_news || !due.is_empty() && is_quiet_for(MINUTE_MS),
        Mode::Heartbeat(interval) => is_quiet_for(interval.into()),
    };
    // One reminder a day lists all problems.
    let is_reminder = due.iter().any(|(_, _, change)| *change == Change::Lasts);
    let items = due.into_iter().filter_map(|(key, alert, change)| {
        let change = match change {
            Change::Unchanged if is_reminder => Change::Lasts,
            Change::Unchanged if mode != Mode::Alerts => return None,
            change => change,
        };
        let latest = if alert.ended.is_none() {
            current.get(key)
        } else {
            None
        };
        let condition = latest.map_or(&alert.condition, |latest| latest).clone();
        Some(Item {
            change,
            condition: condition.since(alert.condition.since),
            opened: alert.opened,
            ended: alert.ended,
        })
    });
    is_due.then(|| Message::new(items.collect()))
}
