//! Dependencies across hosts, tasks that fit nowhere, and volumes that belong together.

use anyhow::ensure;

use super::SharedCluster;
use crate::cluster::Node;
use crate::cluster_spread::tasks_by_node;
use crate::cluster_volumes::{check_both_run_on, volume};
use crate::stack::{text, wait_until};

const ACROSS: &str = r#"
services:
  db:
    image: busybox
    init: true
    command: sh -c 'sleep 3; touch /ready; sleep 1000'
    stop_grace_period: 0s
    network_mode: none
    healthcheck: {test: "test -e /ready", interval: 500ms, retries: 20}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  job:
    image: busybox
    init: true
    command: sh -c 'sleep 1; exit 0'
    network_mode: none
    restart: "no"
    deploy: {placement: {constraints: [node.hostname == h2]}}
  web:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    depends_on:
      db: {condition: service_healthy}
      job: {condition: service_completed_successfully}
    deploy: {placement: {constraints: [node.hostname == h3]}}
"#;

#[test]
fn dependency_conditions_hold_across_hosts() {
    let Some(cluster) = SharedCluster::new("across", ACROSS) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h2.ok("up -d");
    let at = |node: &Node, name: &str, field: &str| {
        let path = format!("/containers/across-{name}-1/json");
        let inspected = node.host.engine().api("GET", &path, None).unwrap();
        text(&inspected["State"][field])
    };
    let started = at(h3, "web", "StartedAt");
    let inspected = h1
        .host
        .engine()
        .api("GET", "/containers/across-db-1/json", None);
    let log = inspected.unwrap()["State"]["Health"]["Log"].clone();
    let good = log.as_array().into_iter().flatten();
    let good: Vec<String> = good
        .filter(|l| l["ExitCode"] == 0)
        .map(|l| text(&l["End"]))
        .collect();
    assert!(
        good.iter().any(|end| *end < started),
        "web at {started}, db was healthy at {good:?}"
    );
    assert!(at(h2, "job", "FinishedAt") < started);
    assert_eq!(at(h2, "job", "Status"), "exited");
    h1.ok("down");
    wait_until(|| tasks_by_node(&cluster, "across", &[]));
}

#[test]
fn a_task_that_fits_on_no_node_says_why() {
    let big = "
services:
  big:
    image: busybox
    command: sleep 1000
    network_mode: none
    deploy:
      resources: {reservations: {memory: 900G}}
  picky:
    image: busybox
    command: sleep 1000
    network_mode: none
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.labels.ssd == true]}}
";
    let Some(cluster) = SharedCluster::new("fits", big) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let plan = h1.ok("plan");
    plan.says(["task big/1 is not placed: waits: no node has 900 GiB of memory free"]);
    plan.says(["task picky/1 is not placed: waits: no node satisfies node.labels.ssd == true"]);
    h1.ok("up -d");
    h2.ok("status")
        .says(["stack fits", "no node has 900 GiB of memory free"]);
    // The task starts as soon as a node satisfies its constraint.
    h1.ok("node label h2 ssd=true");
    wait_until(|| {
        let places = tasks_by_node(&cluster, "fits", &["picky-1"])?;
        ensure!(places["picky-1"] == "h2", "{places:?}");
        Ok(())
    });
}

const TWO: &str = "
services:
  db:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    volumes: [one:/one, two:/two]
  never:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    volumes: [one:/one]
    deploy: {placement: {constraints: [node.hostname != h3]}}
volumes: {one: , two: }
";

#[test]
fn volumes_that_are_used_together_move_together() {
    let Some(cluster) = SharedCluster::new("couple", TWO) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_both_run_on(&cluster, "couple", h1));
    h2.fails(1, "volume move couple_one h2").says([
        "couple_two is used together with couple_one",
        "couple_one couple_two h2",
    ]);
    h2.fails(1, "volume move couple_one couple_two h3")
        .says(["never/1", "node.hostname != h3"]);
    check_both_run_on(&cluster, "couple", h1).unwrap();
    assert!(volume(h2, "couple_one").is_none());
    h2.ok("volume move couple_one couple_two h2");
    wait_until(|| check_both_run_on(&cluster, "couple", h2));
    for name in ["couple_one", "couple_two"] {
        assert!(
            volume(h1, name).is_none() && volume(h2, name).is_some(),
            "{name}"
        );
    }
}

#[test]
fn down_finds_a_service_that_only_another_node_runs() {
    let compose = "
x-idle: &idle {image: busybox, init: true, command: sleep 1000, network_mode: none}
services:
  near: {<<: *idle, deploy: {replicas: 2, placement: {constraints: [node.hostname == h1]}}}
  far: {<<: *idle, deploy: {placement: {constraints: [node.hostname == h2]}}}
";
    let Some(cluster) = SharedCluster::new("faraway", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.ok("--dry-run down far").says(["faraway-far-1"]);
    h1.ok("down far").never_says("no resource found");
}
