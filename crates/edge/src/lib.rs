//! Servers that handle user traffic: DNS and port forwarding.
//!
//! They make no decisions. Callers supply what to answer and where to forward, and can replace it
//! while the servers run.

mod bind;
mod connection_limit;
mod counters;
pub mod dns;
pub mod forward;
mod listeners;
pub mod relay;
pub mod zone;

/// Compiles an `async fn` in this crate. Otherwise, every crate that awaits its future compiles the
/// future again, with everything it calls. That took half of the program's build time.
use async_recursion::async_recursion as compiled_here;

pub use connection_limit::{ConnectionLimiter, ConnectionPermit, client_of};
