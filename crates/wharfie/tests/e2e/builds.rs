//! Which build of an image the tasks run: after rebuilds, `undo`, rollbacks and failovers, with both image stores.

use anyhow::ensure;
use serde_json::Value;
use wharfie_lab::{EngineKind, Lab};

use crate::cluster::{Cluster, Node};
use crate::engines::own_host;
use crate::stack::{Stack, container_name, text, wait_until, wharfie};
use crate::upgrade::second_release;

/// Its tasks are healthy unless the file `v` of their image says `bad`.
const BUILT: &str = "
services:
  web:
    build: .
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    healthcheck: {test: '! grep -q bad /v', interval: 500ms, retries: 1}
    deploy:
      replicas: 2
      update_config: {parallelism: 1, monitor: 1s, failure_action: rollback}
";

/// Writes the sources of a version of the image.
fn write_version(stack: &Stack, version: &str) {
    stack.write("Dockerfile", "FROM busybox\nCOPY v /v\n");
    stack.write("v", version);
}

/// The versions in the running containers of some hosts.
fn versions(stacks: &[&Stack]) -> anyhow::Result<Vec<String>> {
    let mut versions = Vec::new();
    for stack in stacks {
        for container in stack.containers() {
            ensure!(container["State"] == "running", "{container}");
            let name = container_name(&container);
            versions.push(stack.host.run("docker", ["exec", &name, "cat", "/v"])?);
        }
    }
    Ok(versions)
}

#[track_caller]
fn wait_for_versions(stacks: &[&Stack], expected: &[&str]) {
    wait_until(|| {
        let versions = versions(stacks)?;
        ensure!(versions == expected, "{versions:?}");
        Ok(())
    });
}

fn images(stack: &Stack) -> Vec<Value> {
    let images = stack.ok("image ls --format json").json();
    images.as_array().cloned().unwrap()
}

/// Removes all images without a container, also those that Wharfie keeps.
fn remove_unused_images(stack: &Stack) {
    let prune = ["image", "prune", "--all", "--force"];
    stack.host.run("docker", prune).unwrap();
}

#[test]
fn a_spare_copy_gets_the_name_with_its_first_task() {
    let compose = "
services:
  web:
    image: only/here:1
    pull_policy: never
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.hostname == h1]}}
";
    let Some(cluster) = Cluster::new(2, "spare", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let named = || {
        h2.host
            .run(
                "docker",
                ["run", "--rm", "--network=none", "only/here:1", "cat", "/v"],
            )
            .unwrap()
    };
    build_on(h2, "old");
    build_on(h1, "new");
    h1.ok("up -d");
    wait_until(|| {
        ensure!(h2.log().contains("keeping a spare copy"));
        Ok(())
    });
    assert_eq!(named(), "old");
    h1.write("compose.yaml", &compose.replace("== h1", "== h2"));
    h1.ok("up -d");
    wait_for_versions(&[h1, h2], &["new"]);
    assert_eq!(named(), "new");
}

#[test]
fn the_next_nodes_of_a_rollout_have_its_build_before_their_turn() {
    let compose = BUILT.replace("replicas: 2", "replicas: 3");
    let Some(cluster) = Cluster::new(3, "ahead", &compose) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| &**cluster.node(n));
    write_version(h1, "1");
    h1.ok("up -d");
    write_version(h1, "2");
    h1.write(
        "compose.yaml",
        &compose.replace("monitor: 1s", "monitor: 1h"),
    );
    std::thread::scope(|scope| {
        let up = scope.spawn(|| h1.fails(1, "up -d --build"));
        // A spare copy is only the second one.
        wait_until(|| {
            let is_everywhere = |image: &&Value| {
                let nodes = image["Nodes"].as_array().map_or(0, Vec::len);
                nodes == 3 && !image["Names"].to_string().contains("busybox")
            };
            let all = images(h1);
            ensure!(all.iter().filter(is_everywhere).count() == 2, "{all:?}");
            Ok(())
        });
        wait_until(|| {
            let versions = versions(&[h1, h2, h3])?;
            let updated = versions.iter().filter(|v| *v == "2");
            ensure!(updated.count() == 1, "{versions:?}");
            Ok(())
        });
        h1.ok("down");
        up.join().unwrap();
    });
}

#[test]
fn a_build_is_the_same_on_nodes_with_both_stores() {
    let lab = Lab::builder().hosts(3).engine_of(3, EngineKind::Debian);
    let compose = BUILT.replace("replicas: 2", "replicas: 3");
    let Some(cluster) = Cluster::with_lab(lab, "built", &compose) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| &**cluster.node(n));
    let all = [h1, h2, h3];
    write_version(h1, "1");
    h1.ok("up -d");
    wait_for_versions(&all, &["1"; 3]);

    // A build from the cache has another id, and the same content.
    let state = || (all.map(Stack::ids), h1.ok("history").lines().len());
    let before = state();
    for node in [h2, h3] {
        let file = h1.copy_to(node);
        node.ok(["-f", &file, "up", "-d"]).never_says("Building");
        assert_eq!(state(), before);
    }
    h1.ok("up -d --build").says(["Built"]);
    assert_eq!(state(), before);
    let of_stack = |image: &Value| image["Names"].to_string().contains("built-web");
    let listed: Vec<Value> = images(h2).into_iter().filter(of_stack).collect();
    assert_eq!(listed.len(), 1, "{listed:?}");
    assert_eq!(listed[0]["Nodes"].as_array().unwrap().len(), 3);

    write_version(h3, "2");
    h3.ok("up -d --build");
    wait_for_versions(&all, &["2"; 3]);
    h2.ok("history").says(["web image built-web rebuilt"]);
    h2.ok("image prune --all");
    h2.ok("image ls").says(["<kept for undo>"]);
    h2.fails(1, ["image", "rm", &text(&listed[0]["ID"])])
        .says(["`undo` could not restore"]);
    h2.ok("undo");
    wait_for_versions(&all, &["1"; 3]);
    h2.ok("history")
        .says(["web image built-web restored to an earlier build"]);
    h1.ok("status").says(["All is well"]);
}

/// Gives a node its own image `only/here:1`.
fn build_on(node: &Node, version: &str) {
    write_version(node, version);
    // A build needs none of the secrets that the job's containers get.
    let image = "
services:
  image: {build: ., image: 'only/here:1', secrets: [absent], x-wharfie: {schedule: '@yearly'}}
secrets: {absent: {external: true}}
";
    node.write("image.yaml", image);
    let engine = node.host.docker_host();
    node.ok(["-H", &engine, "-f", "image.yaml", "build"]);
}

#[test]
fn a_task_waits_for_its_build_rather_than_run_another() {
    let compose = "
services:
  web:
    image: only/here:1
    pull_policy: never
    init: true
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {placement: {constraints: [node.labels.web == yes]}}
";
    let Some(cluster) = Cluster::new(2, "exact", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    build_on(h2, "old");
    let built = jiff::Timestamp::now().as_second();
    build_on(h1, "new");
    h1.ok("node label h1 web=yes");
    // In whole seconds, the old image has to be there before the deployment.
    wait_until(|| {
        ensure!(jiff::Timestamp::now().as_second() > built);
        Ok(())
    });
    h1.ok("up -d");
    wait_for_versions(&[h1], &["new"]);
    let ids = h1.ids();
    h2.ok("up -d").says(["only/here:1", "not newer"]);
    assert_eq!(h1.ids(), ids);

    // h2 gets a spare copy, and loses it.
    wait_until(|| {
        ensure!(h2.log().contains("keeping a spare copy"));
        Ok(())
    });
    h1.host.cut().unwrap();
    let kept = [
        "images",
        "wharfie.invalid/kept",
        "--format",
        "{{.Repository}}:{{.Tag}}",
    ];
    let spare = h2.host.run("docker", kept).unwrap();
    h2.host.run("docker", ["rmi", spare.trim()]).unwrap();
    h2.ok("node label h2 web=yes");
    wait_until(|| {
        let status = h2.run("status");
        let cause = "no reachable node has build";
        ensure!(status.stdout.contains(cause), "{status}");
        Ok(())
    });
    assert_eq!(h2.names(), [""; 0]);
    h1.host.heal().unwrap();
    cluster.wait_until_all_up();
    h2.ok("node drain h1");
    wait_for_versions(&[h2], &["new"]);
}

#[test]
fn one_host_rolls_a_rebuilt_image_out_and_back() {
    let Some(host) = own_host(EngineKind::default()) else {
        return;
    };
    let stack = Stack::on(host, "alone", BUILT);
    write_version(&stack, "1");
    stack.ok("up -d");
    write_version(&stack, "2");
    stack.ok("up -d --build").says(["Rollout web"]);
    wait_for_versions(&[&stack], &["2"; 2]);
    write_version(&stack, "bad");
    stack.fails(1, "up -d --build").says(["rolled back"]);
    wait_for_versions(&[&stack], &["2"; 2]);
    stack.ok("undo");
    wait_for_versions(&[&stack], &["1"; 2]);

    remove_unused_images(&stack);
    let before = (stack.ids(), stack.ok("history").lines().len());
    let refused = stack.fails(1, "undo");
    refused.says(["no reachable node has build", "alone-web", "up --build"]);
    assert_eq!((stack.ids(), stack.ok("history").lines().len()), before);
}

#[test]
fn a_stack_of_the_released_program_is_rolled_back_to_its_image() {
    let Some(released) = second_release() else {
        return;
    };
    let Some(mut cluster) =
        Cluster::with_program(Lab::builder().hosts(1), "earlier", BUILT, released)
    else {
        return;
    };
    write_version(cluster.node(1), "1");
    cluster.node(1).ok("up -d");
    cluster.upgrade(1, wharfie());
    let h1 = cluster.node(1);
    wait_until(|| {
        let images = images(h1);
        ensure!(images.iter().any(|i| i["Kept"] == true), "{images:?}");
        Ok(())
    });
    write_version(h1, "bad");
    h1.fails(1, "up -d --build").says(["rolled back"]);
    wait_for_versions(&[h1], &["1"; 2]);
}

#[test]
fn a_lost_image_is_pulled_by_its_digest_after_its_tag_has_moved() {
    const IMAGE: &str = "127.0.0.1:5000/app:1";
    let Some(host) = own_host(EngineKind::default()) else {
        return;
    };
    let compose =
        format!("services: {{web: {{image: '{IMAGE}', init: true, command: sleep 1000}}}}");
    let stack = Stack::on(host, "pulled", &compose);
    let data = stack.path("registry");
    let settings = format!(
        "version: 0.1\nhttp: {{addr: '127.0.0.1:5000'}}\nstorage: {{filesystem: {{rootdirectory: {data:?}}}}}\n"
    );
    stack.write("registry.yaml", &settings);
    let mut registry = stack.spawn("docker-registry", &["serve", "registry.yaml"]);
    registry.says("listening on");
    let image = format!("services: {{image: {{build: ., image: '{IMAGE}'}}}}");
    stack.write("image.yaml", &image);
    let publish = |version| {
        write_version(&stack, version);
        stack.ok("-f image.yaml build --push");
    };
    publish("1");
    stack.ok("up -d --pull always");
    publish("2");

    // The host keeps only the later image, which has the tag there too.
    let image = text(&stack.inspect("web-1")["Image"]);
    stack.ok("down -t 0");
    stack
        .host
        .run("docker", ["rmi", "--force", &image])
        .unwrap();
    stack.ok("undo");
    wait_for_versions(&[&stack], &["1"]);
}
