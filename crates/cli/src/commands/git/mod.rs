//! `wharfie git`: stacks that follow a repository.

mod add;
mod confine;
mod deploy;
mod files;
mod needs;
mod options;
mod sops;
mod sync;
pub(super) mod without_clone;

use clap::{Args, Subcommand};
use serde_json::json;
use wharfie_api::git::{FollowedStack, GitChange};
use wharfie_api::routes;
use wharfie_client::failure::Failure;

use crate::context::Context;
use crate::output::table::Table;
use crate::output::{self, Listing, say};
pub(crate) use deploy::GitDeploy;

/// Deploys each new commit of a repository.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie git add shop https://git.example.org/me/shop.git\n  wharfie git ls\n  wharfie git sync shop      poll now, and wait for the deployment"
)]
pub(crate) struct Git {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Add(Box<add::Add>),
    Set(Box<add::Set>),
    /// Lists the stacks that follow a repository, with previews and folders
    #[command(after_help = "Example:\n  wharfie git ls --format json")]
    Ls {
        /// Output format
        #[arg(long, value_enum, default_value = "table")]
        format: Listing,
    },
    /// Polls a repository now, and waits until its head is deployed
    #[command(after_help = "Example:\n  wharfie git sync shop --force      deploy the head again")]
    Sync {
        #[command(flatten)]
        stack: Named,
        /// Deploy the head even if it was deployed, has failed or was undone
        #[arg(long)]
        force: bool,
        /// Also pull the images, and those that builds start from; implies --force
        #[arg(long)]
        pull: bool,
    },
    /// Shows the output of a stack's last deployment, and follows one that is running
    #[command(after_help = "Example:\n  wharfie git logs shop")]
    Logs {
        #[command(flatten)]
        stack: Named,
        /// Return at once with the output so far
        #[arg(long)]
        no_follow: bool,
    },
    /// Stops polling a repository; a deployment that has begun goes on
    #[command(after_help = "Example:\n  wharfie git pause shop")]
    Pause(Named),
    /// Polls a repository again, and deploys its head if that was undone
    #[command(after_help = "Example:\n  wharfie git resume shop")]
    Resume(Named),
    /// Stops following a repository, and removes its previews; the stack keeps running
    #[command(after_help = "Example:\n  wharfie git rm shop")]
    Rm(Named),
}

#[derive(Debug, Args)]
struct Named {
    /// Name of the stack
    #[arg(value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
}

impl Git {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        if context.dry_run() && !matches!(self.what, What::Ls { .. } | What::Logs { .. }) {
            return Err(Failure::usage("`wharfie git` does not support --dry-run")
                .help("`wharfie -p NAME plan` shows what the head of the branch would change"));
        }
        let agent = context.agent();
        let change =
            async |name: &str, change| agent.send(routes::GIT_CHANGE.at([name]), &change).await;
        match &self.what {
            What::Add(add) => add.run(context).await,
            What::Set(set) => set.run(context).await,
            What::Ls { format } => list(&agent.call(routes::GIT_LS).await?, *format),
            What::Sync {
                stack: Named { name },
                force,
                pull,
            } => {
                if *pull || *force {
                    change(
                        name,
                        if *pull {
                            GitChange::Pull
                        } else {
                            GitChange::Redeploy
                        },
                    )
                    .await?;
                }
                sync::sync(context, &agent, name).await
            }
            What::Logs { stack, no_follow } => sync::logs(&agent, &stack.name, !no_follow).await,
            What::Pause(Named { name }) => sync::pause(&agent, name).await,
            What::Resume(Named { name }) => change(name, GitChange::Resume).await,
            What::Rm(Named { name }) => {
                let all = agent.call(routes::GIT_LS).await?;
                agent.call(routes::GIT_RM.at([name])).await?;
                if all
                    .iter()
                    .any(|stack| stack.name == *name && stack.has_folders())
                {
                    say(&format!(
                        "The stacks of {name} no longer follow their folders, and stay as they are"
                    ));
                    return Ok(());
                }
                say(&format!(
                    "Stack {name} no longer follows its repository, and stays as it is"
                ));
                Ok(())
            }
        }
    }
}

fn list(all: &[FollowedStack], format: Listing) -> Result<(), Failure> {
    if format == Listing::Json {
        return Ok(output::lines(
            all.iter().map(|stack| json!(stack).to_string()),
        )?);
    }
    let mut table = Table::new(
        10,
        [
            "NAME",
            "BRANCH",
            "STATE",
            "LAST COMMIT",
            "SINCE",
            "NODE",
            "HOSTS",
            "REPOSITORY",
        ],
    )
    .with_minor(&["NODE", "SINCE", "REPOSITORY"]);
    for stack in all {
        table.row([
            stack.name.clone(),
            stack.branch.trim_start_matches("refs/").to_owned(),
            stack.describe(),
            stack
                .last
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            stack.since.map(wharfie_api::time::show).unwrap_or_default(),
            stack.node.to_string(),
            stack.hosts.join(", "),
            format!("{} {}", stack.url, stack.path)
                .trim_end()
                .to_owned(),
        ]);
    }
    Ok(output::print(&table.render())?)
}
