//! Roles in Docker's API. The checks run in the lab of `docker_api`, where `c1` to `c3` belong to no user.

use serde_json::json;
use wharfie_lab::Request;

use crate::docker_api::Docker;

/// Method, path and needed right of each route, from the generated table.
fn routes() -> Vec<[&'static str; 3]> {
    let rows = include_str!("../../../../docs/docker-api.md").lines();
    let route = |row: &'static str| {
        let cells: Vec<&str> = row.strip_prefix("| `")?.split(" | ").collect();
        let (method, path) = cells[0]
            .trim_end_matches('`')
            .split_once(" /")
            .map(|(method, _)| (method, &cells[0][method.len() + 1..]))?;
        let need = if cells[1].starts_with("refused") {
            "refused"
        } else {
            cells.get(2)?.trim_end_matches(" |")
        };
        Some([method, path.trim_end_matches('`'), need])
    };
    let routes: Vec<_> = rows.filter_map(route).collect();
    assert!(routes.len() > 100);
    routes
}

pub(crate) fn check(root: &Docker<'_>) {
    let client = |name: &str, role: &str| {
        root.node.ok(["user", "add", name, "--role", role]);
        root.restricted(&format!("{name} --user {name}"))
    };
    let (ada, bob, eve) = (
        client("ada", "operator"),
        client("bob", "operator"),
        client("eve", "viewer"),
    );
    let mut events = bob.start("events --since 1 --format {{.Actor.Attributes.name}}");
    ada.ok("network create adas");
    ada.ok("run -d --name adas --net adas -v adas:/data -e TOKEN=hush --stop-timeout=0 busybox sleep 1000");
    bob.ok("create --name bobs --net none busybox");
    events.says("bobs");
    assert!(!events.stdout().contains("adas"));
    assert_eq!(ada.ok(["exec", "adas", "sh", "-c", "echo $TOKEN"]), "hush");
    assert_eq!(bob.names(), ["bobs", "c1", "c2", "c3"]);
    for listing in ["volume ls", "network ls", "system df -v"] {
        assert!(
            ada.ok(listing).contains("adas") && !bob.ok(listing).contains("adas"),
            "{listing}"
        );
    }
    eve.run("inspect c1").says(["NAME="]).never_says("NAME=c1");
    eve.run("image inspect busybox")
        .says(["PATH="])
        .never_says("/usr/sbin");

    each_route(root, &ada, &bob, &eve);
    no_way_to_the_host(root, &ada, &bob);

    ada.ok("stop adas");
    bob.ok("system prune -f --volumes");
    assert!(
        !root.names().contains(&"bobs".to_owned()) && root.names().contains(&"adas".to_owned())
    );
    root.node
        .ok("audit")
        .says(["ada", "docker POST /containers/{id}/exec"])
        .never_says("hush");
}

fn each_route(root: &Docker<'_>, ada: &Docker<'_>, bob: &Docker<'_>, eve: &Docker<'_>) {
    let exec =
        ada.send(&Request::new("POST", "/containers/adas/exec").json(&json!({"Cmd": ["true"]})));
    let exec = crate::stack::text(&exec.json().unwrap()["Id"]);
    ada.ok("create --name of-ada --net none busybox true");
    root.ok("create --name of-root --net none busybox true");
    for [method, path, need] in routes() {
        let status = |client: &Docker<'_>, name: &str| {
            let path = path.replace("{id}", name).replace("{name}", name);
            let request = Request::new(
                method,
                &format!("{path}?stream=0&one-shot=1&stdout=1&until=1&t=0&container={name}"),
            );
            let body = if path.ends_with("connect") {
                json!({"Container": name})
            } else {
                json!({})
            };
            client.send(&request.json(&body)).status
        };
        let route = format!("{method} {path}");
        let is_of_container = path.starts_with("/containers/{id}");
        let is_owned = [
            "/containers/{",
            "/exec/{",
            "/volumes/{",
            "/networks/{",
            "/commit",
        ]
        .iter()
        .any(|start| path.starts_with(start));
        if need == "refused" {
            assert_eq!(
                [root, ada, eve].map(|client| status(client, "adas")),
                [501; 3],
                "{route}"
            );
            continue;
        }
        if need != "see" {
            assert_eq!(status(eve, "c1"), 403, "a viewer: {route}");
        } else if is_of_container && !path.ends_with("/wait") || !is_owned {
            assert_eq!(
                status(eve, if is_owned { "c1" } else { "busybox" }),
                200,
                "a viewer: {route}"
            );
        }
        if need == "admin" {
            assert_eq!(status(ada, "adas"), 403, "an operator: {route}");
        } else if is_owned {
            let name = if path.starts_with("/exec") {
                &exec
            } else {
                "adas"
            };
            assert_eq!(status(bob, name), 404, "another operator: {route}");
        }
        if is_of_container {
            assert!(
                need == "see" || status(ada, "c1") == 403,
                "not the owner: {route}"
            );
            for (client, name) in [(ada, "of-ada"), (root, "of-root")] {
                assert!(
                    ![401, 403, 404, 501].contains(&status(client, name)),
                    "{name}: {route}"
                );
            }
        }
    }
}

fn no_way_to_the_host(root: &Docker<'_>, ada: &Docker<'_>, bob: &Docker<'_>) {
    let dir = root.node.path("").display().to_string();
    for flags in [
        "--privileged",
        &format!("-v {dir}:/host"),
        "--net host",
        "--cap-add SYS_ADMIN",
        "-l io.wharfie.owner=bob",
    ] {
        ada.refused(format!("create {flags} busybox").as_str(), "only admins");
    }
    let host_network = root.ok("network inspect host --format {{.Id}}");
    ada.refused(["create", "--net", &host_network, "busybox"], "only admins");
    ada.refused("exec --privileged adas true", "only admins");
    ada.refused(
        format!("volume create -o o=bind -o type=none -o device={dir} bound").as_str(),
        "only admins",
    );
    ada.refused(
        "create --pid container:c1 busybox",
        "does not belong to ada",
    );
    bob.refused("create -v adas:/data busybox", "does not belong to bob");
    bob.refused(
        "create --pull never --volumes-from adas busybox",
        "No such container",
    );
    bob.refused("create --pull never --net adas busybox", "not found");

    // Names of images, and labels that a container inherits from its image.
    ada.node.write(
        "forged/Dockerfile",
        "FROM busybox\nLABEL io.wharfie.task=shop/web/1\n",
    );
    ada.refused("build -t busybox forged", "which others use");
    ada.refused("build --network host forged", "only admins");
    ada.ok("build -q -t forged forged");
    ada.refused(
        "tag forged docker.io/library/busybox:latest",
        "which others use",
    );
    ada.refused("create forged", "reserved for Wharfie");

    // The first who uses the name of a project owns it. What an admin adds there may still be out of reach.
    ada.ok("create -l com.docker.compose.project=blog --net none busybox");
    bob.refused("create -l com.docker.compose.project=blog busybox", "blog");
    bob.refused("create -v blog_data:/data busybox", "is reserved");
    root.ok(format!(
        "create --name tool -l com.docker.compose.project=blog -v {dir}:/host busybox"
    )
    .as_str());
    ada.refused("cp tool:/host -", "has access to its host");
    ada.refused(
        "create --volumes-from tool busybox",
        "has access to its host",
    );
}
