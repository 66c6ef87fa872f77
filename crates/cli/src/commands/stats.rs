//! `wharfie stats`.

use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, SelectAll};
use serde_json::{Value, json};
use wharfie_api::bytes;
use wharfie_client::failure::Failure;
use wharfie_host::{Error, Usage};
use wharfie_spawn::try_join_all;

use super::pick::{self, Selection};
use super::ps::short_id;
use crate::context::Context;
use crate::control::{Container, Control};
use crate::output::table::Table;
use crate::output::{self, Listing, format};
use crate::signals::Interrupts;
use crate::terminal::{self, Resizes};

/// Shows the resource usage of containers: CPU, memory, network, disk and processes.
///
/// On a terminal the table is updated in place until Ctrl-C, including containers that start or
/// exit meanwhile.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie stats                            live, all running containers\n  wharfie stats --no-stream web            once, one service\n  wharfie stats --no-stream --format json  one JSON object per line"
)]
#[allow(clippy::struct_excessive_bools)] // each one is a flag
pub(crate) struct Stats {
    /// Include stopped containers
    #[arg(short, long)]
    all: bool,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Listing,
    /// Print the usage once, and exit
    #[arg(long)]
    no_stream: bool,
    /// Show container ids in full
    #[arg(long)]
    no_trunc: bool,
    /// Services to show, or containers by name or id [default: all of the project]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Minimum time between two updates of the display.
const REDRAW_INTERVAL: Duration = Duration::from_millis(500);
/// Time to wait for the first sample of a container before skipping its node.
const FIRST_SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of intervals that the first display waits until every container has a sample.
const MAX_INITIAL_INTERVALS: u32 = 4;

/// A container and its last sample, if there is one.
type Row = (Container, Option<Usage>);

impl Stats {
    pub(crate) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let (control, selection) = pick::select(context, &self.services).await?;
        selection
            .need(&control, |c| !c.oneoff && (self.all || c.is_running()))
            .await;
        if self.no_stream {
            return self.once(&control, &selection).await;
        }
        let screen = std::io::stdout().is_terminal() && self.format == Listing::Table;
        Live::new(self, &control, &selection, screen).run().await
    }

    async fn once(&self, control: &Control, selection: &Selection) -> Result<(), Failure> {
        let containers = self.containers(control, selection).await?;
        let samples = containers.iter().map(|c| async {
            let there = control.at(c);
            let mut usage = Box::pin(there.engine().current_usage(&c.id));
            let figures = match tokio::time::timeout(FIRST_SAMPLE_TIMEOUT, &mut usage).await {
                Ok(figures) => figures,
                Err(_) if control.leave_out(&c.node, "it sends no statistics") => return Ok(None),
                Err(_) => usage.await,
            };
            match figures {
                Ok(usage) => Ok(usage),
                Err(e) if e.is_engine_lost() && control.leave_out(&c.node, &e.to_string()) => {
                    Ok(None)
                }
                // The container was removed meanwhile.
                Err(e) if e.is_not_found() => Ok(None),
                Err(e) => Err(Failure::from(e)),
            }
        });
        let mut interrupts = Interrupts::listen()?;
        let samples = tokio::select! {
            samples = try_join_all(samples) => samples?,
            () = interrupts.next() => return Err(Failure::Exit(130)),
        };
        let rows: Vec<Row> = containers.into_iter().zip(samples).collect();
        Ok(output::print(&self.text(&rows))?)
    }

    /// The containers that are shown.
    async fn containers(
        &self,
        control: &Control,
        selection: &Selection,
    ) -> Result<Vec<Container>, Failure> {
        let mut containers = selection.containers(control).await?;
        containers.retain(|c| self.all || c.is_running());
        Ok(containers)
    }

    fn text(&self, rows: &[Row]) -> String {
        match self.format {
            Listing::Table => self.table(rows),
            Listing::Json => rows
                .iter()
                .map(|row| format::html_safe(&self.json(row)) + "\n")
                .collect(),
        }
    }

    fn table(&self, rows: &[Row]) -> String {
        let several = rows.iter().any(|(c, _)| !c.node.is_empty());
        let mut titles = vec![
            "CONTAINER ID",
            "NAME",
            "CPU %",
            "MEM USAGE / LIMIT",
            "MEM %",
            "NET I/O",
            "BLOCK I/O",
            "PIDS",
        ];
        if several {
            titles.insert(2, "NODE");
        }
        let mut table = Table::with(10, titles.into_iter().map(str::to_owned).collect());
        for (container, usage) in rows {
            let Cells {
                cpu,
                memory,
                memory_percent,
                network,
                blocks,
                pids,
            } = Cells::new(usage.as_ref());
            let id = self.id(container).to_owned();
            let name = container.name.clone();
            let mut cells = vec![id, name, cpu, memory, memory_percent, network, blocks, pids];
            if several {
                cells.insert(2, container.node.to_string());
            }
            table.add(cells);
        }
        if self.no_stream {
            table.render()
        } else {
            table.render_unwrapped()
        }
    }

    fn json(&self, (container, usage): &Row) -> Value {
        let cells = Cells::new(usage.as_ref());
        let mut object = json!({
            "BlockIO": cells.blocks,
            "CPUPerc": cells.cpu,
            "Container": container.id,
            "ID": self.id(container),
            "MemPerc": cells.memory_percent,
            "MemUsage": cells.memory,
            "Name": container.name,
            "NetIO": cells.network,
            "PIDs": cells.pids,
        });
        if !container.node.is_empty() {
            object["Node"] = container.node.as_str().into();
        }
        object
    }

    fn id<'c>(&self, container: &'c Container) -> &'c str {
        if self.no_trunc {
            &container.id
        } else {
            short_id(container)
        }
    }
}

/// A container's usage, formatted for the table.
struct Cells {
    cpu: String,
    memory: String,
    memory_percent: String,
    network: String,
    blocks: String,
    pids: String,
}

impl Cells {
    fn new(usage: Option<&Usage>) -> Self {
        let none = || "--".to_owned();
        let Some(usage) = usage else {
            return Self {
                cpu: none(),
                memory: "-- / --".to_owned(),
                memory_percent: none(),
                network: none(),
                blocks: none(),
                pids: none(),
            };
        };
        let both = |one, other| format!("{} / {}", bytes::decimal(one), bytes::decimal(other));
        Self {
            cpu: format!("{:.2}%", usage.cpu),
            memory: format!(
                "{} / {}",
                bytes::binary(usage.memory),
                bytes::binary(usage.memory_limit)
            ),
            memory_percent: format!("{:.2}%", usage.memory_percent()),
            network: both(usage.received, usage.sent),
            blocks: both(usage.read, usage.written),
            pids: usage.pids.to_string(),
        }
    }
}

/// A sample of the container with this id, or `None` at the end of its stream.
type Sample = (String, Option<Result<Usage, Error>>);

/// The display that is updated continuously.
struct Live<'a> {
    stats: &'a Stats,
    control: &'a Control,
    selection: &'a Selection,
    /// Whether it is updated in place on a terminal.
    screen: bool,
    rows: Vec<Row>,
    samples: SelectAll<BoxStream<'static, Sample>>,
    /// Ids of the containers with an open stream of samples.
    streaming: BTreeSet<String>,
    /// Whether the stream of a running container has ended. The container may have been restarted.
    needs_refresh: bool,
    /// Whether the table was already printed.
    shown: bool,
}

impl<'a> Live<'a> {
    fn new(stats: &'a Stats, control: &'a Control, selection: &'a Selection, screen: bool) -> Self {
        Self {
            stats,
            control,
            selection,
            screen,
            rows: Vec::new(),
            samples: SelectAll::new(),
            streaming: BTreeSet::new(),
            needs_refresh: false,
            shown: false,
        }
    }

    async fn run(mut self) -> Result<(), Failure> {
        let mut interrupts = Interrupts::listen()?;
        let mut resizes = Resizes::listen()?;
        // Subscribe to events before listing the containers, so that no change is missed.
        let mut events = Box::pin(self.control.events(self.selection.project(), None, None));
        self.refresh().await?;
        let mut ticks = tokio::time::interval(REDRAW_INTERVAL);
        let mut waited = 0;
        let mut changed = true;
        loop {
            tokio::select! {
                () = interrupts.next() => return Err(Failure::Exit(130)),
                _ = resizes.next() => self.show()?,
                _ = ticks.tick() => {
                    waited += 1;
                    if std::mem::take(&mut self.needs_refresh) {
                        self.refresh().await?;
                    }
                    let complete = self.rows.iter().all(|(_, usage)| usage.is_some());
                    if changed && (self.shown || complete || waited > MAX_INITIAL_INTERVALS) {
                        self.show()?;
                        changed = false;
                    }
                }
                Some((id, sample)) = self.samples.next(), if !self.samples.is_empty() => {
                    self.handle_sample(&id, sample)?;
                    changed = true;
                }
                event = events.next() => match event {
                    Some(event) => {
                        if matches!(event?.action.as_str(), "start" | "die" | "create" | "destroy") {
                            self.refresh().await?;
                            changed = true;
                        }
                    }
                    None => {
                        // If the Engine is gone, listing the containers fails with a better
                        // message.
                        self.refresh().await?;
                        return Err(Failure::failed("the Engine closed its event stream"));
                    }
                },
            }
        }
    }

    /// Updates the list of containers, and opens streams for new ones.
    async fn refresh(&mut self) -> Result<(), Failure> {
        let containers = self.stats.containers(self.control, self.selection).await?;
        let mut before = std::mem::take(&mut self.rows);
        for container in containers {
            let known = before.iter().position(|(c, _)| c.id == container.id);
            let known = known.map(|at| before.swap_remove(at));
            let usage = match known {
                // The Engine sends no samples of stopped containers.
                _ if !container.is_running() => Some(Usage::default()),
                Some((before, usage)) if before.is_running() => usage,
                _ => None,
            };
            if container.is_running() && self.streaming.insert(container.id.clone()) {
                self.open_stream(&container);
            }
            self.rows.push((container, usage));
        }
        Ok(())
    }

    fn open_stream(&mut self, container: &Container) {
        let id = container.id.as_str();
        let (of, end) = (id.to_owned(), id.to_owned());
        let samples = self.control.at(container).engine().stats(id);
        let samples = samples.map(move |sample| (of.clone(), Some(sample)));
        let end = futures_util::stream::once(async move { (end, None) });
        self.samples.push(samples.chain(end).boxed());
    }

    fn handle_sample(
        &mut self,
        id: &str,
        sample: Option<Result<Usage, Error>>,
    ) -> Result<(), Failure> {
        let row = self.rows.iter_mut().find(|(c, _)| c.id == id);
        match (row, sample) {
            (Some((container, seen)), Some(Ok(usage))) if container.is_running() => {
                *seen = Some(usage);
            }
            (_, Some(Ok(_))) => {}
            (row, None) => {
                self.needs_refresh |= row.is_some_and(|(c, _)| c.is_running());
                self.streaming.remove(id);
            }
            (_, Some(Err(e))) if e.is_engine_away() && !self.control.several() => {
                return Err(e.into());
            }
            // The end of the stream follows. If the Engine is gone, the next refresh fails.
            (_, Some(Err(_))) => {}
        }
        Ok(())
    }

    fn show(&mut self) -> Result<(), Failure> {
        let text = self.stats.text(&self.rows);
        if self.screen {
            let size = terminal::size(rustix::stdio::stdout()).unwrap_or((80, 24));
            let text = draw_frame(&text, size, !self.shown);
            let mut out = std::io::stdout().lock();
            out.write_all(text.as_bytes())?;
            out.flush()?;
        } else {
            output::print(&text)?;
        }
        self.shown = true;
        Ok(())
    }
}

/// Escape sequences that draw a text over the previous one, from the upper left corner. The text is
/// cut to the terminal's size, because lines that wrap or scroll would never be overwritten.
pub(super) fn draw_frame(text: &str, (width, height): (u16, u16), first: bool) -> String {
    let mut drawn = String::from(if first {
        "\u{1b}[2J\u{1b}[H"
    } else {
        "\u{1b}[H"
    });
    for line in text.lines().take(usize::from(height).saturating_sub(1)) {
        drawn.extend(line.chars().take(usize::from(width)));
        drawn.push_str("\u{1b}[K\r\n");
    }
    drawn.push_str("\u{1b}[J");
    drawn
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats() -> Stats {
        Stats {
            all: false,
            format: Listing::Table,
            no_stream: true,
            no_trunc: false,
            services: Vec::new(),
        }
    }

    fn rows() -> Vec<Row> {
        let container = |id: &str, name: &str| Container {
            id: id.to_owned(),
            name: name.to_owned(),
            ..Container::default()
        };
        let usage = Usage {
            cpu: 0.145,
            memory: 462_848,
            memory_limit: 25_276_000_000,
            received: 1040,
            sent: 0,
            read: 0,
            written: 0,
            pids: 2,
        };
        vec![
            (container("56fc2877dd57e2a9", "refa-web-1"), Some(usage)),
            (container("e4fc53bed62a7c00", "refa-web-2"), None),
        ]
    }

    #[test]
    fn the_table_is_docker_composes() {
        assert_eq!(
            stats().table(&rows()),
            "CONTAINER ID   NAME         CPU %     MEM USAGE / LIMIT   MEM %     NET I/O       BLOCK I/O   PIDS\n\
             56fc2877dd57   refa-web-1   0.14%     452KiB / 23.54GiB   0.00%     1.04kB / 0B   0B / 0B     2\n\
             e4fc53bed62a   refa-web-2   --        -- / --             --        --            --          --\n"
        );
    }

    #[test]
    fn json_has_docker_composes_keys() {
        let value = stats().json(&rows()[0]);
        assert_eq!(
            value.to_string(),
            r#"{"BlockIO":"0B / 0B","CPUPerc":"0.14%","Container":"56fc2877dd57e2a9","ID":"56fc2877dd57","MemPerc":"0.00%","MemUsage":"452KiB / 23.54GiB","Name":"refa-web-1","NetIO":"1.04kB / 0B","PIDs":"2"}"#
        );
    }

    #[test]
    fn a_drawing_stays_within_the_terminal() {
        assert_eq!(
            draw_frame("abcdef\ngh\nij\n", (4, 3), false),
            "\u{1b}[Habcd\u{1b}[K\r\ngh\u{1b}[K\r\n\u{1b}[J"
        );
        assert!(draw_frame("a\n", (4, 3), true).starts_with("\u{1b}[2J"));
    }
}
