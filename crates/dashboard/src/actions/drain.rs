//! Drains a node, and ends that.

use std::time::Duration;

use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use wharfie_api::routes;
use wharfie_api::{Drain, DrainedTask};
use wharfie_client::failure::Failure;
use wharfie_core::model::desired::task;

use super::progress::{self, Outcome, Progress};
use super::{confirmation, done, is_confirmed};
use crate::feeds::Pace;
use crate::html::{Tone, badge, empty, sentence, text};
use crate::params::Scope;
use crate::sse::Update;
use crate::view::View;

/// Time for which the moves are followed.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn drain(view: View) -> Result<Response, Failure> {
    let tasks: Vec<DrainedTask> = view
        .api
        .call(routes::NODE_DRAIN_PLAN.at([view.params.get("node")]))
        .await?;
    let title = format!("Drain {}", view.params.get("node"));
    if is_confirmed(&view) {
        return Ok(progress::run(title, async move |progress| {
            view.api
                .send(
                    routes::NODE_DRAIN.at([view.params.get("node")]),
                    &Drain {
                        drained: true,
                        waits: true,
                    },
                )
                .await?;
            let late = || {
                Failure::failed("some tasks have not moved within ten minutes")
                    .help("the drain continues; the overview shows what they wait for")
            };
            tokio::time::timeout(MOVE_TIMEOUT, follow(&view, &tasks, &progress))
                .await
                .map_err(|_| late())??;
            Ok(Outcome::default())
        }));
    }
    let (moves, stays): (Vec<_>, Vec<_>) = tasks.iter().partition(|task| task.placement.moves);
    let body = html! {
        @if tasks.is_empty() { (empty("the node has no tasks. It gets none while it is drained.")) }
        (list("Moves", &moves))
        (list("Stays", &stays))
        (confirmation(&view, "drain", "Drain", &[]))
    };
    Ok(Update::dialog(&title, &body).into_response())
}

/// Tasks under a heading, each with its new node or the reason why it stays.
fn list(heading: &str, tasks: &[&DrainedTask]) -> Html {
    html! {
        @if !tasks.is_empty() {
            h3 { (heading) }
            ol.steps tabindex="0" aria-label=(heading) {
                @for DrainedTask { stack, placement, volumes, is_recreated, .. } in tasks {
                    li {
                        span {
                            (text(&format!("{stack}/{}", placement.task)))
                            @if !placement.moves { small { (sentence(&placement.why)) } }
                            @if *is_recreated { small { "Its container is replaced, because the stack's networks are extended to the other nodes." } }
                            @if !volumes.is_empty() { small { "With " (text(&volumes.join(" and "))) ", to the standby. It stops for the last changes, and loses none." } }
                        }
                        @if let (true, Some(node)) = (placement.moves, &placement.node) { (badge(Tone::Good, &format!("to {node}"))) }
                    }
                }
            }
        }
    }
}

/// Waits until the tasks that can move have left the node, and those that ran there run on others.
async fn follow(view: &View, tasks: &[DrainedTask], progress: &Progress) -> Result<(), Failure> {
    let node = view.params.get("node");
    let mut pace = Pace::new(view);
    loop {
        let status = view.status_since(pace.changed).await?;
        let mut is_complete = true;
        for DrainedTask {
            stack, placement, ..
        } in tasks
        {
            let mut containers = Scope::of_stack(stack).select(&status.nodes);
            containers
                .retain(|(on, c)| on.may_answer() && task(&c.service, c.number) == placement.task);
            let is_left = containers
                .iter()
                .any(|(on, c)| on.name == node && c.is_running());
            let arrived = containers
                .iter()
                .find(|(on, c)| on.name != node && (c.is_running() || c.exit_code.is_some()));
            let is_halted = status
                .stacks
                .iter()
                .any(|info| info.name == *stack && info.halted.contains(&placement.task));
            let (tone, state) = match arrived {
                _ if !placement.moves || is_halted => (Tone::Neutral, placement.why.clone()),
                Some((on, _)) if !is_left => (Tone::Good, format!("On {}", on.name)),
                _ => (Tone::Warning, "Moving".to_owned()),
            };
            is_complete &= tone != Tone::Warning;
            progress.set(format!("Task {stack}/{}", placement.task), tone, &state);
        }
        if is_complete {
            return Ok(());
        }
        pace.wait().await;
    }
}

pub(super) async fn undrain(view: &View) -> Result<Update, Failure> {
    view.api
        .send(
            routes::NODE_DRAIN.at([view.params.get("node")]),
            &Drain {
                drained: false,
                waits: false,
            },
        )
        .await?;
    Ok(done(
        &format!("Node {}", view.params.get("node")),
        "the node accepts tasks again. `wharfie rebalance` moves some back.",
    ))
}
