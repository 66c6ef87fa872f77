//! Forwarding entries, and the tasks behind service addresses and ingress ports.

use std::collections::BTreeMap;

use wharfie_compose::model::Port;
use wharfie_core::model::extension::Affinity;
use wharfie_core::network::balance::balance;
use wharfie_core::network::overlay::{Overlay, overlays};
use wharfie_core::network::publish::publish;
use wharfie_core::network::{Attachment, Mac, Networks};
use wharfie_core::{Health, State};

use super::fixture::{TestCluster, ip, network, stack, v4};

fn all_overlays(cluster: &TestCluster) -> BTreeMap<String, Overlay> {
    cluster.with_snapshot(|snapshot| overlays(snapshot, |_| true))
}

fn two_tasks() -> TestCluster {
    let mut s = TestCluster::nodes(&["h1", "h2", "h3"]);
    s.stacks
        .push(stack("shop", &[("web", &["net"]), ("db", &["net"])]));
    s.networks = Networks::from([("shop_net".to_owned(), network("10.1.0.0/18", 42))]);
    s.vip("shop_net", "shop", "db", "10.1.63.2");
    s.add_container("h1", "shop/web/1", &[("shop_net", "10.1.0.2")]);
    s.add_container("h2", "shop/db/1", &[("shop_net", "10.1.0.66")]);
    s
}

#[test]
fn an_address_that_runs_here_is_not_sent_to_a_lost_node() {
    let mut s = two_tasks();
    s.add_container("h3", "shop/web/2", &[("shop_net", "10.1.0.2")]);
    s.node("h3").live = false;
    let remote = &all_overlays(&s)["shop_net"].remote;
    assert_eq!(Vec::from_iter(remote.keys()), [&ip("10.1.0.66")]);
}

#[test]
fn a_network_of_one_node_needs_no_vxlan() {
    let mut s = two_tasks();
    let all = all_overlays(&s);
    let overlay = &all["shop_net"];
    assert_eq!(overlay.vni, 42);
    assert_eq!(
        overlay.remote.keys().collect::<Vec<_>>(),
        [&ip("10.1.0.66")]
    );
    assert_eq!(overlay.hosts(), [ip("192.168.0.2")].into());
    // A host with an address on the network is an endpoint, even without containers.
    let own = Attachment {
        v4: Some(v4("10.1.0.129")),
        mac: Some(Mac([2, 0, 0, 0, 0, 9])),
        ..Attachment::default()
    };
    s.node("h3").own.insert("shop_net".to_owned(), own);
    assert_eq!(all_overlays(&s)["shop_net"].remote.len(), 2);
    assert_eq!(all_overlays(&s)["shop_net"].forwarding().len(), 2);
    // A gateway from the compose file exists on every node, so it is no remote endpoint.
    s.networks
        .get_mut("shop_net")
        .unwrap()
        .v4
        .as_mut()
        .unwrap()
        .gateway = Some(ip("10.1.0.129"));
    assert_eq!(all_overlays(&s)["shop_net"].remote.len(), 1);
    // Endpoints on silent nodes stay. A network without remote endpoints needs no VXLAN.
    s.node("h2").live = false;
    assert_eq!(all_overlays(&s)["shop_net"].remote.len(), 1);
    s.node("h2").containers.clear();
    assert!(all_overlays(&s).is_empty());
    let mut s = two_tasks();
    s.node("h1").containers.clear();
    assert!(all_overlays(&s).is_empty());
}

#[test]
fn live_nodes_win_if_two_containers_have_the_same_address() {
    let mut s = two_tasks();
    s.add_container("h3", "shop/db/2", &[("shop_net", "10.1.0.66")]);
    for (away, there) in [("h2", "192.168.0.3"), ("h3", "192.168.0.2")] {
        for node in &mut s.nodes {
            node.live = node.name != away;
        }
        let all = all_overlays(&s);
        assert_eq!(all["shop_net"].remote[&ip("10.1.0.66")].host, ip(there));
    }
}

#[test]
fn connections_go_to_ready_tasks() {
    let mut s = two_tasks();
    s.add_container("h3", "shop/db/2", &[("shop_net", "10.1.0.130")]);
    let numbers = |s: &TestCluster| {
        let all = s.with_snapshot(balance);
        assert_eq!(all.len(), 1);
        let one = all.into_values().next().unwrap();
        (
            one.backends.iter().map(|b| b.number).collect::<Vec<_>>(),
            one.affinity,
        )
    };
    assert_eq!(numbers(&s), (vec![1, 2], Affinity::None));
    s.node("h2").containers[0].health = Health::Starting;
    assert_eq!(numbers(&s).0, [2]);
    s.node("h3").drained = true;
    assert_eq!(numbers(&s).0, [2]);
    // The agent may be down while the task still runs.
    s.node("h3").live = false;
    assert_eq!(numbers(&s).0, [2]);
    s.node("h2").containers[0].health = Health::None;
    assert_eq!(numbers(&s).0, [1], "another task is ready");
    s.node("h2").containers[0].state = State::Exited;
    s.node("h3").containers[0].state = State::Exited;
    assert_eq!(numbers(&s).0, [0; 0]);
    let setting = serde_json::json!({"affinity": "client"});
    s.service("shop", "db")
        .extensions
        .insert("x-wharfie".to_owned(), setting);
    assert_eq!(numbers(&s).1, Affinity::Client);
    s.dnsrr("shop", "db");
    assert!(s.with_snapshot(balance).is_empty());
}

fn port(published: &str, mode: &str) -> Port {
    Port {
        published: published.to_owned(),
        mode: mode.to_owned(),
        target: 80,
        protocol: "tcp".to_owned(),
        ..Port::default()
    }
}

#[test]
fn ingress_ports_lead_to_tasks_on_other_nodes() {
    let mut s = two_tasks();
    s.service("shop", "db").ports = vec![
        port("8080", "ingress"),
        port("9090", "host"),
        port("", "ingress"),
    ];
    let table = s.with_snapshot(publish);
    assert_eq!(table.ports.len(), 1);
    let (key, published) = table.ports.iter().next().unwrap();
    assert_eq!((key.port, published.target), (8080, 80));
    assert_eq!(published.network, "shop_net");
    assert_eq!(published.backends[0].v4, Some(v4("10.1.0.66")));
    // A node without containers of the service joins the network to reach them.
    s.node("h1").containers.clear();
    assert_eq!(all_overlays(&s)["shop_net"].remote.len(), 1);
    // It needs the bridges of the nodes with tasks, and no others.
    for (node, address) in [("h2", "10.1.0.65"), ("h3", "10.1.0.129")] {
        let own = Attachment {
            v4: Some(v4(address)),
            mac: Some(Mac([2, 0, 0, 0, 1, v4(address).octets()[3]])),
            ..Attachment::default()
        };
        s.node(node).own.insert("shop_net".to_owned(), own);
    }
    assert_eq!(
        Vec::from_iter(all_overlays(&s)["shop_net"].remote.keys()),
        [&ip("10.1.0.65"), &ip("10.1.0.66")]
    );
    s.stacks.push(stack("blog", &[("web", &["=shop_net"])]));
    s.service("blog", "web").ports = vec![port("8080", "ingress"), port("81", "ingress")];
    let table = s.with_snapshot(publish);
    assert_eq!(table.ports.len(), 2);
    assert_eq!(
        table.clashes,
        ["shop/db: port 8080/tcp is published by blog/web already"]
    );
}
