//! Tests of all decisions, on plain data and on models. They are one binary, since each binary
//! would link everything once more.
#![allow(clippy::unwrap_used)] // a panic is how a test fails

mod adoption;
mod assignment;
mod caddy;
mod changes;
mod default_copies;
mod delivery;
mod desired;
mod director;
mod failover;
mod front_door;
mod git;
mod global_jobs;
mod growth;
mod heal;
mod health;
mod hooks;
mod jobs;
mod limits;
mod lost_nodes;
mod model;
mod network;
mod notifications;
mod pod;
mod previous;
mod public_dns;
mod receivers;
mod reconcile;
mod releases;
mod requirements;
mod revisions;
mod rollout;
mod rollout_model;
mod rollout_rules;
mod routes;
mod rules;
mod schedule;
mod share;
mod small_networks;
mod standbys;
mod traffic;
