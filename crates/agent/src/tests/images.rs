//! Transfers images between agents that use real Engines. Needs root. Without it the test is skipped, unless
//! `CI` is set.

use std::collections::BTreeMap;

use wharfie_api::routes;
use wharfie_api::{FetchImage, Fetching, ImagesRemoved, PruneImages, RemoveImage};
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_lab::{Lab, prerequisites};

use super::{Cluster, wait_until};

/// Fetches an image. Returns the sources with the bytes from each, and the progress messages.
async fn fetch(
    agent: &Client,
    node: &str,
    image: &str,
    from: &[&str],
) -> Result<(BTreeMap<String, u64>, Vec<String>), Failure> {
    let request = FetchImage {
        image: image.to_owned(),
        from: from.iter().map(|n| (*n).to_owned()).collect(),
    };
    let mut messages = Vec::new();
    let last = agent.lines(routes::IMAGE_FETCH.on(node), &request, |line| match line {
        Fetching::At { text, .. } | Fetching::Note { text } => {
            messages.push(text);
            None
        }
        Fetching::Done { from, .. } => Some(Ok(from)),
        Fetching::Failed { fault } => Some(Err(Failure::from(fault))),
    });
    let from = last.await.and_then(|last| last)?;
    Ok((from, messages))
}

#[tokio::test(flavor = "multi_thread")]
async fn images_are_transferred_between_nodes() {
    if !prerequisites::ready() {
        return;
    }
    let lab = Lab::builder().hosts(3).start().unwrap();
    let address = |number| Some(lab.host(number).docker_host());
    let cluster = Cluster::start_with_engines(&[
        ("alpha", address(1)),
        ("beta", address(2)),
        ("gamma", address(3)),
    ])
    .await;
    let mut files = wharfie_lab::base().unwrap();
    files.file("etc/app", 0o644, &[7; 100_000]);
    let archive = files.finish();
    lab.host(1)
        .engine()
        .import_image(&archive, "shop/web", "1")
        .unwrap();
    let has = |number: usize| {
        let found = lab
            .host(number)
            .engine()
            .api("GET", "/images/shop/web:1/json", None);
        found.ok().map(|image| image["RootFS"].to_string())
    };

    // The request is sent to alpha and meant for gamma, which fetches the image from a node that has it.
    let agent = Client::new(cluster.members[0].socket.clone());
    let (from, messages) = fetch(&agent, "gamma", "shop/web:1", &[]).await.unwrap();
    assert_eq!(from.keys().collect::<Vec<_>>(), ["alpha"]);
    assert!(
        messages.iter().any(|line| line.contains("from alpha")),
        "{messages:?}"
    );
    assert!(has(3).is_some());
    assert_eq!(has(1), has(3));

    // Alpha is down, so gamma provides the image.
    cluster.net.set("alpha", wharfie_api::NodeState::Down);
    let beta = Client::new(cluster.members[1].socket.clone());
    let (from, _) = fetch(&beta, "", "shop/web:1", &[]).await.unwrap();
    assert_eq!(from.keys().collect::<Vec<_>>(), ["gamma"]);
    let error = fetch(&beta, "", "shop/web:2", &["alpha"]).await;
    let error = error.unwrap_err().text();
    assert!(
        error.contains("shop/web:2") && error.contains("alpha"),
        "{error}"
    );
    cluster.net.set("alpha", wharfie_api::NodeState::Up);
    let error = fetch(&beta, "delta", "shop/web:1", &[]).await;
    assert!(error.unwrap_err().text().contains("no such node: delta"));

    // All nodes report the image.
    let nodes = &cluster.members[0].agent.context.nodes;
    wait_until(|| {
        let nodes = nodes.with_reports();
        let reports = nodes.iter().filter_map(|n| n.report.as_ref());
        reports.filter(|r| r.image("shop/web:1").is_some()).count() == 3
    })
    .await;

    let removal = RemoveImage {
        image: "shop/web:1".to_owned(),
        force: false,
    };
    let removed: ImagesRemoved = agent
        .send(routes::IMAGE_RM.on("beta"), &removal)
        .await
        .unwrap();
    assert_eq!(removed.untagged, ["shop/web:1"]);
    assert!(has(2).is_none() && has(1).is_some());
    let again: Result<ImagesRemoved, _> = agent.send(routes::IMAGE_RM.on("beta"), &removal).await;
    assert!(again.unwrap_err().text().contains("shop/web:1"));
    let pruning = PruneImages { named: true };
    let pruned: ImagesRemoved = agent
        .send(routes::IMAGE_PRUNE.on("gamma"), &pruning)
        .await
        .unwrap();
    assert!(
        pruned.untagged.contains(&"shop/web:1".to_owned()),
        "{pruned:?}"
    );
    assert!(has(3).is_none() && has(1).is_some());
}
