//! dom0, the host name and the boot hook.

use std::fs;

use anyhow::ensure;
use serde_json::{Value, json};
use wharfie_lab::{EngineKind, Host, Lab};

use crate::boot_files::{compose, wait_for_status, wait_for_versions};
use crate::cluster::{Cluster, Node};
use crate::stack::{agent_env, text, wait_until};

/// Creates the image `dom0:latest` from another image and a command.
pub(crate) fn create_dom0_image(host: &Host, base: &str, command: &[&str], files: Option<Vec<u8>>) {
    let engine = host.engine();
    let settings = json!({"Image": base, "Cmd": command});
    let created = engine.api("POST", "/containers/create", Some(&settings));
    let id = text(&created.unwrap()["Id"]);
    if let Some(files) = files {
        let put = wharfie_lab::Request::new("PUT", &format!("/containers/{id}/archive?path=/"));
        engine.request(&put.body(files)).unwrap().success().unwrap();
    }
    let commit = format!("/commit?container={id}&repo=dom0&tag=latest");
    engine.api("POST", &commit, Some(&json!({}))).unwrap();
    engine.remove_container(&id).unwrap();
}

/// The Engine's description of dom0, or null.
pub(crate) fn inspect_dom0(host: &Host) -> Value {
    let target = "/containers/wharfie-dom0/json";
    host.engine().api("GET", target, None).unwrap_or_default()
}

/// Cuts the power and boots. Hosts of a lab share the machine's boot id, and their runtime directory is on a disk.
fn reboot(node: &Node) {
    node.host.power_off().unwrap();
    let [(_, socket), _] = agent_env(&node.host);
    for marker in ["prepared", "dom0"] {
        fs::write(socket.with_extension(marker), "id of an earlier boot\n").unwrap();
    }
    node.host.power_on().unwrap();
    node.start_agent();
}

#[test]
fn a_failing_hook_and_a_failing_dom0_leave_the_host_working() {
    let Some(cluster) = Cluster::standalone(1, "shop", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let [_, (_, state)] = agent_env(&h1.host);
    let boot = state.join("boot");
    fs::create_dir(&boot).unwrap();
    fs::write(boot.join("hostname"), "kiosk\r\n").unwrap();
    fs::write(boot.join("hook"), "uname -n >>runs; exit 3\n").unwrap();
    create_dom0_image(&h1.host, "busybox", &["/missing"], None);
    h1.write("wharfie.toml", "dom0 = 'dom0'\n");
    h1.write("stacks/shop.yaml", &compose("1"));
    let expected = [
        "hook failed (exit status: 3)",
        "node kiosk: dom0 ",
        "shop.yaml on kiosk",
    ];
    for _ in 0..2 {
        h1.stop_agent();
        h1.start_agent();
        wait_for_status(h1, &expected);
    }
    let runs = || fs::read_to_string(boot.join("runs")).unwrap();
    assert_eq!(runs(), "kiosk\n");

    fs::write(boot.join("hook"), "echo again >>runs\n").unwrap();
    h1.ok("agent --config wharfie.toml --prepare-host");
    h1.write("wharfie.toml", "");
    h1.ok("reload").says(["dom0"]);
    wait_for_status(h1, &["All is well"]);
    assert!(inspect_dom0(&h1.host).is_null());
    assert_eq!(runs(), "kiosk\nagain\n");
}

#[test]
#[ignore = "make test-boot"]
fn dom0_pauses_longer_after_each_crash_and_finishes_once_per_boot() {
    let lab = Lab::builder().hosts(1).engine(EngineKind::Containerd28);
    let Some(cluster) = Cluster::with_lab(lab, "shop", "") else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write("wharfie.toml", "dom0 = 'dom0'\nbackoff-first = '250ms'\n");
    h1.ok("reload");
    wait_for_status(h1, &["All is well"]);
    create_dom0_image(&h1.host, "busybox", &["sh", "-c", "exit 7"], None);
    wait_for_status(h1, &["dom0 exited with code 7"]);
    h1.write("stacks/shop.yaml", &compose("1"));
    h1.ok("reload");
    wait_for_versions(&h1.host, "shop", &["1"]);
    for pause in ["0.25", "0.5", "1", "2"] {
        wait_until(|| {
            ensure!(h1.log().contains(&format!("next start after {pause} s")));
            Ok(())
        });
    }

    // Only a privileged container may mount.
    let script = "mount -t tmpfs none /home && test -S /var/run/docker.sock -a -S $WHARFIE_SOCKET \
        && echo run >>$WHARFIE_SOCKET.runs";
    create_dom0_image(&h1.host, "busybox", &["sh", "-c", script], None);
    let [(_, socket), _] = agent_env(&h1.host);
    let wait_for_runs = |count: usize| {
        wait_until(|| {
            let runs = fs::read_to_string(socket.with_extension("sock.runs"))?;
            let state = inspect_dom0(&h1.host)["State"].take();
            ensure!(runs.lines().count() == count && state["Status"] == "exited");
            Ok(state)
        })
    };
    let finished = wait_for_runs(1);
    wait_for_status(h1, &["All is well"]);
    h1.stop_agent();
    h1.start_agent();
    wait_for_status(h1, &["All is well", "shop.yaml on h1"]);
    assert_eq!(wait_for_runs(1), finished);
    reboot(h1);
    wait_for_runs(2);
}
