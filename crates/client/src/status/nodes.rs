//! The conditions of nodes, and of the paths between them.

use wharfie_api::{Node, NodeState};
use wharfie_core::condition::{Code, Condition, Subject};

use super::Status;

/// Largest difference between two clocks that does no harm.
const MAX_SKEW_MS: i64 = 5_000;

impl Status {
    pub(super) fn node_conditions(&self) -> Vec<Condition> {
        let faults = Vec::from_iter(self.current_reports().flat_map(|(_, r)| &r.network_faults));
        let mut all = Vec::new();
        for node in &self.nodes {
            let has_lost_relay = faults.iter().any(|fault| fault.behind_relay == node.id);
            all.extend(absence(node, has_lost_relay));
            all.extend(conditions_of(node));
        }
        let up = || self.nodes.iter().filter(|n| n.state == NodeState::Up);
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
}

fn absence(node: &Node, has_lost_relay: bool) -> Option<Condition> {
    let name = &node.name;
    let fix = match node.state {
        NodeState::Up => return None,
        NodeState::Removed => format!("`wharfie join TOKEN` on {name} makes it a member again"),
        _ if has_lost_relay => {
            "bring its relay back first: the node itself may still be running".to_owned()
        }
        _ => format!(
            "check the host, and start its agent with `systemctl start wharfie`. If it is gone for good: `wharfie node rm {name}`"
        ),
    };
    let subject = Subject::Node(name.clone());
    Some(Condition::new(subject, Code::NodeDown, node.unreachable_reason(), fix).since(node.since))
}

fn conditions_of(node: &Node) -> Vec<Condition> {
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
            format!("run `systemctl start docker` on {name}"),
        );
    }
    if node.report.as_ref().is_some_and(|r| r.unwritable) {
        let what = "it cannot save the desired state: its disk is full or failing";
        let fix = format!(
            "free some space on {name}: the agent tries again by itself. `wharfie doctor` there checks the disk"
        );
        add(Code::StoreUnwritable, what, fix);
    }
    // The last report of an unreachable node is outdated.
    if let Some(report) = &node.report
        && node.may_answer()
    {
        for fault in report.network_faults.iter().filter(|f| f.peer.is_empty()) {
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
    if let Some(skew) = node.skew.filter(|skew| skew.abs() > MAX_SKEW_MS) {
        let direction = if skew > 0 { "ahead of" } else { "behind" };
        let what = format!(
            "its clock is {} s {direction} this node's clock",
            skew.abs() / 1000
        );
        add(
            Code::ClockSkew,
            &what,
            "run `timedatectl set-ntp true` on both nodes".to_owned(),
        );
    }
    all
}
