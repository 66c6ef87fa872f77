//! The report of this node, which the other nodes read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use wharfie_api::Fault;
use wharfie_core::Health;
use wharfie_core::model::report::{DiskUsage, Report, ReportedImage};
use wharfie_core::network::interest::only_adds_here;
use wharfie_host::Engine;
use wharfie_time::Backoff;

use super::Observer;
use super::anonymous::AnonymousWatch;
use super::event_cache::{EventCache, apply_events};
use super::shutdown::host_shuts_down;
use crate::context::{Context, ROLLOUT_DEBOUNCE, ReportChanges, now};
use crate::network::ENGINE_STARTUP_TIMEOUT;

/// Debounce: several events lead to one observation.
const DEBOUNCE: Duration = Duration::from_millis(5);
/// Pause after an observation, as a multiple of its duration, so that the Engine is not overloaded.
const REST_FACTOR: u32 = 8;
/// Longest pause after an observation, so that the other nodes learn of changes in time.
const MAX_REST: Duration = Duration::from_millis(300);
/// An Engine reports the end of a container before its lists show it. Most observations that follow such
/// an event.
const END_RECHECKS: u32 = 6;
const RECHECK_PAUSES: Backoff = Backoff::from_millis(20, 640);

/// Interval of observations while a container is starting. No event says that its early health checks have run out of time.
const STARTING_INTERVAL: Duration = Duration::from_secs(2);

/// Time in which the Engine has to list its volumes.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval of the check for changed routes of the host, for which there are no events.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Time in which the last report reaches the other nodes. Reports that follow each other within 10 ms are
/// sent together, and a busy machine needs longer.
const LAST_REPORT_DELAY: Duration = Duration::from_millis(150);

/// Publishes the last report before the agent stops. It tells the other nodes whether the agent is expected
/// back, or whether the host shuts down too. In the second case they route nothing new to its tasks.
pub(crate) async fn leave(context: &Context) {
    if context.is_alone() {
        return;
    }
    let report = Arc::clone(&context.nodes.report().borrow());
    if report.engine.is_empty() {
        // It has never published a report.
        return;
    }
    let going = host_shuts_down().await;
    context.nodes.publish(&last_report(&report, going));
    tokio::time::sleep(LAST_REPORT_DELAY).await;
}

/// The last report of an agent. `going` means that the host shuts down too.
fn last_report(report: &Report, going: bool) -> Report {
    let mut last = Report {
        leaving: !going,
        going,
        ..report.clone()
    };
    last.containers.update(|_| going, |c| c.dying = true);
    last
}

/// Cached facts about the Engine.
#[derive(Default)]
struct EngineCache {
    /// Its host.
    host: Option<Report>,
    images: Option<Vec<ReportedImage>>,
    volumes: Option<Arc<BTreeSet<String>>>,
    disks: Option<Vec<DiskUsage>>,
    anonymous: AnonymousWatch,
    /// Devices of routes, with the Engine's network if the device is its bridge.
    devices: BTreeMap<String, Option<String>>,
}

impl EngineCache {
    /// The Engine's networks behind routes, by device. Since they keep their names, only new devices lead to
    /// a query.
    async fn bridges(
        &mut self,
        engine: &Result<Engine, Fault>,
        routes: &[(IpNet, String)],
    ) -> BTreeMap<String, String> {
        let devices: BTreeSet<&String> = routes.iter().map(|(_, device)| device).collect();
        // The Engine lists a new network a moment after its bridge has a route.
        let is_settled = |device: &str, network: &Option<String>| {
            network.is_some() || !is_named_by_engine(device)
        };
        self.devices
            .retain(|device, network| devices.contains(device) && is_settled(device, network));
        if devices.len() > self.devices.len()
            && let Ok(engine) = engine
            && let Ok(mut bridges) = engine.bridges().await
        {
            let each = devices.into_iter();
            let each = each.map(|device| (device.clone(), bridges.remove(device)));
            self.devices = each.collect();
        }
        let devices = self.devices.iter();
        devices
            .filter_map(|(device, network)| Some((device.clone(), network.clone()?)))
            .collect()
    }
}

/// Whether a device has the name that the Engine gives a bridge.
fn is_named_by_engine(device: &str) -> bool {
    let id = device.strip_prefix("br-").unwrap_or_default();
    id.len() == 12 && id.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Publishes every change of the report until the agent stops. [`leave`] publishes the last one.
pub(crate) async fn publish(context: Arc<Context>) {
    let mut report = context.nodes.report();
    let mut published = Arc::<Report>::default();
    // Before the first observation there is nothing to publish. The previous report is more accurate than an
    // empty one.
    while report.changed().await.is_ok() {
        let current = Arc::clone(&report.borrow_and_update());
        if context.is_closing() {
            return;
        }
        context.nodes.publish(&current);
        if only_adds_here(&published, &current) {
            context.notify.planes_deferred();
        } else {
            context.notify.planes();
        }
        published = current;
    }
}

impl Observer {
    /// Keeps the report up to date as long as the agent runs.
    pub(crate) async fn run(self, report: watch::Sender<Arc<Report>>) {
        let events = Mutex::default();
        let empty_paths = watch::Sender::default();
        tokio::join!(
            observe_loop(&self, &events, &empty_paths, &report),
            apply_events(&self.context, &events, &report),
            super::ports::follow(&self.context, &events, report.subscribe()),
            super::empty_paths::follow(&self.context, &empty_paths)
        );
    }
}

/// Observes the whole Engine again whenever something may have changed.
async fn observe_loop(
    observer: &Observer,
    events: &Mutex<EventCache>,
    empty_paths: &watch::Sender<Arc<BTreeSet<String>>>,
    report: &watch::Sender<Arc<Report>>,
) {
    let context = &observer.context;
    let mut engines = context.engine.subscribe();
    let mut changes = context.notify.reports.subscribe();
    let mut cache = EngineCache::default();
    let mut handled = ReportChanges::default();
    let mut rechecks = 0;
    let started = Instant::now();
    let mut last_resync: Option<Instant> = None;
    let mut resynced = Arc::<Report>::default();
    // Time of the next observation, and the earliest time that the pause after the last one allows.
    let (mut next, mut earliest) = (Instant::now(), Instant::now());
    let mut observed = started;
    loop {
        tokio::select! {
            // Both senders outlive this loop.
            Ok(()) = engines.changed() => {
                cache = EngineCache::default();
                next = Instant::now();
            }
            Ok(()) = changes.changed() => {
                let is_routine = changes.borrow().are_routine_since(handled);
                let rest = if context.notify.is_in_rollout_step() { ROLLOUT_DEBOUNCE } else { MAX_REST };
                let rested = if is_routine { observed + rest } else { earliest };
                next = next.min((Instant::now() + DEBOUNCE).max(rested));
            }
            () = routes_changed(context, report) => next = next.min(Instant::now().max(earliest)),
            () = cache.anonymous.due() => {
                if cache.anonymous.search().await {
                    next = next.min(Instant::now().max(earliest));
                }
            }
            () = tokio::time::sleep_until(next) => {}
        }
        if Instant::now() < next {
            continue;
        }
        let resync = Duration::from_millis(context.settings.borrow().resync);
        let is_resync = last_resync.is_none_or(|at| at.elapsed() >= resync);
        if is_resync {
            // An event may have been missed, so images and volumes are listed again.
            (cache.images, cache.volumes, cache.disks) = (None, None, None);
            last_resync = Some(Instant::now());
        }
        let Some(engine) = engines.borrow_and_update().clone() else {
            // The containers are not known yet. The other nodes still have the previous report.
            next = Instant::now() + RECHECK_PAUSES.first;
            continue;
        };
        let before = std::mem::replace(&mut handled, *changes.borrow_and_update());
        if handled.images != before.images {
            cache.images = None;
        }
        if handled.volumes != before.volumes {
            cache.volumes = None;
        }
        if handled.ends != before.ends {
            rechecks = END_RECHECKS;
        }
        let began = Instant::now();
        let last = Arc::clone(&report.borrow());
        let (mut new, failed) = observe_engine(engine.clone(), &mut cache, &last).await;
        if new.engine.is_empty() && started.elapsed() < ENGINE_STARTUP_TIMEOUT {
            // The Engine may have been started at the same time as the agent.
            next = Instant::now() + MAX_REST;
            continue;
        }
        let shown = observer
            .stacks
            .workers()
            .into_iter()
            .filter_map(|s| s.shown());
        let shown = Vec::from_iter(shown);
        new.conditions = observer.route_errors.borrow().clone();
        new.conditions
            .extend(observer.data_conditions.borrow().iter().cloned());
        new.conditions
            .extend(observer.failed_handovers.borrow().iter().cloned());
        new.conditions.extend(
            shown
                .iter()
                .filter_map(|info| observer.stacks.blockage(info)),
        );
        let troubled = shown.into_iter().filter(|s| !s.troubles.is_empty());
        new.clock = context.clock_report();
        new.unwritable = new.clock.is_refused || context.is_unwritable().await;
        let is_disk_short = last.disks.iter().any(|disk| disk.shortage().is_some());
        if cache.disks.is_none() || is_disk_short {
            let of_engine = new.disks.iter().map(|disk| disk.path.clone());
            let state = context.state_dir().display().to_string();
            let measured = super::disks::measure(of_engine.chain([state]).collect()).await;
            cache.disks = Some(measured.unwrap_or_else(|| last.disks.clone()));
        }
        new.disks = cache.disks.clone().unwrap_or_default();
        new.empty_paths = Arc::clone(&empty_paths.borrow());
        new.crash_loops = observer.stacks.crash_loops(&new);
        new.routes = crate::network::host_routes();
        new.bridges = cache.bridges(&engine, &new.routes).await;
        new.own = Arc::new(observer.networks.own_addresses());
        new.underlay = observer.networks.underlay();
        new.mtu = observer.networks.link_mtu();
        new.site = observer.networks.site_report();
        new.encryption = Some(observer.networks.own_encryption());
        new.network_faults = observer.networks.network_faults();
        new.boot = observer.boot.report();
        new.identity_key = observer.stacks.secrets.identity.public_key();
        new.zones = observer.zone.served_zones();
        new.taken = observer.lan.taken_addresses();
        new.vacant = observer.lan.vacant_addresses();
        new.found_at = observer.zone.reachable_addresses();
        new.macs = observer.lan.lan_macs();
        new.devices = observer.lan.lan_devices();
        new.data = observer.data.borrow().values().cloned().collect();
        new.traffic = observer.traffic.borrow().clone();
        new.releasing = observer.stacks.releasing();
        new.runs = observer.ended_runs.borrow().clone();
        new.troubles = troubled.map(|s| (s.name, s.troubles)).collect();
        // Events that arrived during the observation are newer.
        let mut recent = events.lock();
        if !recent.apply(&mut new, Some(began)) {
            rechecks = 0;
        }
        recent.mark_unavailable(&mut new, context);
        replace_report(report, new);
        drop(recent);
        if is_resync {
            let current = Arc::clone(&report.borrow());
            observer.stacks.resync(&resynced, &current);
            resynced = current;
        }
        observed = Instant::now();
        earliest = observed + DEBOUNCE.max(began.elapsed() * REST_FACTOR).min(MAX_REST);
        let pause = match rechecks {
            _ if failed || report.borrow().unwritable => Duration::from_secs(1),
            0 => last_resync.map_or(resync, |at| resync.saturating_sub(at.elapsed())),
            left => RECHECK_PAUSES.pause(END_RECHECKS - left + 1),
        };
        let is_starting = report
            .borrow()
            .containers
            .iter()
            .any(|c| c.health == Health::Starting);
        let pause = if is_starting {
            pause.min(STARTING_INTERVAL)
        } else {
            pause
        };
        let loop_end = observer.stacks.crashes().next_end(now());
        let until = |end: i64| Duration::from_millis((end - now()).max(0).unsigned_abs());
        let pause = loop_end.map_or(pause, |end| until(end).min(pause));
        rechecks = rechecks.saturating_sub(1);
        next = (Instant::now() + pause).max(earliest);
    }
}

/// Replaces the report if the content differs.
pub(crate) fn replace_report(report: &watch::Sender<Arc<Report>>, new: Report) {
    report.send_if_modified(|old| {
        let differs = !old.has_same_content(&new);
        if differs {
            *old = Arc::new(new);
        }
        differs
    });
}

/// Returns when the host's routes differ from those in the report. Overlay networks must not overlap with
/// them.
async fn routes_changed(context: &Context, report: &watch::Sender<Arc<Report>>) {
    loop {
        tokio::time::sleep(ROUTE_CHECK_INTERVAL).await;
        if !context.is_alone() && crate::network::host_routes() != report.borrow().routes {
            return;
        }
    }
}

/// Observes the Engine. Returns the report, and whether the observation failed. Without the Engine the last
/// report is kept.
async fn observe_engine(
    engine: Result<Engine, Fault>,
    cache: &mut EngineCache,
    last: &Report,
) -> (Report, bool) {
    let away = |why: String| Report {
        engine_away: Some(why),
        ..last.clone()
    };
    match engine {
        Err(fault) => {
            *cache = EngineCache::default();
            (away(fault.what), false)
        }
        Ok(engine) => match read_engine(&engine, cache).await {
            Ok(report) => (report, false),
            Err(e) => {
                if last.engine_away.is_none() {
                    tracing::warn!("the Engine cannot be observed: {e}");
                }
                (away(e.to_string()), true)
            }
        },
    }
}

async fn read_engine(
    engine: &Engine,
    cache: &mut EngineCache,
) -> Result<Report, wharfie_host::Error> {
    let host = match &cache.host {
        Some(host) => host.clone(),
        None => engine.host().await?,
    };
    let images = match &cache.images {
        Some(images) => images.clone(),
        None => engine.all_images().await?,
    };
    if cache.volumes.is_none() {
        // A plugin that hangs must not keep the node from reporting its containers.
        let listed = tokio::time::timeout(VOLUME_TIMEOUT, engine.local_volume_names()).await;
        cache.volumes = listed.ok().and_then(Result::ok).map(Arc::new);
    }
    cache.host = Some(host.clone());
    cache.images = Some(images.clone());
    let mut containers = engine.all_containers(false).await?;
    engine.mark_internal_networks(&mut containers).await;
    Ok(Report {
        time: now(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: wharfie_core::model::requirements::LEVEL,
        containers: cache.anonymous.report(engine, containers).await.into(),
        volumes: cache.volumes.clone(),
        images,
        ..host
    })
}

#[cfg(test)]
mod tests {
    use wharfie_core::model::report::ReportedContainer;

    use super::*;

    #[test]
    fn tasks_on_a_host_that_shuts_down_are_dying() {
        let report = Report {
            containers: vec![ReportedContainer::default()].into(),
            ..Report::default()
        };
        let flags = |going| {
            let last = last_report(&report, going);
            (last.leaving, last.going, last.containers[0].dying)
        };
        assert_eq!(flags(false), (true, false, false), "it is expected back");
        assert_eq!(flags(true), (false, true, true));
    }
}
