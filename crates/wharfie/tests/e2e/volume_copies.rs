//! Snapshots, standby copies and failover. `make test-volumes` tries them with real databases.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::{Cluster, Node};
use crate::cluster_spread::running_tasks;
use crate::notifications::{follow_fix, wait_for_condition};
use crate::stack::{agent_env, text, wait_until};

/// Writes each number to one volume and then to another, as fast as it can. At no instant is the second one ahead, or the
/// first one by more than one.
const COUNTER: &str = "
services:
  db:
    image: busybox
    init: true
    restart: unless-stopped
    stop_grace_period: 0s
    command:
      - sh
      - -c
      - |
        touch /first/log /second/log; cp /second/log /first/log; n=$$(wc -l </first/log)
        while :; do n=$$((n + 1)); echo $$n >>/first/log; usleep 2000; echo $$n >>/second/log; done
    volumes: [data:/first, SECOND:/second]
    x-wharfie: {OF_SERVICE}
volumes:
  data:
    x-wharfie: {OF_VOLUME}
  more:
";

pub(crate) fn counter(second: &str, of_service: &str, of_volume: &str) -> String {
    COUNTER
        .replace("SECOND", second)
        .replace("OF_SERVICE", of_service)
        .replace("OF_VOLUME", of_volume)
}

pub(crate) fn check(condition: bool) -> Result<()> {
    ensure!(condition);
    Ok(())
}

pub(crate) fn mountpoint(node: &Node, volume: &str) -> Result<PathBuf> {
    let volume = node
        .host
        .engine()
        .api("GET", &format!("/volumes/{volume}"), None)?;
    Ok(text(&volume["Mountpoint"]).into())
}

/// The last number in a directory, if none before it is missing.
fn count(directory: &Path) -> Result<usize> {
    let log = std::fs::read_to_string(directory.join("log"))?;
    ensure!(
        (1..)
            .zip(log.lines())
            .all(|(n, line)| line == n.to_string()),
        "{} has a gap",
        directory.display()
    );
    Ok(log.lines().count())
}

/// Waits until the counter in a volume has passed a number, and returns it.
#[track_caller]
pub(crate) fn count_beyond(node: &Node, volume: &str, least: usize) -> usize {
    wait_until(|| {
        let count = count(&mountpoint(node, volume)?)?;
        ensure!(count > least, "{count} is not beyond {least}");
        Ok(count)
    })
}

pub(crate) fn snapshots(node: &Node) -> Vec<Value> {
    // It lists those of the other nodes also if it misses one.
    node.run("volume snapshots --format json").json_lines()
}

fn data_set(node: &Node) -> Result<Value> {
    Ok(node.agent_get("/v1/data-sets")?[0].clone())
}

/// Waits until all is well, and returns the node with the only copy.
#[track_caller]
pub(crate) fn standby<'c>(cluster: &'c Cluster, asked: &Node) -> &'c Node {
    wait_until(|| {
        let set = data_set(asked)?;
        ensure!(
            set["problems"][0].is_null() && set["copies"][1].is_null(),
            "{set}"
        );
        cluster
            .nodes()
            .iter()
            .find(|node| set["copies"][0]["node"] == node.name())
            .context("no copy")
    })
}

/// Waits until a standby has a copy from after now.
#[track_caller]
pub(crate) fn wait_for_new_copy(asked: &Node) {
    let since = std::time::Instant::now();
    wait_until(|| {
        let waited = since.elapsed().as_millis() as u64;
        let set = data_set(asked)?;
        // Nodes estimate each other's clocks.
        ensure!(
            set["copies"][0]["age_ms"]
                .as_u64()
                .is_some_and(|age| age + 500 < waited),
            "{set}"
        );
        Ok(())
    });
}

#[track_caller]
pub(crate) fn wait_for_db_on(cluster: &Cluster, node: &Node) {
    wait_until(|| {
        let running = running_tasks(cluster, node.stack_name());
        ensure!(
            running == [("db-1".to_owned(), node.name().to_owned())],
            "{running:?}"
        );
        Ok(())
    });
}

#[test]
fn a_snapshot_shows_one_instant_and_a_restore_keeps_what_it_replaces() {
    let hooks = "before-snapshot: sh -c 'echo dump >/first/dump', after-snapshot: rm /first/dump";
    let Some(cluster) =
        Cluster::standalone(1, "snap", &counter("more", hooks, "snapshots: {keep: 3}"))
    else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    let container = h1.id("db-1");
    h1.fails(1, "volume snapshot nothing")
        .says(["no stack that is up uses nothing"]);
    let mut written = 0;
    for _ in 0..4 {
        written = count_beyond(h1, "snap_more", written);
        let id = h1.ok("volume snapshot data").stdout;
        let latest = &snapshots(h1)[0];
        assert_eq!(latest["ID"], id.trim());
        let copy = PathBuf::from(text(&latest["Path"]));
        let [first, second] =
            ["snap_data", "snap_more"].map(|volume| count(&copy.join(volume)).unwrap());
        assert!(
            second >= written && (second..=second + 1).contains(&first),
            "{written} {first} {second}"
        );
        assert!(
            copy.join("snap_data/dump").exists()
                && !mountpoint(h1, "snap_data").unwrap().join("dump").exists()
        );
    }
    assert_eq!((snapshots(h1).len(), h1.id("db-1")), (3, container));

    h1.sh("db", "echo later >/first/later");
    h1.fails(1, "volume restore snap_data")
        .says(["Replace snap_data and snap_more with snapshot", "--yes"]);
    h1.ok("volume restore --yes snap_data")
        .says(["the replaced data is snapshot"]);
    assert_eq!(h1.sh("db", "ls /first"), "dump\nlog\n");
    let replaced = &snapshots(h1)[0];
    assert_eq!(
        (&replaced["Cause"], snapshots(h1).len()),
        (&"replaced".into(), 4)
    );
    assert!(
        Path::new(&text(&replaced["Path"]))
            .join("snap_data/later")
            .exists()
    );

    // One file comes back, and the others stay. A link on its way leads nowhere.
    h1.sh("db", "mkdir /first/a; echo one >/first/a/file");
    let id = h1.ok("volume snapshot data").stdout;
    h1.sh(
        "db",
        "rm -r /first/a; ln -s /tmp /first/a; echo later >/first/later",
    );
    h1.fails(1, "volume restore -y --path a/file data")
        .says(["a is no directory"]);
    h1.fails(1, "volume restore -y --path a/none data")
        .says(["has no a/none"]);
    h1.sh("db", "rm /first/a");
    h1.ok("volume restore -y --path a/file data")
        .never_says("replaced data");
    assert_eq!(
        h1.sh("db", "cat /first/a/file /first/later"),
        "one\nlater\n"
    );
    h1.ok("volume restore --to earlier data");
    assert!(mountpoint(h1, "earlier").unwrap().join("a/file").exists());
    h1.fails(1, "volume restore --to earlier data")
        .says(["volume earlier exists"]);
    h1.ok(["volume", "snapshots", "--rm", id.trim()]);
    h1.fails(2, "backup data")
        .says(["wharfie volume backup data"]);

    // A damaged snapshot replaces nothing.
    let damaged = &snapshots(h1)[1];
    std::fs::write(
        Path::new(&text(&damaged["Path"])).join("snap_data/dump"),
        "rotten",
    )
    .unwrap();
    h1.fails(
        1,
        [
            "volume",
            "restore",
            "-y",
            "snap_data",
            &text(&damaged["ID"]),
        ],
    )
    .says(["was not restored", "snap_data/dump"]);
    h1.ok(["volume", "snapshots", "--rm", &text(&damaged["ID"])]);
    assert!(snapshots(h1).iter().all(|left| left["ID"] != damaged["ID"]));

    // Nobody can read 200 MB within a millisecond. The counter goes on.
    h1.sh("db", "head -c 200000000 /dev/zero >>/first/dump; while :; do touch /first/dump; sleep 1; done >/dev/null 2>&1 &");
    h1.write("compose.yaml", &counter("more", "", "freeze: 1ms"));
    h1.ok("plan").says(["x-wharfie.freeze of volume data"]);
    h1.ok("up -d").never_says("another configuration");
    h1.fails(1, "volume snapshot data")
        .says(["frozen for more than 1ms", "x-wharfie.freeze"]);
    count_beyond(h1, "snap_data", count_beyond(h1, "snap_data", 0));
}

#[test]
fn settings_that_cannot_be_kept_are_refused() {
    let Some(cluster) = Cluster::standalone(1, "refused", "") else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write("Dockerfile", "FROM busybox\nVOLUME /first/data\n");
    h1.write("compose.yaml", "services: {db: {image: nested, build: .}}");
    h1.ok("build");
    for (compose, message) in [
        (counter("more", "", "standbys: 1"), "standbys"),
        (
            counter("more", "", "failover: auto"),
            "no effect without `standby: 1`",
        ),
        (
            counter("more", "standby: 2", "standby: 1"),
            "need the same `standby`",
        ),
        (
            counter("./files", "", "standby: 1"),
            "set `standby` under `x-wharfie` of db",
        ),
        (
            counter("more", "volumes: fresh", "standby: 1"),
            "each node has its own",
        ),
        (
            counter("more", "", "standby: 1, failover: auto, max-loss: 30s"),
            "must be longer than `every`",
        ),
        (
            counter("more", "", "backup: {to: 'rest:https://me:secret@host/'}"),
            "without a password",
        ),
        (
            counter("more", "", "backup: {to: /backups, verify: psql}"),
            "A command goes into `x-wharfie.verify`",
        ),
        (
            counter("more", "", "standby: 1").replace("busybox", "nested"),
            "puts /first/data into an anonymous volume",
        ),
        (
            counter("more", "", "backup: {to: /backups}"),
            "need the secret refused/backup-password and a recovery key",
        ),
    ] {
        h1.write("compose.yaml", &compose);
        let refused = h1.run("up -d");
        assert!(!refused.says([message]).status.success(), "{compose}");
    }
    assert!(h1.containers().is_empty());
}

/// Whether the container of `db` on a node reaches that host.
fn reaches_its_host(node: &Node) -> bool {
    process_reaches_its_host(node, &process(node))
}

fn process(node: &Node) -> String {
    node.inspect("db-1")["State"]["Pid"].to_string()
}

fn process_reaches_its_host(node: &Node, pid: &str) -> bool {
    let address = node.host.address().to_string();
    node.program(
        "nsenter",
        ["-t", pid, "-n", "busybox", "ping", "-c1", "-W1", &address],
    )
    .status
    .success()
}

fn has_fence(node: &Node) -> bool {
    let pid = process(node);
    let tables = node.program("nsenter", ["-t", &pid, "-n", "nft", "list", "tables"]);
    tables.stdout.contains("wharfie_fence")
}

#[test]
fn a_standby_takes_over_once_the_old_writer_is_cut_off() {
    let compose = counter("more", "", "standby: 1, every: 1s, failover: auto");
    let Some(cluster) = Cluster::new(3, "spare", &compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    let next = standby(&cluster, h1);
    let copied = count_beyond(h1, "spare_more", 0);
    wait_for_new_copy(h1);
    next.ok("volume ls")
        .says(["STANDBY", &format!("{} (", next.name())]);
    let socket = agent_env(&next.host)[0].1.display().to_string();
    let metrics = next.program(
        "curl",
        ["-sS", "--unix-socket", &socket, "http://agent/metrics"],
    );
    metrics
        .says(["wharfie_volume_standby_age_seconds{stack=\"spare\",volume=\"spare_data\",node="]);
    next.fails(1, "volume promote --yes data")
        .says(["which is up", "wharfie volume move"]);

    next.fails(1, "node rm --yes --no-drain h1")
        .says(["h1 is the primary of spare_data", "wharfie node drain h1"]);

    // The container outlives its agent, and reaches the network no longer than the lease.
    wait_until(|| check(has_fence(h1)));
    assert!(reaches_its_host(h1));
    h1.kill_agent();
    count_beyond(next, "spare_more", copied);
    wait_until(|| check(next.containers().iter().any(|c| c["State"] == "running")));
    assert!(!reaches_its_host(h1));

    let unreplicated = count_beyond(h1, "spare_more", 0);
    h1.start_agent();
    wait_for_db_on(&cluster, next);
    let kept = wait_until(|| {
        ensure!(
            mountpoint(h1, "spare_more").is_err(),
            "the volume is still there"
        );
        snapshots(next).into_iter().next().context("no snapshot")
    });
    assert_eq!([&kept["Cause"], &kept["Node"]], ["unreplicated", "h1"]);
    assert!(count(&Path::new(&text(&kept["Path"])).join("spare_more")).unwrap() >= unreplicated);

    let failover = wait_for_condition(h1, "failover");
    assert!(text(&failover["text"]).contains(&format!(
        "spare_data has failed over from h1 to {}",
        next.name()
    )));
    assert!(text(&failover["text"]).contains(&format!("in snapshot {},", text(&kept["ID"]))));
    follow_fix(h1, &failover, "ack");
    next.ok("status").never_says("failed over");

    // Planned moves lose nothing.
    standby(&cluster, next);
    next.sh("db", "echo moved >/second/marker");
    h1.ok("volume move data h1");
    wait_for_db_on(&cluster, h1);
    assert_eq!(
        h1.sh("db", "cat /second/marker; echo drained >/second/marker"),
        "moved\n"
    );
    assert!(mountpoint(next, "spare_data").is_err() && snapshots(h1).len() == 1);
    let last = standby(&cluster, h1);
    h1.ok("node drain h1")
        .says(["moves to its standby"])
        .never_says("cannot leave");
    wait_for_db_on(&cluster, last);
    assert_eq!(h1.sh("db", "cat /second/marker"), "drained\n");
}

#[test]
fn a_primary_resumes_after_a_damaged_store_and_an_older_disk_replaces_no_copy() {
    let compose = "
services:
  db: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, volumes: [data:/data]}
volumes:
  data: {x-wharfie: {standby: 1, every: 1s}}
";
    let Some(cluster) = Cluster::new(2, "aged", compose) else {
        return;
    };
    let (h1, h2) = (cluster.node(1), cluster.node(2));
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    let volume = mountpoint(h1, "aged_data").unwrap();
    let write_and_copy = |file: &str| {
        h1.sh("db", &format!("touch /data/{file}"));
        wait_for_new_copy(h2);
    };
    write_and_copy("first");

    h1.kill_agent();
    let state = agent_env(&h1.host)
        .into_iter()
        .find(|(name, _)| *name == "WHARFIE_STATE_DIR");
    std::fs::write(state.unwrap().1.join("state.redb"), "damaged").unwrap();
    h1.start_agent();
    wait_until(|| check(h1.run("ps").status.success()));
    write_and_copy("second");

    // All that an older disk changes for the copies: the volume, and the note beside it.
    let origins = volume
        .ancestors()
        .nth(3)
        .unwrap()
        .join("wharfie-data/origins");
    let origin = origins.read_dir().unwrap().next().unwrap().unwrap().path();
    let go_back_before = |file: &str| {
        let image = std::fs::read(&origin).unwrap();
        write_and_copy(file);
        h1.stop_agent();
        std::fs::write(&origin, image).unwrap();
        std::fs::remove_file(volume.join(file)).unwrap();
        h1.start_agent();
        let outdated = wait_for_condition(h2, "volume-replaced");
        assert!(text(&outdated["text"]).contains("on h1 lacks writes that its copy on h2 has"));
        text(&outdated["fix"])
    };
    let wait_for_kept = |node: &str, file: &str| {
        wait_until(|| {
            check(snapshots(h2).iter().any(|kept| {
                let path = Path::new(&text(&kept["Path"])).join("aged_data").join(file);
                kept["Cause"] == "unreplicated" && kept["Node"] == node && path.exists()
            }))
        });
    };
    assert!(go_back_before("third").contains("`wharfie volume promote --to h1 aged_data`"));
    h2.ok("volume promote --yes --to h1 aged_data");
    wait_for_kept("h2", "third");
    standby(&cluster, h2);

    assert!(go_back_before("fourth").contains("`wharfie volume promote --to h2 aged_data`"));
    h2.ok("volume promote --yes --to h2 aged_data");
    wait_for_db_on(&cluster, h2);
    assert_eq!(h2.sh("db", "ls /data"), "first\nfourth\nsecond\n");
    wait_for_kept("h1", "second");
}

#[test]
#[ignore = "make test-long"]
fn long_with_two_nodes_a_command_promotes_the_copy_of_a_bind_mount() {
    let Some(cluster) = Cluster::new(2, "pair", "") else {
        return;
    };
    let (h1, h2) = (cluster.node(1), cluster.node(2));
    h1.write(
        "compose.yaml",
        &counter("./files", "standby: 1, every: 1s", ""),
    );
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    standby(&cluster, h1);
    let copied = count_beyond(h1, "pair_data", 0);
    wait_for_new_copy(h2);
    h1.kill_agent();
    h1.host.power_off().unwrap();
    h2.wait_to_see(h1, "down");
    h2.run("status").says([
        "pair_data is on a node that is down",
        "wharfie volume promote pair_data",
    ]);
    h2.fails(1, "volume promote pair_data")
        .says(["from a copy that is", "Make sure that h1 is switched off"]);
    h2.ok("volume promote --yes pair_data");
    count_beyond(h2, "pair_data", copied + 100);
    let failover = wait_for_condition(h2, "failover");
    assert!(text(&failover["fix"]).contains("make sure that h1 is switched off"));
    assert!(count(&h2.host.file(&h1.path("files"))).unwrap() >= copied);

    // The old primary boots, and cannot ask the other node.
    h2.host.machine().cut().unwrap();
    h1.host.power_on().unwrap();
    let left = count(&mountpoint(h1, "pair_data").unwrap()).unwrap();
    h1.start_agent_after_boot();
    wait_until(|| {
        check(
            h1.run("status")
                .stdout
                .contains("to confirm that no standby has taken pair_data over"),
        )
    });
    h2.host.machine().heal().unwrap();
    assert_eq!(standby(&cluster, h2).name(), "h1");
    let kept = snapshots(h2)
        .into_iter()
        .find(|snapshot| snapshot["Cause"] == "unreplicated")
        .unwrap();
    assert_eq!(
        count(&Path::new(&text(&kept["Path"])).join("pair_data")).unwrap(),
        left
    );
    wait_for_db_on(&cluster, h2);

    // Another bind mount does not send the service back to the old files.
    let compose =
        counter("./files", "", "").replace("[data:/first,", "[./cache:/cache, ./first:/first,");
    h1.write("compose.yaml", &compose);
    h1.ok("up -d");
    wait_for_db_on(&cluster, h2);
    let forget = [
        "volume",
        "rm",
        "--force",
        &h1.path("files").display().to_string(),
    ];
    h1.fails(1, forget).says(["on node h2, which is up"]);
    h1.ok("down");
    h1.ok(forget);
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
}

#[test]
#[ignore = "make test-long"]
fn long_a_lost_volume_replaces_no_copy_and_a_stopped_agent_causes_no_failover() {
    let compose = counter("more", "", "standby: 1, every: 1s, failover: auto");
    let Some(cluster) = Cluster::new(3, "calm", &compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    wait_for_db_on(&cluster, h1);
    let next = standby(&cluster, h1);
    // Without the others the primary goes on, if they leave one after the other.
    cluster.node(2).stop_agent();
    wait_until(|| check(!has_fence(h1)));
    cluster.node(3).stop_agent();
    let goes_on = || check(reaches_its_host(h1));
    wharfie_lab::throughout(std::time::Duration::from_secs(16), goes_on).unwrap();
    [2, 3]
        .into_iter()
        .for_each(|number| cluster.node(number).start_agent());
    wait_until(|| check(has_fence(h1)));
    h1.stop_agent();
    let stays = || check(reaches_its_host(h1) && next.containers().is_empty());
    wharfie_lab::throughout(std::time::Duration::from_secs(25), stays).unwrap();
    h1.start_agent();

    let copied = count_beyond(h1, "calm_more", 0);
    wait_for_new_copy(h1);
    h1.ok("down");
    h1.host
        .engine()
        .api("DELETE", "/volumes/calm_data", None)
        .unwrap();
    h1.fails(1, "up -d").says([
        "calm_data is missing on h1",
        "wharfie volume promote calm_data",
    ]);
    let empty =
        serde_json::json!({"Name": "calm_data", "Labels": {"com.docker.compose.project": "calm"}});
    h1.host
        .engine()
        .api("POST", "/volumes/create", Some(&empty))
        .unwrap();
    // The service waits for the missing volume until the agent has heard of this one.
    wait_until(|| {
        let report = &h1.agent_get("/v1/nodes")?[0]["report"];
        check(report["volumes"].to_string().contains("calm_data"))
    });
    h1.fails(1, "up -d")
        .says(["calm_data was removed and created again"]);
    wait_until(|| check(next.run("volume promote --yes calm_data").status.success()));
    wait_for_db_on(&cluster, next);
    count_beyond(next, "calm_data", copied);

    // A one-way link: the primary hears the others, and they do not hear it.
    let third = standby(&cluster, next);
    wait_for_new_copy(third);
    wait_until(|| check(has_fence(next)));
    // It learns of the takeover, and removes its container.
    let old = process(next);
    next.host
        .machine()
        .cut_one_way(wharfie_lab::Direction::Out)
        .unwrap();
    wait_until(|| check(third.containers().iter().any(|c| c["State"] == "running")));
    assert!(!process_reaches_its_host(next, &old));
    next.host.machine().heal().unwrap();
    wait_for_db_on(&cluster, third);

    // Without the settings, the copy becomes a snapshot and the fence goes.
    standby(&cluster, third);
    h1.write("compose.yaml", &counter("more", "", ""));
    h1.ok("up -d");
    wait_until(|| {
        check(
            snapshots(h1)
                .iter()
                .any(|snapshot| snapshot["Cause"] == "standby"),
        )
    });
    wharfie_lab::throughout(std::time::Duration::from_secs(16), || {
        check(reaches_its_host(third))
    })
    .unwrap();
}
