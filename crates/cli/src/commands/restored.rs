//! Waits until the stacks that `wharfie restore` has stored run.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use wharfie_api::{Node, StackInfo, routes};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::State;
use wharfie_core::condition::{Code, Condition};
use wharfie_core::desired::service_of;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A task may crash until its database is up, or find no node until the nodes have reported.
const PATIENCE: Duration = Duration::from_secs(20);

/// Fails if a stack has a problem that lasts. Slow downloads and slow health checks are none.
pub(super) async fn wait_until_started(
    agent: &Client,
    names: &BTreeSet<&str>,
) -> Result<(), Failure> {
    let mut last_without_problem = Instant::now();
    while !names.is_empty() {
        let (stacks, nodes) = (
            agent.call(routes::STACK_LS).await?,
            agent.call(routes::NODE_LS).await?,
        );
        let mut restored = stacks
            .iter()
            .filter(|stack| names.contains(stack.name.as_str()));
        let are_started = restored.all(|stack| is_started(stack, &nodes));
        let prevents_start = |c: &Condition| {
            matches!(
                c.code,
                Code::StackBlocked | Code::TaskUnplaced | Code::TaskWaiting | Code::TaskFailing
            ) && c.subject.stack().is_some_and(|stack| names.contains(stack))
        };
        let conditions = agent.summary().await?.conditions;
        match conditions.iter().find(|c| prevents_start(c)) {
            None if are_started => break,
            None => last_without_problem = Instant::now(),
            Some(problem) if last_without_problem.elapsed() > PATIENCE => {
                let message = format!(
                    "the backup is restored, but not all of it runs: {}",
                    problem.text
                );
                return Err(Failure::failed(message).help(problem.fix.clone()));
            }
            Some(_) => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Whether each service that should run has started a container. The number of tasks of a global service is not known yet.
fn is_started(stack: &StackInfo, nodes: &[Node]) -> bool {
    let reports = || nodes.iter().flat_map(|node| &node.report);
    stack.replicas.iter().all(|(service, &wanted)| {
        let mut containers = reports().flat_map(|report| &report.containers);
        wanted == 0
            || stack.halted.iter().any(|task| service_of(task) == service)
            || containers.any(|c| {
                c.project == stack.name && c.service == *service && c.state != State::Created
            })
    })
}
