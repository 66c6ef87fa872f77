//! Three hosts form a cluster, and every node answers for all of them.

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::{Cluster, Node};
use crate::stack::{text, wait_until};
use crate::terminal::{Terminal, has_terminal};

const SHOP: &str = "
services:
  web:
    image: busybox
    init: true
    ports: ['8080:80']
    command: [sh, -c, 'echo here I am; httpd -h /etc; sleep 1000']
  db: {image: busybox, init: true, command: sleep 1000}
";

#[test]
fn every_node_of_a_joined_cluster_answers_for_all() {
    let Some(cluster) = Cluster::standalone(3, "three", SHOP) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    wait_until(|| {
        let status = h1.ok("status").stdout;
        let alone = status == "All is well\n1 up of 1 node; 0 stacks; 0 containers running\n";
        ensure!(alone, "{status}");
        Ok(())
    });
    // A stack that a host already runs keeps running, and every node will know it.
    h3.ok("-p before up -d db");

    let created = h1.ok("token");
    created.says(["Valid for one node, for 1h", "wharfie join TOKEN"]);
    let joined = h2.ok(["join", created.stdout.trim()]);
    joined.says(["Joined as h2: the cluster has 2 nodes now"]);
    h3.join(h2);
    cluster.wait_until_all_up();

    for node in cluster.nodes() {
        let listed = node.ok("node ls");
        let here = "up (here)";
        assert_eq!(listed.stdout.matches(here).count(), 1, "{listed}");
        listed.says(["h1 ", "h2 ", "h3 ", "10.99.0.1:7700", "10.99.0.3:7700"]);
        wait_until(|| {
            let status = node.ok("status");
            let expected = "All is well\n3 up of 3 nodes; 1 stack; 1 container running\n\
                          stack before stays on h3, because it was started while that node was alone:";
            ensure!(status.stdout.starts_with(expected), "{status}");
            Ok(())
        });
        node.ok("-p before ps").says(["before-db-1", "h3"]);
    }

    let has_labels = |node: &Node, expected: &str| {
        wait_until(|| {
            let labels = node.ok("node inspect h3").json()["labels"].to_string();
            ensure!(labels == expected, "{}: {labels}", node.name());
            Ok(())
        });
    };
    h1.ok("node label h3 rack=7 ssd=true");
    has_labels(h2, r#"{"rack":"7","ssd":"true"}"#);
    h2.ok("node label h3 ssd-");
    for node in cluster.nodes() {
        has_labels(node, r#"{"rack":"7"}"#);
    }
    let up = h1.ok("up -d --replicated 3");
    up.says(["Container three-web-1  Started"]);
    for node in [h2, h3] {
        check_remote_queries(node, &h1.id("web-1"));
    }
    check_remote_actions(h2, h1);
    check_remote_terminal(h3);

    // A stack stays on its node. `--on` chooses the node of a new stack.
    h2.ok("up -d").says(["Container three-db-2  Removed"]);
    h2.ok("up -d").says(["Nothing to do"]);
    h3.fails(2, "up -d --on h3").says(["is on node h1"]);
    h3.ok("-p there up -d --on h2 db");
    h1.ok("-p there ps").says(["there-db-1", "h2"]);
    h1.ok("ls").says(["before", "three", "there"]);
    h2.ok("down -t 0");
    assert!(h1.names().is_empty(), "{:?}", h1.names());
    h1.ok("-p before down -t 0");
    wait_until(|| {
        let left = h2.ok("ps -Aq");
        ensure!(left.lines().len() == 1, "{left}");
        Ok(())
    });
}

/// Queries a container of another node.
fn check_remote_queries(node: &Node, web: &str) {
    node.ok("ps").says(["three-web-1", "three-db-1", "h1"]);
    let short = &web[..8];
    for name in ["web", "three-web-1", short] {
        node.ok(["ps", name]).says(["three-web-1"]);
        node.ok(["logs", name]).says(["here I am"]);
        let output = node.ok(["exec", "-T", name, "hostname"]);
        assert!(web.starts_with(output.stdout.trim()), "{output}");
        node.ok(["port", name, "80"]).says(["0.0.0.0:8080"]);
        node.ok(["top", name]).says(["sleep 1000"]);
        let all = node.ok(["inspect", name]).json();
        assert_eq!(text(&all[0]["Id"]), web, "{name}");
    }
    node.ok("images").says(["busybox"]);
    node.ok("stats --no-stream").says(["three-web-1"]);
    node.fails(9, ["exec", "-T", "web", "sh", "-c", "exit 9"]);

    node.write("note", "written on another host");
    node.ok("cp note web:/tmp/note");
    let output = node.ok(["exec", "-T", short, "cat", "/tmp/note"]).stdout;
    assert_eq!(output, "written on another host");
    node.ok(["cp", "three-web-1:/tmp/note", "back"]);
    let back = std::fs::read_to_string(node.path("back")).unwrap();
    assert_eq!(back, "written on another host");
}

/// Stops, starts and follows containers of another node.
fn check_remote_actions(node: &Node, target: &Node) {
    let state = |of: &str| text(&target.inspect(of)["State"]["Status"]);
    let mut events = node.start("events");
    let mut logs = node.start("logs -f");
    logs.says("here I am");
    node.ok("stop -t 0 web");
    assert_eq!([state("web-1"), state("db-1")], ["exited", "running"]);
    events.says("three-web-1");
    node.ok("start web");
    assert_eq!(state("web-1"), "running");
    wait_until(|| {
        let times = logs.stdout().matches("here I am").count();
        ensure!(times == 2, "{}", logs.stdout());
        Ok(())
    });
    node.ok("restart -t 0 db");
    node.ok("up -d --scale db=2");
    assert_eq!(state("db-2"), "running");
    let ran = node.fails(
        7,
        ["run", "--rm", "-T", "db", "sh", "-c", "hostname; exit 7"],
    );
    assert_eq!(ran.stdout.trim().len(), 12, "{ran}");
    let page = stack_page(target);
    assert!(page.contains("root"), "{page}");
}

/// Fetches a page of the stack on the host that runs it.
fn stack_page(target: &Node) -> String {
    target.fetch_page("http://127.0.0.1:8080/passwd")
}

/// Opens a terminal on one host with a shell on another.
fn check_remote_terminal(node: &Node) {
    if !has_terminal() {
        return;
    }
    let terminal = Terminal::run(node, "exec three-web-1 sh");
    terminal.says("/ #");
    terminal.type_line("echo a''b");
    terminal.says("\nab\n");
    terminal.resize("77", "22");
    wait_until(|| {
        terminal.type_line("stty size");
        let screen = terminal.screen();
        ensure!(screen.contains("22 77"), "{screen}");
        Ok(())
    });
    terminal.type_line("clear; exit 4");
    terminal.ends_with(4);
}

/// The stacks that a node knows: name, revision and node.
pub(crate) fn known_stacks(node: &Node) -> anyhow::Result<Vec<(String, u64, String)>> {
    let all = node.agent_get("/v1/stacks")?;
    let row = |s: &Value| {
        let revision = s["revision"].as_u64().unwrap_or_default();
        (text(&s["name"]), revision, text(&s["node"]))
    };
    Ok(all.as_array().into_iter().flatten().map(row).collect())
}
