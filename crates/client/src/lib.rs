//! What the command line and the dashboard share: the client of the agent's API, the state of a cluster in a few lines,
//! and the failures of commands with their exit codes.

mod client;
pub mod failure;
mod outcomes;
pub mod status;

pub use client::{Client, Remote};
