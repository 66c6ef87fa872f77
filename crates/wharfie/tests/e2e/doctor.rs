//! `wharfie doctor` on a host.

use crate::stack::Stack;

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
