//! State that all parts of the agent share: the store, the settings, the nodes, the Engine, and the cached objects. A
//! part that changes any of this notifies the others through [`Notifications`], so the parts need not know each other.

mod access;
mod audit;
pub(crate) mod cache;
mod clock;
mod conditions;
mod director;
mod drain;
mod images;
mod networks;
pub(crate) mod notify;
mod objects;
mod ports;
mod prepared;
mod requirements;
mod snapshot;
mod volumes;
mod wakeup;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::watch;
use tokio::time::Instant;
use wharfie_api::Fault;
use wharfie_cluster::{Key, Record, Replica};
use wharfie_core::ingress;
use wharfie_core::model::pod;
use wharfie_core::network::interest::{Urgency, rest_after};
use wharfie_core::stack::heal::Millis;
use wharfie_core::{NodeId, NodeName};
use wharfie_host::Engine;
use wharfie_settings::Settings;
use wharfie_spawn::spawn_blocking;

use crate::error::AgentError;
use crate::executors::Executors;
use crate::kinds::{Cache, LEDGER, Put, SLICE, rules_of};
use crate::nodes::Nodes;
use crate::supervisor::Supervisor;
use crate::traces::Tracer;
pub(crate) use access::NameUse;

pub(crate) use access::{Access, AccessChanges};
pub(crate) use audit::keep_latest;
pub(crate) use cache::StateCache;
pub(crate) use conditions::refusal_of;
pub(crate) use director::DirectorObjects;
pub(crate) use networks::{NetworkObjects, addressed, holder_of};
pub(crate) use notify::{
    Busy, BusyStacks, ContainerEvent, Notifications, ROLLOUT_DEBOUNCE, ReportChanges,
};
pub(crate) use wakeup::Wakeup;

/// Size of the write that tests whether the disk is full.
const DISK_PROBE_BYTES: usize = 256 << 10;

/// Objects to write in one transaction.
pub(crate) type Puts = Vec<Put>;

/// A service: its stack and its name.
pub(crate) type ServiceName = (String, String);

/// State that all parts of the agent share. What a feature observes or remembers is in its own module.
pub(crate) struct Context {
    /// The replicated store. It also has values that are local to this node.
    pub(crate) replica: Arc<Replica>,
    /// The current settings.
    pub(crate) settings: watch::Sender<Settings>,
    /// The Engine, or why it cannot be used. `None` until the first attempt to connect.
    pub(crate) engine: watch::Sender<Option<Result<Engine, Fault>>>,
    /// The nodes.
    pub(crate) nodes: Arc<Nodes>,
    /// Owns the long-running loops.
    pub(crate) loops: Supervisor,
    /// The threads that run tasks.
    pub(crate) executors: Arc<Executors>,
    /// The last snapshot, which all decisions share until something changes.
    last_snapshot: snapshot::LastSnapshot,
    /// Objects of the store, parsed.
    pub(crate) cache: StateCache,
    /// Users, owners and the audit trail.
    pub(crate) access: Access,
    /// Tells the parts of the agent that there is something to do.
    pub(crate) notify: Notifications,
    /// Stacks whose containers are being changed.
    pub(crate) busy: BusyStacks,
    /// Spans for the collector of traces.
    pub(crate) tracer: Arc<Tracer>,
    /// Number of requests in progress. The agent does not stop by itself while there are any.
    pub(crate) active_requests: Arc<AtomicUsize>,
    /// The agent is shutting down and makes no more decisions. Its links are closing, so it would see the other nodes
    /// as down.
    closing: AtomicBool,
    /// Whether the last write to the store failed.
    unwritable: AtomicBool,
    clock: clock::ClockState,
}

#[cfg(not(test))]
pub(crate) use wharfie_time::now;

/// The wall clock, moved as far as a test has moved Tokio's.
#[cfg(test)]
pub(crate) fn now() -> Millis {
    use wharfie_time::millis;
    static START: std::sync::LazyLock<(std::time::Instant, Millis)> =
        std::sync::LazyLock::new(|| (std::time::Instant::now(), wharfie_time::now()));
    let (start, wall) = *START;
    let now = tokio::time::Instant::now().into_std();
    wall + millis(now.duration_since(start)) - millis(start.duration_since(now))
}

/// Calls a function with the store, on a thread that may wait for the disk.
pub(crate) async fn with_replica<T: Send + 'static>(
    replica: &Arc<Replica>,
    f: impl FnOnce(&Replica) -> Result<T, wharfie_cluster::Error> + Send + 'static,
) -> Result<T, AgentError> {
    let replica = Arc::clone(replica);
    let done = spawn_blocking(move || f(&replica)).await;
    let done = done.map_err(|e| AgentError::internal(format!("the store cannot be used: {e}")))?;
    done.map_err(AgentError::from)
}

impl Context {
    /// Creates the context, and reads the store.
    pub(crate) fn open(
        replica: Arc<Replica>,
        settings: Settings,
        nodes: Arc<Nodes>,
        executors: Arc<Executors>,
    ) -> Result<Arc<Self>, AgentError> {
        let log = audit::AuditLog::new(settings.state_dir.clone(), Arc::clone(&nodes));
        let context = Self {
            access: Access::new(log),
            clock: clock::ClockState::open(&replica)?,
            replica,
            settings: watch::Sender::new(settings),
            engine: watch::Sender::default(),
            nodes,
            loops: Supervisor::default(),
            executors,
            last_snapshot: snapshot::LastSnapshot::default(),
            cache: StateCache::default(),
            notify: Notifications::default(),
            busy: BusyStacks::default(),
            tracer: Arc::default(),
            active_requests: Arc::default(),
            closing: AtomicBool::new(false),
            unwritable: AtomicBool::new(false),
        };
        context.reread()?;
        Ok(Arc::new(context))
    }

    /// Parses the objects of nodes, volumes, networks, users and the director again.
    pub(crate) fn reread(&self) -> Result<(), AgentError> {
        self.reread_with(|| self.cache.reread_all_networks(&self.replica))
    }

    /// The same, but of the objects of networks only those among `keys`, unless a write was missed.
    pub(crate) fn reread_including(
        &self,
        keys: impl Iterator<Item = Key>,
    ) -> Result<(), AgentError> {
        if self.cache.has_unread_writes() {
            return self.reread();
        }
        let keys = Vec::from_iter(keys.filter(|key| rules_of(&key.kind).cache == Cache::Networks));
        let write = self.cache.expect_write();
        self.reread_with(|| self.cache.reread_networks(&self.replica, &keys))?;
        write.mark_read();
        Ok(())
    }

    fn reread_with(
        &self,
        read_networks: impl FnOnce() -> Result<(), wharfie_cluster::Error>,
    ) -> Result<(), AgentError> {
        // First, since a revocation must take effect even if the store cannot be read.
        self.access.reread(&self.replica)?;
        read_networks()?;
        self.cache.reread(&self.replica)?;
        self.nodes.hide(self.cache.director().given());
        self.notify.planes();
        Ok(())
    }

    /// Parses the objects again after this node has written these.
    fn reread_written(&self, keys: Vec<Key>) -> Result<(), AgentError> {
        if self.cache.has_unread_writes() || keys.iter().any(|key| key.kind != SLICE.name) {
            return self.reread_including(keys.into_iter());
        }
        // Every node claims a slice of each routed network. The caller goes on to use it.
        self.cache.reread_networks(&self.replica, &keys)?;
        let objects = self.cache.networks();
        if keys.iter().all(|key| objects.contains(key)) {
            self.notify.planes_deferred();
        } else {
            self.notify.planes();
        }
        Ok(())
    }

    /// Parses the objects again after these have changed. Most changes concern networks alone, and the cost of those
    /// does not include the other objects.
    pub(crate) fn reread_changed(&self, keys: &[Key]) -> Result<(), AgentError> {
        if !keys
            .iter()
            .all(|key| rules_of(&key.kind).cache == Cache::Networks)
        {
            return self.reread_including(keys.iter().cloned());
        }
        let me = self.nodes.id();
        let are_foreign_slices = || {
            let objects = self.cache.networks();
            keys.iter().all(|key| objects.is_foreign_slice(key, &me))
        };
        let were_foreign_slices = are_foreign_slices();
        let write = self.cache.expect_write();
        self.cache.reread_networks(&self.replica, keys)?;
        write.mark_read();
        if were_foreign_slices && are_foreign_slices() {
            // Every node claims a slice of a routed network. That can only clash with the addresses of containers here.
            let mut names = keys.iter().filter_map(networks::network_of);
            let interest = self.notify.network_interest.borrow();
            if names.any(|name| interest.uses_network(&name)) {
                self.notify.networks.notify_deferred();
            }
            self.notify.other_planes();
            return Ok(());
        }
        let objects = self.cache.networks();
        let interest = self.notify.network_interest.borrow();
        let urgencies = keys.iter().filter_map(|key| {
            let name = networks::network_of(key)?;
            Some(interest.urgency_of_network(&name, &objects.networks, !objects.contains(key)))
        });
        match urgencies.max() {
            Some(Urgency::Now) => self.notify.planes(),
            Some(Urgency::Later) => self.notify.planes_deferred(),
            Some(Urgency::Never) | None => self.notify.other_planes(),
        }
        Ok(())
    }

    /// Has the ledgers of all jobs read again.
    pub(crate) fn announce_all_ledgers(&self) {
        let keys = self.replica.keys().into_iter();
        let ledgers = keys.filter(|key| key.kind == LEDGER.name);
        self.notify.ledgers(ledgers.map(|key| key.name));
    }

    /// The inputs of the routes, besides the stacks and the settings.
    pub(crate) fn route_surroundings(&self) -> ingress::Surroundings {
        let objects = self.cache.ingress();
        let owners = self.access.owners();
        let owners = owners.0.iter().filter(|(_, o)| !o.owner.is_empty());
        ingress::Surroundings {
            added: objects.added.values().cloned().collect(),
            hosts: ingress::hosts::Hosts {
                claims: objects.claims.clone(),
                owners: owners
                    .map(|(stack, o)| (stack.clone(), o.owner.clone()))
                    .collect(),
            },
            old_proxy: objects.old_proxy.clone(),
            traefik: objects.traefik.clone(),
            maintenance: objects.maintenance.clone(),
        }
    }

    /// Writes objects, and returns their records.
    pub(crate) async fn put_all(
        &self,
        puts: Puts,
        note: &'static str,
    ) -> Result<Vec<Record>, AgentError> {
        self.put_all_at(puts, note, now()).await
    }

    /// The same, with the time of the change.
    pub(crate) async fn put_all_at(
        &self,
        puts: Puts,
        note: &'static str,
        time: Millis,
    ) -> Result<Vec<Record>, AgentError> {
        if puts.is_empty() {
            return Ok(Vec::new());
        }
        with_replica(&self.replica, move |r| {
            let at = u64::try_from(time).unwrap_or(0);
            r.put_all(puts, (note, at))
        })
        .await
    }

    /// Writes objects that the cache has, and updates it. Returns their records.
    pub(crate) async fn put_cached(
        &self,
        puts: Puts,
        note: &'static str,
    ) -> Result<Vec<Record>, AgentError> {
        let write = self.cache.expect_write();
        let records = self.put_all(puts, note).await?;
        if !records.is_empty() {
            self.reread_written(records.iter().map(Record::key).collect())?;
        }
        write.mark_read();
        Ok(records)
    }

    /// Writes an object that the cache has, and waits for a moment until the other nodes have it too.
    pub(crate) async fn put_everywhere(
        &self,
        put: Put,
        note: &'static str,
    ) -> Result<(), AgentError> {
        let records = self.put_cached(vec![put], note).await?;
        self.nodes.replicate_to_all(records).await;
        Ok(())
    }

    /// Settings of the proxy. `None` if no node has one.
    pub(crate) fn ingress_settings(&self) -> Option<ingress::Settings> {
        let objects = self.cache.ingress();
        let stacks = self.cache.extended_stacks();
        let stacks = stacks.values().map(|e| &*e.stack);
        let on = !objects.added.is_empty() || ingress::is_on(stacks, objects.settings.as_ref());
        on.then(|| objects.settings.clone().unwrap_or_default())
    }

    /// Whether the proxy of the nodes has a port.
    pub(crate) fn has_proxy_port(&self, port: u16) -> bool {
        let settings = self.ingress_settings();
        settings.is_some_and(|s| [s.http, s.https].contains(&port))
    }

    /// The service that owns the pod of `stack/service`.
    pub(crate) fn pod_owner(&self, target: &str) -> Option<ServiceName> {
        let (stack, service) = target.split_once('/')?;
        let entry = self.cache.stack(stack)?;
        Some((
            stack.to_owned(),
            pod::owner(&entry.stack.project, service).to_owned(),
        ))
    }

    /// The Engine, or why it cannot be used.
    pub(crate) fn engine(&self) -> Result<Engine, Fault> {
        let unasked = || {
            Err(AgentError::engine_unavailable("the agent has not reached the Engine yet").into())
        };
        self.engine.borrow().clone().unwrap_or_else(unasked)
    }

    /// Notes whether the Engine answers.
    pub(crate) fn set_engine(&self, engine: Result<Engine, Fault>) {
        self.engine.send_replace(Some(engine));
    }

    /// Address of the Engine.
    pub(crate) fn engine_address(&self) -> String {
        let given = self.settings.borrow().engine.clone();
        given.unwrap_or_else(|| wharfie_host::DEFAULT_HOST.to_owned())
    }

    /// Until when a loop rests whose pass over all containers began at this time.
    pub(crate) fn rested_at(&self, began: Instant) -> Instant {
        let nodes = self.nodes.shared();
        let reports = nodes.iter().filter_map(|node| self.nodes.report_of(node));
        let containers = reports.map(|report| report.containers.len()).sum();
        Instant::now() + rest_after(began.elapsed(), containers)
    }

    /// Directory of the agent's state.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.settings.borrow().state_dir.clone()
    }

    /// Whether this node is the only member of the cluster.
    pub(crate) fn is_alone(&self) -> bool {
        self.nodes.count() < 2
    }

    /// Name of a node, or its id if it is unknown.
    pub(crate) fn name_of(&self, id: &NodeId) -> NodeName {
        self.nodes
            .by_id(id)
            .map_or_else(|| id.as_str().into(), |n| n.name)
    }

    /// Begins the shutdown of the agent: it makes no more decisions.
    pub(crate) fn close(&self) {
        self.closing.store(true, Ordering::SeqCst);
    }

    /// Whether the agent is shutting down.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::SeqCst)
    }

    /// Marks this node as unwritable after each write that its disk refuses. Other nodes coordinate then.
    pub(crate) async fn follow_write_failures(self: Arc<Self>) {
        let mut failures = self.replica.store().write_failures();
        while failures.changed().await.is_ok() {
            if !self.unwritable.swap(true, Ordering::SeqCst) {
                self.notify.report();
            }
        }
    }

    /// Whether the store cannot be written. After a failure this tries a write, since there may be space again.
    pub(crate) async fn is_unwritable(&self) -> bool {
        if self.unwritable.load(Ordering::SeqCst) {
            // A few bytes may still fit on a full disk.
            let probe = move |r: &Replica| {
                let bytes = vec![0; DISK_PROBE_BYTES];
                r.store().set_local("probe", Some(&bytes))?;
                r.store().set_local("probe", None)
            };
            let works = with_replica(&self.replica, probe).await.is_ok();
            self.unwritable.store(!works, Ordering::SeqCst);
        }
        self.unwritable.load(Ordering::SeqCst)
    }
}
