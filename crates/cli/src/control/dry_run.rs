//! What a request would do, as the agent plans it for every node. Without an agent it is planned here.

use serde::Serialize;
use wharfie_api::{NodePlan, Planned, What};
use wharfie_client::failure::Failure;
use wharfie_compose::Loaded;
use wharfie_core::{Intent, Operation, Plan};

use super::{Control, place};
use crate::output::{say, warn};

/// A plan for one or several nodes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ClusterPlan {
    /// The steps of all nodes.
    pub(crate) steps: Vec<NodeStep>,
    /// Changes that may take effect without a step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<String>,
    /// The protection that it removes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unprotected: Vec<String>,
    /// Notices for the user.
    pub(crate) notices: Vec<String>,
}

/// A step of a plan.
#[derive(Debug, Serialize)]
pub(crate) struct NodeStep {
    operation: Operation,
    /// Indices of the steps that come before it.
    after: Vec<usize>,
    /// Name of the node, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl ClusterPlan {
    /// The plan of a single node.
    pub(crate) fn local(plan: &Plan) -> Self {
        let mut all = Self {
            notices: [plan.notices.as_slice(), &plan.waits].concat(),
            ..Self::default()
        };
        all.append(plan, None);
        all
    }

    fn append(&mut self, plan: &Plan, node: Option<&str>) {
        let first = self.steps.len();
        let steps = plan.steps.iter().map(|step| NodeStep {
            operation: step.operation.clone(),
            after: step.after.iter().map(|i| first + i).collect(),
            node: node.map(str::to_owned),
        });
        self.steps.extend(steps);
    }

    /// One line for each change and each step.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let steps = self.steps.iter().map(|step| match &step.node {
            Some(node) => format!("{node}: {}", step.operation),
            None => step.operation.to_string(),
        });
        self.changes.iter().cloned().chain(steps)
    }
}

/// Joins the images that are prepared here with the plans of the nodes, which come after them.
fn joined(here: &Plan, nodes: &[NodePlan]) -> ClusterPlan {
    let mut all = ClusterPlan::local(&here.images_only());
    all.notices.clone_from(&here.notices);
    let images: Vec<usize> = (0..all.steps.len()).collect();
    for node in nodes {
        let first = all.steps.len();
        all.append(&node.plan, (nodes.len() > 1).then_some(&node.node));
        let begins = all.steps[first..].iter_mut().filter(|s| s.after.is_empty());
        begins.for_each(|step| step.after.clone_from(&images));
    }
    all
}

impl Control {
    /// Plans a request on every node that has a part in it. `here` is the plan that was made from here: images are
    /// prepared by it, and without an agent it is the whole plan.
    pub(crate) async fn plan_request(
        &self,
        stack: &str,
        intent: &Intent,
        loaded: Option<&Loaded>,
        here: &Plan,
    ) -> Result<ClusterPlan, Failure> {
        self.check_intent(intent).await?;
        let request = self.request(What::Intent(Box::new(intent.clone())));
        let planned = if self.direct {
            None
        } else {
            self.agent.plan_stack(stack, &request).await?
        };
        let Some(Planned {
            nodes,
            changes,
            faults,
            notes,
            unprotected,
            ..
        }) = planned
        else {
            return Ok(ClusterPlan::local(here));
        };
        if !faults.is_empty() {
            return Err(Failure::all(faults.into_iter().map(|f| place(f, loaded))));
        }
        for away in nodes.iter().filter_map(|node| node.away.as_ref()) {
            warn(&format!(
                "{away}: its part of {stack} is done when it is back"
            ));
        }
        notes.iter().for_each(|note| say(note));
        for what in &unprotected {
            warn(&format!("this removes {what}, and so needs --yes"));
        }
        Ok(ClusterPlan {
            changes,
            unprotected,
            ..joined(here, &nodes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharfie_core::Step;

    fn plan(operations: &[(Operation, &[usize])]) -> Plan {
        let steps = operations.iter().map(|(operation, after)| Step {
            operation: operation.clone(),
            after: after.to_vec(),
        });
        Plan {
            steps: steps.collect(),
            ..Plan::default()
        }
    }

    #[test]
    fn images_come_before_the_steps_of_all_nodes() {
        let container = |name: &str| Operation::CreateContainer {
            service: "web".to_owned(),
            number: 1,
            name: name.to_owned(),
        };
        let start = Operation::StartContainer {
            service: "web".to_owned(),
            name: "b".to_owned(),
        };
        let pull = Operation::PullImage {
            service: "web".to_owned(),
            image: "web:1".to_owned(),
        };
        let here = plan(&[(pull, &[]), (container("a"), &[0])]);
        let node = |name: &str, plan| NodePlan {
            node: name.into(),
            plan,
            away: None,
        };
        let nodes = [
            node("h1", plan(&[(container("a"), &[])])),
            node("h2", plan(&[(container("b"), &[]), (start, &[0])])),
        ];
        let all = joined(&here, &nodes);
        let lines: Vec<String> = all.lines().collect();
        assert_eq!(
            lines,
            [
                "pull image web:1 for web",
                "h1: create container a",
                "h2: create container b",
                "h2: start container b"
            ]
        );
        let after: Vec<&[usize]> = all.steps.iter().map(|s| s.after.as_slice()).collect();
        assert_eq!(after, [&[][..], &[0], &[0], &[2]]);
    }
}
