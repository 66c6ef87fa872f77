//! Other clients of Docker's API, against three hosts with Engines of two versions.

use std::collections::BTreeSet;

use anyhow::ensure;
use wharfie_lab::{EngineKind, Lab, Request};

use crate::WAIT_TIMEOUT;
use crate::cluster::Cluster;
use crate::docker_api::{DOCKER_20, Docker, everyday_commands};
use crate::stack::wait_until;

fn mixed_cluster(compose: &str) -> Option<Cluster> {
    let lab = Lab::builder()
        .hosts(3)
        .engine(EngineKind::Containerd28)
        .engine_of(2, EngineKind::Debian);
    Cluster::with_lab(lab, "shop", compose)
}

#[test]
#[ignore = "make test-api"]
fn api_docker_28_controls_all_hosts() {
    let Some(cluster) = mixed_cluster("") else {
        return;
    };
    let program = EngineKind::Containerd28
        .installation()
        .unwrap()
        .docker
        .unwrap();
    let docker = Docker::on(cluster.node(1), &program.to_string_lossy());
    everyday_commands(&cluster, &docker);
    assert_eq!(
        docker
            .ok("stats --no-stream --format {{.Name}}")
            .lines()
            .count(),
        3
    );
    crate::docker_api_roles::check(&docker);
}

const PROJECT: &str = "
services:
  web:
    build: web
    init: true
    command: [httpd, -f, -h, /data]
    volumes: ['data:/data', /anonymous]
    networks: [front, back]
    environment: [ROUND]
  writer:
    image: busybox
    init: true
    command: [sh, -c, 'echo stored > /data/index.html; exec sleep 1000']
    volumes: ['data:/data']
    networks: [back]
    depends_on: [web]
networks: {front: , back: }
volumes: {data: }
";

#[test]
#[ignore = "make test-api"]
fn api_docker_compose_and_pythons_sdk_work() {
    let Some(cluster) = mixed_cluster(PROJECT) else {
        return;
    };
    let program = EngineKind::Containerd28
        .installation()
        .unwrap()
        .compose
        .unwrap();
    let root = Docker::on(cluster.node(1), &program.to_string_lossy());
    root.node
        .write("web/Dockerfile", "FROM busybox\nLABEL built=yes\n");
    root.node.ok("user add ada --role operator");
    for compose in [&root, &root.restricted("ada --user ada")] {
        compose.ok("up -d --build");
        wait_until(|| {
            let ran = compose.run("exec -T writer wget -qO- http://web/");
            ensure!(ran.stdout == "stored\n", "{ran}");
            Ok(())
        });
        compose
            .shell("export ROUND=2; docker up -d")
            .has_code(0)
            .says(["Recreated"]);
        assert_eq!(
            compose.ok("run --rm -T --no-deps writer cat /data/index.html"),
            "stored"
        );
        assert_eq!(compose.ok("ps -q").lines().count(), 2);
        compose.ok("down -v -t 0 --rmi local");
        assert_eq!(root.names(), [""; 0]);
    }

    for node in cluster.nodes() {
        node.write("sdk.py", include_str!("docker_sdk.py"));
        let mut registry = node.host.command("/usr/bin/python3");
        registry.arg(node.path("sdk.py")).arg("registry");
        let registry = node.host.machine().spawn(registry).unwrap();
        registry.wait_for_output("listening", WAIT_TIMEOUT).unwrap();
    }
    root.node
        .program("/usr/bin/python3", ["sdk.py", &root.address()])
        .has_code(0);
}

const ROUTED: &str = "
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'mkdir /www; hostname > /www/index.html; exec httpd -f -h /www']
    environment: {TOKEN: hush}
    deploy: {mode: global}
    labels:
      traefik.enable: 'true'
      traefik.http.routers.web.rule: Host(`shop.test`)
      traefik.http.services.web.loadbalancer.server.port: '80'
";

#[test]
#[ignore = "make test-api"]
fn api_traefik_routes_to_all_hosts_through_a_restricted_socket() {
    let Some(cluster) = mixed_cluster(ROUTED) else {
        return;
    };
    let node = cluster.node(1);
    let root = Docker::on(node, DOCKER_20);
    root.ok("run -d --net none --name other busybox sleep 1000");
    let viewer = root.restricted("traefik --role viewer --stack shop");
    let program = std::env::var("WHARFIE_TRAEFIK").unwrap_or_else(|_| "traefik".to_owned());
    let mut traefik = node.host.machine().command(&program);
    // The variable names the Engine of the host, and Traefik prefers it to its setting.
    traefik.env_remove("DOCKER_HOST");
    traefik.args([
        "--entrypoints.web.address=:8000",
        "--providers.docker.exposedbydefault=false",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        &format!("--providers.docker.endpoint={}", viewer.address()),
    ]);
    let traefik = node.host.machine().spawn(traefik).unwrap();
    let ask = || {
        node.host.http(
            "http://127.0.0.1:8000/",
            &Request::get("/").header("Host", "shop.test"),
        )
    };
    // The stack starts after Traefik, which therefore learns of it from events.
    wait_until(|| ask().map_err(|e| e.context(traefik.log())));
    node.ok("up -d");
    let mut answered = BTreeSet::new();
    wait_until(|| {
        let response = ask()?;
        ensure!(
            response.status == 200,
            "{}: {}",
            response.status,
            traefik.log()
        );
        answered.insert(response.text());
        ensure!(answered.len() == 3, "{answered:?}");
        Ok(())
    });
    assert_eq!(viewer.names(), ["shop-web-1", "shop-web-2", "shop-web-3"]);
    viewer
        .run("inspect shop-web-2")
        .says(["TOKEN="])
        .never_says("hush");
    assert_eq!(
        viewer.ok("network inspect shop_default --format {{.Containers|len}}"),
        "3"
    );
    traefik.kill().unwrap();
}
