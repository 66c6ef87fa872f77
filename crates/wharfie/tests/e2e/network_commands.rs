//! `wharfie network`: lists networks, explains why a container can or cannot be reached, and removes
//! leftovers.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Node};
use crate::stack::{text, wait_until};

pub(crate) const SHOP: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
services:
  web: {<<: *base, networks: [front], deploy: {placement: {constraints: [node.hostname == h1]}}}
  vault:
    <<: *base
    networks: [front, back]
    deploy: {placement: {constraints: [node.hostname == h2]}}
    x-wharfie:
      firewall:
        log: true
        ingress:
          - {protocol: tcp, ports: [80], service: web}
  db: {<<: *base, networks: [back], deploy: {placement: {constraints: [node.hostname == h2]}}}
networks: {front: {}, back: {internal: true}}
";

/// Fetches the page of a server from a container of a service.
pub(crate) fn fetch_page(node: &Node, from: &str, server: &str, port: u16) -> String {
    let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {server} {port} | tail -n 1");
    let output = node.run(["exec", "-T", from, "sh", "-c", ask.as_str()]);
    output.stdout.trim().to_owned()
}

pub(crate) fn check_reachable(node: &Node, from: &str, server: &str) -> Result<()> {
    ensure!(
        !fetch_page(node, from, server, 80).is_empty(),
        "{from} does not reach {server}"
    );
    Ok(())
}

/// The rows of `network ls` that match a filter.
fn network_rows(node: &Node, filter: &str) -> Vec<Value> {
    let filter = format!("network ls --format json --filter {filter}");
    node.ok(filter.as_str()).json_lines()
}

#[test]
fn network_ls_and_inspect_cover_all_nodes() {
    let Some(cluster) = Cluster::new(2, "shop", SHOP) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_reachable(h2, "web", "vault"));
    h2.ok("network ls")
        .says(["NETWORK", "SCOPE", "SUBNETS", "VNI", "shop_front", "h1, h2"]);
    let listed = wait_until(|| {
        let listed = network_rows(h2, "scope=cluster");
        let [back, front] = listed.as_slice() else {
            anyhow::bail!("{listed:?}");
        };
        ensure!(
            front["Containers"] == 2 && back["Containers"] == 2,
            "{listed:?}"
        );
        Ok(listed)
    });
    assert_eq!(listed[0]["Name"], "shop_back");
    assert_eq!(listed[0]["Notes"], json!(["internal"]));
    assert_eq!(listed[0]["Nodes"], json!(["h2"]));
    assert_eq!(listed[1]["Stack"], "shop");
    let quiet = h1.ok("network ls -q --filter name=shop");
    assert_eq!(quiet.lines(), ["shop_back", "shop_front"]);
    // Networks that belong to a single node are listed too.
    let own = network_rows(h1, "name=bridge");
    assert_eq!(own.len(), 2, "{own:?}");
    h1.fails(2, "network ls --filter colour=red");

    let found = h2.ok("network inspect shop_front shop_back").json();
    let front = &found[0];
    assert_eq!(front["Driver"], "overlay");
    assert_eq!(
        front["Containers"].as_object().unwrap().len(),
        2,
        "{front:#}"
    );
    let web = front["Containers"].as_object().unwrap().values();
    let web = web.into_iter().find(|c| c["Service"] == "web").unwrap();
    assert_eq!(web["Node"], "h1");
    assert!(text(&web["MacAddress"]).len() == 17, "{web}");
    assert!(
        text(&front["Nodes"]["h1"]["Bridge"]).starts_with("wbr"),
        "{front:#}"
    );
    assert_eq!(front["Services"].as_object().unwrap().len(), 2, "{front:#}");
    assert_eq!(front["Faults"], json!([]));
    assert_eq!(found[1]["Internal"], true);
    let bridge = h1.ok("network inspect bridge").json();
    assert_eq!(bridge.as_array().unwrap().len(), 2);
    h1.fails(1, "network inspect no_such")
        .says(["there is no network no_such"]);

    // A network in use is kept, and the error names its user.
    h2.fails(1, "network rm shop_front")
        .says(["shop_front is still used by stack shop"]);
    let created = h2.ok("network create --subnet 10.77.0.0/16 --internal --label a=b shared");
    assert_eq!(created.stdout.trim(), "shared");
    let shared = wait_until(|| {
        let found = h1.ok("network inspect shared").json()[0].clone();
        ensure!(!found.is_null());
        Ok(found)
    });
    assert_eq!(shared["IPAM"]["Config"][0]["Subnet"], "10.77.0.0/16");
    assert_eq!(
        (&shared["Labels"]["a"], &shared["Internal"]),
        (&json!("b"), &json!(true))
    );
    h1.fails(1, "network create shared")
        .says(["network shared already exists"]);
    h1.fails(1, "network create --subnet 10.77.3.0/24 other")
        .says(["overlaps network shared (10.77.0.0/16)"]);
    h1.fails(1, "network create --gateway 10.3.0.1 other")
        .says(["needs `subnet`"]);
    h1.ok("--dry-run network rm shared")
        .says(["remove network shared"]);
    h1.ok("network rm shared").says(["removed shared"]);
    wait_until(|| {
        ensure!(network_rows(h2, "name=shared").is_empty());
        Ok(())
    });
    // A network that belongs to a single node.
    let body = json!({"Name": "own"});
    h2.host
        .engine()
        .api("POST", "/networks/create", Some(&body))
        .unwrap();
    h1.ok("network rm own").says(["removed own on h2"]);
    assert!(network_rows(h1, "name=own").is_empty());
    h1.fails(1, "network rm own");
    h1.ok("down -t 0");
    assert!(network_rows(h1, "scope=cluster").is_empty());
}

/// All traces of Wharfie in the network namespaces of a host and its containers.
fn wharfie_traces(node: &Node) -> String {
    let look =
        "nft list tables; ip -o link; ip rule; ip route show table all; ip neigh show proto 134";
    let mut all = node.program("sh", ["-c", look]).stdout;
    let containers = node
        .host
        .engine()
        .api("GET", "/containers/json", None)
        .unwrap();
    for container in containers.as_array().unwrap() {
        let path = format!("/containers/{}/json", text(&container["Id"]));
        let pid = node.host.engine().api("GET", &path, None).unwrap()["State"]["Pid"].to_string();
        let args = ["-t", pid.as_str(), "-n", "nft", "list", "tables"];
        all.push_str(&node.program("nsenter", args).stdout);
    }
    let ours = |line: &&str| line.contains("wharfie") || line.contains("wvx");
    let lines: Vec<&str> = all.lines().filter(ours).collect();
    lines.join("\n")
}

#[test]
fn network_prune_removes_all_leftovers() {
    let Some(cluster) = Cluster::new(2, "traces", SHOP) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_reachable(h2, "web", "vault"));
    let there = wharfie_traces(h2);
    for part in ["wvx", "wharfie_firewall", "wharfie_vip"] {
        assert!(there.contains(part), "{there}");
    }
    // Desired networks are kept.
    h1.ok("network prune --all");
    check_reachable(h1, "web", "vault").unwrap();
    // A leftover network is removed.
    let body = json!({"Name": "stale", "Labels": {"io.wharfie.resolver": "10.250.0.1"}});
    h2.host
        .engine()
        .api("POST", "/networks/create", Some(&body))
        .unwrap();
    h1.ok("network ls").says(["left over"]);
    h1.ok("--dry-run network prune --node h2")
        .says(["h2: remove network stale"]);
    h1.ok("network prune --node h2")
        .says(["h2: removed network stale"]);
    let quiet = h1.ok("network prune --node h2");
    quiet.says(["nothing is left over"]);

    h2.stop_agent();
    h2.fails(2, "network prune")
        .says(["no agent is running", "--force"]);
    let host = format!("unix://{}", h2.host.engine().socket().display());
    let planned = h2.ok(["-H", &host, "--dry-run", "network", "prune", "--force"]);
    planned.says([
        "device wvx",
        "table inet wharfie_firewall of container traces-vault-1",
    ]);
    // These rules redirect DNS queries to the agent, so they disappear together with it.
    let of_agent = |line: &&str| line.contains("wharfie_names");
    assert!(there.lines().any(|l| of_agent(&l)), "{there}");
    let without: Vec<&str> = there.lines().filter(|l| !of_agent(l)).collect();
    assert_eq!(wharfie_traces(h2), without.join("\n"));
    h2.ok(["-H", &host, "network", "prune", "--force"]).says([
        "removed device wvx",
        "kept network traces_front: containers are on it: traces-vault-1",
    ]);
    assert_eq!(wharfie_traces(h2), "");
    // A new agent restores everything.
    h2.start_agent();
    wait_until(|| check_reachable(h1, "web", "vault"));
    // `down` leaves nothing behind either.
    h1.ok("down -t 0");
    for node in [h1, h2] {
        wait_until(|| {
            let traces = wharfie_traces(node);
            ensure!(traces.is_empty(), "{}: {traces}", node.name());
            Ok(())
        });
    }
}
