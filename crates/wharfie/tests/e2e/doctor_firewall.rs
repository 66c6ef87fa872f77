//! `wharfie doctor` and the host's firewall. Its verdicts are compared with the fate of real connections.

use anyhow::ensure;
use serde_json::Value;
use wharfie_lab::{EngineKind, Machine};

use crate::engines::own_host;
use crate::stack::{text, wait_until, wharfie};

/// Each ruleset, and whether it lets a neighbour reach 2376/tcp. `input RULES` creates a chain that drops by default.
const RULESETS: [(&str, bool); 22] = [
    ("true", true),
    (
        "input 'ct state established,related accept; iif lo accept; tcp dport 22 accept'",
        false,
    ),
    ("input 'tcp dport 2376 accept'", true),
    (
        "input 'udp dport 2376 accept; meta nfproto ipv6 accept'",
        false,
    ),
    (
        "input 'ct state established accept; ct state new tcp dport { 22, 2000-3000 } accept'",
        true,
    ),
    (
        "input 'tcp dport { 22, 2000-2375, 2377-3000 } accept'",
        false,
    ),
    (
        "input 'tcp dport != 1-1024 limit rate 100/second accept'",
        true,
    ),
    (
        "input 'meta l4proto . th dport { tcp . 2376, udp . 53 } accept'",
        true,
    ),
    (
        "input 'meta l4proto . th dport { udp . 2376, tcp . 53 } accept'",
        false,
    ),
    (
        "input 'ct state vmap { new : drop, established : accept }; accept'",
        false,
    ),
    (
        "input 'iifname \"other*\" accept; ip saddr 192.0.2.7 accept'",
        false,
    ),
    ("input 'ip saddr 10.0.0.0/8 accept'", true),
    ("input 'tcp flags syn reject; accept'", false),
    (
        "input 'drop'; nft 'add table inet host { flags dormant; }'",
        true,
    ),
    ("input 'accept'; iptables -P INPUT DROP", false),
    ("iptables -A INPUT -p tcp -j REJECT", false),
    (
        "iptables -P INPUT DROP; iptables -A INPUT -p tcp -m multiport --dports 22,2300:2400 -j ACCEPT",
        true,
    ),
    (
        "iptables -P INPUT DROP; iptables -A INPUT -p tcp -m multiport --dports 22:2375,2400 -j ACCEPT",
        false,
    ),
    (
        "iptables -P INPUT DROP; iptables -A INPUT -m state --state NEW -p tcp --syn --dport 2376 -m comment --comment x -j ACCEPT
        iptables -A INPUT -m state --state ESTABLISHED -j ACCEPT",
        true,
    ),
    (
        "iptables -A INPUT -m conntrack ! --ctstate ESTABLISHED -j DROP",
        false,
    ),
    (
        "iptables -N local; iptables -A local -m addrtype --dst-type LOCAL -j RETURN; iptables -A local -j DROP; iptables -A INPUT -j local",
        true,
    ),
    ("ip6tables -P INPUT DROP", true),
];

const SHELL_FUNCTIONS: &str = r#"nft flush ruleset
input() { nft "table inet host { chain input { type filter hook input priority 0; policy drop; $1; }; }"; }"#;

fn load(server: &Machine, ruleset: &str) {
    server
        .run("sh", ["-ec", &format!("{SHELL_FUNCTIONS}\n{ruleset}")])
        .unwrap();
}

/// The findings about the firewall that have commands.
fn blocking(server: &Machine) -> Vec<Value> {
    let dir = server.dir();
    let mut doctor = server.command(wharfie());
    doctor.args([
        "doctor",
        "--format",
        "json",
        "--config",
        "settings",
        "--state-dir",
        "state",
        "--socket",
        "none",
    ]);
    doctor.env("DOCKER_HOST", format!("unix://{}/no-engine", dir.display()));
    let output = doctor.current_dir(dir).output().unwrap();
    let mut findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    findings.retain(|f| f["check"] == "firewall" && f["verdict"] != "ok");
    assert!(
        findings.iter().all(|f| f["commands"].is_array()),
        "{findings:?}"
    );
    findings
}

#[test]
fn the_doctor_finds_blocked_ports_and_its_commands_open_them() {
    let Some(host) = own_host(EngineKind::default()) else {
        return;
    };
    let lab = host.lab();
    let [server, client] = ["server", "client"].map(|name| lab.client(name).unwrap());
    std::fs::write(
        server.dir().join("settings"),
        "docker-listen = '0.0.0.0:2376'",
    )
    .unwrap();
    let mut listener = server.command("busybox");
    listener.args(["nc", "-ll", "-p", "2376", "-e", "echo", "hello"]);
    server.spawn(listener).unwrap();
    let address = server.address().to_string();
    let connect = |seconds| {
        let answer = client.run("busybox", ["nc", "-w", seconds, &address, "2376"])?;
        ensure!(answer.trim() == "hello", "{answer:?}");
        Ok(())
    };
    wait_until(|| connect("60"));

    for (ruleset, is_open) in RULESETS {
        load(&server, ruleset);
        let findings = blocking(&server);
        let is_named = findings
            .iter()
            .any(|f| text(&f["seen"]).contains("2376/tcp"));
        assert_eq!(is_named, !is_open, "{ruleset}: {findings:?}");
        let connected = connect(if is_open { "60" } else { "1" });
        assert_eq!(connected.is_ok(), is_open, "{ruleset}");
        for finding in &findings {
            server.run("sh", ["-ec", &text(&finding["mend"])]).unwrap();
        }
        assert_eq!(blocking(&server), Vec::<Value>::new(), "{ruleset}");
        connect("60").expect(ruleset);
    }

    // The chains of ufw and of firewalld. A port that is open for some senders stays as it is.
    let fix = || text(&blocking(&server)[0]["mend"]);
    load(
        &server,
        "iptables -P INPUT DROP; iptables -N ufw-user-input; iptables -A INPUT -j ufw-user-input
        iptables -A ufw-user-input -p tcp -j ACCEPT
        iptables -A ufw-user-input -s 192.0.2.0/24 -p udp --dport 4790 -j ACCEPT",
    );
    assert_eq!(fix(), "ufw allow 443/udp && ufw allow 7700/udp");
    load(&server, "nft 'table inet firewalld {
        chain filter_IN_policy_allow-host-ipv6 {}
        chain filter_IN_home {}
        chain filter_IN_work { tcp dport 1-9999 accept; udp dport { 443, 4790 } accept; }
        chain filter_INPUT { type filter hook input priority 10
            jump filter_IN_policy_allow-host-ipv6; ip saddr 192.0.2.0/24 jump filter_IN_home; jump filter_IN_work; reject; }
    }'");
    assert_eq!(
        fix(),
        "firewall-cmd --zone=work --add-port=7700/udp && firewall-cmd --permanent --zone=work --add-port=7700/udp"
    );
}
