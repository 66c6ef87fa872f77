//! Messages about containers that have failed or were removed.

use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wharfie_core::outcome::ContainerOutcome;

use crate::Client;
use crate::failure::Failure;
use crate::routes;

/// `GET /v1/stacks/{name}/previous` and `GET /v1/stacks/{name}/failures`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Outcomes {
    /// The containers: first those that exist, then the removed ones, the latest first.
    pub containers: Vec<ContainerOutcome>,
    /// Why the containers of some nodes are missing.
    pub missing: Vec<String>,
}

/// Query of `GET /v1/stacks/{name}/previous`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct OfService {
    /// Only the containers of this service.
    pub service: Option<String>,
}

/// Query of `GET /v1/stacks/{name}/failures`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Within {
    /// Includes the removed containers that were created within this time. By default: those that were removed in the last
    /// five minutes, on nodes that report a problem.
    pub within_ms: Option<u32>,
}

impl Client {
    /// The removed containers of a stack, or of one service.
    pub async fn previous_containers(
        &self,
        stack: &str,
        service: Option<&str>,
    ) -> Result<Outcomes, Failure> {
        let query = OfService {
            service: service.map(str::to_owned),
        };
        self.call(routes::STACK_PREVIOUS.at([stack]).query(&query))
            .await
    }

    /// The failing containers of a stack. They only explain another problem, so there are none if the agent cannot tell.
    pub async fn failing_containers(
        &self,
        stack: &str,
        within: Option<Duration>,
    ) -> Vec<ContainerOutcome> {
        let within_ms = within.map(|time| u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
        let route = routes::STACK_FAILURES
            .at([stack])
            .query(&Within { within_ms });
        let outcomes = self.call(route).await.unwrap_or_default();
        outcomes.containers
    }

    /// Lines that explain why a change that took so long has failed: one container of each failing service.
    pub async fn explain_failed_change(&self, stack: &str, took: Duration) -> Vec<String> {
        let mut services = BTreeSet::new();
        let mut failing = self.failing_containers(stack, Some(took)).await;
        failing.retain(|outcome| services.insert(outcome.service.clone()));
        failing.iter().flat_map(ContainerOutcome::report).collect()
    }
}
