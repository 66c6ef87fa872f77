//! The standby copy that data gets without a setting. The files only shorten its interval.

use std::time::Instant;

use anyhow::ensure;
use serde_json::Value;

use crate::cluster::{Cluster, Node};
use crate::notifications::{follow_fix, wait_for_condition};
use crate::stack::{text, wait_until};
use crate::volume_copies::{
    check, mountpoint, snapshots, standby, wait_for_db_on, wait_for_new_copy,
};

fn compose(of_service: &str, of_volume: &str) -> String {
    format!(
        "
services:
  db: {{image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, restart: always, {of_service}}}
volumes:
  data: {{x-wharfie: {{{of_volume}}}}}
secrets:
  key: {{file: key.txt}}
"
    )
}

/// The number of data sets of which a node has a mirror.
fn mirrors(node: &Node) -> usize {
    let info = node.host.engine().api("GET", "/info", None).unwrap();
    let directory = format!("{}/wharfie-data/mirrors", text(&info["DockerRootDir"]));
    std::fs::read_dir(directory).map_or(0, Iterator::count)
}

#[test]
fn a_plain_volume_and_a_directory_of_the_project_survive_their_host() {
    let mounts = "volumes: [data:/data, ./files:/files, /srv/media:/media], secrets: [key]";
    let Some(cluster) = Cluster::new(3, "plain", &compose(mounts, "every: 2s")) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write("key.txt", "secret\n");
    h1.ok("plan")
        .says(["files: a standby copy every 2s by default"]);
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    h1.sh("db", "echo row >/data/table; echo picture >/files/upload");
    let next = standby(&cluster, h1);
    wait_for_new_copy(h1);
    wait_until(|| check(h1.run("status").stdout.starts_with("All is well")));

    h1.kill_agent();
    h1.host.power_off().unwrap();
    let lost = wait_for_condition(next, "standby-stale");
    assert!(text(&lost["fix"]).contains("`wharfie volume promote plain_data`"));
    next.fails(1, "node rm h1").says([
        "volume plain_data",
        "its copy on",
        "--promote",
        "the only copy of path /srv/media",
    ]);
    let loss = next.ok("node what-if h1").stdout;
    let of_media = loss.lines().rfind(|line| line.starts_with("/srv/media"));
    assert!(
        of_media.is_some_and(|line| line.ends_with("nothing")),
        "{loss}"
    );
    next.fails(1, "volume promote --yes plain_data")
        .says(["mkdir -p /srv/media"]);
    next.host.run("mkdir", ["-p", "/srv/media"]).unwrap();
    next.ok("volume promote --yes plain_data");
    let read = "-p plain exec -T db cat /data/table /files/upload /run/secrets/key";
    assert_eq!(next.ok(read).stdout, "row\npicture\nsecret\n");

    h1.host.power_on().unwrap();
    h1.start_agent_after_boot();
    wait_for_db_on(&cluster, next);
    wait_until(|| {
        check(
            snapshots(next)
                .iter()
                .any(|kept| kept["Cause"] == "unreplicated"),
        )
    });
    follow_fix(next, &wait_for_condition(next, "failover"), "ack");
    standby(&cluster, next);

    next.ok("-p plain down -v");
    wait_until(|| check(cluster.nodes().iter().all(|node| mirrors(node) == 0)));
    assert_eq!(snapshots(next).len(), 1, "only that of the failover stays");
}

#[test]
fn a_default_copy_is_in_nobodys_way() {
    let mounts = "volumes: [data:/data]";
    let Some(cluster) = Cluster::new(2, "aside", &compose(mounts, "every: 2s")) else {
        return;
    };
    let h1 = cluster.node(1);
    let h2 = cluster.node(2);
    h1.write("key.txt", "");
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    h1.sh("db", "touch /data/first");
    wait_for_new_copy(h2);

    // A service that empties its volume raises no alarm, and the last copy is kept.
    h1.sh("db", "rm /data/first");
    wait_until(|| {
        check(
            snapshots(h1)
                .iter()
                .any(|kept| kept["Cause"] == "standby" && kept["Node"] == "h2"),
        )
    });
    h1.sh("db", "touch /data/second");
    wait_for_new_copy(h2);
    standby(&cluster, h1);

    // It starts after a boot without the other node.
    h2.stop_agent();
    h1.kill_agent();
    h1.host.power_off().unwrap();
    h1.host.power_on().unwrap();
    h1.start_agent_after_boot();
    h1.run("restart");
    wait_until(|| check(h1.run("exec -T db ls /data").stdout == "second\n"));
    h2.start_agent();
    cluster.wait_until_all_up();
    wait_for_new_copy(h2);

    // A drain leaves it where it is, and a move takes the copy along.
    h1.ok("node drain h1").says(["cannot leave"]);
    h1.ok("node drain --volumes h1");
    h1.ok("node undrain h1");
    wait_for_db_on(&cluster, h2);
    wait_until(|| check(standby(&cluster, h2).name() == "h1"));

    // A volume that vanishes is not replaced by an empty one.
    h1.ok("down");
    let engine = h2.host.engine();
    engine.api("DELETE", "/volumes/aside_data", None).unwrap();
    h1.fails(1, "up -d")
        .says(["wharfie volume promote aside_data"]);
    wait_until(|| {
        let promoted = h1.run("volume promote --yes aside_data");
        ensure!(promoted.status.success(), "{}", promoted.stderr);
        Ok(())
    });
    assert!(
        mountpoint(h1, "aside_data")
            .unwrap()
            .join("second")
            .exists()
    );
    h1.ok("ack aside");

    let pinned = format!("{mounts}, deploy: {{placement: {{constraints: [node.hostname == h1]}}}}");
    h1.write("compose.yaml", &compose(&pinned, "every: 2s"));
    h1.ok("up -d");
    wait_until(|| {
        check(
            h1.run("plan")
                .stderr
                .contains("aside_data gets no standby copy"),
        )
    });
    h1.write("compose.yaml", &compose(&pinned, "standby: 0"));
    h1.ok("up -d");
    wait_until(|| check(mirrors(h1) + mirrors(h2) == 0 && h1.run("status").status.success()));
}

#[test]
fn one_command_brings_back_all_that_a_lost_host_had() {
    let compose = "
x-wharfie: {every: 2s}
x-base: &base {image: busybox, init: true, command: httpd -f -h /data, stop_grace_period: 0s}
services:
  db: {<<: *base, volumes: [data:/data], ports: ['8080:80'], networks: {default: {ipv4_address: 10.77.1.250}}}
  files: {<<: *base, volumes: [files:/data], depends_on: [db], networks: [tiny]}
  page: {<<: *base, command: sleep 1000, ports: ['127.0.0.1:8081:80'], networks: [tiny]}
networks:
  default: {ipam: {config: [{subnet: 10.77.1.0/24}]}}
  tiny: {ipam: {config: [{subnet: 10.77.2.0/29}]}}
volumes: {data: , files: }
";
    let Some(cluster) = Cluster::new(3, "lost", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    h1.sh("db", "echo row >/data/index.html");
    h1.sh("files", "echo picture >/data/index.html");
    let written = Instant::now();
    wait_until(|| {
        let sets = h1.agent_get("/v1/data-sets?all=true")?;
        let is_copied = |set: &Value| {
            let age = set["copies"][0]["age_ms"].as_u64();
            age.is_some_and(|age| u128::from(age) + 500 < written.elapsed().as_millis())
        };
        ensure!(sets.as_array().unwrap().iter().all(is_copied), "{sets}");
        Ok(())
    });

    h1.kill_agent();
    h1.host.power_off().unwrap();
    let h2 = cluster.node(2);
    let lost = wait_for_condition(h2, "standby-stale");
    assert!(text(&lost["fix"]).contains("`wharfie node rm --promote h1`"));
    h2.fails(1, "node rm --promote h1")
        .says(["Start lost_data on", "Start lost_files on", "switched off"])
        .never_says("only copy");
    h2.ok("node rm --promote --yes h1").says(["Removed h1"]);
    wait_until(|| {
        let page = h2.run("-p lost exec -T page wget -qO- files");
        ensure!(page.stdout == "picture\n", "{page}");
        Ok(())
    });
    for node in &cluster.nodes()[1..] {
        wait_until(|| {
            let page = node.program("curl", "-s -m 2 --noproxy * http://127.0.0.1:8080");
            check(page.stdout == "row\n")
        });
    }
}
