//! `wharfie doctor` on a host.

use anyhow::ensure;

use crate::stack::{Stack, wait_until};

#[test]
fn the_doctor_reports_the_engine_and_taken_ports() {
    let compose = "
services:
  web: {image: busybox, init: true, command: sleep 1000, ports: ['4790:1/udp', '53:2']}
";
    let Some(stack) = Stack::new("sick", compose) else {
        return;
    };
    let doctor = "doctor --state-dir state --socket run/wharfie.sock";
    let well = stack.ok(doctor);
    well.says([
        "ok       Engine ",
        "ok       bridge ",
        "ok       veth ",
        "ok       port 53/tcp ",
    ]);
    assert!(!stack.path("state").exists());

    // The zone works beside a resolver on the loopback, as systemd has one.
    let stub = stack.spawn("busybox", &["httpd", "-f", "-p", "127.0.0.53:53"]);
    wait_until(|| {
        ensure!(
            stack
                .program("ss", "-Hltn")
                .stdout
                .contains("127.0.0.53:53")
        );
        Ok(())
    });
    stack.ok(doctor).says(["ok       port 53/tcp "]);
    drop(stub);

    stack.ok("up -d");
    stack.ok(doctor).says([
        "warning  port 53/tcp",
        "container sick-web-1 has it; Wharfie uses it for the director's zone",
        "fix: publish another port for sick-web-1",
        "warning  port 4790/udp",
    ]);

    stack.write("compose.yaml", &compose.replace("53:2", "7700:2/udp"));
    stack.ok("up -d");
    let findings = stack.fails(1, format!("{doctor} --format json").as_str());
    let findings = findings.json();
    let port = findings
        .as_array()
        .unwrap()
        .iter()
        .find(|f| f["check"] == "port 7700/udp");
    assert_eq!(port.unwrap()["verdict"], "broken");
}
