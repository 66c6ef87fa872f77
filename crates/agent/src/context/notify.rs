//! Notifications between the parts of the agent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use wharfie_core::model::condition::Condition;
use wharfie_core::model::report::Report;
use wharfie_core::network::interest::{Interest, ProxyInterest, only_adds};
use wharfie_host::{Change, WatchEvent};

use super::wakeup::Wakeup;

/// Tells the parts of the agent that there may be something to do.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// The node's report is out of date.
    pub(crate) reports: watch::Sender<ReportChanges>,
    /// Stacks are to be checked.
    pub(crate) stacks: watch::Sender<StackChanges>,
    /// A node has sent a new report.
    pub(crate) node_reports: watch::Sender<()>,
    /// The revision of a stack has changed.
    pub(crate) revisions: watch::Sender<()>,
    /// Overlay networks may have changed.
    pub(crate) networks: Wakeup,
    /// The changes in the cluster for which the networks are woken. They are also checked at an interval.
    pub(crate) network_interest: watch::Sender<Interest>,
    /// LAN addresses may have changed.
    pub(crate) lan: Notify,
    /// The DNS zone may have changed.
    pub(crate) zone: Notify,
    /// Routes, certificates or tasks behind the proxy may have changed.
    pub(crate) ingress: Wakeup,
    /// The changes for which the proxy's loop is woken.
    pub(crate) proxy_interest: watch::Sender<ProxyInterest>,
    /// This node's report at the beginning of the last run that the proxy's loop has finished.
    pub(crate) routed_report: watch::Sender<Arc<Report>>,
    /// Jobs, their runs or their nodes may have changed.
    pub(crate) jobs: Notify,
    /// Jobs whose ledgers have changed in the store.
    ledgers: Mutex<BTreeSet<String>>,
    /// Stacks with a new revision whose images may not be kept yet.
    revised: Mutex<BTreeSet<String>>,
    /// Events of single containers, which other nodes learn before the next report.
    pub(crate) containers: ContainerEvents,
    rollout_step: Mutex<Option<RolloutStep>>,
}

/// The last step of a rollout on this node.
#[derive(Debug)]
struct RolloutStep {
    began: Instant,
    /// Ids of the containers that it replaces. Their exit codes do not matter.
    replaced: BTreeSet<String>,
}

/// The expected events of a rollout lead to an observation only this often. The report gets those that matter from
/// [`ContainerEvents`] at once.
pub(crate) const ROLLOUT_DEBOUNCE: Duration = Duration::from_secs(1);

/// Counts the reasons for a new report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ReportChanges {
    /// Events of the Engine.
    events: u64,
    /// Changes in the agent itself.
    own: u64,
    /// Containers that ended. The Engine's lists show them as running for a moment.
    pub(crate) ends: u64,
    /// Changes of images.
    pub(crate) images: u64,
    /// Changes of volumes.
    pub(crate) volumes: u64,
}

impl ReportChanges {
    /// Whether all changes since `earlier` are events that [`ContainerEvents`] brings into the report as well, or that
    /// such an event follows.
    pub(crate) fn are_routine_since(self, earlier: Self) -> bool {
        earlier
            == Self {
                events: earlier.events,
                ..self
            }
    }
}

/// Counts the reasons to check all stacks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StackChanges {
    /// Local containers may need a repair.
    pub(crate) repair: u64,
    /// Nodes or reports changed: tasks may have to move.
    pub(crate) placement: u64,
}

impl Notifications {
    /// Asks for a new report.
    pub(crate) fn report(&self) {
        self.reports.send_modify(|changes| changes.own += 1);
    }

    /// Replaces the conditions that a loop has found, and asks for a new report if they differ.
    pub(crate) fn report_conditions(
        &self,
        found: &watch::Sender<Vec<Condition>>,
        new: Vec<Condition>,
    ) {
        if found.send_replace(new) != *found.borrow() {
            self.report();
        }
    }

    fn rollout_step(&self) -> MutexGuard<'_, Option<RolloutStep>> {
        self.rollout_step.lock()
    }

    /// Notes that this node begins a step of a rollout, which replaces the containers with these ids.
    pub(crate) fn begin_rollout_step(&self, replaced: BTreeSet<String>) {
        let began = Instant::now();
        *self.rollout_step() = Some(RolloutStep { began, replaced });
    }

    /// Whether a step of a rollout began here within [`ROLLOUT_DEBOUNCE`].
    pub(crate) fn is_in_rollout_step(&self) -> bool {
        let step = self.rollout_step();
        step.as_ref()
            .is_some_and(|step| step.began.elapsed() < ROLLOUT_DEBOUNCE)
    }

    fn is_replaced(&self, id: &str) -> bool {
        let step = self.rollout_step();
        step.as_ref().is_some_and(|step| {
            step.began.elapsed() < ROLLOUT_DEBOUNCE && step.replaced.contains(id)
        })
    }

    /// Asks for a new report that lists the images again.
    pub(crate) fn images(&self) {
        self.reports.send_modify(|changes| changes.images += 1);
    }

    /// Asks for a new report after an event of the Engine.
    pub(crate) fn engine_event(&self, event: &WatchEvent) {
        self.reports.send_modify(|changes| {
            changes.events += 1;
            match event {
                WatchEvent::Container { id, what, .. } => {
                    let ended = matches!(what, Change::Ended | Change::Stopped);
                    changes.ends += u64::from(ended && !self.is_replaced(id));
                }
                WatchEvent::InventoryChanged { image } => changes.images += u64::from(*image),
                WatchEvent::Volume { .. } => changes.volumes += 1,
                WatchEvent::Resource { .. } => {}
            }
        });
        match event {
            // The start of the new container follows these, and one report tells of all three.
            WatchEvent::Container {
                id,
                what: Change::Removed,
                ..
            } if self.is_replaced(id) => {
                self.containers
                    .add_with_next(ContainerEvent::Removed(id.clone()));
            }
            WatchEvent::Container {
                id,
                what: Change::Renamed,
                ..
            } if self.is_in_rollout_step() => {
                self.containers
                    .add_with_next(ContainerEvent::Changed(id.clone()));
            }
            _ => self.containers.engine_event(event),
        }
    }

    /// Notes jobs whose ledgers have changed in the store.
    pub(crate) fn ledgers(&self, changed: impl IntoIterator<Item = String>) {
        self.ledgers.lock().extend(changed);
        self.jobs.notify_one();
    }

    /// Removes and returns the jobs whose ledgers have changed.
    pub(crate) fn take_ledgers(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.ledgers.lock())
    }

    /// Announces a new revision of a stack.
    pub(crate) fn revision(&self, stack: &str) {
        self.revised.lock().insert(stack.to_owned());
        self.revisions.send_replace(());
    }

    /// Removes and returns the stacks that have a new revision.
    pub(crate) fn take_revised(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.revised.lock())
    }

    /// Asks for a repair of all stacks.
    pub(crate) fn repair_stacks(&self) {
        self.stacks.send_modify(|changes| changes.repair += 1);
    }

    /// Asks for a new placement of all stacks, since nodes or their reports changed.
    pub(crate) fn place_stacks(&self) {
        self.stacks.send_modify(|changes| changes.placement += 1);
        self.planes();
    }

    /// Wakes the parts that manage overlay networks, LAN addresses, the DNS zone, the proxy and jobs.
    pub(crate) fn planes(&self) {
        self.networks.notify_one();
        self.ingress.notify_one();
        self.other_planes();
    }

    /// The same for a change that removes nothing, so that the networks and the proxy may collect more of them first.
    pub(crate) fn planes_deferred(&self) {
        self.networks.notify_deferred();
        self.ingress.notify_deferred();
        self.other_planes();
    }

    /// Wakes the parts that a node's new report concerns.
    pub(crate) fn planes_for_report(&self, old: &Report, new: &Report) {
        let notify = if only_adds(old, new) {
            Wakeup::notify_deferred
        } else {
            Wakeup::notify_one
        };
        if self.network_interest.borrow().includes_report(old, new) {
            notify(&self.networks);
        }
        if self.proxy_interest.borrow().includes_report(old, new) {
            notify(&self.ingress);
        }
        self.other_planes();
    }

    /// Wakes the parts that manage LAN addresses, the DNS zone and jobs.
    pub(crate) fn other_planes(&self) {
        self.jobs.notify_one();
        self.lan.notify_one();
        self.zone.notify_one();
    }
}

/// Something that happened to a container of this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ContainerEvent {
    /// It changed.
    Changed(String),
    /// It was removed.
    Removed(String),
    /// Its main process ended.
    Ended(String),
    /// It is about to be stopped.
    Stopping(String),
}

/// Events of containers that the node's report does not show yet.
#[derive(Debug, Default)]
pub(crate) struct ContainerEvents {
    queue: Mutex<Vec<ContainerEvent>>,
    /// Notified when an event is added.
    pub(crate) some: Notify,
}

impl ContainerEvents {
    /// Adds an event.
    pub(crate) fn add(&self, event: ContainerEvent) {
        self.add_with_next(event);
        self.some.notify_one();
    }

    /// Adds an event that waits for the next one, or for the next observation.
    fn add_with_next(&self, event: ContainerEvent) {
        self.queue.lock().push(event);
    }

    /// Adds an event of the Engine, if it concerns a container.
    pub(crate) fn engine_event(&self, event: &WatchEvent) {
        if let WatchEvent::Container { id, what, .. } = event {
            match what {
                // The container may ignore the signal.
                Change::Signalled => {}
                Change::Ended | Change::Stopped => self.add(ContainerEvent::Ended(id.clone())),
                Change::Removed => self.add(ContainerEvent::Removed(id.clone())),
                _ => self.add(ContainerEvent::Changed(id.clone())),
            }
        }
    }

    /// Removes and returns all events.
    pub(crate) fn take(&self) -> Vec<ContainerEvent> {
        std::mem::take(&mut self.queue.lock())
    }
}

/// Stacks whose containers are being changed.
#[derive(Debug, Clone, Default)]
pub(crate) struct BusyStacks(Arc<BusyState>);

#[derive(Debug, Default)]
struct BusyState {
    stacks: Mutex<BTreeMap<String, Operations>>,
    released: Notify,
}

/// The operations that change the containers of one stack.
#[derive(Debug, Default)]
struct Operations {
    count: usize,
    /// Whether work was put off because of them.
    are_awaited: bool,
}

impl BusyStacks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Operations>> {
        self.0.stacks.lock()
    }

    /// Counts a stack as busy until the returned value is dropped.
    pub(crate) fn enter(&self, stack: &str) -> Busy {
        self.lock().entry(stack.to_owned()).or_default().count += 1;
        Busy {
            stacks: self.clone(),
            stack: stack.to_owned(),
        }
    }

    /// Whether a stack is busy. If so, [`Self::released`] returns when that ends.
    pub(crate) fn contains(&self, stack: &str) -> bool {
        let mut busy = self.lock();
        let operations = busy.get_mut(stack);
        operations.map(|o| o.are_awaited = true).is_some()
    }

    /// The stacks that are busy.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.lock().keys().cloned().collect()
    }

    /// Waits until a stack is no longer busy for which [`Self::contains`] was true.
    pub(crate) async fn released(&self) {
        self.0.released.notified().await;
    }
}

/// An operation that changes the containers of a stack, until it is dropped.
#[derive(Debug)]
pub(crate) struct Busy {
    stacks: BusyStacks,
    stack: String,
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut busy = self.stacks.lock();
        let Some(operations) = busy.get_mut(&self.stack) else {
            return;
        };
        operations.count -= 1;
        if operations.count == 0 && busy.remove(&self.stack).is_some_and(|o| o.are_awaited) {
            self.stacks.0.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_expected_ends_of_a_rollout_wait_for_the_next_observation() {
        let notify = Notifications::default();
        let is_routine = |id: &str| {
            let before = *notify.reports.borrow();
            notify.engine_event(&WatchEvent::Container {
                project: "shop".to_owned(),
                id: id.to_owned(),
                what: Change::Ended,
                exit_code: Some(0),
            });
            notify.reports.borrow().are_routine_since(before)
        };
        notify.begin_rollout_step(["old".to_owned()].into());
        assert!(is_routine("old"));
        assert!(!is_routine("new"), "the rollout needs its exit code");
        tokio::time::sleep(ROLLOUT_DEBOUNCE).await;
        assert!(!is_routine("old"));
    }
}
