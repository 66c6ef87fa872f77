//! Volumes in a cluster: which node has them, and how they move between nodes.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Node};
use crate::cluster_spread::running_tasks;
use crate::stack::{text, wait_until};

const KEPT: &str = "
services:
  db:
    image: busybox
    init: true
    command: sh -c 'date >> /data/starts; exec sleep 1000'
    stop_grace_period: 0s
    network_mode: none
    volumes: [data:/data]
  never:
    image: busybox
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    network_mode: none
    volumes: [data:/data]
    x-wharfie: {heal: HEAL}
volumes:
  data:
    labels: {for: keeps}
";

/// The tasks that use the volume. In one of the tests, the second one is never healed.
const BOTH: [&str; 2] = ["db-1", "never-1"];

/// A volume of a host, or `None` if the host has none of that name.
pub(crate) fn volume(node: &Node, name: &str) -> Option<Value> {
    let path = format!("/volumes/{name}");
    node.host.engine().api("GET", &path, None).ok()
}

/// The content of a volume: files with modes, owners, times and digests, and the targets of links.
fn volume_content(node: &Node, name: &str) -> String {
    let path = text(&volume(node, name).unwrap()["Mountpoint"]);
    let script = "cd $0 && find . ! -name starts -printf '%p %M %U:%G %T@ %l %n\\n' | sort \
                  && find . -type f ! -name starts | sort | xargs sha256sum \
                  && stat -c '%t:%T' null && getcap -r .";
    node.program("sh", ["-c", script, &path]).stdout
}

/// Checks that both tasks run on this node, and nowhere else.
pub(crate) fn check_both_run_on(cluster: &Cluster, stack: &str, node: &Node) -> Result<()> {
    let all = running_tasks(cluster, stack);
    let expected = BOTH.map(|t| (t.to_owned(), node.name().to_owned()));
    ensure!(all == expected, "{all:?}");
    Ok(())
}

/// Fills the volume from a task.
fn fill_volume(node: &Node, megabytes: u32) {
    node.sh(
        "db",
        &format!(
            "cd /data && mkdir -p a/b && chmod 1777 a && echo one >a/b/one && ln -s a/b/one link \
             && ln a/b/one same && chmod 4751 same && mkfifo pipe && chown 12:34 a/b \
             && chmod 2775 a/b && mknod null c 1 3 && echo x >tool && chown 12:34 tool && chmod 6755 tool \
             && head -c {megabytes}000000 /dev/urandom >big && touch -d '2001-02-03 04:05:06' a/b"
        ),
    );
}

#[test]
fn a_volume_moves_together_with_its_tasks() {
    let Some(cluster) = Cluster::new(3, "moves", &KEPT.replace("HEAL", "auto")) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_both_run_on(&cluster, "moves", h1));
    fill_volume(h3, 5);
    let data = text(&volume(h1, "moves_data").unwrap()["Mountpoint"]);
    h1.program("setcap", ["cap_net_raw=ep", &format!("{data}/tool")])
        .has_code(0);
    let before = volume_content(h1, "moves_data");
    for special in [
        "drwxrwsr-x 12:34",
        "-rwsr-sr-x 12:34",
        "1:3",
        "./tool cap_net_raw",
    ] {
        assert!(before.contains(special), "{before}");
    }
    assert!(
        before.contains("./link") && before.lines().count() > 9,
        "{before}"
    );
    let list = h3.ok("volume ls");
    list.says(["VOLUME", "NODE", "TIED"]);
    let line = |list: &[&str]| {
        let of = list.iter().find(|l| l.starts_with("moves_data"));
        of.unwrap()
            .split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        line(&list.lines()),
        ["moves_data", "h1", "local", "moves", "yes"]
    );

    // A move that is impossible changes nothing.
    h3.fails(1, "volume move no_such h2")
        .says(["no node has a volume no_such"]);
    h3.fails(2, "volume move moves_data h9")
        .says(["no such node: h9"]);
    h3.fails(2, "volume move moves_data h1")
        .says(["already on node h1"]);
    let make = |node: &Node, name: &str| {
        let body = json!({"Name": name});
        let made = node
            .host
            .engine()
            .api("POST", "/volumes/create", Some(&body));
        text(&made.unwrap()["Mountpoint"])
    };
    let taken = make(h2, "moves_data");
    std::fs::write(format!("{taken}/theirs"), "theirs").unwrap();
    h3.fails(1, "volume move moves_data h2").says([
        "node h2 already has a volume moves_data",
        "volume rm moves_data --node h2",
    ]);
    h3.fails(1, "volume rm moves_data")
        .says(["uses volume moves_data"]);
    check_both_run_on(&cluster, "moves", h1).unwrap();
    h1.ok("volume rm moves_data --node h2");
    assert!(volume(h2, "moves_data").is_none());
    // An empty volume of the same name does not prevent the move.
    make(h2, "moves_data");

    h3.ok("volume move moves_data h2").says(["Moved"]);
    wait_until(|| check_both_run_on(&cluster, "moves", h2));
    assert_eq!(volume_content(h2, "moves_data"), before);
    assert!(
        volume(h1, "moves_data").is_none(),
        "the old one is still there"
    );
    let there = volume(h2, "moves_data").unwrap();
    assert_eq!(there["Labels"]["for"], "keeps");
    assert_eq!(
        h1.sh("never", "cat /data/link; wc -l </data/starts"),
        "one\n2\n"
    );
    let inspected = h3.ok("volume inspect moves_data").json();
    assert_eq!(
        inspected[0]["Tied"],
        json!({"Node": "h2", "Stack": "moves"})
    );
    assert_eq!(inspected[0]["Volumes"][0]["Node"], "h2", "{inspected}");
    // The tasks are tied to the node of the volume, and wait while that node is away. Its volumes are listed
    // nevertheless.
    h2.host.machine().cut().unwrap();
    h3.wait_to_see(h2, "down");
    let list = h3.ok("volume ls");
    list.says(["node h2 is skipped"]);
    assert_eq!(
        line(&list.lines()),
        ["moves_data", "h2", "local", "moves", "yes"]
    );
    h3.fails(4, "volume move moves_data h1")
        .says(["node h2 has been down"]);
    h2.host.machine().heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| check_both_run_on(&cluster, "moves", h2));

    // Data can be moved away from a drained node, and `--keep` keeps the old volume.
    h1.ok("node drain h2");
    h1.ok("volume move --keep moves_data h3");
    wait_until(|| check_both_run_on(&cluster, "moves", h3));
    assert_eq!(volume_content(h3, "moves_data"), before);
    assert_eq!(volume_content(h2, "moves_data"), before);
    h1.ok("volume rm moves_data --node h2");
    h1.ok("node undrain h2");

    // `down -v` also deletes the record of where the volume was.
    h1.ok("down -v");
    wait_until(|| {
        let tied = h2.agent_get("/v1/volumes")?;
        ensure!(tied == json!([]), "{tied}");
        ensure!(volume(h3, "moves_data").is_none(), "still there");
        Ok(())
    });

    // A volume that no stack uses.
    std::fs::write(format!("{}/note", make(h1, "loose")), "mine").unwrap();
    make(h3, "loose");
    h2.fails(2, "volume move loose h2")
        .says(["several nodes", "--from"]);
    h2.ok("volume move --from h1 loose h2");
    assert!(volume(h1, "loose").is_none());
    let path = text(&volume(h2, "loose").unwrap()["Mountpoint"]);
    assert_eq!(
        std::fs::read_to_string(format!("{path}/note")).unwrap(),
        "mine"
    );
    h1.ok("volume rm --node h3 loose");
    h1.ok("volume rm loose");
    assert!(volume(h2, "loose").is_none());
}

#[test]
fn an_interrupted_move_changes_nothing() {
    let Some(cluster) = Cluster::new(3, "halves", &KEPT.replace("HEAL", "never")) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    wait_until(|| check_both_run_on(&cluster, "halves", h1));
    fill_volume(h3, 20);
    let before = volume_content(h1, "halves_data");
    // A slow link leaves time for a fault in the middle of the move.
    let slow = |node: &Node| node.host.throttle(Some(4_000_000)).unwrap();
    let arriving = || {
        let path = volume(h2, "halves_data").map(|v| text(&v["Mountpoint"]));
        let file = path.map(|p| std::path::Path::new(&p).join("big"));
        let size = file.and_then(|f| f.metadata().ok()).map_or(0, |m| m.len());
        ensure!(size > 1_000_000, "{size}");
        Ok(size)
    };
    let check_unchanged = || {
        cluster.wait_until_all_up();
        wait_until(|| check_both_run_on(&cluster, "halves", h1));
        assert_eq!(volume_content(h1, "halves_data"), before);
        wait_until(|| {
            ensure!(
                volume(h2, "halves_data").is_none(),
                "a part of the volume is left"
            );
            Ok(())
        });
        let tied = h3.agent_get("/v1/volumes").unwrap();
        let me = h1.agent_get("/v1/nodes").unwrap();
        let me = me.as_array().unwrap().iter().find(|n| n["me"] == true);
        assert_eq!(tied[0]["node"], me.unwrap()["id"]);
    };
    type Fault<'a> = (&'a dyn Fn(), &'a dyn Fn());
    let cut = |node: &Node| node.host.machine().cut().unwrap();
    let heal = |node: &Node| node.host.machine().heal().unwrap();
    let faults: [Fault<'_>; 4] = [
        (&|| cut(h1), &|| heal(h1)),
        (&|| h1.kill_agent(), &|| h1.start_agent()),
        (&|| cut(h2), &|| heal(h2)),
        (&|| h2.kill_agent(), &|| h2.start_agent()),
    ];
    for (n, (begin, end)) in faults.into_iter().enumerate() {
        slow(h1);
        let moving = h3.start("volume move halves_data h2");
        assert!(
            wait_until(arriving) < 20_000_000,
            "the move is already over"
        );
        check_both_run_on(&cluster, "halves", h1).unwrap();
        begin();
        let ended = moving.wait_for_exit();
        assert_ne!(ended.status.code(), Some(0), "fault {n}: {}", ended.stderr);
        end();
        check_unchanged();
    }
    // The client that asked for the move goes away.
    slow(h1);
    let moving = h3.start("volume move halves_data h2");
    wait_until(arriving);
    moving.interrupt();
    moving.wait_for_exit().has_code(130);
    check_unchanged();
    h1.host.throttle(None).unwrap();
    let moved = h3.ok("volume move halves_data h2");
    moved.says(["never of stack halves has `heal: never`: `wharfie up` starts it on h2"]);
    h1.ok("up -d");
    wait_until(|| check_both_run_on(&cluster, "halves", h2));
    assert_eq!(volume_content(h2, "halves_data"), before);
    assert!(volume(h1, "halves_data").is_none());
}
