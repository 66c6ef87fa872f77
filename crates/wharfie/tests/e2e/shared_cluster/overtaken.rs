//! Two nodes may coordinate a stack for a moment, and a `down` on one may win over an `up` on the other.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::SharedCluster;
use crate::stack::agent_env;

const WEB: &str = "
services:
  web: {image: busybox, init: true, command: sleep 1000, network_mode: none, deploy: {replicas: 3}}
";

#[test]
fn a_node_starts_nothing_for_an_up_that_a_down_has_overtaken() {
    let Some(cluster) = SharedCluster::new("overtaken", WEB) else {
        return;
    };
    let h1 = cluster.node(1);
    let project: Value = serde_json::from_str(&h1.ok("config --format json").stdout).unwrap();
    h1.ok("up -d");
    h1.ok("down");

    // The test plays the coordinator whose request arrives late.
    let request = json!({
        "intent": {"do": "up", "project": {"project": project}, "options": {}},
        "records": STANDARD.encode(wharfie_cluster::encode(&[])),
        "anew": [],
        "halted": [],
        "parallel": 0,
    });
    let [(_, socket), _] = agent_env(&h1.host);
    let answer = std::process::Command::new("curl")
        .args(["--silent", "--json", &request.to_string(), "--unix-socket"])
        .arg(socket)
        .arg("http://agent/v1/stacks/overtaken/share")
        .output()
        .unwrap();
    let answer = String::from_utf8_lossy(&answer.stdout);
    assert_eq!(h1.ok("ps --all --quiet").stdout, "");
    assert!(answer.contains("has taken the stack down"), "{answer}");
}
