//! The state of a cluster in a few lines, for `wharfie status` and the dashboard.

mod delivery;
mod stacks;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use wharfie_api::counted;
use wharfie_api::data::{DataSetInfo, WhichDataSets};
use wharfie_api::git::FollowedStack;
use wharfie_api::ingress::{CheckRoutes, IngressLine, IngressStatus, RouteFinding};
use wharfie_api::routes;
use wharfie_api::routes::Route;
use wharfie_api::{Node, NodeState, StackInfo, UpdateInfo};
use wharfie_core::data::DATA_LEVEL;
use wharfie_core::desired::service_of;
use wharfie_core::outcome::ContainerOutcome;
use wharfie_core::report::{DELIVERY_LEVEL, NetworkFault, ROUTE_CHECK_LEVEL};
use wharfie_spawn::join_all;

use crate::Client;
use crate::failure::Failure;

/// Most stacks whose failing containers are asked for their last lines.
const MAX_EXPLAINED_STACKS: usize = 10;
const MAX_AGE_OF_NODES: Duration = Duration::from_millis(500);

/// The answers from which the status is derived.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// All nodes, with their reports.
    pub nodes: Vec<Node>,
    /// All stacks.
    pub stacks: Vec<StackInfo>,
    /// All HTTP routes.
    pub routes: Vec<IngressLine>,
    /// The volumes and paths with standby copies or backups.
    pub data_sets: Vec<DataSetInfo>,
    /// The stacks that follow a repository.
    pub followed: Vec<FollowedStack>,
    /// The services whose images are kept current.
    pub updates: Vec<UpdateInfo>,
    overwritten: Vec<String>,
    job_alarms: Vec<String>,
    agent_notes: Vec<String>,
    route_findings: Vec<RouteFinding>,
    failing: Vec<ContainerOutcome>,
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
    /// A job: its stack, and its name.
    Job(String, String),
    /// The routes of a stack.
    Routes(String),
    /// The cluster.
    Cluster,
}

impl Subject {
    /// The stack that it belongs to.
    #[must_use]
    pub fn stack(&self) -> Option<&str> {
        match self {
            Self::Stack(stack)
            | Self::Task(stack, _)
            | Self::Job(stack, _)
            | Self::Routes(stack) => Some(stack),
            Self::Node(_) | Self::Cluster => None,
        }
    }
}

impl Status {
    /// Asks an agent. Its nodes connect to the tasks behind routes, unless that has worked within `max_age`.
    ///
    /// # Errors
    /// The agent does not answer.
    pub async fn fetch(agent: &Client, max_age: Duration) -> Result<Self, Failure> {
        let nodes: Vec<Node> = agent.call(routes::NODE_LS).await?;
        let began = Instant::now();
        let own = nodes
            .iter()
            .filter(|node| node.me)
            .flat_map(|node| &node.report);
        let level = own.map(|report| report.level).max();
        let is_current = level >= Some(ROUTE_CHECK_LEVEL);
        let data_sets = routes::DATA_SET_LS.query(&WhichDataSets::default());
        let ingress: IngressStatus = get_if_known(agent, routes::INGRESS_LS, is_current).await?;
        let mut route_findings = ingress.findings;
        if !ingress.routes.is_empty() {
            let max_age_ms = u32::try_from(max_age.as_millis()).unwrap_or(u32::MAX);
            let route = routes::INGRESS_CHECK.query(&CheckRoutes { max_age_ms });
            route_findings.extend(get_if_known(agent, route, is_current).await?);
        }
        let mut status = Self {
            // The check takes seconds if a node fails meanwhile.
            nodes: match began.elapsed() < MAX_AGE_OF_NODES {
                true => nodes,
                false => agent.call(routes::NODE_LS).await?,
            },
            stacks: agent.call(routes::STACK_LS).await?,
            data_sets: get_if_known(agent, data_sets, level >= Some(DATA_LEVEL)).await?,
            followed: get_if_known(agent, routes::GIT_LS, level >= Some(DELIVERY_LEVEL)).await?,
            updates: get_if_known(agent, routes::UPDATE_LS, level >= Some(DELIVERY_LEVEL)).await?,
            overwritten: agent.call(routes::LOST_LS).await?,
            job_alarms: get_if_known(agent, routes::JOB_ALARMS, is_current).await?,
            agent_notes: agent.info().await?.map(|i| i.notes).unwrap_or_default(),
            routes: ingress.routes,
            route_findings,
            failing: Vec::new(),
        };
        let stacks = status.stacks_with_failing_tasks().into_iter();
        let stacks = stacks.take(MAX_EXPLAINED_STACKS);
        let failing = join_all(stacks.map(|name| agent.failing_containers(name, None))).await;
        status.failing = failing.concat();
        Ok(status)
    }

    /// Whether any route or certificate has a problem.
    #[must_use]
    pub fn has_failing_routes(&self) -> bool {
        self.route_findings.iter().any(|f| f.fix.is_some())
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
        let faults = Vec::from_iter(self.current_reports().flat_map(|(_, r)| &r.network_faults));
        for node in &self.nodes {
            let has_lost_relay = faults.iter().any(|fault| fault.behind_relay == node.id);
            for (text, fix) in problems_of(node, has_lost_relay) {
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
            // Each alarm begins with `job STACK/NAME:`.
            let job = text.split([' ', ':']).nth(1).unwrap_or_default();
            let (stack, name) = job.split_once('/').unwrap_or_default();
            let fix = format!(
                "`wharfie job logs {job}` shows the output of its last run. Fix the cause, then `wharfie job run {job}`"
            );
            add(Subject::Job(stack.into(), name.into()), text.clone(), fix);
        }
        for set in &self.data_sets {
            for problem in &set.problems {
                let text = format!("stack {}: {}", set.stack, problem.text);
                add(Subject::Stack(set.stack.clone()), text, problem.fix.clone());
            }
        }
        // Admins also see the failed orders of certificates among the problems of the node that orders.
        let is_new =
            |finding: &&RouteFinding| faults.iter().all(|f| !f.what.contains(&finding.text));
        for RouteFinding { stack, text, fix } in self.route_findings.iter().filter(is_new) {
            match (stack.as_str(), fix.clone()) {
                (_, None) => {}
                ("", Some(fix)) => add(Subject::Cluster, text.clone(), fix),
                (_, Some(fix)) => {
                    let text = format!("stack {stack}: {text}");
                    add(Subject::Routes(stack.clone()), text, fix);
                }
            }
        }
        all.extend(self.stack_problems(now));
        all.extend(self.delivery_problems());
        all.extend(self.boot().problems.into_iter().map(|text| Problem {
            subject: Subject::Cluster,
            text,
            fix: "correct the file or the host: the agent tries again by itself".to_owned(),
        }));
        all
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
            let stopped = BTreeSet::from_iter(stack.halted.iter().map(|task| service_of(task)));
            notes.extend(stopped.into_iter().map(|service| {
                format!(
                    "stack {0}: {service} was stopped; `wharfie -p {0} start {service}` starts it",
                    stack.name
                )
            }));
            let texts = stack.tied.iter().chain(&stack.pods).chain(&stack.sleep);
            notes.extend(texts.map(|text| format!("stack {}: {text}", stack.name)));
        }
        let routes = self.route_findings.iter().filter(|f| f.fix.is_none());
        notes.extend(routes.map(|finding| match finding.stack.as_str() {
            "" => finding.text.clone(),
            stack => format!("stack {stack}: {}", finding.text),
        }));
        notes.extend(self.data_sets.iter().filter_map(|set| {
            let copies = Some(set.describe_copies())
                .filter(|copies| !copies.is_empty() && set.problems.is_empty())?;
            Some(format!(
                "stack {}: {} has {}",
                set.stack,
                set.name(),
                copies.join(", ")
            ))
        }));
        notes.extend(self.paused_rollouts());
        notes.extend(self.delivery_notes());
        notes.extend(self.boot().notes);
        notes.extend(self.agent_notes.iter().cloned());
        notes
    }
}

/// Gets an answer that older agents do not have. If a current agent fails to give it, nobody knows whether all is well.
async fn get_if_known<T: DeserializeOwned + Default>(
    agent: &Client,
    route: Route<T>,
    is_current: bool,
) -> Result<T, Failure> {
    match agent.call(route).await {
        Err(_) if !is_current => Ok(T::default()),
        answer => answer,
    }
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
fn problems_of(node: &Node, has_lost_relay: bool) -> Vec<(String, String)> {
    let name = &node.name;
    let doctor = || format!("run `wharfie doctor` on {name}");
    let mut problems = Vec::new();
    if node.state != NodeState::Up {
        let fix = match node.state {
            NodeState::Removed => format!("`wharfie join` on {name} makes it a member again"),
            _ if has_lost_relay => {
                "bring its relay back first: the node itself may still be running".to_owned()
            }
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
    problems.extend(faults.map(|fault| {
        let fix = match fault.fix.as_str() {
            "" if fault.what.contains("`wharfie ") => "run that command".to_owned(),
            "" => doctor(),
            fix => fix.to_owned(),
        };
        (format!("node {name}: {}", fault.what), fix)
    }));
    let disks = report.into_iter().flat_map(|r| &r.disks);
    problems.extend(disks.filter_map(|disk| {
        let fix = format!(
            "free some space: `wharfie image prune` removes unused images, and `du -xh -d2 {}` on {name} shows what else takes it",
            disk.path
        );
        Some((format!("node {name}: {}", disk.shortage()?), fix))
    }));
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
