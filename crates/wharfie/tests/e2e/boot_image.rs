//! The image of `make image` as the agent, and as the command line of dom0.

use std::fs;

use anyhow::ensure;
use serde_json::json;
use wharfie_lab::{Archive, EngineKind, Request};

use crate::boot_dom0::{create_dom0_image, inspect_dom0};
use crate::boot_files::{compose, wait_for_status, wait_for_versions};
use crate::cluster::Cluster;
use crate::stack::{agent_env, wait_until, wharfie};

/// Needs the agent to store a secret, and to enter the container's network namespace.
const SHOP: &str = "services:
  web:
    image: busybox
    command: sh -c 'cp /run/secrets/key /home && httpd -f -h /home'
    secrets: [key]
    deploy: {placement: {constraints: [node.hostname == h1]}}
  client:
    image: busybox
    command: sleep 1000
    deploy: {mode: global}
secrets:
  key: {environment: KEY}
";

#[test]
#[ignore = "make test-boot"]
fn the_image_runs_as_the_agent_and_as_dom0() {
    let lab = wharfie_lab::Lab::builder()
        .hosts(2)
        .engine(EngineKind::Containerd28);
    let Some(cluster) = Cluster::with_lab(lab, "shop", "") else {
        return;
    };
    let (h1, h2) = (cluster.node(1), cluster.node(2));
    let engine = h1.host.engine();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/image");
    let program = format!("WHARFIE={}", wharfie());
    h1.program("env", [&*program, script, "image.tar"])
        .has_code(0);
    let load = Request::new("POST", "/images/load").body(fs::read(h1.path("image.tar")).unwrap());
    engine.request(&load).unwrap().success().unwrap();
    let mut files = Archive::default();
    files.file("rest.yaml", 0o644, compose("1").as_bytes());
    let up = ["-f", "/rest.yaml", "-p", "rest", "up", "-d"];
    create_dom0_image(&h1.host, "wharfie", &up, Some(files.finish()));

    h1.stop_agent();
    let [(_, socket), (_, state)] = agent_env(&h1.host);
    let runtime = socket.parent().unwrap();
    // A real host has its runtime directory in memory.
    let secrets = runtime.join("secrets").display().to_string();
    let mount = ["--mkdir", "-t", "tmpfs", "none", &secrets];
    h1.program("mount", mount).has_code(0);
    h1.write("etc/wharfie.toml", "dom0 = 'dom0:latest'\n");
    h1.write("etc/stacks/shop.yaml", SHOP);
    h1.write("etc/stacks/.env", "KEY=sesame\n");
    let binds =
        [runtime, &engine.socket(), &h1.path("etc")].map(|p| format!("{0}:{0}", p.display()));
    let agent = json!({
        "Image": "wharfie",
        "Cmd": [
            "--socket", socket, "agent", "--state-dir", state,
            "--engine", h1.host.docker_host(), "--config", h1.path("etc/wharfie.toml"),
        ],
        "HostConfig": {
            "Privileged": true, "ReadonlyRootfs": true, "Binds": binds,
            "NetworkMode": "host", "PidMode": "host", "UTSMode": "host",
        },
    });
    engine.start_container("wharfie", &agent).unwrap();
    wait_for_status(h2, &["shop.yaml on h1", "; 2 stacks;", "All is well"]);
    wait_for_versions(&h1.host, "rest", &["1"]);
    for index in [1, 2] {
        let get = format!("-p shop exec -T --index {index} client timeout 5 wget -qO- web/key");
        wait_until(|| {
            let page = h2.run(&*get);
            ensure!(page.stdout == "sesame", "{page}");
            Ok(())
        });
    }
    wait_until(|| {
        let state = inspect_dom0(&h1.host)["State"].take();
        ensure!(
            state["Status"] == "exited" && state["ExitCode"] == 0,
            "{state}"
        );
        Ok(())
    });
}
