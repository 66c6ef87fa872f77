//! Faults that come and go, affect one direction only, or hit all nodes at once.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use wharfie_lab::{Direction, throughout};

use crate::cluster::{Cluster, Node};
use crate::cluster_clocks::start_with_clock;
use crate::cluster_spread::running_tasks;
use crate::stack::{agent_env, wait_until};
use crate::user::User;

const SIX: &str = "
services:
  app:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    deploy: {replicas: 6}
";

const APPS: [&str; 6] = ["app-1", "app-2", "app-3", "app-4", "app-5", "app-6"];

fn tasks_by_node(cluster: &Cluster, stack: &str) -> Result<Vec<(String, String)>> {
    let all = running_tasks(cluster, stack);
    let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
    ensure!(names == APPS, "{all:?}");
    Ok(all)
}

/// The lines of the agents' logs that tell of a moved task.
fn moves(cluster: &Cluster) -> Vec<String> {
    let logs: String = cluster.nodes().iter().map(Node::log).collect();
    let lines = logs.lines().filter(|line| line.contains(" moved "));
    lines.map(str::to_owned).collect()
}

#[test]
#[allow(clippy::disallowed_methods)] // the test needs each state for two seconds
fn a_flapping_host_causes_no_wave_of_moves() {
    let Some(cluster) = Cluster::new(3, "flaps", SIX) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let first = wait_until(|| tasks_by_node(&cluster, "flaps"));
    let ids_before = cluster.node(3).ids();
    let machine = cluster.node(3).host.machine();
    let until = Instant::now() + Duration::from_secs(20);
    while Instant::now() < until {
        machine.cut().unwrap();
        std::thread::sleep(Duration::from_secs(2));
        machine.heal().unwrap();
        std::thread::sleep(Duration::from_secs(2));
    }
    cluster.wait_until_all_up();
    let after = wait_until(|| tasks_by_node(&cluster, "flaps"));
    // At most the tasks of the flapping host have moved, and only once. One whose successor was not running yet when the
    // host came back has kept its container there, and that move does not count.
    let own = first.iter().filter(|(_, node)| node == "h3").count();
    let moves = moves(&cluster);
    let count = |field: &str| {
        moves
            .iter()
            .filter(|line| line.replace('"', "").contains(field))
            .count()
    };
    let (left, returned) = (count("from=h3"), count("to=h3"));
    assert_eq!(left + returned, moves.len(), "{moves:#?}");
    assert!(left <= own + returned, "{moves:#?}: {first:?}, {after:?}");
    let ids = cluster.node(3).ids();
    assert!(
        ids.iter().all(|id| ids_before.contains(id)),
        "{ids:?}, {ids_before:?}"
    );
}

#[test]
fn a_link_that_works_in_one_direction_counts_as_down() {
    let Some(cluster) = Cluster::new(3, "oneway", SIX) else {
        return;
    };
    cluster.node(1).ok("up -d");
    wait_until(|| tasks_by_node(&cluster, "oneway"));
    let h3 = cluster.node(3);
    // It receives everything, but nobody receives its packets.
    h3.host.machine().cut_one_way(Direction::Out).unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "oneway");
        let others = all.iter().filter(|(_, node)| node != "h3");
        let names: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        ensure!(names == APPS, "{all:?}");
        Ok(())
    });
    h3.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| tasks_by_node(&cluster, "oneway"));
}

#[test]
fn the_tasks_of_a_dead_engine_start_elsewhere() {
    let Some(cluster) = Cluster::new(3, "dead", SIX) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let first = wait_until(|| tasks_by_node(&cluster, "dead"));
    let h2 = cluster.node(2);
    h2.host.engine().kill().unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "dead");
        let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        // The dead Engine is not in the list, because it does not answer.
        ensure!(names == APPS, "{all:?}");
        Ok(())
    });
    cluster.node(1).ok("status").says(["h2"]);
    h2.host.engine().start().unwrap();
    let after = wait_until(|| tasks_by_node(&cluster, "dead"));
    for (task, node) in first.iter().filter(|(_, node)| node != "h2") {
        assert!(
            after.contains(&(task.clone(), node.clone())),
            "{task} left {node}"
        );
    }
}

#[test]
fn isolated_nodes_keep_running_and_converge_afterwards() {
    let Some(cluster) = Cluster::new(3, "pieces", SIX) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let first = wait_until(|| tasks_by_node(&cluster, "pieces"));
    for node in cluster.nodes() {
        node.host.machine().cut().unwrap();
    }
    wait_until(|| {
        let all = running_tasks(&cluster, "pieces");
        ensure!(all.len() == 3 * APPS.len(), "{all:?}");
        Ok(())
    });
    cluster.lab().heal().unwrap();
    cluster.wait_until_all_up();
    // No partition had a majority, so all tasks stay where they were.
    let after = wait_until(|| tasks_by_node(&cluster, "pieces"));
    assert_eq!(after, first);
}

#[test]
#[ignore = "make test-long: the tests of core::presence cover it"]
fn long_a_power_cut_of_all_hosts_moves_no_task() {
    let Some(cluster) = Cluster::new(3, "atonce", SIX) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let first = wait_until(|| tasks_by_node(&cluster, "atonce"));
    // All hosts lose power at once. If they failed one after the other, the remaining ones would take over.
    std::thread::scope(|scope| {
        for node in cluster.nodes() {
            scope.spawn(|| node.host.power_off().unwrap());
        }
    });
    for node in cluster.nodes() {
        node.host.power_on().unwrap();
    }
    // One host takes longer to boot, and the others wait for it.
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    [h1, h2].into_iter().for_each(Node::spawn_agent);
    h1.wait_to_see(h3, "down");
    h3.spawn_agent();
    cluster.wait_until_all_up();
    let after = wait_until(|| tasks_by_node(&cluster, "atonce"));
    assert_eq!(after, first);
    throughout(Duration::from_secs(3), || {
        tasks_by_node(&cluster, "atonce").map(drop)
    })
    .unwrap();
}

#[test]
fn a_node_with_a_wrong_clock_decides_nothing() {
    let Some(cluster) = Cluster::new(3, "clock", SIX) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let first = wait_until(|| tasks_by_node(&cluster, "clock"));
    h2.stop_agent();
    start_with_clock(h2, "+1h");
    cluster.wait_until_all_up();
    // All nodes have exchanged messages, and the majority decides whose clock is wrong.
    for node in [h1, h2, h3] {
        wait_until(|| {
            let status = node.run("status");
            let blames = |other| {
                status
                    .stdout
                    .contains(&format!("node {other}: its clock is 3"))
            };
            ensure!(
                ["h1", "h2", "h3"].map(blames) == [false, true, false],
                "{}: {status}",
                node.name()
            );
            Ok(())
        });
    }
    assert_eq!(wait_until(|| tasks_by_node(&cluster, "clock")), first);
    // The node with the wrong clock has no say in decisions, and nobody waits for it. It still runs tasks.
    h3.host.machine().cut().unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "clock");
        let others = all.iter().filter(|(_, node)| node != "h3");
        let names: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        ensure!(names == APPS, "{all:?}");
        Ok(())
    });
    h3.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| tasks_by_node(&cluster, "clock"));
    h2.ok("up -d --scale app=3");
    wait_until(|| {
        let all = running_tasks(&cluster, "clock");
        ensure!(all.len() == 3, "{all:?}");
        Ok(())
    });
}

const HALVES: &str = "
services:
  keeps: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none, deploy: {replicas: 2}}
  one:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    x-wharfie: {singleton: true}
    deploy: {replicas: 1}
";

#[test]
#[ignore = "make test-long: the tests of core::presence cover it"]
fn long_a_tie_breaker_decides_which_half_runs_singletons() {
    let Some(cluster) = Cluster::new(2, "halves", HALVES) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    let whole = |tasks: &[&str]| {
        wait_until(|| {
            let all = running_tasks(&cluster, "halves");
            let names: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
            ensure!(names == tasks, "{all:?}");
            Ok(())
        });
    };
    let sides = |h1: &[&str], h2: &[&str]| {
        wait_until(|| {
            let all = running_tasks(&cluster, "halves");
            let side = |node: &str| {
                let own = all.iter().filter(|(_, n)| n == node);
                own.map(|(task, _)| task.as_str()).collect::<Vec<_>>()
            };
            ensure!(side("h1") == h1 && side("h2") == h2, "{all:?}");
            Ok(())
        });
    };
    whole(&["keeps-1", "keeps-2", "one-1"]);
    // Each half keeps running what may run twice. A singleton runs on neither.
    h2.host.machine().cut().unwrap();
    sides(&["keeps-1", "keeps-2"], &["keeps-1", "keeps-2"]);
    h2.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    whole(&["keeps-1", "keeps-2", "one-1"]);
    h1.ok("node label h2 wharfie.tie-breaker=true");
    wait_until(|| {
        let nodes = h2.ok("node ls").stdout;
        ensure!(nodes.contains("tie-breaker"), "{nodes}");
        Ok(())
    });
    h2.host.machine().cut().unwrap();
    sides(&["keeps-1", "keeps-2"], &["keeps-1", "keeps-2", "one-1"]);
    h2.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    whole(&["keeps-1", "keeps-2", "one-1"]);
}

/// A file system for a node's state that can be filled up.
pub(crate) struct SmallDisk {
    pub(crate) path: String,
}

impl SmallDisk {
    /// Moves a node's state there while its agent is stopped.
    pub(crate) fn with_state_of(node: &Node) -> Self {
        let [_, (_, state)] = agent_env(&node.host);
        let path = state.to_str().unwrap().to_owned();
        node.stop_agent();
        let move_ = "mv $0 $0.big && mkdir $0 && mount -t tmpfs -o size=8m,mode=700 tmpfs $0 && cp -a $0.big/. $0";
        node.program("sh", ["-c", move_, &path]).has_code(0);
        node.start_agent();
        Self { path }
    }

    pub(crate) fn fill(&self, node: &Node) {
        let fill = "cat /dev/zero >$0/filler 2>/dev/null; true";
        node.program("sh", ["-c", fill, &self.path]).has_code(0);
    }
}

#[test]
fn a_node_with_a_full_disk_keeps_its_tasks_and_gets_no_new_ones() {
    let Some(cluster) = Cluster::new(3, "full", SIX) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    let disk = SmallDisk::with_state_of(h2);
    cluster.wait_until_all_up();
    h1.ok("up -d");
    wait_until(|| tasks_by_node(&cluster, "full"));
    let eve = User::add(h1, h2, "eve", "admin");
    disk.fill(h2);
    // The store's file has room of its own. Objects use it up, the last gaps with the smallest ones.
    for kilobytes in [300, 30, 3, 1] {
        h2.write("filler", &"x".repeat(kilobytes << 10));
        let create =
            |number| h2.run(format!("secret create filler{kilobytes}-{number} filler").as_str());
        let refused = (0..100).map(create).find(|ran| !ran.status.success());
        refused.unwrap().says(["make room"]);
    }
    // Any failed write counts, and the node honours a revocation that it cannot store.
    wait_until(|| {
        let status = h1.ok("status").stdout;
        ensure!(status.contains("node h2: it cannot save"), "{status}");
        Ok(())
    });
    eve.run("ls").has_code(0);
    h1.fails(1, "user rm eve").says(["not stored on h2"]);
    wait_until(|| {
        ensure!(eve.run("ls").status.code() == Some(4));
        Ok(())
    });
    // The command reports the node that cannot store a large change. The other nodes carry it out.
    let large = format!("{SIX}\nx-filler: {}\n", "x".repeat(200 << 10));
    h1.write("compose.yaml", &large);
    h1.fails(1, "up -d --scale app=8")
        .says(["cannot use the state in", "/h2/", "make room"]);
    let there = |node: &str| {
        let all = running_tasks(&cluster, "full");
        all.into_iter()
            .filter(|(_, n)| n == node)
            .collect::<Vec<_>>()
    };
    let own = there("h2");
    h1.run("up -d --scale app=6");
    // The tasks of a lost host start on a node that can store the change. Those on the full node keep
    // running.
    h3.host.machine().cut().unwrap();
    wait_until(|| {
        let all = running_tasks(&cluster, "full");
        let others = all.iter().filter(|(_, node)| node != "h3");
        let names: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        ensure!(names == APPS, "{all:?}");
        Ok(())
    });
    assert_eq!(there("h2"), own);
    h1.ok("user add bob --role viewer");
    h1.fails(1, "user rm bob").says(["not stored on", "h3 yet"]);
    h3.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| tasks_by_node(&cluster, "full"));
    // Once it has room again, the node catches up.
    h2.program("sh", ["-c", "rm -f $0/filler", &disk.path])
        .has_code(0);
    h2.ok("up -d --scale app=2");
    wait_until(|| {
        let all = running_tasks(&cluster, "full");
        ensure!(all.len() == 2, "{all:?}");
        Ok(())
    });
    h2.stop_agent();
}

#[test]
fn nodes_find_each_other_after_all_addresses_changed() {
    let Some(cluster) = Cluster::new(2, "moved", SIX) else {
        return;
    };
    cluster.nodes().iter().for_each(Node::stop_agent);
    for (number, node) in (1..).zip(cluster.nodes()) {
        let old = node.host.machine().address();
        let new = cluster.lab().subnet().address(150 + number);
        // With the first address of a subnet, the kernel also deletes the others of that subnet, and routes
        // through it.
        let change = "d=$(ip -o -4 address show to $0/32 | awk '{print $2; exit}')
            ip address del $0/24 dev $d && ip address add $1/24 dev $d &&
            ip route replace default via $2 && ip address show dev $d";
        let [old, new] = [old, new].map(|a| a.to_string());
        let router = cluster.lab().subnet().router().to_string();
        node.program("sh", ["-c", change, &old, &new, &router])
            .has_code(0)
            .says([new.as_str()]);
    }
    // Neither node is at the address that the other one knows.
    cluster.nodes().iter().for_each(Node::start_agent);
    cluster.wait_until_all_up();
}
