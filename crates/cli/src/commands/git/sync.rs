//! `wharfie git sync`, `logs` and `pause`: the commands that look at a deployment while it runs.

use std::collections::BTreeMap;
use std::time::Duration;

use wharfie_api::git::{FollowedStack, GitChange, GitState};
use wharfie_api::{counted, routes};
use wharfie_client::Client;
use wharfie_client::failure::{Failure, Message};
use wharfie_core::model::origin::short_id;

use super::needs;
use crate::context::Context;
use crate::output::{self, say, warn};
use crate::signals::Interrupts;

/// Interval at which a command asks how a deployment is going.
const WATCH_INTERVAL: Duration = Duration::from_millis(200);

async fn until_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        done = work => done,
        () = interrupts.next() => Err(Failure::Interrupted(Message::new("interrupted; the deployment goes on"))),
    }
}

/// A stack, and its folders if it stands for some.
async fn look_up(
    agent: &Client,
    name: &str,
) -> Result<(FollowedStack, Vec<FollowedStack>), Failure> {
    let mut all = agent.call(routes::GIT_LS).await?;
    let find = |name: &str| all.iter().find(|stack| stack.name == name).cloned();
    // The polls are those of its repository.
    let stack = find(name).map(|stack| FollowedStack {
        poll_error: find(&stack.repository).and_then(|whole| whole.poll_error),
        ..stack
    });
    let Some(stack) = stack else {
        let mut help = "`wharfie git ls` lists those that do".to_owned();
        if all.iter().any(FollowedStack::has_folders) {
            help +=
                ". A new folder gets its stack with the next `wharfie git sync` of its repository";
        }
        return Err(Failure::failed(format!("stack {name} follows no repository")).help(help));
    };
    all.retain(|folder| folder.is_folder && folder.repository == name);
    Ok((stack, all))
}

/// Says that a pause does not hold back the commits that are being deployed.
fn warn_of_begun(stacks: &[FollowedStack]) {
    for stack in stacks {
        if stack.is_paused
            && stack.state == GitState::Deploying
            && let Some(commit) = &stack.last
        {
            warn(&format!(
                "the deployment of commit {} to {1} has begun, and the pause does not stop it; `wharfie git logs {1}` follows it",
                short_id(&commit.id),
                stack.name
            ));
        }
    }
}

/// Stops the polls for a stack, or for all folders of a repository.
pub(super) async fn pause(agent: &Client, name: &str) -> Result<(), Failure> {
    agent
        .send(routes::GIT_CHANGE.at([name]), &GitChange::Pause)
        .await?;
    let mut all = agent.call(routes::GIT_LS).await?;
    all.retain(|stack| stack.name == name || stack.repository == name);
    warn_of_begun(&all);
    Ok(())
}

/// Polls, and waits for the outcome of the head's deployment.
pub(super) async fn sync(context: &Context, agent: &Client, name: &str) -> Result<(), Failure> {
    let (stack, folders) = look_up(agent, name).await?;
    if folders
        .iter()
        .chain([&stack])
        .any(|stack| stack.retry.is_some())
    {
        agent
            .send(routes::GIT_CHANGE.at([name]), &GitChange::Retry)
            .await?;
    }
    if stack.has_folders() {
        return until_interrupted(sync_folders(context, agent, name)).await;
    }
    until_interrupted(sync_stack(context, agent, name)).await
}

fn is_going_on(stack: &FollowedStack) -> bool {
    stack.state == GitState::Deploying && !stack.is_paused && stack.poll_error.is_none()
}

async fn sync_stack(context: &Context, agent: &Client, name: &str) -> Result<(), Failure> {
    let mut told = None;
    let stack = 'polls: loop {
        let head = agent.send(routes::GIT_SYNC.at([name]), &()).await?;
        loop {
            let (stack, _) = look_up(agent, name).await?;
            // An earlier commit may have been in progress, or a later one was pushed.
            if stack.state != GitState::Deploying
                && stack.last.as_ref().is_some_and(|commit| commit.id == head)
            {
                break 'polls stack;
            }
            let line = stack.last.as_ref().map(|commit| {
                format!(
                    "{} is deploying commit {}",
                    stack.node,
                    short_id(&commit.id)
                )
            });
            if let Some(line) =
                line.filter(|line| is_going_on(&stack) && told.as_ref() != Some(line))
            {
                say(told.insert(line));
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
            if !is_going_on(&stack) {
                warn_of_begun(&[stack]);
                break;
            }
        }
    };
    stack.notes.iter().for_each(|note| warn(note));
    let advice = needs::advice(context, &stack.repository, std::slice::from_ref(&stack)).await?;
    let commit = stack.last.unwrap_or_default();
    let way_out = match (advice, stack.retry) {
        (Some(advice), _) => advice,
        (None, Some(_)) => "It is tried again, since the cause may pass".to_owned(),
        (None, None) => format!("Push a fix, or try again with `wharfie git sync --force {name}`"),
    };
    match stack.state {
        GitState::Failed => Err(Failure::failed(format!(
            "commit {commit} has failed: {}",
            stack.error.unwrap_or_default()
        ))
        .help(format!(
            "`wharfie git logs {name}` shows the output. {way_out}"
        ))),
        GitState::Deployed => output::line(&format!("Stack {name} runs commit {commit}")),
        _ => output::line(&format!(
            "Stack {name} stays as it is: commit {commit} was deployed before, and `wharfie git resume {name}` deploys it again"
        )),
    }
}

async fn sync_folders(context: &Context, agent: &Client, name: &str) -> Result<(), Failure> {
    let mut states = BTreeMap::from_iter(
        look_up(agent, name)
            .await?
            .1
            .into_iter()
            .map(|folder| (folder.name, folder.state)),
    );
    let (whole, folders) = loop {
        agent.send(routes::GIT_SYNC.at([name]), &()).await?;
        let (mut has_waited, mut has_deployed) = (false, false);
        let (whole, folders) = loop {
            let (whole, folders) = look_up(agent, name).await?;
            for folder in &folders {
                if states.insert(folder.name.clone(), folder.state) != Some(folder.state)
                    && folder.state == GitState::Deployed
                {
                    say(&format!(
                        "Stack {} runs commit {}",
                        folder.name,
                        folder.last.clone().unwrap_or_default()
                    ));
                    has_deployed = true;
                }
            }
            if !folders.iter().any(is_going_on) || whole.poll_error.is_some() {
                warn_of_begun(&folders);
                break (whole, folders);
            }
            has_waited = true;
            tokio::time::sleep(WATCH_INTERVAL).await;
        };
        let waits = folders.iter().any(|folder| folder.retry.is_some());
        if waits && has_deployed {
            // One folder may have created the network that another one lacks.
            agent
                .send(routes::GIT_CHANGE.at([name]), &GitChange::Retry)
                .await?;
        } else if waits || !has_waited {
            break (whole, folders);
        }
    };
    whole.notes.iter().for_each(|note| warn(note));
    let mut failures = Vec::new();
    for folder in &folders {
        folder
            .notes
            .iter()
            .for_each(|note| warn(&format!("stack {}: {note}", folder.name)));
        if folder.is_paused || matches!(folder.state, GitState::Held | GitState::Down) {
            say(&format!(
                "Stack {0} stays as it is ({1}) until `wharfie git resume {0}`",
                folder.name,
                folder.describe()
            ));
        }
        if let (GitState::Failed, Some(why)) = (folder.state, &folder.error) {
            let again = match folder.retry {
                Some(_) => "It is tried again".to_owned(),
                None => format!("`wharfie git sync --force {}` tries again", folder.name),
            };
            failures.push(Failure::failed(format!(
                "stack {} has failed: {why}. {again}",
                folder.name
            )));
        }
    }
    let current = folders
        .iter()
        .filter(|folder| folder.state == GitState::Deployed && !folder.is_paused)
        .count();
    output::line(&format!(
        "Up to date: {current} of {}",
        counted(folders.len(), "stack")
    ))?;
    if whole.lacks_stacks {
        failures.push(
            Failure::failed("some folders have no stack").help("--skip-folder leaves out a folder"),
        );
    }
    if let Some(advice) = needs::advice(context, name, &folders).await? {
        failures.push(Failure::failed("stacks need more than the repository has").help(advice));
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(Failure::all(failures))
}

/// Prints the output of a stack's last deployment. If it `follows`, it waits for the rest of one that is running.
pub(super) async fn logs(agent: &Client, name: &str, follows: bool) -> Result<(), Failure> {
    let Some(mut part) = agent.call_if_found(routes::GIT_OUTPUT.at([name])).await? else {
        let log = agent.call(routes::GIT_LOGS.at([name])).await?;
        return Ok(output::lines(log.lines().map(output::visible))?);
    };
    until_interrupted(async {
        let mut attempt = part.attempt.clone();
        let mut printed = 0_usize;
        loop {
            if part.attempt != attempt {
                say("Another deployment has begun");
                (attempt, printed) = (part.attempt.clone(), 0);
            }
            output::lines(
                part.text
                    .lines()
                    .skip(printed.saturating_sub(part.skipped_lines))
                    .map(output::visible),
            )?;
            printed = printed.max(part.skipped_lines + part.text.lines().count());
            if !part.is_running || !follows {
                return Ok(());
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
            part = agent.call(routes::GIT_OUTPUT.at([name])).await?;
        }
    })
    .await
}
