//! The nodes of the cluster, and connections to their services.
//!
//! Each node offers named services: `engine` is the socket of its Engine, and `agent` the API of its agent.
//! Other nodes connect to a service with a stream of bytes.

pub(crate) mod peers;
pub(crate) mod proxy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use wharfie_api::nodes::{AGENT, NODE_RESPONSE_TIMEOUT, find};
use wharfie_api::{Node, NodeState};
use wharfie_cluster::mesh::Revision;
use wharfie_cluster::{Mesh, Place, Record};
use wharfie_core::NodeId;
use wharfie_core::model::report::Report;
use wharfie_host::BoxedStream;
use wharfie_spawn::spawn;
use wharfie_time::now;

use crate::error::AgentError;

/// Buffer size of a connection within this process, in bytes.
pub(crate) const PIPE_BYTES: usize = 64 << 10;
/// Longest wait until a change is on the disks of all nodes that are up.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a list of nodes is shared while one is suspected. Every stack asks for it then.
const SUSPECTS_LIFETIME: Duration = Duration::from_millis(50);
/// Time in which a node that has come up is expected to send its first report.
const FIRST_REPORT_GRACE_MS: i64 = 10_000;
const FIRST_REPORT_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Connection to the other nodes. Tests have their own implementation.
pub(crate) trait Peers: Send + Sync + 'static {
    /// Id of this node. Empty while it has none.
    fn id(&self) -> NodeId;

    /// Whether this node was removed from its cluster and has not joined another one.
    fn is_expelled(&self) -> bool {
        false
    }

    /// All nodes, including this one ([`Node::me`]). Reports are left out, because callers ask often.
    fn nodes(&self) -> Vec<Node>;

    /// The last report of another node.
    fn report(&self, _id: &NodeId) -> Option<Arc<Report>> {
        None
    }

    /// Connects to a service of another node.
    fn open<'a>(
        &'a self,
        id: &'a NodeId,
        service: &'a str,
    ) -> BoxFuture<'a, Result<BoxedStream, AgentError>>;

    /// Sends records that were written here to the other nodes. Returns the ids of those on which they are
    /// durable, as soon as `wanted` nodes have them, this one included, or `patience` is over.
    fn replicate(
        &self,
        _records: Vec<Record>,
        _wanted: usize,
        _patience: Duration,
    ) -> BoxFuture<'static, BTreeSet<NodeId>> {
        Box::pin(async { BTreeSet::new() })
    }

    /// Publishes the report of this node.
    fn publish(&self, _report: &Report) {}

    /// Addresses of this node, and how the others use them. None while it is alone. The call may block.
    fn place(&self) -> Option<Place> {
        None
    }

    /// Sets addresses that this host may have but must not advertise to other nodes.
    fn hide(&self, _addresses: BTreeSet<IpAddr>) {}

    /// The links to the other nodes. None while this node is alone.
    fn mesh(&self) -> Option<Arc<Mesh>> {
        None
    }
}

/// Peers of a node that is alone.
#[cfg(any(test, feature = "testing"))]
pub(crate) struct SingleNode {
    name: wharfie_core::NodeName,
    since: i64,
}

#[cfg(any(test, feature = "testing"))]
impl SingleNode {
    /// A node with the name of its host.
    pub(crate) fn new() -> Self {
        let host = rustix::system::uname();
        Self {
            name: host.nodename().to_string_lossy().as_ref().into(),
            since: wharfie_time::now(),
        }
    }
}

#[cfg(any(test, feature = "testing"))]
impl Peers for SingleNode {
    fn id(&self) -> NodeId {
        NodeId::default()
    }

    fn nodes(&self) -> Vec<Node> {
        vec![Node {
            id: NodeId::default(),
            name: self.name.clone(),
            me: true,
            state: NodeState::Up,
            since: self.since,
            addresses: Vec::new(),
            names: Vec::new(),
            labels: BTreeMap::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            skew: None,
            level: Some(wharfie_core::model::requirements::LEVEL),
            drained: false,
            path: None,
            report: None,
        }]
    }

    fn open<'a>(
        &'a self,
        id: &'a NodeId,
        _: &'a str,
    ) -> BoxFuture<'a, Result<BoxedStream, AgentError>> {
        Box::pin(async move { Err(AgentError::failed(format!("there is no node {id}"))) })
    }
}

/// Serves one connection until it ends.
pub(crate) type ConnectionHandler = Box<dyn FnOnce(BoxedStream) -> BoxFuture<'static, ()> + Send>;

/// Prepares to serve a connection, or returns why it cannot.
type PrepareConnection =
    Arc<dyn Fn() -> BoxFuture<'static, Result<ConnectionHandler, AgentError>> + Send + Sync>;

/// The nodes, and the services that this one offers.
pub(crate) struct Nodes {
    peers: Arc<dyn Peers>,
    report: watch::Receiver<Arc<Report>>,
    services: Mutex<BTreeMap<String, PrepareConnection>>,
    /// The last list of all nodes.
    listed: Mutex<Option<NodeList>>,
}

struct NodeList {
    revision: Revision,
    nodes: Arc<[Node]>,
    expires: Option<Instant>,
}

impl Nodes {
    /// Creates the list of nodes. `report` receives the report of this one.
    pub(crate) fn new(peers: Arc<dyn Peers>, report: watch::Receiver<Arc<Report>>) -> Self {
        Self {
            peers,
            report,
            services: Mutex::default(),
            listed: Mutex::default(),
        }
    }

    /// The report of this node, with notifications of changes.
    pub(crate) fn report(&self) -> watch::Receiver<Arc<Report>> {
        self.report.clone()
    }

    /// The revision of the nodes and their reports. None while this node is alone.
    pub(crate) fn revision(&self) -> Option<Revision> {
        self.mesh().map(|mesh| mesh.revision())
    }

    /// All nodes without their reports: first this one, then the others by name. Callers share the list until it changes.
    pub(crate) fn shared(&self) -> Arc<[Node]> {
        let revision = self.revision();
        if let Some((known, current)) = self.listed.lock().as_ref().zip(revision)
            && known.revision.members == current.members
            && known.expires.is_none_or(|at| Instant::now() < at)
        {
            return Arc::clone(&known.nodes);
        }
        let mut nodes = self.peers.nodes();
        nodes.sort_by(|a, b| (!a.me, &a.name, &a.id).cmp(&(!b.me, &b.name, &b.id)));
        let nodes: Arc<[Node]> = nodes.into();
        // A node that was never heard is suspect at first, and then down without a new revision.
        let has_suspects = nodes.iter().any(|node| node.state == NodeState::Suspect);
        *self.listed.lock() = revision.map(|revision| NodeList {
            revision,
            nodes: Arc::clone(&nodes),
            expires: has_suspects.then(|| Instant::now() + SUSPECTS_LIFETIME),
        });
        nodes
    }

    /// A copy of [`Self::shared`].
    pub(crate) fn members(&self) -> Vec<Node> {
        self.shared().to_vec()
    }

    /// All nodes except removed ones.
    pub(crate) fn remaining(&self) -> Vec<Node> {
        let mut nodes = self.members();
        nodes.retain(|n| n.me || n.state != NodeState::Removed);
        nodes
    }

    /// All nodes with their last reports.
    pub(crate) fn with_reports(&self) -> Vec<Node> {
        let mut nodes = self.members();
        for node in &mut nodes {
            node.report = self.report_of(node).map(|r| r.as_ref().clone());
            if let Some(report) = &node.report {
                // A refused node has sent no report since its version changed.
                if node.version.is_empty() {
                    node.version.clone_from(&report.version);
                }
            }
        }
        nodes
    }

    /// The last report of a node.
    pub(crate) fn report_of(&self, node: &Node) -> Option<Arc<Report>> {
        if node.me {
            Some(Arc::clone(&self.report.borrow()))
        } else {
            self.peers.report(&node.id)
        }
    }

    /// Whether the agent of a node has observed its Engine.
    pub(crate) fn has_reported(&self, node: &Node) -> bool {
        self.report_of(node)
            .is_some_and(|report| report.is_complete())
    }

    /// Waits for the first reports of nodes that came up a moment ago. Only these tell their versions and capacities.
    pub(crate) async fn wait_for_first_reports(&self) {
        let is_expected = |node: &Node| {
            node.state == NodeState::Up
                && (0..FIRST_REPORT_GRACE_MS).contains(&now().saturating_sub(node.since))
                && self.report_of(node).is_none()
        };
        while self.shared().iter().any(is_expected) {
            tokio::time::sleep(FIRST_REPORT_CHECK_INTERVAL).await;
        }
    }

    /// The last report of the node with an id.
    pub(crate) fn report_by_id(&self, id: &NodeId) -> Option<Arc<Report>> {
        if id == self.id() {
            Some(Arc::clone(&self.report.borrow()))
        } else {
            self.peers.report(id)
        }
    }

    /// Id of this node. Empty while it has none.
    pub(crate) fn id(&self) -> NodeId {
        self.peers.id()
    }

    /// Whether this node was removed from its cluster and has not joined another one.
    pub(crate) fn is_expelled(&self) -> bool {
        self.peers.is_expelled()
    }

    /// Number of nodes in the cluster, including this one.
    pub(crate) fn count(&self) -> usize {
        let nodes = self.shared();
        let member = |n: &&Node| n.me || n.state != NodeState::Removed;
        nodes.iter().filter(member).count()
    }

    /// Number of nodes that may answer, including this one, and number of all nodes.
    pub(crate) fn count_up(&self) -> (usize, usize) {
        let nodes = self.shared();
        let up = nodes.iter().filter(|n| n.me || n.may_answer());
        (up.count(), nodes.len())
    }

    /// This node.
    pub(crate) fn me(&self) -> Node {
        let me = self.shared().iter().find(|n| n.me).cloned();
        me.unwrap_or_else(Node::removed)
    }

    /// Finds a node by its name, its id, or a prefix of its id.
    ///
    /// # Errors
    /// No node matches, or several do.
    pub(crate) fn find(&self, reference: &str) -> Result<Node, AgentError> {
        let nodes = self.shared();
        Ok(find(&nodes, reference)?.clone())
    }

    /// The node with an id.
    pub(crate) fn by_id(&self, id: &NodeId) -> Option<Node> {
        self.shared().iter().find(|n| n.id == id).cloned()
    }

    /// Connects to a service of a node.
    ///
    /// # Errors
    /// The node is or goes down, does not answer within [`NODE_RESPONSE_TIMEOUT`], or does not offer the service.
    pub(crate) async fn open(&self, node: &Node, service: &str) -> Result<BoxedStream, AgentError> {
        if node.me {
            let handler = self.serve(service).await?;
            let (here, there) = tokio::io::duplex(PIPE_BYTES);
            spawn(handler(Box::new(there)));
            return Ok(Box::new(here));
        }
        if !node.may_answer() {
            return Err(AgentError::node_unreachable(node.unreachable_reason()));
        }
        let opened =
            tokio::time::timeout(NODE_RESPONSE_TIMEOUT, self.peers.open(&node.id, service));
        let why = tokio::select! {
            opened = opened => match opened {
                Ok(opened) => return opened,
                Err(_) => format!(
                    "node {} does not answer within {} s",
                    node.name,
                    NODE_RESPONSE_TIMEOUT.as_secs()
                ),
            },
            down = self.wait_until_down(&node.id) => down.unreachable_reason(),
        };
        Err(AgentError::node_unreachable(why))
    }

    /// Returns a node once it counts as down. A command that asks it several times then waits only once.
    async fn wait_until_down(&self, id: &NodeId) -> Node {
        loop {
            tokio::time::sleep(SUSPECTS_LIFETIME).await;
            if let Some(node) = self.by_id(id).filter(|node| !node.may_answer()) {
                return node;
            }
        }
    }

    /// Whether a node answers now, even if it counts as down.
    pub(crate) async fn answers(&self, node: &Node, patience: Duration) -> bool {
        let opened = self.peers.open(&node.id, AGENT);
        matches!(tokio::time::timeout(patience, opened).await, Ok(Ok(_)))
    }

    /// Publishes the report of this node.
    pub(crate) fn publish(&self, report: &Report) {
        self.peers.publish(report);
    }

    /// Sets addresses that this host may have but must not advertise to other nodes.
    pub(crate) fn hide(&self, addresses: BTreeSet<IpAddr>) {
        self.peers.hide(addresses);
    }

    /// Addresses of this node, and how the others use them. None while it is alone. The call may block.
    pub(crate) fn place(&self) -> Option<Place> {
        self.peers.place()
    }

    /// The links to the other nodes. None while this node is alone.
    pub(crate) fn mesh(&self) -> Option<Arc<Mesh>> {
        self.peers.mesh()
    }

    /// Fetches the records that another node has and this one lacks, if it answers in time.
    pub(crate) async fn catch_up_with(&self, id: &NodeId, patience: Duration) {
        if id != self.id()
            && let (Some(mesh), Ok(node)) = (self.mesh(), id.parse())
        {
            mesh.compare_with(node, patience).await;
        }
    }

    /// The site of a node. Empty in a cluster on one LAN.
    pub(crate) fn site_of(&self, node: &Node) -> String {
        let report = self.report_of(node);
        wharfie_core::cluster::site::name(&node.labels, report.as_ref().map(|report| &report.site))
            .to_owned()
    }

    /// Sends records that were written here to the other nodes, without waiting.
    pub(crate) fn send_records(&self, records: Vec<Record>) {
        if !records.is_empty() {
            spawn(self.peers.replicate(records, 1, Duration::ZERO));
        }
    }

    /// Sends records to the other nodes and waits. Returns the ids of those on which they are durable.
    pub(crate) fn replicate(
        &self,
        records: Vec<Record>,
        wanted: usize,
        patience: Duration,
    ) -> BoxFuture<'static, BTreeSet<NodeId>> {
        self.peers.replicate(records, wanted, patience)
    }

    /// The same, until all nodes that are up have them, or [`REPLICATION_TIMEOUT`] is over.
    pub(crate) fn replicate_to_all(
        &self,
        records: Vec<Record>,
    ) -> BoxFuture<'static, BTreeSet<NodeId>> {
        let (up, _) = self.count_up();
        self.replicate(records, up, REPLICATION_TIMEOUT)
    }

    /// Offers a service to all nodes. `prepare` is called for each connection.
    pub(crate) fn offer(
        &self,
        name: &str,
        prepare: impl Fn() -> BoxFuture<'static, Result<ConnectionHandler, AgentError>>
        + Send
        + Sync
        + 'static,
    ) {
        self.services
            .lock()
            .insert(name.to_owned(), Arc::new(prepare));
    }

    /// Prepares to serve a connection to one of this node's services.
    ///
    /// # Errors
    /// There is no such service, or it is not available now.
    pub(crate) async fn serve(&self, service: &str) -> Result<ConnectionHandler, AgentError> {
        let found = self.services.lock().get(service).cloned();
        match found {
            Some(prepare) => prepare().await,
            None => Err(
                AgentError::failed(format!("this node has no service {service:?}"))
                    .help("all nodes of a cluster should run the same version of wharfie"),
            ),
        }
    }
}
