//! A dependency that fails ends `up` as it does on a single host, wherever its dependents and their jobs run.

use super::SharedCluster;

/// Every node waits for another one, so the coordinator does, whichever it is.
const CHAIN: &str = r#"
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none}
services:
  db:
    <<: *base
    command: ${DB:-sleep 1000}
    healthcheck: {test: "${CHECK:-true}", interval: 200ms, retries: 2}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  api:
    <<: *base
    labels: {version: "${VERSION:-1}"}
    healthcheck: {test: "true", interval: 200ms}
    depends_on: {db: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.hostname == h2]}}
  web:
    <<: *base
    depends_on: {api: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  worker:
    <<: *base
    depends_on: [api]
    deploy: {placement: {constraints: [node.hostname == h3]}}
"#;

#[test]
fn up_fails_with_a_dependency_on_another_node() {
    let Some(cluster) = SharedCluster::new("chain", CHAIN) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.write(".env", "CHECK=false");
    h1.fails(1, "up -d")
        .says(["container chain-db-1 is unhealthy", "wharfie logs db"])
        .never_says("was not done");
    assert_eq!(h2.inspect("api-1")["State"]["Status"], "created");

    h1.write(".env", "CHECK=false\nDB=/missing");
    h1.fails(1, "up -d").says(["chain-db-1"]);

    // The failed container is still reported while the next request replaces it.
    h1.write(".env", "");
    h1.ok("up -d");
    for (node, name) in [(h1, "web-1"), (h2, "api-1"), (h3, "worker-1")] {
        assert_eq!(node.inspect(name)["State"]["Status"], "running");
    }

    // No container starts that depends on it.
    h1.write(".env", "CHECK=false");
    h1.ok("up -d");
    h1.write(".env", "CHECK=exit 1\nVERSION=2");
    h1.fails(1, "up -d").says(["chain-db-1 is unhealthy"]);
}

const OPTIONAL: &str = r#"
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none}
services:
  cache:
    <<: *base
    restart: "no"
    healthcheck: {test: "false", interval: 200ms, retries: 2}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  web:
    <<: *base
    depends_on: {cache: {condition: service_healthy, required: false}}
    deploy: {placement: {constraints: [node.hostname == h2]}}
"#;

#[test]
fn a_task_starts_without_an_optional_dependency_that_fails_on_another_node() {
    let Some(cluster) = SharedCluster::new("optional", OPTIONAL) else {
        return;
    };
    cluster.node(1).ok("up -d");
    let web = cluster.node(2).inspect("web-1");
    assert_eq!(web["State"]["Status"], "running");
}

const MIGRATED: &str = r#"
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none}
services:
  db:
    <<: *base
    healthcheck: {test: "${CHECK:-true}", interval: 200ms, retries: 2, disable: "${UNCHECKED:-false}"}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  web:
    <<: *base
    depends_on: {db: {condition: service_healthy}}
    deploy: {placement: {constraints: [node.hostname == h2]}}
    x-wharfie: {before-rollout: "true"}
"#;

#[test]
fn up_fails_with_the_dependency_of_a_migration() {
    let Some(cluster) = SharedCluster::new("migrated", MIGRATED) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write(".env", "CHECK=false");
    h1.fails(1, "up -d").says(["migrated-db-1 is unhealthy"]);
    h1.write(".env", "UNCHECKED=true");
    for _ in 0..2 {
        h1.fails(1, "up -d").says(["has no health check"]);
    }
    h1.write(".env", "");
    h1.ok("up -d");
    h1.ok("job ls").says(["succeeded"]);

    // The migration has run, so nothing waits for the database.
    h1.write(".env", "CHECK=false");
    h1.ok("up -d");
    h1.ok("up -d");
}
