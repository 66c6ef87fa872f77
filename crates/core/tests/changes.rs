//! Descriptions of the changes between two versions of a stack, for `plan`, `up` and `history`.

use proptest::prelude::*;
use wharfie_core::desired::{changes, setting_changes};
use wharfie_core::reconcile::UpOptions;
use wharfie_core::{Observed, Stack};

/// A stack with these settings at its top, and in its service `a`.
fn stack(top: &str, service: &str) -> Stack {
    let file =
        format!("x-wharfie: {{{top}}}\nservices: {{a: {{image: x, x-wharfie: {{{service}}}}}}}");
    let (project, options) = (crate::jobs::project(&file), UpOptions::default());
    Stack::after_up(None, &project, &options, &Observed::default()).unwrap()
}

#[test]
fn a_route_that_is_opened_to_everyone_is_named() {
    let closed = stack("", "ingress: {host: a.lan, port: 80, allow: [10.1.0.0/16]}");
    let open = stack("heal: never", "ingress: {host: a.lan, port: 80}");
    let expected = [
        "x-wharfie.heal of the stack added",
        "route of a changed (allow removed)",
    ];
    assert_eq!(setting_changes(Some(&closed), Some(&open)), expected);
    assert_eq!(changes(Some(&closed), Some(&open)), expected);
    assert_eq!(changes(None, Some(&open)), ["a added"]);
}

fn settings() -> impl Strategy<Value = (String, String)> {
    let one_of = |all: &'static [&'static str]| prop::sample::select(all);
    let common = || {
        let heal = one_of(&["", "heal: never,", "heal: always,"]);
        let firewall = one_of(&["", "firewall: {log: true},", "firewall: {dns: false},"]);
        (heal, firewall).prop_map(|(heal, firewall)| format!("{heal}{firewall}"))
    };
    let route = one_of(&[
        "",
        "ingress: {host: a.lan, port: 80}",
        "ingress: {host: b.lan, port: 80}",
        "ingress: [{host: a.lan, port: 80}, {host: b.lan, port: 80}]",
        "schedule: '@daily'",
        "schedule: '@hourly'",
    ]);
    (common(), common(), route).prop_map(|(top, own, route)| (top, own + route))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: prop::test_runner::RngSeed::Fixed(40),
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_change_of_settings_is_named(first in settings(), second in settings()) {
        let (old, new) = (stack(&first.0, &first.1), stack(&second.0, &second.1));
        prop_assert_eq!(setting_changes(Some(&old), Some(&new)).is_empty(), first == second);
        prop_assert!(setting_changes(Some(&old), Some(&old)).is_empty());
    }
}
