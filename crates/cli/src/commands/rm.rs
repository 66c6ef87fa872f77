//! `wharfie rm`.

use clap::Args;
use wharfie_client::failure::Failure;
use wharfie_core::reconcile::lifecycle as plans;
use wharfie_core::{Intent, Operation};
use wharfie_host::Engine;

use super::lifecycle;
use crate::context::Context;
use crate::{output, terminal};

/// Removes stopped containers.
///
/// Volumes are kept; -v removes anonymous ones.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie rm            remove stopped containers, after confirmation\n  wharfie rm -sf web    stop and remove, without confirmation"
)]
pub(crate) struct Rm {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Stop the containers first
    #[arg(short, long)]
    stop: bool,
    /// Remove their anonymous volumes too
    #[arg(short, long)]
    volumes: bool,
    /// Services, or containers by name or id [default: all of the project]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let ask = lifecycle::ask(context, &self.services, |_, seen, services| {
            let plan = plans::remove(seen, &services, self.stop, self.volumes);
            let names: Vec<&str> = plan
                .steps
                .iter()
                .filter_map(|s| match &s.operation {
                    Operation::RemoveContainer { name, .. } => Some(name.as_str()),
                    _ => None,
                })
                .collect();
            self.confirm(context, &names)?;
            let intent = Intent::Remove {
                services,
                stop: self.stop,
                volumes: self.volumes,
            };
            Ok((intent, plan))
        });
        let named = ask.await?;
        if named.containers.is_empty() {
            return Ok(());
        }
        if let Some(running) = named
            .containers
            .iter()
            .find(|c| !self.stop && c.is_running())
        {
            let what = format!(
                "container {} is running, so no named container was removed",
                running.name
            );
            return Err(Failure::failed(what).help("add --stop"));
        }
        let names: Vec<&str> = named.containers.iter().map(|c| c.name.as_str()).collect();
        self.confirm(context, &names)?;
        let (stop, volumes) = (self.stop, self.volumes);
        let remove = |engine: Engine, id: String| async move {
            if stop {
                engine.stop(&id, None).await?;
            }
            engine.remove(&id, volumes, false).await
        };
        let words = ["remove", "Removing", "Removed"];
        named.each(context, words, |_| true, remove).await
    }

    /// Lists the containers to remove, and asks for confirmation unless `--force` is given.
    fn confirm(&self, context: &Context, names: &[&str]) -> Result<(), Failure> {
        if names.is_empty() {
            output::say("No stopped containers");
        } else if !context.dry_run() {
            output::announce(&format!("Going to remove {}", names.join(", ")))?;
            if !self.force && !terminal::ask_confirmation()? {
                return Err(Failure::failed(
                    "nothing was removed, because you did not confirm",
                ));
            }
        }
        Ok(())
    }
}
