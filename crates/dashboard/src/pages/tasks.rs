//! Containers: all of them, and one.

use std::collections::BTreeSet;

use maud::{Markup, html};
use wharfie_api::Node;
use wharfie_api::status::Status;
use wharfie_core::report::ReportedContainer;

use super::{Rendered, stacks};
use crate::html::layout::Page;
use crate::html::table::{matcher, paged, search, table};
use crate::html::{Tone, badge, button, chart, code, facts, link, notice, section, sentence};
use crate::params::Scope;
use crate::view::View;

/// The tone of a state in a report or an event.
pub(super) fn tone_of(state: &str) -> Tone {
    match state {
        "running" | "healthy" | "up" => Tone::Good,
        "unhealthy" | "dead" | "down" => Tone::Bad,
        "restarting" | "paused" => Tone::Warning,
        _ => Tone::Neutral,
    }
}

pub(super) fn state(node: &Node, container: &ReportedContainer) -> Markup {
    let condition = container.condition();
    match container.exit_code.filter(|_| condition == "exited") {
        _ if !node.may_answer() => badge(Tone::Warning, &format!("last known: {condition}")),
        Some(code) => badge(
            if code == 0 { Tone::Neutral } else { Tone::Bad },
            &format!("exited with {code}"),
        ),
        None => badge(tone_of(condition), condition),
    }
}

pub(super) fn published_ports(container: &ReportedContainer) -> BTreeSet<String> {
    container
        .ports
        .iter()
        .filter_map(|port| {
            Some(format!(
                "{}→{}/{}",
                port.public?, port.private, port.protocol
            ))
        })
        .collect()
}

pub(super) fn table_of(view: &View, tasks: &[(&Node, &ReportedContainer)]) -> Markup {
    let (shown, pages) = paged(tasks, &view.params);
    let rows = shown.iter().map(|(node, c)| {
        [
            link(&Scope::of_task(node, c).href("task"), &c.name),
            state(node, c),
            link(&Scope::of_node(&node.name).href("node"), &node.name),
            code(&c.image),
            code(
                c.addresses
                    .values()
                    .find(|address| !address.is_empty())
                    .map_or("", String::as_str),
            ),
        ]
    });
    html! { (table(["Container", "State", "Node", "Image", "Address"], rows, "no containers.")) (pages) }
}

pub(super) async fn list(view: &View, status: &Status) -> Rendered {
    let (mut tasks, matches) = (
        Scope::default().select(&status.nodes),
        matcher(&view.params),
    );
    tasks.retain(|(node, c)| matches(&[&c.name, &c.image, &node.name, c.condition()]));
    Ok(Page::new(
        "Containers",
        html! { (search(&view.params, "Name, image, node or state")) (table_of(view, &tasks)) },
    ))
}

pub(super) async fn task(view: &View, status: &Status) -> Rendered {
    let (node, c) = view.task(status)?;
    let scope = Scope::of_task(node, c);
    let addresses = c
        .addresses
        .iter()
        .filter(|(_, address)| !address.is_empty());
    let details = facts([
        (
            "Node",
            link(&Scope::of_node(&node.name).href("node"), &node.name),
        ),
        ("Image", code(&c.image)),
        (
            "Addresses",
            html! { @for (network, address) in addresses { div { (code(address)) " on " (crate::html::text(network)) } } },
        ),
        (
            "Ports",
            code(&Vec::from_iter(published_ports(c)).join(", ")),
        ),
        ("Revision", code(&c.revision)),
        ("Id", code(c.id.get(..12).unwrap_or(&c.id))),
    ]);
    let body = html! {
        div {
            @if node.may_answer() { (chart::usage(view, scope).await) }
            @else { (notice(Tone::Warning, &sentence(&format!("{}. This is its last report.", node.unreachable_reason())))) }
        }
        (section("Details", &html! { div.card { (details) } }))
    };
    let actions = html! { @if node.may_answer() { (button("Labels and variables", "inspect", scope.fields())) } };
    Ok(Page {
        actions,
        ..stacks::framed(view, status, "task", body)?
    })
}
