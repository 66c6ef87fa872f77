//! Traffic between containers on different hosts is encrypted on its way.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use wharfie_lab::{Capture, throughout};
use wharfie_tunnel::{Client, PublicKey};

use crate::cluster::{Cluster, Node};
use crate::stack::{agent_env, text, wait_until};

const SECRET: &str = "nobody-is-to-read-this-word";

const PAIR: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
services:
  web:
    <<: *base
    hostname: nobody-is-to-read-this-word
    command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
    deploy: {placement: {constraints: [node.hostname == h1]}}
  client: {<<: *base, command: sleep 1000, deploy: {placement: {constraints: [node.hostname == h2]}}}
";

/// Source and destination port, as in a UDP header.
fn port_bytes(from: u16, to: u16) -> Vec<u8> {
    [from.to_be_bytes(), to.to_be_bytes()].concat()
}

/// VXLAN packets of the stack's network that were sent in cleartext (RFC 7348, section 5), in hexadecimal.
fn cleartext_packets(node: &Node, capture: &Capture) -> Vec<String> {
    let found = node.host.engine().api("GET", "/networks", None).unwrap();
    let options = found.as_array().into_iter().flatten();
    let bridge = options.filter_map(|n| n["Options"]["com.docker.network.bridge.name"].as_str());
    let vni = bridge.filter_map(|b| b.strip_prefix("wbr")).next().unwrap();
    let vni = u32::from_str_radix(vni, 16).unwrap().to_be_bytes();
    let packets = capture.those_with(&[8, 0, 0, 0, vni[1], vni[2], vni[3], 0]);
    let hex = |packet: &Vec<u8>| {
        packet
            .iter()
            .take(110)
            .map(|b| format!("{b:02x}"))
            .collect()
    };
    packets.iter().map(hex).collect()
}

/// The client on the second host fetches the page of the server on the first.
fn fetch_secret(node: &Node) -> Result<()> {
    let ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | timeout 4 nc -w 2 web 80 | tail -n 1";
    let output = node.run(["exec", "-T", "client", "sh", "-c", ask]);
    ensure!(output.stdout.trim() == SECRET, "{output}");
    Ok(())
}

/// The same by IP address, which works without any agent.
fn fetch_secret_by_address(server: &Node, client: &Node) -> Result<()> {
    let of = |node: &Node, service: &str| {
        let target = format!("/containers/sealed-{service}-1/json");
        node.host.engine().api("GET", &target, None)
    };
    let network = &of(server, "web")?["NetworkSettings"]["Networks"]["sealed_default"];
    let address = network["IPAddress"].as_str().unwrap_or_default();
    let pid = of(client, "client")?["State"]["Pid"].to_string();
    let ask =
        format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 5 {address} 80 | tail -n 1");
    let mut command = std::process::Command::new("nsenter");
    command.args(["-t", &pid, "-n", "sh", "-c", &ask]);
    let output = command.output()?;
    ensure!(
        String::from_utf8_lossy(&output.stdout).trim() == SECRET,
        "{output:?}"
    );
    Ok(())
}

fn apply_settings(cluster: &Cluster, settings: &str) {
    for node in cluster.nodes() {
        node.write("wharfie.toml", settings);
        node.ok("reload");
    }
}

/// Adds an address to a host.
fn add_address(node: &Node, address: &str) {
    let add = format!("address add {address}/32 dev lo");
    node.program("ip", add.as_str()).has_code(0);
}

/// A client for the tunnel process of a node.
fn tunnel(node: &Node) -> Client {
    let [(_, socket), _] = agent_env(&node.host);
    Client::at(&socket.with_extension("tunnel"))
}

/// The address from which a node sends tunnelled packets, according to its report.
fn underlay_address(node: &Node) -> String {
    let nodes = node.agent_get("/v1/nodes").unwrap_or_default();
    let nodes = nodes.as_array().into_iter().flatten();
    let mut own = nodes.filter(|n| n["name"] == node.name());
    own.next()
        .map_or_else(String::new, |n| text(&n["report"]["underlay"]))
}

fn key(node: &Node) -> Result<PublicKey> {
    let state = tunnel(node).get().context("no tunnel")?;
    let key = state.private_key.context("the tunnel has no key")?;
    Ok(key.public())
}

#[test]
fn traffic_between_hosts_is_encrypted() {
    let Some(cluster) = Cluster::standalone(2, "sealed", PAIR) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // Virtual machines often all have this address. It leads to none of the others, and comes before the
    // address that does.
    for node in cluster.nodes() {
        add_address(node, "10.0.2.15");
    }
    h2.join(h1);
    cluster.wait_until_all_up();
    apply_settings(&cluster, "network-encrypt = \"always\"\n");
    let capture = cluster.lab().capture().unwrap();
    h1.ok("up -d");
    wait_until(|| fetch_secret(h2));
    for node in cluster.nodes() {
        node.ok("network trace client web").says(["encrypted, to"]);
    }
    assert!(
        capture.with(&port_bytes(4790, 4790)) > 0,
        "nothing was encrypted"
    );
    assert!(
        cleartext_packets(h1, &capture).is_empty(),
        "in cleartext: {:#?}",
        cleartext_packets(h1, &capture)
    );
    assert_eq!(capture.with(SECRET.as_bytes()), 0, "the secret is readable");

    // The doctor recognises the tunnel and the kernel's devices.
    let engine = format!("unix://{}", h1.host.engine().socket().display());
    h1.run(["-H", &engine, "doctor"])
        .says(["ok       port 4789/udp", "ok       port 4790/udp"])
        .never_says("as root");

    // Traffic continues without the agents.
    cluster.nodes().iter().for_each(Node::kill_agent);
    fetch_secret_by_address(h1, h2).unwrap();
    let keys = [h1, h2].map(|node| key(node).unwrap());
    // It also continues while one agent is back and has not heard from the other.
    h1.start_agent();
    throughout(Duration::from_secs(4), || fetch_secret_by_address(h1, h2)).unwrap();
    h2.start_agent();
    cluster.wait_until_all_up();
    wait_until(|| fetch_secret(h2));
    assert_eq!(
        [h1, h2].map(|node| key(node).unwrap()),
        keys,
        "a new agent keeps the tunnel's key"
    );

    assert!(
        cleartext_packets(h1, &capture).is_empty(),
        "in cleartext: {:#?}",
        cleartext_packets(h1, &capture)
    );

    // A stopped tunnel is replaced, and nothing is sent in cleartext meanwhile.
    tunnel(h1).stop().unwrap();
    wait_until(|| fetch_secret(h2));
    assert!(
        cleartext_packets(h1, &capture).is_empty(),
        "in cleartext: {:#?}",
        cleartext_packets(h1, &capture)
    );
    assert_eq!(capture.with(SECRET.as_bytes()), 0, "the secret is readable");

    let usual = underlay_address(h2);
    // A node that is told to send from an address it does not have reports that.
    let settings = "network-encrypt = \"always\"\nnetwork-address = \"192.0.2.99\"\n";
    h2.write("wharfie.toml", settings);
    h2.ok("reload");
    let why = "`network-address` is 192.0.2.99, which is not an address of this host";
    wait_until(|| {
        let output = h1.run("status");
        ensure!(output.stdout.contains(why), "{output}");
        Ok(())
    });
    h1.fails(1, "network trace web client")
        .says(["node h2 says", why]);

    // A host moves to another address and back. Its peers accept its key for the new address.
    let moved = "192.0.2.1";
    add_address(h2, moved);
    let via = ["route", "add", moved, "via", &usual];
    h1.program("ip", &via[..]).has_code(0);
    for (at, settings) in [
        (moved, &format!("network-address = {moved:?}\n")[..]),
        (&usual, ""),
    ] {
        h2.write(
            "wharfie.toml",
            &format!("network-encrypt = \"always\"\n{settings}"),
        );
        h2.ok("reload");
        wait_until(|| {
            ensure!(
                underlay_address(h2) == at,
                "the node sends from {}",
                underlay_address(h2)
            );
            let peers = tunnel(h1).get()?.peers;
            let allowed: Vec<String> = peers
                .iter()
                .flat_map(|p| &p.allowed)
                .map(ToString::to_string)
                .collect();
            ensure!(allowed.iter().any(|a| a.starts_with(at)), "{allowed:?}");
            fetch_secret(h2)
        });
    }
    assert!(
        cleartext_packets(h1, &capture).is_empty(),
        "in cleartext: {:#?}",
        cleartext_packets(h1, &capture)
    );

    // If one node refuses encryption and the other requires it, they exchange no packets.
    h1.write("wharfie.toml", "network-encrypt = \"never\"\n");
    h1.ok("reload");
    wait_until(|| {
        ensure!(fetch_secret(h2).is_err(), "h1 still answers");
        let log = h2.log();
        ensure!(
            log.contains("the other node has no encryption key"),
            "{log}"
        );
        Ok(())
    });
    // Every node gives this reason, for both directions.
    for node in cluster.nodes() {
        for (from, to) in [("client", "web"), ("web", "client")] {
            let why = "h2 requires encryption (`network-encrypt`), and h1 has no encryption key";
            node.fails(1, ["network", "trace", from, to]).says([why]);
        }
    }
    assert!(
        cleartext_packets(h1, &capture).is_empty(),
        "in cleartext: {:#?}",
        cleartext_packets(h1, &capture)
    );

    // Without encryption, the capture does show the secret.
    apply_settings(&cluster, "network-encrypt = \"never\"\n");
    wait_until(|| fetch_secret(h2));
    assert!(!cleartext_packets(h1, &capture).is_empty() && capture.with(SECRET.as_bytes()) > 0);
    assert!(
        tunnel(h1).get().is_err(),
        "the tunnel ends when no node needs it"
    );

    // The setting can also change while the agents are stopped, in both directions.
    for (setting, is_encrypted) in [("auto", true), ("never", false)] {
        for node in cluster.nodes() {
            node.stop_agent();
            node.write("wharfie.toml", &format!("network-encrypt = {setting:?}\n"));
        }
        cluster.nodes().iter().for_each(Node::start_agent);
        wait_until(|| {
            for node in cluster.nodes() {
                let rules = node.program("ip", "rule").stdout;
                ensure!(rules.contains("4789") == is_encrypted, "{rules}");
                ensure!(tunnel(node).get().is_ok() == is_encrypted);
            }
            fetch_secret(h2)
        });
    }
}

#[test]
fn connections_survive_a_change_of_keys() {
    let Some(cluster) = Cluster::new(2, "keys", PAIR) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    apply_settings(
        &cluster,
        "network-encrypt = \"always\"\nnetwork-key-lifetime = \"4s\"\n",
    );
    h1.ok("up -d");
    wait_until(|| fetch_secret(h2));
    let before = [h1, h2].map(|node| key(node).unwrap());
    let listen = "sleep 1000 | nc -l -p 9000 >/w/heard";
    h1.ok(["exec", "-T", "-d", "web", "sh", "-c", listen]);
    let lines = 150;
    let talk = format!(
        "i=0; while [ $i -lt {lines} ]; do echo line $i; i=$((i+1)); sleep 0.1; done | nc web 9000"
    );
    h2.ok(["exec", "-T", "-d", "client", "sh", "-c", talk.as_str()]);
    wharfie_lab::eventually(Duration::from_secs(90), || {
        let received = h1.run(["exec", "-T", "web", "cat", "/w/heard"]).stdout;
        let whole = (0..lines).all(|n| received.lines().nth(n) == Some(&format!("line {n}")));
        ensure!(whole, "{} lines were received", received.lines().count());
        Ok(())
    })
    .unwrap();
    let after = [h1, h2].map(|node| key(node).unwrap());
    assert!(
        before[0] != after[0] && before[1] != after[1],
        "the keys were not replaced"
    );
}
