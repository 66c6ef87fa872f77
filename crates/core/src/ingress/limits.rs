//! Limits that the proxy sets for all clients.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

const HEADER_BYTES: RangeInclusive<u32> = 1 << 10..=1 << 20;
const TIMEOUT_SECS: RangeInclusive<u32> = 1..=24 * 3_600;

/// Limits for all clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// Longest head of a request, in bytes.
    pub header_bytes: u32,
    /// How long a connection may wait for its next request, in seconds.
    pub idle_secs: u32,
    /// How long the body of a request may pause, in seconds.
    pub body_secs: u32,
    /// Connections of one client to one node. 0 for half of all that the node accepts.
    pub client_connections: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            header_bytes: 64 << 10,
            idle_secs: 75,
            body_secs: 60,
            client_connections: 0,
        }
    }
}

impl Limits {
    /// Checks that a proxy can work with the limits.
    ///
    /// # Errors
    /// The option that is out of its range.
    pub fn check(&self) -> Result<(), &'static str> {
        if !HEADER_BYTES.contains(&self.header_bytes) {
            return Err("--max-header must be between 1k and 1m");
        }
        if !TIMEOUT_SECS.contains(&self.idle_secs) {
            return Err("--idle-timeout must be between 1s and 24h");
        }
        if !TIMEOUT_SECS.contains(&self.body_secs) {
            return Err("--body-timeout must be between 1s and 24h");
        }
        Ok(())
    }
}
