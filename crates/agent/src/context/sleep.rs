//! The services that may sleep, and their phases ([`wharfie_core::ingress::sleep`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tracing::{info, warn};
use wharfie_cluster::Replica;
use wharfie_core::director::Owner;
use wharfie_core::ingress::sleep::{self, Phase, SLEEP_LEVEL, Sleep};
use wharfie_core::{Stack, pod};

use super::{Context, ServiceName, now};
use crate::kinds::SLEEP;

/// A service with `sleep-after`.
#[derive(Debug, Clone)]
pub(crate) struct Sleeper {
    pub(crate) after: Duration,
    /// Unset while it is awake.
    pub(crate) sleep: Option<Sleep>,
}

/// The services that may sleep.
#[derive(Default)]
pub(crate) struct Sleepers {
    known: Mutex<Known>,
    /// Held from the check of a phase to the end of its change.
    writing: tokio::sync::Mutex<()>,
    /// Notified when the services or their phases change.
    pub(crate) changed: Notify,
}

#[derive(Default)]
struct Known {
    /// The values of `sleep-after`, by stack and service.
    after: BTreeMap<String, BTreeMap<String, Duration>>,
    objects: BTreeMap<ServiceName, Sleep>,
    /// The services that the latest repair of each stack stops.
    stopping: BTreeMap<String, BTreeSet<String>>,
}

impl Known {
    fn asleep(&self, stack: &str) -> BTreeSet<String> {
        let is_asleep = |service: &String| {
            let object = self.objects.get(&(stack.to_owned(), service.clone()));
            object.is_some_and(|o| o.phase == Phase::Asleep)
        };
        let services = self.after.get(stack).into_iter().flatten();
        services
            .map(|(name, _)| name.clone())
            .filter(is_asleep)
            .collect()
    }
}

impl Sleepers {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a new version of a stack, or its removal.
    pub(crate) fn set_stack(&self, name: &str, stack: Option<&Stack>) {
        let services = stack.map(sleep::sleepers).unwrap_or_default();
        let mut known = self.lock();
        if !services.is_empty() {
            known.after.insert(name.to_owned(), services);
        } else if known.after.remove(name).is_none() {
            return;
        }
        self.changed.notify_one();
    }

    /// Reads the phases from the store.
    pub(super) fn reread(&self, replica: &Replica) -> Result<(), wharfie_cluster::Error> {
        // The lock comes first, so that an earlier read cannot replace a later one.
        let mut known = self.lock();
        let objects = SLEEP
            .all(replica)?
            .into_iter()
            .filter_map(|(name, object)| {
                let (stack, service) = name.split_once('/')?;
                Some(((stack.to_owned(), service.to_owned()), object))
            });
        let objects = objects.collect();
        if known.objects != objects {
            known.objects = objects;
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Whether no service may sleep.
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().after.is_empty()
    }

    /// All services that may sleep.
    pub(crate) fn all(&self) -> BTreeMap<ServiceName, Sleeper> {
        let known = self.lock();
        let mut all = BTreeMap::new();
        for (stack, services) in &known.after {
            for (service, &after) in services {
                let name = (stack.clone(), service.clone());
                let sleep = known.objects.get(&name).cloned();
                all.insert(name, Sleeper { after, sleep });
            }
        }
        all
    }

    /// The stored phases, also those of services that were stopped or removed since.
    pub(crate) fn objects(&self) -> BTreeMap<ServiceName, Sleep> {
        self.lock().objects.clone()
    }

    /// The stored phase of a service.
    pub(crate) fn get(&self, name: &ServiceName) -> Option<Sleep> {
        self.lock().objects.get(name).cloned()
    }

    /// The sleeping services of a stack.
    pub(crate) fn asleep(&self, stack: &str) -> BTreeSet<String> {
        self.lock().asleep(stack)
    }

    /// The same, for a repair that is about to stop them.
    pub(crate) fn begin_repair(&self, stack: &str) -> BTreeSet<String> {
        let mut known = self.lock();
        let asleep = known.asleep(stack);
        match asleep.is_empty() {
            true => known.stopping.remove(stack),
            false => known.stopping.insert(stack.to_owned(), asleep.clone()),
        };
        asleep
    }

    /// Whether this node may still be stopping the tasks of a service, although they accept connections.
    pub(crate) fn is_stopping(&self, (stack, service): &ServiceName) -> bool {
        self.lock()
            .stopping
            .get(stack)
            .is_some_and(|s| s.contains(service))
    }
}

impl Context {
    /// Changes the phase of a service, unless it is no longer `from`.
    pub(crate) async fn set_sleep(
        &self,
        name: &ServiceName,
        from: Option<&Sleep>,
        to: Option<Sleep>,
    ) {
        let _writing = self.sleepers.writing.lock().await;
        if self.sleepers.get(name).as_ref() != from {
            return;
        }
        let (stack, service) = name;
        let put = SLEEP.put_or_delete(format!("{stack}/{service}"), to.as_ref());
        match self.put_all(vec![put], "sleep").await {
            Ok(records) => self.nodes.send_records(records),
            Err(e) => return warn!(stack, service, "{}", e.text()),
        }
        if let Err(e) = self.sleepers.reread(&self.replica) {
            warn!(stack, service, "{e}");
        }
        match to.map(|to| to.phase) {
            Some(Phase::Closing) => info!(stack, service, "the service is unused"),
            Some(Phase::Asleep) => info!(stack, service, "the service sleeps"),
            Some(Phase::Waking) => info!(stack, service, "the service wakes up"),
            None => info!(stack, service, "the service no longer sleeps"),
        }
        self.notify.place_stacks();
    }

    /// Wakes a service because a client waits for it.
    pub(crate) async fn wake(&self, name: &ServiceName) {
        if let Some(from) = self.sleepers.get(name).filter(|s| s.phase != Phase::Waking) {
            self.set_sleep(name, Some(&from), Some(waking(from.ports.clone())))
                .await;
        }
    }

    /// Wakes services that a command starts. Their new versions may listen at other ports.
    pub(crate) async fn wake_started(&self, stack: &str, services: &[String]) {
        for (name, from) in self.sleepers.objects() {
            if name.0 == stack && services.contains(&name.1) {
                self.set_sleep(&name, Some(&from), Some(waking(BTreeSet::new())))
                    .await;
            }
        }
    }

    /// The service that `stack/service` sleeps with: the owner of its pod.
    pub(crate) fn pod_owner(&self, target: &str) -> Option<ServiceName> {
        let (stack, service) = target.split_once('/')?;
        let entry = self.cache.stack(stack)?;
        Some((
            stack.to_owned(),
            pod::owner(&entry.stack.project, service).to_owned(),
        ))
    }

    /// The reason why a service with `sleep-after` has to run.
    pub(crate) fn sleep_obstacle(&self, name: &ServiceName) -> Option<String> {
        let entry = self.cache.stack(&name.0)?;
        let mut others = self.nodes.remaining().into_iter().filter(|n| !n.me);
        let older = others.find(|n| {
            self.nodes
                .report_of(n)
                .is_some_and(|r| r.level < SLEEP_LEVEL)
        });
        if let Some(node) = older {
            return Some(format!(
                "node {} runs an older version of wharfie",
                node.name
            ));
        }
        let rollout = entry
            .assignments
            .get(&name.1)
            .and_then(|a| a.rollout.as_ref());
        if rollout.is_some_and(|r| !r.is_over()) {
            return Some("it is being updated".to_owned());
        }
        let is_own = |owner: &Owner| matches!(owner, Owner::Service { stack, service, .. } if *stack == name.0 && *service == name.1);
        if self
            .cache
            .director()
            .addresses
            .iter()
            .any(|(o, a)| a.freed.is_none() && is_own(o))
        {
            return Some("it has a LAN address".to_owned());
        }
        sleep::obstacle(&entry.stack, &name.1, &self.cache.networks().vips)
    }

    /// Lines for `status` about the services of a stack that sleep, or that cannot.
    pub(crate) fn describe_sleep(&self, stack: &str) -> Vec<String> {
        let services = self.sleepers.lock().after.get(stack).cloned();
        let lines = services.into_iter().flatten().filter_map(|(service, _)| {
            let name = (stack.to_owned(), service.clone());
            Some(match self.sleepers.get(&name).map(|s| s.phase) {
                Some(Phase::Asleep) => format!("{service} is asleep: the next request starts it"),
                Some(Phase::Waking) => format!("{service} is waking up"),
                _ => format!("{service} stays awake: {}", self.sleep_obstacle(&name)?),
            })
        });
        lines.collect()
    }
}

fn waking(ports: BTreeSet<u16>) -> Sleep {
    Sleep {
        phase: Phase::Waking,
        since: now(),
        ports,
    }
}
