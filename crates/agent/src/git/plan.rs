//! `wharfie plan` for the head of a branch.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use wharfie_api::git::GitPlan;
use wharfie_core::git::{PlanOrder, Preview, StackKind};
use wharfie_core::origin::Commit;

use super::GitManager;
use super::checkout::Scratch;
use super::poll::missing_branch;
use super::up::{Checkout, Gate};
use crate::context::now;
use crate::error::AgentError;

const PLAN_TIMEOUT: Duration = Duration::from_secs(600);

impl GitManager {
    pub(super) async fn plan(&self, stack: &str, plan: PlanOrder) -> Result<GitPlan, AgentError> {
        let late = |_| {
            Err(AgentError::failed(
                "the plan has not finished within 10 minutes",
            ))
        };
        tokio::time::timeout(PLAN_TIMEOUT, self.plan_head(stack, plan))
            .await
            .unwrap_or_else(late)
    }

    async fn plan_head(&self, stack: &str, plan: PlanOrder) -> Result<GitPlan, AgentError> {
        let last = self.deployment(stack);
        let source = last.as_ref().map_or(stack, |last| &last.commit.repository);
        let (name, kind) = StackKind::of(stack, source);
        if kind == StackKind::Main && self.repository(name)?.settings.folders().is_some() {
            return Err(
                AgentError::invalid(format!("{name} has a stack for each folder"))
                    .help("name one of those that `wharfie git ls` lists"),
            );
        }
        let _turn = self.preview_deployments.acquire().await;
        let polled = self.look_at(name).await?;
        let (branch, id, preview) = match &last {
            Some(last) if kind == StackKind::Preview => {
                let (branch, id) = polled
                    .heads
                    .head_of(&last.branch)
                    .ok_or_else(|| missing_branch(&last.branch))?;
                (branch, id, Some(Preview::of(name, &last.branch)))
            }
            _ => (polled.branch.clone(), polled.head.clone(), None),
        };
        let (fetched, dir) = (
            polled.fetch(&branch, &id).await?,
            Scratch::create(Scratch::unique(&self.checkouts())).await?,
        );
        let commit = Commit {
            repository: source.to_owned(),
            subject: fetched.subject.clone(),
            seen: now(),
            id,
        };
        let checkout = Checkout::write(self, &polled, fetched, dir).await?;
        let mut order = checkout.order(&polled, stack, commit, preview);
        order.plan = Some(plan);
        if order.preview.is_none() {
            order.home = self.home_for(&polled, stack)?;
        }
        let gate = Arc::new(Gate::closed(&order));
        let ended = self
            .run_order(name, &order, &gate, [Stdio::piped(), Stdio::piped()])
            .await?;
        let plan = GitPlan {
            commit: (&order.commit).into(),
            output: String::from_utf8_lossy(&ended.stdout).into_owned(),
            messages: String::from_utf8_lossy(&ended.stderr).into_owned(),
        };
        if !ended.status.success() {
            let why = gate
                .read_report()
                .await
                .error
                .unwrap_or_else(|| ended.status.to_string());
            return Err(AgentError::failed(format!(
                "commit {} cannot be deployed: {why}",
                plan.commit
            )));
        }
        Ok(plan)
    }
}
