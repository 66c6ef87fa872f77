//! Volumes and images on all nodes, as the nodes report them.

use std::collections::{BTreeMap, BTreeSet};

use maud::html;
use wharfie_api::bytes;
use wharfie_api::data::DataSetInfo;
use wharfie_core::stack::builds::is_keep_name;

use super::stacks::some_of;
use super::{Rendered, nodes};
use crate::html::layout::Page;
use crate::html::table::{matcher, paged, search, table};
use crate::html::{Tone, badge, code, form, input, link, text, variables_input};
use crate::params::{Scope, href};
use crate::status::Status;
use crate::view::View;
use crate::volume::volume_href;

/// The stacks that declare a volume, and the nodes that have it.
#[derive(Default)]
struct Volume<'a> {
    stacks: Vec<&'a str>,
    nodes: BTreeSet<&'a str>,
    protection: Option<&'a DataSetInfo>,
}

pub(super) async fn volumes(view: &View, status: &Status) -> Rendered {
    let mut all = BTreeMap::<&str, Volume<'_>>::new();
    for stack in &status.stacks {
        for (name, nodes) in &stack.volumes {
            let volume = all.entry(name).or_default();
            volume.stacks.push(&stack.name);
            volume.nodes.extend(nodes.iter().map(String::as_str));
        }
    }
    // Only admins get these lists, which include the volumes of no stack.
    for node in nodes::members(status) {
        let names = node.report.iter().flat_map(|report| &report.volumes);
        for name in names.flat_map(|names| names.iter()) {
            all.entry(name).or_default().nodes.insert(&node.name);
        }
    }
    for set in &status.data_sets {
        for member in &set.members {
            let volume = all.entry(member).or_default();
            volume.protection = Some(set);
            // Paths are in no other list.
            if volume.stacks.is_empty() {
                volume.stacks.push(&set.stack);
                let holder = status.nodes.iter().find(|node| node.id == set.node);
                volume.nodes.extend(holder.map(|node| node.name.as_str()));
            }
        }
    }
    let if_empty = if all.is_empty() {
        "no named volumes."
    } else {
        "no volume matches."
    };
    let matches = matcher(&view.params);
    let found = all
        .iter()
        .filter(|(name, v)| matches(&[name]) || matches(&v.stacks));
    let found = Vec::from_iter(found);
    let (shown, pages) = paged(&found, &view.params);
    let rows = shown.iter().map(|(name, volume)| {
        [
            html! { @if let Some(stack) = volume.stacks.first() { (link(&volume_href(stack, name), name)) } @else { (text(name)) } },
            html! {
                @for stack in &volume.stacks { div { (link(&Scope::of_stack(stack).href("stack"), stack)) } }
                @if volume.stacks.is_empty() { (badge(Tone::Neutral, "none")) }
            },
            text(&some_of(&volume.nodes)),
            html! {
                @if let Some(set) = volume.protection {
                    @for copy in set.for_member(name).describe_copies() { div { (copy) } }
                    @for problem in &set.problems { div { (badge(Tone::Bad, "problem")) " " (problem.text) } }
                } @else { (badge(Tone::Neutral, "none")) }
            },
        ]
    });
    let body = html! {
        (search(&view.params, "Name of a volume or stack"))
        (table(["Volume", "Stack", "Nodes", "Copies"], rows, if_empty))
        (pages)
    };
    Ok(Page {
        actions: html! { @if view.who.is_admin() { a.button href=(href("backups", [])) { "Set up backups" } } },
        ..Page::new("Volumes", body)
    })
}

pub(super) async fn set_up_backups(_: &View, _: &Status) -> Rendered {
    let fields = html! {
        (input("Stack", "stack", "shop", true))
        (input("Repository", "repository", "s3:https://s3.example.org/shop", true))
        label { "Password, if the repository exists" input name="password" type="password" autocomplete="new-password"; }
        (variables_input("Variables for the storage", "AWS_ACCESS_KEY_ID=…\nAWS_SECRET_ACCESS_KEY=…"))
        button.primary { "Set up" }
    };
    let body = html! {
        p { "This creates a restic repository and its password, and checks that each node reaches it. Do it before you deploy a stack with backups." }
        div.card.fields { (form("setup-backups", [], &fields)) }
    };
    Ok(Page {
        parents: vec![(href("volumes", []), "Volumes".to_owned())],
        ..Page::new("Set up backups", body)
    })
}

pub(super) async fn images(view: &View, status: &Status) -> Rendered {
    // By name and build: size and nodes. One name may stand for different builds on different nodes.
    let mut all = BTreeMap::<(&str, &str), (u64, Vec<&str>)>::new();
    for node in nodes::members(status) {
        for image in node.report.iter().flat_map(|report| &report.images) {
            let build = Some(&image.fingerprint).filter(|f| !f.is_empty());
            let build = build.unwrap_or(&image.id).trim_start_matches("sha256:");
            for name in image.tags.iter().filter(|name| !is_keep_name(name)) {
                let (_, nodes) = all.entry((name, build)).or_insert((image.size, Vec::new()));
                nodes.push(&node.name);
            }
        }
    }
    let if_empty = if all.is_empty() {
        "no images."
    } else {
        "no image matches."
    };
    let matches = matcher(&view.params);
    let found = Vec::from_iter(all.iter().filter(|((name, _), _)| matches(&[name])));
    let (shown, pages) = paged(&found, &view.params);
    let rows = shown.iter().map(|((name, build), (size, nodes))| {
        [
            text(name),
            code(build.get(..12).unwrap_or(build)),
            text(&bytes::decimal(*size)),
            text(&some_of(nodes)),
        ]
    });
    let body = html! {
        (super::delivery::updates(view, status))
        (search(&view.params, "Name of an image"))
        (table(["Image", "Build", "Size", "Nodes"], rows, if_empty))
        (pages)
        p.muted { (code("wharfie image prune")) " removes unused images." }
    };
    Ok(Page::new("Images", body))
}
