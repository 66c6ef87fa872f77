//! Applies events of single containers to the report at once. Observing the whole Engine takes longer, and is
//! repeated only after a pause.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;
use wharfie_core::State;
use wharfie_core::model::report::{Report, ReportedContainer};

use crate::context::{ContainerEvent, Context, now};

/// Time for which the Engine's lists may show a container that has ended as running.
const ENDED_RETENTION: Duration = Duration::from_secs(1);
/// Time after which a container that was about to stop and still runs counts as staying.
const STOPPING_RETENTION: Duration = Duration::from_secs(600);
/// Pause between two queries of the Engine.
const QUERY_PAUSE: Duration = Duration::from_millis(5);

/// Recent events, for observations that began before them.
#[derive(Debug, Default)]
pub(crate) struct EventCache {
    ended: BTreeMap<String, Instant>,
    stopping: BTreeMap<String, Instant>,
    /// Containers that have opened the port of their route since they started.
    listening: BTreeSet<String>,
    /// Containers that were inspected: the time, and the result. None if the container is gone.
    inspected: BTreeMap<String, (Instant, Option<ReportedContainer>)>,
}

impl EventCache {
    /// Adds events. Returns the ids of the containers to inspect.
    fn add_events(&mut self, events: Vec<ContainerEvent>) -> BTreeSet<String> {
        let now = Instant::now();
        let mut to_inspect = BTreeSet::new();
        for event in events {
            match event {
                ContainerEvent::Changed(id) => {
                    self.ended.remove(&id);
                    to_inspect.insert(id);
                }
                ContainerEvent::Removed(id) => {
                    self.listening.remove(&id);
                    to_inspect.remove(&id);
                    self.inspected.insert(id, (now, None));
                }
                // The Engine may send `stop` after `destroy`.
                ContainerEvent::Ended(id) if matches!(self.inspected.get(&id), Some((_, None))) => {
                }
                ContainerEvent::Ended(id) => {
                    self.stopping.remove(&id);
                    self.listening.remove(&id);
                    self.inspected.remove(&id);
                    to_inspect.remove(&id);
                    self.ended.insert(id, now);
                }
                ContainerEvent::Stopping(id) => {
                    self.stopping.insert(id, now);
                }
            }
        }
        to_inspect
    }

    /// Adds the result of a query that was sent at a given time.
    fn add_inspected(&mut self, ids: BTreeSet<String>, found: Vec<ReportedContainer>, at: Instant) {
        let mut found: BTreeMap<String, ReportedContainer> =
            found.into_iter().map(|c| (c.id.clone(), c)).collect();
        for id in ids {
            // It may have ended since the query.
            if !self.ended.contains_key(&id) {
                let container = found.remove(&id);
                self.inspected.insert(id, (at, container));
            }
        }
    }

    /// Applies the events to a report. `began` is the start of the observation that the report comes from.
    /// None if there was no new observation. Returns whether the report had a container as running that has ended.
    pub(crate) fn apply(&mut self, report: &mut Report, began: Option<Instant>) -> bool {
        self.ended
            .retain(|_, since| began.is_none_or(|began| began < *since + ENDED_RETENTION));
        self.stopping
            .retain(|_, since| since.elapsed() < STOPPING_RETENTION);
        self.inspected
            .retain(|_, (at, _)| began.is_none_or(|began| *at > began));
        let containers = &mut report.containers.0;
        for (id, (_, container)) in &self.inspected {
            let place = containers.binary_search_by(|c| c.id.cmp(id));
            match (place, container) {
                (Ok(place), Some(container)) => {
                    // Only an observation knows whether anonymous volumes were written to. One that has met the container
                    // while it was being created may lack its mounts.
                    let anonymous = containers[place].anonymous.max(container.anonymous);
                    containers[place] = Arc::new(ReportedContainer {
                        anonymous,
                        ..container.clone()
                    });
                }
                (Ok(place), None) => {
                    containers.remove(place);
                }
                (Err(place), Some(container)) => {
                    containers.insert(place, Arc::new(container.clone()))
                }
                (Err(_), None) => {}
            }
        }
        let mut was_outdated = false;
        let has_ended = |c: &ReportedContainer| self.ended.contains_key(&c.id) && c.is_running();
        report.containers.update(has_ended, |c| {
            (c.state, was_outdated) = (State::Exited, true)
        });
        was_outdated
    }

    pub(super) fn note_open_port(&mut self, id: &str) {
        self.listening.insert(id.to_owned());
    }

    /// Marks the containers of a report that get no new requests.
    fn mark_dying(&self, report: &mut Report) {
        let is_stopping = |c: &ReportedContainer| self.stopping.contains_key(&c.id);
        let has_successor = |previous: &ReportedContainer| {
            report.containers.iter().any(|c| {
                (&c.project, &c.service, c.number)
                    == (&previous.project, &previous.service, previous.number)
                    && !c.is_previous()
                    && c.is_ready()
                    && !is_stopping(c)
            })
        };
        let running = report.containers.iter().filter(|c| c.is_running());
        let dying = running.filter(|c| is_stopping(c) || c.is_previous() && has_successor(c));
        let dying: BTreeSet<String> = dying.map(|c| c.id.clone()).collect();
        report
            .containers
            .update(|c| c.dying != dying.contains(&c.id), |c| c.dying = !c.dying);
    }

    /// Marks the containers of a report that get no requests: they have yet to open the port of their route, or are leaving.
    pub(super) fn mark_unavailable(&self, report: &mut Report, context: &Context) {
        let is_closed = |c: &ReportedContainer| {
            c.state == State::Running
                && !self.listening.contains(&c.id)
                && context
                    .cache
                    .stack(&c.project)
                    .is_some_and(|entry| entry.awaits_port(c))
        };
        report.containers.update(
            |c| c.is_port_closed != is_closed(c),
            |c| c.is_port_closed = !c.is_port_closed,
        );
        self.mark_dying(report);
    }
}

/// Applies events to the report as they arrive, as long as the agent runs.
pub(super) async fn apply_events(
    context: &Context,
    events: &Mutex<EventCache>,
    report: &watch::Sender<Arc<Report>>,
) {
    let lock = || events.lock();
    let patch = || {
        // Without a first observation, nothing is known of the host.
        if report.borrow().version.is_empty() {
            return;
        }
        let mut new = report.borrow().as_ref().clone();
        lock().apply(&mut new, None);
        lock().mark_unavailable(&mut new, context);
        new.time = now();
        super::report::replace_report(report, new);
    };
    loop {
        context.notify.containers.some.notified().await;
        let new = context.notify.containers.take();
        let stops_traffic =
            |e| matches!(e, &ContainerEvent::Ended(_) | &ContainerEvent::Stopping(_));
        let is_urgent = new.iter().any(stops_traffic);
        let ids = lock().add_events(new);
        if is_urgent || ids.is_empty() {
            patch();
        }
        if let (false, Ok(engine)) = (ids.is_empty(), context.engine()) {
            let at = Instant::now();
            match engine.some_containers(&ids).await {
                Ok(mut found) => {
                    engine.mark_internal_networks(&mut found).await;
                    let found = found.into_iter().map(ReportedContainer::from);
                    lock().add_inspected(ids, found.collect(), at);
                    patch();
                }
                // The next observation of the whole Engine includes these containers.
                Err(e) => debug!("{e}"),
            }
        }
        tokio::time::sleep(QUERY_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> Report {
        let container = |id: &str| ReportedContainer {
            id: id.to_owned(),
            state: State::Running,
            ..ReportedContainer::default()
        };
        Report {
            containers: vec![container("a"), container("b"), container("c")].into(),
            ..Report::default()
        }
    }

    fn states(report: &Report) -> Vec<(bool, bool)> {
        let all = report.containers.iter();
        all.map(|c| (c.is_running(), c.dying)).collect()
    }

    #[tokio::test]
    async fn a_late_observation_does_not_revive_ended_containers() {
        let mut events = EventCache::default();
        let ended = |id: &str| ContainerEvent::Ended(id.to_owned());
        let to_inspect = events.add_events(vec![
            ContainerEvent::Changed("a".to_owned()),
            ended("a"),
            ended("b"),
            ContainerEvent::Changed("b".to_owned()),
            ContainerEvent::Stopping("c".to_owned()),
        ]);
        assert_eq!(
            to_inspect,
            BTreeSet::from(["b".to_owned()]),
            "b was started again"
        );
        let mut observed = report();
        assert!(events.apply(&mut observed, Some(Instant::now())));
        events.mark_dying(&mut observed);
        assert_eq!(
            states(&observed),
            [(false, false), (true, false), (true, true)]
        );
        assert!(!events.apply(&mut observed, Some(Instant::now())));
        events.add_events(vec![ended("c")]);
        let mut observed = report();
        events.apply(&mut observed, Some(Instant::now()));
        assert_eq!(states(&observed)[2], (false, false));
    }

    #[test]
    fn a_previous_container_serves_only_while_its_successor_does_not() {
        let events = EventCache::default();
        let mut observed = report();
        observed.containers.0.truncate(2);
        let name = wharfie_core::model::names::previous("web-1", "a");
        observed
            .containers
            .update(|c| c.id == "a", |c| c.name.clone_from(&name));
        events.mark_dying(&mut observed);
        assert_eq!(states(&observed), [(true, true), (true, false)]);
        observed
            .containers
            .update(|c| c.id == "b", |c| c.state = State::Restarting);
        events.mark_dying(&mut observed);
        assert!(!observed.containers[0].dying);
    }

    #[tokio::test]
    async fn a_removed_container_leaves_the_report_without_a_query() {
        let mut events = EventCache::default();
        let each = [
            ContainerEvent::Changed,
            ContainerEvent::Removed,
            ContainerEvent::Ended,
        ];
        let to_inspect = events.add_events(each.map(|event| event("a".to_owned())).into());
        assert_eq!(to_inspect, BTreeSet::new());
        let mut observed = report();
        events.apply(&mut observed, None);
        let ids: Vec<&str> = observed.containers.iter().map(|c| c.id.as_str()).collect();
        assert_eq!(ids, ["b", "c"]);
    }

    #[tokio::test]
    async fn neither_an_event_nor_an_observation_hides_an_anonymous_volume() {
        use wharfie_core::model::report::AnonymousVolumes::{Unwritten, Written};
        for (listed, expected) in [(Some(Written), Written), (None, Unwritten)] {
            let mut observed = report();
            let inspected = ReportedContainer {
                anonymous: Some(Unwritten),
                ..observed.containers[0].clone()
            };
            observed
                .containers
                .update(|_| true, |c| c.anonymous = listed);
            let mut events = EventCache::default();
            events.add_inspected(["a".to_owned()].into(), vec![inspected], Instant::now());
            events.apply(&mut observed, None);
            assert_eq!(observed.containers[0].anonymous, Some(expected));
        }
    }

    #[tokio::test]
    async fn an_earlier_observation_does_not_hide_inspected_containers() {
        let mut events = EventCache::default();
        let before = Instant::now();
        tokio::time::sleep(Duration::from_millis(2)).await;
        let new = ReportedContainer {
            id: "bb".to_owned(),
            state: State::Running,
            ..ReportedContainer::default()
        };
        let ids = ["a", "bb"].map(str::to_owned).into();
        events.add_inspected(ids, vec![new], Instant::now());
        let ids = |report: &Report| -> Vec<String> {
            report.containers.iter().map(|c| c.id.clone()).collect()
        };
        let mut earlier = report();
        events.apply(&mut earlier, Some(before));
        assert_eq!(ids(&earlier), ["b", "bb", "c"], "a is gone, bb is new");
        tokio::time::sleep(Duration::from_millis(2)).await;
        let mut next = report();
        events.apply(&mut next, Some(Instant::now()));
        assert_eq!(ids(&next), ["a", "b", "c"], "a later observation wins");
    }
}
