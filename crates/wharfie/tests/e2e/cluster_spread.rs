//! Stacks across several hosts: where tasks run, and what happens to them when hosts fail.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use wharfie_lab::throughout;

use crate::cluster::Cluster;
use crate::stack::{text, wait_until};

/// The running containers of a stack with their nodes, according to all Engines.
pub(crate) fn running_tasks(cluster: &Cluster, stack: &str) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for node in cluster.nodes() {
        let Ok(containers) = node.host.engine().api("GET", "/containers/json", None) else {
            continue;
        };
        let prefix = format!("/{stack}-");
        for c in containers.as_array().into_iter().flatten() {
            let name = text(&c["Names"][0]);
            if let Some(short) = name.strip_prefix(&prefix) {
                all.push((short.to_owned(), node.name().to_owned()));
            }
        }
    }
    all.sort();
    all
}

/// Checks that each of these tasks runs exactly once. Returns their nodes.
pub(crate) fn tasks_by_node(
    cluster: &Cluster,
    stack: &str,
    tasks: &[&str],
) -> Result<BTreeMap<String, String>> {
    let all = running_tasks(cluster, stack);
    let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
    ensure!(names == tasks, "{all:?}, not {tasks:?}");
    Ok(all.into_iter().collect())
}

/// The number of tasks of a service on each node.
fn tasks_per_node(places: &BTreeMap<String, String>, service: &str) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for (_, node) in places.iter().filter(|(task, _)| task.starts_with(service)) {
        *counts.entry(node.clone()).or_default() += 1;
    }
    counts
}

const PAIR: &str = "
services:
  web: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, depends_on: [db]}
  db: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}
";

#[test]
fn a_cluster_of_two_hosts_survives_the_loss_of_one() {
    let Some(cluster) = Cluster::new(2, "pair", PAIR) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.ok("up -d");
    let both = ["db-1", "web-1"];
    // The services of an ordinary compose file stay together, on the node where it was brought up.
    let places = tasks_by_node(&cluster, "pair", &both).unwrap();
    assert!(places.values().all(|n| n == "h2"), "{places:?}");

    h2.host.power_off().unwrap();
    wait_until(|| {
        let places = tasks_by_node(&cluster, "pair", &both)?;
        ensure!(places.values().all(|n| n == "h1"), "{places:?}");
        Ok(())
    });
    h1.ok("status").says(["1 up of 2 nodes", "! node h2"]);
    h1.ok("exec -T web true");
    // The remaining node has all it needs to change the stack.
    h1.ok("up -d --scale web=2");
    h2.host.power_on().unwrap();
    h2.start_agent();
    cluster.wait_until_all_up();
    // Containers that start again with the host are removed, because the other node has taken over.
    let three = ["db-1", "web-1", "web-2"];
    wait_until(|| {
        let places = tasks_by_node(&cluster, "pair", &three)?;
        ensure!(places.values().all(|n| n == "h1"), "{places:?}");
        Ok(())
    });
    h2.ok("ps").says(["web-2", "h1"]);
    h2.ok("down");
    wait_until(|| tasks_by_node(&cluster, "pair", &[]));
}

const SPREAD: &str = "
services:
  app:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    deploy: {replicas: 6}
  mon:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    deploy: {mode: global}
  data:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    volumes: [kept:/data]
    deploy: {placement: {constraints: [node.hostname == h3]}}
volumes:
  kept:
";

const APPS: [&str; 6] = ["app-1", "app-2", "app-3", "app-4", "app-5", "app-6"];

#[test]
fn tasks_are_spread_and_move_only_when_they_must() {
    let Some(cluster) = Cluster::new(3, "spread", SPREAD) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let whole = [&APPS[..], &["data-1", "mon-1", "mon-2", "mon-3"]].concat();
    let first = wait_until(|| tasks_by_node(&cluster, "spread", &whole));
    assert!(
        tasks_per_node(&first, "app").values().all(|n| *n == 2),
        "{first:?}"
    );
    assert_eq!(tasks_per_node(&first, "mon").len(), 3, "{first:?}");
    assert_eq!(first["data-1"], "h3");
    let plan = h2.ok("plan");
    plan.says(["task app/1 on", "it stays"]);

    // The task with local data waits for its host. The host's other tasks start elsewhere, and nothing else
    // moves.
    h3.host.machine().cut().unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "spread");
        let mut apps: Vec<&str> = all
            .iter()
            .filter(|(task, node)| node != "h3" && task.starts_with("app"))
            .map(|(task, _)| task.as_str())
            .collect();
        apps.sort_unstable();
        ensure!(apps == APPS, "{all:?}");
        for (task, node) in first.iter().filter(|(_, node)| *node != "h3") {
            ensure!(
                all.contains(&(task.clone(), node.clone())),
                "{task} left {node}"
            );
        }
        ensure!(
            !all.iter().any(|(t, n)| t == "data-1" && n != "h3"),
            "{all:?}"
        );
        Ok(())
    });
    h2.ok("status")
        .says(["data waits for node h3, which has its volume spread_kept"]);
    h3.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    let after = wait_until(|| tasks_by_node(&cluster, "spread", &whole));
    assert_eq!(after["data-1"], "h3");
    assert_eq!(tasks_per_node(&after, "mon").len(), 3, "{after:?}");

    // A drained node keeps only the task with local data.
    h1.ok("node drain h2");
    let drained = wait_until(|| {
        let tasks = [&APPS[..], &["data-1", "mon-1", "mon-2", "mon-3"]].concat();
        let tasks: Vec<&str> = tasks
            .into_iter()
            .filter(|t| !t.starts_with("mon") || after[*t] != "h2")
            .collect();
        let places = tasks_by_node(&cluster, "spread", &tasks)?;
        ensure!(!places.values().any(|n| n == "h2"), "{places:?}");
        Ok(places)
    });
    h3.ok("node ls").says(["up, drained"]);
    h1.ok("node undrain h2");
    wait_until(|| {
        let places = tasks_by_node(&cluster, "spread", &whole)?;
        ensure!(tasks_per_node(&places, "mon").len() == 3, "{places:?}");
        Ok(())
    });
    // Tasks never move back by themselves.
    let now = tasks_by_node(&cluster, "spread", &whole).unwrap();
    assert!(APPS.iter().all(|t| now[*t] == drained[*t]), "{now:?}");
    let dry_run = h2.ok("--dry-run rebalance");
    assert_eq!(dry_run.lines().len(), 2, "{dry_run}");
    h2.ok("rebalance spread");
    let running = h2.ok("ps app").stdout;
    for node in [" h1 ", " h2 ", " h3 "] {
        assert_eq!(running.matches(node).count(), 2, "{running}");
    }
    h2.fails(2, "undo abc").says(["there is no stack abc"]);
    wait_until(|| {
        let places = tasks_by_node(&cluster, "spread", &whole)?;
        let counts = tasks_per_node(&places, "app");
        ensure!(
            counts.len() == 3 && counts.values().all(|n| *n == 2),
            "{places:?}"
        );
        Ok(())
    });
    h2.ok("--dry-run rebalance").says(["evenly distributed"]);
}

#[test]
fn restarts_of_agents_move_no_task() {
    let Some(cluster) = Cluster::new(3, "steady", SPREAD) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let whole = [&APPS[..], &["data-1", "mon-1", "mon-2", "mon-3"]].concat();
    let first = wait_until(|| tasks_by_node(&cluster, "steady", &whole));
    // The agents are restarted one after the other, as in an upgrade.
    for (node, other) in [(h1, h2), (h2, h3), (h3, h1)] {
        node.stop_agent();
        other.wait_to_see(node, "down");
        throughout(Duration::from_secs(4), || {
            let places = tasks_by_node(&cluster, "steady", &whole)?;
            ensure!(places == first, "{places:?}, not {first:?}");
            Ok(())
        })
        .unwrap();
        node.start_agent();
        cluster.wait_until_all_up();
    }
    // An agent is killed, and started again at once.
    h2.kill_agent();
    h2.start_agent();
    cluster.wait_until_all_up();
    throughout(Duration::from_secs(4), || {
        let places = tasks_by_node(&cluster, "steady", &whole)?;
        ensure!(places == first, "{places:?}, not {first:?}");
        Ok(())
    })
    .unwrap();
}

const POLICIES: &str = "
services:
  one:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    x-wharfie: {singleton: true}
    deploy: {replicas: 1}
  stops:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    x-wharfie: {when-isolated: stop}
    deploy: {replicas: 3}
  keeps:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    deploy: {replicas: 3}
";

#[test]
fn each_partition_follows_the_policy_of_its_services() {
    let Some(cluster) = Cluster::new(3, "policy", POLICIES) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let whole = [
        "keeps-1", "keeps-2", "keeps-3", "one-1", "stops-1", "stops-2", "stops-3",
    ];
    let first = wait_until(|| tasks_by_node(&cluster, "policy", &whole));
    let alone = cluster
        .nodes()
        .iter()
        .find(|n| n.name() == first["one-1"])
        .unwrap();
    alone.host.machine().cut().unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "policy");
        let side = |of_alone: bool| {
            let own = all.iter().filter(|(_, n)| (n == alone.name()) == of_alone);
            own.map(|(task, _)| task.as_str()).collect::<Vec<_>>()
        };
        // The majority runs everything, and the minority what may run twice.
        ensure!(side(false) == whole, "{all:?}");
        ensure!(side(true) == ["keeps-1", "keeps-2", "keeps-3"], "{all:?}");
        Ok(())
    });
    wait_until(|| {
        let status = alone.run("status");
        let stopped = "one and stops may run only among a majority";
        ensure!(status.to_string().contains(stopped), "{status}");
        Ok(())
    });
    alone.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| tasks_by_node(&cluster, "policy", &whole));
}
