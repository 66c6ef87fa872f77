//! Tests of service addresses on the LAN.

mod addresses;
mod docker_user;
mod failover;
mod neighbours;
mod redirect;

use std::time::{Duration, Instant};

/// Waits until a condition holds.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        #[allow(clippy::disallowed_methods)] // for a condition, and with a deadline
        std::thread::sleep(Duration::from_millis(10));
    }
}
