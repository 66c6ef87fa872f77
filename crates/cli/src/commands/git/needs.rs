//! Finds all that a failed commit lacks, since its deployment stops at the first thing.

use std::path::Path;
use std::sync::Arc;

use wharfie_api::git::{FollowedStack, GitState};
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_compose::Missing;
use wharfie_compose::model::{MountKind, Project};
use wharfie_core::git::{Committed, DeployOrder, Needs};
use wharfie_core::secrets::Kind;

use super::confine::{self, Confinement};
use super::files::CommitFiles;
use crate::commands::network;
use crate::context::Context;
use crate::output::visible;

/// Each load finds at least one missing file or variable.
const MAX_LOADS: usize = 100;
/// Fits a number, a port and a name.
const STAND_IN_VALUE: &str = "1";

fn add_file(needs: &mut Needs, files: &CommitFiles, path: &Path) {
    if files.encrypted_sibling(path).is_some() {
        needs.sops_key = true;
    } else {
        needs.files.insert(files.shown(path));
    }
}

/// Loads the project with a stand-in for each missing variable and `env_file`, which it notes. That changes the checkout.
async fn load_with_stand_ins(
    context: &Context,
    mut order: DeployOrder,
    needs: &mut Needs,
) -> Option<Project> {
    for _ in 0..MAX_LOADS {
        let files = Arc::new(CommitFiles::new(&order));
        files.supply().ok()?;
        let failure = match context.load_with(&files.load_options().ok()?, &[]).await {
            Ok(loaded) => return Some(loaded.project),
            Err(failure) => failure,
        };
        needs.sops_key |= files.lacks_key();
        failure.missing().next()?;
        for missing in failure.missing() {
            match missing {
                Missing::EnvFile(path) => {
                    add_file(needs, &files, path);
                    order.supplied.insert(files.shown(path), String::new());
                }
                Missing::Variable(name) => {
                    needs.variables.insert(name.clone());
                    order
                        .variables
                        .insert(name.clone(), STAND_IN_VALUE.to_owned());
                }
                Missing::ComposeFile => return None,
            }
        }
    }
    None
}

/// What the commit of a failed deployment needs.
pub(super) async fn find(context: &Context, order: &DeployOrder) -> Needs {
    let mut needs = Needs::default();
    let project = load_with_stand_ins(context, order.clone(), &mut needs).await;
    let variables_file = Path::new(&order.settings.path).join(".env");
    if needs
        .files
        .iter()
        .any(|file| variables_file == Path::new(file))
    {
        // That file is likely to have them.
        needs.variables.clear();
    }
    let Some(project) = project else {
        return needs;
    };
    let mounts = project.services.values().flat_map(|s| &s.volumes);
    let read = mounts.filter(|m| m.kind == MountKind::Bind && m.read_only);
    let read = read.map(|mount| Path::new(&mount.source));
    // With a directory for data, they are looked for there.
    let read = read.filter(|path| path.extension().is_some() && order.settings.data_dir.is_empty());
    let objects = Kind::ALL
        .into_iter()
        .flat_map(|kind| kind.objects(&project).values());
    let of_objects = objects.filter(|object| !object.file.is_empty());
    let files = CommitFiles::new(order);
    for path in read.chain(of_objects.map(|object| Path::new(&object.file))) {
        let path = project.working_dir.join(path);
        if path.starts_with(&order.checkout)
            && files.committed(&path) == Committed::Nothing
            && !files.has(&path)
        {
            add_file(&mut needs, &files, &path);
        }
    }
    let mut objections = confine::paths(&project, order);
    objections.extend(Confinement::of(order).attributes(&project, &[].into()));
    needs.host_access = !order.settings.host_access && objections.iter().any(|o| o.is_host_access);
    for network in project.networks.into_values() {
        if network.external {
            needs.external_networks.insert(network.name);
        } else {
            needs.own_networks.insert(network.name);
        }
    }
    needs
}

/// The advice that supplies all that the failed stacks of a repository lack, if they lack anything.
pub(super) async fn advice(
    context: &Context,
    repository: &str,
    stacks: &[FollowedStack],
) -> Result<Option<String>, Failure> {
    let mut needs = Needs::default();
    for stack in stacks.iter().filter(|s| s.state == GitState::Failed) {
        needs.add(stack.needs.clone());
    }
    let (existing, is_alone) = if needs.external_networks.is_empty() {
        Default::default()
    } else {
        let nodes = context.agent().call(routes::NODE_LS).await?;
        (network::names(context).await?, nodes.len() == 1)
    };
    let commands = needs.commands(repository, &existing, is_alone);
    if commands.is_empty() {
        return Ok(None);
    }
    let mut text = "The following supplies all that is missing".to_owned();
    if !needs.files.is_empty() {
        text += ", at the top of a clone that has the files";
    }
    if needs.host_access {
        text += ". Access to the host makes anyone who can push root on the nodes";
    }
    text += ":";
    text.extend(commands.iter().map(|line| format!("\n  {}", visible(line))));
    Ok(Some(text))
}
