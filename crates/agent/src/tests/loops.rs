//! The agent's own loops over minutes and hours of paused time, on fake Engines.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use wharfie_api::{NodeState, Request, What};
use wharfie_client::Client;
use wharfie_compose::Project;
use wharfie_core::Intent;

use super::Cluster;
use crate::testing::Member;

const MINUTE: Duration = Duration::from_secs(60);

/// Deploys a stack with one service, and waits for its rollout.
async fn up(node: &Member, command: &str, deploy: Value) {
    let web =
        json!({"image": "busybox", "command": [command], "network_mode": "none", "deploy": deploy});
    let project = json!({"name": "shop", "services": {"web": web}});
    let mut project: Project = serde_json::from_value(project).unwrap();
    project.services.get_mut("web").unwrap().name = "web".to_owned();
    let intent = Intent::Up {
        project: Box::new((&project).into()),
        options: Default::default(),
    };
    let (client, request) = (
        Client::new(node.socket.clone()),
        Request::new(What::Intent(Box::new(intent))),
    );
    let done = timeout(60 * MINUTE, client.change_stack("shop", &request, drop));
    done.await.expect("the rollout does not end").unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_crashing_task_is_started_after_pauses_that_grow_to_a_minute() {
    let cluster = Cluster::start(&["alpha"]).await;
    let node = &cluster.members[0];
    up(
        node,
        "false",
        json!({"restart_policy": {"condition": "any"}}),
    )
    .await;
    sleep(5 * MINUTE).await;
    let starts = node.engine.starts();
    let pauses = starts.windows(2).map(|pair| (pair[1] - pair[0]).as_secs());
    assert_eq!(
        pauses.collect::<Vec<_>>(),
        [0, 1, 2, 4, 8, 16, 32, 60, 60, 60]
    );
}

#[tokio::test(start_paused = true)]
async fn a_container_that_vanishes_without_an_event_comes_back() {
    let cluster = Cluster::start(&["alpha"]).await;
    let node = &cluster.members[0];
    up(node, "serve", json!({})).await;
    sleep(10 * MINUTE).await;
    assert_eq!(node.engine.starts().len(), 1, "a healthy task was touched");
    node.engine.lose_containers();
    sleep(MINUTE).await;
    assert_eq!(node.engine.running(), ["serve"]);
}

#[tokio::test(start_paused = true)]
async fn a_rollout_keeps_its_delay_between_tasks() {
    let cluster = Cluster::start(&["alpha"]).await;
    let node = &cluster.members[0];
    let deploy = json!({"replicas": 3, "update_config": {"parallelism": 1, "delay": "10m"}});
    up(node, "old", deploy.clone()).await;
    let began = Instant::now();
    up(node, "new", deploy).await;
    assert_eq!(node.engine.running(), ["new"; 3]);
    let starts = node.engine.starts();
    let minutes = starts[3..].iter().map(|at| (*at - began).as_secs() / 60);
    assert_eq!(minutes.collect::<Vec<_>>(), [0, 10, 20]);
}

#[tokio::test(start_paused = true)]
async fn the_tasks_of_a_lost_node_move_to_the_others() {
    let cluster = Cluster::start(&["alpha", "beta", "gamma"]).await;
    sleep(MINUTE).await;
    up(&cluster.members[0], "serve", json!({"replicas": 3})).await;
    let count = |at: usize| cluster.members[at].engine.running().len();
    assert_eq!([0, 1, 2].map(count), [1, 1, 1]);
    cluster.members[2].agent.context.close();
    cluster.net.set("gamma", NodeState::Down);
    // These agents share a store without events, so the test tells them of changes.
    for _ in 0..60 {
        for member in &cluster.members[..2] {
            member.agent.context.notify.place_stacks();
            member
                .agent
                .stacks
                .read_changed_stack("shop")
                .await
                .unwrap();
        }
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(count(0) + count(1), 3);
}
