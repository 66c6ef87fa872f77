//! The address of a service, while its tasks come and go.

use std::collections::BTreeSet;
use std::net::UdpSocket;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::SharedCluster;
use crate::cluster::{Cluster, Node};
use crate::connections::{Connection, LINE_PORT, LineServer};
use crate::echo::{UDP_PORT, UdpEcho, udp_socket_in};
use crate::stack::{text, wait_until};

const MANY: &str = "
x-web: &web
  image: busybox
  init: true
services:
  web:
    <<: *web
    # It takes its time to end, as what serves somebody does.
    stop_grace_period: 60s
    command: [sh, -c, 'mkdir /w; hostname >/w/index.html; httpd -h /w; trap : TERM; until [ -e /end ]; do sleep 0.1; done']
    deploy: {replicas: 3}
  plain:
    <<: *web
    stop_grace_period: 0s
    command: sleep 1000
    deploy: {replicas: 2, endpoint_mode: dnsrr}
  client: {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000, deploy: {mode: global}}
";

#[test]
fn a_service_address_leads_to_all_tasks() {
    let Some(cluster) = SharedCluster::new("vips", MANY) else {
        return;
    };
    let [h1, h2, _] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let ask = "for i in 1 2 3 4 5 6 7 8 9; do printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 web 80 | tail -n 1; done";
    let servers = |node: &Node| -> BTreeSet<String> {
        let output = node.run(["exec", "-T", "client", "sh", "-c", ask]);
        output.stdout.lines().map(str::to_owned).collect()
    };
    wait_until(|| {
        let servers = servers(h1);
        ensure!(servers.len() == 3, "{servers:?}");
        Ok(())
    });
    // With `endpoint_mode: dnsrr`, the name resolves to all tasks instead.
    wait_until(|| {
        let output = h1.run(["exec", "-T", "client", "nslookup", "-type=A", "plain"]);
        let answers = output
            .stdout
            .lines()
            .filter_map(|l| l.strip_prefix("Address: "));
        let answers: BTreeSet<String> = answers.map(str::to_owned).collect();
        ensure!(answers == addresses(&cluster, "vips-plain-"), "{output}");
        Ok(())
    });
    // With `affinity: client`, a client stays with one task.
    h1.write(
        "stay.yaml",
        &format!("{MANY}x-wharfie: {{affinity: client}}\n"),
    );
    for (file, tasks) in [("stay.yaml", 1), ("compose.yaml", 3)] {
        h1.ok(format!("-f {file} up -d").as_str());
        wait_until(|| {
            let servers = servers(h1);
            ensure!(servers.len() == tasks, "{servers:?}");
            Ok(())
        });
    }
    // A client that keeps sending UDP from one port reaches another task once its own is gone.
    let tasks = [1, 2, 3].map(|n| format!("vips-web-{n}"));
    let each = |n: &String| {
        cluster
            .nodes()
            .iter()
            .find_map(|h| UdpEcho::start(h, n, UDP_PORT).ok())
    };
    let echoes: Vec<UdpEcho> = tasks.iter().filter_map(each).collect();
    assert_eq!(echoes.len(), 3);
    let at = h1.run(["exec", "-T", "client", "ping", "-c", "1", "web"]);
    let at = at.stdout.split(['(', ')']).nth(1).unwrap().to_owned();
    let client = client_container(h1);
    let talk = wait_until(|| {
        let socket = udp_socket_in(h1, &client)?;
        ensure!(
            udp_answering_task(&socket, &at)? != tasks[0],
            "this task will not end"
        );
        Ok(socket)
    });
    // An open connection continues until it ends, although its task is stopping. New connections no longer go
    // to that task.
    let talkers: Vec<LineServer> = tasks
        .iter()
        .filter_map(|n| {
            cluster
                .nodes()
                .iter()
                .find_map(|h| LineServer::start(h, n).ok())
        })
        .collect();
    assert_eq!(talkers.len(), 3);
    let address = format!("{at}:{LINE_PORT}").parse().unwrap();
    let mut connection = wait_until(|| {
        let mut connection = Connection::from_container(h1, &client, address)?;
        ensure!(
            connection.server_name()? != tasks[0],
            "this task will not end"
        );
        Ok(connection)
    });
    let with = connection.server_name().unwrap();
    let mut fewer = h2.start("up -d --scale web=1");
    wait_until(|| {
        let servers = servers(h1);
        ensure!(servers.len() == 1, "{servers:?}");
        Ok(())
    });
    assert_eq!(connection.server_name().unwrap(), with);
    assert!(fewer.is_running(), "`up` waits for the task to end");
    drop(connection);
    for task in &tasks[1..] {
        h1.ok(["exec", "-T", task, "touch", "/end"]);
    }
    fewer.wait_for_exit().has_code(0);
    wait_until(|| {
        ensure!(
            udp_answering_task(&talk, &at)? == tasks[0],
            "a task that has ended still answers"
        );
        Ok(())
    });
}

/// The addresses of all containers with this text in their names, on all nodes.
fn addresses(cluster: &Cluster, name: &str) -> BTreeSet<String> {
    let all = cluster.nodes().iter().flat_map(|n| n.containers());
    let named = all.filter(|c| text(&c["Names"][0]).contains(name));
    let at = |c: Value| text(&c["NetworkSettings"]["Networks"]["vips_default"]["IPAddress"]);
    named.map(at).collect()
}

/// The name of the client's container on a node.
fn client_container(node: &Node) -> String {
    let all = node.containers();
    let names = all.iter().map(|c| text(&c["Names"][0]));
    let mut clients = names.filter(|n| n.contains("-client-"));
    clients.next().unwrap().trim_start_matches('/').to_owned()
}

/// The name of the task that answers by UDP.
fn udp_answering_task(socket: &UdpSocket, at: &str) -> Result<String> {
    let at: std::net::Ipv4Addr = at.parse()?;
    socket.send_to(b"who", (at.to_ipv6_mapped(), UDP_PORT))?;
    let mut reply = [0; 100];
    let (length, _) = socket.recv_from(&mut reply)?;
    let reply = String::from_utf8_lossy(&reply[..length]);
    let task = reply
        .split_whitespace()
        .nth(1)
        .context("the reply is empty")?;
    Ok(task.to_owned())
}

/// The subnet has three slices, and each static address is the one that a node would take for itself in one of them.
/// One of the rounds runs on the stack's coordinator.
#[test]
fn static_addresses_win_over_a_nodes_own() {
    let compose = |node: &str| {
        format!(
            "
x-idle: &idle
  image: busybox
  command: sleep 1000
  stop_grace_period: 0s
  deploy: {{placement: {{constraints: [node.hostname == {node}]}}}}
services:
  a: {{<<: *idle, networks: {{default: {{ipv4_address: 10.72.3.1}}}}}}
  b: {{<<: *idle, networks: {{default: {{ipv4_address: 10.72.3.5}}}}}}
  c: {{<<: *idle, networks: {{default: {{ipv4_address: 10.72.3.9}}}}}}
networks:
  default: {{driver: overlay, ipam: {{config: [{{subnet: 10.72.3.0/28}}]}}}}
"
        )
    };
    let Some(cluster) = SharedCluster::new("pinned", &compose("h1")) else {
        return;
    };
    let h1 = cluster.node(1);
    for node in ["h1", "h2", "h3"] {
        h1.write("compose.yaml", &compose(node));
        h1.ok("up -d");
        h1.ok("exec -T a ping -c 1 10.72.3.9");
        h1.ok("exec -T b ping -c 1 a");
        h1.ok("down");
    }
}
