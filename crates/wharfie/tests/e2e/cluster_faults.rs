//! What a cluster does while some of its nodes are away, and after they return.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use wharfie_lab::throughout;

use crate::boot_files::wait_for_status;
use crate::cluster::{Cluster, Node};
use crate::cluster_commands::known_stacks;
use crate::cluster_spread::running_tasks;
use crate::stack::{text, wait_until};

const PAIR: &str = "
services:
  web: {image: busybox, init: true, command: sleep 1000}
  db: {image: busybox, init: true, command: sleep 1000}
";

/// Names and states of a node's containers of the stack, according to its Engine.
fn container_states(node: &Node) -> Vec<(String, String)> {
    let all = node.containers();
    let prefix = format!("/{}-", node.stack_name());
    all.iter()
        .map(|c| {
            let name = text(&c["Names"][0]);
            let short = name.trim_start_matches(&prefix).to_owned();
            (short, text(&c["State"]))
        })
        .collect()
}

#[track_caller]
fn wait_for_states(node: &Node, expected: &[(&str, &str)]) {
    wait_until(|| {
        let now = container_states(node);
        let short = now.iter().map(|(n, s)| (n.as_str(), s.as_str()));
        ensure!(short.eq(expected.iter().copied()), "{now:?}");
        Ok(())
    });
}

/// Checks that all nodes know the same stacks at the same revisions.
fn check_agreement(cluster: &Cluster) -> Result<()> {
    let first = known_stacks(cluster.node(1))?;
    for node in cluster.nodes() {
        let here = known_stacks(node)?;
        ensure!(here == first, "{}: {here:?}, h1: {first:?}", node.name());
    }
    Ok(())
}

#[test]
fn stacks_survive_the_death_of_agents() {
    let Some(cluster) = Cluster::new(3, "dying", PAIR) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    h3.ok("-p side up -d db");

    h3.kill_agent();
    for node in [h1, h2] {
        node.wait_to_see(h3, "down");
        let listed = node.run("ps -A");
        listed.says(["dying-web-1", "node h3 is skipped: it has been down since"]);
        node.ok("status").says(["2 up of 3 nodes", "! node h3"]);
        node.fails(1, "status -q").says(["node h3"]);
        wait_until(|| {
            let listed = node.run("ls").stdout;
            ensure!(
                listed.contains("dying") && listed.contains("side"),
                "{listed}"
            );
            Ok(())
        });
    }
    h2.ok("exec -T web true");
    // The tasks of the lost node start elsewhere, because nobody can tell whether they still run there.
    wait_until(|| {
        let listed = h1.run("ps -A");
        ensure!(listed.stdout.contains("side-db-1"), "{listed}");
        Ok(())
    });
    h1.ok("-p side exec -T db true");
    // A node that returns applies the changes that it has missed.
    h2.ok("-p more up -d --on h2 web");
    h2.ok("stop -t 0 db");
    h3.start_agent();
    cluster.wait_until_all_up();
    wait_until(|| check_agreement(&cluster));
    wait_until(|| {
        let all = running_tasks(&cluster, "side");
        ensure!(all.len() == 1 && all[0].1 != "h3", "{all:?}");
        Ok(())
    });
    h3.ok("ps -A")
        .says(["dying-web-1", "side-db-1", "more-web-1"]);
    h3.ok("-p side exec -T db true");

    // After a restart of all nodes it is the same cluster, and nothing runs twice.
    let known = known_stacks(h1).unwrap();
    cluster.nodes().iter().for_each(Node::stop_agent);
    cluster.nodes().iter().for_each(Node::spawn_agent);
    cluster.wait_until_all_up();
    wait_until(|| {
        let now = known_stacks(h1)?;
        ensure!(now == known, "{now:?}, before {known:?}");
        check_agreement(&cluster)
    });
    wait_for_states(h1, &[("db-1", "exited"), ("web-1", "running")]);
    let all = h2.ok("ps -Aq");
    assert_eq!(all.lines().len(), 3, "{all}");
    h2.ok("start db");
    wait_for_states(h1, &[("db-1", "running"), ("web-1", "running")]);
}

#[test]
fn both_sides_of_a_partition_go_on() {
    let Some(cluster) = Cluster::new(3, "parted", PAIR) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d --replicated 3");
    h2.ok("-p other up -d --replicated 3 web");
    h2.ok("-p alike up -d --replicated 3 web");

    let parted = Instant::now();
    let lab = cluster.lab();
    lab.partition(&[&*h1.host], &[&*h2.host, &*h3.host])
        .unwrap();
    h1.wait_to_see(h2, "down");
    h1.wait_to_see(h3, "down");
    h2.wait_to_see(h1, "down");
    h3.wait_to_see(h1, "down");
    // The majority starts the tasks of the minority, but not the other way round. Both accept changes.
    wait_until(|| {
        let all = running_tasks(&cluster, "parted");
        ensure!(all.len() == 4, "{all:?}");
        Ok(())
    });
    wait_for_status(
        h1,
        &[
            "stack other: web waits for node h2",
            "`wharfie node confirm-down h2 h3`",
        ],
    );
    h1.ok("-p alike stop -t 0");
    h3.ok("-p alike stop -t 0");
    h1.ok("stop -t 0 web");
    wait_for_states(h1, &[("db-1", "running"), ("web-1", "exited")]);
    h2.ok("env set --service web SIDE=majority");
    h2.ok("up -d --scale db=2 db");
    h3.ok("-p other stop -t 0 web");
    h2.ok("stop -t 0 db");
    wait_for_states(h1, &[("db-1", "running"), ("web-1", "exited")]);
    // Each partition may also create new stacks.
    h1.ok("-p left up -d db");
    h3.ok("-p right up -d db");
    let rest = Duration::from_secs(10).saturating_sub(parted.elapsed());
    throughout(rest, || {
        let states = h1.states()?;
        let down = states.iter().filter(|(_, s)| s == "down").count();
        ensure!(down == 2, "{states:?}");
        Ok(())
    })
    .unwrap();

    assert_eq!(running_tasks(&cluster, "other"), []);
    lab.heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| {
        check_agreement(&cluster)?;
        let all = known_stacks(h1)?;
        let names: Vec<&str> = all.iter().map(|(name, ..)| name.as_str()).collect();
        let expected = ["alike", "left", "other", "parted", "right"];
        ensure!(names == expected, "{names:?}");
        Ok(())
    });
    // The later edit wins. The earlier one stays in the history, and its author is notified. Tasks that ran
    // twice run once.
    let runs = |stack: &str, expected: &[&str]| {
        wait_until(|| {
            let all = running_tasks(&cluster, stack);
            let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
            ensure!(names == expected, "{all:?}");
            Ok(())
        });
    };
    runs("parted", &["web-1"]);
    runs("other", &[]);
    runs("left", &["db-1"]);
    runs("right", &["db-1"]);
    wait_until(|| {
        for node in [h1, h3] {
            let status = node.ok("status").stdout;
            ensure!(status.contains("made on h1 was overwritten"), "{status}");
        }
        Ok(())
    });
    h3.ok("start db");
    runs("parted", &["db-1", "db-2", "web-1"]);
    wait_until(|| {
        let log = h1.log();
        ensure!(
            log.contains("an edit of stack parted") && log.contains("made here was overwritten"),
            "{log}"
        );
        Ok(())
    });
    let lost = |node: &Node| {
        wait_until(|| {
            let history = node.ok("history parted");
            let lost = history
                .lines()
                .into_iter()
                .filter(|l| l.contains("lost to"));
            let lost: Vec<&str> = lost.collect();
            ensure!(
                lost.len() == 1 && lost[0].contains("stop"),
                "{}: {history}",
                node.name()
            );
            Ok(lost[0]
                .split_whitespace()
                .next()
                .unwrap_or_default()
                .to_owned())
        })
    };
    let ids: Vec<String> = cluster.nodes().iter().map(lost).collect();
    assert!(
        ids.iter().all(|id| *id == ids[0]) && ids[0].contains('~'),
        "{ids:?}"
    );
    h3.ok(["undo", "parted", "--to", &ids[0]]);
    runs("parted", &["db-1"]);

    // Both sides have made the same change, so nothing is lost.
    let history = h1.ok("history alike").stdout;
    assert!(history.contains("lost to"), "{history}");
    let status = h1.ok("status").stdout;
    assert!(!status.contains("an edit of stack alike"), "{status}");
}

/// `addr=` makes a volume count as shared. The directory stands in for a file server.
const SHARED: &str = "
services:
  db: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, restart: always, volumes: ['data:/data']}
  mailer: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}
volumes:
  data: {driver_opts: {type: none, o: 'bind,addr=192.0.2.1', device: /mnt}}
x-wharfie: {move-after: 0s}
";

/// The nodes that run the first task of a service.
fn nodes_with(cluster: &Cluster, service: &str) -> Vec<String> {
    let all = running_tasks(cluster, cluster.node(1).stack_name()).into_iter();
    let own = all.filter(|(task, _)| *task == format!("{service}-1"));
    own.map(|(_, node)| node).collect()
}

#[track_caller]
fn wait_for_nodes(cluster: &Cluster, service: &str, expected: &[&str]) {
    wait_until(|| {
        let nodes = nodes_with(cluster, service);
        ensure!(nodes == expected, "{service} runs on {nodes:?}");
        Ok(())
    });
}

#[test]
fn a_shared_volume_has_one_writer() {
    let Some(cluster) = Cluster::new(2, "writer", SHARED) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --replicated 2");
    wait_for_nodes(&cluster, "db", &["h1"]);
    h2.fails(1, "node confirm-down h1").says(["h1 is not down"]);

    // The containers outlive their agent.
    h1.kill_agent();
    wait_for_nodes(&cluster, "mailer", &["h1", "h2"]);
    let fix = "`wharfie node confirm-down h1`";
    wait_for_status(
        h2,
        &["db waits for node h1", "shared volume writer_data", fix],
    );
    h2.fails(1, "node rm --yes h1").says([fix]);
    assert_eq!(nodes_with(&cluster, "db"), ["h1"]);

    h1.host.power_off().unwrap();
    h2.ok("node confirm-down h1");
    wait_for_nodes(&cluster, "db", &["h2"]);

    // Neither the Engine nor the agent starts the old container.
    h1.host.power_on().unwrap();
    assert_eq!(nodes_with(&cluster, "db"), ["h2"]);
    h1.start_agent();
    wait_until(|| {
        assert_eq!(nodes_with(&cluster, "db"), ["h2"]);
        ensure!(h1.containers().is_empty());
        ensure!(!h2.ok("node ls").stdout.contains("confirmed-down"));
        Ok(())
    });

    // The tasks of a node have left it when it is removed.
    h1.ok("node rm --yes h2")
        .says(["Draining h2", "Removed h2"]);
    assert_eq!(container_states(h2), []);
    wait_for_nodes(&cluster, "db", &["h1"]);
    wait_for_nodes(&cluster, "mailer", &["h1"]);
}

#[test]
#[ignore = "make test-long: waits until a minority would have acted"]
fn long_the_last_node_of_three_runs_everything_on_a_command() {
    let Some(cluster) = Cluster::new(3, "third", SHARED) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d --replicated 3");
    wait_for_nodes(&cluster, "db", &["h1"]);
    h3.host.cut().unwrap();
    let fix = "`wharfie node confirm-down h1 h2`";
    wait_for_status(h3, &["mailer waits for node h1", fix]);
    throughout(Duration::from_secs(15), || {
        ensure!(h3.containers().is_empty());
        Ok(())
    })
    .unwrap();
    h1.host.power_off().unwrap();
    h2.host.power_off().unwrap();
    h3.ok("node confirm-down h1 h2");
    wait_for_nodes(&cluster, "db", &["h3"]);
    wait_for_nodes(&cluster, "mailer", &["h3"]);
}

#[test]
#[ignore = "make test-long: waits for an Engine that hangs"]
fn long_a_hung_engine_is_named_and_loses_its_tasks() {
    let Some(cluster) = Cluster::new(2, "hung", SHARED) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --replicated 2");
    wait_for_nodes(&cluster, "db", &["h1"]);
    let engine = h1.host.engine();
    engine.freeze().unwrap();
    // This request waits for the Engine until that counts as hung.
    let mut restart = h1.start("restart mailer");
    for node in [h1, h2] {
        wait_for_status(
            node,
            &["node h1: the Docker Engine", "systemctl restart docker"],
        );
    }
    wait_until(|| {
        ensure!(!restart.is_running());
        Ok(())
    });
    wait_for_states(h2, &[("mailer-1", "running")]);
    wait_for_status(h2, &["db waits for node h1", "restart the Engine"]);
    engine.thaw().unwrap();
    wait_for_status(h2, &["All is well"]);
    wait_for_nodes(&cluster, "mailer", &["h2"]);
    wait_for_nodes(&cluster, "db", &["h1"]);
}

#[test]
fn up_succeeds_if_a_node_was_only_slow_at_its_start() {
    let Some(cluster) = Cluster::new(2, "slow", PAIR) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.host.engine().freeze().unwrap();
    let mut up = h1.start("up -d --wait --scale web=2");
    up.says("node h2 is skipped");
    h2.host.engine().thaw().unwrap();
    up.wait_for_exit().has_code(0);
    assert_eq!(running_tasks(&cluster, "slow").len(), 3);
}

#[test]
fn the_cost_of_a_loss_is_known_beforehand() {
    let compose = "
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none}
services:
  web: {<<: *base, deploy: {replicas: 2}}
  each: {<<: *base, deploy: {mode: global}}
  app: {<<: *base, deploy: {replicas: 3}, volumes: [uploads:/uploads]}
  db: {<<: *base, volumes: [uploads:/uploads, data:/data]}
volumes: {uploads: {}, data: {}}
";
    let Some(cluster) = Cluster::new(2, "cost", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    let mut nodes = [1, 2].map(|n| cluster.node(n));
    nodes.sort_by_key(|node| node.names().len());
    let [other, holder] = nodes;
    let before = nodes.map(|node| node.names());

    let moves = |node: &Node| format!("1 of 2        moves to {}", node.name());
    h1.ok(["node", "what-if", holder.name()]).says([
        moves(other).as_str(),
        "3 of 3",
        "all 3 replicas of cost/app are tied to",
        "cost_data and cost_uploads   nothing",
        "data would be lost",
        "no majority",
    ]);
    h1.ok(["node", "what-if", other.name()])
        .says([moves(holder).as_str()])
        .never_says("cost/db")
        .never_says("cost/each")
        .never_says("data would be lost");
    assert_eq!(nodes.map(|node| node.names()), before);
    h1.fails(2, "node what-if h9").says(["h9"]);
}
