//! Counts the requests of each route.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Upper bounds of the buckets of durations, in microseconds. A last bucket has no bound.
const BOUNDS_US: [u64; 9] = [
    1_000, 5_000, 25_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000, 30_000_000,
];

/// The counters of all routes with one name. They outlast changes of the configuration.
#[derive(Debug, Default)]
pub(crate) struct RouteCounters {
    classes: [AtomicU64; 5],
    buckets: [AtomicU64; BOUNDS_US.len() + 1],
    microseconds: AtomicU64,
    bytes: AtomicU64,
    task_errors: AtomicU64,
}

/// The requests that a route has answered since the proxy started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteCounts {
    /// Name of the route; empty for requests that match none.
    pub route: String,
    /// Requests by the first digit of their status, from 1xx to 5xx.
    pub classes: [u64; 5],
    /// Requests by duration: an upper bound in microseconds, and those between it and the bound before.
    pub buckets: Vec<(u64, u64)>,
    /// Requests that took longer than the last bound.
    pub slower: u64,
    /// Sum of the durations.
    pub microseconds: u64,
    /// Bytes in the bodies of the responses.
    pub bytes: u64,
    /// Responses with 5xx that came from tasks, not from the proxy.
    pub task_errors: u64,
}

impl RouteCounters {
    pub(crate) fn count(&self, status: u16, bytes: u64, duration: Duration) {
        let microseconds = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let class = usize::from(status / 100).clamp(1, self.classes.len()) - 1;
        let bucket = BOUNDS_US.iter().take_while(|b| **b < microseconds).count();
        self.classes[class].fetch_add(1, Relaxed);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.microseconds.fetch_add(microseconds, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Notes the status of a response that a task has sent.
    pub(crate) fn count_from_task(&self, status: u16) {
        if status >= 500 {
            self.task_errors.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn read(&self, route: &str) -> RouteCounts {
        let buckets = self.buckets.each_ref().map(|n| n.load(Relaxed));
        RouteCounts {
            route: route.to_owned(),
            classes: self.classes.each_ref().map(|n| n.load(Relaxed)),
            buckets: BOUNDS_US.into_iter().zip(buckets).collect(),
            slower: buckets[BOUNDS_US.len()],
            microseconds: self.microseconds.load(Relaxed),
            bytes: self.bytes.load(Relaxed),
            task_errors: self.task_errors.load(Relaxed),
        }
    }
}
