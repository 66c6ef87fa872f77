//! The events that the URLs and commands in compose files have not accepted yet. They are stored, so they outlast an outage
//! of the receiver, and of the node that has raised them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use wharfie_time::{Backoff, Millis, millis};

use crate::duty;
use crate::snapshot::ClusterSnapshot;
use crate::transit::TRANSIT_LEVEL;

/// Age at which an event is given up.
pub const MAX_AGE_MS: Millis = 24 * 3_600_000;
/// Most events that wait for one hook. Later ones are dropped.
pub const MAX_PENDING: usize = 500;
/// Pauses between the attempts of a delivery.
const PAUSES: Backoff = Backoff::from_millis(1_000, 60_000);
/// Attempts after which an event lets those about other subjects go first: the hook may refuse only this one.
const ATTEMPTS_IN_A_ROW: u32 = 3;

/// Where an event goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Hook {
    /// A webhook.
    Url(String),
    /// A command on the host.
    Command(Vec<String>),
}

/// An event on its way to a hook. The names of these objects are ordered by time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingEvent {
    /// Where it goes.
    pub hook: Hook,
    /// The stack whose file has the hook.
    pub stack: String,
    /// The kind of event, such as `job-failed`.
    pub event: String,
    /// The job, service or node.
    pub subject: String,
    /// One sentence for people.
    pub text: String,
    /// Id of the node that has raised it.
    pub node: String,
    /// When it was raised.
    pub time: Millis,
}

impl PendingEvent {
    /// Whether this node delivers the event. Another one takes over while the node that has raised it is down.
    #[must_use]
    pub fn is_sent_here(&self, snapshot: &ClusterSnapshot) -> bool {
        let mut nodes = snapshot.nodes.iter();
        if let Some(node) = nodes.find(|node| node.id == self.node && (node.me || node.reachable)) {
            return node.me;
        }
        let mut ranked = duty::ranked(snapshot, &self.node).into_iter();
        let deputy = ranked.find(|node| {
            node.report
                .as_ref()
                .is_some_and(|r| r.level >= TRANSIT_LEVEL)
        });
        snapshot.is_alone() || duty::may_act(snapshot) && deputy.is_some_and(|node| node.me)
    }
}

/// The failed attempts to deliver an event.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Attempts {
    /// Their number.
    pub count: u32,
    /// The time of the next one.
    pub next: Millis,
}

impl Attempts {
    /// Counts one more.
    pub fn fail(&mut self, now: Millis) {
        self.next = now + millis(PAUSES.next(&mut self.count));
    }
}

/// The position of the event that a hook gets now, among its events in their order. Those about one subject keep that order.
pub fn due<'a>(
    events: impl Iterator<Item = (&'a PendingEvent, Attempts)>,
    now: Millis,
) -> Option<usize> {
    let mut waiting = BTreeSet::new();
    for (position, (event, attempts)) in events.enumerate() {
        if !waiting.insert(&event.subject) {
            continue;
        }
        if attempts.next <= now {
            return Some(position);
        }
        if attempts.count < ATTEMPTS_IN_A_ROW {
            break;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_event_holds_up_only_its_subject() {
        let events = ["h1", "h1", "shop/web"].map(|subject| PendingEvent {
            hook: Hook::Url(String::new()),
            stack: String::new(),
            event: String::new(),
            subject: subject.to_owned(),
            text: String::new(),
            node: String::new(),
            time: 0,
        });
        let due_at = |first: Attempts, now| {
            let attempts = [first, Attempts::default(), Attempts::default()];
            due(events.iter().zip(attempts), now)
        };
        let mut first = Attempts::default();
        assert_eq!(due_at(first, 0), Some(0));
        first.fail(0);
        assert_eq!(
            (due_at(first, 1), due_at(first, first.next)),
            (None, Some(0))
        );
        first.fail(0);
        first.fail(0);
        assert_eq!(
            (due_at(first, 1), due_at(first, first.next)),
            (Some(2), Some(0))
        );
    }
}
