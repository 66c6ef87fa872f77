//! Notifications for the whole cluster. A notification is a [`Condition`] that appears or
//! clears. One node, the [`sender`], runs the [`Notifier`] for all receivers, the [`Hook`]s in compose files included.

mod alert;
mod calls;
mod controller;
mod destination;
mod formats;
mod hook;
mod message;
mod receiver;

pub use alert::{Alert, Alerts};
pub use calls::{Call, CallOutcome};
pub use controller::{Absence, Action, Facts, Notifier, Outcome, Step};
pub use destination::{Address, Destination, Encryption, Endpoint, Mail, Resolved};
pub use formats::{HttpCall, Refusal, judge_answer};
pub use hook::{Event, Hook, all_hooks, hooks};
pub use message::{Change, Item, Message};
pub use receiver::{Audience, Filter, Mode, Mute, Receiver, named_receivers};

use std::collections::BTreeSet;

use wharfie_time::Millis;

use crate::cluster::clock::{MAX_CLOCK_SKEW_MS, skew_of_majority};
use crate::cluster::snapshot::NodeSnapshot;
use crate::model::condition::{Code, Condition, Subject};
use crate::stack::schedule::Readiness;
use crate::{ClusterSnapshot, NodeId};

/// Beginning of the name of the secret with a receiver's [`Address`].
pub const ADDRESS_SECRET: &str = "notify:";

/// Id of the node that sends notifications. Unlike other duties, this one is done in a minority too: the last node that
/// is up has the most to report. A node with a wrong clock would report what is not so.
#[must_use]
pub fn sender(snapshot: &ClusterSnapshot) -> &NodeId {
    let ranked = crate::cluster::duty::ranked(snapshot, "notifications");
    let right_time = skew_of_majority(ranked.iter().map(|node| node.skew), MAX_CLOCK_SKEW_MS);
    let is_right = |node: &&&NodeSnapshot| (node.skew - right_time).abs() <= MAX_CLOCK_SKEW_MS;
    // Without a majority for one time, each node would choose itself.
    let has_majority = 2 * ranked.iter().filter(is_right).count() > ranked.len();
    let chosen = ranked.iter().find(|node| !has_majority || is_right(node));
    chosen.map_or(snapshot.me(), |node| &node.id)
}

/// The nodes that are down. `since` returns for an id when that node went down.
pub fn absences(snapshot: &ClusterSnapshot, since: impl Fn(&NodeId) -> Millis) -> Vec<Absence> {
    let nodes = snapshot.nodes.iter().zip(&snapshot.places);
    let down = nodes.filter(|(node, _)| !node.reachable);
    let absences = down.map(|(node, place)| Absence {
        node: node.name.clone(),
        since: since(&node.id),
        is_expected_back: !matches!(place.readiness, Readiness::Gone(_)),
    });
    absences.collect()
}

/// Adds to the condition of each lost node the services that it ran last.
pub fn add_affected_services(snapshot: &ClusterSnapshot, conditions: &mut [Condition]) {
    for condition in conditions.iter_mut().filter(|c| c.code == Code::NodeDown) {
        let nodes = snapshot.nodes.iter();
        let lost = nodes
            .filter(|node| matches!(&condition.subject, Subject::Node(name) if *name == node.name));
        let containers = lost
            .flat_map(|node| &node.report)
            .flat_map(|report| &report.containers);
        let tasks = containers.filter(|c| {
            c.is_task() && c.is_running() && snapshot.stored.stacks.contains_key(&c.project)
        });
        let services = BTreeSet::from_iter(tasks.map(|c| format!("{}/{}", c.project, c.service)));
        if !services.is_empty() {
            condition.text += &format!("; it ran {}", Vec::from_iter(services).join(", "));
        }
    }
}
