//! `wharfie plan`.

use std::collections::BTreeSet;

use clap::Args;
use serde_json::json;
use wharfie_client::failure::Failure;
use wharfie_compose::Loaded;
use wharfie_core::Intent;
use wharfie_core::git::PlanOrder;
use wharfie_core::model::desired::Definition;
use wharfie_core::stack::reconcile::UpOptions;

use super::git::without_clone;
use super::images_of_others;
use super::providers;
use super::shape::{self, UpShape};
use crate::context::Context;
use crate::control::Control;
use crate::output::{self, Listing, say, warn};

/// Shows the operations of the next "up" on every node, and changes nothing.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie plan\n  wharfie plan --format json --scale web=3 | jq '.steps[].operation.action'"
)]
pub(crate) struct Plan {
    /// What the plan is to look like.
    #[command(flatten)]
    up: UpShape,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Services to bring up, with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl Plan {
    /// Runs the command.
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let options = self.up.up_options(&self.services);
        let mut loaded = match shape::load(context, &self.services, &self.up.shape).await {
            Ok(loaded) => loaded,
            Err(failure) => {
                let is_json = self.format == Listing::Json;
                return without_clone::plan(context, failure, &PlanOrder { options, is_json })
                    .await;
            }
        };
        if providers::any(&loaded.project) {
            warn(
                "providers are not run, so this plan lacks the variables that they set for dependent services",
            );
        }
        let control =
            Control::connect_for(context, &loaded.project.name, self.up.shape.on.as_deref())
                .await?;
        control.confirm_owner(&loaded.project, true).await?;
        let travel = control.complete(&mut loaded, false).await?;
        if control.several() || control.agent().is_remote() {
            travel.travelling.iter().for_each(|line| say(line));
        }
        print(&control, &loaded, &options, self.format).await
    }
}

/// Prints the plan for a project that has its bundles and its encrypted secrets.
pub(super) async fn print(
    control: &Control,
    loaded: &Loaded,
    options: &UpOptions,
    format: Listing,
) -> Result<(), Failure> {
    let mut seen = control
        .observe_for_up(&loaded.project, &BTreeSet::new())
        .await?;
    images_of_others::assume(control, &loaded.project, &mut seen, options).await;
    let (scaled, kept) = control.with_kept_scale(&loaded.project, options).await?;
    kept.iter().for_each(|notice| say(notice));
    let mut plan = control.plan_up(loaded, &seen, &scaled)?;
    wharfie_core::stack::unused_resources::create(&loaded.project, &seen, &mut plan);
    plan.notices.iter().for_each(|n| warn(n));
    control.check(loaded, &plan)?;
    control.check_labels(loaded, true).await;
    shape::warn_of_idle_checks(&loaded.project);
    shape::warn_of_missing_standbys(control, &loaded.project).await;
    shape::describe_default_copies(control, &loaded.project).await;
    super::job::describe_plan(&loaded.project);
    let name = &loaded.project.name;
    let intent = Intent::Up {
        project: Box::new(Definition::from(&loaded.project)),
        options: options.clone(),
    };
    let control = control.prepared(&seen);
    let plan = control.plan_request(name, &intent, Some(loaded), &plan);
    let plan = plan.await?;
    let placement = if control.several() {
        control.placement(&loaded.project, options, &seen).await?
    } else {
        Vec::new()
    };
    if format == Listing::Json {
        let mut plan = json!(plan);
        if control.several() {
            plan["placement"] = json!(placement);
        }
        return Ok(output::json(&plan)?);
    }
    output::lines(placement.iter().map(ToString::to_string))?;
    if plan.lines().next().is_none()
        && !placement
            .iter()
            .any(|task| task.moves || task.node.is_none())
    {
        say("Nothing to do: all containers match the compose file");
    }
    Ok(output::lines(plan.lines())?)
}
