//! Pods: sidecars on one host and on several.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::cluster::{Cluster, Node};
use crate::cluster_spread::running_tasks;
use crate::stack::{Stack, wait_until};

/// `side` reaches `web` over the loopback interface. `web` publishes the port on which `side` listens.
const PODS: &str = "
services:
  web:
    image: busybox
    init: true
    stop_grace_period: 0s
    command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -p 80 -h /w']
    ports: ['18090:90']
    deploy: {replicas: 3, update_config: {parallelism: 1}}
  side:
    image: busybox
    init: true
    stop_grace_period: 0s
    environment: {SAYS: old}
    command: [sh, -c, 'mkdir /w; echo $$SAYS >/w/index.html; exec httpd -f -p 90 -h /w']
    x-wharfie: {pod: web}
";

/// Checks that each `side` reaches the `web` with its own number at the loopback address.
fn check_pod_loopback(node: &Node, numbers: impl Iterator<Item = u32>) -> Result<()> {
    for number in numbers {
        let ask = format!("exec -T --index {number} side wget -qO- http://127.0.0.1/");
        let found = node.run(ask.as_str()).stdout;
        let own = format!("exec -T --index {number} web hostname");
        let own = node.run(own.as_str()).stdout;
        ensure!(
            !own.is_empty() && found == own,
            "side/{number}: {found:?}, {own:?}"
        );
    }
    Ok(())
}

/// Checks that each pod is complete and on a single node. Returns the number of pods on each node.
fn pods_per_node(cluster: &Cluster, name: &str, count: usize) -> Result<BTreeMap<String, usize>> {
    let all: BTreeMap<String, String> = running_tasks(cluster, name).into_iter().collect();
    ensure!(all.len() == 2 * count, "{all:?}");
    let mut counts = BTreeMap::new();
    for number in 1..=count {
        let on = all.get(&format!("web-{number}")).context("no web")?;
        let side = all.get(&format!("side-{number}"));
        ensure!(side == Some(on), "{all:?}");
        *counts.entry(on.clone()).or_default() += 1;
    }
    Ok(counts)
}

#[test]
fn pods_are_spread_and_move_as_a_whole() {
    let Some(cluster) = Cluster::new(3, "pods", PODS) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let spread = pods_per_node(&cluster, "pods", 3).unwrap();
    assert!(spread.values().all(|n| *n == 1), "{spread:?}");
    wait_until(|| check_pod_loopback(h2, 1..=3));
    h3.ok("ps").says(["POD", "web/1", "web/3"]);
    h3.ok("status").says([
        "All is well",
        "stack pods: web with side: 3 pods on h1, h2, h3",
    ]);

    // A change of the sidecar rolls out whole pods. The published port leads to the sidecar.
    h1.write("compose.yaml", &PODS.replace("SAYS: old", "SAYS: new"));
    h1.ok("up -d");
    for _ in 0..6 {
        let (_, page) = (h2.host.machine())
            .http_get("http://127.0.0.1:18090/")
            .unwrap();
        assert_eq!(page.trim(), "new");
    }
    check_pod_loopback(h2, 1..=3).unwrap();

    // A host fails: its whole pod moves to another one.
    h3.host.power_off().unwrap();
    wait_until(|| {
        let places = pods_per_node(&cluster, "pods", 3)?;
        ensure!(!places.contains_key("h3"), "{places:?}");
        check_pod_loopback(h1, 1..=3)
    });
}

#[test]
fn pods_on_a_single_host_are_healed_as_a_whole() {
    let Some(stack) = Stack::new("podone", &PODS.replace("    ports: ['18090:90']\n", "")) else {
        return;
    };
    let ids = |service: &str| -> Vec<String> {
        let all = (1..=3).map(|n| stack.inspect(&format!("{service}-{n}"))["Id"].to_string());
        all.collect()
    };
    stack.ok("up -d");
    let (webs, sides) = (ids("web"), ids("side"));
    // One container is removed behind the agent's back: its pod is recreated, the others stay.
    let engine = stack.host.engine();
    engine
        .api("DELETE", "/containers/podone-web-2?force=true", None)
        .unwrap();
    wait_until(|| {
        let list = engine.api("GET", "/containers/json", None)?;
        let up = list.as_array().map_or(0, Vec::len);
        ensure!(up == 6, "{up} containers run");
        let listed = |name: &str| {
            let mut all = list.as_array().into_iter().flatten();
            let found = all.find(|container| container["Names"][0] == name);
            found.ok_or_else(|| anyhow::anyhow!("{name} does not run"))
        };
        let mode = listed("/podone-side-2")?["HostConfig"]["NetworkMode"].to_string();
        let web = listed("/podone-web-2")?["Id"].to_string();
        ensure!(mode.contains(web.trim_matches('"')), "{mode}, {web}");
        Ok(())
    });
    let (now, beside) = (ids("web"), ids("side"));
    for n in [0, 2] {
        assert_eq!((&now[n], &beside[n]), (&webs[n], &sides[n]));
    }
    stack
        .fails(1, "up -d --scale side=2")
        .says(["it is a sidecar of web: scale web"]);
    stack.ok("up -d --scale web=1");
    let left = engine.api("GET", "/containers/json", None).unwrap();
    assert_eq!(left.as_array().map(Vec::len), Some(2), "{left}");
}
