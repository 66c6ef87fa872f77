//! The conditions of nodes, and of the paths between them.

use std::collections::BTreeSet;
use std::sync::Arc;

use wharfie_time::Millis;

use super::current_reports;
use crate::cluster::clock::skew_of_majority;
use crate::model::condition::{Code, Condition, Subject};
use crate::model::report::Report;
use crate::model::requirements;
use crate::{NodeId, NodeName};

/// Largest difference between two clocks that does no harm.
const MAX_SKEW_MS: Millis = 5_000;

/// Whether a node takes part in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Membership {
    /// It answers.
    #[default]
    Up,
    /// It has missed its last probes.
    Suspect,
    /// It does not answer.
    Down,
    /// It was removed.
    Removed,
}

/// A node, as far as conditions depend on it.
#[derive(Debug, Clone, Default)]
pub struct NodeFacts {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: NodeName,
    /// Whether it takes part.
    pub membership: Membership,
    /// Since when it is in that state.
    pub since: Millis,
    /// Describes that state, unless it is up.
    pub absence: String,
    /// The version of its agent. Empty if it is not known.
    pub version: String,
    /// By how many milliseconds its clock is ahead.
    pub skew: Millis,
    /// Its last report.
    pub report: Option<Arc<Report>>,
}

impl NodeFacts {
    /// Its report, unless that is outdated because the node does not answer.
    #[must_use]
    pub fn current_report(&self) -> Option<&Report> {
        match self.membership {
            Membership::Up | Membership::Suspect => self.report.as_deref(),
            Membership::Down | Membership::Removed => None,
        }
    }
}

/// `known_orders` are the host names whose failed certificates have a condition among those of routes.
pub(super) fn conditions(nodes: &[NodeFacts], known_orders: &BTreeSet<&String>) -> Vec<Condition> {
    let faults = Vec::from_iter(current_reports(nodes).flat_map(|r| &r.network_faults));
    let mut all = Vec::new();
    let up = || nodes.iter().filter(|n| n.membership == Membership::Up);
    let right_time = skew_of_majority(up().map(|node| node.skew), MAX_SKEW_MS);
    for node in nodes {
        let has_lost_relay = faults.iter().any(|fault| fault.behind_relay == node.id);
        all.extend(old_version(node).or_else(|| absence(node, has_lost_relay)));
        all.extend(conditions_of(node, known_orders, right_time));
    }
    for node in up() {
        let Some(report) = &node.report else { continue };
        let paths = report.network_faults.iter();
        let paths = paths.filter(|f| !f.peer.is_empty() && up().any(|n| n.id == f.peer));
        let paths = paths.map(|fault| {
            let subject = Subject::Node(node.name.clone());
            Condition::new(subject, Code::PathBroken, &fault.what, &fault.fix)
        });
        // Those of stacks come with their stacks.
        let others = report
            .conditions
            .iter()
            .filter(|c| c.subject.stack().is_none());
        // Several nodes may report the same.
        for condition in paths.chain(others.cloned()) {
            if all.iter().all(|known| known.text != condition.text) {
                all.push(condition);
            }
        }
    }
    all
}

/// A node that is too old is as good as down: the others refuse its links.
fn old_version(node: &NodeFacts) -> Option<Condition> {
    let name = &node.name;
    requirements::is_too_old(&node.version).then(|| {
        let text = requirements::describe_too_old(&format!("node {name}"), &node.version);
        Condition::new(
            Subject::Node(name.clone()),
            Code::NodeDown,
            text,
            requirements::how_to_catch_up(),
        )
    })
}

fn absence(node: &NodeFacts, has_lost_relay: bool) -> Option<Condition> {
    let name = &node.name;
    let fix = match node.membership {
        Membership::Up => return None,
        Membership::Removed => format!("`wharfie join TOKEN` on {name} makes it a member again"),
        _ if has_lost_relay => {
            "bring its relay back first: the node itself may still be running".to_owned()
        }
        _ => format!(
            "check the host, and start its agent with `systemctl start wharfie`. If it is gone for good: `wharfie node rm {name}`"
        ),
    };
    let subject = Subject::Node(name.clone());
    Some(Condition::new(subject, Code::NodeDown, &node.absence, fix).since(node.since))
}

/// `right_time` is how far the time of most nodes is ahead of this one's.
fn conditions_of(
    node: &NodeFacts,
    known_orders: &BTreeSet<&String>,
    right_time: Millis,
) -> Vec<Condition> {
    let name = &node.name;
    let mut all = Vec::new();
    let mut add = |code: Code, what: &str, fix: String| {
        let subject = Subject::Node(name.clone());
        all.push(Condition::new(
            subject,
            code,
            format!("node {name}: {what}"),
            fix,
        ));
    };
    if let Some(why) = node.report.as_ref().and_then(|r| r.engine_away.as_ref()) {
        add(
            Code::EngineDown,
            why,
            format!(
                "run `systemctl start docker` on {name}, or `systemctl restart docker` if the Engine hangs"
            ),
        );
    }
    if node
        .report
        .as_ref()
        .is_some_and(|r| r.unwritable && !r.clock.is_refused)
    {
        let what = "it cannot save the desired state: its disk is full or failing";
        let fix = format!(
            "free some space on {name}: the agent tries again by itself. `wharfie doctor` there checks the disk"
        );
        add(Code::StoreUnwritable, what, fix);
    }
    if let Some(report) = node.current_report() {
        let faults = report.network_faults.iter();
        for fault in faults.filter(|f| f.peer.is_empty() && !known_orders.contains(&f.failed_order))
        {
            let fix = match fault.fix.as_str() {
                "" => format!(
                    "remove that cause: the agent tries again by itself. `wharfie doctor` on {name} checks the host"
                ),
                fix => fix.to_owned(),
            };
            add(fault.code.unwrap_or(Code::NetworkFault), &fault.what, fix);
        }
        for disk in &report.disks {
            let Some(shortage) = disk.shortage() else {
                continue;
            };
            let fix = format!(
                "free some space: `wharfie image prune` removes unused images, and `du -xh -d2 {}` on {name} shows what else takes it",
                disk.path
            );
            add(Code::DiskNearlyFull, &shortage, fix);
        }
    }
    let skew = node.skew - right_time;
    // The clock of a node that is down may never have been measured.
    if skew.abs() > MAX_SKEW_MS && (right_time == 0 || node.membership == Membership::Up) {
        let direction = if skew > 0 { "ahead of" } else { "behind" };
        let (other, hosts) = match right_time {
            0 => ("this node's clock", "both nodes"),
            _ => ("those of the other nodes", name.as_str()),
        };
        let what = format!("its clock is {} s {direction} {other}", skew.abs() / 1000);
        let fix = format!("run `timedatectl set-ntp true` on {hosts}");
        add(Code::ClockSkew, &what, fix);
    }
    if let Some(report) = node.current_report() {
        let of_clock = report.clock.conditions(name);
        // A subject has one condition of each code.
        all.retain(|known| of_clock.iter().all(|own| own.code != known.code));
        all.extend(of_clock);
    }
    all
}
