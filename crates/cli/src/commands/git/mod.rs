//! `wharfie git`: stacks that follow a repository.

mod add;
mod confine;
mod deploy;

use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use wharfie_api::git::{FollowedStack, GitChange, GitState};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::{Failure, Message};

use crate::context::Context;
use crate::output::table::Table;
use crate::output::{self, Listing, say};
use crate::signals::Interrupts;
pub(crate) use deploy::GitDeploy;

/// Interval at which a command asks how a deployment is going.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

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
    /// Lists the stacks that follow a repository, and their previews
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
    },
    /// Shows the output of a stack's last deployment
    #[command(after_help = "Example:\n  wharfie git logs shop")]
    Logs(Named),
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
        if context.dry_run() && !matches!(self.what, What::Ls { .. } | What::Logs(_)) {
            return Err(Failure::usage("`wharfie git` does not support --dry-run")
                .help("`wharfie plan` in a clone shows what a commit would change"));
        }
        let agent = context.agent();
        let change =
            async |name: &str, change| agent.send(routes::GIT_CHANGE.at([name]), &change).await;
        match &self.what {
            What::Add(add) => add.run(context).await,
            What::Ls { format } => list(&agent.call(routes::GIT_LS).await?, *format),
            What::Sync {
                stack: Named { name },
                force,
            } => {
                if *force {
                    change(name, GitChange::Redeploy).await?;
                }
                sync(&agent, name).await
            }
            What::Logs(Named { name }) => {
                let log = agent.call(routes::GIT_LOGS.at([name])).await?;
                Ok(output::lines(log.lines().map(output::visible))?)
            }
            What::Pause(Named { name }) => change(name, GitChange::Pause).await,
            What::Resume(Named { name }) => change(name, GitChange::Resume).await,
            What::Rm(Named { name }) => {
                agent.call(routes::GIT_RM.at([name])).await?;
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
    );
    for stack in all {
        table.row([
            stack.name.clone(),
            stack.branch.clone(),
            stack.describe(),
            stack
                .last
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            stack.since.map(wharfie_api::time::show).unwrap_or_default(),
            stack.node.clone(),
            stack.hosts.join(", "),
            stack.url.clone(),
        ]);
    }
    Ok(output::print(&table.render())?)
}

/// Polls, and waits for the outcome of the head's deployment.
async fn sync(agent: &Client, name: &str) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let stack = tokio::select! {
        stack = await_head(agent, name) => stack?,
        () = interrupts.next() => return Err(Failure::Interrupted(Message::new("interrupted; the deployment goes on"))),
    };
    let commit = stack.last.unwrap_or_default();
    match stack.state {
        GitState::Failed => Err(Failure::failed(format!("commit {commit} has failed: {}", stack.error.unwrap_or_default()))
            .help(format!("`wharfie git logs {name}` shows the output. Push a fix, or try again with `wharfie git sync --force {name}`"))),
        GitState::Deployed => output::line(&format!("Stack {name} runs commit {commit}")),
        _ => output::line(&format!("Stack {name} stays as it is: commit {commit} was deployed before, and `wharfie git resume {name}` deploys it again")),
    }
}

async fn await_head(agent: &Client, name: &str) -> Result<FollowedStack, Failure> {
    let mut told = None;
    loop {
        let head = agent.send(routes::GIT_SYNC.at([name]), &()).await?;
        let stack = loop {
            let found = agent
                .call(routes::GIT_LS)
                .await?
                .into_iter()
                .find(|stack| stack.name == name);
            let stack = found.ok_or_else(|| {
                Failure::failed(format!("stack {name} no longer follows a repository"))
            })?;
            if stack.state != GitState::Deploying || stack.is_paused || stack.poll_error.is_some() {
                break stack;
            }
            let line = stack.last.as_ref().map(|commit| {
                format!(
                    "{} is deploying commit {}",
                    stack.node,
                    wharfie_core::origin::short_id(&commit.id)
                )
            });
            if let Some(line) = line.filter(|line| told.as_ref() != Some(line)) {
                say(told.insert(line));
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        };
        // An earlier commit may have been in progress, or a later one was pushed.
        if stack.state != GitState::Deploying
            && stack.last.as_ref().is_some_and(|commit| commit.id == head)
        {
            return Ok(stack);
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}
