//! Agents of several nodes in one process, connected in memory. For tests of this crate and of the command
//! line.
#![allow(clippy::unwrap_used, clippy::expect_used)] // in tests, a panic is a failure

mod engine;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use wharfie_api::{Node, NodeState};
use wharfie_cluster::{PeerId, Replica, Store};
use wharfie_core::NodeId;
use wharfie_core::model::report::Report;
use wharfie_host::BoxedStream;
use wharfie_settings::Given;

use crate::agent::Agent;
use crate::error::AgentError;
use crate::nodes::{Nodes, Peers, SingleNode};
use crate::{Start, accept, log, socket};
pub use engine::FakeEngine;

/// In-memory network between agents.
#[derive(Default)]
pub struct TestNetwork {
    nodes: Mutex<Vec<Node>>,
    agents: Mutex<BTreeMap<NodeId, Weak<Nodes>>>,
    /// Ids of nodes that accept connections and never answer.
    silent: Mutex<Vec<NodeId>>,
    /// Number of connections to them.
    unanswered: Mutex<usize>,
    /// Number of further reads that find no report.
    hidden_reads: Mutex<usize>,
    /// The reports that nodes have published, in order.
    pub(crate) published: Mutex<Vec<Report>>,
}

impl TestNetwork {
    /// Sets the state of a node, as all others see it.
    pub fn set(&self, name: &str, state: NodeState) {
        let mut nodes = self.nodes.lock();
        let node = nodes.iter_mut().find(|n| n.name == name).unwrap();
        node.state = state;
        node.since = 1_795_000_000_000;
    }

    /// Lets all nodes count as having come up this moment.
    pub fn come_up(&self) {
        for node in self.nodes.lock().iter_mut() {
            node.since = wharfie_time::now();
        }
    }

    /// Lets reports of other nodes arrive only after a number of reads.
    pub fn hide_reports(&self, reads: usize) {
        *self.hidden_reads.lock() = reads;
    }

    /// Makes a node stop answering. The others still count it as up.
    pub fn stop_answering(&self, name: &str) {
        self.silent.lock().push(format!("{name}-id").into());
    }

    /// The number of connections to such nodes so far.
    pub fn count_unanswered(&self) -> usize {
        *self.unanswered.lock()
    }
}

/// The network as one node sees it.
struct InMemoryPeers {
    net: Arc<TestNetwork>,
    id: NodeId,
}

impl Peers for InMemoryPeers {
    fn id(&self) -> NodeId {
        self.id.clone()
    }

    fn nodes(&self) -> Vec<Node> {
        let nodes = self.net.nodes.lock().clone();
        let local_view = |node: Node| Node {
            me: node.id == self.id,
            ..node
        };
        nodes.into_iter().map(local_view).collect()
    }

    fn report(&self, id: &NodeId) -> Option<Arc<Report>> {
        let mut hidden_reads = self.net.hidden_reads.lock();
        if *hidden_reads > 0 {
            *hidden_reads -= 1;
            return None;
        }
        let nodes = self.net.agents.lock().get(id).cloned();
        let nodes = nodes.and_then(|f| f.upgrade())?;
        let report = Arc::clone(&nodes.report().borrow());
        Some(report)
    }

    fn publish(&self, report: &Report) {
        self.net.published.lock().push(report.clone());
    }

    fn open<'a>(
        &'a self,
        id: &'a NodeId,
        service: &'a str,
    ) -> BoxFuture<'a, Result<BoxedStream, AgentError>> {
        Box::pin(async move {
            if self.net.silent.lock().iter().any(|s| s == id) {
                *self.net.unanswered.lock() += 1;
                return std::future::pending().await;
            }
            let down = |n: &Node| n.id == id && n.state == NodeState::Down;
            if self.net.nodes.lock().iter().any(down) {
                return Err(AgentError::node_unreachable(format!("{id} is away")));
            }
            let nodes = self.net.agents.lock().get(id).cloned();
            let nodes = nodes.and_then(|f| f.upgrade());
            let nodes =
                nodes.ok_or_else(|| AgentError::node_unreachable(format!("{id} is gone")))?;
            let serving = nodes.serve(service).await?;
            let (here, there) = tokio::io::duplex(1 << 16);
            tokio::spawn(serving(Box::new(there)));
            Ok(Box::new(here) as BoxedStream)
        })
    }
}

/// One node of a test cluster.
pub struct Member {
    pub(crate) agent: Arc<Agent>,
    /// Its Engine.
    pub engine: Arc<FakeEngine>,
    /// The socket of its agent.
    pub socket: PathBuf,
}

impl Member {
    /// All nodes with their reports, as this node knows them.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        self.agent.nodes().with_reports()
    }
}

/// A test cluster. The nodes share one store, as if all changes were replicated at once.
pub struct Cluster {
    /// The network.
    pub net: Arc<TestNetwork>,
    /// The nodes, in the order of their names in [`Cluster::start`].
    pub members: Vec<Member>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts one node for each name. The id of node `alpha` is `alpha-id`.
    pub async fn start(names: &[&str]) -> Self {
        let fake: Vec<(&str, Option<String>)> = names.iter().map(|n| (*n, None)).collect();
        Self::start_with_engines(&fake).await
    }

    /// Starts nodes that use the Engine at the given address, or a fake Engine if there is none.
    pub async fn start_with_engines(nodes: &[(&str, Option<String>)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(&dir.path().join("state")).unwrap());
        let replica = Arc::new(Replica::open(store, PeerId::NONE, 1).unwrap());
        let net = Arc::new(TestNetwork::default());
        *net.nodes.lock() = nodes
            .iter()
            .map(|(name, _)| Node {
                id: format!("{name}-id").into(),
                name: (*name).into(),
                me: false,
                ..SingleNode::new().nodes().remove(0)
            })
            .collect();
        let mut members = Vec::new();
        for (name, address) in nodes {
            let home = dir.path().join(name);
            std::fs::create_dir(&home).unwrap();
            let (engine, engine_socket) = FakeEngine::start(&home);
            let socket = home.join("wharfie.sock");
            let start = Start {
                flags: Given {
                    engine: Some(match address {
                        Some(address) => address.clone(),
                        None => format!("unix://{}", engine_socket.display()),
                    }),
                    state_dir: Some(home.clone()),
                    ..Given::default()
                },
                file: None,
                socket: socket.clone(),
                background: false,
                prepare_only: false,
            };
            let settings = start.settings().unwrap();
            let id = NodeId::from(format!("{name}-id"));
            let peers: Arc<dyn Peers> = Arc::new(InMemoryPeers {
                net: Arc::clone(&net),
                id: id.clone(),
            });
            let log = log::init(settings.log_level, settings.log_format);
            let (agent, router) = Agent::start(
                start,
                settings,
                Arc::clone(&replica),
                (None, peers),
                log,
                crate::executors::Executors::current(),
            )
            .unwrap();
            let nodes = Arc::downgrade(agent.nodes());
            net.agents.lock().insert(id, nodes);
            let listener = socket::bind(&socket, None).await.unwrap();
            let idle = accept::LOCAL_IDLE_TIMEOUT;
            tokio::spawn(accept::serve_local(
                listener.into(),
                router,
                idle,
                Arc::default(),
            ));
            members.push(Member {
                agent,
                engine,
                socket,
            });
        }
        let cluster = Self {
            net,
            members,
            _dir: dir,
        };
        for member in &cluster.members {
            wait_until(|| member.agent.context.engine().is_ok()).await;
        }
        cluster
    }
}

/// Waits until a condition holds.
pub async fn wait_until(mut condition: impl FnMut() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait)
        .await
        .expect("the condition does not hold within 20 s");
}
