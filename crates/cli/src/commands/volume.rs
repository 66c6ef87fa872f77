//! `wharfie volume`: the local volumes of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_api::data::DataSetInfo;
use wharfie_api::nodes;
use wharfie_api::routes;
use wharfie_api::{MoveVolumes, Moved, Moving, Node, NodeState, RemoveVolume};
use wharfie_client::failure::{Failure, Message};
use wharfie_core::NodeName;
use wharfie_core::data::describe_age;
use wharfie_core::model::protection::is_path;
use wharfie_core::stack::volumes::TaskName;

use super::volume_backups::{Backup, SetupBackups, Verify};
use super::volume_copies::{self, Accept, Promote, Snapshot, Snapshots};
use super::volume_inventory::{VolumeInventory, rows};
use super::volume_restore::Restore;
use crate::context::Context;
use crate::output::progress::State;
use crate::output::table::Table;
use crate::output::{self, Listing};
use crate::signals::Interrupts;

/// Lists, moves and removes the local volumes of all nodes, and manages their copies.
///
/// Tasks run on the node that has their stack's volumes, and move together with these volumes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie volume ls                     list the volumes and their nodes\n  wharfie volume move shop_data h2      move the volume and the tasks that use it\n  wharfie volume snapshot shop_data     copy it while its services run\n  wharfie volume promote shop_data      start from its standby copy\n  wharfie volume rm shop_old"
)]
pub(crate) struct Volume {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    Ls(Ls),
    Inspect(Inspect),
    Move(Move),
    Rm(Rm),
    Snapshot(Snapshot),
    Snapshots(Snapshots),
    Restore(Restore),
    Promote(Promote),
    Accept(Accept),
    SetupBackups(SetupBackups),
    Backup(Backup),
    Verify(Verify),
}

/// Lists the volumes of all nodes.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie volume ls\n  wharfie volume ls --size          with their sizes\n  wharfie volume ls --format json"
)]
struct Ls {
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print names only
    #[arg(short, long)]
    quiet: bool,
    /// Show sizes; this takes longer, because the Engines read all volumes
    #[arg(short, long)]
    size: bool,
}

/// Shows all details of volumes, as JSON.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  wharfie volume inspect shop_data")]
struct Inspect {
    /// Names of the volumes
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
}

/// Moves volumes to another node, with the tasks that use them.
///
/// Wharfie copies and verifies the data while the tasks run, stops them for the last changes, starts
/// them on the new node, and then removes the old volumes. If a step fails before all data is copied,
/// the volumes stay on the old node with their tasks. Volumes that are used together are moved together.
/// The anonymous volumes of the tasks move too.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie volume move shop_data h2\n  wharfie volume move shop_data shop_uploads h2\n  wharfie volume move shop/cache/1 h2        a task that has only anonymous volumes\n  wharfie volume move --from h1 cache h3     if h2 has a volume with this name too"
)]
struct Move {
    /// Names of the volumes, or tasks as STACK/SERVICE/NUMBER
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Node to move them to
    #[arg(value_name = "NODE")]
    to: String,
    /// Node to move them from [default: the one that has them]
    #[arg(long, value_name = "NODE")]
    from: Option<String>,
    /// Keep the old volumes
    #[arg(long)]
    keep: bool,
}

/// Removes volumes that no container uses.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie volume rm shop_old\n  wharfie volume rm --node h2 cache      if h1 has a volume with this name too\n  wharfie volume rm --force shop_data    if its node is lost for good"
)]
struct Rm {
    /// Names of the volumes
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Node to remove them from [default: the one that has them]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// If the node is unreachable, give up its volumes: stacks start with new ones on other nodes
    #[arg(short, long)]
    force: bool,
}

impl Volume {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        let work = async {
            match &self.what {
                What::Ls(ls) => ls.run(context).await,
                What::Inspect(inspect) => inspect.run(context).await,
                What::Move(go) => go.run(context).await,
                What::Rm(rm) => rm.run(context).await,
                What::Snapshot(snapshot) => snapshot.run(context).await,
                What::Snapshots(snapshots) => snapshots.run(context).await,
                What::Restore(restore) => restore.run(context).await,
                What::Promote(promote) => promote.run(context).await,
                What::Accept(accept) => accept.run(context).await,
                What::SetupBackups(setup) => setup.run(context).await,
                What::Backup(backup) => backup.run(context).await,
                What::Verify(verify) => verify.run(context).await,
            }
        };
        tokio::select! {
            done = work => done,
            () = interrupts.next() => Err(Failure::Interrupted(Message::new("interrupted"))),
        }
    }
}

impl Ls {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let inventory = VolumeInventory::load(context).await?;
        let mut sizes: BTreeMap<NodeName, BTreeMap<String, u64>> = BTreeMap::new();
        if self.size {
            let of = inventory
                .control
                .everywhere(|engine| async move { engine.volume_sizes().await });
            sizes.extend(of.await?);
        }
        let rows = rows(&inventory, &sizes);
        if self.quiet {
            let names: BTreeSet<&String> = rows
                .iter()
                .map(|r| &r.name)
                .filter(|name| !is_path(name))
                .collect();
            return Ok(output::lines(names)?);
        }
        if self.format == Listing::Json {
            return Ok(output::lines(rows.iter().map(|r| {
                json!({
                    "Name": r.name,
                    "Node": r.node,
                    "Driver": r.driver,
                    "Stack": r.stack,
                    "Tied": r.tied,
                    "Size": r.size,
                    "Copies": r.copies.iter().map(|c| json!({"Node": c.node, "AgeSeconds": c.age_ms / 1000})).collect::<Vec<_>>(),
                    "BackupAgeSeconds": r.backup_age_ms.map(|age| age / 1000),
                    "Verified": r.verified.map(|v| json!({"AgeSeconds": v.age_ms / 1000, "DurationSeconds": (v.took_ms + 999) / 1000, "Started": v.has_started})),
                })
                .to_string()
            }))?);
        }
        let several = inventory.control.several();
        let mut titles = vec!["VOLUME".to_owned()];
        titles.extend(several.then(|| "NODE".to_owned()));
        titles.extend(["DRIVER", "STACK", "TIED"].map(str::to_owned));
        titles.extend(self.size.then(|| "SIZE".to_owned()));
        let has_copies = !inventory.sets.is_empty();
        if has_copies {
            titles.extend(["STANDBY", "BACKUP"].into_iter().map(str::to_owned));
        }
        let mut table = Table::with(0, titles);
        for row in rows {
            let copies = row
                .copies
                .iter()
                .map(|copy| format!("{} ({} old)", copy.node, describe_age(copy.age_ms)));
            let copies = [
                copies.collect::<Vec<_>>().join(", "),
                row.backup.unwrap_or_default(),
            ];
            let mut cells = vec![row.name];
            cells.extend(several.then_some(row.node.into()));
            let tied = if row.tied { "yes" } else { "" };
            cells.extend([row.driver, row.stack, tied.to_owned()]);
            let size = row.size.map_or_else(|| "-".to_owned(), bytes::decimal);
            cells.extend(self.size.then_some(size));
            if has_copies {
                cells.extend(copies);
            }
            table.add(cells);
        }
        Ok(output::print(&table.render())?)
    }
}

impl Inspect {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let inventory = VolumeInventory::load(context).await?;
        let mut all = Vec::new();
        for name in &self.names {
            let load = inventory.control.everywhere(|engine| {
                let name = name.clone();
                async move {
                    let found = engine.volume(&name).await?;
                    let users = match &found {
                        Some(_) => engine.volume_users(&name).await?,
                        None => Vec::new(),
                    };
                    Ok(found.map(|v| (v, users)))
                }
            });
            let mut copies = Vec::new();
            for (node, found) in load.await? {
                let Some((volume, users)) = found else {
                    continue;
                };
                let users: Vec<String> = users.into_iter().map(|u| u.name).collect();
                copies.push(json!({
                    "Node": node,
                    "Driver": volume.driver,
                    "Mountpoint": volume.mountpoint,
                    "CreatedAt": volume.created,
                    "Options": volume.options,
                    "Labels": volume.labels,
                    "Containers": users,
                }));
            }
            let tied = inventory.tied.get(name);
            if copies.is_empty() && tied.is_none() {
                return Err(Failure::failed(format!("no node has a volume {name}"))
                    .help("`wharfie volume ls` lists the volumes"));
            }
            let tied =
                tied.map(|t| json!({"Node": inventory.node_name(&t.node), "Stack": t.stack}));
            all.push(json!({"Name": name, "Tied": tied, "Volumes": copies}));
        }
        Ok(output::json(&Value::Array(all))?)
    }
}

/// The node that has the container of a task.
fn node_of<'n>(nodes: &'n [Node], task: &TaskName) -> Result<&'n Node, Failure> {
    let has_task = |node: &&Node| {
        let mut containers = node.report.iter().flat_map(|report| &report.containers);
        containers.any(|c| c.is_task() && TaskName::new(&c.project, &c.service, c.number) == *task)
    };
    // The last report of a node that is down may be outdated.
    let found = nodes
        .iter()
        .filter(has_task)
        .max_by_key(|n| n.me || n.may_answer());
    found.ok_or_else(|| {
        Failure::failed(format!("no node has a container of {task}")).help(format!(
            "if the task is moving, try again afterwards. `wharfie -p {} ps -a` lists its containers, and `wharfie up` creates them",
            task.stack
        ))
    })
}

/// The data set for a name such as `shop/db/1:/data`, which stands for an anonymous volume.
pub(super) async fn anonymous_set(
    context: &Context,
    given: &str,
) -> Result<Option<DataSetInfo>, Failure> {
    let Some(task) = TaskName::parse(given) else {
        return Ok(None);
    };
    let nodes: Vec<Node> = context.agent().call(routes::NODE_LS).await?;
    Ok(Some(DataSetInfo {
        node: node_of(&nodes, &task)?.id.clone(),
        stack: task.stack,
        members: vec![given.to_owned()],
        services: vec![task.service],
        ..DataSetInfo::default()
    }))
}

/// Moves a task with its anonymous volumes.
pub(super) async fn move_task(context: &Context, moved: &Moved) -> Result<(), Failure> {
    let task = Move {
        names: vec![format!("{}/{}", moved.stack, moved.task)],
        to: moved.to.to_string(),
        from: Some(moved.from.to_string()),
        keep: false,
    };
    task.run(context).await
}

impl Move {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let inventory = VolumeInventory::load(context).await?;
        let to = nodes::find(&inventory.nodes, &self.to)?;
        let mut from: Option<&Node> = None;
        let mut resolved = Vec::new();
        let stack = context.stack(None).ok();
        for name in &self.names {
            let found = volume_copies::resolve(context, name, &inventory.sets, |set| {
                (&set.stack, &set.members)
            })?;
            let of_stack = stack.as_ref().map(|stack| format!("{stack}_{name}"));
            let of_stack = of_stack.filter(|whole| inventory.is_observed(whole));
            resolved.push(match found.map(|(_, member)| member).or(of_stack) {
                Some(whole) if !inventory.is_observed(name) => whole,
                _ => name.clone(),
            });
        }
        let names: BTreeSet<&String> = resolved.iter().collect();
        for name in &names {
            let node = match TaskName::parse(name) {
                Some(task) if self.from.is_none() => node_of(&inventory.nodes, &task)?,
                _ => inventory.holder(name, self.from.as_deref(), "--from")?,
            };
            if let Some(other) = from.filter(|o| o.id != node.id) {
                return Err(Failure::usage(format!(
                    "the volumes are on different nodes: {} and {}",
                    other.name, node.name
                )));
            }
            from = Some(node);
        }
        let Some(from) = from else { return Ok(()) };
        if from.id == to.id {
            let names: Vec<&str> = names.iter().map(|n| n.as_str()).collect();
            let text = format!("{}: already on node {}", names.join(" and "), to.name);
            return Err(Failure::usage(text));
        }
        if let Some(away) = [from, to].into_iter().find(|n| !n.me && !n.may_answer()) {
            return Err(Failure::unreachable(away.unreachable_reason()));
        }
        let said: Vec<String> = names
            .iter()
            .map(|n| format!("volume {n} from {} to {}", from.name, to.name))
            .collect();
        if context.dry_run() {
            return Ok(output::lines(said.iter().map(|s| format!("move {s}")))?);
        }
        let progress = context.progress();
        progress.title("Moving");
        let subject = said.join(", ");
        let subject = subject.strip_prefix("volume ").unwrap_or(&subject);
        progress.update(subject, "Moving", State::Working);
        let wanted = MoveVolumes {
            names: names.into_iter().cloned().collect(),
            to: to.id.to_string(),
            keep: self.keep,
        };
        let route = routes::VOLUME_MOVE.on(&from.id);
        let moved = inventory.agent.lines(route, &wanted, |line| match line {
            Moving::At { text } => {
                progress.detail(subject, &text);
                None
            }
            Moving::Note { text } => {
                progress.line(&text);
                None
            }
            Moving::Done => Some(Ok(())),
            Moving::Failed { fault } => Some(Err(Failure::from(fault))),
        });
        let moved = progress.animate(moved).await;
        let moved = moved.unwrap_or_else(|failure| match failure {
            Failure::NoEngine(message) => Err(Failure::failed(format!(
                "the move from {} was interrupted: {}",
                from.name, message.what
            ))
            .help(
                "volumes that were not moved stay on their node, and their tasks run there: see `wharfie volume ls`",
            )),
            other => Err(other),
        });
        match &moved {
            Ok(()) => progress.update(subject, "Moved", State::Done),
            Err(_) => progress.update(subject, "Error", State::Failed),
        }
        progress.finish();
        moved
    }
}

/// Moves the volumes of stacks off a drained node, each to the first node that takes it. Those with standby copies leave by
/// themselves.
pub(super) async fn move_all_from(
    context: &Context,
    from: &Node,
    nodes: &[Node],
) -> Result<(), Failure> {
    let mut targets: Vec<&Node> = nodes
        .iter()
        .filter(|node| node.id != from.id && node.may_answer() && !node.drained)
        .collect();
    targets.sort_by_key(|node| node.report.as_ref().map(|report| report.containers.len()));
    let mut sets = volume_copies::all_sets(context).await?;
    sets.retain(|set| {
        set.node == from.id
            && (set.standby == 0 || set.is_standby_default)
            && !set.members.iter().any(|member| is_path(member))
    });
    let tasks = context
        .agent()
        .call(routes::NODE_DRAIN_PLAN.at([&from.id]))
        .await?;
    let mut failures = Vec::new();
    for set in sets {
        let tied = tasks.iter().find_map(|task| {
            let service = wharfie_core::model::desired::service_of(&task.placement.task);
            let is_user = task.stack == set.stack && set.services.iter().any(|s| s == service);
            is_user.then_some((service, task.placement.tie.as_ref()?))
        });
        if let Some((service, tie)) = tied {
            output::warn(&format!(
                "{} stays with {service}, since {} has {tie}",
                set.name(),
                from.name
            ));
            continue;
        }
        let mut moved = Err(Failure::failed(format!(
            "no other node can take {}",
            set.name()
        )));
        for to in &targets {
            moved = Move {
                names: set.members.clone(),
                to: to.id.to_string(),
                from: Some(from.id.to_string()),
                keep: false,
            }
            .run(context)
            .await;
            if moved.is_ok() {
                break;
            }
        }
        let next = targets.len().min(1);
        targets.rotate_left(next);
        failures.extend(moved.err());
    }
    if failures.is_empty() {
        Ok(())
    } else {
        Err(Failure::all(failures))
    }
}

impl Rm {
    async fn run(&self, context: &Context) -> Result<(), Failure> {
        let inventory = VolumeInventory::load(context).await?;
        let mut failures = Vec::new();
        for name in &self.names {
            if let Err(failure) = self.remove(context, &inventory, name).await {
                failures.push(failure);
            }
        }
        if failures.is_empty() {
            Ok(())
        } else {
            Err(Failure::all(failures))
        }
    }

    async fn remove(
        &self,
        context: &Context,
        inventory: &VolumeInventory,
        name: &str,
    ) -> Result<(), Failure> {
        let wanted = RemoveVolume {
            name: name.to_owned(),
        };
        let tied = if self.node.is_none() {
            inventory.tied.get(name)
        } else {
            None
        };
        let tied = tied.map(|t| inventory.nodes.iter().find(|n| n.id == t.node));
        let away = tied.filter(|n| n.is_none_or(|n| !n.me && !n.may_answer()));
        // An external volume has no tie, and its node may be lost too.
        let is_missing = tied.is_none() && self.node.is_none() && !inventory.is_observed(name);
        let lost = inventory.nodes.iter().find(|n| !n.me && !n.may_answer());
        let away = away.or(is_missing.then_some(lost));
        if let Some(node) = away
            && self.force
        {
            let of = node.map_or("a node that is no longer a member", |n| &n.name);
            if context.dry_run() {
                let line = format!("give up volume {name} on {of}");
                return Ok(output::lines([line])?);
            }
            inventory.agent.send(routes::VOLUME_FORGET, &wanted).await?;
            return Ok(output::lines([format!(
                "gave up {name}, which was on {of}"
            )])?);
        }
        let node = inventory.holder(name, self.node.as_deref(), "--node")?;
        if !node.me && !node.may_answer() {
            return Err(Failure::unreachable(node.unreachable_reason()).help(
                "if the node is lost for good, give up its volumes with `wharfie volume rm --force`",
            ));
        }
        if context.dry_run() {
            return Ok(output::lines([format!(
                "remove volume {name} on {}",
                node.name
            )])?);
        }
        let route = routes::VOLUME_RM.on(&node.id);
        inventory.agent.send(route, &wanted).await?;
        output::lines([format!("removed {name} on {}", node.name)])?;
        let has_copy = |other: &&Node| {
            let mut volumes = other.report.iter().flat_map(|report| &report.volumes);
            !other.me
                && !other.may_answer()
                && other.state != NodeState::Removed
                && volumes.any(|names| names.contains(name))
        };
        match inventory.nodes.iter().find(has_copy) {
            Some(other) if self.node.is_none() => {
                let at = &other.name;
                Err(Failure::failed(format!(
                    "node {at} does not answer, and has a volume {name} too, which the next `up` would use"
                ))
                .help(format!("when it is back, run `wharfie volume rm --node {at} {name}`")))
            }
            _ => Ok(()),
        }
    }
}
