//! Which networks are too small to span nodes.

use wharfie_core::model::small_networks::resolve;
use wharfie_core::network::spans_nodes;

const SMALL: &str = "ipam: {config: [{subnet: 10.0.0.0/28}]}";

fn spans(network: &str, deploy: [&str; 2], is_of_cluster: bool) -> bool {
    let [a, b] = deploy;
    let mut project = crate::jobs::project(&format!(
        "services: {{a: {{image: x, deploy: {{{a}}}}}, b: {{image: x, deploy: {{{b}}}}}}}\nnetworks: {{default: {{{network}}}}}"
    ));
    resolve(&mut project, |_| is_of_cluster);
    spans_nodes(&project, &project.networks["default"])
}

#[test]
fn sixteen_addresses_stay_on_one_node() {
    for (network, expected) in [
        (SMALL, false),
        (
            "ipam: {config: [{subnet: 10.0.0.0/24, ip_range: 10.0.0.8/29}]}",
            false,
        ),
        ("ipam: {config: [{subnet: 10.0.0.0/27}]}", true),
        (&format!("driver: overlay, {SMALL}"), true),
        ("", true),
    ] {
        assert_eq!(
            spans(network, ["replicas: 2", ""], false),
            expected,
            "{network}"
        );
    }
}

#[test]
fn a_network_of_the_cluster_and_one_whose_services_must_part_span_nodes() {
    let on = |node: &str| format!("placement: {{constraints: [node.hostname == {node}]}}");
    assert!(spans(SMALL, ["", ""], true));
    assert!(spans(SMALL, ["mode: global", ""], false));
    assert!(spans(SMALL, [&on("h1"), &on("h2")], false));
    assert!(!spans(SMALL, [&on("h1"), &on("h1")], false));
}

#[test]
fn the_other_networks_of_its_services_follow_unless_they_have_a_name() {
    let mut project = crate::jobs::project(&format!(
        "services:
  a: {{image: x, networks: [small, next, shared]}}
  b: {{image: x, networks: [next, far]}}
  c: {{image: x, networks: [shared, apart]}}
networks: {{small: {{{SMALL}}}, next: , far: , shared: {{name: shared}}, apart: }}"
    ));
    resolve(&mut project, |_| false);
    let spanning = project
        .networks
        .iter()
        .filter(|(_, n)| spans_nodes(&project, n));
    assert_eq!(
        Vec::from_iter(spanning.map(|(key, _)| key)),
        ["apart", "shared"]
    );
}
