//! Waits until the stacks that `wharfie restore` has stored run.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use wharfie_api::{Explained, Node, StackInfo, routes};
use wharfie_client::Client;
use wharfie_client::failure::{Failure, Message};
use wharfie_core::model::condition::Code;
use wharfie_core::model::desired::{service_of, task};
use wharfie_core::model::report::ReportedContainer;
use wharfie_core::{Health, State};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A task may crash until its database is up, or find no node until the nodes have reported.
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which all tasks must stay ready. A container that crashes at its start runs for a moment too.
const STABLE_TIME: Duration = Duration::from_secs(3);

/// How far the restored stacks are.
enum Startup {
    Ready,
    /// Slow downloads and slow health checks are no problem.
    Starting,
    Problem(Message),
}

/// Waits until all tasks of some stacks are ready. Fails if one has a problem that lasts.
pub(super) async fn wait_until_started(
    agent: &Client,
    names: &BTreeSet<&str>,
) -> Result<(), Failure> {
    let mut ready_since = None;
    // A crash loop looks well between its crashes, so the times of problems add up.
    let mut with_problem = Duration::ZERO;
    while !names.is_empty() {
        let began = Instant::now();
        let startup = observe(agent, names).await?;
        sleep(CHECK_INTERVAL).await;
        match startup {
            Startup::Ready if began - *ready_since.get_or_insert(began) >= STABLE_TIME => break,
            Startup::Ready => {}
            Startup::Starting => ready_since = None,
            Startup::Problem(Message { what, help }) if with_problem > PROBLEM_TIMEOUT => {
                let what = format!("the backup is restored, but not all of it runs: {what}");
                return Err(Failure::Failed(Message { what, help }));
            }
            Startup::Problem(_) => {
                ready_since = None;
                with_problem += began.elapsed();
            }
        }
    }
    Ok(())
}

async fn observe(agent: &Client, names: &BTreeSet<&str>) -> Result<Startup, Failure> {
    let mut conditions = agent
        .summary(&Default::default())
        .await?
        .conditions
        .into_iter();
    let problem = conditions.find(|c| {
        matches!(
            c.code,
            Code::StackBlocked
                | Code::TaskUnplaced
                | Code::TaskWaiting
                | Code::TaskFailing
                | Code::RolloutPaused
        ) && c.subject.stack().is_some_and(|stack| names.contains(stack))
    });
    if let Some(problem) = problem {
        return Ok(Startup::Problem(Message {
            what: problem.text,
            help: Some(problem.fix),
        }));
    }
    let stacks = agent.call(routes::STACK_LS).await?;
    let nodes = agent.call(routes::NODE_LS).await?;
    for stack in stacks
        .iter()
        .filter(|stack| names.contains(stack.name.as_str()))
    {
        let name = stack.name.as_str();
        let rollouts = agent.call(routes::ROLLOUT_STATUS.at([name])).await?;
        let tasks = agent
            .send(routes::STACK_PLACEMENT.at([name]), &None)
            .await?;
        match startup_of(stack, &tasks, &nodes) {
            Startup::Ready if rollouts.iter().all(|rollout| rollout.over) => {}
            Startup::Ready => return Ok(Startup::Starting),
            other => return Ok(other),
        }
    }
    Ok(Startup::Ready)
}

/// `tasks` is empty on a single host, which places nothing.
fn startup_of(stack: &StackInfo, tasks: &[Explained], nodes: &[Node]) -> Startup {
    let answering = || nodes.iter().filter(|node| node.me || node.may_answer());
    let reported = answering()
        .flat_map(|node| &node.report)
        .flat_map(|report| &report.containers);
    let containers = reported.filter(|c| c.project == stack.name && c.is_task());
    let containers = Vec::from_iter(containers.map(|c| (task(&c.service, c.number), c)));
    let should_run = |name: &String| {
        let replicas = stack.replicas.get(service_of(name));
        replicas.is_some_and(|replicas| *replicas > 0) && !stack.halted.contains(name)
    };
    let is_late = |name: &String| {
        should_run(name) && !containers.iter().any(|(of, c)| of == name && is_ready(c))
    };
    let Some(late) = tasks.iter().find(|placed| is_late(&placed.task)) else {
        // The number of tasks of a global service is not known, but it has one.
        let has_none = |service: &String| {
            should_run(&task(service, 1)) && containers.iter().all(|(_, c)| c.service != *service)
        };
        let is_starting = tasks.is_empty()
            && (stack.replicas.keys().any(has_none)
                || containers.iter().any(|(name, _)| is_late(name)));
        return if is_starting {
            Startup::Starting
        } else {
            Startup::Ready
        };
    };
    match &late.node {
        Some(name) if answering().all(|node| node.name != *name) => Startup::Problem(Message {
            what: format!(
                "{}/{} is on node {name}, which does not answer",
                stack.name, late.task
            ),
            help: Some("the node starts it when it is back".to_owned()),
        }),
        _ => Startup::Starting,
    }
}

/// A container that has ended may have done its work, or sleep. If it has failed or is unhealthy, the agent reports a problem.
fn is_ready(container: &ReportedContainer) -> bool {
    match container.state {
        State::Running => container.health != Health::Starting,
        State::Exited | State::Paused => true,
        _ => false,
    }
}
