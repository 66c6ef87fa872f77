//! The objects of the store, parsed. Decisions read them from here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tracing::warn;
use wharfie_cluster::{Key, Replica};
use wharfie_core::cluster::presence::Presence;
use wharfie_core::cluster::snapshot::{StackEntry, StoredState};
use wharfie_core::data::Terms;
use wharfie_core::ingress::hosts::{Claim, HOST};
use wharfie_core::ingress::maintenance::{MAINTENANCE, Maintenance};
use wharfie_core::ingress::old_proxy::{OLD_PROXY, OldProxy};
use wharfie_core::ingress::traefik::{IMPORTED, Setup};
use wharfie_core::ingress::{self, Route};
use wharfie_core::model::assignment::Assignments;
use wharfie_core::model::protection::tie_name;
use wharfie_core::notifications;
use wharfie_core::stack::heal::Millis;
use wharfie_core::{NodeId, Stack};

use super::objects::Snapshots;
use super::{DirectorObjects, NetworkObjects, Puts, now};
use crate::kinds::{ASSIGNMENT, INGRESS, NODE, ROLLOUT, TERM, VOLUME, VolumePlace};

/// A write to the store that the cache has yet to read. If its request fails or is cancelled before that, all objects of networks
/// are read with the next change.
pub(crate) struct UnreadWrite<'c>(Option<&'c StateCache>);

impl UnreadWrite<'_> {
    pub(crate) fn mark_read(mut self) {
        self.0 = None;
    }
}

impl Drop for UnreadWrite<'_> {
    fn drop(&mut self) {
        if let Some(cache) = self.0 {
            cache.lock().unread_writes += 1;
        }
    }
}

/// The objects of the store, parsed.
#[derive(Debug, Default)]
pub(crate) struct StateCache {
    pub(crate) objects: Snapshots,
    parsed: Mutex<Parsed>,
    /// Held while objects are read, so that an older state never replaces a newer one.
    reading: Mutex<()>,
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Parsed {
    /// Grows with each change of what a snapshot contains.
    generation: u64,
    stacks: Arc<BTreeMap<String, StackEntry>>,
    /// Those of them that [`is_extended`].
    extended: Arc<BTreeMap<String, StackEntry>>,
    /// Names of those that have hooks in their files.
    notifying: BTreeSet<String>,
    /// Pairs of a network's or a volume's name and the name of a stack that uses it.
    users: BTreeSet<(String, String)>,
    /// When stacks were removed.
    removed: BTreeMap<String, Millis>,
    drained: BTreeSet<NodeId>,
    volumes: Arc<BTreeMap<String, VolumePlace>>,
    terms: Arc<Terms>,
    all_terms: Arc<Terms>,
    networks: Arc<NetworkObjects>,
    /// Number of writes that `networks` may lack.
    unread_writes: usize,
    director: Arc<DirectorObjects>,
    ingress: Arc<IngressObjects>,
    presence: Presence,
    /// Nodes that were down when the other nodes last confirmed it: id, and since when.
    confirmed_down: BTreeSet<(NodeId, Millis)>,
}

impl StateCache {
    fn lock(&self) -> MutexGuard<'_, Parsed> {
        self.parsed.lock()
    }

    /// Replaces a stack; without a desired state it is removed. Returns whether that is a change.
    pub(crate) fn set(
        &self,
        name: &str,
        stack: Option<&Arc<Stack>>,
        assignments: &Arc<Assignments>,
    ) -> bool {
        let mut parsed = self.lock();
        let before = parsed
            .stacks
            .get(name)
            .map(|entry| Arc::clone(&entry.stack));
        match (parsed.stacks.get(name), stack) {
            (None, None) => return false,
            (Some(known), Some(stack))
                if Arc::ptr_eq(&known.stack, stack)
                    && Arc::ptr_eq(&known.assignments, assignments) =>
            {
                return false;
            }
            (_, Some(stack)) => {
                let entry = StackEntry {
                    stack: Arc::clone(stack),
                    assignments: Arc::clone(assignments),
                };
                Arc::make_mut(&mut parsed.stacks).insert(name.to_owned(), entry);
            }
            (Some(_), None) => {
                Arc::make_mut(&mut parsed.stacks).remove(name);
                parsed.removed.insert(name.to_owned(), now());
            }
        }
        for resource in before.iter().flat_map(|stack| resources(stack)) {
            parsed.users.remove(&(resource.clone(), name.to_owned()));
        }
        let used = stack.into_iter().flat_map(|stack| resources(stack));
        parsed
            .users
            .extend(used.map(|resource| (resource.clone(), name.to_owned())));
        match parsed
            .stacks
            .get(name)
            .filter(|e| is_extended(&e.stack))
            .cloned()
        {
            Some(entry) => Arc::make_mut(&mut parsed.extended).insert(name.to_owned(), entry),
            None => Arc::make_mut(&mut parsed.extended).remove(name),
        };
        if stack.is_some_and(|stack| !notifications::all_hooks(&stack.project).is_empty()) {
            parsed.notifying.insert(name.to_owned());
        } else {
            parsed.notifying.remove(name);
        }
        parsed.generation += 1;
        self.changes.send_replace(());
        true
    }

    /// Whether any stack has hooks in its files.
    pub(crate) fn has_hooks(&self) -> bool {
        !self.lock().notifying.is_empty()
    }

    /// Tells when stacks, ties of volumes, terms or drains have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// A number that grows with each change of what a snapshot contains.
    pub(super) fn generation(&self) -> u64 {
        self.lock().generation
    }

    /// A stack.
    pub(crate) fn stack(&self, name: &str) -> Option<StackEntry> {
        self.lock().stacks.get(name).cloned()
    }

    /// The desired state of a stack, which is empty if there is none.
    pub(crate) fn desired(&self, name: &str) -> Arc<Stack> {
        self.stack(name).unwrap_or_default().stack
    }

    /// All stacks.
    pub(crate) fn stacks(&self) -> Arc<BTreeMap<String, StackEntry>> {
        Arc::clone(&self.lock().stacks)
    }

    /// The stacks that have jobs or settings under `x-wharfie`. Loops that every change wakes search only these.
    pub(crate) fn extended_stacks(&self) -> Arc<BTreeMap<String, StackEntry>> {
        Arc::clone(&self.lock().extended)
    }

    /// The stacks that use a network or a volume of this name.
    pub(crate) fn users_of(&self, resource: &str) -> Vec<String> {
        let parsed = self.lock();
        let from_first = parsed.users.range((resource.to_owned(), String::new())..);
        let users = from_first.take_while(|(name, _)| name == resource);
        users.map(|(_, stack)| stack.clone()).collect()
    }

    /// Where local volumes are.
    pub(crate) fn volumes(&self) -> Arc<BTreeMap<String, VolumePlace>> {
        Arc::clone(&self.lock().volumes)
    }

    /// Overlay networks.
    pub(crate) fn networks(&self) -> Arc<NetworkObjects> {
        Arc::clone(&self.lock().networks)
    }

    /// LAN addresses, and the DNS zone.
    pub(crate) fn director(&self) -> Arc<DirectorObjects> {
        Arc::clone(&self.lock().director)
    }

    /// Settings of the proxy, and the routes that users added.
    pub(crate) fn ingress(&self) -> Arc<IngressObjects> {
        Arc::clone(&self.lock().ingress)
    }

    /// Whether a node is drained.
    pub(crate) fn is_drained(&self, node: &str) -> bool {
        self.lock().drained.contains(node)
    }

    /// The current terms, with those of default copies.
    pub(crate) fn all_terms(&self) -> Arc<Terms> {
        Arc::clone(&self.lock().all_terms)
    }

    /// The current terms of the data sets whose files ask for standby copies. Only these decide where data is.
    pub(crate) fn terms(&self) -> Arc<Terms> {
        Arc::clone(&self.lock().terms)
    }

    /// Whether the others have confirmed that exactly these nodes are down.
    pub(super) fn is_confirmed_down(&self, nodes: &BTreeSet<(NodeId, Millis)>) -> bool {
        self.lock().confirmed_down == *nodes
    }

    /// Notes that the others have confirmed that these nodes are down.
    pub(super) fn set_confirmed_down(&self, nodes: BTreeSet<(NodeId, Millis)>) {
        self.lock().confirmed_down = nodes;
    }

    /// The stored state that placement uses.
    pub(super) fn stored_state(&self) -> StoredState {
        let parsed = self.lock();
        let volumes = parsed.volumes.iter();
        StoredState {
            stacks: Arc::clone(&parsed.stacks),
            volumes: volumes.map(|(k, v)| (k.clone(), v.node.clone())).collect(),
            removed: parsed.removed.clone(),
        }
    }

    /// Calls a function with what is remembered of the nodes' availability, and the ids of drained nodes.
    pub(super) fn with_presence<T>(
        &self,
        f: impl FnOnce(&mut Presence, &BTreeSet<NodeId>) -> T,
    ) -> T {
        let mut parsed = self.lock();
        let Parsed {
            presence, drained, ..
        } = &mut *parsed;
        f(presence, drained)
    }

    /// Parses again the objects of nodes, volumes, the director and the proxy.
    pub(super) fn reread(&self, replica: &Replica) -> Result<(), wharfie_cluster::Error> {
        let _reading = self.reading.lock();
        self.objects.reread(replica, |_| true)?;
        let nodes = self.objects.of(&NODE);
        let drained = nodes.iter().filter(|(_, node)| node.drained);
        let drained = drained.map(|(node, _)| node.as_str().into()).collect();
        let mut volumes = self.objects.of(&VOLUME);
        let all_terms = Terms::new(self.objects.of(&TERM).values());
        let terms = Terms::new(all_terms.0.values().filter(|term| !term.is_default));
        // A former primary may have written a tie later than the node that took over.
        for term in terms.0.values() {
            let place = VolumePlace {
                node: term.node.clone(),
                stack: term.stack.clone(),
                given_up_on: None,
            };
            let ties = term
                .members
                .iter()
                .map(|member| (tie_name(&term.stack, member), place.clone()));
            Arc::make_mut(&mut volumes).extend(ties);
        }
        let director = DirectorObjects::read(replica)?.after(&self.director());
        let ingress = IngressObjects::parse(&self.objects.of(&INGRESS));
        let mut parsed = self.lock();
        if *parsed.ingress != ingress {
            parsed.ingress = Arc::new(ingress);
        }
        if parsed.drained != drained || parsed.volumes != volumes || *parsed.all_terms != all_terms
        {
            parsed.generation += 1;
            parsed.drained = drained;
            parsed.volumes = volumes;
            parsed.terms = Arc::new(terms);
            parsed.all_terms = Arc::new(all_terms);
            self.changes.send_replace(());
        }
        if *parsed.director != director {
            parsed.director = Arc::new(director);
        }
        Ok(())
    }

    /// Parses all objects of networks again. Every node has a slice of each routed network, so there may be very many.
    pub(super) fn reread_all_networks(
        &self,
        replica: &Replica,
    ) -> Result<(), wharfie_cluster::Error> {
        let _reading = self.reading.lock();
        let unread = self.lock().unread_writes;
        let networks = NetworkObjects::read(replica)?;
        let mut parsed = self.lock();
        parsed.networks = Arc::new(networks);
        parsed.unread_writes -= unread;
        Ok(())
    }

    pub(crate) fn expect_write(&self) -> UnreadWrite<'_> {
        UnreadWrite(Some(self))
    }

    pub(super) fn has_unread_writes(&self) -> bool {
        self.lock().unread_writes > 0
    }

    /// Parses some objects of networks again.
    pub(super) fn reread_networks(
        &self,
        replica: &Replica,
        keys: &[Key],
    ) -> Result<(), wharfie_cluster::Error> {
        if keys.is_empty() {
            return Ok(());
        }
        let _reading = self.reading.lock();
        let mut changes = Puts::new();
        for key in keys {
            let record = replica.get(&key.kind, &key.name)?;
            changes.push((key.clone(), record.and_then(|record| record.value)));
        }
        Arc::make_mut(&mut self.lock().networks).apply(&changes);
        Ok(())
    }
}

/// The names of a stack's networks and volumes.
fn resources(stack: &Stack) -> impl Iterator<Item = &String> {
    let networks = stack.project.networks.values().map(|n| &n.name);
    networks.chain(stack.project.volumes.values().map(|v| &v.name))
}

/// Whether a stack has jobs, default copies, or settings under `x-wharfie` at its top, in a service or in a volume.
fn is_extended(stack: &Stack) -> bool {
    let project = &stack.project;
    let services = project.services.values();
    let services = services.chain(project.disabled_services.values());
    let mut extensions = std::iter::once(&project.extensions)
        .chain(services.map(|service| &service.extensions))
        .chain(project.volumes.values().map(|volume| &volume.extensions));
    !stack.job_versions.is_empty()
        || wharfie_core::model::protection::has_default_copies(project)
        || extensions.any(|all| all.contains_key(wharfie_core::model::extension::KEY))
}

/// The objects of the proxy.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct IngressObjects {
    /// The settings, if it was switched on.
    pub(crate) settings: Option<ingress::Settings>,
    /// Routes that users added, by name.
    pub(crate) added: BTreeMap<String, Route>,
    /// Claims to host names, by name.
    pub(crate) claims: BTreeMap<String, Claim>,
    /// Protection that was set on the old proxy.
    pub(crate) old_proxy: OldProxy,
    /// The Traefik that was imported.
    pub(crate) traefik: Option<Arc<Setup>>,
    /// The stacks in maintenance, by name.
    pub(crate) maintenance: BTreeMap<String, Maintenance>,
}

impl IngressObjects {
    fn parse(stored: &BTreeMap<String, serde_json::Value>) -> Self {
        use serde_json::from_value;
        let mut objects = Self::default();
        for (name, value) in stored.clone() {
            if name == ingress::SETTINGS {
                objects.settings = from_value(value).ok();
            } else if name == IMPORTED {
                // One that cannot be read has no entry points, so its routers serve nothing.
                objects.traefik = Some(from_value(value).unwrap_or_default());
            } else if name == OLD_PROXY {
                objects.old_proxy = from_value(value).unwrap_or_default();
            } else if let Some(name) = name.strip_prefix(ingress::ADDED) {
                objects
                    .added
                    .extend(from_value(value).map(|one| (name.to_owned(), one)));
            } else if let Some(stack) = name.strip_prefix(MAINTENANCE) {
                objects
                    .maintenance
                    .insert(stack.to_owned(), from_value(value).unwrap_or_default());
            } else if let Some(name) = name.strip_prefix(HOST) {
                objects
                    .claims
                    .extend(from_value(value).map(|one| (name.to_owned(), one)));
            }
        }
        objects
    }
}

/// Reads the assignments of a stack, with their rollouts.
pub(crate) fn assignments(
    replica: &Replica,
    stack: &str,
) -> Result<Assignments, wharfie_cluster::Error> {
    let mut all: Assignments = of_services(replica, ASSIGNMENT.name, stack)?;
    let mut rollouts = of_services(replica, ROLLOUT.name, stack)?;
    for (service, assignment) in &mut all {
        assignment.rollout = rollouts.remove(service);
    }
    Ok(all)
}

/// Reads the objects of one kind that belong to the services of a stack.
fn of_services<T: serde::de::DeserializeOwned>(
    replica: &Replica,
    kind: &str,
    stack: &str,
) -> Result<BTreeMap<String, T>, wharfie_cluster::Error> {
    let prefix = format!("{stack}/");
    let mut all = BTreeMap::new();
    for record in replica.list_prefixed(kind, &prefix)? {
        match serde_json::from_value(record.value.unwrap_or_default()) {
            Ok(read) => {
                all.insert(record.name[prefix.len()..].to_owned(), read);
            }
            Err(e) => warn!("the {kind} of {} cannot be read: {e}", record.name),
        }
    }
    Ok(all)
}
