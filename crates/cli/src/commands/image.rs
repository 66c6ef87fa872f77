//! `wharfie image`: the images of all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_api::routes::{self, OnNode, Route};
use wharfie_api::{FetchImage, Fetching, ImagesRemoved, Node, PruneImages, RemoveImage};
use wharfie_client::Client;
use wharfie_client::failure::{Failure, Message};
use wharfie_core::NodeName;
use wharfie_core::model::report::fingerprints_by_id;
use wharfie_core::stack::builds::is_keep_name;
use wharfie_spawn::join_all;

use super::absent_nodes::check_reached;
use crate::context::Context;
use crate::output::progress::{Progress, State};
use crate::output::table::Table;
use crate::output::{self, Listing, warn};
use crate::signals::Interrupts;

/// Lists the images of all nodes, and copies them between nodes without a registry.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie image ls                    list the images and their nodes\n  wharfie image push shop/web:2       copy it to all nodes\n  wharfie image pull shop/web:2       copy it to this node from nodes that have it\n  wharfie image rm shop/web:1         remove it from all nodes\n  wharfie image prune                 remove images without a name or container"
)]
pub(crate) struct Image {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Lists images with the nodes that have them
    #[command(after_help = "Example:\n  wharfie image ls --format json")]
    Ls(Ls),
    /// Copies an image to other nodes, without a registry
    #[command(
        after_help = "Examples:\n  wharfie image push shop/web:2          to all nodes\n  wharfie image push shop/web:2 n2 n3    to two of them"
    )]
    Push(Push),
    /// Copies an image to this node from nodes that have it, without a registry
    #[command(after_help = "Example:\n  wharfie image pull shop/web:2 --from n2")]
    Pull(Pull),
    /// Removes an image from all nodes, or from the named ones
    #[command(after_help = "Example:\n  wharfie image rm shop/web:1 n2")]
    Rm(Rm),
    /// Removes unused images without a name from all nodes
    #[command(after_help = "Example:\n  wharfie image prune --all")]
    Prune(Prune),
    /// Lists the services with `x-wharfie.updates`, and the new images that their registries have
    #[command(
        after_help = "Examples:\n  wharfie image outdated\n  wharfie image outdated --check      ask the registries now"
    )]
    Outdated(super::image_outdated::Outdated),
    /// Deploys the images that `image outdated` lists, now and after a snapshot
    #[command(
        after_help = "Examples:\n  wharfie image update shop/db      and the services that share its image\n  wharfie image update shop         all services of the stack\n  wharfie image update --all"
    )]
    Update(super::image_outdated::Update),
}

#[derive(Debug, Args)]
struct Ls {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print ids only
    #[arg(short, long)]
    quiet: bool,
}

#[derive(Debug, Args)]
struct Push {
    /// Name or id
    image: String,
    /// Nodes to copy it to [default: all]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
}

#[derive(Debug, Args)]
struct Pull {
    /// Name or id
    image: String,
    /// Node to copy it from (repeatable) [default: all that have it]
    #[arg(long, value_name = "NODE")]
    from: Vec<String>,
}

#[derive(Debug, Args)]
struct Rm {
    /// Name or id
    image: String,
    /// Nodes to remove it from [default: all that have it]
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,
    /// Remove it even if it has several names or stopped containers use it
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, Args)]
struct Prune {
    /// Also remove unused images that have a name
    #[arg(short, long)]
    all: bool,
}

impl Image {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let agent = context.agent();
        let mut nodes: Vec<Node> = agent.call(routes::NODE_LS).await?;
        let pushes_own = match &self.what {
            What::Push(push) => is_on_this_node(&agent, &nodes, &push.image).await,
            _ => false,
        };
        // Ask the nodes to list their images again: Engines send no event for some new images.
        if !pushes_own {
            let looks = nodes.iter().filter(|n| n.may_answer()).map(|node| async {
                let looked = agent.send(routes::IMAGE_REFRESH.on(&node.id), &());
                tokio::time::timeout(REFRESH_TIMEOUT, looked).await
            });
            join_all(looks).await;
            nodes = agent.call(routes::NODE_LS).await?;
        }
        let work = async {
            match &self.what {
                What::Ls(ls) => ls.run(&nodes).and_then(|()| check_reached(context, &nodes)),
                What::Outdated(outdated) => outdated.run(&agent).await,
                What::Update(update) => update.run(context, &agent).await,
                What::Push(push) => push.run(context, &agent, &nodes, pushes_own).await,
                What::Pull(pull) => pull.run(context, &agent).await,
                What::Rm(rm) => rm.run(context, &agent, &nodes).await,
                What::Prune(prune) => prune.run(context, &agent, &nodes).await,
            }
        };
        let mut interrupts = Interrupts::listen()?;
        tokio::select! {
            done = work => done,
            () = interrupts.next() => Err(Failure::Interrupted(Message::new("interrupted"))),
        }
    }
}

/// Time in which a node must list its images. After that, the last known list is used.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

/// An image and the nodes that have it.
#[derive(Debug, Default, PartialEq, Eq)]
struct Row {
    /// Its names on any node, without the keep name.
    names: BTreeSet<String>,
    /// Its id on the first of the nodes.
    id: String,
    fingerprint: String,
    size: u64,
    /// Whether a node keeps it for a version of a stack.
    kept: bool,
    nodes: Vec<NodeName>,
}

/// The images of all nodes that answer, by name. An image has one row, whatever its ids and names are on the nodes.
fn rows(nodes: &[Node]) -> Vec<Row> {
    let fingerprints = fingerprints_by_id(nodes.iter().filter_map(|n| n.report.as_ref()));
    let mut rows: BTreeMap<&str, Row> = BTreeMap::new();
    for node in nodes.iter().filter(|n| n.may_answer()) {
        for image in node.report.iter().flat_map(|r| &r.images) {
            let fingerprint = fingerprints.get(image.id.as_str()).copied();
            let row = rows
                .entry(fingerprint.unwrap_or(&image.id))
                .or_insert_with(|| Row {
                    id: image.id.clone(),
                    fingerprint: fingerprint.unwrap_or_default().to_owned(),
                    size: image.size,
                    ..Row::default()
                });
            let names = image.tags.iter().filter(|tag| !is_keep_name(tag));
            row.names.extend(names.cloned());
            row.kept |= image.is_kept();
            if row.nodes.last() != Some(&node.name) {
                row.nodes.push(node.name.clone());
            }
        }
    }
    let mut rows: Vec<Row> = rows.into_values().collect();
    rows.sort_by(|a, b| (a.names.is_empty(), &a.names).cmp(&(b.names.is_empty(), &b.names)));
    rows
}

/// How a node knows the image with a name or id. An id may be that of another node.
fn reference_on(node: &Node, nodes: &[Node], called: &str) -> Option<String> {
    if has_image(node, called) {
        return Some(called.to_owned());
    }
    let digits = called.strip_prefix("sha256:").unwrap_or(called);
    let mut images = nodes
        .iter()
        .filter_map(|n| n.report.as_ref()?.image(called));
    let meant = images.find(|i| i.id.starts_with(&format!("sha256:{digits}")))?;
    let mut own = node.report.as_ref()?.images.iter();
    let own = own.find(|i| !i.fingerprint.is_empty() && i.fingerprint == meant.fingerprint)?;
    Some(own.id.clone())
}

/// Warns about nodes that are not reachable.
fn warn_about_unreachable(nodes: &[Node]) {
    for node in nodes.iter().filter(|n| !n.may_answer()) {
        warn(&node.unreachable_reason());
    }
}

impl Ls {
    fn run(&self, nodes: &[Node]) -> Result<(), Failure> {
        let rows = rows(nodes);
        if self.quiet {
            return Ok(output::lines(rows.iter().map(|r| &r.id))?);
        }
        if self.format == Listing::Json {
            let list = rows.into_iter().map(|r| {
                json!({
                    "ID": r.id, "Names": r.names, "Size": r.size, "Nodes": r.nodes,
                    "Fingerprint": r.fingerprint, "Kept": r.kept,
                })
            });
            return Ok(output::json(&Value::Array(list.collect()))?);
        }
        let mut table = Table::new(12, ["IMAGE", "ID", "SIZE", "NODES"]);
        for row in rows {
            let id = row.id.strip_prefix("sha256:").unwrap_or(&row.id);
            let name = if row.names.is_empty() {
                "<kept for undo>".to_owned()
            } else {
                Vec::from_iter(row.names).join(", ")
            };
            table.row([
                name,
                id.chars().take(12).collect(),
                bytes::decimal(row.size),
                row.nodes.join(", "),
            ]);
        }
        Ok(output::print(&table.render())?)
    }
}

/// The named nodes. Without names, all reachable nodes that match `filter`.
fn select_nodes<'n>(
    nodes: &'n [Node],
    named: &[String],
    filter: impl Fn(&Node) -> bool,
) -> Result<Vec<&'n Node>, Failure> {
    if named.is_empty() {
        return Ok(nodes
            .iter()
            .filter(|n| n.may_answer() && filter(n))
            .collect());
    }
    let found = named
        .iter()
        .map(|name| wharfie_api::nodes::find(nodes, name));
    Ok(found.collect::<Result<_, _>>()?)
}

/// Whether a node has an image.
pub(super) fn has_image(node: &Node, image: &str) -> bool {
    let report = node.report.as_ref();
    report.is_some_and(|r| r.image(image).is_some())
}

/// Whether the Engine of the agent's node has an image. Its report may not have it yet, and listing all images takes long.
async fn is_on_this_node(agent: &Client, nodes: &[Node], image: &str) -> bool {
    let Some(me) = nodes.iter().find(|node| node.me) else {
        return false;
    };
    match agent.connect_engine(me).await {
        Ok(engine) => matches!(engine.image(image).await, Ok(Some(_))),
        Err(_) => false,
    }
}

/// Makes a node fetch an image from other nodes, and shows the progress. An empty `node` is that of the agent.
pub(super) async fn fetch_image(
    agent: &Client,
    node: &str,
    wanted: &FetchImage,
    subject: &str,
    progress: &Progress,
) -> Result<(), Failure> {
    progress.update(subject, "Taking", State::Working);
    let took = agent.lines(routes::IMAGE_FETCH.on(node), wanted, |line| match line {
        Fetching::At { text, .. } => {
            progress.detail(subject, &text);
            None
        }
        Fetching::Note { text } => {
            progress.line(&format!("{subject}: {text}"));
            None
        }
        Fetching::Done { .. } => Some(Ok(())),
        Fetching::Failed { fault } => Some(Err(Failure::from(fault))),
    });
    let took = took.await.and_then(|took| took);
    match &took {
        Ok(()) => progress.update(subject, "Here", State::Done),
        Err(_) => progress.update(subject, "Error", State::Failed),
    }
    took
}

/// Combines the failures of several nodes, with each node's name.
fn combine_failures(results: Vec<(NodeName, Result<(), Failure>)>) -> Result<(), Failure> {
    let failures: Vec<Failure> = results
        .into_iter()
        .filter_map(|(node, result)| match result.err()? {
            Failure::Failed(words) => Some(Failure::Failed(Message {
                what: format!("{node}: {}", words.what),
                ..words
            })),
            other => Some(other),
        })
        .collect();
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::all(failures))
    }
}

impl Push {
    /// `is_own` says that this node has the image, whatever it has reported.
    async fn run(
        &self,
        context: &Context,
        agent: &Client,
        nodes: &[Node],
        is_own: bool,
    ) -> Result<(), Failure> {
        // Prefer this node's image: other nodes may have a different one with the same name.
        let here = nodes
            .iter()
            .find(|n| n.me)
            .filter(|n| is_own || has_image(n, &self.image));
        let from: Vec<NodeName> = match here {
            Some(me) => vec![me.name.clone()],
            None => {
                let having = nodes
                    .iter()
                    .filter(|n| n.may_answer() && has_image(n, &self.image));
                having.map(|n| n.name.clone()).collect()
            }
        };
        if from.is_empty() {
            return Err(Failure::failed(format!("no node has {}", self.image))
                .help("`wharfie image ls` lists the images"));
        }
        let sources = nodes.iter().filter(|node| from.contains(&node.name));
        let builds = sources.filter_map(|node| node.report.as_ref()?.image(&self.image));
        let builds = builds
            .map(|image| &image.fingerprint)
            .filter(|known| !known.is_empty());
        if BTreeSet::from_iter(builds).len() > 1 {
            let what = format!(
                "{} have different images named {}",
                from.join(" and "),
                self.image
            );
            return Err(Failure::failed(what).help(format!(
                "choose one with `wharfie image pull {} --from NODE`, and push it",
                self.image
            )));
        }
        let reached = check_reached(context, if self.nodes.is_empty() { nodes } else { &[] });
        let to = select_nodes(nodes, &self.nodes, |n| !from.contains(&n.name))?;
        if to.is_empty() {
            output::say(&format!(
                "Nothing to do: every reachable node has {}",
                self.image
            ));
            return reached;
        }
        if context.dry_run() {
            let lines = to
                .iter()
                .map(|n| format!("copy image {} to {}", self.image, n.name));
            return Ok(output::lines(lines)?);
        }
        let progress = context.progress();
        progress.title("Copying");
        let wanted = FetchImage {
            image: self.image.clone(),
            from: from.into_iter().map(String::from).collect(),
        };
        let work = join_all(to.into_iter().map(|node| async {
            let subject = format!("{} to {}", self.image, node.name);
            let took = fetch_image(agent, &node.id, &wanted, &subject, &progress).await;
            (node.name.clone(), took)
        }));
        combine_failures(progress.during(work).await).and(reached)
    }
}

impl Pull {
    async fn run(&self, context: &Context, agent: &Client) -> Result<(), Failure> {
        if context.dry_run() {
            return Ok(output::lines([format!(
                "copy image {} to this node",
                self.image
            )])?);
        }
        let progress = context.progress();
        progress.title("Copying");
        let wanted = FetchImage {
            image: self.image.clone(),
            from: self.from.clone(),
        };
        let work = fetch_image(agent, "", &wanted, &self.image, &progress);
        progress.during(work).await
    }
}

impl Rm {
    async fn run(&self, context: &Context, agent: &Client, nodes: &[Node]) -> Result<(), Failure> {
        if self.nodes.is_empty() {
            warn_about_unreachable(nodes);
        }
        let reference = |node: &Node| reference_on(node, nodes, &self.image);
        let on_these = select_nodes(nodes, &self.nodes, |n| reference(n).is_some())?;
        if on_these.is_empty() {
            return Err(Failure::failed(format!("no node has {}", self.image))
                .help("`wharfie image ls` lists the images"));
        }
        let is_only_kept = |node: &&Node| {
            let image = reference(node).and_then(|r| node.report.as_ref()?.image(&r));
            image.is_some_and(|image| image.is_kept() && image.tags.len() == 1)
        };
        if !self.force && on_these.iter().any(is_only_kept) {
            return Err(Failure::failed(format!(
                "image {} is kept for a version of a stack, which `undo` could not restore without it",
                self.image
            ))
            .help("`wharfie image prune` removes those that no version needs; --force removes this one"));
        }
        let image = self.image.clone();
        let wanted = |node: &Node| RemoveImage {
            image: reference(node).unwrap_or_else(|| self.image.clone()),
            force: self.force,
        };
        let said = format!("remove image {image}");
        remove_images(context, agent, on_these, routes::IMAGE_RM, &wanted, &said).await?;
        if !self.nodes.is_empty() {
            return Ok(());
        }
        check_reached(
            context,
            nodes
                .iter()
                .filter(|node| node.report.is_none() || reference(node).is_some()),
        )
    }
}

impl Prune {
    async fn run(&self, context: &Context, agent: &Client, nodes: &[Node]) -> Result<(), Failure> {
        warn_about_unreachable(nodes);
        let on_these = select_nodes(nodes, &[], |_| true)?;
        let wanted = |_: &Node| PruneImages { named: self.all };
        let said = "remove unused images";
        remove_images(context, agent, on_these, routes::IMAGE_PRUNE, &wanted, said).await?;
        check_reached(context, nodes)
    }
}

/// Removes images from several nodes, and prints what was removed.
async fn remove_images<T: serde::Serialize + Send + Sync>(
    context: &Context,
    agent: &Client,
    nodes: Vec<&Node>,
    route: Route<ImagesRemoved, T, OnNode>,
    wanted: &(impl Fn(&Node) -> T + Sync),
    said: &str,
) -> Result<(), Failure> {
    if context.dry_run() {
        return Ok(output::lines(
            nodes.iter().map(|n| format!("{said} on {}", n.name)),
        )?);
    }
    let asked = nodes.into_iter().map(|node| async {
        let removed = agent.send(route.clone().on(&node.id), &wanted(node)).await;
        (node.name.clone(), removed)
    });
    let mut results = Vec::new();
    for (node, removed) in join_all(asked).await {
        let told = removed.and_then(|removed| {
            let untagged = removed
                .untagged
                .iter()
                .map(|n| format!("{node}: untagged {n}"));
            let deleted = removed
                .deleted
                .iter()
                .map(|id| format!("{node}: deleted {id}"));
            output::lines(untagged.chain(deleted))?;
            if removed.freed > 0 {
                let freed = bytes::decimal(removed.freed);
                output::lines([format!("{node}: freed {freed}")])?;
            }
            Ok(())
        });
        results.push((node, told));
    }
    combine_failures(results)
}

#[cfg(test)]
mod tests {
    use wharfie_core::model::report::{Report, ReportedImage};

    use super::*;
    use wharfie_api::NodeState;

    fn node(name: &str, images: &[(&str, &[&str])]) -> Node {
        let image = |(id, tags): &(&str, &[&str])| ReportedImage {
            id: format!("sha256:{id}"),
            tags: tags.iter().map(|t| (*t).to_owned()).collect(),
            size: 5,
            // Ids that begin alike stand for the same content.
            fingerprint: id[..1].to_owned(),
        };
        Node {
            id: format!("{name}-id").into(),
            name: name.into(),
            me: name == "n1",
            state: NodeState::Up,
            since: 0,
            addresses: Vec::new(),
            labels: BTreeMap::new(),
            version: String::new(),
            skew: None,
            names: Vec::new(),
            level: None,
            drained: false,
            path: None,
            report: Some(Report {
                images: images.iter().map(image).collect(),
                ..Report::default()
            }),
        }
    }

    #[test]
    fn an_image_is_listed_once_with_all_its_nodes() {
        let mut away = node("n3", &[("bb", &["b:1"])]);
        away.state = NodeState::Down;
        let nodes = [
            node("n1", &[("bb", &["b:1"]), ("aa", &["a:1", "a:0"])]),
            node(
                "n2",
                &[("ab", &["a:1", "wharfie.invalid/kept:a"]), ("cc", &["a:2"])],
            ),
            away,
        ];
        let rows = rows(&nodes);
        let told: Vec<(String, String)> = rows
            .iter()
            .map(|r| (Vec::from_iter(r.names.clone()).join(","), r.nodes.join(",")))
            .collect();
        let told: Vec<(&str, &str)> = told.iter().map(|(a, b)| (&**a, &**b)).collect();
        assert_eq!(told, [("a:0,a:1", "n1,n2"), ("a:2", "n2"), ("b:1", "n1")]);
        let on_n2 = |called| reference_on(&nodes[1], &nodes, called);
        assert_eq!(on_n2("aa").as_deref(), Some("sha256:ab"));
        assert_eq!(on_n2("a:0"), None);
    }

    #[test]
    fn named_nodes_or_all_matching_ones_are_selected() {
        let nodes = [node("n1", &[("aa", &["a:1"])]), node("n2", &[])];
        let names = |named: &[&str]| {
            let named: Vec<String> = named.iter().map(|n| (*n).to_owned()).collect();
            let found = select_nodes(&nodes, &named, |n| has_image(n, "a:1"));
            found.map(|f| f.iter().map(|n| n.name.clone()).collect::<Vec<_>>())
        };
        assert_eq!(names(&[]).unwrap(), ["n1"]);
        assert_eq!(names(&["n2"]).unwrap(), ["n2"]);
        assert!(names(&["n4"]).unwrap_err().text().contains("no such node"));
    }
}
