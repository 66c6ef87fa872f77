//! The HTTP proxy of this node: its process, and what it has to know.

mod certificates;
mod check;
mod config;
mod connect;
mod dns_providers;
mod errors;
mod findings;
mod lookups;
mod maintenance;
mod old_proxy;
mod ports;
mod process;
mod public_dns;
mod relay;
mod relayed_tasks;
mod routes;
mod settings;
mod sleep;
mod tasks;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tracing::warn;
use wharfie_core::Stack;
use wharfie_core::ingress::sleep::Phase;
use wharfie_core::ingress::{self, Settings, Table};
use wharfie_core::network::interest::ProxyInterest;
use wharfie_proxy::Config;

use crate::context::cache::IngressObjects;
use crate::context::{Context, ServiceName};
use crate::network::{HeldServices, NetworkManager, Reached, STARTUP_POLL_INTERVAL};
use certificates::Wanted;
use lookups::Lookups;

pub(crate) use certificates::{Authority, CertificateManager, maintain as maintain_certificates};
pub(crate) use errors::watch_errors;
pub(crate) use public_dns::{find_public_addresses, publish_names};
pub(crate) use relayed_tasks::offer_tasks;
pub(crate) use routes::routes as api;
pub(crate) use traffic::watch_traffic;

/// Debounce: applies a burst of changes once.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// How often to check that the proxy still runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Source of the faults in the node's report.
const FAULT_SOURCE: &str = "ingress";

/// Manages the proxy of this node.
pub(crate) struct IngressManager {
    pub(crate) context: Arc<Context>,
    networks: Arc<NetworkManager>,
    certificates: Arc<CertificateManager>,
    /// Where the index page is, if it needs the proxy to be reached.
    index_page: watch::Receiver<Option<SocketAddr>>,
    /// The configuration that the proxy has.
    current: Mutex<Option<Arc<Config>>>,
    /// The objects that this configuration was made from.
    applied: watch::Sender<Arc<IngressObjects>>,
    /// The services for which the proxy holds requests. Unset if there is no proxy.
    held: watch::Sender<Option<HeldServices>>,
    /// The services whose requests judge their rollouts, as `stack/service`.
    judged: watch::Sender<BTreeSet<String>>,
    /// Set once the socket for the proxy's requests is open.
    listening: OnceCell<()>,
    /// The services behind routes, which this node needs a way to.
    reached: Mutex<BTreeMap<ServiceName, Reached>>,
    /// The addresses of servers outside of the cluster.
    lookups: Lookups,
    /// The last routes, with what they were made from.
    table: Mutex<Option<(TableSources, Arc<Table>)>>,
    last_measurement: tokio::sync::Mutex<Option<check::Measurement>>,
    last_passed: Mutex<Option<check::Passed>>,
}

/// The sources of the cluster's routes.
struct TableSources {
    stacks: Vec<Arc<Stack>>,
    objects: Arc<IngressObjects>,
    owners: Arc<wharfie_access::Owners>,
    settings: Settings,
}

impl TableSources {
    fn is_same(&self, other: &Self) -> bool {
        let pairs = || self.stacks.iter().zip(&other.stacks);
        self.stacks.len() == other.stacks.len()
            && pairs().all(|(a, b)| Arc::ptr_eq(a, b))
            && Arc::ptr_eq(&self.objects, &other.objects)
            && Arc::ptr_eq(&self.owners, &other.owners)
            && self.settings == other.settings
    }
}

impl IngressManager {
    pub(crate) fn new(
        networks: Arc<NetworkManager>,
        certificates: Arc<CertificateManager>,
        index_page: watch::Receiver<Option<SocketAddr>>,
    ) -> Arc<Self> {
        let context = Arc::clone(&networks.context);
        Arc::new(Self {
            lookups: Lookups::new(move || context.notify.ingress.notify_one()),
            context: Arc::clone(&networks.context),
            networks,
            certificates,
            index_page,
            current: Mutex::default(),
            applied: watch::Sender::default(),
            held: watch::Sender::new(Some(HeldServices::new())),
            judged: watch::Sender::default(),
            listening: OnceCell::new(),
            reached: Mutex::default(),
            table: Mutex::default(),
            last_measurement: tokio::sync::Mutex::default(),
            last_passed: Mutex::default(),
        })
    }

    fn current(&self) -> Option<Arc<Config>> {
        self.current.lock().clone()
    }

    fn set_current(&self, config: Option<Config>) {
        *self.current.lock() = config.map(Arc::new);
    }

    /// The names that have certificates, each with the time at which the one in use expires.
    pub(crate) async fn certificate_expiries(&self) -> BTreeMap<String, i64> {
        self.certificates.stored().await.expiries()
    }

    /// All routes of the cluster.
    fn table(&self, settings: &Settings) -> Arc<Table> {
        let stacks = self.context.cache.stacks();
        let sources = TableSources {
            stacks: stacks.values().map(|e| Arc::clone(&e.stack)).collect(),
            objects: self.context.cache.ingress(),
            owners: self.context.access.owners(),
            settings: settings.clone(),
        };
        let mut last = self.table.lock();
        if let Some((of, table)) = &*last
            && of.is_same(&sources)
        {
            return Arc::clone(table);
        }
        let stacks: Vec<&Stack> = sources.stacks.iter().map(|s| &**s).collect();
        let surroundings = self.context.route_surroundings();
        let table = Arc::new(ingress::table(&stacks, &surroundings, settings));
        *last = Some((sources, Arc::clone(&table)));
        table
    }
}

/// Keeps the proxy as it is desired, until the agent stops. The proxy continues then.
pub(crate) async fn reconcile(manager: Arc<IngressManager>) {
    let sleep = sleep::coordinate(Arc::clone(&manager));
    manager.context.loops.spawn("sleeping services", sleep);
    let started = tokio::time::Instant::now();
    let mut checked = tokio::time::Instant::now();
    // An agent before this one may have left a proxy.
    let mut is_off = false;
    let mut inherited = manager.services_of_proxy().await;
    manager.lookups.assume(inherited.clone());
    let interest = &manager.context.notify.proxy_interest;
    loop {
        // A change during this run may concern routes that only this run finds.
        interest.send_replace(ProxyInterest::default());
        manager.context.notify.ingress.clear();
        let began = tokio::time::Instant::now();
        let report = Arc::clone(&manager.context.nodes.report().borrow());
        let mut objects = manager.context.cache.ingress();
        let settings = manager.context.ingress_settings();
        if settings.is_none() && manager.networks.ambassadors.all().is_empty() {
            if !is_off {
                manager.stop().await;
                manager.set_faults(Vec::new());
                manager.certificates.set_wanted(Wanted::default());
                manager.reach(std::iter::empty());
                manager.held.send_replace(None);
                manager.judged.send_replace(BTreeSet::new());
                is_off = true;
            }
            manager.applied.send_replace(objects);
            manager.context.notify.routed_report.send_replace(report);
            manager.context.notify.ingress.notified().await;
            continue;
        }
        is_off = false;
        if !manager.networks.is_cluster_known(started.elapsed()) {
            tokio::select! {
                () = manager.context.notify.ingress.notified() => {}
                () = tokio::time::sleep(STARTUP_POLL_INTERVAL) => {}
            }
            continue;
        }
        // The phases are read before the tasks, so that a service that is awake again has its tasks.
        let mut held = if manager.networks.sleepers.is_empty() {
            HeldServices::new()
        } else {
            manager.networks.state().held()
        };
        inherited.retain(|target, _| manager.has_unreported_tasks(target));
        let config = manager.config(settings, &held, &inherited).await;
        if manager.context.is_closing() {
            // The agent loses contact with the other nodes, although their tasks keep running.
            return std::future::pending().await;
        }
        interest.send_replace(manager.interest(&config.settings));
        let judged = config.judged.values().map(|target| target.service.clone());
        manager.judged.send_replace(judged.collect());
        let due = checked.elapsed() >= CHECK_INTERVAL;
        let mut pause = CHECK_INTERVAL;
        if due || manager.current().as_deref() != Some(&config) {
            checked = tokio::time::Instant::now();
            match manager.configure(&config).await {
                Ok(mut faults) => {
                    faults.extend(manager.networks.ambassadors.remote_faults());
                    if !faults.is_empty() {
                        pause = RETRY_INTERVAL;
                    }
                    // Addresses that are missing are tried again.
                    let complete = faults.is_empty();
                    manager.set_faults(faults);
                    manager.set_current(complete.then_some(config));
                }
                Err(error) => {
                    warn!("the proxy cannot be configured: {error}");
                    manager.set_faults(vec![format!("the proxy does not run: {error}")]);
                    manager.set_current(None);
                    objects = Arc::clone(&manager.applied.borrow());
                    held.retain(|_, held| held.sleep.phase == Phase::Waking);
                    pause = RETRY_INTERVAL;
                }
            }
        }
        manager.applied.send_replace(objects);
        manager.context.notify.routed_report.send_replace(report);
        manager.held.send_replace(Some(held));
        let rested = manager.context.rested_at(began);
        tokio::select! {
            _ = manager.context.notify.ingress.notified_after(rested) => tokio::time::sleep(DEBOUNCE).await,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl IngressManager {
    /// The stacks behind the routes, unless sleeping services or ambassadors depend on others too.
    fn interest(&self, settings: &Settings) -> ProxyInterest {
        if !self.networks.sleepers.is_empty() || !self.networks.ambassadors.all().is_empty() {
            return ProxyInterest::default();
        }
        let reached = self.reached.lock();
        let stacks = reached.keys().map(|(stack, _)| stack.clone()).collect();
        ProxyInterest::of(&self.table(settings), settings, stacks)
    }

    fn set_faults(&self, faults: Vec<String>) {
        self.networks.set_node_faults(FAULT_SOURCE, faults);
    }
}

/// Addresses of tasks, by the target of their routes.
type Services = BTreeMap<String, Vec<SocketAddr>>;
