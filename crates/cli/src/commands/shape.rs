//! Options that `up`, `create`, `plan` and `run` share: what the plan is to look like.

use std::collections::BTreeSet;

use clap::{Args, ValueEnum};
use wharfie_api::{NodeState, routes};
use wharfie_client::failure::Failure;
use wharfie_compose::model::{Project, Service};
use wharfie_compose::{Loaded, limits};
use wharfie_core::Plan;
use wharfie_core::ingress::label_kinds;
use wharfie_core::model::protection::{self, Protection, has_standby};
use wharfie_core::model::traffic::TrafficCheck;
use wharfie_core::model::{extension, pod};
use wharfie_core::stack::reconcile::UpOptions;

use super::{images_of_others, secret_commands};
use crate::context::Context;
use crate::control::{Control, Execution, Observed};
use crate::output::progress::Progress;
use crate::output::warn;

/// Which images are pulled and built.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Images {
    /// Build images even if they exist
    #[arg(long, conflicts_with = "no_build")]
    pub(crate) build: bool,
    /// Never build images
    #[arg(long)]
    pub(crate) no_build: bool,
    /// When to pull images [default: each service's own policy]
    #[arg(long, value_enum, value_name = "WHEN")]
    pub(crate) pull: Option<PullPolicy>,
    /// Do not print the progress of pulls
    #[arg(long)]
    pub(crate) quiet_pull: bool,
    /// Do not print the progress of builds
    #[arg(long)]
    pub(crate) quiet_build: bool,
}

/// When images are pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PullPolicy {
    /// Even if they are there
    Always,
    /// If they are not there
    #[value(alias = "if_not_present")]
    Missing,
    /// Not at all
    Never,
    /// Not at all: they are built
    Build,
}

impl Images {
    /// What executing a plan has to know.
    pub(crate) fn execution(&self) -> Execution {
        Execution {
            quiet_pull: self.quiet_pull,
            quiet_build: self.quiet_build,
            ..Execution::default()
        }
    }

    fn policy(&self) -> Option<String> {
        self.pull.map(|p| {
            match p {
                PullPolicy::Always => "always",
                PullPolicy::Missing => "missing",
                PullPolicy::Never => "never",
                PullPolicy::Build => "build",
            }
            .to_owned()
        })
    }
}

/// What the plan is to look like.
#[derive(Debug, Clone, Default, Args)]
#[allow(clippy::struct_excessive_bools)] // they are the options as typed
pub(crate) struct Shape {
    /// Images.
    #[command(flatten)]
    pub(crate) images: Images,
    /// Recreate containers even if nothing has changed
    #[arg(long, conflicts_with = "no_recreate")]
    pub(crate) force_recreate: bool,
    /// Keep containers even if something has changed
    #[arg(long)]
    pub(crate) no_recreate: bool,
    /// Remove containers of services that are not in the files
    #[arg(long, env = "COMPOSE_REMOVE_ORPHANS", hide_env = true)]
    pub(crate) remove_orphans: bool,
    /// Number of containers of a service; overrides the compose file (repeatable)
    #[arg(long = "scale", value_name = "SERVICE=NUMBER", value_parser = parse_scale)]
    pub(crate) scale: Vec<(String, u32)>,
    /// Node to run the stack on, by name or id [default: its current node, else this one]
    #[arg(long, value_name = "NODE")]
    pub(crate) on: Option<String>,

    /// Wait until the change is stored on this many nodes
    #[arg(long, value_name = "NODES")]
    pub(crate) replicated: Option<usize>,
}

/// Where a stack is to be.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Place<'a> {
    /// The node.
    pub(crate) on: Option<&'a str>,
    /// Number of nodes that must have stored the change.
    pub(crate) replicated: Option<usize>,
    /// Whether the stack may be one of another user, and may lose protection.
    pub(crate) is_confirmed: bool,
}

impl Shape {
    /// Where the stack is to be.
    pub(crate) fn place(&self) -> Place<'_> {
        Place {
            on: self.on.as_deref(),
            replicated: self.replicated,
            is_confirmed: false,
        }
    }

    /// The options of a plan for services (all if none is named).
    pub(crate) fn up_options(&self, services: &[String]) -> UpOptions {
        UpOptions {
            services: services.to_vec(),
            force_recreate: self.force_recreate,
            no_recreate: self.no_recreate,
            remove_orphans: self.remove_orphans,
            scale: self.scale.iter().cloned().collect(),
            build: self.images.build,
            no_build: self.images.no_build,
            pull: self.images.policy(),
            now: wharfie_time::now_seconds(),
            ..UpOptions::default()
        }
    }
}

/// Options of `up` and `plan` beyond [`Shape`].
#[derive(Debug, Clone, Default, Args)]
#[allow(clippy::struct_excessive_bools)] // they are the options as typed
pub(crate) struct UpShape {
    /// What the plan is to look like.
    #[command(flatten)]
    pub(crate) shape: Shape,
    /// Do not start the services' dependencies
    #[arg(long)]
    pub(crate) no_deps: bool,
    /// Also recreate the services' dependencies
    #[arg(long, conflicts_with = "no_recreate")]
    pub(crate) always_recreate_deps: bool,
    /// Give recreated containers new anonymous volumes
    #[arg(short = 'V', long)]
    pub(crate) renew_anon_volumes: bool,
    /// Create containers, but do not start them
    #[arg(long)]
    pub(crate) no_start: bool,
    /// Stop timeout in seconds [default: that of each service]
    #[arg(short, long, value_name = "SECONDS")]
    pub(crate) timeout: Option<u32>,
}

impl UpShape {
    /// The options of a plan for services (all if none is named).
    pub(crate) fn up_options(&self, services: &[String]) -> UpOptions {
        UpOptions {
            no_deps: self.no_deps,
            always_recreate_deps: self.always_recreate_deps,
            renew_anonymous_volumes: self.renew_anon_volumes,
            no_start: self.no_start,
            timeout: self.timeout.map(i64::from),
            ..self.shape.up_options(services)
        }
    }
}

/// Reads `SERVICE=NUMBER`.
pub(crate) fn parse_scale(text: &str) -> Result<(String, u32), String> {
    let Some((service, number)) = text.split_once('=') else {
        return Err("write SERVICE=NUMBER, as in web=3".to_owned());
    };
    if let Ok(tasks) = number.parse() {
        limits::check_tasks([(service, tasks)]).map_err(|excess| excess.to_string())?;
    }
    match number.parse() {
        Ok(number) if !service.is_empty() => Ok((service.to_owned(), number)),
        _ => Err(format!(
            "{number:?} is not a number of containers: write SERVICE=NUMBER, as in web=3"
        )),
    }
}

/// A plan that is ready: the images are there, and nothing stands against it.
#[derive(Default)]
pub(crate) struct Ready {
    /// What it was made from.
    pub(crate) seen: Observed,
    /// What is to be done.
    pub(crate) plan: Plan,
}

/// Plans, checks, and prepares the images. With `--dry-run` images are left alone, and the plan
/// is the first one, with images in it.
pub(crate) async fn prepare(
    control: &Control,
    loaded: &Loaded,
    options: &UpOptions,
    execution: &Execution,
    progress: &Progress,
) -> Result<Ready, Failure> {
    let project = &loaded.project;
    let mut seen = control.observe_for_up(project, &BTreeSet::new()).await?;
    if images_of_others::take(control, project, &mut seen, options, progress).await {
        seen = control.observe_for_up(project, &BTreeSet::new()).await?;
    }
    let (options, kept) = control.with_kept_scale(project, options).await?;
    kept.iter().for_each(|notice| progress.line(notice));
    let options = UpOptions {
        ignore_orphans: project
            .environment
            .get("COMPOSE_IGNORE_ORPHANS")
            .is_some_and(|v| truthy(v)),
        ..options
    };
    let mut plan = control.plan_up(loaded, &seen, &options)?;
    wharfie_core::stack::unused_resources::create(&loaded.project, &seen, &mut plan);
    plan.notices.iter().for_each(|notice| warn(notice));
    control.check(loaded, &plan)?;
    control.check_labels(loaded, false).await;
    warn_of_idle_checks(project);
    warn_of_missing_standbys(control, project).await;
    if control.dry_run() || !plan.prepares_images() {
        return Ok(Ready { seen, plan });
    }
    let images = plan.images_only();
    control
        .execute(Some(&loaded.project), &seen, &images, execution, progress)
        .await?;
    let seen = control
        .observe_for_up(project, &images.image_names())
        .await?;
    let options = UpOptions {
        images_done: true,
        ..options
    };
    let mut plan = control.plan_up(loaded, &seen, &options)?;
    wharfie_core::stack::unused_resources::create(&loaded.project, &seen, &mut plan);
    Ok(Ready { seen, plan })
}

/// Warns of the settings in `x-wharfie.rollout` that cannot have their effect.
pub(super) fn warn_of_idle_checks(project: &Project) {
    for (name, service) in &project.services {
        let Some(check) = TrafficCheck::of(service) else {
            continue;
        };
        let has_route = |service: &Service| {
            let settings = service.extensions.get(extension::KEY);
            settings.is_some_and(|s| s.get("ingress").is_some()) || !label_kinds(service).is_empty()
        };
        if !has_route(service) && !pod::sidecars(project, name).any(|(_, s)| has_route(s)) {
            warn(&format!(
                "{name} has no route in this file, and only requests through the proxy can judge its rollouts"
            ));
        } else if check.canary.is_some() && service.replicas() < 2 && !service.is_global() {
            warn(&format!(
                "{name} has one replica, so its canary gets all requests: set `deploy.replicas` to 2 or more"
            ));
        }
    }
}

/// Warns of volumes and services that ask for more standby copies than there are other nodes.
pub(super) async fn warn_of_missing_standbys(control: &Control, project: &Project) {
    let nodes = if control.several() || !protection::is_used_in(project) {
        control.nodes().len()
    } else {
        // With -H, the command has not asked for the other nodes.
        let all = control.read(routes::NODE_LS).await.unwrap_or_default();
        all.iter().filter(|n| n.state != NodeState::Removed).count()
    };
    let nodes = nodes.max(1);
    let volumes = project.volumes.iter();
    let volumes = volumes.map(|(name, volume)| (name, Protection::of_volume(volume)));
    let services = project
        .services
        .iter()
        .filter(|(_, s)| has_standby(project, s));
    let services = services.map(|(name, service)| (name, Protection::of_service(project, service)));
    for (name, protection) in volumes.chain(services) {
        let copies = protection.standby();
        if copies >= nodes {
            warn(&format!(
                "{name} has `standby: {copies}`, which needs {} nodes, but the cluster has {nodes}: add nodes, or lower `standby`",
                copies.saturating_add(1)
            ));
        }
    }
}

/// Says which data gets a copy without a setting, and what keeps data from having one.
pub(super) async fn describe_default_copies(control: &Control, project: &Project) {
    let lines = wharfie_core::data::default_copies::describe(project);
    if !control.several() || lines.is_empty() {
        return;
    }
    lines.iter().for_each(|line| crate::output::say(line));
    let route = routes::DATA_SET_LS.query(&wharfie_api::data::WhichDataSets::default());
    let sets = control.read(route).await.unwrap_or_default();
    let own = sets
        .iter()
        .filter(|set| set.stack == project.name && set.is_standby_default);
    for problem in own.flat_map(|set| &set.problems) {
        warn(&format!("{}: {}", problem.text, problem.fix));
    }
}

fn truthy(text: &str) -> bool {
    matches!(
        text.to_ascii_lowercase().as_str(),
        "1" | "true" | "t" | "yes" | "y" | "on"
    )
}

/// Loads the files with the services active, and makes sure that they and those that are scaled
/// exist.
pub(crate) async fn load(
    context: &Context,
    services: &[String],
    shape: &Shape,
) -> Result<Loaded, Failure> {
    let mut named = services.to_vec();
    named.extend(shape.scale.iter().map(|(s, _)| s.clone()));
    let mut loaded = context.load(services).await?;
    secret_commands::run(&mut loaded)?;
    crate::context::check_services(&loaded.project, &named)?;
    Ok(loaded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scales_are_read() {
        assert_eq!(parse_scale("web=3"), Ok(("web".to_owned(), 3)));
        for wrong in ["web", "web=", "=3", "web=-1", "web=x"] {
            assert!(parse_scale(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn scales_above_the_limit_are_refused() {
        assert!(parse_scale("web=50000").is_ok());
        for large in ["web=50001", "web=2000000000", "web=5000000000"] {
            let refusal = parse_scale(large).unwrap_err();
            assert!(refusal.contains("the limit is 50000"), "{refusal}");
        }
    }
}
