//! A file that works on one host works in a cluster.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;

use crate::boot_files::wait_for_status;
use crate::cluster::{Cluster, Node};
use crate::echo::{UDP_PORT, UdpEcho, udp_socket_on};
use crate::stack::{agent_env, wait_until};

const NAMES: &str = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s}
x-peer: &peer {<<: *base, command: [httpd, -f, -h, /bin]}
networks: {default: {ipam: {config: [{subnet: 172.22.9.0/24}]}}}
services:
  left:
    <<: *peer
    healthcheck: {test: [CMD, wget, -q, --spider, 'http://right/sh'], interval: 2s, timeout: 5s, retries: 100}
    deploy: {placement: {constraints: [node.hostname == h1]}}
  right:
    <<: *peer
    healthcheck: {test: [CMD, wget, -q, --spider, 'http://left/sh'], interval: 2s, timeout: 5s, retries: 100}
    deploy: {placement: {constraints: [node.hostname == h2]}}
  dns:
    <<: *base
    command: [nc, -ll, -p, '53', -e, echo, answer]
    ports: ['53:53/tcp', '53:53/udp']
    networks: {default: {ipv4_address: 172.22.9.254}}
";

/// Waits until a command of a host prints a text.
fn wait_for_output(node: &Node, script: &str, text: &str) {
    wait_until(|| {
        let output = node.program("sh", ["-c", script]);
        ensure!(output.stdout.contains(text), "{output}");
        Ok(())
    });
}

#[test]
fn names_and_ports_behave_as_on_one_host() {
    let Some(cluster) = Cluster::new(2, "same", NAMES) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // Each peer becomes healthy only by reaching the other one, which is not healthy yet.
    h1.ok("up -d --wait");
    let own = h1.sh("left", "nslookup -type=a left | grep -w $(hostname -i)");
    assert!(own.contains("172.22.9."), "{own}");
    assert_eq!(
        h1.sh("left", "nc -w 5 172.22.9.254 53 </dev/null").trim(),
        "answer"
    );

    for (from, to) in [(h1, h2), (h2, h1)] {
        let address = to.host.machine().address();
        wait_for_output(
            from,
            &format!("busybox nc -w 2 {address} 53 </dev/null"),
            "answer",
        );
    }
    // The node's own resolver has the same port.
    h1.sh(
        "left",
        "nslookup -type=a right $(ip route | awk '/^default/ {print $3}')",
    );

    h1.write(
        "own.yaml",
        "services: {vpn: {image: busybox, ports: ['4790:4790/udp']}}",
    );
    h1.fails(1, "-p own -f own.yaml up -d")
        .says(["the nodes need port 4790/udp"]);
    h1.ok("ls -a").never_says("own");
}

const TIED: &str = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000}
services:
  local: {<<: *base, ports: ['127.0.0.1:4000:80'], volumes: ['data:/data']}
  tools: {<<: *base, pid: host}
  media: {<<: *base, volumes: ['/srv/media:/media:ro'], x-wharfie: {move-after: 10s}}
  web:
    <<: *base
    command: [nc, -ll, -p, '80', -e, echo, page]
    ports: ['8080:80']
  picky: {<<: *base, network_mode: none, deploy: {placement: {constraints: [node.labels.gpu == yes]}}}
volumes: {data: {}}
";

#[test]
fn services_stay_with_what_they_need_of_their_host() {
    let Some(cluster) = Cluster::standalone(2, "tied", TIED) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    let add_film = |node: &Node| {
        node.program(
            "sh",
            ["-c", "mkdir -p /srv/media && echo film >/srv/media/a"],
        )
        .has_code(0);
    };
    add_film(h1);
    h1.ok("up -d");
    let before = h1.ids();

    h2.join(h1);
    cluster.wait_until_all_up();
    wait_for_status(
        h1,
        &[
            "local, tools stay on h1",
            "after the next `up`, picky waits: no node satisfies node.labels.gpu == yes",
        ],
    );
    assert_eq!(h1.ids(), before);

    h1.ok("node drain --volumes h1")
        .says(["tied_data stays with local", "local/1 gets a new container"])
        .never_says("web/1 gets a new container");
    wait_for_status(
        h1,
        &[
            "local is still on h1",
            "media is still on h1: it waits for another node with files in /srv/media",
        ],
    );
    wait_until(|| {
        ensure!(h2.names() == ["tied-web-1"], "{:?}", h2.names());
        Ok(())
    });
    let address = h1.host.machine().address();
    wait_for_output(
        h2,
        &format!("busybox nc -w 2 {address} 8080 </dev/null"),
        "page",
    );

    add_film(h2);
    wait_until(|| {
        let output = h1.run("exec -T media cat /media/a");
        ensure!(
            h2.names().len() == 2 && output.stdout.trim() == "film",
            "{output}"
        );
        Ok(())
    });
}

#[test]
fn a_restart_after_a_join_replaces_no_container() {
    let compose =
        "services: {app: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}}";
    let Some(cluster) = Cluster::standalone(2, "first", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // Node ids are random. With several stacks, the first host is likely to coordinate one of them.
    let stacks = ["a", "b", "c", "d"];
    for stack in stacks {
        h1.ok(["-p", stack, "up", "-d"]);
    }
    let running = || {
        let listed = h1
            .host
            .engine()
            .api("GET", "/containers/json", None)
            .unwrap();
        let containers = listed.as_array().unwrap().iter();
        BTreeSet::from_iter(containers.map(|c| c["Id"].to_string()))
    };
    let before = running();
    assert_eq!(before.len(), stacks.len());
    h2.join(h1);
    cluster.wait_until_all_up();
    h1.stop_agent();
    h1.start_agent();
    cluster.wait_until_all_up();
    wait_for_status(h1, &["All is well"]);
    assert_eq!(running(), before);
}

#[test]
fn a_repeated_down_leaves_a_copy_that_the_stack_has_not_used() {
    let compose = "
services:
  db: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none, volumes: ['data:/data']}
volumes: {data: {}}";
    let Some(cluster) = Cluster::new(2, "twice", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    let copy = serde_json::json!({"Name": "twice_data", "Labels": {"com.docker.compose.project": "twice"}});
    h2.host
        .engine()
        .api("POST", "/volumes/create", Some(&copy))
        .unwrap();
    for _ in 0..2 {
        h2.fails(1, "down -v")
            .says(["volume twice_data stays on h2"]);
        assert_eq!(h2.resources("volumes"), ["twice_data"]);
    }
    assert_eq!(h1.resources("volumes"), [""; 0]);
}

const SITE: &str = "
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'sleep 2; mkdir /w; echo page >/w/index.html; exec httpd -f -h /w']
    healthcheck: {test: [CMD, wget, -qO-, 'http://127.0.0.1/'], interval: 1s, retries: 30}
    x-wharfie: {ingress: {host: site.test, port: 80}}
    deploy: {replicas: 3, update_config: {parallelism: 1, order: start-first, monitor: 1s}}
";

/// Ends the requests of a client, also after a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs some steps while a client requests the site from a node, and asserts that no request fails.
fn without_a_lost_request(node: &Node, steps: impl FnOnce()) {
    let address = node.host.machine().address();
    let request = format!("curl -sS -m 10 --noproxy '*' -H 'Host: site.test' http://{address}/");
    wait_for_output(node, &request, "page");
    let is_over = AtomicBool::new(false);
    let answers = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut answers = Vec::new();
            while !is_over.load(Ordering::SeqCst) {
                let burst = format!("for _ in $(seq 10); do {request} 2>&1; sleep 0.05; done");
                let output = node.program("sh", ["-c", &burst]);
                answers.extend(output.lines().into_iter().map(str::to_owned));
            }
            answers
        });
        let stop = StopOnDrop(&is_over);
        steps();
        drop(stop);
        client.join().unwrap()
    });
    let failed = Vec::from_iter(
        answers
            .iter()
            .enumerate()
            .filter(|(_, answer)| *answer != "page"),
    );
    assert!(
        !answers.is_empty() && failed.is_empty(),
        "of {} requests: {failed:?}",
        answers.len()
    );
}

fn wait_for_move(from: &Node, to: &Node) {
    wait_until(|| {
        ensure!(
            from.names().is_empty() && to.names().len() == 3,
            "{:?}",
            from.names()
        );
        Ok(())
    });
}

#[test]
#[ignore = "make test-long"]
fn long_a_site_loses_no_request_when_it_moves_to_a_second_host() {
    let Some(cluster) = Cluster::standalone(2, "site", SITE) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --wait");
    without_a_lost_request(h1, || {
        h2.join(h1);
        cluster.wait_until_all_up();
        h1.ok("plan").never_says("its network is recreated");
        h1.ok("up -d --wait").says(["Rollout web"]);
        assert_eq!(h1.resources("networks"), ["site_default"]);
        h1.ok("up -d").says(["Nothing to do"]);
        h1.ok("node drain h1");
        wait_for_move(h1, h2);
    });
    without_a_lost_request(h2, || {
        h1.stop_agent();
        h2.wait_to_see(h1, "down");
        h2.ok("node rm h1");
        h2.ok("up -d --wait");
    });

    // The host joins again with empty state, and with the networks that it had.
    let [_, (_, state)] = agent_env(&h1.host);
    std::fs::remove_dir_all(state).unwrap();
    assert_eq!(h1.resources("networks"), ["site_default"]);
    h1.start_agent();
    h1.join(h2);
    without_a_lost_request(h1, || {
        h2.ok("node drain h2");
        wait_for_move(h2, h1);
    });
}

#[test]
#[ignore = "make test-long"]
fn long_a_first_host_that_is_drained_without_an_up_keeps_serving() {
    let Some(cluster) = Cluster::standalone(2, "site", SITE) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d --wait");
    without_a_lost_request(h1, || {
        h2.join(h1);
        cluster.wait_until_all_up();
        h1.ok("node drain h1");
        wait_for_move(h1, h2);
    });
}

#[test]
fn one_node_can_use_the_whole_subnet() {
    // A block of this subnet has four addresses.
    let compose = "
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}
x-here: &here {constraints: [node.hostname == h1]}
networks: {default: {enable_ipv6: true, ipam: {config: [{subnet: 172.29.8.0/26}, {subnet: 'fd00:29:8::/64'}]}}}
services:
  many: {<<: *base, deploy: {replicas: 9, placement: *here}}
  fixed: {<<: *base, deploy: {placement: *here}, networks: {default: {ipv4_address: 172.29.8.61}}}
  other: {<<: *base, deploy: {placement: {constraints: [node.hostname == h2]}}}
";
    let Some(cluster) = Cluster::new(2, "full", compose) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    assert_eq!(h1.names().len(), 10, "{:?}", h1.names());
    let ping = "for n in $(seq 9); do ping -c 1 -W 1 $n.many >/dev/null || exit; done; ping -c 1 -W 1 172.29.8.61";
    wait_until(|| {
        let output = h1.run(["exec", "-T", "other", "sh", "-c", ping]);
        ensure!(output.stdout.contains("1 packets received"), "{output}");
        Ok(())
    });
    // The Engine still has an address of its own to give.
    h1.ok("run --rm -T many true");
}

#[test]
fn a_udp_client_that_sends_before_its_server_starts_keeps_its_address() {
    let compose = "
x-base: &base {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}
x-here: &here {placement: {constraints: [node.hostname == h1]}}
services:
  other: {<<: *base, deploy: *here}
  server: {<<: *base, deploy: *here, ports: ['5514:9000/udp']}
";
    let Some(cluster) = Cluster::new(2, "early", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // From now on the host tracks connections.
    h1.ok("up -d other");
    let client = udp_socket_on(h2).unwrap();
    let server = (h1.host.address(), 5514);
    client.send_to(b"early", server).unwrap();

    h1.ok("up -d");
    let _echo = UdpEcho::start(h1, "early-server-1", UDP_PORT).unwrap();
    wait_until(|| {
        client.send_to(b"late", server)?;
        let mut answer = [0; 200];
        let length = client.recv(&mut answer)?;
        let answer = String::from_utf8_lossy(&answer[..length]);
        ensure!(answer.contains(&h2.host.address().to_string()), "{answer}");
        Ok(())
    });
}

#[test]
fn a_traefik_that_runs_as_a_stack_is_taken_over() {
    // The name of the service makes it a Traefik, and the shell ignores its flags.
    let compose = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s, deploy: {placement: {constraints: [node.hostname == h1]}}}
services:
  traefik:
    <<: *base
    entrypoint: [sh, -c, exec sleep 1000, traefik]
    command: [--providers.docker=true, --providers.docker.exposedbydefault=false, '--entrypoints.web.address=:80']
    ports: ['80:80']
  web:
    <<: *base
    command: [sh, -c, 'echo page >/index.html; exec httpd -f -h /']
    labels: [traefik.enable=true, 'traefik.http.routers.web.rule=Host(`web.test`)', traefik.http.services.web.loadbalancer.server.port=80]
";
    let Some(cluster) = Cluster::new(2, "edge", compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    h1.ok("ingress import")
        .says(["every node answers at port 80"]);
    wait_for_output(
        h2,
        "curl -sS --noproxy '*' -H 'Host: web.test' http://127.0.0.1/",
        "page",
    );
    assert_eq!(h1.names(), ["edge-web-1"]);
}
