//! Which nodes may have the copies of a data set.

use std::sync::Arc;

use wharfie_core::cluster::presence::Partition;
use wharfie_core::cluster::snapshot::{NodeSnapshot, StackEntry};
use wharfie_core::stack::reconcile::UpOptions;
use wharfie_core::stack::schedule;
use wharfie_core::{ClusterSnapshot, Observed, Stack, data};

use crate::jobs::project;

/// The nodes of three for the volume `data` of the service `db`, beside a service that must not run on `h3`.
fn eligible(db: &str, other: &str) -> Vec<String> {
    let disk = if db.contains("disk") {
        "disk: {driver_opts: {type: ext4, device: /dev/vdb}}"
    } else {
        ""
    };
    let project = project(&format!(
        "
services:
  db: {{image: x, x-wharfie: {{standby: 1}}, deploy: {{placement: {{constraints: [node.hostname != h1]}}}}, {db}}}
  other: {{image: x, deploy: {{placement: {{constraints: [node.hostname != h3]}}}}, {other}}}
volumes: {{data: , {disk}}}"
    ));
    let stack =
        Stack::after_up(None, &project, &UpOptions::default(), &Observed::default()).unwrap();
    let set = data::sets(&stack).remove(0);
    let names = ["h1", "h2", "h3"];
    let node = |name: &str| NodeSnapshot {
        id: name.into(),
        name: name.into(),
        me: name == "h1",
        reachable: true,
        is_back: false,
        is_suspected: false,
        is_drained: false,
        skew: 0,
        report: None,
    };
    let place = |name: &str| schedule::Node {
        id: name.into(),
        name: name.into(),
        ..schedule::Node::default()
    };
    let mut snapshot = ClusterSnapshot {
        nodes: names.map(node).into(),
        places: names.map(place).into(),
        stored: Default::default(),
        partition: Partition::Majority,
        coordinators: Vec::new(),
        expelled: false,
        wake: None,
        unsettled: false,
    };
    let entry = StackEntry {
        stack: Arc::new(stack),
        ..StackEntry::default()
    };
    snapshot.stored.stacks = Arc::new([("s".to_owned(), entry)].into());
    let nodes = data::eligible_nodes(&snapshot, &set);
    nodes.into_iter().map(String::from).collect()
}

#[test]
fn only_the_services_that_run_with_a_set_limit_its_nodes() {
    let own = "volumes: [data:/d]";
    assert_eq!(eligible(own, ""), ["h2", "h3"]);
    assert_eq!(eligible(own, own), ["h2"]);
    assert_eq!(eligible(own, "network_mode: 'service:db'"), ["h2"]);
    assert_eq!(
        eligible("volumes: [data:/d, disk:/e]", "volumes: [disk:/e]"),
        ["h2"]
    );
}
