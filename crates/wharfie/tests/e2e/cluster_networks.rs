//! Networks across several hosts behave as on a single host.

use anyhow::{Result, ensure};
use wharfie_lab::Lab;

use crate::cluster::{Cluster, Node};
use crate::director::docker;
use crate::stack::{text, wait_until};

const TIERS: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
services:
  web: {<<: *base, hostname: on-web, networks: [front], deploy: {placement: {constraints: [node.hostname == h1]}}}
  app: {<<: *base, networks: [front, back], deploy: {placement: {constraints: [node.hostname == h2]}}}
  db:
    <<: *base
    hostname: on-db
    deploy: {placement: {constraints: [node.hostname == h3]}}
    networks: {back: {aliases: [store]}}
networks: {front: {}, back: {internal: true}}
";

/// The address of a node on a network.
fn gateway(node: &Node, network: &str) -> String {
    let found = node
        .host
        .engine()
        .api("GET", &format!("/networks/{network}"), None);
    text(&found.unwrap()["IPAM"]["Config"][0]["Gateway"])
}

/// Fetches the page of a server from a container of a service.
fn fetch_page(node: &Node, from: &str, server: &str) -> String {
    let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {server} 80 | tail -n 1");
    let output = node.run(["exec", "-T", from, "sh", "-c", ask.as_str()]);
    output.stdout.trim().to_owned()
}

fn expect_page(node: &Node, from: &str, server: &str, word: &str) -> Result<()> {
    let output = fetch_page(node, from, server);
    ensure!(output == word, "{from} gets {output:?} from {server}");
    Ok(())
}

/// The address of a container on a network.
fn container_address(node: &Node, name: &str, network: &str) -> String {
    try_container_address(node, name, network).unwrap()
}

/// The same for a container that may be recreated at the moment.
fn try_container_address(node: &Node, name: &str, network: &str) -> Result<String> {
    let path = format!("/containers/{}-{name}/json", node.stack_name());
    let found = node.host.engine().api("GET", &path, None)?;
    let network = &found["NetworkSettings"]["Networks"][network];
    Ok(network["IPAddress"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn three_tiers_on_three_hosts_behave_as_on_one() {
    let builder = Lab::builder().hosts(3).client("user");
    let Some(cluster) = Cluster::with_lab(builder, "tiers", TIERS) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h1.ok("up -d");
    let app = wait_until(|| {
        let output = h1.run("exec -T app hostname");
        ensure!(output.status.success(), "{output}");
        Ok(output.stdout.trim().to_owned())
    });
    wait_until(|| expect_page(h1, "web", "app", &app));
    wait_until(|| expect_page(h1, "app", "db", "on-db"));
    wait_until(|| expect_page(h1, "db", "app", &app));
    for name in [
        "app.tiers",
        "app.tiers.internal",
        "1.app",
        "tasks.app",
        "tiers-app-1",
    ] {
        expect_page(h1, "web", name, &app).unwrap();
    }
    expect_page(h1, "app", "store", "on-db").unwrap();
    expect_page(h1, "app", "web", "on-web").unwrap();
    // Without a common network, a service is unreachable, by name and by address.
    for (from, server) in [
        ("web", "db"),
        ("db", "web"),
        ("web", "store"),
        ("web", "db.tiers"),
    ] {
        assert_eq!(fetch_page(h1, from, server), "", "{from} to {server}");
    }
    let db = container_address(h3, "db-1", "tiers_back");
    let web = container_address(h1, "web-1", "tiers_front");
    assert!(!db.is_empty() && !web.is_empty());
    expect_page(h1, "app", &db, "on-db").unwrap();
    assert_eq!(fetch_page(h1, "web", &db), "");
    assert_eq!(fetch_page(h1, "db", &web), "");

    // Containers that belong to no stack resolve the names too.
    docker(
        h1,
        "run -d --name probe --network tiers_front busybox sleep 1000",
    );
    let engine = format!("unix://{}", h1.host.engine().socket().display());
    let ask = format!("-H {engine} exec probe nslookup -type=A app.tiers");
    wait_until(|| {
        let output = h1.program("docker", ask.as_str());
        ensure!(output.stdout.contains("Name:"), "{output}");
        Ok(())
    });
    docker(h1, "rm -f probe");

    // A container that is only on an internal network reaches nothing else, on any host.
    let pings = |from: &str, to: &str| {
        let output = h1.run(["exec", "-T", from, "ping", "-c", "1", "-W", "1", to]);
        output.status.success()
    };
    let outside = cluster.lab().client("user").unwrap().address().to_string();
    let gateways = [h1, h2].map(|node| gateway(node, "tiers_front"));
    assert!(pings("web", &outside) && pings("app", &outside));
    assert!(pings("web", &gateways[0]) && pings("app", &gateways[1]));
    for to in gateways.iter().chain([&outside]) {
        assert!(!pings("db", to), "{to}");
    }

    h2.ok("down -t 0");
    for node in cluster.nodes() {
        let left = node.host.engine().api("GET", "/networks", None).unwrap();
        let left: Vec<&str> = left
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|n| n["Name"].as_str())
            .filter(|n| n.starts_with("tiers"))
            .collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

const WALLS: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir /w; hostname >/w/index.html; httpd -p 81 -h /w; exec httpd -f -h /w']
services:
  vault:
    <<: *base
    hostname: on-vault
    restart: always
    command:
      - sh
      - -c
      - |
        set -- $$(ip route); ping -c 1 -W 1 $$3 >/dev/null && echo open || echo shut
        mkdir /w; hostname >/w/index.html; httpd -p 81 -h /w; exec httpd -f -h /w
    deploy: {placement: {constraints: [node.hostname == h1]}}
    x-wharfie:
      firewall:
        ingress:
          - {protocol: tcp, ports: [80], service: friend}
        egress:
          - {protocol: tcp, ports: [80], network: default}
  friend: {<<: *base, hostname: on-friend, deploy: {placement: {constraints: [node.hostname == h2]}}}
  foe: {<<: *base, hostname: on-foe, deploy: {placement: {constraints: [node.hostname == h2]}}}
";

#[test]
fn a_firewall_accepts_only_what_its_rules_allow() {
    let Some(cluster) = Cluster::new(2, "walls", WALLS) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("up -d");
    wait_until(|| expect_page(h1, "friend", "vault", "on-vault"));
    wait_until(|| expect_page(h1, "vault", "friend", "on-friend"));
    wait_until(|| expect_page(h1, "foe", "friend", "on-friend"));
    let get_81 = |from: &str, server: &str| {
        let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {server} 81 | tail -n 1");
        let output = h1.run(["exec", "-T", from, "sh", "-c", ask.as_str()]);
        output.stdout.trim().to_owned()
    };
    assert_eq!(get_81("foe", "friend"), "on-friend");
    assert_eq!(fetch_page(h1, "foe", "vault"), "");
    assert_eq!(get_81("friend", "vault"), "");
    assert_eq!(get_81("vault", "friend"), "");
    // A container that `run` creates for a service has its firewall, from the first packet on.
    let ask = "set -- $(ip route); ping -c 1 -W 1 $3 >/dev/null && echo open || echo shut; \
               printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 20 friend 80 | tail -n 1";
    h1.ok(["run", "--rm", "-T", "vault", "sh", "-c", ask])
        .says(["shut", "on-friend"])
        .never_says("open");
    h1.fails(1, "-p other run vault true")
        .says(["the agent does not know it yet", "wharfie create vault"]);
    h1.ok("-p other ps -a").never_says("other-vault");
    // A rule that names a service follows the tasks of that service to any node.
    h1.ok("up -d --scale friend=2");
    wait_until(|| {
        for name in ["1.friend", "2.friend"] {
            expect_page(h1, "vault", name, "on-friend")?;
        }
        let ask = "printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 vault 80 | tail -n 1";
        let output = h1.run(["exec", "-T", "--index", "2", "friend", "sh", "-c", ask]);
        ensure!(output.stdout.trim() == "on-vault", "{output}");
        Ok(())
    });
    // The firewall is in place before the first packet, even after a power cut.
    h1.host.power_off().unwrap();
    h1.host.power_on().unwrap();
    h1.start_agent();
    wait_until(|| expect_page(cluster.node(2), "friend", "vault", "on-vault"));
    h1.ok("logs --no-log-prefix vault")
        .says(["shut"])
        .never_says("open");
    h1.ok("down -t 0");
}

const ALONE: &str = "
services:
  one: {image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000, deploy: {placement: {constraints: [node.hostname == NODE]}}}
";

/// The subnet of a stack's default network on a node's Engine.
fn subnet(node: &Node, stack: &str) -> Result<String> {
    let path = format!("/networks/{stack}_default");
    let found = node.host.engine().api("GET", &path, None)?;
    let subnet = found["IPAM"]["Config"][0]["Subnet"].as_str();
    Ok(subnet.unwrap_or_default().to_owned())
}

/// During a partition, both sides may choose the same subnet. Afterwards one of the networks gets another.
#[test]
fn networks_with_the_same_subnet_are_separated_after_a_partition() {
    let Some(cluster) = Cluster::new(2, "parted", ALONE) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    for node in [h1, h2] {
        node.write("wharfie.toml", "network-pool = \"10.200.0.0/16\"\n");
        node.ok("reload");
        node.write(
            "compose.yaml",
            &ALONE.replace(
                "NODE",
                &format!("h{}", if std::ptr::eq(node, h1) { 1 } else { 2 }),
            ),
        );
    }
    // The pool has four subnets. Each node is alone, and h1 brings up stacks until one has the subnet that h2
    // chose.
    h1.host.cut().unwrap();
    h1.wait_to_see(h2, "down");
    h2.wait_to_see(h1, "down");
    h2.ok("-p theirs up -d");
    let theirs = subnet(h2, "theirs").unwrap();
    let names = ["a", "b", "c", "d"].map(|n| format!("parted-{n}"));
    let same = names.iter().find(|name| {
        h1.ok(format!("-p {name} up -d").as_str());
        subnet(h1, name).unwrap() == theirs
    });
    let same = same.unwrap();
    for name in names.iter().filter(|name| *name != same) {
        h1.run(format!("-p {name} down -t 0").as_str());
    }
    h1.host.heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| {
        let ours = subnet(h1, same)?;
        let theirs = subnet(h2, "theirs")?;
        ensure!(!ours.is_empty() && ours != theirs, "{ours} and {theirs}");
        for (node, stack) in [(h1, same.as_str()), (h2, "theirs")] {
            let ps = node.run(format!("-p {stack} ps --format json").as_str());
            ensure!(ps.stdout.contains("\"running\""), "{}", ps.stdout);
        }
        Ok(())
    });
}

/// Two nodes that could not reach each other allocated the same part of a network. Afterwards each has its
/// own.
#[test]
fn addresses_that_two_nodes_allocated_are_reallocated() {
    // Each network has three parts only, so that both nodes choose the same one in some networks.
    let nets = 0..8;
    let defined: String = nets
        .clone()
        .map(|n| format!("  n{n}: {{ipam: {{config: [{{subnet: 10.77.{n}.0/24}}]}}}}\n"))
        .collect();
    let on: Vec<String> = nets.clone().map(|n| format!("n{n}")).collect();
    let service = |host: &str| {
        format!(
            "{{image: busybox, init: true, stop_grace_period: 0s, command: sleep 1000, networks: [{}], \
             deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}}}",
            on.join(", ")
        )
    };
    let compose = format!(
        "services:\n  a: {}\n  b: {}\nnetworks:\n{defined}",
        service("h1"),
        service("h2")
    );
    let Some(cluster) = Cluster::new(2, "given", &compose) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // The networks exist, and no container is attached.
    h1.ok("node drain h1 h2");
    h1.ok("up -d")
        .says(["task a/1 waits: ", "task b/1 waits: "]);
    h1.host.cut().unwrap();
    h1.wait_to_see(h2, "down");
    h2.wait_to_see(h1, "down");
    let runs = |node: &Node, service: &str| {
        wait_until(|| {
            let ps = node.run("ps --format json").stdout;
            let line = ps
                .lines()
                .find(|l| l.contains(&format!("given-{service}-1")));
            ensure!(line.is_some_and(|l| l.contains("\"running\"")), "{ps}");
            Ok(())
        });
    };
    for (node, name, service) in [(h1, "h1", "a"), (h2, "h2", "b")] {
        node.ok(format!("node undrain {name}").as_str());
        runs(node, service);
    }
    h1.host.heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| {
        for n in nets.clone() {
            let network = format!("given_n{n}");
            let a = try_container_address(h1, "a-1", &network)?;
            let b = try_container_address(h2, "b-1", &network)?;
            ensure!(!a.is_empty() && a != b, "{network}: {a} and {b}");
        }
        // By name, and by the address on each network. A container may be recreated meanwhile.
        let each = nets
            .clone()
            .map(|n| try_container_address(h2, "b-1", &format!("given_n{n}")));
        for to in each.chain([Ok("b".to_owned())]) {
            let to = to?;
            let ping = h1.run(["exec", "-T", "a", "ping", "-c", "1", "-W", "2", to.as_str()]);
            ensure!(
                ping.stdout.contains("1 packets received"),
                "{to}: {}",
                ping.stdout
            );
        }
        Ok(())
    });
}

const SIX: &str = "
x-base: &base
  image: busybox
  init: true
  stop_grace_period: 0s
  command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w -p [::]:80']
services:
  web: {<<: *base, hostname: on-web, deploy: {placement: {constraints: [node.hostname == h1]}}}
  db: {<<: *base, hostname: on-db, deploy: {placement: {constraints: [node.hostname == h2]}}}
networks: {default: {enable_ipv6: true}}
";

/// The IPv6 address to which a name resolves in a container.
fn resolve_ipv6(node: &Node, from: &str, name: &str) -> String {
    let output = node.run(["exec", "-T", from, "nslookup", "-type=AAAA", name]);
    let addresses = output
        .stdout
        .lines()
        .filter_map(|l| l.strip_prefix("Address: "));
    let mut found = addresses.filter(|a| a.starts_with("fd")).map(str::to_owned);
    found.next().unwrap_or_default()
}

#[test]
fn ipv6_networks_behave_like_ipv4_networks() {
    let Some(cluster) = Cluster::new(2, "six", SIX) else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    // Containers send packets that fit the link with the smallest MTU, even when encrypted.
    let device = h2.host.machine().interface();
    h2.program("ip", ["link", "set", device, "mtu", "1460"])
        .has_code(0);
    wait_until(|| {
        let known = h1.agent_get("/v1/nodes")?;
        let mut all = known.as_array().into_iter().flatten();
        ensure!(all.any(|n| n["report"]["mtu"] == 1460), "{known}");
        Ok(())
    });
    h1.ok("up -d");
    for (node, service) in [(h1, "web"), (h2, "db")] {
        let mtu = node.ok(["exec", "-T", service, "cat", "/sys/class/net/eth0/mtu"]);
        assert_eq!(mtu.stdout.trim(), "1310");
    }
    // The service's name leads to the service's own address, and a task's name to the task's.
    wait_until(|| {
        for name in ["db", "1.db"] {
            let address = resolve_ipv6(h1, "web", name);
            ensure!(!address.is_empty(), "{name} has no IPv6 address");
            expect_page(h1, "web", &format!("[{address}]"), "on-db")?;
        }
        expect_page(h1, "web", "db", "on-db")
    });
    assert_ne!(
        resolve_ipv6(h1, "web", "db"),
        resolve_ipv6(h1, "web", "1.db")
    );
    wait_until(|| {
        expect_page(
            h2,
            "db",
            &format!("[{}]", resolve_ipv6(h2, "db", "web")),
            "on-web",
        )
    });
}

const OWNER: &str = "
services:
  api:
    image: busybox
    init: true
    stop_grace_period: 0s
    hostname: on-api
    command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
    networks: [backbone]
    deploy: {placement: {constraints: [node.hostname == h1]}}
networks: {backbone: {name: backbone, attachable: true}}
";

const GUEST: &str = "
services:
  web:
    image: busybox
    init: true
    stop_grace_period: 0s
    command: sleep 1000
    networks: [backbone]
    deploy: {placement: {constraints: [node.hostname == HOST]}}
networks: {backbone: {external: true}}
";

/// A stack uses a network of another stack on hosts without that stack, including a host that joins later.
#[test]
fn a_network_of_another_stack_is_available_on_every_host() {
    let Some(cluster) = Cluster::standalone(3, "owner", OWNER) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    h2.join(h1);
    h1.wait_to_see(h2, "up");
    h2.wait_to_see(h1, "up");
    h1.ok("up -d");
    h2.write("guest.yaml", &GUEST.replace("HOST", "h2"));
    h2.ok("-p guest -f guest.yaml up -d");
    let fetch_page = |node: &Node, name: &str| {
        let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {name} 80 | tail -n 1");
        let output = node.run(["-p", "guest", "exec", "-T", "web", "sh", "-c", ask.as_str()]);
        output.stdout.trim().to_owned()
    };
    for name in ["api", "api.owner", "api.owner.internal"] {
        wait_until(|| {
            let output = fetch_page(h2, name);
            ensure!(output == "on-api", "{name}: {output:?}");
            Ok(())
        });
    }

    h3.join(h1);
    cluster.wait_until_all_up();
    h2.write("guest.yaml", &GUEST.replace("HOST", "h3"));
    h2.ok("-p guest -f guest.yaml up -d");
    wait_until(|| {
        let output = fetch_page(h2, "api");
        ensure!(output == "on-api", "{output:?}");
        Ok(())
    });
    // If its stack is taken down while other containers use the network, it stays for them, and for the next
    // `up`.
    h1.ok("down -t 0")
        .says(["network backbone is kept: containers outside this stack are attached to it"]);
    h1.ok("network ls").says(["backbone"]);
    h1.ok("up -d");
    wait_until(|| {
        let output = fetch_page(h2, "api");
        ensure!(output == "on-api", "{output:?}");
        Ok(())
    });
    // A node may keep the network after its last container has left. When its stack is taken down, it is
    // removed.
    h2.ok("-p guest -f guest.yaml down -t 0");
    h1.ok("down -t 0");
    for node in cluster.nodes() {
        wait_until(|| {
            let networks = node.host.engine().api("GET", "/networks", None)?;
            ensure!(!networks.to_string().contains("backbone"), "{networks}");
            Ok(())
        });
    }
    // A network that no node has is refused, as on a single host.
    h2.fails(1, "-p guest -f guest.yaml up -d")
        .says(["network backbone is declared as external, but it does not exist"]);
}

#[test]
fn a_small_subnet_stays_on_one_node_with_all_of_its_addresses() {
    let compose = |prefix: u8| {
        format!(
            "
x-base: &base {{image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s}}
networks: {{default: {{ipam: {{config: [{{subnet: 172.29.9.0/{prefix}}}]}}}}}}
services: {{one: *base, many: {{<<: *base, deploy: {{replicas: 3}}}}}}
"
        )
    };
    let Some(cluster) = Cluster::new(2, "small", &compose(29)) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.ok("plan").never_says("on h2");
    h1.ok("up -d");
    assert_eq!(h1.names().len(), 4, "{:?}", h1.names());
    h1.ok("run --rm -T one ping -c 1 many");

    h1.write("compose.yaml", &compose(24));
    h1.ok("up -d");
    h1.write("compose.yaml", &compose(29));
    h1.fails(1, "up -d").says(["too small", "`wharfie down`"]);
}
