//! The cluster as the agent uses it, with one node or many.
//!
//! A node that has neither made nor used a join token listens on no port. Everything then works on
//! that node alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;
use tracing::{info, warn};

use crate::compiled_here;
use crate::id::NodeId;
use crate::identity::{Identity, IdentityError};
use crate::join::{self, JoinError};
use crate::mesh::{self, Event, Mesh, OpenError, Services, Setup, now_millis};
use crate::replica::{Key, Record, Replica};
use crate::roster::{MEMBER, Member, Membership, REMOVED};
use crate::store;
use crate::swim::{Liveness, Timing};
use crate::token::Token;
use crate::transport::{BindError, Listen, QuicTransport, Stream, Transport, own_addresses};
use crate::wire::{ClusterId, JoinRequest, Reason, VERSION};

/// Store key under which the node saves which cluster it belongs to.
const CLUSTER_KEY: &str = "cluster";
/// How long a node that has just joined waits for its first link.
const FIRST_LINK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the node retries to bind its address while it is still in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(6);
/// How often the node checks its own addresses, and whether a join token is still valid.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_secs(20);
/// How often expired deletions are purged.
const PURGE_INTERVAL: Duration = Duration::from_secs(3_600);

/// Settings of the node's cluster connection.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// Directory that holds the node's key.
    pub dir: PathBuf,
    /// The node's name until it joins a cluster.
    pub name: String,
    /// UDP address to listen on for other nodes.
    pub listen: SocketAddr,
    /// Addresses at which other nodes reach this one. Detected if empty.
    pub advertise: Vec<SocketAddr>,
    /// Whether to discover nodes on the same LAN by multicast.
    pub discover: bool,
    /// Timeouts of failure detection.
    pub timing: Timing,
    /// Version of the program, shown to people.
    pub software: String,
}

/// What the store remembers of the node's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedCluster {
    id: ClusterId,
    /// The node was removed from the cluster and no longer takes part in it.
    #[serde(default)]
    expelled: bool,
}

/// Health of a node, as other nodes see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The node answers.
    Up,
    /// The node has just missed an answer, or nothing is known of it yet.
    Suspect,
    /// The node does not answer.
    Down,
}

/// A member of the cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// Name, addresses and labels.
    pub member: Member,
    /// Whether this is the local node.
    pub me: bool,
    /// Health of the node.
    pub state: State,
    /// When the state last changed, in milliseconds since 1970.
    pub since: u64,
    /// Milliseconds by which its clock is ahead of the local one. None if the node has not said.
    pub skew: Option<i64>,
}

/// The node's own addresses, and how other nodes use them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// All addresses of the host except loopback addresses.
    pub here: Vec<IpAddr>,
    /// Addresses at which other nodes may reach this one.
    pub open: Vec<IpAddr>,
    /// Addresses set in `advertise`, if any.
    pub advertised: Vec<IpAddr>,
    /// Local addresses of the current links, one for each link.
    pub reached: Vec<IpAddr>,
}

/// An operation on the cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The node's key cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The address to listen on cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The node could not join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The request is not possible in the current state.
    #[error("{0}")]
    Refused(Reason),
}

impl ClusterError {
    /// How to fix the error, if that is known.
    #[must_use]
    pub fn help(&self) -> Option<&str> {
        match self {
            Self::Store(e) => e.help(),
            Self::Identity(e) => e.help(),
            Self::Bind(_) => None,
            Self::Join(e) => e.help(),
            Self::Refused(reason) => reason.help.as_deref(),
        }
    }
}

/// The error of a request that names an unknown node.
fn unknown_node() -> ClusterError {
    ClusterError::Refused(Reason::new("there is no such node"))
}

/// The agent's connection to its cluster.
pub struct Cluster {
    config: Config,
    identity: RwLock<Identity>,
    replica: Arc<Replica>,
    services: Arc<dyn Services>,
    /// None while the node is in no cluster.
    running: RwLock<Option<Arc<Mesh>>>,
    events: broadcast::Sender<Event>,
    /// The node's own report, kept while it is in no cluster too.
    own_report: Mutex<Option<Vec<u8>>>,
    /// Addresses of this host that are not advertised to other nodes.
    hidden: Mutex<BTreeSet<IpAddr>>,
    started_at: u64,
    /// The node was removed from its cluster and has not joined one since.
    expelled: AtomicBool,
    /// Held while the node joins, creates or leaves a cluster: one such change at a time.
    membership_change: tokio::sync::Mutex<()>,
}

impl Cluster {
    /// Opens the node's cluster state, and connects to the cluster that the node belongs to, if
    /// any. Must be called in a Tokio runtime.
    ///
    /// # Errors
    /// The key, the store or the address cannot be used.
    #[compiled_here]
    pub async fn open(
        config: Config,
        replica: Arc<Replica>,
        services: Arc<dyn Services>,
    ) -> Result<Arc<Self>, ClusterError> {
        let identity = Identity::load_or_make(&config.dir)?;
        replica.set_node_id(identity.id())?;
        let cluster = Arc::new(Self {
            config,
            identity: RwLock::new(identity),
            replica,
            services,
            running: RwLock::default(),
            events: broadcast::channel(1024).0,
            own_report: Mutex::default(),
            hidden: Mutex::default(),
            started_at: now_millis(),
            expelled: AtomicBool::new(false),
            membership_change: tokio::sync::Mutex::default(),
        });
        if let Some(saved) = cluster.saved_cluster()? {
            if saved.expelled {
                cluster.expelled.store(true, Ordering::SeqCst);
                warn!("this node was removed from its cluster and runs on its own");
            } else {
                cluster.bind_and_start(saved.id).await?;
            }
        }
        Ok(cluster)
    }

    /// The id of this node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.identity().id()
    }

    /// Whether the node was removed from its cluster and has not joined one since.
    #[must_use]
    pub fn is_expelled(&self) -> bool {
        self.expelled.load(Ordering::SeqCst)
    }

    /// The replicated objects.
    #[must_use]
    pub fn replica(&self) -> &Arc<Replica> {
        &self.replica
    }

    /// Subscribes to events from now on.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// The connections to other nodes. None while the node is in no cluster.
    #[must_use]
    pub fn mesh(&self) -> Option<Arc<Mesh>> {
        let running = self.running.read();
        let running = running.unwrap_or_else(PoisonError::into_inner);
        running.clone()
    }

    fn saved_cluster(&self) -> Result<Option<SavedCluster>, store::Error> {
        let bytes = self.replica.store().local(CLUSTER_KEY)?;
        Ok(bytes.and_then(|b| serde_json::from_slice(&b).ok()))
    }

    fn save_cluster(&self, saved: &SavedCluster) -> Result<(), store::Error> {
        // Restoring the copy from before an upgrade would undo this change of the membership.
        if let Err(e) = self.replica.store().remove_previous() {
            warn!("{e}");
        }
        let bytes = serde_json::to_vec(saved).unwrap_or_default();
        self.replica.store().set_local(CLUSTER_KEY, Some(&bytes))
    }

    async fn bind(
        &self,
        membership: &Arc<Membership>,
        identity: &Identity,
    ) -> Result<Arc<QuicTransport>, BindError> {
        let listen = Listen {
            address: self.config.listen,
            silence: self.config.timing.silence(),
            discover: self.config.discover,
        };
        let deadline = tokio::time::Instant::now() + BIND_TIMEOUT;
        loop {
            let bound =
                QuicTransport::bind(identity.secret(), &listen, membership.peer_policy()).await;
            match bound {
                // This node's previous socket may still hold the address.
                Err(BindError::InUse(_)) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                bound => return Ok(Arc::new(bound?)),
            }
        }
    }

    fn identity(&self) -> Identity {
        let identity = self.identity.read();
        identity.unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn bind_and_start(self: &Arc<Self>, id: ClusterId) -> Result<Arc<Mesh>, ClusterError> {
        let membership = Arc::new(Membership::default());
        let transport = self.bind(&membership, &self.identity()).await?;
        self.start_mesh(id, transport, membership)
    }

    fn start_mesh(
        self: &Arc<Self>,
        id: ClusterId,
        transport: Arc<dyn Transport>,
        membership: Arc<Membership>,
    ) -> Result<Arc<Mesh>, ClusterError> {
        membership.set_joins_allowed(join::has_open_token(&self.replica, now_millis())?);
        let setup = Setup {
            cluster: id,
            software: self.config.software.clone(),
            timing: self.config.timing,
            ..Setup::default()
        };
        let (replica, services) = (Arc::clone(&self.replica), Arc::clone(&self.services));
        let mesh = Mesh::start(setup, replica, transport, services, membership)?;
        if let Some(own) = &*self
            .own_report
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
        {
            mesh.publish(own.clone());
        }
        *self.running.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::clone(&mesh));
        tokio::spawn(Arc::clone(self).run_events(Arc::clone(&mesh)));
        info!(node = mesh.me().short(), cluster = %id, "cluster networking started");
        Ok(mesh)
    }

    /// Forwards events and runs the periodic tasks while the mesh runs.
    async fn run_events(self: Arc<Self>, mesh: Arc<Mesh>) {
        let mut events = mesh.events();
        let mut addresses = tokio::time::interval(ADDRESS_CHECK_INTERVAL);
        let mut collect = tokio::time::interval(PURGE_INTERVAL);
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Ok(Event::Expelled) => return self.handle_expulsion(&mesh).await,
                    Ok(event) => drop(self.events.send(event)),
                    Err(broadcast::error::RecvError::Lagged(_)) => {
                        // The removal of this node may be among the missed events.
                        if mesh.membership().roster().removed.contains(&mesh.me()) {
                            return self.handle_expulsion(&mesh).await;
                        }
                        let _ = self.events.send(Event::Missed);
                    }
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                () = mesh.stopped() => return,
                _ = addresses.tick() => {
                    self.publish_addresses(&mesh).await;
                    self.update_joins_allowed(&mesh).await;
                }
                _ = collect.tick() => {
                    let done = mesh.with_replica(|r| r.collect(now_millis())).await;
                    if let Some(Err(e)) = done {
                        warn!("cannot purge expired deletions: {e}");
                    }
                }
            }
        }
    }

    /// Stops accepting join requests once no token is valid any more.
    async fn update_joins_allowed(&self, mesh: &Mesh) {
        // `token` accepts join requests while it holds this lock. Without it, this could undo that.
        let _one = self.membership_change.lock().await;
        let open = mesh
            .with_replica(|r| join::has_open_token(r, now_millis()))
            .await;
        if let Some(Ok(open)) = open {
            mesh.membership().set_joins_allowed(open);
        }
    }

    /// Publishes this node's addresses if they changed.
    async fn publish_addresses(&self, mesh: &Arc<Mesh>) {
        let here = mesh.addresses();
        let mut addresses = self.addresses(here.clone());
        mesh.announce(&addresses);
        let roster = mesh.membership().roster();
        let Some(member) = roster.members.get(&self.me()) else {
            return;
        };
        // Keep the addresses at which other nodes saw this one, while the host still has them.
        let told = !self.config.advertise.is_empty();
        let seen = member.addresses.iter();
        let seen = seen.filter(|a| !told && !addresses.contains(a) && here.contains(a));
        let seen = self.addresses(seen.copied().collect());
        addresses.extend(seen);
        let (mut old, mut new) = (member.addresses.clone(), addresses.clone());
        old.sort();
        new.sort();
        if old == new || addresses.is_empty() {
            return;
        }
        let member = Member {
            addresses,
            ..member.clone()
        };
        let key = Key::new(MEMBER, self.me().to_string());
        let value = serde_json::to_value(&member).unwrap_or_default();
        if let Err(e) = mesh.put(key, Some(value), "addresses").await {
            warn!("cannot publish this node's addresses: {e}");
        }
    }

    /// The addresses to advertise: the configured ones, or else those found on the host.
    fn addresses(&self, found: Vec<SocketAddr>) -> Vec<SocketAddr> {
        if !self.config.advertise.is_empty() {
            return self.config.advertise.clone();
        }
        self.reachable_addresses(found)
    }

    /// Selects the addresses that other nodes can reach.
    fn reachable_addresses(&self, found: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let hidden = self.hidden.lock().unwrap_or_else(PoisonError::into_inner);
        found
            .into_iter()
            .filter(|a| is_reachable(a.ip()))
            .filter(|a| !hidden.contains(&a.ip()))
            .take(8)
            .collect()
    }

    /// Sets addresses of this host that must not be advertised, because they come and go.
    pub fn hide(&self, addresses: BTreeSet<IpAddr>) {
        *self.hidden.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    /// The node's addresses and how other nodes use them. None while the node is in no cluster.
    /// This call may block in the kernel.
    #[must_use]
    pub fn place(&self) -> Option<Place> {
        let mesh = self.mesh()?;
        let here = own_addresses();
        let open = self.reachable_addresses(mesh.addresses());
        let open = open.iter().map(SocketAddr::ip);
        Some(Place {
            open: open.filter(|a| here.contains(a)).collect(),
            advertised: self.config.advertise.iter().map(SocketAddr::ip).collect(),
            reached: mesh.link_addresses(),
            here,
        })
    }

    async fn handle_expulsion(&self, mesh: &Mesh) {
        // Set before the mesh stops, so that the node never appears alone without this flag.
        self.expelled.store(true, Ordering::SeqCst);
        warn!("this node was removed from the cluster and runs on its own");
        let saved = SavedCluster {
            id: mesh.cluster(),
            expelled: true,
        };
        if let Err(e) = self.save_cluster(&saved) {
            warn!("{e}");
        }
        self.disconnect(mesh).await;
        let _ = self.events.send(Event::Expelled);
    }

    /// Makes a join token that admits one node within `ttl`. The first token creates the cluster.
    ///
    /// # Errors
    /// The address to listen on or the store cannot be used.
    pub async fn token(self: &Arc<Self>, ttl: Duration) -> Result<Token, ClusterError> {
        let _one = self.membership_change.lock().await;
        let mesh = match self.mesh() {
            Some(mesh) => mesh,
            None => self.create_cluster().await?,
        };
        let token = Token {
            issuer: self.me(),
            addresses: self.addresses(mesh.addresses()),
            secret: rand::rng().random(),
            expires: now_millis() / 1000 + ttl.as_secs(),
        };
        let remembered = token.clone();
        let done = mesh.with_replica(move |r| join::store_token(r, &remembered, now_millis()));
        done.await.unwrap_or(Ok(()))?;
        mesh.membership().set_joins_allowed(true);
        Ok(token)
    }

    /// Creates a cluster with this node as its only member.
    async fn create_cluster(self: &Arc<Self>) -> Result<Arc<Mesh>, ClusterError> {
        if self.saved_cluster()?.is_some_and(|b| b.expelled) {
            return Err(ClusterError::Refused(
                Reason::new("this node was removed from its cluster")
                    .help("run `wharfie join` with a token from another node to join again"),
            ));
        }
        let id = ClusterId(rand::rng().random());
        let membership = Arc::new(Membership::default());
        // Bind first: if the address cannot be used, no cluster is created.
        let transport = self.bind(&membership, &self.identity()).await?;
        let member = Member {
            name: self.config.name.clone(),
            addresses: self.addresses(transport.addresses()),
            labels: BTreeMap::new(),
            joined: now_millis(),
        };
        // Drop members that a failed join left behind. They belong to another cluster.
        self.replica.forget(&[MEMBER, REMOVED])?;
        self.write_member(&member)?;
        self.save_cluster(&SavedCluster {
            id,
            expelled: false,
        })?;
        self.start_mesh(id, transport, membership)
    }

    fn write_member(&self, member: &Member) -> Result<Record, store::Error> {
        self.replica.put(
            (MEMBER, &self.me().to_string()),
            serde_json::to_value(member).ok(),
            ("found", now_millis()),
            crate::Options::default(),
            None,
        )
    }

    /// Joins a cluster with a token. With `new_key` the node joins under a new identity. The join
    /// runs to its end even if the caller stops waiting.
    ///
    /// # Errors
    /// The cluster refuses the node. Nothing has changed then.
    pub async fn join(
        self: &Arc<Self>,
        token: &Token,
        name: Option<String>,
        new_key: bool,
    ) -> Result<(), ClusterError> {
        let (this, token) = (Arc::clone(self), token.clone());
        let work = tokio::spawn(async move {
            let _one = this.membership_change.lock().await;
            this.check_can_join(&token)?;
            // Leave the cluster that this node created itself. It has no other members.
            let own = this.mesh().map(|mesh| mesh.cluster());
            if let Some(mesh) = this.mesh() {
                this.disconnect(&mesh).await;
            }
            let joined = this.join_with(&token, name, new_key).await;
            if let (Err(_), Some(own)) = (&joined, own)
                && this.mesh().is_none()
                && this.saved_cluster()?.is_some_and(|b| b.id == own)
                && let Err(e) = this.bind_and_start(own).await
            {
                warn!("cannot return to this node's own cluster: {e}");
            }
            joined
        });
        work.await.unwrap_or_else(|e| {
            let reason = Reason::new(format!("the join was aborted: {e}"));
            Err(ClusterError::Refused(reason))
        })
    }

    /// Disconnects the node from its cluster.
    async fn disconnect(&self, mesh: &Mesh) {
        *self.running.write().unwrap_or_else(PoisonError::into_inner) = None;
        mesh.stop().await;
    }

    fn check_can_join(&self, token: &Token) -> Result<(), ClusterError> {
        let saved = self.saved_cluster()?;
        let alone = self
            .mesh()
            .is_none_or(|m| m.membership().roster().members.len() <= 1);
        if saved.as_ref().is_some_and(|b| !b.expelled) && !alone {
            let mesh = self.mesh();
            let own =
                mesh.is_some_and(|m| m.membership().roster().members.contains_key(&token.issuer));
            if own {
                return Err(ClusterError::Refused(
                    Reason::new("this node is already in the cluster of this token")
                        .help("use the token on the node that should join"),
                ));
            }
            return Err(ClusterError::Refused(
                Reason::new("this node is in a cluster already, and two clusters do not merge")
                    .help("remove this node from its cluster first (`wharfie node rm` on another node), or join the other cluster's nodes one by one"),
            ));
        }
        if token.issuer == self.me() {
            return Err(ClusterError::Refused(
                Reason::new("this token was created on this node")
                    .help("use it on the node that should join"),
            ));
        }
        let now = now_millis() / 1000;
        if token.expires <= now {
            let ago = now - token.expires;
            return Err(ClusterError::Refused(
                Reason::new(format!(
                    "the token expired {ago} s ago by this node's clock"
                ))
                .help("make a new one with `wharfie token`, and check the clock"),
            ));
        }
        Ok(())
    }

    async fn join_with(
        self: &Arc<Self>,
        token: &Token,
        name: Option<String>,
        new_key: bool,
    ) -> Result<(), ClusterError> {
        let dir = &self.config.dir;
        let expelled = self.saved_cluster()?.is_some_and(|b| b.expelled);
        let fresh = new_key || expelled || Identity::has_next(dir);
        let identity = if fresh {
            Identity::load_or_make_next(dir)?
        } else {
            self.identity()
        };
        let membership = Arc::new(Membership::default());
        let transport = self.bind(&membership, &identity).await?;
        let (brings, leaves) = self.split_objects(expelled)?;
        let request = JoinRequest {
            version: VERSION,
            software: self.config.software.clone(),
            secret: token.secret,
            name: name.unwrap_or_else(|| self.config.name.clone()),
            port: self.config.listen.port(),
            addresses: self.addresses(transport.addresses()),
            time: now_millis(),
            brings: brings.iter().map(|r| (r.key(), r.stamp)).collect(),
        };
        let mut asked = join::request_join(&*transport, token, &request).await;
        if matches!(asked, Err(JoinError::Broken(..))) {
            // A busy machine may have been silent for too long. The token still admits this node.
            asked = join::request_join(&*transport, token, &request).await;
        }
        let (id, records) = match asked {
            Ok(welcome) => welcome,
            Err(e) => {
                transport.close().await;
                // Only if the answer got lost may the cluster have accepted this key. The next
                // attempt must then use the same one.
                if fresh && !matches!(e, JoinError::Broken(..)) {
                    Identity::delete_next(dir);
                }
                return Err(e.into());
            }
        };
        // If the process ends from here on, the node is in no cluster, and the same token admits it
        // again.
        self.replica.store().set_local(CLUSTER_KEY, None)?;
        if fresh {
            Identity::activate_next(dir)?;
            self.replica.set_node_id(identity.id())?;
            let mut own = self.identity.write();
            *own.as_deref_mut()
                .unwrap_or_else(|poisoned| poisoned.get_mut()) = identity;
        }
        // Deletes objects that belong to the former cluster. `forget` then drops the deletions too,
        // because they do not concern the new cluster.
        for key in leaves {
            let note = ("left behind", now_millis());
            let options = crate::Options::default();
            let id = (key.kind.as_str(), key.name.as_str());
            self.replica.put(id, None, note, options, None)?;
        }
        self.replica.forget(&[MEMBER, REMOVED])?;
        join::delete_tokens(&self.replica)?;
        let merged = self.replica.merge(records, now_millis())?;
        for (key, refusal) in merged.refused {
            warn!("{} {} is refused: {refusal}", key.kind, key.name);
        }
        self.save_cluster(&SavedCluster {
            id,
            expelled: false,
        })?;
        self.expelled.store(false, Ordering::SeqCst);
        let mesh = self.start_mesh(id, transport, membership)?;
        // Write the node's own objects again, so that they win over old deletions of the same
        // names.
        for record in brings {
            mesh.put(record.key(), record.value, "join").await?;
        }
        let _ = self.events.send(Event::Roster);
        mesh.wait_until_up(token.issuer, FIRST_LINK_TIMEOUT).await;
        mesh.compare_with(token.issuer, FIRST_LINK_TIMEOUT).await;
        Ok(())
    }

    /// Splits the objects into those of this node, and those of the cluster that removed it.
    fn split_objects(&self, expelled: bool) -> Result<(Vec<Record>, Vec<Key>), store::Error> {
        let (mut own, mut others) = (Vec::new(), Vec::new());
        let all = self.replica.keys().into_iter();
        for key in all.filter(|k| k.kind != MEMBER && k.kind != REMOVED) {
            let Some(record) = self.replica.get(&key.kind, &key.name)? else {
                continue;
            };
            if expelled && !self.services.is_own(self.me(), &record) {
                others.push(key);
            } else {
                own.push(record);
            }
        }
        Ok((own, others))
    }

    /// The latest report of a node.
    #[must_use]
    pub fn report(&self, node: NodeId) -> Option<Vec<u8>> {
        self.mesh()?.report(node)
    }

    /// The version of a node's latest report. A newer report has another one.
    #[must_use]
    pub fn report_version(&self, node: NodeId) -> Option<(u64, u64)> {
        self.mesh()?.report_version(node)
    }

    /// All members, this node first.
    #[must_use]
    pub fn nodes(&self) -> Vec<Node> {
        let Some(mesh) = self.mesh() else {
            return vec![Node {
                id: self.me(),
                member: Member {
                    name: self.config.name.clone(),
                    ..Member::default()
                },
                me: true,
                state: State::Up,
                since: self.started_at,
                skew: None,
            }];
        };
        let roster = mesh.membership().roster();
        let presence = mesh.presence();
        let mut nodes: Vec<Node> = roster
            .members
            .iter()
            .map(|(id, member)| {
                let me = *id == self.me();
                let known = presence.get(id);
                let state = match known.map(|p| p.liveness) {
                    _ if me => State::Up,
                    Some(Liveness::Up) => State::Up,
                    Some(Liveness::Suspect) => State::Suspect,
                    // Other nodes report it down because they do not reach it, or did not a moment
                    // ago. This node does.
                    Some(Liveness::Down) if mesh.is_linked(*id) => State::Suspect,
                    // There was no time yet to hear from it.
                    None if mesh.is_new(*id) => State::Suspect,
                    Some(Liveness::Down) | None => State::Down,
                };
                Node {
                    id: *id,
                    member: member.clone(),
                    me,
                    state,
                    since: known.map_or(self.started_at, |p| p.since),
                    skew: mesh.skew(*id),
                }
            })
            .collect();
        nodes.sort_by(|a, b| (!a.me, &a.member.name).cmp(&(!b.me, &b.member.name)));
        nodes
    }

    /// Opens a stream to a service of another node.
    ///
    /// # Errors
    /// The node cannot be reached within three seconds, or refuses.
    #[compiled_here]
    pub async fn stream(&self, node: NodeId, service: &str) -> Result<Stream, OpenError> {
        match self.mesh() {
            Some(mesh) => mesh.open(node, service).await,
            None => Err(OpenError::Refused(
                "this node is not in a cluster".to_owned(),
            )),
        }
    }

    /// Sets this node's report and sends it to all other nodes.
    pub fn publish(&self, body: Vec<u8>) {
        *self
            .own_report
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Some(body.clone());
        match self.mesh() {
            Some(mesh) => mesh.publish(body),
            None => drop(self.events.send(Event::Report(self.me()))),
        }
    }

    /// Sends records that were written here to the other nodes. Waits until `copies` nodes have
    /// them on disk, or `timeout` is over. Returns how many nodes have them, this one included.
    #[compiled_here]
    pub async fn replicate(&self, records: &[Record], copies: usize, timeout: Duration) -> usize {
        match self.mesh() {
            Some(mesh) => mesh.replicate(records, copies, timeout).await,
            None => 1,
        }
    }

    /// Writes an object and sends it to all other nodes.
    ///
    /// # Errors
    /// The object is invalid, or the store cannot be written.
    #[compiled_here]
    pub async fn put(
        &self,
        key: Key,
        value: Option<serde_json::Value>,
        note: &str,
    ) -> Result<Record, store::Error> {
        if let Some(mesh) = self.mesh() {
            return mesh.put(key, value, note).await;
        }
        mesh::write(Arc::clone(&self.replica), key, value, note.to_owned()).await
    }

    /// Sets and removes labels of a member. A label without a value is removed.
    ///
    /// # Errors
    /// There is no such member, or the store cannot be written.
    #[compiled_here]
    pub async fn label(
        &self,
        node: NodeId,
        labels: BTreeMap<String, Option<String>>,
    ) -> Result<(), ClusterError> {
        let Some(mesh) = self.mesh() else {
            return Err(ClusterError::Refused(
                Reason::new("this node is not in a cluster")
                    .help("run `wharfie token` to create one"),
            ));
        };
        let roster = mesh.membership().roster();
        let Some(member) = roster.members.get(&node) else {
            return Err(unknown_node());
        };
        let mut member = member.clone();
        for (key, value) in labels {
            match value {
                Some(value) => drop(member.labels.insert(key, value)),
                None => drop(member.labels.remove(&key)),
            }
        }
        let key = Key::new(MEMBER, node.to_string());
        mesh.put(key, serde_json::to_value(&member).ok(), "node label")
            .await?;
        Ok(())
    }

    /// Removes a member. All nodes disconnect it at once and refuse its key from then on.
    ///
    /// # Errors
    /// There is no such member, it is this node, or the store cannot be written.
    #[compiled_here]
    pub async fn remove(&self, node: NodeId) -> Result<(), ClusterError> {
        let mesh = self.mesh().ok_or_else(unknown_node)?;
        let roster = mesh.membership().roster();
        let member = roster.members.get(&node).ok_or_else(unknown_node)?;
        if node == self.me() {
            return Err(ClusterError::Refused(
                Reason::new("a node cannot remove itself")
                    .help("run `wharfie node rm` on another node"),
            ));
        }
        let value = serde_json::json!({ "name": member.name, "time": now_millis() });
        mesh.put(Key::new(REMOVED, node.to_string()), Some(value), "node rm")
            .await?;
        mesh.put(Key::new(MEMBER, node.to_string()), None, "node rm")
            .await?;
        Ok(())
    }

    /// Tells the other nodes that this one leaves, and disconnects. Called when the agent ends.
    #[compiled_here]
    pub async fn stop(&self) {
        if let Some(mesh) = self.mesh() {
            self.disconnect(&mesh).await;
        }
    }
}

/// Whether other nodes may be able to reach an address of this machine.
fn is_reachable(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_unspecified() && !ip.is_link_local(),
        // fe80::/10 addresses need an interface name, which is only valid on this machine.
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unspecified() && !ip.is_unicast_link_local(),
    }
}
