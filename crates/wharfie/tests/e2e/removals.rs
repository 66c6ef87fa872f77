//! A removal that was interrupted is finished, also if another command comes first.

use anyhow::ensure;

use crate::stack::{Stack, wait_until};

/// `web` is removed before `db`, and does not end until the test kills it.
const COMPOSE: &str = r#"
x-idle: &idle {image: busybox, init: true, command: sleep 1000, network_mode: none}
services:
  other: *idle
  db:
    <<: *idle
    volumes: [data:/data]
  web:
    <<: *idle
    command: [sh, -c, "trap 'echo stopping' TERM; echo ready; while true; do sleep 0.1; done"]
    stop_grace_period: 1h
    depends_on: [db]
volumes:
  data: {}
"#;

/// Interrupts a command while it stops `web`, and runs another one before that ends.
fn interrupt_and_run(stack: &Stack, interrupted: &str, next: &str) {
    let web = stack.id("web-1");
    wait_for_log(stack, &web, "ready");
    let mut removal = stack.start(interrupted);
    removal.says("web-1  Removing");
    wait_for_log(stack, &web, "stopping");
    removal.interrupt();
    let output = removal.wait_for_exit();
    output.has_code(130).says(["the agent finishes"]);
    stack.ok(next);
    stack.program("docker", ["kill", &web]).has_code(0);
}

fn wait_for_log(stack: &Stack, container: &str, text: &str) {
    wait_until(|| {
        let logs = stack.program("docker", ["logs", container]).stdout;
        ensure!(logs.contains(text), "{container} has not printed {text:?}");
        Ok(())
    });
}

fn wait_for_only(stack: &Stack, service: &str) {
    wait_until(|| {
        let names = stack.names();
        ensure!(
            matches!(&names[..], [name] if name.contains(service)),
            "the Engine has {names:?}"
        );
        Ok(())
    });
}

#[test]
fn an_interrupted_down_of_services_outlasts_a_command_for_another_one() {
    let Some(stack) = Stack::new("outlasts", COMPOSE) else {
        return;
    };
    stack.ok("up -d");
    interrupt_and_run(&stack, "down web db", "restart other");
    wait_for_only(&stack, "other");
}

#[test]
fn an_up_after_an_interrupted_down_keeps_its_service_and_all_volumes() {
    let Some(stack) = Stack::new("regret", COMPOSE) else {
        return;
    };
    stack.ok("up -d");
    interrupt_and_run(&stack, "down -v", "up -d other");
    wait_for_only(&stack, "other");
    assert_eq!(stack.resources("volumes").len(), 1);
}

#[test]
fn a_down_that_is_interrupted_before_its_turn_promises_nothing() {
    let Some(stack) = Stack::new("unconfirmed", COMPOSE) else {
        return;
    };
    stack.ok("up -d");
    let web = stack.id("web-1");
    wait_for_log(&stack, &web, "ready");
    let stop = stack.start("stop web");
    wait_for_log(&stack, &web, "stopping");
    let mut down = stack.start("down");
    down.says("another command is changing");
    down.interrupt();
    let output = down.wait_for_exit();
    output.has_code(130).says(["it may stay undone"]);
    stack.program("docker", ["kill", &web]).has_code(0);
    stop.wait_for_exit().has_code(0);
}
