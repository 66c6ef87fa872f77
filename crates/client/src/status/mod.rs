//! The state of a cluster: its objects, and the conditions that follow from them. An agent adds those that only it knows.
//! Commands get the whole list from it, and derive conditions themselves only for an older agent.

mod delivery;
mod nodes;
mod older_agents;
mod stacks;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use wharfie_api::conditions::Summary;
use wharfie_api::counted;
use wharfie_api::data::{DataSetInfo, WhichDataSets};
use wharfie_api::git::FollowedStack;
use wharfie_api::ingress::{CheckRoutes, IngressLine, IngressStatus, RouteFinding};
use wharfie_api::routes;
use wharfie_api::routes::Route;
use wharfie_api::{Node, NodeState, StackInfo, UpdateInfo};
use wharfie_core::State;
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::data::DATA_LEVEL;
use wharfie_core::desired::service_of;
use wharfie_core::outcome::ContainerOutcome;
use wharfie_core::report::{DELIVERY_LEVEL, ROUTE_CHECK_LEVEL};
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
    /// All that is wrong, the problems of nodes first.
    pub conditions: Vec<Condition>,
    /// Facts that users should know, and that are no problems.
    pub notes: Vec<String>,
    agent_notes: Vec<String>,
    route_findings: Vec<RouteFinding>,
    failing: Vec<ContainerOutcome>,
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
            conditions: Vec::new(),
            notes: Vec::new(),
            agent_notes: agent.info().await?.map(|i| i.notes).unwrap_or_default(),
            routes: ingress.routes,
            route_findings,
            failing: Vec::new(),
        };
        let stacks = status.stacks_with_failing_tasks().into_iter();
        let stacks = stacks.take(MAX_EXPLAINED_STACKS);
        let failing = join_all(stacks.map(|name| agent.failing_containers(name, None))).await;
        status.failing = failing.concat();
        status.conditions = status.derive_conditions(wharfie_time::now());
        status.notes = status.derive_notes();
        Ok(status)
    }

    /// Its conditions and notes, with the numbers of its objects.
    #[must_use]
    pub fn into_summary(self) -> Summary {
        Summary {
            nodes: self.nodes.len(),
            nodes_up: self.nodes_up(),
            stacks: self.stacks.len(),
            running: self.running(),
            conditions: self.conditions,
            notes: self.notes,
        }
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

    fn derive_conditions(&self, now: i64) -> Vec<Condition> {
        let mut all = self.node_conditions();
        for set in &self.data_sets {
            all.extend(set.problems.iter().map(|problem| {
                let subject = Subject::Volume(set.stack.clone(), set.name().to_owned());
                let text = format!("stack {}: {}", set.stack, problem.text);
                Condition::new(
                    subject,
                    problem.code.unwrap_or(Code::Unknown),
                    text,
                    &problem.fix,
                )
            }));
        }
        self.add_route_conditions(&mut all);
        all.extend(self.stack_conditions(now));
        all.extend(self.delivery_conditions());
        all.extend(self.boot().problems.into_iter().map(|text| {
            let fix = "correct the file or the host: the agent tries again by itself";
            Condition::new(Subject::Cluster, Code::BootFailed, text, fix)
        }));
        all
    }

    fn add_route_conditions(&self, all: &mut Vec<Condition>) {
        let of_nodes = all.len();
        for RouteFinding {
            stack,
            text,
            fix,
            code,
        } in &self.route_findings
        {
            let Some(fix) = fix else { continue };
            let subject = Subject::of_routes(stack);
            // Admins also see the failed orders of certificates among the problems of the node that orders.
            if let Some(known) = all[..of_nodes].iter_mut().find(|c| c.text.contains(text)) {
                known.subject = subject;
                continue;
            }
            let text = match subject.stack() {
                Some(stack) => format!("stack {stack}: {text}"),
                None => text.clone(),
            };
            all.push(Condition::new(
                subject,
                code.unwrap_or(Code::Unknown),
                text,
                fix,
            ));
        }
    }

    fn derive_notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self
            .stacks
            .iter()
            .filter_map(|stack| stack.stays.clone())
            .collect();
        let containers = self
            .current_reports()
            .flat_map(|(_, report)| &report.containers);
        let paused = Vec::from_iter(containers.filter(|c| c.is_task() && c.state == State::Paused));
        for stack in &self.stacks {
            let stopped = BTreeSet::from_iter(stack.halted.iter().map(|task| service_of(task)));
            notes.extend(stopped.into_iter().map(|service| {
                format!(
                    "stack {0}: {service} was stopped; `wharfie -p {0} start {service}` starts it",
                    stack.name
                )
            }));
            notes.extend(self.stopped_tasks_that_run(stack));
            let paused = paused.iter().filter(|c| c.project == stack.name);
            notes.extend(BTreeSet::from_iter(paused.map(|c| &c.service)).into_iter().map(|service| {
                format!("stack {0}: {service} is paused; `wharfie -p {0} unpause {service}` resumes it", stack.name)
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
pub fn verdict(problems: &[Condition]) -> String {
    match problems.len() {
        0 => "All is well".to_owned(),
        count => counted(count, "problem"),
    }
}
