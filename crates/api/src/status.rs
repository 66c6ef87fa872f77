//! The state of a cluster in a few lines, for `wharfie status` and the dashboard.

use wharfie_core::desired::service_of;
use wharfie_core::report::NetworkFault;

use crate::failure::Failure;
use crate::ingress::{IngressStatus, RouteFinding};
use crate::{Client, Node, NodeState, StackInfo};

/// The answers from which the status is derived.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// All nodes, with their reports.
    pub nodes: Vec<Node>,
    /// All stacks.
    pub stacks: Vec<StackInfo>,
    overwritten: Vec<String>,
    job_alarms: Vec<String>,
    agent_notes: Vec<String>,
    routes: Vec<RouteFinding>,
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The object that it is about.
    pub subject: Subject,
    /// Description in one line.
    pub text: String,
    /// The next step, with its command.
    pub fix: String,
}

/// The object of a [`Problem`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Subject {
    /// A node, by name.
    Node(String),
    /// A stack as a whole.
    Stack(String),
    /// A task: its stack, and `service/number`.
    Task(String, String),
    /// A job.
    Job,
    /// The cluster.
    Cluster,
}

impl Status {
    /// Asks an agent.
    ///
    /// # Errors
    /// The agent does not answer.
    pub async fn fetch(agent: &Client) -> Result<Self, Failure> {
        Ok(Self {
            nodes: agent.get("/v1/nodes").await?,
            stacks: agent.get("/v1/stacks").await?,
            overwritten: agent.get("/v1/lost").await?,
            // Older agents have no jobs.
            job_alarms: agent.get("/v1/job-alarms").await.unwrap_or_default(),
            routes: agent
                .get::<IngressStatus>("/v1/ingress")
                .await
                .unwrap_or_default()
                .findings,
            agent_notes: agent
                .info()
                .await?
                .map(|info| info.notes)
                .unwrap_or_default(),
        })
    }

    /// Number of nodes that are up.
    #[must_use]
    pub fn nodes_up(&self) -> usize {
        self.nodes
            .iter()
            .filter(|node| node.state == NodeState::Up)
            .count()
    }

    /// Number of running containers.
    #[must_use]
    pub fn running(&self) -> usize {
        let containers = self
            .current_reports()
            .flat_map(|(_, report)| &report.containers);
        containers
            .filter(|container| container.is_running())
            .count()
    }

    /// Reports with the names of their nodes. Those of unreachable nodes are outdated, and left out.
    fn current_reports(&self) -> impl Iterator<Item = (&str, &wharfie_core::report::Report)> {
        let reachable = self.nodes.iter().filter(|node| node.may_answer());
        reachable.filter_map(|node| Some((node.name.as_str(), node.report.as_ref()?)))
    }

    fn boot(&self) -> wharfie_core::boot::BootStatus {
        wharfie_core::boot::status(
            self.current_reports()
                .map(|(name, report)| (name, &report.boot)),
        )
    }

    /// Pairs of nodes that are up, but whose probes get no answer. A problem that both report is listed once.
    fn broken_paths(&self) -> Vec<(&Node, &NetworkFault)> {
        let up = || self.nodes.iter().filter(|n| n.state == NodeState::Up);
        let mut paths: Vec<(&Node, &NetworkFault)> = Vec::new();
        for node in up() {
            for fault in node.report.iter().flat_map(|r| &r.network_faults) {
                let is_path = !fault.peer.is_empty() && up().any(|n| n.id == fault.peer);
                if is_path && paths.iter().all(|(_, known)| known.what != fault.what) {
                    paths.push((node, fault));
                }
            }
        }
        paths
    }

    /// All problems at a time in milliseconds since 1970, those of nodes first.
    #[must_use]
    pub fn problems(&self, now: i64) -> Vec<Problem> {
        let mut all = Vec::new();
        let mut add =
            |subject: Subject, text: String, fix: String| all.push(Problem { subject, text, fix });
        for node in &self.nodes {
            for (text, fix) in problems_of(node) {
                add(Subject::Node(node.name.clone()), text, fix);
            }
        }
        for (node, fault) in self.broken_paths() {
            add(
                Subject::Node(node.name.clone()),
                fault.what.clone(),
                fault.fix.clone(),
            );
        }
        for text in &self.overwritten {
            let fix = "check which change is the right one, and repeat it if it is the lost one";
            add(Subject::Cluster, text.clone(), fix.to_owned());
        }
        for text in &self.job_alarms {
            let fix = "`wharfie job ls` lists the jobs, and `wharfie job logs JOB` has the output of the last run";
            add(Subject::Job, text.clone(), fix.to_owned());
        }
        for RouteFinding { stack, text, fix } in &self.routes {
            if let Some(fix) = fix {
                add(
                    Subject::Stack(stack.clone()),
                    format!("stack {stack}: {text}"),
                    fix.clone(),
                );
            }
        }
        let mut tasks = Vec::new();
        for stack in &self.stacks {
            let name = &stack.name;
            if let Some(trouble) = &stack.trouble {
                let fix = match trouble.contains("`x-wharfie.move-after`") {
                    true => "it moves by itself. If the node is gone for good, `wharfie node rm NODE` ends the wait".to_owned(),
                    false if trouble.contains("its volume") => {
                        "`wharfie volume move` moves a volume from a node that is up. If its node is gone for good, `wharfie volume rm --force NAME` starts the service with an empty one".to_owned()
                    }
                    false => format!(
                        "`wharfie -p {name} ps -a` lists its tasks. Remove the cause, or go back with `wharfie -p {name} undo`"
                    ),
                };
                add(
                    Subject::Stack(name.clone()),
                    format!("stack {name}: {trouble}"),
                    fix,
                );
            }
            let troubles = stack.troubles.iter();
            tasks.extend(troubles.map(|t| (name.as_str(), t.task.clone(), t.told(now), t.waits)));
        }
        let unwell = self.unwell_tasks();
        tasks.extend(
            unwell
                .map(|(stack, task, text)| (stack, task.clone(), format!("{task} {text}"), false)),
        );
        for (stack, task, text, waits) in tasks {
            let fix = match waits {
                true => "provide what it waits for: the agent starts it then".to_owned(),
                false => format!(
                    "`wharfie -p {stack} logs {}` shows its output",
                    service_of(&task)
                ),
            };
            add(
                Subject::Task(stack.to_owned(), task),
                format!("stack {stack}: {text}"),
                fix,
            );
        }
        for text in self.boot().problems {
            let fix = "correct the file or the host: the agent tries again by itself";
            add(Subject::Cluster, text, fix.to_owned());
        }
        all
    }

    /// Tasks that fail without the agent's repairs, because their Engine restarts them or healing is off: stack, task and
    /// what is wrong.
    fn unwell_tasks(&self) -> impl Iterator<Item = (&str, String, &'static str)> {
        let containers = self
            .current_reports()
            .flat_map(|(_, report)| &report.containers);
        containers.filter(|c| !c.oneoff).filter_map(|c| {
            let text = match c.condition() {
                "restarting" => "has exited, and its Engine is about to restart it",
                "unhealthy" => "is unhealthy",
                _ => return None,
            };
            let stack = self
                .stacks
                .iter()
                .find(|stack| stack.name == c.project && stack.services.contains(&c.service))?;
            let task = wharfie_core::desired::task(&c.service, c.number);
            stack
                .troubles
                .iter()
                .all(|trouble| trouble.task != task)
                .then_some((stack.name.as_str(), task, text))
        })
    }

    /// Facts that users should know, and that are no problems.
    #[must_use]
    pub fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self
            .stacks
            .iter()
            .filter_map(|stack| stack.stays.clone())
            .collect();
        for stack in &self.stacks {
            let texts = stack.tied.iter().chain(&stack.pods).chain(&stack.sleep);
            notes.extend(texts.map(|text| format!("stack {}: {text}", stack.name)));
        }
        let routes = self.routes.iter().filter(|finding| finding.fix.is_none());
        notes.extend(routes.map(|finding| format!("stack {}: {}", finding.stack, finding.text)));
        notes.extend(self.boot().notes);
        notes.extend(self.agent_notes.iter().cloned());
        notes
    }
}

/// A number with its noun: `1 node`, `2 nodes`.
#[must_use]
pub fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The answer to "is all well": `All is well`, or the number of problems.
#[must_use]
pub fn verdict(problems: &[Problem]) -> String {
    match problems.len() {
        0 => "All is well".to_owned(),
        count => counted(count, "problem"),
    }
}

/// The problems of a node, each with its fix.
fn problems_of(node: &Node) -> Vec<(String, String)> {
    let name = &node.name;
    let doctor = || format!("run `wharfie doctor` on {name}");
    let mut problems = Vec::new();
    if node.state != NodeState::Up {
        let fix = match node.state {
            NodeState::Removed => format!("`wharfie join` on {name} makes it a member again"),
            _ => format!(
                "check the host, and start its agent with `systemctl start wharfie`. If it is gone for good: `wharfie node rm {name}`"
            ),
        };
        problems.push((node.unreachable_reason(), fix));
    }
    if let Some(why) = node.report.as_ref().and_then(|r| r.engine_away.as_ref()) {
        problems.push((
            format!("node {name}: {why}"),
            format!("run `systemctl start docker` on {name}"),
        ));
    }
    if node.report.as_ref().is_some_and(|r| r.unwritable) {
        let text =
            format!("node {name}: it cannot save the desired state: its disk is full or failing");
        problems.push((text, doctor()));
    }
    // The last report of an unreachable node is outdated.
    let report = node.report.as_ref().filter(|_| node.may_answer());
    let faults = report.into_iter().flat_map(|r| &r.network_faults);
    let faults = faults.filter(|f| f.peer.is_empty());
    problems.extend(faults.map(|f| (format!("node {name}: {}", f.what), doctor())));
    if let Some(skew) = node.skew.filter(|s| s.abs() > 5_000) {
        let text = format!(
            "node {name}: its clock is {} s {} this node's clock",
            skew.abs() / 1000,
            if skew > 0 { "ahead of" } else { "behind" }
        );
        problems.push((
            text,
            "run `timedatectl set-ntp true` on both nodes".to_owned(),
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_that_its_engine_keeps_restarting_is_a_problem() {
        let container = |project, number, state| json!({"project": project, "service": "web", "number": number, "state": state});
        let containers = [
            container("shop", 1, "running"),
            container("shop", 2, "restarting"),
            container("unmanaged", 1, "restarting"),
        ];
        let node = json!({"id": "", "name": "h1", "me": true, "state": "up", "since": 0, "report": {"containers": containers}});
        let stack = json!({"name": "shop", "revision": 1, "services": ["web"], "halted": [], "troubles": []});
        let status = Status {
            nodes: vec![serde_json::from_value(node).unwrap()],
            stacks: vec![serde_json::from_value(stack).unwrap()],
            ..Status::default()
        };
        let problem = Problem {
            subject: Subject::Task("shop".to_owned(), "web/2".to_owned()),
            text: "stack shop: web/2 has exited, and its Engine is about to restart it".to_owned(),
            fix: "`wharfie -p shop logs web` shows its output".to_owned(),
        };
        assert_eq!(status.problems(0), [problem]);
    }
}
