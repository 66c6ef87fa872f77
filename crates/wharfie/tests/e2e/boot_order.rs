//! After a power failure services start in the order of `depends_on`, and wait for their host.

use std::fs;

use anyhow::ensure;

use crate::cluster::{Cluster, Node};
use crate::jobs::wait_for_output;
use crate::stack::wait_until;

/// All hosts of a lab see the same directories, so `$OUT/log` has the starts on all of them.
const TIERS: &str = r#"
x-wharfie: {volumes: fresh}
x-base: &base
  image: busybox
  init: true
  restart: always
  stop_grace_period: 0s
  network_mode: none
  volumes: ["$OUT:/out"]
  entrypoint: [sh, -c, 'echo $$0 >>/out/log; exec sleep 1000']
services:
  db:
    <<: *base
    command: db
    healthcheck: {test: [CMD, test, -e, /out/ready], interval: 500ms, retries: 1000}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  api:
    <<: *base
    command: api
    deploy: {placement: {constraints: [node.hostname == h2]}}
    #depends_on: {db: {condition: service_healthy}}
  side: {<<: *base, entrypoint: sleep 1000, deploy: {placement: {constraints: [node.hostname == h2]}}}
  web:
    <<: *base
    command: web
    deploy: {placement: {constraints: [node.hostname == h3]}}
    #depends_on: [api]
    #x-wharfie: {wait-for: {address: 192.0.2.7, device: $OUT/device}}
"#;

#[track_caller]
fn wait_for_policy(node: &Node, container: &str, policy: &str) {
    wait_until(|| {
        let found = &node.inspect(container)["HostConfig"]["RestartPolicy"];
        ensure!(found["Name"] == policy, "{found}");
        Ok(())
    });
}

#[test]
fn services_come_back_in_order() {
    let Some(cluster) = Cluster::new(3, "tiers", TIERS) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    let out = h1.shared_dir("out");
    let write = |name: &str| fs::write(out.join(name), "").unwrap();
    let wait_for_log = |expected: &str| {
        wait_until(|| {
            let log = fs::read_to_string(out.join("log"))?;
            ensure!(log == expected, "{log:?}");
            Ok(())
        });
    };
    write("ready");
    h1.write(".env", &format!("OUT={}", out.display()));
    h1.ok("up -d");
    wait_for_policy(h2, "api-1", "always");
    let ids = [h2.id("api-1"), h3.id("web-1")];
    h1.write("compose.yaml", &TIERS.replace('#', ""));
    h1.ok("up -d").says(["web waits for"]);
    wait_for_policy(h2, "api-1", "no");
    wait_for_policy(h3, "web-1", "no");

    cluster
        .nodes()
        .iter()
        .for_each(|node| node.host.power_off().unwrap());
    fs::remove_file(out.join("ready")).unwrap();
    write("log");
    for node in [h3, h2, h1] {
        node.host.power_on().unwrap();
        node.start_agent();
    }
    wait_for_output(
        h1,
        "status",
        "api: 0 of 1 running; waits for db to be healthy",
    );
    wait_for_log("db\n");
    // The wait holds up no other repair. The deadline is below the minute after which any repair is planned again.
    h2.host
        .engine()
        .api("DELETE", "/containers/tiers-side-1?force=1", None)
        .unwrap();
    wharfie_lab::eventually(std::time::Duration::from_secs(45), || {
        ensure!(h2.names().iter().any(|name| name == "tiers-side-1"));
        Ok(())
    })
    .unwrap();
    write("ready");
    wait_for_output(h1, "status", "out/device");
    write("device");
    wait_for_output(
        h1,
        "status",
        "web: 0 of 1 running; waits for the address 192.0.2.7",
    );
    h1.ok("start web").says(["web waits for"]);
    h1.fails(1, "up --wait web").says(["web waits for"]);
    wait_for_log("db\napi\n");
    h3.program("ip", "address add 192.0.2.7/32 dev lo")
        .has_code(0);
    wait_for_log("db\napi\nweb\n");
    // The order is for a boot. After a crash a service is restarted even without its dependency.
    fs::remove_file(out.join("ready")).unwrap();
    h1.ok("restart db");
    wait_for_log("db\napi\nweb\ndb\n");
    h2.host
        .engine()
        .api("POST", "/containers/tiers-api-1/kill", None)
        .unwrap();
    wait_for_log("db\napi\nweb\ndb\napi\n");
    assert_eq!(
        [h2.id("api-1"), h3.id("web-1")],
        ids,
        "containers are updated, not replaced"
    );
}
