//! Tests of `wharfie_hostnet` in network namespaces that stand for hosts and containers. They
//! need root. Without it each test says so and passes, unless `CI` is set; then it fails.
#![allow(clippy::unwrap_used)] // a failed unwrap fails the test

mod bypass;
mod clients;
mod dns_redirect;
mod encryption;
mod firewall;
mod host_firewall;
mod isolation;
mod lab;
mod lan;
mod link_monitor;
mod overlay;
mod published;
mod purge;
mod quarantine;
mod vip;
