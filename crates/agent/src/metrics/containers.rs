//! Reads the usage of this node's containers. The Engine is asked once for each start of a container; the figures come
//! from the kernel.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use rustix::process::{Resource, getrlimit};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;
use wharfie_core::State;
use wharfie_core::model::report::Report;
use wharfie_host::Engine;
use wharfie_metrics::{Collector, Inspected, Reading};
use wharfie_spawn::{spawn, spawn_blocking};

use crate::context::{Context, now};

/// Simultaneous requests to the Engine.
const MAX_INSPECTIONS: usize = 8;
/// Time for all requests of one reading. The Engine does not answer for a container that hangs.
const INSPECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time for which a container is left out after it was not visible twice. That is rarely over soon.
const INVISIBLE_PAUSE: Duration = Duration::from_secs(60);
/// Time without a reading after which the open files are closed.
const RELEASE_AFTER: Duration = Duration::from_secs(5 * 60);
/// The share of the process's limit of open files that readings may use is one in this many.
const OPEN_FILES_DIVISOR: u64 = 2;
/// With a lower limit the agent needs all its files for connections.
const MIN_FILE_LIMIT: u64 = 4_096;
/// Most files that stay open. The kernel has a buffer of one page for each.
const MAX_OPEN_FILES: u64 = 32_768;

/// Reads the usage of this node, one request at a time.
pub(super) struct ContainerReader {
    context: Arc<Context>,
    /// Set while somebody asks regularly.
    cache: Mutex<Option<Cache>>,
}

struct Cache {
    collector: Collector,
    used: Instant,
    /// The running containers whose process or cgroup is not visible, by id. Each has the time of the next attempt.
    invisible: BTreeMap<String, Instant>,
    has_warned: bool,
}

/// A reading, and whether it has all running containers.
pub(super) struct NodeReading {
    pub(super) reading: Reading,
    pub(super) is_complete: bool,
}

impl Cache {
    fn new() -> Self {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let share = limit.saturating_sub(MIN_FILE_LIMIT) / OPEN_FILES_DIVISOR;
        let max_open = share.min(MAX_OPEN_FILES).try_into().unwrap_or(0);
        Self {
            collector: Collector::new("/".into(), max_open, now()),
            used: Instant::now(),
            invisible: BTreeMap::new(),
            has_warned: false,
        }
    }

    /// Returns the ids of the running containers that the collector does not know, and should try now.
    fn follow(&mut self, report: &Report) -> Vec<String> {
        let containers = report.containers.iter();
        let running = containers.filter(|c| matches!(c.state, State::Running | State::Paused));
        let running = running.map(|c| (c.id.as_str(), c.name.as_str()));
        let running = BTreeMap::from_iter(running);
        self.invisible
            .retain(|id, _| running.contains_key(id.as_str()));
        self.has_warned &= !self.invisible.is_empty();
        let mut unknown = self.collector.follow(&running);
        unknown.retain(|id| {
            self.invisible
                .get(id)
                .is_none_or(|next| *next <= Instant::now())
        });
        unknown
    }

    fn read(&mut self, new: Vec<Inspected>, are_all: bool) -> NodeReading {
        for one in new {
            let id = one.id.clone();
            let is_repeated = self.invisible.remove(&id).is_some();
            let Err(why) = self.collector.add(one) else {
                continue;
            };
            // A container that is just stopping is missing only once.
            let pause = if is_repeated {
                INVISIBLE_PAUSE
            } else {
                Duration::ZERO
            };
            self.invisible.insert(id, Instant::now() + pause);
            if is_repeated && !std::mem::replace(&mut self.has_warned, true) {
                warn!(
                    "containers are missing from the metrics: {why}; an agent in a container needs --pid host and \
                     --cgroupns host"
                );
            }
        }
        self.used = Instant::now();
        NodeReading {
            reading: self.collector.read(now()),
            is_complete: are_all && self.invisible.is_empty(),
        }
    }
}

/// Reads the Engine's description of a container. `None` if it no longer runs.
fn describe(details: &Value) -> Option<Inspected> {
    let text = |pointer: &str| details.pointer(pointer).and_then(Value::as_str);
    let pid = details["State"]["Pid"].as_u64().filter(|pid| *pid > 0)?;
    let started = text("/State/StartedAt").and_then(|t| t.parse::<jiff::Timestamp>().ok());
    let network = text("/HostConfig/NetworkMode").unwrap_or_default();
    let mut labels = details["Config"]["Labels"].clone();
    wharfie_compose::hide_passwords(&mut labels);
    Some(Inspected {
        id: text("/Id")?.to_owned(),
        name: text("/Name")?.trim_start_matches('/').to_owned(),
        image: text("/Config/Image").unwrap_or_default().to_owned(),
        labels: BTreeMap::deserialize(labels).unwrap_or_default(),
        pid: pid.try_into().ok()?,
        started: started.map_or(0, |time| time.as_second().max(0).unsigned_abs()),
        has_network: !matches!(network, "host" | "none") && !network.starts_with("container:"),
    })
}

/// Describes those of these containers that run. The second value is whether the Engine has answered for all in time.
async fn inspect(engine: &Engine, ids: Vec<String>) -> (Vec<Inspected>, bool) {
    let mut unanswered = ids.len();
    let requests = futures_util::stream::iter(ids).map(|id| {
        let engine = engine.clone();
        async move { engine.inspect_raw(&id, false).await }
    });
    let answers = requests.buffer_unordered(MAX_INSPECTIONS);
    let mut answers = std::pin::pin!(answers.take_until(tokio::time::sleep(INSPECT_TIMEOUT)));
    let mut found = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(details) => found.extend(describe(&details)),
            Err(e) if e.is_not_found() => {}
            Err(_) => continue,
        }
        unanswered -= 1;
    }
    (found, unanswered == 0)
}

impl ContainerReader {
    pub(super) fn new(context: Arc<Context>) -> Arc<Self> {
        Arc::new(Self {
            context,
            cache: Mutex::default(),
        })
    }

    /// Reads the usage of the host and its containers.
    pub(super) async fn read(self: &Arc<Self>) -> NodeReading {
        // In a task of its own, so that the cache survives a client that disconnects.
        let reader = Arc::clone(self);
        let read = spawn(async move { reader.read_alone().await });
        read.await.ok().flatten().unwrap_or_else(|| NodeReading {
            reading: Reading::default(),
            is_complete: false,
        })
    }

    async fn read_alone(self: Arc<Self>) -> Option<NodeReading> {
        let mut slot = self.cache.lock().await;
        let cache = slot.take();
        if cache.is_none() {
            spawn(Arc::clone(&self).release());
        }
        let report = Arc::clone(&self.context.nodes.report().borrow());
        let followed = spawn_blocking(move || {
            let mut cache = cache.unwrap_or_else(Cache::new);
            (cache.follow(&report), cache)
        });
        let (unknown, mut cache) = followed.await.ok()?;
        let (new, are_all) = match self.context.engine() {
            Ok(engine) => inspect(&engine, unknown).await,
            Err(_) => (Vec::new(), false),
        };
        let read = spawn_blocking(move || (cache.read(new, are_all), cache));
        let (reading, cache) = read.await.ok()?;
        *slot = Some(cache);
        Some(reading)
    }

    /// Drops the cache once nobody has asked for a while.
    async fn release(self: Arc<Self>) {
        loop {
            let mut slot = self.cache.lock().await;
            slot.take_if(|cache| cache.used.elapsed() >= RELEASE_AFTER);
            let Some(used) = slot.as_ref().map(|cache| cache.used) else {
                return;
            };
            drop(slot);
            tokio::time::sleep_until(used + RELEASE_AFTER).await;
        }
    }
}
