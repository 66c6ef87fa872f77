//! Deploys from files that say nothing about updates.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use wharfie_lab::throughout;

use crate::WAIT_TIMEOUT;
use crate::cluster::{Cluster, Node};
use crate::dashboard::Session;
use crate::director::docker;
use crate::load::without_failed_requests;
use crate::stack::wait_until;
use crate::websocket::{self, WebSocket};

/// `web` has no health check, and opens its port late. It ends at its stop signal, whatever it is answering. Its page `held` ends
/// when the file `/go` exists. The version `bad` crashes.
const SHOP: &str = r#"
x-app: &app
  image: busybox
  init: true
  environment: {VERSION: VERSION-HERE}
  command: sleep 1000
services:
  web:
    <<: *app
    command:
      - sh
      - -c
      - |
        [ $$VERSION != bad ] || exit 7
        mkdir -p /w/cgi-bin; cd /w/cgi-bin
        head='#!/bin/sh\necho Content-Type: text/plain; echo; echo version $$VERSION\n'
        printf "$$head" >page
        printf "$${head}until [ -e /go ]; do sleep 0.1; done; echo the end" >held
        chmod +x page held
        sleep 1; httpd -f -h /w
    deploy: {replicas: REPLICAS}
    x-wharfie: {ingress: [{host: shop, port: 80}, {host: shop, path: /chat, port: 8081}]}
"#;
const OTHERS: &str = "
  worker: *app
  db: {<<: *app, volumes: [data:/data]}
volumes: {data: }
";
pub(crate) const PAGE: &str = "/cgi-bin/page";

pub(crate) fn shop(version: &str, replicas: u32) -> String {
    let others = if replicas > 1 { OTHERS } else { "" };
    let compose = SHOP.replace("VERSION-HERE", version);
    compose.replace("REPLICAS", &replicas.to_string()) + others
}

fn connect(node: &Node) -> Result<TcpStream> {
    let stream = node
        .host
        .machine()
        .tcp_connect((Ipv4Addr::LOCALHOST, 80), WAIT_TIMEOUT)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    Ok(stream)
}

/// Asks for a page, and reads it as far as its version.
pub(crate) fn begin_request(
    node: &Node,
    path: &str,
    version: &str,
) -> Result<BufReader<TcpStream>> {
    let mut stream = BufReader::new(connect(node)?);
    write!(
        stream.get_mut(),
        "GET {path} HTTP/1.0\r\nHost: shop\r\n\r\n"
    )?;
    let mut answer = String::new();
    while !answer.ends_with(&format!("version {version}\n")) {
        ensure!(stream.read_line(&mut answer)? > 0, "{answer}");
    }
    Ok(stream)
}

fn wait_for_version(node: &Node, service: &str, version: &str) {
    wait_until(|| {
        let output = node.run(["exec", "-T", service, "sh", "-c", "echo $VERSION"]);
        ensure!(output.stdout.trim() == version, "{output}");
        Ok(())
    });
}

#[test]
fn a_single_replica_ends_its_requests_and_outlives_a_bad_version() {
    let Some(cluster) = Cluster::standalone(1, "plain", &shop("one", 1)) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    h1.sh("web", "wget -qO- 127.0.0.1/cgi-bin/page");
    let mut held = wait_until(|| begin_request(h1, "/cgi-bin/held", "one"));
    websocket::serve(h1, "plain-web-1", 8081).unwrap();
    let mut chat = wait_until(|| WebSocket::open(connect(h1)?, "/chat"));
    chat.check();

    without_failed_requests(cluster.nodes(), PAGE, || {
        let old = h1.id("web-1");
        h1.write("compose.yaml", &shop("two", 1));
        let up = h1.start("up -d");
        chat.expect_going_away();
        wait_until(|| begin_request(h1, PAGE, "two"));
        h1.program("docker", ["exec", &old, "touch", "/go"])
            .has_code(0);
        let mut rest = String::new();
        held.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "the end\n");
        up.wait_for_exit().has_code(0).never_says("killed");

        let restarted = h1.id("web-1");
        h1.ok("restart web");
        assert_eq!(h1.id("web-1"), restarted);
        assert_eq!(h1.ok("ps -aq").lines().len(), 1);

        h1.write("compose.yaml", &shop("bad", 1));
        h1.fails(1, "up -d")
            .says(["the rollout of web was rolled back", "code 7"])
            .never_says("`wharfie logs web`");
    });

    // It has no `restart`, and comes back after an error all the same.
    h1.sh("web", "killall httpd");
    wait_until(|| {
        ensure!(h1.log().contains("exited with code 143"), "{}", h1.log());
        begin_request(h1, PAGE, "two")
    });
}

#[test]
fn replicas_take_turns_and_a_release_goes_back_as_a_whole() {
    let Some(cluster) = Cluster::new(2, "whole", &shop("one", 2)) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.sh("web", "touch /kept");
    for (node, index) in cluster.nodes().iter().zip(["1", "2"]) {
        let ask = [
            "exec",
            "-T",
            "--index",
            index,
            "web",
            "wget",
            "-qO-",
            "127.0.0.1/cgi-bin/page",
        ];
        wait_until(|| {
            let output = h1.run(ask);
            ensure!(output.stdout.contains("version one"), "{output}");
            begin_request(node, PAGE, "one")
        });
    }

    without_failed_requests(cluster.nodes(), PAGE, || {
        h1.ok("restart web").says(["whole-web-1", "whole-web-2"]);
        h1.write(
            "compose.yaml",
            &(shop("bad", 2).replace("  worker:", "  added: *app\n  worker:")),
        );
        h1.fails(1, "up -d")
            .says([
                "the rollout of web was rolled back",
                "db keeps the new version",
            ])
            .never_says("superseded")
            .never_says("has not gone back");
        h1.sh("worker", "[ $VERSION = one ]");
        h1.ok("ps -a").never_says("added");
    });
    h1.fails(1, "undo").says(["would take db back too"]);
    Session::of_root(h1).posts(h1, "undo", "stack=whole", "would take db back too");
    wait_for_version(h1, "db", "bad");
    h1.sh("web", "test -e /kept");
}

/// With Docker's default interval, a check that is not early comes after 30 seconds. The version `late` fails its check for good, and
/// `crash` ends when its file `/go` exists.
fn checked(version: &str, check: &str) -> String {
    let start = "[ $$VERSION != crash ] || { (until [ -e /go ] && killall -q -0 httpd; do sleep 0.1; done; rm /go; killall httpd) & }; sleep 1;";
    let check = format!(
        "    healthcheck: {{test: '[ $$VERSION != late ] && wget -qO- 127.0.0.1{PAGE}', {check}}}\n    post_start: [{{command: sh -c 'echo >>/started'}}]\n    deploy:"
    );
    shop(version, 1)
        .replace("sleep 1;", start)
        .replace("    deploy:", &check)
}

#[test]
fn checks_come_early_and_a_version_that_fails_later_returns_to_its_old_container() {
    let Some(cluster) = Cluster::standalone(1, "early", &checked("one", "interval: 1h")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    let old = h1.ok("ps -q").stdout;

    // Its monitor outlasts the test.
    let monitor = "replicas: 1, update_config: {monitor: 1h}";
    h1.write(
        "compose.yaml",
        &checked("crash", "interval: 1h").replace("replicas: 1", monitor),
    );
    std::thread::scope(|scope| {
        let up = scope.spawn(|| h1.fails(1, "up -d"));
        wait_until(|| {
            let listed = h1.ok("ps").stdout;
            ensure!(listed.contains("early-web-1-previous-"), "{listed}");
            begin_request(h1, PAGE, "crash")
        });
        h1.sh("web", "[ $VERSION = crash ]");
        // The proxy needs no agent to go back.
        h1.with_frozen_agent(|| {
            docker(h1, "exec -d early-web-1 touch /go");
            wait_until(|| begin_request(h1, PAGE, "one"));
        });
        up.join()
            .unwrap()
            .says(["the rollout of web was rolled back"]);
    });
    assert_eq!(h1.ok("ps -aq").stdout, old);
    begin_request(h1, PAGE, "one").unwrap();
    h1.sh("web", "[ $(wc -l </started) = 1 ]");

    h1.write("compose.yaml", &checked("late", "interval: 1s, retries: 2"));
    h1.fails(1, "up -d").says(["is unhealthy"]);
    assert_eq!(h1.ok("ps -aq").stdout, old);
}

#[test]
fn a_task_that_moves_before_its_verdict_has_its_old_version_to_return_to() {
    let Some(cluster) = Cluster::new(2, "moved", &checked("one", "interval: 1h")) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --wait");
    let [lost, other] = if h1.names().is_empty() {
        [h2, h1]
    } else {
        [h1, h2]
    };
    let monitor = "replicas: 1, update_config: {monitor: 1h}";
    h1.write(
        "compose.yaml",
        &checked("crash", "interval: 1h").replace("replicas: 1", monitor),
    );
    let up = h1.start("up -d");
    wait_until(|| begin_request(other, PAGE, "crash"));
    up.interrupt();
    up.wait_for_exit();

    without_failed_requests(std::slice::from_ref(other), PAGE, || {
        lost.kill_agent();
        wait_until(|| {
            let names = other.names();
            ensure!(
                names.iter().any(|name| name.contains("-previous-")),
                "{names:?}"
            );
            ensure!(names.iter().any(|name| name == "moved-web-1"), "{names:?}");
            Ok(())
        });
    });
    docker(other, "exec -d moved-web-1 touch /go");
    wait_until(|| {
        let status = other.run("-p moved rollout status");
        ensure!(status.stdout.contains("rolled back"), "{status}");
        Ok(())
    });
    begin_request(other, PAGE, "one").unwrap();
}

#[test]
fn services_that_are_never_healed_are_updated_and_taken_back() {
    let file = |version| {
        shop(version, 2)
            .replace("x-wharfie: {ingress", "x-wharfie: {heal: never, ingress")
            .replace(
                "worker: *app",
                "worker: {<<: *app, x-wharfie: {heal: never}}",
            )
    };
    let Some(cluster) = Cluster::standalone(1, "unhealed", &file("one")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    docker(h1, "rm -f unhealed-web-2");
    h1.write("compose.yaml", &file("two"));
    h1.ok("up -d");
    h1.write("compose.yaml", &file("bad"));
    h1.fails(1, "up -d")
        .says(["the rollout of web was rolled back"])
        .never_says("has not gone back");
    for task in ["web-1", "web-2", "worker-1"] {
        let container = format!("unhealed-{task}");
        h1.program(
            "docker",
            ["exec", &container, "sh", "-c", "[ $VERSION = two ]"],
        )
        .has_code(0);
    }
}

#[test]
fn a_rollout_ends_without_previous_containers() {
    let Some(cluster) = Cluster::standalone(1, "ahead", &checked("one", "interval: 1h")) else {
        return;
    };
    let h1 = cluster.node(1);
    let replicas = |version| checked(version, "interval: 1h").replace("replicas: 1", "replicas: 3");
    h1.write("compose.yaml", &replicas("one"));
    h1.ok("up -d --wait");
    wait_until(|| begin_request(h1, PAGE, "one"));
    h1.write("compose.yaml", &replicas("two"));
    without_failed_requests(cluster.nodes(), PAGE, || {
        h1.ok("up -d");
    });
    let listed = h1.ok("ps -a");
    listed.never_says("previous");
    assert_eq!(listed.stdout.matches("(healthy)").count(), 3, "{listed}");

    let monitor = "replicas: 3, update_config: {monitor: 1h}";
    h1.write(
        "compose.yaml",
        &replicas("three").replace("replicas: 3", monitor),
    );
    std::thread::scope(|scope| {
        let up = scope.spawn(|| h1.fails(1, "up -d"));
        wait_until(|| begin_request(h1, PAGE, "three"));
        h1.ok("down");
        up.join()
            .unwrap()
            .says(["the rollout of web was superseded"]);
    });
    h1.ok("ps -a").never_says("ahead-web");
}

#[test]
fn the_first_up_after_a_join_costs_no_request_behind_a_firewall() {
    let firewall = "x-wharfie: {firewall: {ingress: [{ports: [80], network: default}], egress: [{interface: tun0}]}, ";
    let compose = shop("one", 1)
        .replace("replicas: 1", "replicas: 2")
        .replace("x-wharfie: {", firewall);
    let Some(cluster) = Cluster::standalone(2, "joined", &compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --wait");
    wait_until(|| begin_request(h1, PAGE, "one"));
    without_failed_requests(&cluster.nodes()[..1], PAGE, || {
        h2.join(h1);
        cluster.wait_until_all_up();
        h1.ok("up -d --wait");
    });
    wait_until(|| begin_request(h2, PAGE, "one"));
}

/// A healthy service that listens on one port, with a route to a port.
fn with_ports(listens: u16, routed: u16) -> String {
    let version = shop(&listens.to_string(), 1);
    let (service, _) = version.split_once("    x-wharfie").unwrap();
    let service = service.replace("httpd -f", &format!("httpd -f -p {listens}"));
    format!(
        "{service}    healthcheck: {{test: wget -qO /dev/null 127.0.0.1:{listens}{PAGE}, interval: 1s, start_period: 1h}}
    x-wharfie: {{ingress: {{host: shop, port: {routed}}}}}"
    )
}

#[test]
fn a_release_changes_its_port_without_a_failed_request() {
    let Some(cluster) = Cluster::standalone(1, "ports", &with_ports(80, 80)) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    wait_until(|| begin_request(h1, PAGE, "80"));
    without_failed_requests(cluster.nodes(), PAGE, || {
        h1.write("compose.yaml", &with_ports(8080, 8080));
        h1.ok("up -d");
        begin_request(h1, PAGE, "8080").unwrap();
        h1.ok("undo");
        begin_request(h1, PAGE, "80").unwrap();
        h1.write("compose.yaml", &with_ports(80, 81));
        h1.fails(1, "up -d")
            .says(["would lead to port 81", "listens at 80"]);
    });
}

#[test]
#[ignore = "make test-long"]
fn long_a_healthy_release_with_a_wrong_port_goes_back_without_a_failed_request() {
    let Some(cluster) = Cluster::new(2, "wrong", &with_ports(80, 80)) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d --wait");
    for node in cluster.nodes() {
        wait_until(|| begin_request(node, PAGE, "80"));
    }
    without_failed_requests(cluster.nodes(), PAGE, || {
        h1.write("compose.yaml", &with_ports(8080, 8081));
        let mut up = h1.start("up -d");
        // The port has longer than a command of a test.
        throughout(Duration::from_secs(90), || {
            ensure!(up.is_running(), "{}", up.stderr());
            Ok(())
        })
        .unwrap();
        up.wait_for_exit().has_code(1).says([
            "the rollout of web was rolled back",
            "has not opened the port of its route",
        ]);
        begin_request(h1, PAGE, "80").unwrap();
    });
}

#[test]
fn undo_returns_its_anonymous_volume_to_a_removed_orphan() {
    let service =
        "{image: busybox, init: true, command: sleep 1000, network_mode: none, volumes: [/data]}";
    let Some(cluster) = Cluster::standalone(
        1,
        "orphan",
        &format!("services: {{a: {service}, b: {service}}}"),
    ) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.sh("b", "touch /data/kept");
    h1.write("compose.yaml", &format!("services: {{a: {service}}}"));
    h1.ok("up -d --remove-orphans");
    h1.ok("up -d");
    h1.ok("undo");
    h1.ok("-p orphan exec -T b test -e /data/kept");
}

#[test]
fn a_service_with_data_pauses_and_a_kill_is_named() {
    let compose = |command: &str| {
        format!(
            "
services:
  db:
    image: busybox
    command: {command}
    stop_grace_period: 1s
    network_mode: none
    volumes: [data:/data]
    deploy: {{replicas: 2, update_config: {{monitor: 1s}}}}
volumes: {{data: }}"
        )
    };
    let Some(cluster) = Cluster::standalone(1, "kept", &compose("sleep 1000")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.write("compose.yaml", &compose("sleep 2000"));
    h1.ok("up -d").says(["an old container was killed"]);
    h1.write("compose.yaml", &compose("'false'"));
    h1.fails(1, "up -d").says([
        "the rollout of db is paused",
        "it may have changed its data",
    ]);
    h1.ok("undo");
    assert_eq!(h1.ok("ps -q").lines().len(), 2);
}

#[test]
fn a_renamed_service_serves_on_after_its_migration_has_failed() {
    let migrated = |name: &str, command: &str| {
        let compose = shop(name, 1).replace("  web:", &format!("  {name}:"));
        compose.replace(
            "x-wharfie: {",
            &format!("x-wharfie: {{before-rollout: '{command}', "),
        )
    };
    let Some(cluster) = Cluster::standalone(1, "renamed", &migrated("old", "true")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    wait_until(|| begin_request(h1, PAGE, "old"));
    without_failed_requests(cluster.nodes(), PAGE, || {
        h1.write("compose.yaml", &migrated("new", "false"));
        h1.fails(1, "up -d --remove-orphans");
        begin_request(h1, PAGE, "old").unwrap();
    });
    h1.write("compose.yaml", &migrated("new", "true"));
    h1.ok("up -d --remove-orphans");
    wait_until(|| begin_request(h1, PAGE, "new"));
    h1.ok("ps -a").never_says("renamed-old");

    let history = h1.ok("history").stdout;
    let rival = "  rival: {image: busybox, x-wharfie: {ingress: {host: shop, port: 80}}}\n";
    h1.write("compose.yaml", &(migrated("new", "echo refused") + rival));
    h1.fails(1, "up -d").never_says("before-rollout");
    assert_eq!(h1.ok("history").stdout, history);

    // The first `undo` gives the failed release up, and the second takes back the one before it.
    h1.write("compose.yaml", &migrated("new", "false"));
    h1.fails(1, "up -d");
    h1.ok("undo");
    h1.ok("undo");
    wait_until(|| begin_request(h1, PAGE, "old"));

    h1.write("compose.yaml", &migrated("old", "sleep 1000"));
    let mut up = h1.start("up -d");
    up.says("before-rollout running");
    h1.run("status").never_says("was interrupted");
    up.interrupt();
    up.wait_for_exit();
    wait_until(|| {
        let status = h1.run("status");
        ensure!(status.stdout.contains("old was not rolled out"), "{status}");
        Ok(())
    });
}
