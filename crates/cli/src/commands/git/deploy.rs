//! `wharfie git-deploy`, an internal command that agents start.

use std::path::Path;
use std::sync::Arc;

use clap::Args;
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_compose::{FileSystem, Loaded, clean_path, resolve_within};
use wharfie_core::Stack;
use wharfie_core::git::{DeployOrder, DeployReport, Directories, FormerData, dropped_services};
use wharfie_core::model::labels;
use wharfie_core::stack::reconcile::UpOptions;

use super::confine::{self, Confinement};
use super::files::CommitFiles;
use super::needs;
use crate::carried_files;
use crate::commands::plan;
use crate::commands::up::act_on_completed;
use crate::context::{Context, lacks_files};
use crate::control::{Control, Execution};
use crate::output::{Listing, say, warn};

/// Time for the migrations and rollouts of a commit, and for its services to become healthy.
const WAIT_SECONDS: u32 = 3_600;

/// Deploys the checkout of a commit, as the order on its input says. Agents start this for followed repositories.
#[derive(Debug, Args)]
#[command(hide = true)]
#[command(after_help = "Example:\n  wharfie git-deploy <order.json")]
pub(crate) struct GitDeploy;

impl GitDeploy {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let order: DeployOrder = serde_json::from_reader(std::io::stdin().lock())
            .map_err(|e| Failure::usage(format!("the order is not valid: {e}")))?;
        let files = Arc::new(CommitFiles::new(&order));
        let context = context.through(&order.socket);
        let deployed = deploy(&context, &order, &files).await;
        let mut report = files.report(deployed.as_ref().err().map(Failure::text).as_deref());
        if deployed.is_err() && order.preview.is_none() && order.plan.is_none() {
            report.needs = needs::find(&context, &order).await;
        }
        write_report(&order, &report)?;
        deployed
    }
}

fn write_report(order: &DeployOrder, report: &DeployReport) -> std::io::Result<()> {
    std::fs::write(order.report_file(), serde_json::to_vec(report)?)
}

/// Loads the project, and explains what its repository lacks.
async fn load(
    context: &Context,
    order: &DeployOrder,
    files: &Arc<CommitFiles>,
    services: &[String],
) -> Result<Loaded, Failure> {
    let settings = &order.settings;
    let options = files.load_options()?;
    let missing = || {
        let place = Some(settings.path.as_str())
            .filter(|path| !path.is_empty())
            .unwrap_or("its top directory");
        Failure::usage(format!("the commit has no compose file in {place}"))
            .help(format!("`{}` takes --path and -f. For a project in each folder, `wharfie git add` takes --folders", files.git_set()))
    };
    match context.load_with(&options, services).await {
        Err(failure) if lacks_files(&failure) => Err(missing()),
        Err(failure) => Err(files.advice_for(&failure).map_or(failure, Failure::usage)),
        // The loader also looks in the directories above, and would find another project there.
        Ok(loaded)
            if loaded
                .project
                .files
                .first()
                .is_none_or(|file| !file.starts_with(&options.working_dir)) =>
        {
            Err(missing())
        }
        loaded => loaded,
    }
}

/// Where a stack has its data before this commit.
async fn former_data(
    control: &Control,
    order: &DeployOrder,
    deployed: Option<&Stack>,
) -> Result<FormerData, Failure> {
    let stack = order.stack.as_str();
    let mut former = match deployed {
        Some(deployed) => FormerData::of_project(&deployed.project),
        None => {
            // The mounts of containers that cannot be seen may hold the data.
            control.need_containers(Some(stack), |c| !c.oneoff).await;
            let containers = control.containers(stack).await?;
            control.check_omissions()?;
            FormerData::of_containers(&containers)
        }
    };
    if !order.settings.data_dir.is_empty() {
        let listed = control.everywhere(|engine| async move { engine.volume_details(stack).await });
        for volume in listed.await?.into_iter().flat_map(|(_, volumes)| volumes) {
            former.add_volume(&volume.name, &volume.labels);
        }
    }
    Ok(former)
}

/// Makes a loaded project one that needs no checkout, and refuses what a repository may not do.
async fn complete(
    context: &Context,
    control: &Control,
    order: &DeployOrder,
    files: &Arc<CommitFiles>,
    deployed: Option<&Stack>,
    loaded: &mut Loaded,
) -> Result<(), Failure> {
    let confinement = Confinement::of(order);
    let project = &mut loaded.project;
    let services = project
        .services
        .values_mut()
        .chain(project.disabled_services.values_mut());
    for mount in services.flat_map(|service| &mut service.volumes) {
        // The loader leaves `..` in absolute paths.
        if Path::new(&mount.source).starts_with(&order.checkouts) {
            mount.source = clean_path(Path::new(&mount.source)).display().to_string();
        }
    }
    let mut objections = files.provide_for_services(&loaded.project);
    objections.extend(files.provide_secrets(&mut loaded.project));
    let directories = Directories {
        order,
        former: &former_data(control, order, deployed).await?,
        committed: &|path| files.committed(path),
    };
    let unplaced = directories.relocate(&mut loaded.project);
    let mut of_paths = confine::paths(&loaded.project, order);
    of_paths.retain(|objection| unplaced.iter().all(|known| known.path != objection.path));
    // One message lists all that needs access to the host.
    let (mut for_host, others): (Vec<_>, Vec<_>) = of_paths
        .into_iter()
        .partition(|objection| objection.is_host_access);
    objections.extend(unplaced.into_iter().chain(others));
    confinement.refuse(loaded, objections)?;
    for volume in loaded.project.volumes.values() {
        if let Some(directory) = volume.labels.get(labels::DIRECTORY) {
            say(&format!("{directory} is kept in volume {}", volume.name));
        }
    }
    context.fill_in(loaded)?;
    carried_files::include(&mut loaded.project);
    if !control.agent().is_admin().await? {
        // They may have passwords.
        loaded.project.proxies.clear();
    }
    let dir = loaded.project.working_dir.clone();
    let mounts = loaded
        .project
        .services
        .values()
        .flat_map(|service| &service.volumes);
    let mut sources = mounts.map(|mount| Path::new(&mount.source));
    let is_elsewhere = |path: &Path| {
        path.starts_with(&order.checkout)
            && (!path.starts_with(&dir)
                || resolve_within(&order.checkout, path).is_ok_and(|real| !real.starts_with(&dir)))
    };
    if sources.any(is_elsewhere) {
        // Files from elsewhere in the repository travel too.
        loaded.project.working_dir.clone_from(&order.checkout);
    }
    let travel = control
        .attach_bundles(&mut loaded.project, order.plan.is_none())
        .await?;
    loaded.project.working_dir = dir;
    files.restore_mounted()?;
    for_host.extend(confinement.attributes(&loaded.project, &travel.staying));
    confinement.refuse(loaded, for_host)?;
    control.protect(loaded).await?;
    // Only now is it known which secret each name stands for.
    confinement.refuse(
        loaded,
        confinement.attributes(&loaded.project, &travel.staying),
    )
}

async fn deploy(
    context: &Context,
    order: &DeployOrder,
    files: &Arc<CommitFiles>,
) -> Result<(), Failure> {
    files.supply()?;
    let mut options = order
        .plan
        .as_ref()
        .map(|plan| plan.options.clone())
        .unwrap_or_default();
    let mut loaded = load(context, order, files, &options.services).await?;
    for text in &loaded.unset_warnings {
        files.remember(text);
    }
    match &order.preview {
        Some(preview) => preview
            .isolate(&mut loaded.project, &order.settings.previews.volumes)
            .iter()
            .for_each(|text| warn(text)),
        None => {
            loaded.project.source = loaded
                .source(&FileSystem::Custom(files.clone()))
                .map(Arc::new)
        }
    }
    let control = Control::acting_for(context, &order.stack, order.home.as_deref()).await?;
    let control = control.confirmed(order.is_confirmed);
    let deployed = routes::STACK_DEFINITION.at([&order.stack]);
    let deployed = control.agent().call_if_found(deployed).await?;
    complete(
        context,
        &control,
        order,
        files,
        deployed.as_ref(),
        &mut loaded,
    )
    .await?;
    write_report(order, &files.report(None))?;

    options.remove_orphans |= order.settings.prune || order.preview.is_some();
    if let Some(deployed) = &deployed {
        options.dropped = dropped_services(deployed, &loaded.project);
    }
    options.commit = Some(Box::new(order.commit.clone()));
    options.now = wharfie_time::now_seconds();
    if let Some(asked) = &order.plan {
        let format = if asked.is_json {
            Listing::Json
        } else {
            Listing::Table
        };
        return plan::print(&control, &loaded, &options, format).await;
    }
    let options = UpOptions {
        build: true,
        wait: true,
        pull: order.pulls.then(|| "always".to_owned()),
        ..options
    };
    let mut execution = Execution::default();
    execution.build.pull = order.pulls;
    act_on_completed(
        context,
        &control,
        &loaded,
        &options,
        &execution,
        Some(WAIT_SECONDS),
    )
    .await
}
