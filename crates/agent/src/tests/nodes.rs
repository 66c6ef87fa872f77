use std::path::Path;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use wharfie_api::routes;
use wharfie_api::{Message, Node, NodeState, Request, StackInfo, What};
use wharfie_client::Client;
use wharfie_compose::model::{Project, Service};
use wharfie_core::Stack;
use wharfie_core::model::assignment::Assignment;
use wharfie_core::model::report::Report;

use super::{Cluster, wait_until};
use crate::kinds::STACK;

/// Sends a raw request. Returns the connection and the head of the answer.
async fn send_raw(socket: &Path, request: &str) -> (UnixStream, String) {
    let mut stream = UnixStream::connect(socket).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    (stream, String::from_utf8(head).unwrap())
}

fn upgrade_request(node: &str, service: &str) -> String {
    format!(
        "GET /v1/nodes/{node}/{service} HTTP/1.1\r\nHost: agent\r\nConnection: Upgrade\r\nUpgrade: wharfie-stream\r\n\r\n"
    )
}

/// Waits until the second node reports a container, and returns the nodes. Only the event can lead to that
/// report, since the agent polls every 30 s.
async fn wait_for_report(client: &Client, id: &str) -> Vec<Node> {
    for _ in 0..1000 {
        let nodes: Vec<Node> = client.call(routes::NODE_LS).await.unwrap();
        let report = nodes[1].report.clone().unwrap();
        if report.containers.iter().any(|c| c.id == id) {
            return nodes;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("{id} is not reported within 5 s");
}

#[tokio::test]
async fn every_node_lists_all_nodes() {
    let cluster = Cluster::start(&["beta", "alpha"]).await;
    let client = Client::new(cluster.members[0].socket.clone());
    assert_eq!(client.call(routes::AGENT_INFO).await.unwrap().nodes, 2);
    cluster.members[1].engine.run_container("a1", "shop", "web");
    let nodes = wait_for_report(&client, "a1").await;
    // The local node comes first.
    assert_eq!((nodes[0].name.as_str(), nodes[0].me), ("beta", true));
    let report = nodes[1].report.clone().unwrap();
    assert_eq!((report.cpus, report.engine.as_str()), (4, "28.0"));
    let container = report.containers[0].clone();
    assert_eq!(
        (container.name.as_str(), container.project.as_str()),
        ("shop-web-1", "shop")
    );
    assert_eq!(container.addresses["net"], "10.0.0.2");
}

/// An empty report after a restart would make other nodes believe that the containers are gone.
#[tokio::test]
async fn nothing_is_published_before_the_first_observation() {
    let cluster = Cluster::start(&["alpha"]).await;
    let published = || cluster.net.published.lock();
    wait_until(|| published().iter().any(|r| r.engine == "28.0")).await;
    let has_observed = |r: &Report| !r.engine.is_empty() || r.engine_away.is_some();
    assert!(published().iter().all(has_observed), "{:?}", published());
}

#[tokio::test]
async fn an_engine_is_reached_through_any_agent() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    cluster.members[1].engine.run_container("b1", "", "lonely");
    for from in &cluster.members {
        for name in ["beta", "beta-id", "bet"] {
            let (mut stream, head) = send_raw(&from.socket, &upgrade_request(name, "engine")).await;
            assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
            let get = "GET /containers/json HTTP/1.0\r\n\r\n";
            stream.write_all(get.as_bytes()).await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.contains("/lonely"), "{answer}");
        }
    }
    let (mut stream, head) = send_raw(
        &cluster.members[0].socket,
        &upgrade_request("beta", "agent"),
    )
    .await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    stream
        .write_all(b"GET /v1/nodes HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(answer.contains(r#""name":"beta","me":true"#), "{answer}");
}

#[tokio::test]
async fn failed_connections_are_explained() {
    let cluster = Cluster::start(&["alpha", "beta", "gamma"]).await;
    let socket = &cluster.members[0].socket;
    let refusal = async |node: &str, service: &str| {
        let (mut stream, head) = send_raw(socket, &upgrade_request(node, service)).await;
        let length = head.to_lowercase();
        let length = length.split("content-length: ").nth(1).unwrap();
        let length: usize = length.split('\r').next().unwrap().parse().unwrap();
        let mut body = vec![0; length];
        stream.read_exact(&mut body).await.unwrap();
        (head[9..12].to_owned(), String::from_utf8(body).unwrap())
    };
    let (status, body) = refusal("delta", "engine").await;
    assert!(
        status == "404" && body.contains("no such node: delta"),
        "{status} {body}"
    );
    let (status, body) = refusal("beta", "kitchen").await;
    assert!(
        status == "404" && body.contains("kitchen"),
        "{status} {body}"
    );
    cluster.net.set("beta", NodeState::Down);
    let (status, body) = refusal("beta", "engine").await;
    assert!(
        status == "502" && body.contains("node beta has been down since 2026-11-1"),
        "{status} {body}"
    );
    cluster.net.stop_answering("gamma");
    let (status, body) = refusal("gamma", "engine").await;
    assert!(
        status == "502" && body.contains("node gamma does not answer within 3 s"),
        "{status} {body}"
    );
}

/// Writes a stack with one service whose task is assigned to a node. No agent is notified.
fn put(cluster: &Cluster, name: &str, node: &str) {
    let web = Service {
        name: "web".to_owned(),
        image: "busybox".to_owned(),
        ..Service::default()
    };
    let stack = Stack {
        project: Project {
            name: name.to_owned(),
            services: [("web".to_owned(), web)].into(),
            ..Project::default()
        },
        active: ["web".to_owned()].into(),
        home: node.into(),
        ..Stack::default()
    };
    let assignment = Assignment {
        tasks: [(1, node.into())].into(),
        ..Assignment::default()
    };
    let replica = &cluster.members[0].agent.context.replica;
    let put = |kind: &str, name: &str, value| {
        replica
            .put((kind, name), Some(value), ("up", 1), None)
            .unwrap();
    };
    let of_web = format!("{name}/web");
    put(STACK.name, name, serde_json::to_value(&stack).unwrap());
    put(
        "assignment",
        &of_web,
        serde_json::to_value(&assignment).unwrap(),
    );
}

/// Writes a stack as [`put`] does, and notifies all agents.
async fn put_everywhere(cluster: &Cluster, name: &str, node: &str) {
    put(cluster, name, node);
    for member in &cluster.members {
        member.agent.stacks.read_changed_stack(name).await.unwrap();
    }
}

fn stop(on: Option<&str>) -> Request {
    let stop = wharfie_core::Intent::Stop {
        services: Vec::new(),
        timeout: None,
        starting: Vec::new(),
    };
    Request {
        on: on.map(str::to_owned),
        ..Request::new(What::Intent(Box::new(stop)))
    }
}

#[tokio::test]
async fn changes_run_on_the_nodes_of_the_tasks() {
    // This works whichever node coordinates the stack.
    for stack in ["shop", "blog", "wiki"] {
        let cluster = Cluster::start(&["alpha", "beta"]).await;
        cluster.members[1].engine.run_container("b1", stack, "web");
        put_everywhere(&cluster, stack, "beta-id").await;
        for member in &cluster.members {
            let client = Client::new(member.socket.clone());
            let info: StackInfo = client
                .call(routes::STACK_INSPECT.at([stack]))
                .await
                .unwrap();
            assert_eq!(
                (info.node.as_str(), info.home.as_str()),
                ("beta", "beta-id")
            );
            let all: Vec<StackInfo> = client.call(routes::STACK_LS).await.unwrap();
            assert_eq!(all.len(), 1);
        }
        let client = Client::new(cluster.members[0].socket.clone());
        let mut steps = 0;
        let on_message = |message| steps += usize::from(matches!(message, Message::Step { .. }));
        client
            .change_stack(stack, &stop(None), on_message)
            .await
            .unwrap();
        assert!(steps > 0);
        let changes = cluster.members[1].engine.changes();
        assert!(
            changes.contains(&"POST /containers/b1/stop".to_owned()),
            "{changes:?}"
        );
        assert!(cluster.members[0].engine.changes().is_empty());
        for member in &cluster.members {
            member.agent.stacks.read_changed_stack(stack).await.unwrap();
        }
        let info: StackInfo = client
            .call(routes::STACK_INSPECT.at([stack]))
            .await
            .unwrap();
        assert_eq!(info.halted, ["web/1"]);
        let refused = client
            .change_stack(stack, &stop(Some("nobody")), |_| {})
            .await;
        assert!(
            refused.unwrap_err()[0]
                .what
                .contains("no such node: nobody")
        );
    }
}

#[tokio::test]
async fn changes_for_an_unreachable_node_are_deferred() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    let client = Client::new(cluster.members[0].socket.clone());
    // The placement may change before the request arrives. The container stays on beta either way.
    cluster.members[1].engine.run_container("b1", "shop", "web");
    wait_for_report(&client, "b1").await;
    put_everywhere(&cluster, "shop", "beta-id").await;
    cluster.net.set("beta", NodeState::Down);
    let mut noted = None;
    let on_message = |message| {
        if let Message::Noted { why } = message {
            noted = Some(why);
        }
    };
    client
        .change_stack("shop", &stop(None), on_message)
        .await
        .unwrap();
    let noted = noted.expect("the answer says that the request is deferred");
    assert!(noted.contains("node beta has been down since"), "{noted}");
}

#[tokio::test]
async fn a_plan_goes_on_without_a_node_that_dies_while_it_is_asked() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    let alpha = &cluster.members[0];
    let client = Client::new(alpha.socket.clone());
    cluster.members[1].engine.run_container("b1", "shop", "web");
    wait_for_report(&client, "b1").await;
    for coordinator in ["alpha-id", "beta-id"] {
        let mut names = (0..).map(|number| format!("shop{number}"));
        let coordinates =
            |name: &String| alpha.agent.context.coordinator(name).unwrap() == coordinator;
        let stack = names.find(coordinates).unwrap();
        put_everywhere(&cluster, &stack, "beta-id").await;
        cluster.net.stop_answering("beta");
        let asked = cluster.net.count_unanswered();
        let death = async {
            wait_until(|| cluster.net.count_unanswered() > asked).await;
            cluster.net.set("beta", NodeState::Down);
        };
        let request = stop(None);
        let (planned, ()) = tokio::join!(client.plan_stack(&stack, &request), death);
        let planned = planned.unwrap().unwrap();
        assert!(planned.faults.is_empty(), "{planned:?}");
        let away = planned.nodes[1].away.as_ref().unwrap();
        assert!(away.contains("node beta has been down since"), "{away}");
        cluster.net.set("beta", NodeState::Up);
    }
}

#[tokio::test]
async fn an_answer_that_is_cut_off_names_the_agent_that_is_gone() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("agent.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let dying_agent = async move {
        // The client asks for the version first.
        let (mut asking, _) = listener.accept().await.unwrap();
        assert!(asking.read(&mut [0; 4096]).await.unwrap() > 0);
        asking
            .write_all(b"HTTP/1.1 204 No Content\r\n\r\n")
            .await
            .unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
        let head = format!(
            "HTTP/1.1 200 OK\r\n{}: beta\r\ntransfer-encoding: chunked\r\n\r\n",
            wharfie_api::nodes::ANSWERED_BY
        );
        stream.write_all(head.as_bytes()).await.unwrap();
    };
    let client = Client::new(socket);
    let request = stop(None);
    let (outcome, ()) = tokio::join!(client.change_stack("shop", &request, drop), dying_agent);
    let what = &outcome.unwrap_err()[0].what;
    assert!(
        what.starts_with("lost the connection to the agent at"),
        "{what}"
    );
}

#[tokio::test]
async fn a_request_is_forwarded_only_once() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    put_everywhere(&cluster, "shop", "beta-id").await;
    // Both nodes take themselves for the coordinator, as while the membership changes.
    for member in &cluster.members {
        let body = serde_json::to_string(&stop(None)).unwrap();
        let request = format!(
            "POST /v1/stacks/shop HTTP/1.1\r\nHost: x\r\nx-wharfie-handed-on-by: gamma\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let (_, head) = send_raw(&member.socket, &request).await;
        assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    }
}

#[tokio::test]
async fn a_node_keeps_its_stacks_when_its_id_changes() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    put(&cluster, "old", "former");
    put(&cluster, "other", "beta-id");
    let agent = &cluster.members[0].agent;
    let replica = &agent.context.replica;
    let write = |id: (&str, &str), value| {
        replica.put(id, Some(value), ("", 0), None).unwrap();
    };
    let page =
        |node: &str| serde_json::json!({"stored": {"object": {"name": "old/page", "node": node}}});
    let pages = serde_json::json!({"here": page("former"), "there": page("beta-id")});
    let mut old = replica
        .get(STACK.name, "old")
        .unwrap()
        .unwrap()
        .value
        .unwrap();
    old["project"]["configs"] = pages;
    write((STACK.name, "old"), old);
    write(
        ("config", "old/page"),
        serde_json::json!({"file": ["former", "/srv/page"]}),
    );
    agent.stacks.change_node_id(&"former".into()).await;
    let value = |kind: &str, name: &str| {
        let record = agent.context.replica.get(kind, name).unwrap().unwrap();
        record.value.unwrap()
    };
    assert_eq!(value(STACK.name, "old")["home"], "alpha-id");
    assert_eq!(value(STACK.name, "other")["home"], "beta-id");
    // Files that the cluster follows are still followed.
    let configs = &value(STACK.name, "old")["project"]["configs"];
    assert_eq!(configs["here"]["stored"]["object"]["node"], "alpha-id");
    assert_eq!(configs["there"]["stored"]["object"]["node"], "beta-id");
    assert_eq!(value("config", "old/page")["file"][0], "alpha-id");
    assert_eq!(value("assignment", "old/web")["tasks"]["alpha-id"][0], 1);
    assert_eq!(value("assignment", "other/web")["tasks"]["beta-id"][0], 1);
}

/// Sends a message when it is dropped.
struct Guard(Option<tokio::sync::oneshot::Sender<()>>);

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(sender) = self.0.take() {
            let _ = sender.send(());
        }
    }
}

#[tokio::test]
async fn a_disconnected_client_ends_the_request_on_the_other_node() {
    let cluster = Cluster::start(&["alpha", "beta"]).await;
    put_everywhere(&cluster, "shop", "beta-id").await;
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let guard = std::sync::Arc::new(parking_lot::Mutex::new(Some(Guard(Some(sender)))));
    // Replaces the API of beta's agent by one whose answer begins and never ends.
    let answer = move || {
        let guard = guard.lock().take();
        async move {
            let first = futures_util::stream::once(async {
                Ok::<_, std::io::Error>("{\"is\":\"waiting\"}\n")
            });
            let rest = futures_util::stream::pending();
            let guarded = futures_util::StreamExt::map(
                futures_util::StreamExt::chain(first, rest),
                move |piece| {
                    let _guard = &guard;
                    piece
                },
            );
            axum::body::Body::from_stream(guarded)
        }
    };
    let router = axum::Router::new().fallback(answer);
    crate::nodes::proxy::offer_agent(cluster.members[1].agent.nodes(), router);
    let client = Client::new(cluster.members[0].socket.clone());
    let (begun, mut has_begun) = tokio::sync::mpsc::unbounded_channel();
    let work = tokio::spawn(async move {
        let request = stop(None);
        let on_message = |_| {
            let _ = begun.send(());
        };
        client.change_stack("shop", &request, on_message).await
    });
    has_begun.recv().await.unwrap();
    work.abort();
    let ended = tokio::time::timeout(std::time::Duration::from_secs(20), receiver).await;
    ended.expect("the request on beta ends").unwrap();
}
