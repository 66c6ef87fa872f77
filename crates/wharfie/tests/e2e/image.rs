//! The image of `scripts/image`, on Docker hosts without agents. It holds the program under test, unless `WHARFIE_IMAGE`
//! is the absolute path of an image from `make image`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use wharfie_lab::{Host, Lab};

use crate::echo::{ask_http, http_echo_service};
use crate::engines::start_hosts;
use crate::stack::{wait_until, wharfie};

const WEB: &str = concat!(
    http_echo_service!("exec httpd -f -h /w"),
    "services: {web: {<<: *serve, hostname: web, expose: [80], x-wharfie: {ingress: /cgi-bin}}}"
);

fn write_image(dir: &Path) -> PathBuf {
    let file = dir.join("wharfie.tar");
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/image"));
    let output = script
        .arg(&file)
        .env("WHARFIE", wharfie())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    file
}

/// Runs `docker` for the Engine of a host. The shell splits the arguments.
fn docker(host: &Host, arguments: &str) -> Result<String> {
    let line = format!("docker -H {} {arguments}", host.docker_host());
    host.machine().run("sh", ["-c", &line])
}

fn start_container(host: &Host, name: &str, arguments: &str) {
    let run = format!("run -d --pull never --name {name} {arguments}");
    docker(host, &run).unwrap();
}

#[test]
fn the_image_runs_ambassadors_an_agent_and_commands() {
    let Some(hosts) = start_hosts(Lab::builder().hosts(2)) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let image =
        std::env::var_os("WHARFIE_IMAGE").map_or_else(|| write_image(dir.path()), PathBuf::from);
    for host in &hosts {
        docker(host, &format!("load -i '{}'", image.display())).unwrap();
    }
    check_ambassadors(&hosts[0], &hosts[1]);
    check_agent(&hosts[1], dir.path());
}

/// Docker's ambassador pattern: a consumer reaches Redis on another host through an ambassador on each of them.
fn check_ambassadors(server: &Host, client: &Host) {
    // The lab has no image of Redis, so this machine's program runs in the network of a container.
    start_container(server, "redis", "--expose 6379 busybox sleep 1000");
    let pid = docker(server, "inspect -f {{.State.Pid}} redis").unwrap();
    let mut command = server.command("nsenter");
    command.args(["-n", "-t", pid.trim(), "redis-server"]);
    command.args(["--protected-mode", "no", "--save", "", "--dir"]);
    command.arg(server.dir());
    let redis = server.machine().spawn(command).unwrap();
    start_container(server, "ambassador", "--link redis -p 6379:6379 wharfie");

    let link = format!("REDIS_PORT_6379_TCP=tcp://{}:6379", server.address());
    start_container(client, "redis", &format!("-e {link} --expose 6379 wharfie"));
    start_container(client, "consumer", "--link redis:redis busybox sleep 1000");
    let ping = r#"printf "PING\r\nQUIT\r\n" | nc -w 5 $REDIS_PORT_6379_TCP_ADDR 6379"#;
    wait_until(|| {
        let reply = docker(client, &format!("exec consumer sh -c '{ping}'"))?;
        ensure!(reply.starts_with("+PONG"), "{reply}");
        Ok(())
    });
    redis.kill().unwrap();
}

/// An agent in a container runs a stack and the proxy.
fn check_agent(host: &Host, dir: &Path) {
    let socket = host.engine().socket();
    let mount = format!("-v {}:/var/run/docker.sock", socket.display());
    let rights = "--cap-add NET_ADMIN --cap-add SYS_ADMIN --cap-add SYS_PTRACE";
    let arguments = format!("{rights} --network host --pid host {mount} wharfie agent");
    start_container(host, "agent", &arguments);
    // A command that finds no socket would start an agent of its own.
    wait_until(|| {
        let log = docker(host, "logs agent 2>&1")?;
        ensure!(log.contains("wharfie.sock"), "{log}");
        Ok(())
    });
    let file = dir.join("compose.yaml");
    std::fs::write(&file, WEB).unwrap();
    docker(host, &format!("cp '{}' agent:/tmp", file.display())).unwrap();
    docker(host, "exec -w /tmp agent wharfie up -d --pull never").unwrap();
    let (name, _) = wait_until(|| ask_http(host.machine(), host.address(), 80));
    assert_eq!(name, "web");
    docker(host, "exec -w /tmp agent wharfie down -t 0").unwrap();
    docker(host, "rm -f agent").unwrap();
}
