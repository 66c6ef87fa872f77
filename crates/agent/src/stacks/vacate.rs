//! Drains a node before its removal, so that none of its tasks runs twice.

use std::time::Duration;

use wharfie_api::{Node, NodeState};
use wharfie_core::cluster::drain::Departure;
use wharfie_core::cluster::presence::Partition;
use wharfie_core::stack::volumes::TaskName;
use wharfie_core::support::shell::{operand, quote};

use super::StackManager;
use crate::error::AgentError;

/// Time in which the tasks have to move.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl StackManager {
    /// Drains a node that is up, and waits until the tasks that can move, and all of `moves`, have containers on other nodes.
    ///
    /// # Errors
    /// They do not move, the node is not up although a drain `is_required`, or the removal could give a shared volume a second writer.
    pub(crate) async fn vacate(
        &self,
        node: &Node,
        is_required: bool,
        moves: Vec<TaskName>,
    ) -> Result<(), AgentError> {
        // The cluster refuses to remove this node.
        if node.me {
            return Ok(());
        }
        let mut departure = Departure::of(&self.context.snapshot(), &node.id);
        departure.expect_moves(moves);
        let name = quote(&node.name);
        if is_required && node.state != NodeState::Up {
            return Err(AgentError::failed(format!(
                "node {} was not removed: it does not answer, so its data cannot move",
                node.name
            ))
            .help(format!(
                "run `wharfie node rm {name}` again when it is back"
            )));
        }
        if node.may_answer() {
            self.drain(node.id.clone(), true).await?;
            self.wait_for_moves(node, &mut departure).await.map_err(|why| {
                AgentError::failed(format!("node {} is drained, but was not removed: {why}", node.name)).help(format!(
                    "`wharfie status` shows what is wrong. Then run `wharfie node rm {name}` again, or `wharfie node rm --no-drain {name}`, which may run tasks twice for a moment"
                ))
            })?;
            self.wait_for_visitors(node).await?;
        }
        let Some((stack, service)) = departure.sole_writer(&self.context.snapshot()) else {
            return Ok(());
        };
        let help = if node.may_answer() {
            format!(
                "stop it first: `wharfie -p {} stop {}`",
                quote(&stack),
                operand(&service)
            )
        } else {
            format!("switch the host off, and run `wharfie node confirm-down {name}` first")
        };
        Err(AgentError::failed(format!(
            "node {} was not removed: {service} of stack {stack} may still write to a shared volume there",
            node.name
        ))
        .help(help))
    }

    /// The error says why the tasks have not moved.
    async fn wait_for_moves(&self, node: &Node, departure: &mut Departure) -> Result<(), String> {
        let deadline = tokio::time::Instant::now() + DRAIN_TIMEOUT;
        loop {
            let planned = self.plan_drain(&node.id);
            let moving = planned.iter().filter(|task| task.placement.moves);
            departure.expect_moves(moving.filter_map(|task| TaskName::parse(&task.full_name())));
            let snapshot = self.context.snapshot();
            let Some(task) = departure.unfinished_move(&snapshot) else {
                return Ok(());
            };
            if !departure.is_observed(&snapshot) {
                return Err(format!(
                    "{task} cannot be stopped there, because its agent or its Engine does not answer"
                ));
            }
            if snapshot.partition == Partition::Minority {
                return Err(format!(
                    "{task} cannot move without a majority of the nodes"
                ));
            }
            if tokio::time::Instant::now() > deadline {
                return Err(format!(
                    "{task} has not moved within {} s",
                    DRAIN_TIMEOUT.as_secs()
                ));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
