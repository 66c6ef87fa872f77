//! Asks an agent for its summary, or derives one for an agent that has no list of conditions.

use std::time::Duration;

use wharfie_api::conditions::Summary;
use wharfie_api::ingress::CheckRoutes;
use wharfie_api::routes;
use wharfie_core::condition::{Code, Condition, Subject};

use super::Status;
use crate::Client;
use crate::failure::Failure;

impl Client {
    /// The state of the cluster, with a fresh check of its routes.
    pub async fn summary(&self) -> Result<Summary, Failure> {
        let route = routes::STATUS.query(&CheckRoutes::default());
        if let Some(summary) = self.call_if_found(route).await? {
            return Ok(summary);
        }
        let mut summary = Status::fetch(self, Duration::ZERO).await?.into_summary();
        let overwritten = self.call(routes::LOST_LS).await?.into_iter().map(|text| {
            let fix = "check which change is the right one, and repeat it if it is the lost one";
            Condition::new(Subject::Cluster, Code::EditOverwritten, text, fix)
        });
        let of_jobs = self
            .call_if_found(routes::JOB_ALARMS)
            .await?
            .into_iter()
            .flatten();
        let of_jobs = of_jobs.map(|text| {
            let fix = "`wharfie job logs JOB` shows the output of its last run. Fix the cause, then `wharfie job run JOB`";
            Condition::new(Subject::Cluster, Code::Unknown, text, fix)
        });
        summary.conditions.extend(overwritten.chain(of_jobs));
        Ok(summary)
    }
}
