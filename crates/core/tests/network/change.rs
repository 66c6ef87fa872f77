//! Changes that a node applies without computing all networks again.

use std::collections::BTreeSet;

use proptest::prelude::*;
use wharfie_compose::model::Port;
use wharfie_core::State;
use wharfie_core::network::balance::balance;
use wharfie_core::network::change::networks_changed_elsewhere;
use wharfie_core::network::overlay::overlays;
use wharfie_core::network::{Attachment, Kind, Mac};

use super::fixture::{TestCluster, network, stack, v4};

/// A change of one of four stacks, each with a network of its own, or of one of three nodes.
#[derive(Debug, Clone, Copy)]
enum Change {
    Stack(u8),
    Port(u8),
    Network(u8),
    Vip(u8),
    Bridge(u8, usize),
    Start(u8, usize),
    Stop(usize),
    Silence(usize),
}

const NODES: [&str; 3] = ["h1", "h2", "h3"];

/// The first node has a task of the first stack.
fn cluster_after(changes: &[Change]) -> TestCluster {
    let mut cluster = TestCluster::nodes(&NODES);
    let first = [Change::Stack(0), Change::Network(0), Change::Start(0, 0)];
    for (step, change) in first.iter().chain(changes).enumerate() {
        apply(&mut cluster, *change, step + 1);
    }
    cluster
}

fn apply(cluster: &mut TestCluster, change: Change, step: usize) {
    let name = |n: u8| format!("s{n}");
    let net = |n: u8| format!("s{n}_net");
    let address = |n: u8| format!("10.{n}.0.{step}");
    match change {
        Change::Stack(n) | Change::Port(n) => {
            cluster.stacks.retain(|s| s.project.name != name(n));
            cluster.stacks.push(stack(&name(n), &[("web", &["net"])]));
            if matches!(change, Change::Port(_)) {
                cluster.service(&name(n), "web").ports = vec![Port {
                    target: 80,
                    published: format!("808{n}"),
                    protocol: "tcp".to_owned(),
                    mode: "ingress".to_owned(),
                    ..Port::default()
                }];
            }
        }
        Change::Network(n) => {
            let object = network(&format!("10.{n}.0.0/18"), step as u32);
            cluster.networks.insert(net(n), object);
        }
        Change::Vip(n) => cluster.vip(&net(n), &name(n), "web", &address(n)),
        Change::Bridge(n, node) => {
            let own = Attachment {
                v4: Some(v4(&address(n))),
                mac: Some(Mac([2, 0, 0, 9, n, step as u8])),
                ..Attachment::default()
            };
            cluster.nodes[node].own.insert(net(n), own);
        }
        Change::Start(n, node) => {
            let task = format!("s{n}/web/{step}");
            cluster.add_container(NODES[node], &task, &[(&net(n), &address(n))]);
        }
        Change::Stop(node) => {
            let last = cluster.nodes[node].containers.last_mut();
            last.into_iter().for_each(|c| c.state = State::Exited);
        }
        Change::Silence(node) => cluster.nodes[node].live = false,
    }
}

fn changed(old: &TestCluster, new: &TestCluster) -> Option<BTreeSet<String>> {
    old.with_snapshot(|old| {
        new.with_snapshot(|new| networks_changed_elsewhere(old, new, std::iter::empty()))
    })
}

#[test]
fn a_stack_on_other_nodes_changes_its_network_alone() {
    use Change::{Bridge, Network, Port, Silence, Start, Vip};
    let after = |changes: &[Change]| changed(&cluster_after(&[]), &cluster_after(changes));
    assert_eq!(after(&[]), Some(BTreeSet::new()));
    assert_eq!(
        after(&[Port(1), Network(1), Vip(1), Bridge(1, 0), Start(1, 2)]),
        Some(["s1_net".to_owned()].into())
    );
    for here in [
        Port(0),
        Network(0),
        Vip(0),
        Bridge(0, 1),
        Start(0, 1),
        Start(1, 0),
        Silence(2),
    ] {
        assert_eq!(after(&[here]), None, "{here:?}");
    }
}

fn any_change() -> impl Strategy<Value = Change> {
    (0..12, 0..4_u8, 0..3_usize).prop_map(|(kind, n, node)| match kind {
        0 => Change::Stack(n),
        1 | 2 => Change::Port(n),
        3 | 4 => Change::Network(n),
        5 => Change::Vip(n),
        6 => Change::Bridge(n, node),
        7 => Change::Stop(node),
        8 => Change::Silence(node),
        _ => Change::Start(n, node),
    })
}

proptest! {
    #[test]
    fn the_changed_networks_give_the_same_result_as_all(
        changes in prop::collection::vec(any_change(), 2..24),
    ) {
        for end in 2..=changes.len() {
            let (old, new) = (cluster_after(&changes[..end - 2]), cluster_after(&changes[..end]));
            let Some(networks) = changed(&old, &new) else { continue };
            let mut patched = old.with_snapshot(|s| overlays(s, |_| true));
            patched.retain(|name, _| !networks.contains(name));
            patched.extend(new.with_snapshot(|s| overlays(s, |name| networks.contains(name))));
            prop_assert_eq!(patched, new.with_snapshot(|s| overlays(s, |_| true)));
            prop_assert_eq!(old.with_snapshot(balance), new.with_snapshot(balance));
            let answer = |cluster: &TestCluster| cluster.ask("10.0.0.3", "web", Kind::A);
            prop_assert_eq!(answer(&old), answer(&new));
        }
    }
}
