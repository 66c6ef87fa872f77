//! End-to-end tests of `wharfie` against real Engines in labs. They need root and fail without it.
//! `WHARFIE_SKIP_LAB=1` skips them.
#![allow(clippy::unwrap_used)] // in tests, a panic is a failure

mod access;
mod agent_survival;
mod applications;
mod attached;
mod attributes;
mod boot_dom0;
mod boot_files;
mod boot_image;
mod boot_init;
mod boot_order;
mod buildkit;
mod cluster;
mod cluster_certificates;
mod cluster_chaos;
mod cluster_commands;
mod cluster_dns;
mod cluster_encryption;
mod cluster_faults;
mod cluster_growth;
mod cluster_images;
mod cluster_ingress;
mod cluster_jobs;
mod cluster_names;
mod cluster_networks;
mod cluster_plan;
mod cluster_pods;
mod cluster_ports;
mod cluster_rollout;
mod cluster_secrets;
mod cluster_security;
mod cluster_sleep;
mod cluster_spread;
mod cluster_volumes;
mod commands;
mod connections;
mod dependencies;
mod director;
mod director_faults;
mod director_v6;
mod docker_api;
mod docker_api_clients;
mod docker_api_roles;
mod docker_settings;
mod dockermod;
mod dockermod_readme;
mod doctor;
mod echo;
mod engines;
mod faults;
mod features;
mod flags;
mod grpc;
mod healing;
mod image;
mod jobs;
mod life_cycle;
mod listing;
mod more_commands;
mod network_commands;
mod network_faults;
mod node_proxy;
mod podman;
mod reference;
mod registry;
mod stack;
mod terminal;
mod traefik;
mod upgrade;
mod watchdog;

use std::time::Duration;

/// Timeout for conditions that normally hold within a moment. It leaves room for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
