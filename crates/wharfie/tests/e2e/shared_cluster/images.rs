//! Commands that copy an image between nodes.

use super::SharedCluster;
use crate::cluster_images::{ONLY_ONE_HAS_IT, has_image, make_image, wait_for_holders};

#[test]
fn an_image_of_one_node_is_available_to_all() {
    let Some(cluster) = SharedCluster::new("given", ONLY_ONE_HAS_IT) else {
        return;
    };
    let [h1, h2, h3] = [1, 2, 3].map(|n| cluster.node(n));
    make_image(h1, &["note"], 300_000);
    wait_for_holders(h2, &["h1"]);
    h2.fails(1, "image pull no/such:1");
    assert!(!has_image(h2));
    h2.ok("image pull only/one:1");
    wait_for_holders(h1, &["h1", "h2"]);
    wait_for_holders(h3, &["h1", "h2"]);
    h2.ok("image rm only/one:1 h2");
    wait_for_holders(h1, &["h1"]);
    h1.ok("image push only/one:1 h2");
    wait_for_holders(h3, &["h1", "h2"]);
    // A missing image is fetched from nodes that have it, before any registry is asked.
    h1.ok("up -d --on h3").says(["only/one:1"]);
    wait_for_holders(h2, &["h1", "h2", "h3"]);
    let said = h1.ok("exec -T web tail -n 1 /note");
    assert_eq!(said.stdout, "made here\n");
    h1.fails(1, "image rm only/one:1").says(["h3"]);
    h1.ok("down -t 0");
    h2.ok("image rm only/one:1 h3");
    wait_for_holders(h1, &[]);
}
