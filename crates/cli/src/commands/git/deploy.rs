//! `wharfie git-deploy`, an internal command that agents start.

use std::path::Path;
use std::sync::Arc;

use clap::Args;
use wharfie_client::failure::Failure;
use wharfie_compose::{FileSystem, LoadOptions, Loaded, resolve_within};
use wharfie_core::git::DeployOrder;
use wharfie_core::reconcile::UpOptions;

use super::confine::{self, Confinement};
use crate::carried_files;
use crate::commands::up::act_on_completed;
use crate::context::{Context, load_with};
use crate::control::{Control, Execution};
use crate::output::warn;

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
        let deployed = deploy(&context.through(&order.socket), &order).await;
        if let Err(failure) = &deployed {
            let checkout = format!("{}/", order.checkout.display());
            std::fs::write(&order.failure_file, failure.text().replace(&checkout, ""))?;
        }
        deployed
    }
}

/// Loads the project. It gets no variable of this host, and no file outside of the checkout.
fn load(order: &DeployOrder, files: &FileSystem) -> Result<Loaded, Failure> {
    let settings = &order.settings;
    let dir = resolve_within(&order.checkout, &order.checkout.join(&settings.path));
    let dir = dir
        .map_err(|e| Failure::usage(format!("directory {} cannot be used: {e}", settings.path)))?;
    let mut environment = order.variables.clone();
    environment.insert("WHARFIE_GIT_COMMIT".to_owned(), order.commit.id.clone());
    environment.extend(
        order
            .preview
            .iter()
            .map(|preview| ("WHARFIE_PREVIEW".to_owned(), preview.label.clone())),
    );
    let options = LoadOptions {
        files: settings.files.clone(),
        project_name: Some(order.stack.clone()),
        profiles: settings.profiles.clone(),
        working_dir: dir.clone(),
        environment,
        file_system: files.clone(),
        ..LoadOptions::default()
    };
    let missing = || {
        let place = Some(settings.path.as_str())
            .filter(|path| !path.is_empty())
            .unwrap_or("its top directory");
        Failure::usage(format!("the commit has no compose file in {place}"))
            .help("`wharfie git add` takes --path and -f")
    };
    match load_with(&options, &[]) {
        Err(failure) if crate::commands::pick::lacks_files(&failure) => Err(missing()),
        // The loader also looks in the directories above, and would find another project there.
        Ok(loaded)
            if loaded
                .project
                .files
                .first()
                .is_none_or(|file| !file.starts_with(&dir)) =>
        {
            Err(missing())
        }
        loaded => loaded,
    }
}

async fn deploy(context: &Context, order: &DeployOrder) -> Result<(), Failure> {
    let files = FileSystem::Confined(order.checkout.clone());
    let mut loaded = load(order, &files)?;
    match &order.preview {
        Some(preview) => preview
            .isolate(&mut loaded.project, &order.settings.previews.volumes)
            .iter()
            .for_each(|text| warn(text)),
        None => loaded.project.source = loaded.source(&files).map(Arc::new),
    }
    let confinement = Confinement::of(order);
    confinement.refuse(&loaded, confine::paths(&loaded.project, order))?;
    context.fill_in(&mut loaded)?;
    carried_files::include(&mut loaded.project);

    let control = Control::acting_for(context, &order.stack, None).await?;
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
    if mounts
        .map(|mount| Path::new(&mount.source))
        .any(|path| path.starts_with(&order.checkout) && !path.starts_with(&dir))
    {
        // Files from elsewhere in the repository travel too.
        loaded.project.working_dir.clone_from(&order.checkout);
    }
    let travel = control.attach_bundles(&mut loaded.project, true).await?;
    loaded.project.working_dir = dir;
    confinement.refuse(
        &loaded,
        confinement.attributes(&loaded.project, &travel.staying),
    )?;
    control.protect(&mut loaded).await?;
    // Only now is it known which secret each name stands for.
    confinement.refuse(
        &loaded,
        confinement.attributes(&loaded.project, &travel.staying),
    )?;

    let options = UpOptions {
        build: true,
        wait: true,
        remove_orphans: order.settings.prune || order.preview.is_some(),
        commit: Some(Box::new(order.commit.clone())),
        now: wharfie_time::now_seconds(),
        ..UpOptions::default()
    };
    act_on_completed(
        context,
        &control,
        &loaded,
        &options,
        &Execution::default(),
        Some(WAIT_SECONDS),
    )
    .await
}
