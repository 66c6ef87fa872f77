//! The configuration in use.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};

use tokio::sync::watch;
use wharfie_core::ingress::certificates::expected_names;
use wharfie_core::ingress::{AccessLog, Route, Settings, Target, Tls, Transport};
use wharfie_edge::relay::Relay;

use crate::access_log::{AccessLogger, Line};
use crate::config::Config;
use crate::counters::RouteCounters;
use crate::judged::{AllCounters, Judged};
use crate::route::ActiveRoute;
use crate::router::Router;
use crate::service::{Backend, Backends, Service};
use crate::tls::Certificates;

/// One version of the configuration.
pub(crate) struct State {
    pub(crate) settings: Settings,
    pub(crate) router: Router,
    pub(crate) certificates: Certificates,
    /// Host names whose certificates may still be on order.
    expected_names: BTreeSet<String>,
    backends: Backends,
    /// A service may have several routes, all with its name.
    by_name: HashMap<String, Vec<Arc<ActiveRoute>>>,
    /// Counters by the names of routes, and those of requests without a route.
    pub(crate) counters: BTreeMap<String, Arc<RouteCounters>>,
    pub(crate) unrouted: Arc<RouteCounters>,
    pub(crate) judged: AllCounters,
    log: Option<Arc<AccessLogger>>,
    /// UDP ports that are forwarded.
    forwarded: HashSet<u16>,
    without_http3: bool,
    held: BTreeMap<String, Relay>,
    /// Ids of the tasks of services that may sleep.
    pub(crate) sleepers: Vec<u64>,
    /// The routes for TCP connections, by descending priority.
    pub(crate) streams: Vec<Arc<ActiveRoute>>,
    /// The ports of routes besides those for HTTP and HTTPS, each with whether a route there has to see a client's first bytes.
    pub(crate) further_ports: BTreeMap<u16, bool>,
    /// Whether a route tells its tasks about clients with a PROXY header.
    pub(crate) sends_proxy_headers: bool,
    /// The tasks with a health check.
    pub(crate) checked: BTreeMap<(u64, Target), Arc<Backend>>,
    /// The version in use, for requests that wait. All versions share it.
    pub(crate) latest: watch::Sender<Weak<State>>,
}

impl State {
    /// Prepares a configuration. What is known of tasks and clients continues from the former one.
    pub(crate) fn new(config: &Config, former: Option<&Self>) -> Self {
        let mut backends = former.map(|f| f.backends.clone()).unwrap_or_default();
        let mut judged = AllCounters::new();
        let each = config.services.iter().map(|(name, tasks)| {
            let relayed = config.relayed.get(name).map_or(&[][..], Vec::as_slice);
            let mut service = Service::new(tasks, relayed, &config.relay_socket, &mut backends);
            service.set_fallbacks(config.fallbacks.get(name).map_or(&[], Vec::as_slice));
            service.judged = config.judged.get(name).map(|target| {
                Judged::new(
                    target,
                    &service.backends,
                    former.map(|f| &f.judged),
                    &mut judged,
                )
            });
            (name.clone(), Arc::new(service))
        });
        let services: HashMap<String, Arc<Service>> = each.collect();
        let used: HashSet<u64> = services
            .values()
            .flat_map(|s| &s.backends)
            .map(|task| task.id)
            .collect();
        for task in backends.values().filter(|task| !used.contains(&task.id)) {
            task.is_retired.store(true, SeqCst);
        }
        backends.retain(|_, task| used.contains(&task.id));
        let sleepers = backends
            .values()
            .filter(|task| config.sleepers.contains(&task.address));
        let sleepers: Vec<u64> = sleepers.map(|task| task.id).collect();
        let mut counters = BTreeMap::new();
        let routes = config.routes.iter().map(|route| {
            let counted = former.and_then(|f| f.counters.get(&route.name));
            let counted = counters
                .entry(route.name.clone())
                .or_insert_with(|| counted.cloned().unwrap_or_default());
            let similar = former.and_then(|f| f.by_name.get(&route.name));
            let former = similar.into_iter().flatten().find(|f| f.serves_same(route));
            let mut active = ActiveRoute::new(route.clone(), &services, former);
            active.counters = Arc::clone(counted);
            Arc::new(active)
        });
        let routes: Vec<Arc<ActiveRoute>> = routes.collect();
        let mut by_name: HashMap<String, Vec<Arc<ActiveRoute>>> = HashMap::new();
        for route in &routes {
            let similar = by_name.entry(route.route.name.clone()).or_default();
            similar.push(Arc::clone(route));
        }
        let log = match config.settings.access_log {
            AccessLog::Off => None,
            format => {
                let open = former
                    .and_then(|f| f.log.clone())
                    .filter(|l| l.is(&config.log, format));
                open.or_else(|| AccessLogger::open(&config.log, format).map(Arc::new))
            }
        };
        let forwarded = config.forwards.iter().filter(|f| f.udp);
        let targets = || config.routes.iter().flat_map(Route::all_targets);
        let mut checked = BTreeMap::new();
        for target in targets().filter(|t| t.health.is_some()) {
            let tasks = services
                .get(&target.key())
                .into_iter()
                .flat_map(|s| &s.backends);
            // Checks would keep a service awake.
            let tasks = tasks.filter(|task| !sleepers.contains(&task.id));
            checked.extend(tasks.map(|task| ((task.id, target.clone()), Arc::clone(task))));
        }
        let routes = routes
            .into_iter()
            .filter(|r| r.route.transport != Transport::Udp);
        let (routes, streams): (Vec<_>, Vec<_>) =
            routes.partition(|r| r.route.transport == Transport::Http);
        let mut further_ports = BTreeMap::new();
        for route in routes.iter().chain(&streams).map(|active| &active.route) {
            if let Some(port) = route.port {
                *further_ports.entry(port).or_default() |= route.tls != Tls::Never;
            }
        }
        Self {
            streams,
            further_ports,
            sends_proxy_headers: targets().any(|t| t.proxy_protocol.is_some()),
            checked,
            settings: config.settings.clone(),
            certificates: Certificates::new(&config.certificates, former.map(|f| &f.certificates)),
            expected_names: expected_names(&config.routes, config.settings.acme.as_ref()),
            by_name,
            counters,
            judged,
            unrouted: former.map(|f| Arc::clone(&f.unrouted)).unwrap_or_default(),
            router: Router::new(routes),
            backends,
            log,
            forwarded: forwarded.map(|f| f.port).collect(),
            without_http3: config.without_http3,
            held: config.held.clone(),
            sleepers,
            latest: former.map(|f| f.latest.clone()).unwrap_or_default(),
        }
    }

    /// Whether an address belongs to a proxy whose fields are believed.
    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.settings.trusted.iter().any(|r| r.contains(&address))
    }

    /// Whether an address belongs to a load balancer that sends PROXY headers.
    pub(crate) fn is_balancer(&self, address: IpAddr) -> bool {
        self.settings
            .proxy_protocol
            .iter()
            .any(|r| r.contains(&address))
    }

    /// Whether a host name has a certificate, or gets one.
    pub(crate) fn is_certified(&self, host: &str) -> bool {
        self.expected_names.contains(host) || self.certificates.covers(host)
    }

    /// Whether a UDP port is for HTTP/3. Without a certificate nobody could use it.
    pub(crate) fn offers_http3(&self, port: u16) -> bool {
        self.certificates.any() && !self.without_http3 && !self.forwarded.contains(&port)
    }

    /// Whether a route still exists and leads to a task.
    pub(crate) fn leads(&self, route: &str, task: u64) -> bool {
        let mut same = self.by_name.get(route).into_iter().flatten();
        same.any(|r| r.has_backend(task))
    }

    /// The ids of all tasks.
    pub(crate) fn task_ids(&self) -> HashSet<u64> {
        self.backends.values().map(|task| task.id).collect()
    }

    /// The requests that wake the sleeping services of a route.
    pub(crate) fn held(&self, route: &ActiveRoute) -> impl Iterator<Item = &Relay> {
        route
            .route
            .targets
            .iter()
            .filter_map(|t| self.held.get(&t.service))
    }

    /// This version of a route.
    pub(crate) fn same_route(&self, route: &ActiveRoute) -> Option<Arc<ActiveRoute>> {
        let similar = self.by_name.get(&route.route.name)?;
        similar
            .iter()
            .find(|r| r.serves_same(&route.route))
            .cloned()
    }

    pub(crate) fn logs(&self) -> bool {
        self.log.is_some()
    }

    pub(crate) fn log(&self, line: &Line<'_>) {
        if let Some(log) = &self.log {
            log.write(line);
        }
    }
}

/// The configuration in use and the end of the proxy, for all connections.
pub(crate) struct Shared {
    state: watch::Sender<Arc<State>>,
    /// Whether the proxy only finishes what it has begun.
    closing: watch::Sender<bool>,
    /// The same without a lock.
    is_closing: AtomicBool,
    /// Where the configuration in use is in memory.
    address: AtomicUsize,
}

thread_local! {
    /// The configuration of the requests that this thread has open.
    static OF_THREAD: RefCell<Weak<Arc<State>>> = const { RefCell::new(Weak::new()) };
}

impl Shared {
    pub(crate) fn new(state: State) -> Self {
        let state = Arc::new(state);
        Self {
            is_closing: AtomicBool::new(false),
            address: AtomicUsize::new(Arc::as_ptr(&state).addr()),
            state: watch::Sender::new(state),
            closing: watch::Sender::new(false),
        }
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// The same, with a count of references that other threads do not write to.
    #[allow(clippy::redundant_allocation)]
    pub(crate) fn state_of_thread(&self) -> Arc<Arc<State>> {
        OF_THREAD.with_borrow_mut(|known| {
            let is_current =
                |state: &Arc<Arc<State>>| Arc::as_ptr(&**state).addr() == self.address.load(SeqCst);
            known.upgrade().filter(is_current).unwrap_or_else(|| {
                let state = Arc::new(self.state());
                *known = Arc::downgrade(&state);
                state
            })
        })
    }

    pub(crate) fn set(&self, state: State) {
        let state = Arc::new(state);
        self.address.store(Arc::as_ptr(&state).addr(), SeqCst);
        self.state.send_replace(Arc::clone(&state));
        state.latest.send_replace(Arc::downgrade(&state));
    }

    /// This version of the configuration, and the following ones.
    pub(crate) fn versions(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    /// Returns when a version of the configuration fulfils a condition.
    pub(crate) async fn until(&self, condition: impl Fn(&State) -> bool) {
        let mut state = self.state.subscribe();
        let _ = state.wait_for(|state| condition(state)).await;
    }

    pub(crate) fn close(&self) {
        self.is_closing.store(true, SeqCst);
        self.closing.send_replace(true);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(SeqCst)
    }

    /// Becomes true when the proxy closes.
    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }
}
