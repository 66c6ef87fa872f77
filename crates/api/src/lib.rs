//! Code that the command line and the agent share: the messages of the agent's API, a client for
//! it, the agent's settings, and failures with their exit codes.

pub mod access;
pub mod bytes;
mod client;
pub mod director;
pub mod dns;
pub mod failure;
mod images;
pub mod ingress;
pub mod jobs;
mod messages;
pub mod network;
pub mod nodes;
pub mod outcomes;
pub mod routes;
pub mod schema;
pub mod secrets;
pub mod settings;
pub mod status;
pub mod template;
pub mod time;
pub mod usage;
mod volumes;

pub use client::{Client, Remote, percent_encode};
pub use images::*;
pub use messages::*;
pub use nodes::{JoinRequest, Joined, Labels, Node, NodeState, TokenReply, TokenRequest, host_of};
pub use volumes::*;
