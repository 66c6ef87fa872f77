//! Firewalls: compiled from the compose file, and what they let pass.

use std::collections::BTreeSet;

use serde_json::json;
use wharfie_core::network::firewall::{
    Action, Compiler, Line, Match, Packet, Protocol, Ruleset, firewall,
};
use wharfie_core::network::{NetworkSnapshot, Networks};

use super::fixture::{TestCluster, ip, network, stack};

fn cluster(settings: serde_json::Value) -> TestCluster {
    let mut s = TestCluster::nodes(&["h1", "h2"]);
    s.stacks.push(stack(
        "shop",
        &[("vpn", &["net"]), ("db", &["net", "back"])],
    ));
    s.networks = Networks::from([
        ("shop_net".to_owned(), network("10.1.0.0/18", 1)),
        ("shop_back".to_owned(), network("10.2.0.0/18", 2)),
    ]);
    s.vip("shop_net", "shop", "db", "10.1.63.9");
    s.add_container("h1", "shop/vpn/1", &[("shop_net", "10.1.0.2")]);
    s.add_container(
        "h2",
        "shop/db/1",
        &[("shop_net", "10.1.0.66"), ("shop_back", "10.2.0.66")],
    );
    let extensions = &mut s.service("shop", "vpn").extensions;
    extensions.insert("x-wharfie".to_owned(), json!({"firewall": settings}));
    s
}

fn compiled(s: &TestCluster) -> Ruleset {
    s.with_snapshot(|w: &NetworkSnapshot| {
        let project = &w.stacks[0].project;
        let own = firewall(project, &project.services["vpn"])
            .unwrap()
            .unwrap();
        Compiler::new(w).compile(&own, w.stacks[0], &BTreeSet::from([ip("10.1.0.1")]))
    })
}

fn packet(protocol: Protocol, port: u16, peer: &str, interface: &'static str) -> Packet<'static> {
    Packet {
        protocol,
        port,
        peer: ip(peer),
        interface,
    }
}

/// A container that may only communicate through its VPN.
#[test]
fn only_the_vpn_interface_is_open() {
    let s = cluster(json!({
        "egress": [
            {"interface": ["tun0"]},
            {"protocol": ["tcp", "udp"], "ports": ["1198", "53"]},
            {"protocol": "tcp", "ports": 22},
        ],
    }));
    let rules = compiled(&s);
    assert_eq!(rules.ingress, None);
    let chain = rules.egress.unwrap();
    assert!(chain.lines.iter().any(|l| l.matches == Match::Established));
    let out = |protocol, port, interface| {
        chain.verdict(&packet(protocol, port, "203.0.113.1", interface))
    };
    use Protocol::{Icmp, Tcp, Udp};
    assert_eq!(out(Tcp, 443, "eth0"), (Action::Drop, "default"));
    assert_eq!(out(Tcp, 443, "tun0"), (Action::Accept, "egress[0]"));
    assert_eq!(out(Udp, 1198, "eth0"), (Action::Accept, "egress[1]"));
    assert_eq!(out(Tcp, 53, "eth0"), (Action::Accept, "egress[1]"));
    assert_eq!(out(Tcp, 22, "eth0"), (Action::Accept, "egress[2]"));
    assert_eq!(out(Udp, 22, "eth0"), (Action::Drop, "default"));
    assert_eq!(out(Icmp, 22, "eth0"), (Action::Drop, "default"));
    assert_eq!(out(Tcp, 1, "lo"), (Action::Accept, "loopback"));
    let dns = chain.verdict(&packet(Udp, 53, "10.1.0.1", "eth0"));
    assert_eq!(dns, (Action::Accept, "dns"));
}

#[test]
fn services_and_networks_become_addresses() {
    let s = cluster(json!({
        "default": "accept",
        "dns": false,
        "ingress": [
            {"service": "db", "network": "net"},
            {"network": "back", "ports": "8000-8010", "action": "accept"},
            {"cidr": ["192.0.2.0/24", "2001:db8::1"]},
            {"action": "drop"},
        ],
    }));
    let rules = compiled(&s);
    assert_eq!(rules.egress, None);
    let chain = rules.ingress.unwrap();
    use Protocol::{Sctp, Tcp, Udp};
    let rule_for = |protocol, port, peer| chain.verdict(&packet(protocol, port, peer, "eth0")).1;
    assert_eq!(rule_for(Tcp, 1, "10.1.0.66"), "ingress[0]");
    assert_eq!(rule_for(Tcp, 1, "10.1.63.9"), "ingress[0]");
    assert_eq!(rule_for(Tcp, 1, "10.2.0.66"), "ingress[3]");
    assert_eq!(rule_for(Udp, 8010, "10.2.9.9"), "ingress[1]");
    assert_eq!(rule_for(Udp, 8011, "10.2.9.9"), "ingress[3]");
    assert_eq!(rule_for(Sctp, 8010, "10.2.9.9"), "ingress[3]");
    assert_eq!(rule_for(Tcp, 1, "192.0.2.9"), "ingress[2]");
    assert_eq!(rule_for(Tcp, 1, "2001:db8::1"), "ingress[2]");
    assert_eq!(rule_for(Tcp, 1, "2001:db8::2"), "ingress[3]");
}

/// A service without tasks matches no peer, instead of every peer.
#[test]
fn a_service_without_tasks_matches_no_peer() {
    let mut s = cluster(json!({"ingress": [{"service": "db"}]}));
    s.node("h2").containers.clear();
    s.vips.clear();
    let chain = compiled(&s).ingress.unwrap();
    let stranger = packet(Protocol::Tcp, 1, "10.1.0.66", "eth0");
    assert_eq!(chain.verdict(&stranger), (Action::Drop, "default"));
    // A task that is starting may already connect.
    s.add_container("h1", "shop/db/2", &[("shop_net", "10.1.0.66")])
        .health = wharfie_core::Health::Starting;
    let chain = compiled(&s).ingress.unwrap();
    assert_eq!(chain.verdict(&stranger), (Action::Accept, "ingress[0]"));
}

#[test]
fn without_rules_both_directions_are_blocked() {
    let rules = compiled(&cluster(json!({})));
    for chain in [rules.ingress.unwrap(), rules.egress.unwrap()] {
        let any = packet(Protocol::Tcp, 443, "203.0.113.1", "eth0");
        assert_eq!(chain.verdict(&any).0, Action::Drop);
    }
    let chain = Ruleset::closed().ingress.unwrap();
    assert_eq!(
        chain.verdict(&packet(Protocol::Tcp, 1, "::1", "lo")).0,
        Action::Drop
    );
}

#[test]
fn interfaces_may_end_with_a_wildcard() {
    let chain = compiled(&cluster(json!({"egress": [{"interface": "wg*"}]})))
        .egress
        .unwrap();
    let by = |interface| {
        chain
            .verdict(&packet(Protocol::Tcp, 1, "203.0.113.1", interface))
            .0
    };
    assert_eq!((by("wg0"), by("eth0")), (Action::Accept, Action::Drop));
}

/// The firewall of the stack does not apply to services on the network of another container or of
/// the host. Its rules would apply to everything there.
#[test]
fn services_without_their_own_network_have_no_firewall() {
    let mut s = cluster(json!({}));
    for (mode, has) in [
        ("", true),
        ("bridge", true),
        ("host", false),
        ("service:db", false),
        ("container:other", false),
    ] {
        s.service("shop", "vpn").network_mode = mode.to_owned();
        let project = &s.stacks[0].project;
        let own = firewall(project, &project.services["vpn"]).unwrap();
        assert_eq!(own.is_some(), has, "{mode}");
    }
}

#[test]
fn dns_queries_pass_unless_disabled() {
    for (settings, may) in [
        (json!({"egress": []}), true),
        (json!({"egress": [], "dns": false}), false),
    ] {
        let rules = compiled(&cluster(settings));
        let is_dns = |line: &Line| match &line.matches {
            Match::Fields { ports, .. } => ports.iter().any(|p| p.first == 53),
            _ => false,
        };
        let egress = rules.egress.as_ref().unwrap();
        assert_eq!(egress.lines.iter().any(is_dns), may);
    }
}

/// Invalid settings are an error. They never lead to a rule with fewer conditions.
#[test]
fn invalid_settings_are_refused() {
    for bad in [
        json!({"egress": [{"colour": "red"}]}),
        json!({"egress": [{"protocol": "tcpp"}]}),
        json!({"egress": [{"ports": "90-80"}]}),
        json!({"egress": [{"cidr": "10.0.0.0/99"}]}),
        json!({"egress": [{"interface": {}}]}),
        json!({"egress": {}}),
        json!({"default": "reject"}),
        json!({"default": null}),
        json!({"dns": "maybe"}),
        json!([]),
    ] {
        let s = cluster(bad.clone());
        let project = &s.stacks[0].project;
        let own = firewall(project, &project.services["vpn"]);
        assert!(own.is_err(), "{bad}: {own:?}");
    }
    let s = cluster(json!({}));
    let project = &s.stacks[0].project;
    assert_eq!(firewall(project, &project.services["db"]), Ok(None));
}

#[test]
fn a_network_of_one_engine_matches_under_all_its_names() {
    let mut s = cluster(json!({"ingress": [{"network": "net"}]}));
    s.networks.clear();
    let subnets = [
        ("shop_net", 18),
        ("shop_net.transit", 19),
        ("shop_back", 20),
    ];
    let subnets =
        subnets.map(|(name, n)| (name.to_owned(), format!("172.{n}.0.0/16").parse().unwrap()));
    s.node("h1").engine_subnets = subnets.into();
    let chain = compiled(&s).ingress.unwrap();
    let from = |peer| chain.verdict(&packet(Protocol::Tcp, 80, peer, "eth0")).0;
    assert_eq!(
        ["172.18.0.1", "172.19.0.1", "172.20.0.1"].map(from),
        [Action::Accept, Action::Accept, Action::Drop]
    );
}
