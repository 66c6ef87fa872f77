//! Firewalls of services, and the commands that explain them.

use anyhow::ensure;

use super::SharedCluster;
use crate::network_commands::{SHOP, check_reachable, fetch_page};
use crate::stack::wait_until;

#[test]
fn network_trace_matches_what_happens() {
    let Some(cluster) = SharedCluster::new("ways", SHOP) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_reachable(h2, "web", "vault"));
    // Each explanation is compared with what happens.
    let output = wait_until(|| {
        let output = h2.run("network trace web vault --port 80");
        ensure!(output.status.success(), "{output}");
        Ok(output)
    });
    output.says([
        "vault is 10.",
        "the service's own address",
        "forwards to task 1 on h2",
        "both are on ways_front",
        "node h1 to h2",
        "x-wharfie.firewall.ingress[0]",
        "accepts 80/tcp",
        "a process listens at 80/tcp",
        "web reaches vault",
    ]);
    let refused = h1.fails(1, "network trace db vault --port 80");
    refused.says([
        "no rule of ingress matches, and it drops 80/tcp",
        "db does not reach vault",
    ]);
    assert_eq!(fetch_page(h1, "db", "vault", 80), "");
    assert!(refused.stderr.is_empty(), "{refused}");
    h1.fails(1, "network trace web db").says([
        "no network in common: ways/web/1 on h1 is on ways_front, ways/db/1 on h2 on ways_back",
    ]);
    assert_eq!(fetch_page(h1, "web", "db", 80), "");
    // The firewall of the vault does not restrict its own connections.
    h1.ok("network trace vault ways/web/1 --port 80")
        .says(["a process listens"]);
    check_reachable(h1, "vault", "web").unwrap();
    h2.fails(1, "network trace vault web --port 81")
        .says(["no process listens at 81/tcp", "open ports: 80"]);
    assert_eq!(fetch_page(h1, "vault", "web", 81), "");
    h1.fails(1, "network trace db 192.0.2.1")
        .says(["internal networks only"]);
    h1.ok("network trace web 192.0.2.1 --port 443")
        .says(["192.0.2.1 is outside"]);
    h1.fails(1, "network trace h1 vault --port 22 --protocol udp")
        .says(["it drops 22/udp"]);
    h1.ok("network trace h1 ways/web/1 --port 80")
        .says(["node h1", "it has 10."]);
    h1.fails(1, "network trace web nobody")
        .says(["`nobody` is not a container, service, node or address"]);
    let odd = h1.fails(2, "network trace web vault --protocol carp");
    odd.says(["\"carp\" is not a protocol"]);
    let json = h2
        .ok("network trace ways-web-1 vault --port 80 --format json")
        .json();
    assert_eq!(json["arrives"], true);
    assert!(json["hops"].as_array().unwrap().len() > 4, "{json}");
    // A service without a running task is not reachable by its name.
    h1.ok("stop vault");
    wait_until(|| {
        let output = h1.run("network trace web vault --port 80");
        ensure!(output.status.code() == Some(1), "{output}");
        let why = "no task of ways/vault is ready";
        ensure!(output.stdout.contains(why), "{output}");
        Ok(())
    });
}

#[test]
fn network_drops_shows_what_firewalls_drop() {
    let Some(cluster) = SharedCluster::new("walled", SHOP) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_reachable(h2, "web", "vault"));
    let packets = |rule: &str| {
        let rows = h1
            .ok("network drops walled/vault --format json")
            .json_lines();
        let row = rows
            .iter()
            .find(|r| r["rule"] == rule && r["direction"] == "ingress");
        row.and_then(|r| r["packets"].as_u64()).unwrap_or_default()
    };
    wait_until(|| {
        ensure!(packets("ingress[0]") > 0, "nothing is accepted");
        Ok(())
    });
    let before = packets("default");
    let mut follow = h1.start("network drops --follow walled/vault");
    wait_until(|| {
        assert_eq!(fetch_page(h1, "db", "vault", 80), "");
        let output = follow.stdout();
        ensure!(
            output.contains("walled-vault-1  ingress default dropped tcp from 10."),
            "{output:?}"
        );
        Ok(())
    });
    assert!(follow.is_running());
    follow.interrupt();
    follow.wait_for_exit();
    assert!(packets("default") > before);
    h1.ok("network drops")
        .says(["DIRECTION", "walled-vault-1", "ingress[0]", "accept"]);
    h1.fails(1, "network drops walled/db")
        .says(["no container of walled/db runs with a firewall"]);
    assert!(
        h2.log().contains("ingress default dropped tcp"),
        "{}",
        h2.log()
    );
}

#[test]
fn network_rule_for_an_unknown_service_is_refused_with_its_position() {
    let file = "
services:
  a:
    image: busybox
    command: sleep 1000
    x-wharfie:
      firewall:
        ingress:
          - {protocol: tcp, ports: [80], service: nobody}
";
    let Some(cluster) = SharedCluster::new("rule", file) else {
        return;
    };
    let h1 = cluster.node(1);
    let refused = h1.fails(2, "up -d");
    refused.says(["compose.yaml:9:", "nobody"]);
    assert!(h1.names().is_empty());
}
