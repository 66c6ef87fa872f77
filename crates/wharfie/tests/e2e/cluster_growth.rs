//! Stacks that were brought up on a single host, and what happens to them when other hosts join.

use anyhow::{Result, ensure};

use crate::cluster::{Cluster, Node};
use crate::stack::wait_until;

const GROWN: &str = "
x-base: &base {image: busybox, init: true, stop_grace_period: 0s}
x-first: &first
  <<: *base
  restart: always
  command: [sh, -c, 'set -- $$(ip route); ping -c 1 -W 3 $$3 >/dev/null 2>&1 && echo open || echo shut; exec sleep 1000']
services:
  open: {<<: *first}
  shut: {<<: *first, depends_on: [open], x-wharfie: {firewall: {}}}
  web:
    <<: *base
    command: [sh, -c, 'mkdir /w; hostname >/w/index.html; exec httpd -f -h /w']
    deploy: {mode: global}
  client: {<<: *base, command: sleep 1000}
networks: {default: {ipam: {config: [{subnet: SUBNET}]}}}
";

/// Checks that the client of a stack reaches both tasks of the global service by their names.
fn check_both_tasks_answer(node: &Node, stack: &str) -> Result<()> {
    let mut answers = Vec::new();
    for task in ["1.web", "2.web"] {
        let ask = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {task} 80 | tail -n 1");
        let output = node.run(["-p", stack, "exec", "-T", "client", "sh", "-c", &ask]);
        answers.push(output.stdout.trim().to_owned());
    }
    ensure!(
        answers.iter().all(|h| !h.is_empty()) && answers[0] != answers[1],
        "{answers:?}"
    );
    Ok(())
}

/// Waits until the containers of a service have logged these results. At each start they log whether their
/// first packet got through.
fn wait_for_log(node: &Node, service: &str, all: &str) {
    wait_until(|| {
        let output = node.run(["logs", "--no-log-prefix", service]);
        ensure!(output.stdout.trim() == all, "{output}");
        Ok(())
    });
}

/// One stack extends to both hosts with its next `up`, the other one when its host fails.
#[test]
fn a_stack_extends_from_one_host_to_two() {
    let Some(cluster) = Cluster::standalone(2, "grown", &GROWN.replace("SUBNET", "10.88.0.0/16"))
    else {
        return;
    };
    let [h1, h2] = [1, 2].map(|n| cluster.node(n));
    h1.ok("up -d");
    // The firewall is in place before the first packet, even after a power cut.
    wait_for_log(h1, "open", "open");
    wait_for_log(h1, "shut", "shut");
    h1.host.power_off().unwrap();
    h1.host.power_on().unwrap();
    h1.start_agent();
    wait_for_log(h1, "open", "open\nopen");
    wait_for_log(h1, "shut", "shut\nshut");
    h1.write("late.yaml", &GROWN.replace("SUBNET", "10.89.0.0/16"));
    h1.ok("-p late -f late.yaml up -d");
    let before = h1.names();

    // While its host is up, the stack stays as it is. No part of it starts where the rest is out of reach.
    let token = h1.token();
    let stays = ["stack grown stays on h1", "stack late stays on h1"];
    h2.ok(["join", &token]).says(stays);
    cluster.wait_until_all_up();
    wait_until(|| {
        let output = h2.ok("status").stdout;
        let waits = "stack late: web waits: h2 does not have the stack's networks until the next `wharfie up`";
        ensure!(
            output.contains(waits) && stays.iter().all(|s| output.contains(s)),
            "{output}"
        );
        Ok(())
    });
    h1.ok("restart -t 0 client");
    assert_eq!(h1.names(), before);
    assert!(h2.names().is_empty(), "{:?}", h2.names());

    // `plan` announces what the next `up` does.
    let recreated = "h1: recreate container grown-client-1: network grown_default changed";
    h1.ok("plan").says([recreated]);
    h1.ok("up -d");
    h1.ok("plan").says(["Nothing to do"]);
    wait_until(|| check_both_tasks_answer(h1, "grown"));
    h1.ok("status").never_says("stack grown stays");

    // The other stack loses its host and continues on the other one.
    h1.host.cut().unwrap();
    h2.wait_to_see(h1, "down");
    wait_until(|| {
        let ask = "nc -w 2 web 80 </dev/null";
        let output = h2.run(["-p", "late", "exec", "-T", "client", "sh", "-c", ask]);
        ensure!(output.status.success(), "{output}");
        Ok(())
    });
    h1.host.heal().unwrap();
    cluster.wait_until_all_up();
    wait_until(|| check_both_tasks_answer(h2, "late"));
    wait_until(|| check_both_tasks_answer(h2, "grown"));
    h1.ok("status").never_says("stays on");
}
