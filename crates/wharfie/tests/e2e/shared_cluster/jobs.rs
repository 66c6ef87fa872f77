//! What jobs get from their stack, and where they run.

use std::collections::BTreeSet;

use super::SharedCluster;
use crate::jobs::{history, wait_for_output, wait_for_run};
use crate::stack::text;

const APPLICATION: &str = r#"
x-base: &base {image: busybox, init: true, stop_grace_period: 0s}
services:
  db:
    <<: *base
    command: httpd -f -h /etc
    deploy: {placement: {constraints: [node.hostname == h2]}}
    x-wharfie: {firewall: {ingress: [{service: web}]}}
  web:
    <<: *base
    command: sleep 1000
    depends_on: [db]
    environment: {CODE: "${CODE}"}
    secrets: [word]
    deploy: {placement: {constraints: [node.hostname == h3]}}
    x-wharfie:
      before-rollout: sh -c 'until timeout 2 wget -qO /dev/null db/hostname; do sleep 0.2; done; cat /run/secrets/word; exit $$CODE'
  everywhere: {<<: *base, command: "true", network_mode: none, deploy: {mode: global-job}}
  twice: {<<: *base, command: sh -c 'echo $$WHARFIE_REPLICA', network_mode: none, deploy: {mode: replicated-job, replicas: 2}}
  count:
    <<: *base
    command: sh -c 'echo >>/data/runs; wc -l </data/runs'
    network_mode: none
    volumes: [data:/data]
    x-wharfie: {schedule: "@yearly"}
  dump:
    <<: *base
    command: touch /dumps/latest
    network_mode: none
    volumes: [dumps:/dumps]
    deploy: {placement: {constraints: [node.hostname == h2]}}
    x-wharfie: {schedule: "@yearly"}
volumes: {data: , dumps: }
secrets: {word: {environment: WORD}}
"#;

#[test]
fn jobs_have_the_networks_secrets_and_volumes_of_their_stack() {
    let Some(cluster) = SharedCluster::new("batch", APPLICATION) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.write(".env", "WORD=sesame\nCODE=0");
    h1.ok("up -d").says(["before-rollout succeeded"]);
    h1.ok("job logs web-before-rollout").says(["sesame"]);
    let run = wait_for_run(h1, "everywhere", "succeeded");
    let nodes: BTreeSet<String> = run["nodes"].as_array().unwrap().iter().map(text).collect();
    assert_eq!(nodes.len(), 3, "{run}");
    wait_for_run(h1, "twice", "succeeded");
    h1.ok("job logs twice").says(["| 1", "| 2"]);

    let web = h3.id("web-1");
    h1.ok("plan").never_says("removed");
    h1.ok("up -d").never_says("changed");
    h1.write(".env", "WORD=other\nCODE=4");
    for _ in 0..2 {
        h1.fails(1, "up -d")
            .says(["web is not rolled out", "code 4"]);
    }
    for node in [h1, h2, h3] {
        wait_for_output(node, "status", "job batch/web-before-rollout");
    }
    assert_eq!(h3.id("web-1"), web);
    h1.write(".env", "WORD=other\nCODE=0");
    h1.ok("up -d");
    assert_ne!(h3.id("web-1"), web);
    assert_eq!(
        [
            history(h1, "web-before-rollout").len(),
            history(h1, "twice").len()
        ],
        [4, 1]
    );

    assert_eq!(h2.ok("job run batch/count").stdout, "1\n");
    let target = if history(h2, "count")[0]["nodes"][0] == "h2" {
        "h3"
    } else {
        "h2"
    };
    h1.ok(["volume", "move", "batch_data", target]);
    assert_eq!(h3.ok("job run batch/count").stdout, "2\n");
    assert_eq!(history(h3, "count")[0]["nodes"][0], target);
    // A new volume is created where the constraints allow, not on the node of `up`.
    h3.ok("job run batch/dump");
    assert_eq!(history(h3, "dump")[0]["nodes"][0], "h2");
}
