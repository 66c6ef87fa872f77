//! Every decision, as pure functions: no I/O, no async, no clock. Time and observed state are arguments.
//!
//! [`reconcile::up`] and [`reconcile::down`] compare a Compose project with the [`Observed`] state of an Engine and
//! return a [`Plan`]: operations and their order. [`StackController`] combines these and the other decisions about a
//! stack. Callers execute what it returns, and decide nothing.

pub mod adoption;
pub mod assignment;
mod attachment;
pub mod boot;
mod boot_report;
pub mod builds;
mod cidr;
pub mod concerned;
pub mod controller;
pub mod crashes;
pub mod data;
pub mod desired;
pub mod director;
pub mod displaced;
pub mod drain;
pub mod encrypt;
mod exit_code;
pub mod extension;
mod firewall;
pub mod hash;
pub mod heal;
pub mod identity;
mod image_identity;
pub mod ingress;
pub mod intent;
mod job_task;
pub mod jobs;
pub mod labels;
pub mod listing;
pub mod names;
pub mod needs;
pub mod network;
pub mod observed;
pub mod outcome;
mod placement;
pub mod plan;
pub mod pod;
pub mod pre_start;
pub mod presence;
pub mod protection;
mod published_port;
pub mod reason;
pub mod reconcile;
mod refusal;
mod repair;
pub mod report;
pub mod report_text;
pub mod rollout;
mod rollout_state;
pub mod schedule;
pub mod scrape;
pub mod secrets;
mod select;
mod service_address;
pub mod share;
pub mod shared;
pub mod shared_list;
pub mod snapshot;
pub mod unused_resources;
mod up_options;
mod versions;
pub mod volumes;

pub use controller::StackController;
pub use desired::Stack;
pub use intent::Intent;
pub use observed::{Container, Health, Image, Network, Observed, State, Volume};
pub use plan::{Operation, Plan, Step};
pub use refusal::Conflict;
pub use share::LocalTasks;
pub use snapshot::ClusterSnapshot;
pub use wharfie_compose::Invalid;
