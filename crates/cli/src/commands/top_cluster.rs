//! `wharfie top --cluster`: the load of all nodes, and their containers by usage.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use clap::ValueEnum;
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_api::routes;
use wharfie_api::usage::{ContainerUsage, Counters, NodeUsage};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_host::SAMPLE_INTERVAL;

use super::stats::draw_frame;
use crate::context::Context;
use crate::output::table::Table;
use crate::output::{self, Listing};
use crate::signals::Interrupts;
use crate::terminal::{self, Resizes};

/// Time between readings after the first two.
const INTERVAL: Duration = Duration::from_secs(2);

/// The order of the containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sort {
    /// By processor time
    #[default]
    Cpu,
    /// By memory
    Memory,
    /// By network traffic
    Network,
    /// By reads and writes
    Disk,
    /// By name
    Name,
}

/// Usage in each second between two readings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Rates {
    cpu_nanoseconds: u64,
    received: u64,
    sent: u64,
    read: u64,
    written: u64,
}

impl Rates {
    /// `None` if the counters have begun anew, or no time has passed.
    fn between(old: &Counters, new: &Counters, milliseconds: i64) -> Option<Self> {
        let milliseconds = u64::try_from(milliseconds).ok().filter(|ms| *ms > 0)?;
        let rate =
            |old: u64, new: u64| new.saturating_sub(old).saturating_mul(1_000) / milliseconds;
        (new.cpu_nanoseconds >= old.cpu_nanoseconds).then(|| Self {
            cpu_nanoseconds: rate(old.cpu_nanoseconds, new.cpu_nanoseconds),
            received: rate(old.received_bytes, new.received_bytes),
            sent: rate(old.sent_bytes, new.sent_bytes),
            read: rate(old.read_bytes, new.read_bytes),
            written: rate(old.written_bytes, new.written_bytes),
        })
    }

    /// The kernel counts a host's processor time in ticks, so a short period can seem to hold more than it can.
    fn at_most(self, cpus: u32) -> Self {
        let all = u64::from(cpus.max(1)) * 1_000_000_000;
        Self {
            cpu_nanoseconds: self.cpu_nanoseconds.min(all),
            ..self
        }
    }

    /// The share of some processors, in percent with one decimal.
    fn cpu_percent(&self, cpus: u32) -> f64 {
        let permille = self.cpu_nanoseconds / 1_000_000 / u64::from(cpus.max(1));
        f64::from(u32::try_from(permille).unwrap_or(u32::MAX)) / 10.0
    }
}

/// The cells from CPU to disk.
fn cells(usage: &Counters, rates: Option<Rates>, cpus: u32) -> [String; 4] {
    let memory = match (bytes::binary(usage.memory_bytes), usage.memory_limit_bytes) {
        (used, 0) => used,
        (used, limit) => format!("{used} / {}", bytes::binary(limit)),
    };
    let pair = |a, b| format!("{} / {}", bytes::decimal(a), bytes::decimal(b));
    let rate = |text: &dyn Fn(Rates) -> String| rates.map_or_else(|| "--".to_owned(), text);
    [
        rate(&|r| format!("{:.1}%", r.cpu_percent(cpus))),
        memory,
        rate(&|r| pair(r.received, r.sent)),
        rate(&|r| pair(r.read, r.written)),
    ]
}

/// Adds the same as fields to an object.
fn with_fields(mut object: Value, usage: &Counters, rates: Option<Rates>, cpus: u32) -> Value {
    object["CPUPercent"] = rates.map(|r| r.cpu_percent(cpus)).into();
    object["MemoryBytes"] = usage.memory_bytes.into();
    object["MemoryLimitBytes"] = usage.memory_limit_bytes.into();
    object["ReceivedBytesPerSecond"] = rates.map(|r| r.received).into();
    object["SentBytesPerSecond"] = rates.map(|r| r.sent).into();
    object["ReadBytesPerSecond"] = rates.map(|r| r.read).into();
    object["WrittenBytesPerSecond"] = rates.map(|r| r.written).into();
    object
}

/// The cluster between two readings.
struct Frame<'a> {
    nodes: Vec<(&'a NodeUsage, Option<Rates>)>,
    /// Containers with the names of their nodes.
    containers: Vec<(&'a ContainerUsage, &'a str, Option<Rates>)>,
}

impl<'a> Frame<'a> {
    fn new(old: &[NodeUsage], new: &'a [NodeUsage], sort: Sort) -> Self {
        let (mut nodes, mut containers) = (Vec::new(), Vec::new());
        for node in new {
            let before = old
                .iter()
                .find(|n| n.name == node.name && n.error.is_none());
            let time = before.map_or(0, |before| node.time.saturating_sub(before.time));
            let rates = before.and_then(|before| Rates::between(&before.host, &node.host, time));
            nodes.push((node, rates.map(|rates| rates.at_most(node.cpus))));
            let known = before.into_iter().flat_map(|before| &before.containers);
            let known: BTreeMap<&str, &Counters> = known.map(|c| (&*c.id, &c.usage)).collect();
            for container in &node.containers {
                let before = known.get(&*container.id);
                let rates = before.and_then(|old| Rates::between(old, &container.usage, time));
                containers.push((container, &*node.name, rates));
            }
        }
        containers.sort_by_key(|&(container, node, rates)| {
            let rates = rates.unwrap_or_default();
            let amount = match sort {
                // Differences below the table's precision would only shuffle its rows.
                Sort::Cpu => rates.cpu_nanoseconds / 1_000_000,
                Sort::Memory => container.usage.memory_bytes,
                Sort::Network => rates.received.saturating_add(rates.sent),
                Sort::Disk => rates.read.saturating_add(rates.written),
                Sort::Name => 0,
            };
            (std::cmp::Reverse(amount), &container.name, node)
        });
        Self { nodes, containers }
    }

    fn table(&self) -> String {
        const USAGE: [&str; 4] = ["CPU %", "MEMORY", "NET IN / OUT /s", "DISK READ / WRITE /s"];
        let table = |first: [&str; 2], last: &str| {
            let titles = first.into_iter().chain(USAGE).chain([last]);
            Table::narrow(titles.map(str::to_owned).collect())
        };
        let row = |first: [String; 2], usage: [String; 4], last: String| {
            first.into_iter().chain(usage).chain([last]).collect()
        };
        let mut nodes = table(["NODE", "LOAD"], "CONTAINERS");
        let mut notes = String::new();
        for (node, rates) in &self.nodes {
            if let Some(why) = &node.error {
                notes += &output::visible(&format!("! {}: {why}", node.name));
                notes.push('\n');
                continue;
            }
            let load = node.load.map(|load| format!("{load:.2}")).join(" ");
            let usage = cells(&node.host, *rates, node.cpus);
            let count = node.containers.len().to_string();
            nodes.add(row([node.name.clone(), load], usage, count));
        }
        let mut containers = table(["CONTAINER", "NODE"], "THREADS");
        for (container, node, rates) in &self.containers {
            let names = [container.name.clone(), (*node).to_owned()];
            let usage = cells(&container.usage, *rates, 1);
            containers.add(row(names, usage, container.threads.to_string()));
        }
        format!(
            "{}{notes}\n{}",
            nodes.render_unwrapped(),
            containers.render_unwrapped()
        )
    }

    fn json(&self) -> Value {
        let nodes = self.nodes.iter().map(|(node, rates)| match &node.error {
            Some(why) => json!({"Name": node.name, "Error": why}),
            None => {
                let about = json!({"Name": node.name, "CPUs": node.cpus, "Load": node.load});
                with_fields(about, &node.host, *rates, node.cpus)
            }
        });
        let containers = self.containers.iter().map(|(c, node, rates)| {
            let about = json!({
                "ID": c.id,
                "Name": c.name,
                "Node": node,
                "Project": c.stack,
                "Service": c.service,
                "Threads": c.threads,
            });
            with_fields(about, &c.usage, *rates, 1)
        });
        json!({"Nodes": nodes.collect::<Value>(), "Containers": containers.collect::<Value>()})
    }
}

/// Shows the cluster: in place until Ctrl-C on a terminal, otherwise once.
pub(super) async fn run(context: &Context, format: Listing, sort: Sort) -> Result<(), Failure> {
    let agent = context.agent();
    let mut interrupts = Interrupts::listen()?;
    tokio::select! {
        shown = show(&agent, format, sort) => shown,
        () = interrupts.next() => Err(Failure::Exit(130)),
    }
}

fn check_complete(nodes: &[NodeUsage]) -> Result<(), Failure> {
    let missed = nodes.iter().filter(|node| node.error.is_some());
    let names = Vec::from_iter(missed.map(|node| node.name.as_str())).join(", ");
    if names.is_empty() {
        return Ok(());
    }
    Err(
        Failure::failed(format!("the figures of {names} are missing"))
            .help("`wharfie status` shows the state of the nodes"),
    )
}

async fn show(agent: &Client, format: Listing, sort: Sort) -> Result<(), Failure> {
    let read_after = async |pause| {
        tokio::time::sleep(pause).await;
        agent.call(routes::USAGE).await
    };
    let mut old = read_after(Duration::ZERO).await?;
    let mut new = read_after(SAMPLE_INTERVAL).await?;
    if format == Listing::Json {
        output::json(&Frame::new(&old, &new, sort).json())?;
        return check_complete(&new);
    }
    if !std::io::stdout().is_terminal() {
        output::print(&Frame::new(&old, &new, sort).table())?;
        return check_complete(&new);
    }
    let mut resizes = Resizes::listen()?;
    let mut is_first = true;
    loop {
        let text = Frame::new(&old, &new, sort).table();
        let mut next = std::pin::pin!(read_after(INTERVAL));
        let newer = loop {
            let size = terminal::size(rustix::stdio::stdout()).unwrap_or((80, 24));
            let frame = draw_frame(&text, size, std::mem::take(&mut is_first));
            std::io::stdout().write_all(frame.as_bytes())?;
            std::io::stdout().flush()?;
            tokio::select! {
                newer = &mut next => break newer?,
                _ = resizes.next() => {}
            }
        };
        old = std::mem::replace(&mut new, newer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(time: i64, containers: &[(&str, u64)]) -> NodeUsage {
        let each = containers
            .iter()
            .map(|(name, milliseconds)| ContainerUsage {
                id: (*name).to_owned(),
                name: (*name).to_owned(),
                usage: Counters {
                    cpu_nanoseconds: milliseconds * 1_000_000,
                    ..Counters::default()
                },
                ..ContainerUsage::default()
            });
        NodeUsage {
            name: "h1".to_owned(),
            time,
            containers: each.collect(),
            ..NodeUsage::default()
        }
    }

    #[test]
    fn a_host_uses_at_most_all_its_processors() {
        let mut new = node(1_300, &[]);
        new.cpus = 2;
        new.host.cpu_nanoseconds = 610_000_000;
        let json = Frame::new(&[node(1_000, &[])], &[new], Sort::Cpu).json();
        assert_eq!(json["Nodes"][0]["CPUPercent"], 100.0);
    }

    #[test]
    fn the_busiest_container_comes_first_and_names_stay_text() {
        let old = [node(1_000, &[("calm", 5), ("busy", 0), ("restarted", 900)])];
        let away = NodeUsage {
            name: "h\u{1b}[2J".to_owned(),
            error: Some("away\n\u{9b}".to_owned()),
            ..NodeUsage::default()
        };
        let now = [
            ("calm", 25),
            ("busy", 3_000),
            ("restarted", 1),
            ("\u{1b}", 0),
        ];
        let new = [node(3_000, &now), away];
        let frame = Frame::new(&old, &new, Sort::Cpu);
        let json = frame.json();
        let all = json["Containers"].as_array().unwrap().iter();
        let shares: Vec<_> = all.map(|c| c["CPUPercent"].as_f64()).collect();
        assert_eq!(shares, [Some(150.0), Some(1.0), None, None]);
        let table = frame.table();
        assert!(!table.contains(['\u{1b}', '\u{9b}']), "{table}");
        assert!(table.contains("! h\\u{1b}[2J: away\\n"), "{table}");
    }
}
