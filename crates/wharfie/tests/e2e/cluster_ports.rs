//! Every node answers at published ports, whichever node runs the tasks.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use anyhow::{Result, ensure};
use wharfie_lab::{Lab, Machine, throughout};

use crate::cluster::{Cluster, Node};
use crate::connections::{Connection, LINE_PORT, LineServer};
use crate::echo::{ask_http, http_echo_service};
use crate::stack::wait_until;

const WEB: &str = concat!(
    http_echo_service!("exec httpd -f -h /w"),
    "services:
  web:
    <<: *serve
    ports: ['18080:80', '18082:9000', {target: 80, published: '18081', mode: host}]
    deploy: {replicas: 2, placement: {constraints: [node.hostname != h3]}}
"
);

/// Asks a node several times. Returns the names of all tasks that answered, and all client addresses that
/// they saw.
fn ask_repeatedly(
    from: &wharfie_lab::Machine,
    node: &Node,
    port: u16,
) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
    let each = (0..6).map(|_| ask_http(from, node.host.address(), port));
    Ok(each.collect::<Result<Vec<_>>>()?.into_iter().unzip())
}

#[test]
fn every_node_answers_and_keeps_the_client_address() {
    let builder = Lab::builder().hosts(3).client("user");
    let Some(cluster) = Cluster::with_lab(builder, "doors", WEB) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    let user = cluster.lab().client("user").unwrap();
    h1.ok("up -d");
    // On every node, even without a task of its own, both tasks answer and see the client's own address.
    let own = BTreeSet::from([user.address().to_string()]);
    for node in [h1, h2, h3] {
        wait_until(|| {
            let (tasks, clients) = ask_repeatedly(&user, node, 18080)?;
            ensure!(tasks.len() == 2, "{tasks:?}");
            ensure!(clients == own, "{clients:?}");
            Ok(())
        });
    }
    // Programs on the nodes themselves reach the port too.
    for node in [h1, h3] {
        wait_until(|| ask_http(&node.host, Ipv4Addr::LOCALHOST, 18080));
        wait_until(|| ask_http(&node.host, node.host.address(), 18080));
    }
    // A task reaches the port at its own node, also when it is its turn to answer and bridges pass iptables.
    h1.program("sysctl", "-qw net.bridge.bridge-nf-call-iptables=1")
        .has_code(0);
    let number = h1.names()[0].rsplit('-').next().unwrap().to_owned();
    let ask = format!(
        "for i in 1 2 3 4; do printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 5 {} 18080 | grep -q HTTP || exit 1; done",
        h1.host.address()
    );
    h1.ok(["exec", "-T", "--index", &number, "web", "sh", "-c", &ask]);
    // With `mode: host`, only the nodes with a task publish the port.
    for node in [h1, h2] {
        let (tasks, clients) = ask_repeatedly(&user, node, 18081).unwrap();
        assert_eq!((tasks.len(), &clients), (1, &own));
    }
    assert!(ask_http(&user, h3.host.address(), 18081).is_err());
    h3.ok("ps").says(["0.0.0.0:18080->80/tcp"]);
    h2.ok("port web 80").says(["0.0.0.0:18080"]);
    let trace = format!("network trace {} h3 --port 18080", user.address());
    h1.ok(trace.as_str()).says([
        "port 18080/tcp of h3",
        "doors/web publishes it: port 80 of 2 tasks in turn",
        "a process listens at 80/tcp",
    ]);

    check_connections_without_agents(&cluster, &user);

    // Without the `mode: host` port, a node can run several tasks.
    h2.write(
        "more.yaml",
        &WEB.replace(", {target: 80, published: '18081', mode: host}", "")
            .replace("replicas: 2", "replicas: 4"),
    );
    h2.ok("-f more.yaml up -d");
    for node in [h1, h2, h3] {
        wait_until(|| {
            let (tasks, _) = ask_repeatedly(&user, node, 18080)?;
            ensure!(tasks.len() == 4, "{tasks:?}");
            Ok(())
        });
    }

    // Another stack cannot publish the same port, and learns which stack has it.
    h3.write(
        "other/compose.yaml",
        "services: {web: {image: busybox, command: sleep 1000, ports: ['18080:80']}}",
    );
    h3.fails(1, "-p other -f other/compose.yaml up -d")
        .says(["every node publishes 18080/tcp for doors/web already"]);

    // A lost host takes its tasks with it, but not the published port.
    h2.host.machine().cut().unwrap();
    wait_until(|| {
        let (tasks, _) = ask_repeatedly(&user, h3, 18080)?;
        ensure!(!tasks.is_empty());
        Ok(())
    });
    h2.host.machine().heal().unwrap();
    h1.wait_to_see(h2, "up");
    h1.ok("down -t 0");
    for node in [h1, h2, h3] {
        wait_until(|| {
            let left = node.host.machine().http_get("http://127.0.0.1:18080/");
            ensure!(left.is_err(), "the port still answers");
            let networks = node.host.engine().api("GET", "/networks", None)?;
            ensure!(!networks.to_string().contains("doors"), "{networks}");
            Ok(())
        });
    }
}

/// Open connections survive when agents are killed and started again, both to a service's address and to a
/// published port. This holds even if the new agents rewrite the rules.
fn check_connections_without_agents(cluster: &Cluster, user: &Machine) {
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    let tasks = [h1, h2].map(|node| {
        let names = node.names();
        names.into_iter().find(|n| n.contains("-web-")).unwrap()
    });
    let _talkers = [h1, h2].map(|node| {
        let own = &tasks[usize::from(std::ptr::eq(node, h2))];
        LineServer::start(node, own).unwrap()
    });
    // A task would get its own address, and not the service's.
    let at = h1.run("run --rm -T web ping -c 1 -W 1 web").stdout;
    let at = at.split(['(', ')']).nth(1).unwrap();
    let address: SocketAddr = format!("{at}:{LINE_PORT}").parse().unwrap();
    let port = SocketAddr::new(h1.host.address().into(), 18082);
    // Each connection must lead to the other host.
    let there = |mut connection: Connection| {
        ensure!(
            connection.server_name()? == tasks[1],
            "the local task answers"
        );
        Ok(connection)
    };
    let mut connections = [
        wait_until(|| there(Connection::from_container(h1, &tasks[0], address)?)),
        wait_until(|| there(Connection::from_machine(user, port)?)),
    ];
    let mut check_connections = || {
        for connection in &mut connections {
            assert_eq!(connection.server_name().unwrap(), tasks[1]);
        }
    };
    // All agents are killed at once. An agent that is left would soon declare the others dead and move their
    // tasks.
    [h1, h2, h3].into_iter().for_each(Node::kill_agent);
    check_connections();
    [h1, h2, h3].into_iter().for_each(Node::start_agent);
    cluster.wait_until_all_up();
    check_connections();
    // With `affinity: client`, a client always reaches the same task, whichever node it asks.
    h1.write(
        "stay.yaml",
        &format!("{WEB}x-wharfie: {{affinity: client}}\n"),
    );
    h1.ok("-f stay.yaml up -d");
    wait_until(|| {
        let mut servers = BTreeSet::new();
        for node in [h1, h2, h3] {
            servers.extend(ask_repeatedly(user, node, 18080)?.0);
        }
        ensure!(servers.len() == 1, "{servers:?}");
        Ok(())
    });
    check_connections();
}

/// A port that a program of the host uses stays with that program. The other nodes publish it.
#[test]
fn a_port_that_the_host_uses_is_left_alone() {
    let Some(cluster) = Cluster::new(2, "taken", WEB) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.host
        .machine()
        .run("busybox", ["httpd", "-p", "18080", "-h", "/usr/share"])
        .unwrap();
    h1.write(
        "compose.yaml",
        &WEB.replace("constraints: [node.hostname != h3]", "")
            .replace(", {target: 80, published: '18081', mode: host}", ""),
    );
    h1.ok("up -d");
    wait_until(|| ask_http(&h1.host, h1.host.address(), 18080));
    let (status, _) = h1
        .host
        .machine()
        .http_get(&format!("http://{}:18080/cgi-bin/who", h2.host.address()))
        .unwrap();
    assert_eq!(status, 404, "the program of the host answers");
    wait_until(|| {
        let log = h2.log();
        ensure!(
            log.contains("port 18080/tcp of taken/web is not published here"),
            "{log}"
        );
        let output = h1.run("network trace h1 h2 --port 18080");
        ensure!(
            output
                .stdout
                .contains("another program on this host uses it"),
            "{output}"
        );
        Ok(())
    });
}

/// A service stays reachable while the agent of its host is away, whether it was stopped or killed.
#[test]
fn services_are_reachable_while_their_agent_is_away() {
    let builder = Lab::builder().hosts(2).client("user");
    let bound = WEB.replace("replicas: 2", "replicas: 1");
    let bound = bound.replace("hostname != h3", "hostname == h2");
    let Some(cluster) = Cluster::with_lab(builder, "left", &bound) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let user = cluster.lab().client("user").unwrap();
    let ask = || ask_http(&user, h1.host.address(), 18080);
    h1.ok("up -d");
    // The agents complete the way a moment after the task has started.
    wait_until(|| throughout(Duration::from_secs(2), || ask().map(drop)));
    for end in [Node::stop_agent, Node::kill_agent] {
        end(h2);
        h1.wait_to_see(h2, "down");
        for _ in 0..5 {
            ask().unwrap();
        }
        h2.start_agent();
        cluster.wait_until_all_up();
    }
}

/// A host that shuts down gets no new connections once its agent has stopped.
#[test]
fn a_graceful_shutdown_loses_no_request() {
    let builder = Lab::builder().hosts(2).client("user");
    let spread = WEB.replace("constraints: [node.hostname != h3]", "");
    let Some(cluster) = Cluster::with_lab(builder, "orderly", &spread) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let user = cluster.lab().client("user").unwrap();
    // This `systemctl` reports that the host is shutting down.
    let systemctl = h2.path("bin/systemctl");
    h2.write("bin/systemctl", "#!/bin/sh\necho stopping\n");
    std::fs::set_permissions(&systemctl, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}:{path}", systemctl.parent().unwrap().display());
    h2.stop_agent();
    h2.spawn_agent_with_env(&[("PATH", &path)]);
    cluster.wait_until_all_up();
    h1.ok("up -d");
    wait_until(|| {
        let (tasks, _) = ask_repeatedly(&user, h1, 18080)?;
        ensure!(tasks.len() == 2, "{tasks:?}");
        Ok(())
    });
    h2.stop_agent();
    // The container still runs, but gets no new requests.
    let (tasks, _) = ask_repeatedly(&user, h1, 18080).unwrap();
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    h2.host.power_off().unwrap();
    ask_repeatedly(&user, h1, 18080).unwrap();
}
