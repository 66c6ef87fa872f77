//! The tasks behind a route, and which of them gets the next request.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use wharfie_time::{Backoff, millis};

use crate::config::RelayedTask;
use crate::judged::Judged;

/// How long a task gets no requests after it refused a connection, in milliseconds. It doubles with each failure.
const PAUSES: Backoff = Backoff::from_millis(500, 30_000);

/// How long a task is reached through the agents after the direct way has failed, in milliseconds.
const DETOUR_MS: u64 = 60_000;

/// A task, or a server outside of the cluster.
#[derive(Debug)]
pub(crate) struct Backend {
    /// Unique in this process. Tasks of different nodes may have the same address.
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    /// The way through the agents, with the socket of this node's.
    pub(crate) relayed: Option<(RelayedTask, PathBuf)>,
    /// Until when that way is tried first.
    detour_until: AtomicU64,
    /// Value of the cookie that leads to it.
    pub(crate) cookie: String,
    /// Requests that it is answering.
    open: AtomicUsize,
    failures: AtomicU32,
    /// Until when it gets no requests if others can have them.
    paused_until: AtomicU64,
    /// Number of health checks that it fails. It gets requests only without any.
    pub(crate) failed_checks: AtomicUsize,
    /// Whether no route leads to it any more. Its connections then end with their requests, which its agent waits for.
    pub(crate) is_retired: AtomicBool,
}

/// All tasks that the proxy knows, so that what is known of a task survives changes of routes.
pub(crate) type Backends = HashMap<(SocketAddr, Option<RelayedTask>), Arc<Backend>>;

/// The tasks of a service.
#[derive(Debug, Default)]
pub(crate) struct Service {
    pub(crate) backends: Vec<Arc<Backend>>,
    /// See [`crate::Config::fallbacks`].
    fallbacks: Vec<Arc<Backend>>,
    turn: AtomicUsize,
    /// Set if its requests judge its rollouts.
    pub(crate) judged: Option<Judged>,
}

/// Counts a request as long as it exists.
pub(crate) struct Open(pub(crate) Arc<Backend>);

impl Open {
    pub(crate) fn new(backend: Arc<Backend>) -> Self {
        backend.open.fetch_add(1, Relaxed);
        Self(backend)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Relaxed);
    }
}

/// Milliseconds since the first call.
fn uptime_ms() -> u64 {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    millis(START.get_or_init(Instant::now).elapsed()).unsigned_abs()
}

impl Backend {
    fn new(address: SocketAddr, relayed: Option<(RelayedTask, PathBuf)>) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let mut hasher = DefaultHasher::new();
        address.hash(&mut hasher);
        Self {
            id: COUNT.fetch_add(1, Relaxed),
            address,
            relayed,
            detour_until: AtomicU64::new(0),
            cookie: format!("{:016x}", hasher.finish()),
            open: AtomicUsize::new(0),
            failures: AtomicU32::new(0),
            paused_until: AtomicU64::new(0),
            failed_checks: AtomicUsize::new(0),
            is_retired: AtomicBool::new(false),
        }
    }

    /// Whether it may get a request that these tasks have failed.
    fn is_candidate(&self, tried: &[u64]) -> bool {
        !tried.contains(&self.id) && self.failed_checks.load(Relaxed) == 0
    }

    /// Whether it has failed lately.
    fn is_paused(&self) -> bool {
        let until = self.paused_until.load(Relaxed);
        until != 0 && until > uptime_ms()
    }

    /// Whether the way through the agents is tried first.
    pub(crate) fn prefers_detour(&self) -> bool {
        self.detour_until.load(Relaxed) > uptime_ms()
    }

    /// Notes whether the last connection went through the agents.
    pub(crate) fn set_detour(&self, is_needed: bool) {
        let until = if is_needed {
            uptime_ms() + DETOUR_MS
        } else {
            0
        };
        self.detour_until.store(until, Relaxed);
    }

    /// Notes that it refused a connection or broke one. Returns whether it had answered before.
    pub(crate) fn failed(&self) -> bool {
        let failures = self.failures.fetch_add(1, Relaxed).saturating_add(1);
        let pause = millis(PAUSES.pause(failures)).unsigned_abs();
        self.paused_until.store(uptime_ms() + pause, Relaxed);
        failures == 1
    }

    /// Notes that it answered.
    pub(crate) fn answered(&self) {
        if self.failures.load(Relaxed) != 0 {
            self.failures.store(0, Relaxed);
            self.paused_until.store(0, Relaxed);
        }
    }
}

impl Service {
    pub(crate) fn new(
        addresses: &[SocketAddr],
        relayed: &[RelayedTask],
        socket: &Path,
        known: &mut Backends,
    ) -> Self {
        let has_relay =
            |address: &&SocketAddr| relayed.iter().any(|task| task.direct == Some(**address));
        let direct = addresses
            .iter()
            .filter(|address| !has_relay(address))
            .map(|address| (*address, None));
        let relayed = relayed
            .iter()
            .map(|task| (task.direct.unwrap_or(task.address), Some(task.clone())));
        let each = direct.chain(relayed).map(|key| {
            let backend = known.entry(key).or_insert_with_key(|(address, task)| {
                Arc::new(Backend::new(
                    *address,
                    task.clone().map(|task| (task, socket.to_owned())),
                ))
            });
            Arc::clone(backend)
        });
        Self {
            backends: each.collect(),
            ..Self::default()
        }
    }

    pub(crate) fn set_fallbacks(&mut self, addresses: &[SocketAddr]) {
        let retired = |address: &SocketAddr| Backend {
            is_retired: AtomicBool::new(true),
            ..Backend::new(*address, None)
        };
        self.fallbacks = addresses.iter().map(retired).map(Arc::new).collect();
    }

    /// Notes the status of a task's response, or that it gave none.
    pub(crate) fn count(&self, backend: &Backend, status: Option<u16>) {
        if let Some(judged) = &self.judged {
            judged.count(backend.id, status);
        }
    }

    /// The task that a cookie leads to, unless it was tried.
    pub(crate) fn find(&self, cookie: &str, tried: &[u64]) -> Option<&Arc<Backend>> {
        let mut own = self.backends.iter().filter(|b| b.cookie == cookie);
        own.find(|b| b.is_candidate(tried))
    }

    /// The task for the next request. Tasks in `tried` are left out.
    pub(crate) fn pick(&self, tried: &[u64]) -> Option<&Arc<Backend>> {
        let task = self.least_loaded(tried);
        // After two tasks, it is probably their version that has failed.
        if self.fallbacks.is_empty() || tried.len() < 2 && task.is_some_and(|t| !t.is_paused()) {
            return task;
        }
        let mut fallbacks = self.fallbacks.iter();
        let fallback = fallbacks.find(|f| f.is_candidate(tried) && !f.is_paused());
        fallback.or(task)
    }

    /// The task with the fewest open requests.
    fn least_loaded(&self, tried: &[u64]) -> Option<&Arc<Backend>> {
        // Threads that write to the same counter wait for each other.
        if let [only] = &self.backends[..] {
            return only.is_candidate(tried).then_some(only);
        }
        let count = self.backends.len();
        let first = self.turn.fetch_add(1, Relaxed);
        let mut best: Option<(_, &Arc<Backend>)> = None;
        for i in 0..count {
            let backend = &self.backends[(first + i) % count];
            if !backend.is_candidate(tried) {
                continue;
            }
            let judged = self.judged.as_ref();
            let is_out_of_turn = judged.is_some_and(|j| j.is_out_of_turn(backend.id, first));
            let rank = (
                backend.is_paused(),
                is_out_of_turn,
                backend.open.load(Relaxed),
            );
            if best.is_none_or(|(known, _)| rank < known) {
                best = Some((rank, backend));
            }
        }
        best.map(|(_, backend)| backend)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[test]
    fn the_least_loaded_task_gets_the_next_request() {
        let service = Service::new(
            &[at(1), at(2), at(3)],
            &[],
            Path::new(""),
            &mut Backends::new(),
        );
        let pick = || Open::new(Arc::clone(service.pick(&[]).unwrap()));
        let (first, second, third) = (pick(), pick(), pick());
        let mut ports = [&first, &second, &third].map(|o| o.0.address.port());
        ports.sort_unstable();
        assert_eq!(ports, [1, 2, 3]);
        drop(second);
        let next = pick().0.address;
        assert!(next != first.0.address && next != third.0.address);
        let cookie = third.0.cookie.clone();
        assert_eq!(service.find(&cookie, &[]).unwrap().address, third.0.address);
        assert!(
            service
                .pick(&Vec::from_iter(service.backends.iter().map(|b| b.id)))
                .is_none()
        );
    }

    #[test]
    fn a_canary_gets_its_share_and_the_requests_that_others_fail() {
        use crate::config::{JudgedTarget, JudgedTask};
        let addresses = [at(1), at(2), at(3)];
        for percent in [0, 1, 10, 33, 99] {
            let task = |address: SocketAddr| JudgedTask {
                address,
                node: None,
                revision: if address == at(2) { "new" } else { "old" }.to_owned(),
            };
            let target = JudgedTarget {
                service: "shop/web".to_owned(),
                tasks: addresses.map(task).into(),
                split: Some(wharfie_core::stack::rollout::Split {
                    revision: "new".to_owned(),
                    percent,
                }),
            };
            let mut service = Service::new(&addresses, &[], Path::new(""), &mut Backends::new());
            let judged = Judged::new(&target, &service.backends, None, &mut Default::default());
            service.judged = Some(judged);
            let picks = (0..300).map(|_| service.pick(&[]).unwrap().address);
            assert_eq!(
                picks.filter(|address| *address == at(2)).count(),
                3 * usize::from(percent)
            );
            let old = [service.backends[0].id, service.backends[2].id];
            assert_eq!(service.pick(&old).unwrap().address, at(2));
        }
    }

    #[test]
    fn a_task_that_fails_is_the_last_choice() {
        let service = Service::new(&[at(1), at(2)], &[], Path::new(""), &mut Backends::new());
        service.backends[0].failed();
        for _ in 0..4 {
            assert_eq!(service.pick(&[]).unwrap().address, at(2));
        }
        assert_eq!(
            service.pick(&[service.backends[1].id]).unwrap().address,
            at(1)
        );
        service.backends[0].answered();
        let picked: Vec<_> = (0..4).map(|_| service.pick(&[]).unwrap().address).collect();
        assert!(picked.contains(&at(1)));
    }
}
