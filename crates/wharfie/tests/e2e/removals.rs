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
    let logs = |text: &str| {
        wait_until(|| {
            let logs = stack.program("docker", ["logs", &web]).stdout;
            ensure!(logs.contains(text), "web has not printed {text:?}");
            Ok(())
        });
    };
    logs("ready");
    let removal = stack.start(interrupted);
    logs("stopping");
    removal.interrupt();
    removal.wait_for_exit().has_code(130);
    stack.ok(next);
    stack.program("docker", ["kill", &web]).has_code(0);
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
