//! Networks that are impossible or fail are reported, with the cause.

use anyhow::ensure;

use crate::cluster::{Cluster, Node};
use crate::stack::{text, wait_until};

const BASE: &str = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000}
services:
  a: {<<: *base, deploy: {placement: {constraints: [node.hostname == h1]}}}
  b: {<<: *base, deploy: {placement: {constraints: [node.hostname == h2]}}}
";

/// A compose file with these services, and one subnet for all of them.
fn with_subnet(subnet: &str) -> String {
    format!("{BASE}networks: {{default: {{ipam: {{config: [{{subnet: {subnet}}}]}}}}}}\n")
}

fn check_ping(node: &Node, from: &str, to: &str) -> anyhow::Result<()> {
    let output = node.run(["exec", "-T", from, "ping", "-c", "1", "-W", "2", to]);
    ensure!(output.status.success(), "{output}");
    Ok(())
}

#[test]
fn network_that_is_impossible_is_refused_with_the_reason() {
    let Some(cluster) = Cluster::new(2, "bad", &with_subnet("10.66.0.0/16")) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // A route of the other host overlaps the subnet.
    let route = [
        "route",
        "add",
        "10.66.7.0/24",
        "dev",
        h2.host.machine().interface(),
    ];
    h2.program("ip", &route[..]).has_code(0);
    wait_until(|| {
        let known = h1.agent_get("/v1/nodes")?.to_string();
        ensure!(known.contains("10.66.7.0/24"), "{known}");
        Ok(())
    });
    h1.fails(1, "up -d").says([
        "network bad_default: subnet 10.66.0.0/16 overlaps the route 10.66.7.0/24 dev",
        "on h2; choose another subnet",
    ]);
    h2.program("ip", "route del 10.66.7.0/24").has_code(0);
    assert!(h1.names().is_empty());
    h1.ok("network ls -q --filter scope=cluster")
        .never_says("bad_default");

    // This subnet is so small that it has a single part. The second host gets none.
    h1.write("compose.yaml", &with_subnet("10.67.0.0/29"));
    let refused = h1.run("up -d");
    assert!(!refused.status.success(), "{refused}");
    refused.says([
        "network bad_default: all",
        "of 10.67.0.0/29 are taken by nodes (h",
    ]);
    wait_until(|| {
        let output = h1.ok("status");
        ensure!(
            output.stdout.contains("of 10.67.0.0/29 are taken by nodes"),
            "{output}"
        );
        Ok(())
    });
    let quiet = h1.fails(1, "status --quiet");
    assert!(!quiet.stderr.is_empty());
    let found = h2.ok("network inspect bad_default").json();
    assert!(
        found[0]["Faults"]
            .to_string()
            .contains("are taken by nodes"),
        "{found:#}"
    );
    // Two stacks cannot have the same subnet, whatever their hosts.
    h2.write("twin.yaml", &with_subnet("10.67.0.0/24"));
    h2.fails(1, "-p twin -f twin.yaml up -d")
        .says(["network twin_default: subnet 10.67.0.0/24 overlaps network bad_default (10.67.0.0/29); choose another subnet"]);
    h1.ok("down -t 0");
    wait_until(|| {
        let output = h1.ok("status");
        ensure!(output.stdout.contains("All is well"), "{output}");
        Ok(())
    });
}

#[test]
fn network_faults_of_a_node_are_reported_until_they_are_over() {
    let Some(cluster) = Cluster::new(2, "vx", BASE) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_ping(h1, "a", "b"));
    let row = h1
        .ok("network ls --format json --filter name=vx_default")
        .json();
    let vni = row["VNI"].as_u64().unwrap();
    // On one host, a foreign device takes the place of Wharfie's.
    let script = format!(
        "ip link del $(ip -o link | grep -o 'wvx[0-9a-f]*' | head -1) && \
         ip link add foreign0 type vxlan id {vni} dstport 4789 nolearning && ip link set foreign0 up"
    );
    wait_until(|| {
        // The agent may restore its device first.
        let done = h2.program("sh", ["-c", &script]);
        ensure!(done.status.success(), "{done}");
        Ok(())
    });
    wait_until(|| {
        let output = h1.ok("status");
        let why = "node h2: network vx_default: the VXLAN device foreign0";
        ensure!(output.stdout.contains(why), "{output}");
        Ok(())
    });
    let faults = h1.ok("network inspect vx_default").json()[0]["Faults"].to_string();
    assert!(faults.contains("foreign0"), "{faults}");
    h1.fails(1, "network trace a b")
        .says(["node h1 to h2", "node h2 says", "foreign0"]);
    // The tasks on that host keep running, and reach each other.
    h2.ok("up -d --scale b=2");
    assert!(h2.ok("ps").stdout.contains("vx-b-1"));
    wait_until(|| check_ping(h2, "b", "b"));
    h2.program("ip", "link del foreign0").has_code(0);
    wait_until(|| check_ping(h1, "a", "1.b"));
    wait_until(|| {
        let output = h1.ok("status");
        ensure!(output.stdout.contains("All is well"), "{output}");
        Ok(())
    });
    h1.ok("network trace a b");
}

#[test]
fn network_works_behind_a_host_firewall_or_names_the_blocked_pair() {
    let Some(cluster) = Cluster::new(2, "wall", BASE) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let load_firewall = |ports: &str| {
        let rules = format!(
            "table inet host; delete table inet host; table inet host {{ chain input {{ \
             type filter hook input priority 0; policy drop; iif lo accept; \
             ct state established,related udp dport != 4790 accept; \
             ct state established,related meta l4proto tcp accept; udp dport {{ {ports} }} accept; }}; }}"
        );
        h2.program("nft", [rules.as_str()]).has_code(0);
    };
    load_firewall("7700, 4790");
    h1.ok("up -d");
    wait_until(|| check_ping(h2, "b", "a"));
    h1.ok("network trace a b").never_says("no probe");

    // Without the port of encrypted packets, a trace knows at once, and the status soon.
    load_firewall("7700");
    let why = "containers on h1 and h2 cannot reach each other";
    h2.fails(1, "network trace a b")
        .says([why, "allow 4790/udp"]);
    let status = wait_until(|| {
        let output = h1.run("status");
        ensure!(output.stdout.contains(why), "{output}");
        Ok(output)
    });
    status.says(["1 problem", "firewall drops 4790/udp between"]);
    let (_, metrics) = crate::metrics::get(h1, "/metrics", "").unwrap();
    let metrics = String::from_utf8_lossy(&metrics).into_owned();
    assert!(
        metrics.contains("wharfie_cluster_path_broken{node="),
        "{metrics}"
    );

    // The reload removes the agent's rules too.
    load_firewall("7700, 4790");
    wait_until(|| check_ping(h2, "b", "a"));
    wait_until(|| {
        let output = h1.ok("status");
        ensure!(output.stdout.contains("All is well"), "{output}");
        Ok(())
    });
    h1.ok("down -t 0");
    wait_until(|| {
        let rules = h2.program("nft", "list table inet host");
        ensure!(!rules.stdout.contains("wharfie"), "{rules}");
        Ok(())
    });
}

#[test]
fn network_addresses_that_are_taken_are_reported() {
    let file = "
services:
  a: {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000,
      deploy: {placement: {constraints: [node.hostname == h1]}},
      networks: {default: {ipv4_address: 10.69.0.9}}}
  b: {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000,
      deploy: {placement: {constraints: [node.hostname == h2]}},
      networks: {default: {ipv4_address: 10.69.0.9}}}
networks: {default: {ipam: {config: [{subnet: 10.69.0.0/16}]}}}
";
    let Some(cluster) = Cluster::new(2, "fixed", file) else {
        return;
    };
    let h2 = cluster.node(2);
    let why = "fixed/b/1 waits: 10.69.0.9 on network fixed_default belongs to fixed/a/1";
    h2.fails(1, "up -d").says([why]);
    wait_until(|| {
        let output = h2.ok("status");
        ensure!(output.stdout.contains(why), "{output}");
        Ok(())
    });
    assert!(h2.containers().is_empty(), "{:?}", h2.containers());
    // A service without tasks needs no address, so the other one gets it.
    h2.ok("up -d --scale a=0");
    let states = |node: &Node| {
        node.containers()
            .iter()
            .map(|c| text(&c["State"]))
            .collect()
    };
    wait_until(|| {
        let all: [Vec<String>; 2] = [states(cluster.node(1)), states(h2)];
        ensure!(all == [vec![], vec!["running".to_owned()]], "{all:?}");
        Ok(())
    });
    h2.ok("status");
}

/// Makes programs believe that the kernel has no nftables.
const NO_NFTABLES: &str = r"
#define _GNU_SOURCE
#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int socket(int domain, int type, int protocol) {
    if (domain == AF_NETLINK && protocol == NETLINK_NETFILTER) {
        errno = EPROTONOSUPPORT;
        return -1;
    }
    return syscall(SYS_socket, domain, type, protocol);
}
";

const PLAIN: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
x-here: &here {placement: {constraints: [node.hostname == h2]}}
services:
  a: {<<: *base, hostname: on-a, deploy: {placement: {constraints: [node.hostname == h1]}}}
  b: {<<: *base, hostname: on-b, deploy: *here}
  walled: {<<: *base, deploy: *here, x-wharfie: {firewall: {ingress: [{protocol: tcp, ports: [80]}]}}}
  deep: {<<: *base, deploy: *here, networks: [inner]}
networks: {inner: {internal: true}}
";

/// A host without nftables runs what works there, and refuses what would not be safe.
#[test]
fn network_works_without_nftables_where_it_is_safe() {
    let Some(cluster) = Cluster::standalone(2, "plain", PLAIN) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h2.stop_agent();
    h2.write("without.c", NO_NFTABLES);
    let library = h2.path("without.so").display().to_string();
    let built = h2.program("cc", ["-shared", "-fPIC", "-o", &library, "without.c"]);
    built.has_code(0);
    h2.spawn_agent_with_env(&[("LD_PRELOAD", &library)]);
    wait_until(|| h2.agent_get("/v1/info"));
    h2.join(h1);
    cluster.wait_until_all_up();
    h1.ok("up -d a b");
    for (service, why) in [
        ("walled", "has a firewall"),
        ("deep", "is on the internal network plain_inner"),
    ] {
        let why =
            format!("{service} {why}, which h2 does not support: this kernel has no nftables");
        h1.fails(1, ["up", "-d", service]).says([why.as_str()]);
    }
    wait_until(|| {
        let there = h2.names();
        ensure!(there == ["plain-b-1"], "{there:?}");
        Ok(())
    });
    // Both services reach each other. Where necessary, a name leads directly to the tasks.
    let get = |from: &str, to: &str| {
        let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {to} 80 | tail -n 1");
        let output = h1.run(["exec", "-T", from, "sh", "-c", &ask]);
        output.stdout.trim().to_owned()
    };
    wait_until(|| {
        for (from, to) in [("a", "b"), ("b", "a"), ("b", "b")] {
            let output = get(from, to);
            ensure!(
                output == format!("on-{to}"),
                "{from} gets {output:?} from {to}"
            );
        }
        Ok(())
    });
    let observed = h1.inspect("a-1");
    let own = text(&observed["NetworkSettings"]["Networks"]["plain_default"]["IPAddress"]);
    h1.ok(["exec", "-T", "b", "nslookup", "-type=A", "a"])
        .says([own.as_str()]);
    wait_until(|| {
        let output = h1.run("status");
        ensure!(
            output
                .stdout
                .contains("node h2: this kernel has no nftables"),
            "{output}"
        );
        Ok(())
    });
}

#[test]
fn the_loss_of_the_engines_rules_is_reported_until_it_restarts() {
    let compose = "services: {web: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, restart: always}}";
    let Some(cluster) = Cluster::standalone(1, "flushed", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.stop_agent();
    h1.host.machine().run("nft", ["flush", "ruleset"]).unwrap();
    h1.start_agent();
    crate::boot_files::wait_for_status(
        h1,
        &[
            "Docker's packet rules were removed",
            "systemctl restart docker",
        ],
    );

    h1.host.engine().restart().unwrap();
    wait_until(|| {
        let output = h1.run("status");
        ensure!(output.stdout.contains("All is well"), "{output}");
        Ok(())
    });
}
