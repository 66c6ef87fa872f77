//! Rollouts across several hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use serde_json::Value;
use wharfie_lab::eventually;

use crate::cluster::{Cluster, Node};
use crate::cluster_spread::running_tasks;
use crate::stack::{Stack, text, wait_until};

const APP: &str = r#"
services:
  app:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    environment: {VERSION: "1"}
    deploy:
      replicas: 6
      update_config: {parallelism: 2, monitor: 1s, failure_action: rollback}
"#;

fn rollout_state(node: &Node) -> (String, Value) {
    let rollouts = node.ok("rollout status --format json");
    let lines = rollouts.lines();
    let Some(line) = lines.first() else {
        return (String::new(), Value::Null);
    };
    let rollout: Value = serde_json::from_str(line).unwrap();
    (text(&rollout["phase"]["is"]), rollout)
}

/// The `VERSION` variables in the environment of the running tasks.
fn running_versions(cluster: &Cluster, stack: &str) -> BTreeSet<String> {
    let mut versions = BTreeSet::new();
    for (task, node) in running_tasks(cluster, stack) {
        let node = cluster.nodes().iter().find(|n| n.name() == node).unwrap();
        let path = format!("/containers/{stack}-{task}/json");
        let Ok(inspected) = node.host.engine().api("GET", &path, None) else {
            continue;
        };
        let env = inspected["Config"]["Env"].as_array().cloned();
        let env = env.into_iter().flatten().map(|e| text(&e));
        versions.extend(env.filter(|e| e.starts_with("VERSION=")));
    }
    versions
}

#[test]
fn an_update_runs_in_steps_and_rolls_back_by_itself() {
    let Some(cluster) = Cluster::new(3, "rolled", APP) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    let run = |count: usize| {
        let all = running_tasks(&cluster, "rolled");
        ensure!(all.len() == count, "{all:?}");
        Ok(())
    };
    wait_until(|| run(6));
    assert_eq!(rollout_state(h1).0, "");

    // A change that replaces no container is named all the same.
    h1.write(
        "compose.yaml",
        &format!("{APP}\nx-wharfie: {{move-after: 20s}}\n"),
    );
    for command in ["plan", "up -d", "history"] {
        h1.ok(command)
            .says(["x-wharfie.move-after of the stack added"])
            .never_says("Nothing to do");
    }

    h1.write("compose.yaml", &APP.replace("\"1\"", "\"2\""));
    let up = h1.ok("up -d");
    up.says([
        "Rollout app",
        "2 of 6 updated",
        "4 of 6 updated",
        "all 6 updated",
    ]);
    assert_eq!(
        running_versions(&cluster, "rolled"),
        ["VERSION=2".to_owned()].into()
    );
    assert_eq!(rollout_state(cluster.node(2)).0, "completed");

    // If the new tasks fail, the update is rolled back by itself, and `up` reports it.
    let bad = APP
        .replace("\"1\"", "\"3\"")
        .replace("sleep 1000", "sh -c 'echo unknown flag; exit 7'");
    h1.write("compose.yaml", &bad);
    let up = h1.fails(1, "up -d");
    up.says([
        "the rollout of app was rolled back",
        "exited with code 7",
        "unknown flag",
    ])
    .never_says("rollout resume");
    wait_until(|| {
        ensure!(running_versions(&cluster, "rolled") == ["VERSION=2".to_owned()].into());
        run(6)
    });
    assert_eq!(rollout_state(h1).0, "rolled-back");
    h1.ok("history").says(["rollback"]);

    // The output of the removed containers outlives them and their agents, and any node shows it.
    for node in cluster.nodes() {
        node.kill_agent();
        node.start_agent();
    }
    cluster.wait_until_all_up();
    let h3 = cluster.node(3);
    h3.ok("logs --previous app")
        .says(["unknown flag", "code 7"]);
    h3.ok("logs app").never_says("unknown flag");
    if crate::terminal::has_terminal() {
        let terminal = crate::terminal::Terminal::run(h3, "logs app");
        terminal.says("(old)");
        terminal.says("unknown flag");
    }
    h3.ok("logs --tail 5 app").never_says("unknown flag");
}

#[test]
fn a_rollout_pauses_resumes_and_survives_its_coordinator() {
    let slow = APP
        .replace("monitor: 1s", "monitor: 1s, delay: 2s")
        .replace("parallelism: 2", "parallelism: 1");
    let Some(cluster) = Cluster::new(3, "driven", &slow) else {
        return;
    };
    let [h1, h2, _] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| {
        let all = running_tasks(&cluster, "driven");
        ensure!(all.len() == 6, "{all:?}");
        Ok(())
    });
    h1.write("compose.yaml", &slow.replace("\"1\"", "\"2\""));
    std::thread::scope(|scope| {
        let up = scope.spawn(|| h1.run("up -d"));
        wait_until(|| {
            let (phase, rollout) = rollout_state(h2);
            ensure!(
                phase == "updating" && rollout["updated"].as_u64() >= Some(1),
                "{rollout}"
            );
            Ok(())
        });
        h2.ok("rollout pause");
        let up = up.join().unwrap();
        up.has_code(1);
        up.says(["is paused: it was asked to pause", "rollout resume"]);
    });
    // Another node may have learned of the pause before this one.
    wait_until(|| {
        let (phase, rollout) = rollout_state(h1);
        ensure!(phase == "paused", "{rollout}");
        Ok(())
    });
    wait_until(|| {
        let versions = running_versions(&cluster, "driven");
        ensure!(versions.len() == 2, "{versions:?}");
        Ok(())
    });
    h1.ok("rollout resume app");
    // The agents are killed one after the other, including the one that drives the rollout. The rollout
    // continues.
    for node in cluster.nodes() {
        node.kill_agent();
        node.start_agent();
        cluster.wait_until_all_up();
    }
    // Five tasks are left, each with its delay and monitoring period.
    let settled = eventually(Duration::from_secs(90), || {
        let (phase, rollout) = rollout_state(h2);
        ensure!(phase == "completed", "{rollout}");
        let versions = running_versions(&cluster, "driven");
        ensure!(versions == ["VERSION=2".to_owned()].into(), "{versions:?}");
        Ok(())
    });
    settled.unwrap();
    h1.fails(1, "rollout undo app").says(["is over"]);

    // Whoever asks for the previous version in the middle of a rollout gets it, and no error.
    h1.write(
        "compose.yaml",
        &slow
            .replace("\"1\"", "\"3\"")
            .replace("delay: 2s", "delay: 1h"),
    );
    let mut up = h1.start("up -d");
    up.says("1 of 6 updated");
    h2.ok("undo").says(["was restored"]);
    assert_eq!(
        running_versions(&cluster, "driven"),
        ["VERSION=2".to_owned()].into()
    );
}

#[test]
fn no_node_updates_a_task_before_its_turn() {
    // A stack with configs is sent to the other nodes ahead of the request.
    let compose = APP.replace("parallelism: 2", "delay: 1h")
        + "    configs: [page]\nconfigs: {page: {content: old}}\n";
    let Some(cluster) = Cluster::new(2, "orderly", &compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    h1.write(
        "compose.yaml",
        &compose.replace("\"1\"", "\"2\"").replace("old", "new"),
    );
    h1.start("up -d").says("1 of 6 updated, 1 ready");
    let logs: String = cluster.nodes().iter().map(Node::log).collect();
    let updates: Vec<&str> = logs
        .lines()
        .filter(|line| line.contains("repairing") && line.contains("changed"))
        .collect();
    assert!(
        !updates.is_empty() && updates.iter().all(|line| line.contains("app/1")),
        "{logs}"
    );
}

/// Records each start in a volume. Only versions that begin with `good` are healthy.
const COUNTED: &str = r#"
services:
  app:
    image: busybox
    init: true
    command: [sh, -c, "echo $$VERSION >>/data/starts; exec sleep 1000"]
    network_mode: none
    environment: {VERSION: "${VERSION}"}
    volumes: ["data:/data"]
    healthcheck: {test: "echo $$VERSION | grep -q ^good", interval: 2s, retries: 3}
    deploy:
      update_config: {failure_action: rollback, order: "${ORDER:-stop-first}", monitor: "${MONITOR:-1ms}"}
      rollback_config: {monitor: 1ms}
volumes: {data: {}}
"#;

#[test]
fn a_version_that_is_never_healthy_starts_once_for_each_up() {
    let Some(mut stack) = Stack::new("judged", COUNTED) else {
        return;
    };
    stack.env("VERSION", "good");
    stack.ok("up -d --wait");
    stack.env("VERSION", "bad");
    for (count, order) in (1..).zip(["stop-first", "start-first", "start-first"]) {
        stack.env("ORDER", order);
        stack
            .fails(1, "up -d")
            .says(["was rolled back", "unhealthy"]);
        let starts = stack.sh("app", "cat /data/starts");
        assert_eq!(starts.matches("bad").count(), count, "{order}: {starts}");
    }
}

#[test]
fn a_restart_during_a_rollout_rolls_nothing_back() {
    let Some(mut stack) = Stack::new("restarted-in-rollout", COUNTED) else {
        return;
    };
    stack.env("VERSION", "good-1");
    stack.ok("up -d --wait");
    stack.env("VERSION", "good-2");
    stack.env("MONITOR", "1h");
    let mut up = stack.start("up -d");
    up.says("1 of 1 updated, 1 ready");
    for command in ["restart", "restart app", "start --wait"] {
        stack.ok(command);
    }
    let rollout = stack.ok("rollout status --format json").json();
    assert_eq!(rollout["phase"]["is"], "updating", "{rollout}");
    assert_eq!(stack.sh("app", "echo $VERSION").trim(), "good-2");

    stack.ok("volume snapshot data");
    let mut restore = stack.start("volume restore --yes data");
    restore.says("waiting for the rollout of app");
    stack.ok("rollout pause");
    restore.wait_for_exit().has_code(0);
    assert_eq!(stack.sh("app", "echo $VERSION").trim(), "good-2");
}

/// After SIGTERM, a container goes on until it is killed.
const SLOW_TO_STOP: &str = r#"
services:
  app:
    image: busybox
    command: [sh, -c, 'trap "touch /ending" TERM; sleep 1000 & while true; do wait; done']
    stop_grace_period: 1h
    network_mode: none
    environment: {VERSION: "1"}
    deploy:
      replicas: 2
      update_config: {order: start-first, monitor: 1ms}
"#;

#[test]
fn a_new_container_stays_while_the_old_one_is_slow_to_stop() {
    let Some(cluster) = Cluster::new(2, "lingering", SLOW_TO_STOP) else {
        return;
    };
    let h1 = cluster.node(1);
    let ask = |node: &Node, method: &str, path: &str| node.host.engine().api(method, path, None);
    let ids_on = |node: &Node| -> BTreeSet<String> {
        let listed = ask(node, "GET", "/containers/json?all=1").unwrap();
        let listed = listed.as_array().unwrap().iter();
        listed.map(|container| text(&container["Id"])).collect()
    };
    h1.ok("up -d --wait");
    let tasks = running_tasks(&cluster, "lingering").into_iter();
    let tasks: Vec<(&Node, String)> = tasks
        .map(|(_, name)| {
            let node = cluster.nodes().iter().find(|n| n.name() == name).unwrap();
            (node, ids_on(node).pop_first().unwrap())
        })
        .collect();

    let next = SLOW_TO_STOP.replace("\"1\"", "\"2\"").replace("1h", "0s");
    h1.write("compose.yaml", &next);
    let mut up = h1.start("up -d");
    for (index, (node, old)) in tasks.iter().enumerate() {
        up.says(&format!("{} of 2 updated", index + 1));
        wait_until(|| {
            let changes = ask(node, "GET", &format!("/containers/{old}/changes"))?;
            ensure!(changes.to_string().contains("/ending"), "{changes}");
            Ok(())
        });
        let mut new = ids_on(node);
        new.remove(old);
        assert_eq!(new.len(), 1);
        // Any request interrupts the node's repair.
        node.ok("rebalance --dry-run");
        wait_until(|| {
            let named = ask(
                node,
                "GET",
                &format!("/containers/lingering-app-{}/json", index + 1),
            )?;
            ensure!(new.contains(&text(&named["Id"])), "{named}");
            Ok(())
        });
        assert_eq!(rollout_state(h1).1["updated"], index + 1);
        ask(node, "POST", &format!("/containers/{old}/kill")).unwrap();
        wait_until(|| {
            let left = ids_on(node);
            ensure!(left == new, "{left:?} instead of {new:?}");
            Ok(())
        });
    }
    up.says("all 2 updated");
}

/// Version 1 takes longer to stop, or version 2 longer to start, than the agent lets a repair wait. Both record what
/// happens to them in a volume.
const SLOW: &str = r#"
services:
  app:
    image: busybox
    command:
      - sh
      - -c
      - |
        trap 'echo "term $$VERSION" >>/data/log; touch /ending' TERM
        echo "start $$VERSION" >>/data/log
        (sleep ${START:-0}; touch /ready) &
        until [ -e /ending ]; do sleep 0.2; done
        sleep ${STOP:-0}
        echo "end $$VERSION" >>/data/log
    pre_stop: [{command: [sh, -c, 'echo "hook $$VERSION" >>/data/log']}]
    stop_grace_period: 1h
    network_mode: none
    environment: {VERSION: "${VERSION:-1}"}
    volumes: ["data:/data"]
    healthcheck: {test: test -e /ready, interval: 1s, retries: 1000}
    deploy:
      update_config: {order: "${ORDER}", monitor: 1ms}
volumes: {data: {}}
"#;

/// Updates [`SLOW`], whose first version takes `stop` seconds to end and whose second `start` seconds to get healthy.
/// Returns what the containers have recorded.
fn update_slowly(name: &str, order: &str, stop: &str, start: &str) -> Option<String> {
    let mut stack = Stack::new(name, SLOW)?;
    stack.env("ORDER", order);
    stack.env("STOP", stop);
    stack.ok("up -d --wait");
    stack.env("VERSION", "2");
    stack.env("STOP", "0");
    stack.env("START", start);
    stack.ok("up -d");
    let log = stack.sh("app", "cat /data/log");
    Some(log.lines().collect::<Vec<_>>().join(", "))
}

#[test]
#[ignore = "make test-long"]
fn long_a_container_that_is_slow_to_stop_gets_one_signal() {
    let Some(log) = update_slowly("slow-stop", "stop-first", "70", "0") else {
        return;
    };
    assert_eq!(log, "start 1, hook 1, term 1, end 1, start 2");
}

#[test]
#[ignore = "make test-long"]
fn long_a_container_that_is_slow_to_stop_gets_one_signal_beside_its_successor() {
    let Some(log) = update_slowly("slow-overlap", "start-first", "70", "0") else {
        return;
    };
    assert_eq!(log, "start 1, start 2, hook 1, term 1, end 1");
}

#[test]
#[ignore = "make test-long"]
fn long_a_container_that_is_slow_to_get_healthy_starts_once() {
    let Some(log) = update_slowly("slow-start", "start-first", "0", "70") else {
        return;
    };
    assert_eq!(log, "start 1, start 2, hook 1, term 1, end 1");
}

/// The server refuses new connections after SIGTERM and completes the open ones. The client tries the
/// addresses of the service one after the other, as HTTP clients do.
const SERVED: &str = r#"
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'trap "kill $$P; sleep 1; exit 0" TERM; sleep 1; mkdir /w; echo 1 >/w/index.html; httpd -f -h /w & P=$$!; wait; wait']
    stop_grace_period: 5s
    healthcheck: {test: "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 1 127.0.0.1 80 | grep -q '200 OK'", interval: 300ms, retries: 30}
    environment: {VERSION: "1"}
    deploy:
      replicas: 3
      update_config: {parallelism: 1, monitor: 500ms, order: start-first}
  client:
    image: busybox
    init: true
    stop_grace_period: 0s
    command:
      - sh
      - -c
      - |
        good=0; bad=0
        while true; do
          got=no
          for address in $$(nslookup web 127.0.0.11 2>/dev/null | awk '/^Address/ {print $$NF}' | grep -v :53); do
            if printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 3 $$address 80 | grep -q '200 OK'; then got=yes; break; fi
          done
          if [ $$got = yes ]; then good=$$((good+1)); else bad=$$((bad+1)); fi
          echo $$good $$bad >/count.new; mv /count.new /count
        done
"#;

#[test]
fn an_update_loses_no_request() {
    let Some(cluster) = Cluster::standalone(1, "served", SERVED) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait web");
    h1.ok("up -d client");
    let count = || -> anyhow::Result<(u64, u64)> {
        let output = h1.run("exec -T client cat /count");
        let numbers: Vec<u64> = output
            .stdout
            .split_whitespace()
            .filter_map(|n| n.parse().ok())
            .collect();
        ensure!(numbers.len() == 2, "{output}");
        Ok((numbers[0], numbers[1]))
    };
    let before = wait_until(|| {
        let (good, bad) = count()?;
        ensure!(good > 20 && bad == 0, "{good} good, {bad} bad");
        Ok(good)
    });
    h1.write("compose.yaml", &SERVED.replace("\"1\"}", "\"2\"}"));
    h1.ok("up -d web").says(["all 3 updated"]);
    let (good, bad) = count().unwrap();
    assert_eq!(bad, 0, "{good} good");
    assert!(good > before + 20, "{before} before, {good} after");
    assert_eq!(
        running_versions(&cluster, "served"),
        ["VERSION=2".to_owned()].into()
    );
}
