//! One volume: where it is, and its copies on a time line.

use maud::{Html, html};
use wharfie_api::bytes;
use wharfie_api::data::SnapshotInfo;
use wharfie_core::data::describe_age;
use wharfie_core::model::condition::Subject;
use wharfie_core::model::protection::is_path;
use wharfie_time::now;

use super::{Rendered, nodes, overview};
use crate::html::layout::Page;
use crate::html::table::paged;
use crate::html::{
    Tone, badge, button, code, empty, facts, form, link, notice, section, sentence, text, time,
};
use crate::params::{Scope, href};
use crate::slow::Answer;
use crate::status::Status;
use crate::view::View;
use crate::volume::Volume;

/// A point on the time line.
struct Point {
    at: i64,
    tone: Tone,
    title: String,
    detail: String,
    actions: Html,
}

/// Its Engine reads all volumes for this. `changed_at` is the time of its latest snapshot: each restore makes one.
async fn size(view: &View, volume: &Volume, changed_at: i64) -> Html {
    let Some(node) = volume.node.clone() else {
        return html! {};
    };
    if is_path(&volume.name) || volume.lost_node().is_some() {
        return html! {};
    }
    let subject = format!("{}/{}", node.id, volume.name);
    let name = volume.name.clone();
    let asker = view.clone();
    let ask = Box::pin(async move {
        Ok(asker
            .engine(&node)
            .await?
            .volume_sizes()
            .await?
            .remove(&name))
    });
    match view
        .app
        .volume_sizes
        .get(view, subject, changed_at, ask)
        .await
    {
        None => text("Measuring…"),
        Some(Ok(size)) => text(&size.map_or("unknown".to_owned(), bytes::decimal)),
        Some(Err(why)) => sentence(&why),
    }
}

/// Only those who may change a stack read its repository.
async fn backups(
    view: &View,
    volume: &Volume,
    last_backup: Option<i64>,
) -> Answer<Vec<SnapshotInfo>> {
    let set = &volume.set;
    let (Some(repository), true) = (&set.repository, view.may_change(&set.stack)) else {
        return Some(Ok(Vec::new()));
    };
    let subject = format!("{}/{}/{repository}", set.stack, volume.name);
    let volume = volume.clone();
    let asker = view.clone();
    let ask = Box::pin(async move { volume.backups(&asker).await });
    view.app
        .backups
        .get(view, subject, last_backup.unwrap_or(0), ask)
        .await
}

fn point_of_copy(view: &View, volume: &Volume, copy: &SnapshotInfo) -> Point {
    let cause = match copy.cause.as_str() {
        "backup" => "in the repository",
        "manual" => "taken on request",
        "replaced" => "the data from before a restore",
        "unreplicated" => "the data of the former primary",
        "moved" => "left by a move",
        "standby" => "a former standby copy",
        "update" => "taken before an update",
        other => other,
    };
    let mut details = vec![cause.to_owned()];
    if !copy.is_backup() {
        details.push(format!("on {}", copy.node));
    }
    details.extend(copy.bytes.map(bytes::decimal));
    let fields = volume.fields(Some(copy));
    Point {
        at: copy.taken,
        tone: Tone::Neutral,
        title: copy.label(),
        detail: details.join(", "),
        actions: html! {
            @if view.may_change(&copy.stack) && volume.lost_node().is_none() {
                @if copy.is_backup() { (button("Verify", "verify", fields)) } @else { (button("Remove", "remove-snapshot", fields)) }
                @if view.who.is_admin() || !copy.is_backup() { (button("Restore", "restore", fields)) }
            }
        },
    }
}

/// The standby copies and the last verification. Their ages count back from `asked`.
fn points_of_set(view: &View, volume: &Volume, asked: i64) -> Vec<Point> {
    let set = &volume.set;
    // While the primary works, a move loses nothing.
    let works = volume.node.as_ref().is_some_and(|node| {
        node.may_answer() && node.report.iter().all(|r| r.engine_away.is_none())
    });
    let may_promote = (!works || !set.problems.is_empty()) && view.may_change(&set.stack);
    let copies = set.copies.iter().map(|copy| {
        let fields = volume.fields(None).into_iter().chain([("to", &*copy.node)]);
        let (tone, remark) = if copy.reachable { (Tone::Good, "") } else { (Tone::Bad, "; the node is unreachable") };
        Point {
            at: asked - copy.age_ms,
            tone,
            title: format!("standby copy on {}", copy.node),
            detail: format!("{} old{remark}", describe_age(copy.age_ms)),
            actions: html! { @if may_promote && copy.reachable { (button("Promote", "promote", fields)) } },
        }
    });
    let verified = set.verified.map(|verified| Point {
        at: asked - verified.age_ms,
        tone: Tone::Good,
        title: "verification passed".to_owned(),
        detail: format!("a backup was {}", verified.describe()),
        actions: html! {},
    });
    copies.chain(verified).collect()
}

fn time_line(view: &View, mut points: Vec<Point>) -> Html {
    points.sort_by_key(|point| std::cmp::Reverse(point.at));
    let (shown, pages) = paged(&points, &view.params);
    html! {
        @if points.is_empty() { (empty("snapshots, standby copies and backups appear here.")) }
        @else {
            ol.card.timeline {
                @for point in shown {
                    li.(point.tone) { (time(point.at)) div { b { (sentence(&point.title)) } small { (sentence(&point.detail)) } } div.actions { (point.actions) } }
                }
            }
            (pages)
        }
    }
}

fn summary(volume: &Volume, size: Html) -> Html {
    let set = &volume.set;
    let others = set.members.iter().filter(|name| **name != volume.name);
    let failover = if set.automatic_failover {
        "automatic"
    } else {
        "manual"
    };
    facts([
        (
            "Stack",
            link(&Scope::of_stack(&set.stack).href("stack"), &set.stack),
        ),
        ("Used by", text(&set.services.join(", "))),
        (
            "Node",
            html! { @if let Some(node) = &volume.node { (link(&Scope::of_node(&node.name).href("node"), &node.name)) } },
        ),
        ("Size", size),
        (
            "Copied with",
            text(&Vec::from_iter(others.cloned()).join(", ")),
        ),
        (
            "Standby copies",
            html! { @if set.standby == 0 { "none" } @else { (set.copies.len()) " of " (set.standby) ", " (failover) " failover" @if set.is_standby_default { ", by default" } } },
        ),
        (
            "Repository",
            code(set.repository.as_deref().unwrap_or_default()),
        ),
        (
            "Last backup",
            text(set.describe_backup().as_deref().unwrap_or("none")),
        ),
    ])
}

fn actions(view: &View, status: &Status, volume: &Volume) -> Html {
    let fields = volume.fields(None);
    let mut targets = nodes::members(status);
    targets.retain(|node| node.id != volume.set.node && node.may_answer() && !node.drained);
    let choice = html! { select name="to" aria-label="Node to move to" { @for node in &targets { option value=(node.name) { "to " (text(&node.name)) } } } button { "Move" } };
    html! {
        @if view.may_change(&volume.set.stack) && view.stack(status).is_ok() && volume.lost_node().is_none() {
            (button("Take snapshot", "snapshot", fields))
            @if volume.set.repository.is_some() { (button("Back up", "backup", fields)) }
            @if view.who.is_admin() && !targets.is_empty() { (form("move", fields, &choice)) }
        }
    }
}

pub(super) async fn page(view: &View, status: &Status) -> Rendered {
    let volume = Volume::find(view, &status.nodes).await?;
    let asked = now();
    let set = &volume.set;
    let snapshots = volume.snapshots(view).await?;
    let (size, backups) = tokio::join!(
        size(
            view,
            &volume,
            snapshots.first().map_or(0, |latest| latest.taken)
        ),
        backups(view, &volume, set.backup_age_ms.map(|age| asked - age)),
    );
    let mut points = points_of_set(view, &volume, asked);
    let copies = snapshots.iter().chain(backups.iter().flatten().flatten());
    points.extend(copies.map(|copy| point_of_copy(view, &volume, copy)));
    let mut problems = status.conditions.clone();
    problems.retain(|problem| matches!(&problem.subject, Subject::Volume(stack, name) if *stack == set.stack && set.members.contains(name)));
    let body = html! {
        div { @if !problems.is_empty() { (overview::list_problems(view, status, &problems)) } }
        div.card { (summary(&volume, size)) }
        (section("Time line", &time_line(view, points)))
        @match &backups {
            None => p.muted { "Reading the backups in the repository…" },
            Some(Err(why)) => (notice(Tone::Warning, &sentence(&format!("the backups cannot be listed: {why}")))),
            Some(Ok(_)) => {}
        }
    };
    Ok(Page {
        parents: vec![(href("volumes", []), "Volumes".to_owned())],
        state: html! { @if let Some(node) = volume.lost_node() { (badge(Tone::Bad, &format!("{} is unreachable", node.name))) } },
        actions: actions(view, status, &volume),
        ..Page::new(&volume.name, body)
    })
}
