//! Tests of the bridge bypass.

use std::collections::BTreeSet;
use std::net::IpAddr;

use wharfie_hostnet::{self as net, BypassRules, BypassedOverlay, Overlay, Overlays, VethPair};

use crate::clients::{ask, ask_udp, serve};
use crate::lab::{Container, Host, Lan, possible};

const VNI: u32 = 0x1001;

/// Two hosts with a container each on one network. `None` if the tests cannot run.
fn setup() -> Option<(Lan, [Host; 2], [Container; 2])> {
    if !possible() {
        return None;
    }
    let mut lan = Lan::new();
    let hosts = [lan.host(), lan.host()];
    let containers = [&hosts[0], &hosts[1]].map(|host| {
        host.network(1);
        host.container(1, 10)
    });
    Some((lan, hosts, containers))
}

fn join(host: &Host, remote: &[&Container]) {
    let overlay = Overlay {
        network: "demo".into(),
        vni: VNI,
        bridge: "br1".into(),
        mtu: 1450,
        port: 4789,
        local: host.address(),
        endpoints: remote.iter().map(|c| c.endpoint()).collect(),
    };
    let mut overlays = Overlays::open(&host.space.namespace()).unwrap();
    overlays.apply(&[overlay]).unwrap();
    // Drops all packets that the host routes, and with `br_netfilter` also those that it bridges.
    host.space.sysctl("net.bridge.bridge-nf-call-iptables", "1");
    host.space
        .sysctl("net.bridge.bridge-nf-call-ip6tables", "1");
    host.space.nft(
        "table inet others { chain forward { type filter hook forward priority 0; counter drop; }; }",
    );
}

fn bypassed(remote: &[&Container]) -> Vec<BypassedOverlay> {
    vec![BypassedOverlay {
        vni: VNI,
        bridge: "br1".into(),
        remote: remote.iter().map(|c| c.endpoint().mac).collect(),
    }]
}

fn veth_pairs(containers: &[&Container]) -> BTreeSet<VethPair> {
    let each = containers.iter();
    each.flat_map(|c| net::veth_pairs(&c.space.namespace()).unwrap())
        .collect()
}

fn open(host: &Host) -> BypassRules {
    BypassRules::open(&host.space.namespace()).unwrap()
}

#[test]
fn bypassed_packets_skip_the_rules_for_routed_ones() {
    let Some((_lan, hosts, [a, b])) = setup() else {
        return;
    };
    let near = hosts[0].container(1, 11);
    join(&hosts[0], &[&b]);
    join(&hosts[1], &[&a, &near]);
    serve(&b.space, 80, "b");
    let reached = |from: &Container, to: &Container| from.space.reaches(&to.address().to_string());
    assert!(!reached(&a, &b), "the host's rules apply");
    let [mut one, mut two] = [open(&hosts[0]), open(&hosts[1])];
    let mine = veth_pairs(&[&a]);
    assert!(one.apply(&bypassed(&[&b]), &mine).unwrap());
    assert!(!reached(&a, &b), "only on one side");
    assert!(
        two.apply(&bypassed(&[&a, &near]), &veth_pairs(&[&b]))
            .unwrap()
    );
    for (to, own) in [(b.address(), a.address()), (b.address6(), a.address6())] {
        assert_eq!(ask(&a.space, to, 80).unwrap(), format!("b {own}"));
        assert_eq!(ask_udp(&a.space, to, 80).unwrap(), format!("b {own}"));
    }
    assert!(reached(&b, &a) && reached(&a, &b));
    // A container whose veth pair was not given uses the bridge, and so do containers of the same
    // host.
    assert!(!reached(&near, &b) && !reached(&a, &near));
    // The host itself stays reachable.
    for gateway in ["10.1.1.1", "fd00:1::1:1"] {
        assert!(a.space.reaches(gateway), "{gateway}");
    }
    assert!(!one.apply(&bypassed(&[&b]), &mine).unwrap());
    // Changes of other programs are repaired. Missing devices are skipped.
    hosts[0]
        .space
        .nft("delete chain netdev wharfie_shortcut v1-10");
    assert!(!reached(&a, &b));
    one.forget();
    assert!(one.apply(&bypassed(&[&b]), &mine).unwrap());
    assert!(reached(&a, &b));
    // A change finds a table that is gone, although it does not check.
    hosts[0].space.nft("delete table netdev wharfie_shortcut");
    let both = veth_pairs(&[&a, &near]);
    one.apply(&bypassed(&[&b]), &both).unwrap();
    assert!(reached(&near, &b) && reached(&b, &near));
    hosts[0].space.ip("link del v1-11");
    one.apply(&bypassed(&[&b]), &both).unwrap();
    assert!(reached(&a, &b));
    let listed = hosts[0].space.nft("list table netdev wharfie_shortcut");
    assert!(!listed.contains("v1-11"), "{listed}");
    // Without overlays no table is left, and `purge` removes what another agent left behind.
    one.apply(&[], &mine).unwrap();
    assert!(!hosts[0].space.nft("list tables").contains("shortcut"));
    assert!(!reached(&a, &b));
    let purged = net::purge(&hosts[1].space.namespace()).unwrap();
    let table = "netdev wharfie_shortcut".to_owned();
    assert!(purged.tables.contains(&table), "{purged:?}");
}

/// A container that is restarted while no agent is running has another veth pair, and maybe another
/// MAC address. It must stay reachable over the bridge.
#[test]
fn a_restarted_container_is_reachable() {
    let Some((_lan, hosts, [a, b])) = setup() else {
        return;
    };
    join(&hosts[0], &[&b]);
    join(&hosts[1], &[&a]);
    let [mut one, mut two] = [open(&hosts[0]), open(&hosts[1])];
    one.apply(&bypassed(&[&b]), &veth_pairs(&[&a])).unwrap();
    two.apply(&bypassed(&[&a]), &veth_pairs(&[&b])).unwrap();
    for host in &hosts {
        host.space.nft("delete table inet others");
    }
    assert!(a.space.reaches(&b.address().to_string()));
    drop(b);
    let again = hosts[1].container(1, 10);
    // The other container may first have to resolve the new MAC address.
    let reaches = |from: &Container, to: IpAddr| {
        let mut tries = 0..10;
        tries.any(|_| from.space.reaches(&to.to_string()))
    };
    for address in [again.address(), again.address6()] {
        assert!(reaches(&a, address), "{address}");
    }
    assert!(reaches(&again, a.address()));
}

/// A bridge forgets the port of a silent MAC address after a while, and then floods its packets to
/// all ports.
#[test]
fn packets_are_not_flooded_to_other_containers() {
    let Some((_lan, hosts, [a, b])) = setup() else {
        return;
    };
    let neighbour = hosts[1].container(1, 11);
    join(&hosts[0], &[&b, &neighbour]);
    join(&hosts[1], &[&a]);
    let [mut one, mut two] = [open(&hosts[0]), open(&hosts[1])];
    one.apply(&bypassed(&[&b, &neighbour]), &veth_pairs(&[&a]))
        .unwrap();
    let mine = veth_pairs(&[&b, &neighbour]);
    two.apply(&bypassed(&[&a]), &mine).unwrap();
    let to = b.address().to_string();
    assert!(a.space.reaches(&to));
    neighbour.space.nft(&format!(
        "table netdev watch {{ chain c {{ type filter hook ingress device eth0 priority 0; \
         ip daddr {to} counter; }}; }}"
    ));
    hosts[1].space.ip("link set br1 type bridge fdb_flush");
    assert!(a.space.reaches(&to));
    let seen = neighbour.space.nft("list table netdev watch");
    assert!(seen.contains("packets 0 "), "{seen}");
    // `purge` removes the static forwarding entries.
    two.purge().unwrap();
    let known = hosts[1].space.bridge("fdb show br br1");
    let mac = b.endpoint().mac.to_string();
    let is_left = |line: &str| line.contains(&mac) && line.contains("static");
    assert!(!known.lines().any(is_left), "{known}");
}
