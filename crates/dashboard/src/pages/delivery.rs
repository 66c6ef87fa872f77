//! Stacks that follow a git repository, and the updates of images.

use maud::{Markup, html};
use wharfie_api::git::{FollowedStack, GitState};
use wharfie_client::status::Status;

use super::Rendered;
use crate::html::layout::Page;
use crate::html::table::{paged, table};
use crate::html::{Tone, badge, button, code, link, section, sentence, text, time};
use crate::params::Scope;
use crate::view::View;

fn state(stack: &FollowedStack) -> Markup {
    let tone = match stack.state {
        _ if stack.poll_error.is_some() => Tone::Bad,
        _ if stack.has_failed() => Tone::Bad,
        GitState::Deployed if !stack.is_paused => Tone::Good,
        _ => Tone::Warning,
    };
    let remarks = stack
        .poll_error
        .iter()
        .chain(&stack.error)
        .chain(&stack.notes);
    html! { (badge(tone, &stack.describe())) @for remark in remarks { small { (sentence(remark)) } } }
}

fn actions(view: &View, stack: &FollowedStack) -> Markup {
    let with = |action| [("stack", stack.name.as_str()), ("do", action)];
    html! {
        @if view.may_change(&stack.name) {
            div.actions {
                @if stack.since.is_some() { (button("Output", "git", with("logs"))) }
                @if stack.name == stack.changed_as() {
                    @if stack.is_paused || matches!(stack.state, GitState::Held | GitState::Down) { (button("Resume", "git", with("resume"))) }
                    @if !stack.is_paused { (button("Poll now", "git", with("sync"))) (button("Pause", "git", with("pause"))) }
                }
            }
        }
    }
}

pub(super) async fn git(view: &View, status: &Status) -> Rendered {
    let (shown, pages) = paged(&status.followed, &view.params);
    let rows = shown.iter().map(|stack| {
        [
            html! { @if stack.has_folders() { (text(&stack.name)) } @else { (link(&Scope::of_stack(&stack.name).href("stack"), &stack.name)) } @for host in &stack.hosts { small { (text(host)) } } },
            html! { (code(&stack.branch)) small { (text(&stack.url)) " " (text(&stack.path)) } },
            state(stack),
            html! { @if let Some(commit) = &stack.last { (text(&commit.to_string())) } @if let Some(since) = stack.since { small { (time(since)) } } },
            actions(view, stack),
        ]
    });
    let table = table(
        ["Stack", "Branch", "State", "Last commit", "Actions"],
        rows,
        "no stack follows a repository. `wharfie git add` deploys each push.",
    );
    Ok(Page::new("Git", html! { (table) (pages) }))
}

/// The waiting and the failed updates, as a section of the page of images. Empty if no service has updates.
pub(super) fn updates(status: &Status) -> Markup {
    let open = status
        .updates
        .iter()
        .filter(|update| update.available.is_some() || update.error.is_some());
    let rows = open.map(|update| {
        [
            link(&Scope::of_service(&update.stack, &update.service).href("service"), &format!("{}/{}", update.stack, update.service)),
            text(&update.image),
            html! { (text(&update.short_available())) @if let Some(seen) = update.seen { small { "first seen " (time(seen)) } } },
            sentence(&update.describe()),
        ]
    });
    let table = table(
        ["Service", "Image", "Available", "State"],
        rows,
        "no update is waiting.",
    );
    html! { @if !status.updates.is_empty() { (section("Updates", &table)) } }
}
