//! Jobs on three hosts: where they run, and their promises when nodes die, are cut off, or have wrong clocks.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::cluster::{Cluster, Node};
use crate::cluster_clocks::{set_clock, start_with_clock};
use crate::jobs::{wait_for_output, wait_for_run};
use crate::stack::wait_until;

/// All hosts of a lab see the same directories, so `$OUT` collects the starts on all of them.
const PROMISES: &str = r#"
x-wharfie:
  volumes: fresh
  notify: {command: [sh, -c, 'echo $$WHARFIE_EVENT $$WHARFIE_SUBJECT >>$OUT/events']}
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, network_mode: none, volumes: ["$OUT:/out"]}
x-long: &long
  <<: *base
  command: sh -c 'echo >>/out/$${WHARFIE_JOB#*/}; until [ -e /out/go ]; do sleep 0.2; done'
  deploy: {placement: {constraints: [node.labels.long == yes]}}
services:
  tick: {<<: *base, command: sh -c 'echo $$WHARFIE_RUN >>/out/tick', x-wharfie: {schedule: {cron: "@every 3s", overlap: allow}}}
  most: {<<: *long, x-wharfie: {schedule: {guarantee: at-most-once}}}
  across:
    <<: *base
    command: sh -c 'echo >>/out/across; until [ -e /out/upgraded ]; do sleep 0.2; done; echo finished'
    deploy: {placement: {constraints: [node.labels.upgraded == yes]}}
    x-wharfie: {schedule: {guarantee: at-least-once}}
  least: {<<: *long, x-wharfie: {schedule: {guarantee: at-least-once}}}
"#;

fn lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path)
        .unwrap_or_default()
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Waits for the start of an instant that is still to come. None may have been started twice, or early.
#[track_caller]
fn goes_on(out: &Path) {
    let since = jiff::Timestamp::now();
    wait_until(|| {
        let started: Vec<jiff::Timestamp> = lines(&out.join("tick"))
            .iter()
            .map(|line| line.parse().unwrap())
            .collect();
        let distinct: BTreeSet<_> = started.iter().collect();
        assert_eq!(distinct.len(), started.len(), "{started:?}");
        let last = **distinct.last().context("no run")?;
        assert!(last <= jiff::Timestamp::now(), "{last} was started early");
        ensure!(last > since, "no run since {since}: {started:?}");
        Ok(())
    });
}

#[track_caller]
fn wait_for_event(out: &Path, event: &str) {
    wait_until(|| {
        let events = lines(&out.join("events"));
        ensure!(
            events.iter().any(|e| e == event),
            "{event} is not in {events:?}"
        );
        Ok(())
    });
}

#[track_caller]
fn wait_to_coordinate(node: &Node) {
    wait_for_output(
        node,
        "job ls --format json",
        &format!("\"coordinator\":\"{}\"", node.name()),
    );
}

#[test]
#[ignore = "make test-long: the simulation of jobs covers it"]
fn long_no_fault_starts_an_instant_twice() {
    let Some(cluster) = Cluster::new(3, "promise", PROMISES) else {
        return;
    };
    let h1 = cluster.node(1);
    let out = &h1.shared_dir("out");
    fs::write(out.join("clock"), "+0").unwrap();
    h1.write(".env", &format!("OUT={}", out.display()));
    h1.ok("up -d");
    let name = wait_until(|| {
        h1.agent_get("/v1/jobs")?[0]["coordinator"]
            .as_str()
            .map(str::to_owned)
            .context("no jobs")
    });
    let deciding = cluster.nodes().iter().find(|n| n.name() == name).unwrap();
    let other = cluster.nodes().iter().find(|n| n.name() != name).unwrap();

    // The deciding node dies at an instant, with two runs on it.
    deciding.ok(["node", "label", &name, "long=yes"]);
    for job in ["most", "least"] {
        h1.ok(["job", "run", "-d", job]);
        wait_until(|| Ok(fs::metadata(out.join(job))?));
    }
    other.ok(["node", "label", other.name(), "long=yes"]);
    goes_on(out);
    let period = |time: jiff::Timestamp| time.as_second() / 3;
    let current = period(jiff::Timestamp::now());
    wait_until(|| {
        ensure!(
            period(jiff::Timestamp::now()) > current,
            "the instant has not come"
        );
        Ok(())
    });
    deciding.kill_agent();
    deciding.host.power_off().unwrap();
    fs::write(out.join("go"), "").unwrap();
    wait_for_run(other, "least", "succeeded");
    wait_for_output(other, "status", "job promise/most");
    wait_for_event(out, "job-missed promise/most");
    wait_for_event(out, &format!("node-down {name}"));
    goes_on(out);

    deciding.host.power_on().unwrap();
    start_with_clock(deciding, "+0");
    cluster.wait_until_all_up();
    wait_for_event(out, &format!("node-recovered {name}"));
    for jump in ["+1h", "-1h"] {
        wait_to_coordinate(deciding);
        goes_on(out);
        set_clock(deciding, jump);
        wait_for_output(other, "status", "its clock is");
        goes_on(out);
        set_clock(deciding, "+0");
    }

    // The agent is upgraded while a job runs on its node. Then the node is cut off.
    deciding.ok(["node", "label", &name, "upgraded=yes"]);
    wait_to_coordinate(deciding);
    deciding.ok("job run -d promise/across");
    wait_until(|| Ok(fs::metadata(out.join("across"))?));
    deciding.upgrade_agent();
    cluster.wait_until_all_up();
    goes_on(out);
    fs::write(out.join("upgraded"), "").unwrap();
    wait_for_run(other, "across", "succeeded");
    other.ok("job logs promise/across").says(["finished"]);
    deciding.host.machine().cut().unwrap();
    other.wait_to_see(deciding, "down");
    goes_on(out);
    cluster.lab().heal().unwrap();
    cluster.wait_until_all_up();
    goes_on(out);
    assert_eq!(
        ["most", "least", "across"].map(|job| lines(&out.join(job)).len()),
        [1, 2, 1]
    );
}

const ON_EACH_NODE: &str = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, network_mode: none}
services:
  all: {<<: *base, command: echo ran, deploy: {mode: global-job}}
  idle: {<<: *base, command: sleep 1000, deploy: {mode: global}}
";

#[test]
fn a_global_run_and_ls_show_that_a_node_is_down() {
    let Some(cluster) = Cluster::new(3, "each", ON_EACH_NODE) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d all");
    h1.ok("-p halted up -d idle");
    h1.ok("-p halted stop");
    assert_eq!(wait_for_run(h1, "all", "succeeded")["why"], "");
    h1.ok("ls").never_says("out of reach");
    h3.stop_agent();
    h1.wait_to_see(h3, "down");
    h2.wait_to_see(h3, "down");
    h1.fails(1, "ls").says(["halted", "out of reach"]);
    let note = "it did not run everywhere: node h3";
    h1.fails(1, "job run all").says(["h1 |", "h2 |", note]);
    wait_for_output(h2, "job history each/all", note);
}

#[test]
fn a_drained_node_has_no_vote_while_it_is_stopped() {
    let compose = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, network_mode: none}
services:
  single: {<<: *base, command: sleep 1000, x-wharfie: {singleton: true}}
  task: {<<: *base, command: echo done, x-wharfie: {schedule: '@every 3s'}}
";
    let Some(cluster) = Cluster::new(2, "left", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.ok("node drain h2");
    h2.stop_agent();
    h1.wait_to_see(h2, "down");
    // The label outlasts the memory of the agent.
    h1.stop_agent();
    h1.start_agent();
    h1.wait_to_see(h2, "down");
    h1.ok("up -d");
    wait_for_run(h1, "task", "succeeded");
    h1.ok("exec -T single true");

    h2.start_agent();
    wait_until(|| {
        let nodes = h1.agent_get("/v1/nodes")?.to_string();
        ensure!(!nodes.contains("wharfie.left"), "{nodes}");
        Ok(())
    });
}
