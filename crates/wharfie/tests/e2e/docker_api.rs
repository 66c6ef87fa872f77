//! Docker's API for a cluster of three hosts, with the `docker` command and with requests that it would not send.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::{Value, json};
use wharfie_lab::{Request, Response};

use crate::WAIT_TIMEOUT;
use crate::cluster::{Cluster, Node};
use crate::stack::{
    Args, CommandOutput, RunningCommand, agent_env, container_name, text, wait_until,
};

/// The `docker` command of Debian 12.
pub(crate) const DOCKER_20: &str = "/usr/bin/docker";

/// A client of one socket, on a node.
pub(crate) struct Docker<'a> {
    pub(crate) node: &'a Node,
    pub(crate) program: String,
    pub(crate) socket: PathBuf,
}

impl<'a> Docker<'a> {
    /// A client of the socket beside the agent's own.
    pub(crate) fn on(node: &'a Node, program: &str) -> Self {
        let [(_, socket), _] = agent_env(&node.host);
        Self {
            node,
            program: program.to_owned(),
            socket: socket.with_file_name("docker.sock"),
        }
    }

    /// A client of a new restricted socket.
    pub(crate) fn restricted(&self, arguments: &str) -> Self {
        let created = self.node.ok(format!("socket create {arguments}").as_str());
        Self {
            node: self.node,
            program: self.program.clone(),
            socket: created.stdout.trim().into(),
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("unix://{}", self.socket.display())
    }

    pub(crate) fn start<A: Args>(&self, args: A) -> RunningCommand<'a> {
        let host = format!("DOCKER_HOST={}", self.address());
        let line = [
            &[host.as_str(), "DOCKER_BUILDKIT=0", self.program.as_str()],
            args.list().as_slice(),
        ]
        .concat();
        self.node.spawn("env", &line)
    }

    pub(crate) fn run<A: Args>(&self, args: A) -> CommandOutput {
        self.start(args).wait_for_exit()
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn ok<A: Args>(&self, args: A) -> String {
        self.run(args).has_code(0).stdout.trim().to_owned()
    }

    /// Runs a command that must fail with a message.
    #[track_caller]
    pub(crate) fn refused<A: Args>(&self, args: A, message: &str) {
        let ran = self.run(args);
        assert!(!ran.says([message]).status.success(), "{ran}");
    }

    /// Runs a line of the shell, in which `docker` is this client.
    #[track_caller]
    pub(crate) fn shell(&self, line: &str) -> CommandOutput {
        let script = format!(
            "docker() {{ {} -H {} \"$@\"; }}; {line}",
            self.program,
            self.address()
        );
        self.node.program("sh", ["-ec", &script])
    }

    #[track_caller]
    pub(crate) fn send(&self, request: &Request) -> Response {
        request.send(connect(&self.socket), "docker").unwrap()
    }

    #[track_caller]
    pub(crate) fn get(&self, target: &str) -> Value {
        self.send(&Request::get(target))
            .success()
            .unwrap()
            .json()
            .unwrap()
    }

    /// Sorted names of all containers.
    pub(crate) fn names(&self) -> Vec<String> {
        let list = self.get("/containers/json?all=1");
        let mut names: Vec<String> = list
            .as_array()
            .unwrap()
            .iter()
            .map(container_name)
            .collect();
        names.sort();
        names
    }

    pub(crate) fn node_of(&self, container: &str) -> String {
        text(
            &self.get(&format!("/containers/{container}/json"))["Config"]["Labels"]["io.wharfie.node"],
        )
    }
}

fn connect(socket: &Path) -> UnixStream {
    let stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

#[test]
fn the_docker_command_controls_all_hosts() {
    let Some(cluster) = Cluster::new(3, "shop", "") else {
        return;
    };
    let docker = Docker::on(cluster.node(1), DOCKER_20);
    everyday_commands(&cluster, &docker);
    unusual_requests(&cluster, &docker);
    crate::docker_api_roles::check(&docker);
    an_ambiguous_id_removes_no_image(&cluster, &docker);
    a_node_dies(&cluster, &docker);
    cluster.node(1).stop_agent();
    assert!(!docker.socket.exists());
}

/// Leaves the running containers `c1` to `c3`, one on each host.
pub(crate) fn everyday_commands(cluster: &Cluster, docker: &Docker<'_>) {
    let mut events = docker.start([
        "events",
        "--since",
        "1",
        "--format",
        r#"{{.Action}} {{.Actor.Attributes.name}} {{index .Actor.Attributes "io.wharfie.node"}}"#,
    ]);
    for name in ["c1", "c2", "c3"] {
        let script = "echo hello from $NAME; exec sleep 1000";
        let variable = format!("NAME={name}");
        docker.ok([
            "run",
            "-d",
            "--net=none",
            "--stop-timeout=0",
            "--name",
            name,
            "-e",
            &variable,
            "busybox",
            "sh",
            "-c",
            script,
        ]);
    }
    let listed = docker.ok([
        "ps",
        "--format",
        r#"{{.Names}} {{.Label "io.wharfie.node"}}"#,
    ]);
    let mut listed: Vec<&str> = listed.lines().collect();
    listed.sort_unstable();
    assert_eq!(listed, ["c1 h1", "c2 h2", "c3 h3"]);
    events.says("start c3 h3");
    assert_eq!(
        docker.ok("ps --filter label=io.wharfie.node=h2 --format {{.Names}}"),
        "c2"
    );
    assert_eq!(
        docker.ok("ps --filter since=c2 --filter name=c3 --format {{.Names}}"),
        "c3"
    );
    docker.refused("create --name c2 busybox", "already in use");
    docker.refused("inspect nothing", "nothing");
    docker.refused("service ls", "not supported here");
    docker.refused(
        "create -l io.wharfie.constraint=node.labels.zone==x busybox",
        "h3 does not meet",
    );

    assert_eq!(docker.ok("logs c2"), "hello from c2");
    docker
        .shell("echo through | docker exec -i c3 sh -c 'cat; exit 3'")
        .has_code(3)
        .says(["through"]);
    docker
        .shell("echo piped | docker run -i --rm --net=none -l io.wharfie.node=h2 busybox cat")
        .has_code(0)
        .says(["piped"]);
    docker.node.write("file", "copied");
    docker.ok("cp file c2:/file");
    docker
        .shell("docker cp c2:/file - | tar -xO")
        .has_code(0)
        .says(["copied"]);
    assert!(docker.ok("top c3").contains("sleep 1000"));
    assert!(docker.ok("info").contains("Running: 3"));
    assert!(docker.ok("version").contains("Wharfie"));

    // An image is built here, and follows its container, also after it was built again.
    for content in ["first", "second"] {
        docker
            .node
            .write("app/Dockerfile", "FROM busybox\nCOPY file /file\n");
        docker.node.write("app/file", content);
        docker.ok("build -q -t app app");
        assert_eq!(
            docker
                .ok("run --rm --net=none -l io.wharfie.constraint=node.hostname==h3 app cat /file"),
            content
        );
    }
    docker.ok("rmi app");
    assert!(!docker.ok("images").contains("app"));

    // A container follows its volume and its network.
    docker.ok("volume create --label io.wharfie.node=h2 data");
    docker.ok("network create --label io.wharfie.node=h3 far");
    docker.ok("create --name reader -v data:/data busybox");
    assert_eq!(docker.node_of("reader"), "h2");
    docker.refused(
        "create -v data:/data --net far busybox",
        "h2 does not have network far",
    );
    docker.refused("network connect far reader", "does not have network far");
    assert_eq!(
        docker.ok("network ls --format {{.Name}}"),
        "bridge\nfar\nhost\nnone"
    );
    assert!(docker.ok("system df -v").contains("reader"));

    // Only an Engine itself lets a name occur twice.
    let twin = json!({"Image": "busybox"});
    cluster
        .node(3)
        .host
        .engine()
        .api("POST", "/containers/create?name=reader", Some(&twin))
        .unwrap();
    assert_eq!(docker.names(), ["c1", "c2", "c3", "reader@h2", "reader@h3"]);
    wait_until(|| {
        let ran = docker.run("container inspect reader");
        ensure!(ran.stderr.contains("reader@h2, reader@h3"), "{ran}");
        Ok(())
    });
    docker.ok("rename reader@h3 writer");
    docker.ok("container prune -f");
    docker.ok("volume rm data");
    docker.ok("network rm far");
    assert_eq!(docker.names(), ["c1", "c2", "c3"]);
    events.says("destroy far h3");
}

fn unusual_requests(cluster: &Cluster, docker: &Docker<'_>) {
    let aimed = docker
        .send(&Request::get("/v1.24/containers/json").header("X-PortainerAgent-Target", "h2"));
    let aimed = aimed.json().unwrap();
    assert_eq!(
        (&aimed[0]["Portainer"]["Agent"]["NodeName"], &aimed[1]),
        (&json!("h2"), &Value::Null)
    );
    for (target, status) in [
        ("/v1.99/containers/c2/json", 200),
        ("/v1.23/info", 400),
        ("/images/%2e%2e/info", 400),
        ("/debug/vars", 404),
    ] {
        assert_eq!(
            docker.send(&Request::get(target)).status,
            status,
            "{target}"
        );
    }

    // With status 404, clients would pull the image.
    let lost = json!({"Image": "busybox", "HostConfig": {"NetworkMode": "missing"}});
    assert_eq!(
        docker
            .send(&Request::new("POST", "/containers/create").json(&lost))
            .status,
        400
    );

    // A body that is cut short creates nothing, although its beginning is complete JSON.
    for head in [
        "POST /containers/create?name=cut",
        "PUT /containers/c2/archive?path=/",
    ] {
        let mut stream = connect(&docker.socket);
        write!(stream, "{head} HTTP/1.1\r\nHost: docker\r\nContent-Length: 1000\r\n\r\n{{\"Image\": \"busybox\"}}").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(
            answer.is_empty() || answer.starts_with("HTTP/1.1 400"),
            "{answer}"
        );
    }
    assert_eq!(docker.names(), ["c1", "c2", "c3"]);

    // A client that stops reading holds up nobody, and later gets all of its output.
    let command = json!({"Cmd": ["head", "-c", "8000000", "/dev/zero"], "AttachStdout": true});
    let exec = docker
        .send(&Request::new("POST", "/containers/c2/exec").json(&command))
        .json()
        .unwrap();
    let mut slow = connect(&docker.socket);
    write!(
        slow,
        "POST /exec/{}/start HTTP/1.1\r\nHost: docker\r\nContent-Length: 2\r\n\r\n{{}}",
        text(&exec["Id"])
    )
    .unwrap();
    slow.read_exact(&mut [0; 1000]).unwrap();
    assert_eq!(docker.ok("exec c2 echo meanwhile"), "meanwhile");
    let mut rest = Vec::new();
    slow.read_to_end(&mut rest).unwrap();
    assert!(rest.iter().filter(|b| **b == 0).count() > 7_999_000);

    let engine = cluster.node(2).host.engine();
    engine.freeze().unwrap();
    let list = docker.send(&Request::get("/containers/json"));
    engine.thaw().unwrap();
    assert!(
        list.header("warning")
            .is_some_and(|w| w.contains("node h2 is left out")),
        "{list:?}"
    );
    assert_eq!(list.json().unwrap().as_array().unwrap().len(), 2);
}

/// Each Engine takes a name that it lacks, such as `db`, for the beginning of an id. Returns the name of a new container on
/// h3, with which the id of `c1` begins.
fn names_go_before_ids(cluster: &Cluster, docker: &Docker<'_>) -> String {
    let busybox = docker.ok("images -q busybox");
    let image = &busybox[..6];
    docker.ok(["commit", "c3", image]);
    assert!(
        docker
            .ok(["rmi", image])
            .contains(&format!("{image}:latest"))
    );
    assert_eq!(docker.ok("images -q busybox"), busybox);

    let name = docker.ok("inspect --format {{.Id}} c1")[..6].to_owned();
    let on_h3 = "--label=io.wharfie.node=h3";
    docker.ok(["create", "--name", &name, on_h3, "busybox"]);
    wait_until(|| {
        let nodes = cluster.node(1).agent_get("/v1/nodes")?.to_string();
        ensure!(nodes.contains(&format!("\"{name}\"")), "{nodes}");
        Ok(())
    });
    name
}

/// Loads an empty OCI image with the annotation `$1` into the Engine at `$2`. Its id is the digest of its manifest.
const LOAD_EMPTY_IMAGE: &str = r#"
mkdir -p empty/blobs/sha256 && cd empty
blob() {
  digest=$(printf %s "$2" | sha256sum | cut -c-64)
  printf %s "$2" >blobs/sha256/$digest
  printf '{"mediaType":"application/vnd.oci.image.%s.v1+json","digest":"sha256:%s","size":%d}' $1 $digest ${#2}
}
config=$(blob config '{"os":"linux","rootfs":{"type":"layers"}}')
manifest=$(blob manifest '{"schemaVersion":2,"config":'$config',"layers":[],"annotations":{"n":"'$1'"}}')
echo '{"schemaVersion":2,"manifests":['$manifest']}' >index.json
echo '{"imageLayoutVersion":"1.0.0"}' >oci-layout
tar -c . | "$0" -H "$2" load
"#;

fn an_ambiguous_id_removes_no_image(cluster: &Cluster, docker: &Docker<'_>) {
    // With these annotations, both ids begin with abcd.
    for (node, annotation) in [(cluster.node(1), "53066"), (cluster.node(2), "67374")] {
        let engine = node.host.docker_host();
        node.program(
            "sh",
            ["-ec", LOAD_EMPTY_IMAGE, DOCKER_20, annotation, &engine],
        )
        .says(["sha256:abcd"]);
    }
    docker.refused("rmi abcd", "the ids of several images begin with abcd");
    let images = docker.ok("images -aq");
    assert_eq!(
        images.lines().filter(|id| id.starts_with("abcd")).count(),
        2
    );
}

fn a_node_dies(cluster: &Cluster, docker: &Docker<'_>) {
    let like_an_id = names_go_before_ids(cluster, docker);
    let mut events = docker.start("events --since 1 --filter container=c3 --format {{.Action}}");
    let mut logs = docker.start("logs -f c3");
    let mut exec = docker.start(["exec", "c3", "sh", "-c", "echo inside; sleep 1000"]);
    logs.says("hello");
    exec.says("inside");
    let node = cluster.node(3);
    node.host.cut().unwrap();
    for stream in [logs, exec] {
        let ended = stream.wait_for_exit();
        assert!(
            !ended.says(["Engine of node h3 was lost"]).status.success(),
            "{ended}"
        );
    }
    cluster.node(1).wait_to_see(node, "down");
    assert_eq!(docker.ok("ps -q --filter name=^c").lines().count(), 2);
    docker.run("info").says(["node h3 is left out"]);
    docker.refused("logs c3", "node h3 has been down");
    docker.refused(["kill", &like_an_id], "node h3 has been down");
    let network = docker.ok("network ls -q --filter name=none");
    docker.refused(
        ["network", "inspect", &network[..6]],
        "node h3 does not answer, and may have the network",
    );
    docker.ok(["network", "inspect", &network]);
    // What happens while a node is away arrives when it is back.
    node.host
        .engine()
        .api("POST", "/containers/c3/kill", None)
        .unwrap();
    node.host.heal().unwrap();
    events.says("kill");
}
