//! Chooses the agent and the Engine that a command uses, and connects to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use wharfie_api::DataOf;
use wharfie_api::nodes;
use wharfie_api::routes;
use wharfie_api::{Fault, Info, Node, NodeState, StackInfo};
use wharfie_client::failure::Failure;
use wharfie_core::NodeId;
use wharfie_core::model::adoption::Adopted;
use wharfie_core::model::small_networks::is_small;
use wharfie_host::{Address, DEFAULT_HOST, Engine, client_config};

use super::places::{self, Places};
use super::{Client, Control, background};
use crate::context::Context;
use crate::laptop::{IS_CLIENT, SELECT_CLUSTER};
use crate::output::{self, warn};

impl Control {
    /// Connects for a command that only reads. No agent is needed.
    pub(crate) async fn connect(context: &Context) -> Result<Self, Failure> {
        let agent = context.agent();
        if agent.is_remote() {
            return Self::connect_remote(context, agent).await;
        }
        if let Some(address) = named(context)? {
            return Self::at_address(context, agent, &address).await;
        }
        match (agent.info().await?, current_context()?) {
            (Some(info), _) => Self::connect_cluster(context, agent, &info).await,
            (None, Some(address)) => Self::at_address(context, agent, &address).await,
            (None, None) => Self::connect_engine(context, agent, None).await,
        }
    }

    /// Connects for a command that changes something. Starts an agent if none is running.
    pub(crate) async fn acting(context: &Context) -> Result<Self, Failure> {
        let agent = context.agent();
        if agent.is_remote() {
            return Self::connect_remote(context, agent).await;
        }
        let named = named(context)?;
        if let Some(address) = named.as_ref().filter(|a| is_direct(a)) {
            return Self::at_address(context, agent, address).await;
        }
        let info = agent.info().await?;
        let address = match (&info, named) {
            (None, None) => current_context()?,
            (_, named) => named,
        };
        if let Some(address) = address.as_ref().filter(|a| is_direct(a)) {
            return Self::at_address(context, agent, address).await;
        }
        let host = address.as_ref().map(|a| a.host.as_str());
        match info {
            Some(info) => {
                check_engine(&info, host, &agent)?;
                match host {
                    Some(_) => Self::connect_engine(context, agent, Some(&info.engine)).await,
                    None => Self::connect_cluster(context, agent, &info).await,
                }
            }
            None => {
                // Connect to the Engine first: without one there is no point in starting an agent.
                let control = Self::connect_engine(context, agent, host).await?;
                if !control.dry_run {
                    let agent = &control.agent;
                    let info = background::start(agent, host).await?;
                    output::say(&format!(
                        "Started an agent in the background (process {}); it keeps your containers in their desired state",
                        info.pid
                    ));
                    check_engine(&info, host, agent)?;
                }
                Ok(control)
            }
        }
    }

    /// Connects to the Engine at a given address. If that is on another host, no agent here manages
    /// it.
    async fn at_address(
        context: &Context,
        agent: Client,
        address: &Address,
    ) -> Result<Self, Failure> {
        let engine = match Engine::connect_at(address).await {
            Err(e @ wharfie_host::Error::NotRunning { .. }) if IS_CLIENT => {
                return Err(Failure::from(e).help(format!("start Docker, {SELECT_CLUSTER}")));
            }
            engine => engine?,
        };
        let direct = is_direct(address);
        if direct {
            // A command may connect several times.
            static ANNOUNCED: std::sync::Once = std::sync::Once::new();
            ANNOUNCED
                .call_once(|| output::say(&format!("Working with the Engine at {}", address.host)));
        }
        Ok(Self {
            direct,
            ..Self::with_engine(context, agent, engine)
        })
    }

    /// Connects through an agent, which leads to the Engines of all nodes of its cluster.
    async fn connect_cluster(
        context: &Context,
        agent: Client,
        info: &Info,
    ) -> Result<Self, Failure> {
        if info.nodes < 2 {
            return Self::connect_engine(context, agent, Some(&info.engine)).await;
        }
        let nodes = remaining_nodes(&agent).await?;
        let own = Self::connect_engine(context, agent.clone(), Some(&info.engine)).await;
        Self::with_nodes(context, agent, nodes, own).await
    }

    /// Connects through the agent of a context. Its node takes the place of this machine.
    async fn connect_remote(context: &Context, agent: Client) -> Result<Self, Failure> {
        let nodes = remaining_nodes(&agent).await?;
        let me = nodes.iter().find(|n| n.me).ok_or_else(places::nobody)?;
        let engine = places::engine_through(&agent, me).await;
        let own = engine.map(|engine| Self::with_engine(context, agent.clone(), engine));
        match nodes.len() {
            1 => own,
            _ => Self::with_nodes(context, agent, nodes, own).await,
        }
    }

    /// Adds the other nodes to the connection with the Engine of the agent's node.
    async fn with_nodes(
        context: &Context,
        agent: Client,
        nodes: Vec<Node>,
        own: Result<Self, Failure>,
    ) -> Result<Self, Failure> {
        let engine = own.as_ref().map(|control| control.engine.clone());
        let engine = engine.map_err(|failure| Fault::from(failure.copy_for_report()));
        let places = Arc::new(Places::new(nodes, agent, engine, context.omissions.clone()));
        let control = match own {
            Ok(control) => control,
            // Use another node's Engine. What needs this node's Engine fails later.
            Err(failure) => {
                let Some((_, engine)) = places.engines().await.first() else {
                    return Err(failure);
                };
                Self::with_engine(context, places.agent().clone(), engine.clone())
            }
        };
        Ok(Self {
            places: Some(places),
            ..control
        })
    }

    async fn connect_engine(
        context: &Context,
        agent: Client,
        host: Option<&str>,
    ) -> Result<Self, Failure> {
        let engine = Engine::connect(host).await?;
        Ok(Self::with_engine(context, agent, engine))
    }

    fn with_engine(context: &Context, agent: Client, engine: Engine) -> Self {
        Self {
            engine: match agent.socket().parent() {
                Some(dir) => engine.with_runtime_dir(dir),
                None => engine,
            },
            places: None,
            on: None,
            grows: false,
            renewed: Vec::new(),
            adopted: Adopted::default(),
            replicas: BTreeMap::new(),
            builds: BTreeMap::new(),
            replicated: None,
            is_confirmed: false,
            if_revision: None,
            prepared: BTreeMap::new(),
            agent,
            direct: false,
            parallel: usize::try_from(context.global.parallel).unwrap_or(0),
            dry_run: context.dry_run(),
            is_accepted: Arc::default(),
            omissions: context.omissions.clone(),
        }
    }

    /// [`Control::connect`] for work on one stack, through the Engine of the stack's main node: the
    /// one that runs most of its tasks.
    pub(crate) async fn connect_for(
        context: &Context,
        stack: &str,
        on: Option<&str>,
    ) -> Result<Self, Failure> {
        Self::connect(context).await?.use_main_node(stack, on).await
    }

    /// [`Control::acting`] for work on one stack, through the Engine of the stack's main node. `on`
    /// names the node to start the stack on, if it does not run yet.
    pub(crate) async fn acting_for(
        context: &Context,
        stack: &str,
        on: Option<&str>,
    ) -> Result<Self, Failure> {
        if on.is_some() && context.global.host.is_some() {
            return Err(Failure::usage(
                "--on names a node of the cluster and cannot be combined with -H or DOCKER_HOST",
            ));
        }
        Self::acting(context).await?.use_main_node(stack, on).await
    }

    /// Selects this host's Engine, and makes this node the main node of a new stack. Also returns the nodes, of which
    /// there are none if no agent runs.
    pub(crate) async fn use_this_host(mut self) -> Result<(Self, Vec<Node>), Failure> {
        if self.direct || self.agent.is_remote() {
            return Err(Failure::usage(
                "this command needs the files of the host on which the containers run",
            )
            .help("run it on that host, without -H, DOCKER_HOST or a context"));
        }
        let nodes = match remaining_nodes(&self.agent).await {
            Err(Failure::NoAgent) => Vec::new(),
            nodes => nodes?,
        };
        if let Some(me) = nodes.iter().find(|n| n.me)
            && nodes.len() > 1
        {
            self.on = Some(me.id.clone());
            if let Some(places) = &self.places {
                self.engine = places.engine(me).await?;
            }
        }
        Ok((self, nodes))
    }

    /// Selects the Engine of the node that has the local data or the small networks of a service, if one has.
    pub(crate) async fn use_node_with_data(
        mut self,
        project: &wharfie_compose::model::Project,
        service: &wharfie_compose::model::Service,
    ) -> Result<Self, Failure> {
        let has_small_network = project.networks.values().any(is_small);
        if self.direct || service.volumes.is_empty() && !has_small_network {
            return Ok(self);
        }
        // The options of `run` may add volumes. The agent needs no secrets for this.
        let mut project = project.clone();
        project.disabled_services.remove(&service.name);
        project
            .services
            .insert(service.name.clone(), service.clone());
        project.secrets.clear();
        project.configs.clear();
        let query = DataOf {
            service: service.name.clone(),
        };
        let route = routes::STACK_DATA.at([&project.name]).query(&query);
        let definition = wharfie_core::model::desired::Definition::from(&project);
        let node: Option<NodeId> = match self.agent.send_if_found(route, &definition).await {
            Err(Failure::NoAgent) => None,
            node => node?.flatten(),
        };
        if let Some(places) = self.places.clone()
            && let Some(node) = places.nodes().iter().find(|n| Some(&n.id) == node.as_ref())
        {
            self.engine = places.engine(node).await?;
            self.on = Some(node.id.clone());
        }
        Ok(self)
    }

    /// Selects the Engine of a stack's main node.
    async fn use_main_node(mut self, stack: &str, on: Option<&str>) -> Result<Self, Failure> {
        let managed: Option<StackInfo> = if self.direct {
            None
        } else {
            match self.agent.call(routes::STACK_INSPECT.at([stack])).await {
                Ok(info) => Some(info),
                // No agent manages the stack yet.
                Err(Failure::Failed(_)) => None,
                // The Engine alone is enough for commands that only read.
                Err(_) if !self.several() => None,
                Err(failure) => return Err(failure),
            }
        };
        self.replicas = managed
            .iter()
            .flat_map(|info| info.replicas.clone())
            .collect();
        self.adopted = Adopted(
            managed
                .iter()
                .flat_map(|info| info.adopted.clone())
                .collect(),
        );
        let Some(places) = self.places.clone() else {
            if let Some(on) = on {
                let nodes: Vec<Node> = self.agent.call(routes::NODE_LS).await?;
                nodes::find(&nodes, on)?;
            }
            return Ok(self);
        };
        let nodes = places.nodes();
        let named = on.map(|on| nodes::find(nodes, on)).transpose()?;
        if let (Some(info), Some(named)) = (&managed, named)
            && !info.node.is_empty()
            && !info.node.split(',').any(|n| n == named.name.as_str())
        {
            return Err(Failure::usage(format!(
                "stack {stack} is on node {}, not on {}",
                info.node, named.name
            ))
            .help("take it down first with `wharfie down`; its volumes stay on the node that they are on"));
        }
        self.builds = managed
            .as_ref()
            .map(|info| info.builds.clone())
            .unwrap_or_default();
        self.renewed = managed
            .iter()
            .flat_map(|info| info.renewed.clone())
            .collect();
        self.grows = managed.as_ref().is_some_and(|info| info.stays.is_some());
        let main_node = managed.as_ref().map(|info| &info.home);
        let main_node = main_node.and_then(|id| nodes.iter().find(|n| n.id == id));
        let home = main_node
            .or(named)
            .or_else(|| only_node_running(nodes, stack));
        if let Some(named) = named.filter(|n| managed.is_none() && !n.may_answer()) {
            return Err(Failure::unreachable(named.unreachable_reason()));
        }
        let home = home.filter(|n| !n.me && n.may_answer());
        for node in home.into_iter().chain(nodes.iter().find(|n| n.me)) {
            self.on = Some(node.id.clone());
            match places.engine(node).await {
                Ok(engine) => {
                    self.engine = engine;
                    break;
                }
                // Any other Engine works too: the agents manage the stack on all nodes.
                Err(failure) if node.me => warn(&failure.text()),
                Err(failure) if managed.is_some() => places.complain(&node.name, &failure.text()),
                Err(failure) => return Err(failure),
            }
        }
        Ok(self)
    }
}

/// Whether commands change an Engine themselves, because this program cannot start an agent for it.
fn is_direct(address: &Address) -> bool {
    IS_CLIENT || !address.is_here()
}

async fn remaining_nodes(agent: &Client) -> Result<Vec<Node>, Failure> {
    let mut nodes: Vec<Node> = agent.call(routes::NODE_LS).await?;
    nodes.retain(|n| n.me || n.state != NodeState::Removed);
    Ok(nodes)
}

/// The Engine that the command line or the environment names. `-H` and `DOCKER_HOST` override
/// `DOCKER_CONTEXT`.
fn named(context: &Context) -> Result<Option<Address>, Failure> {
    if let Some(host) = context.global.host.as_ref().filter(|h| !h.is_empty()) {
        return Ok(Some(Address::given(host)));
    }
    match std::env::var("DOCKER_CONTEXT") {
        Ok(name) if !name.is_empty() => Ok(client_config::context(&name)?),
        _ => Ok(None),
    }
}

/// The Engine of Docker's current context (`docker context use`). It is used if no agent runs.
fn current_context() -> Result<Option<Address>, Failure> {
    let Some(name) = client_config::current_context() else {
        return Ok(IS_CLIENT.then(|| Address::given(DEFAULT_HOST)));
    };
    let address = client_config::context(&name)?;
    if let Some(address) = address.as_ref().filter(|a| !is_direct(a)) {
        output::say(&format!(
            "Working with the Engine at {} from Docker context {name}",
            address.host
        ));
    }
    Ok(address)
}

/// The node that runs containers of a project, if it is the only one. This finds projects that no
/// agent manages, because other programs created them.
fn only_node_running<'n>(nodes: &'n [Node], project: &str) -> Option<&'n Node> {
    let runs = |node: &&Node| {
        let report = node.report.as_ref();
        report.is_some_and(|r| {
            r.containers
                .iter()
                .any(|c| c.project == project && !c.oneoff)
        })
    };
    let mut found = nodes.iter().filter(runs);
    match (found.next(), found.next()) {
        (Some(node), None) => Some(node),
        _ => None,
    }
}

/// Fails if a command names another Engine than the one that the agent manages.
fn check_engine(info: &Info, host: Option<&str>, agent: &Client) -> Result<(), Failure> {
    let path = |address: &str| {
        let path = address.strip_prefix("unix://").unwrap_or(address);
        std::fs::canonicalize(path).unwrap_or_else(|_| path.into())
    };
    match host {
        Some(host) if path(host) != path(&info.engine) => Err(Failure::usage(format!(
            "the agent at {} manages the Engine at {}, not {host}",
            agent.socket().display(),
            info.engine
        ))
        .help("leave out -H and DOCKER_HOST, or start a separate agent for that Engine with --socket and WHARFIE_STATE_DIR")),
        _ => Ok(()),
    }
}
