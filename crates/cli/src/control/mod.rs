//! Access to containers, for all commands. Changes of a stack are requests to the agent. Commands that read, or that work
//! on one container, use the Engines of the nodes.

mod background;
mod bundles;
mod connect;
mod container;
mod direct;
mod dry_run;
mod explain;
mod images;
mod labels;
mod logins;
mod missed;
mod owner;
mod places;
mod protect;
mod report;
mod requirements;
mod scale;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use wharfie_compose::model::{ImageBuild, Project};
use wharfie_compose::{Faults, Loaded};
use wharfie_core::model::adoption::Adopted;
use wharfie_core::model::small_networks;
use wharfie_core::network::spans_nodes;
use wharfie_core::stack::reconcile::{self, UpOptions};
use wharfie_core::{Intent, NodeId, NodeName, Plan};
use wharfie_host::{Engine, ExecuteContext, Scope, support};
use wharfie_spawn::join_all;

pub(crate) use wharfie_client::Client;

pub(crate) use wharfie_core::{Container, Observed, State};
pub(crate) use wharfie_host::{
    BuildFlags, ContainerEvent, ExecOptions, LogOptions, OneOff, Output, ProjectSummary, Session,
};

use wharfie_api::network::NetworkInfo;
use wharfie_api::{Durable, Explained, Fault, Message as Told, Node, Request, StackInfo, What};
use wharfie_client::failure::{Failure, Message};

use places::Places;
use report::Reporter;
use wharfie_api::routes::{self, Route};

pub(crate) use self::protect::near_miss;
use crate::omissions::Omissions;
use crate::output::progress::{self, Progress};
use crate::output::{self, warn};

/// The status of a project whose nodes do not all answer, and of which the others have no container.
pub(crate) const OUT_OF_REACH: &str = "out of reach";

/// Time in which this node's Engine must answer. Any Engine may take as long to measure the sizes of containers.
const OWN_PATIENCE: Duration = Duration::from_secs(60);

/// A connection to the agent and the Engines.
#[derive(Debug, Clone)]
pub(crate) struct Control {
    /// The Engine of one node: this one, a stack's main node, or a container's node.
    engine: Engine,
    /// The nodes, if there are several and no Engine was named.
    places: Option<Arc<Places>>,
    /// Id of the stack's main node.
    on: Option<NodeId>,
    /// The networks of the stack are limited to one host, although the cluster has several by now. The next `up` replaces
    /// them with overlay networks.
    grows: bool,
    /// Containers and networks that the stack has taken over from docker compose.
    adopted: Adopted,
    /// The desired number of tasks of each of the stack's services.
    replicas: BTreeMap<String, u32>,
    /// The services that got a new revision when they moved to the networks of the cluster.
    renewed: Vec<String>,
    /// The builds that the stack runs, by image name.
    builds: BTreeMap<String, ImageBuild>,
    /// Number of nodes on which a change must be durable.
    replicated: Option<usize>,
    /// Whether a change may remove protection.
    is_confirmed: bool,
    /// The revision that a change was made from.
    if_revision: Option<u64>,
    /// Ids of the images that a change uses, by name.
    prepared: BTreeMap<String, String>,
    agent: Client,
    /// The Engine is on a host without an agent, so the command changes it directly.
    direct: bool,
    parallel: usize,
    dry_run: bool,
    /// Whether the agent has shown that it stored the command's request. Clones share it.
    is_accepted: Arc<AtomicBool>,
    omissions: Omissions,
}

/// How a plan is executed.
#[derive(Debug, Clone, Default)]
pub(crate) struct Execution {
    /// How images are built.
    pub(crate) build: BuildFlags,
    /// Hide the progress of pulls.
    pub(crate) quiet_pull: bool,
    /// Hide the output of builds.
    pub(crate) quiet_build: bool,
}

/// The result of a request.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    /// Revision of the new desired state, if an agent has stored one.
    pub(crate) revision: Option<u64>,
    /// Whether something has changed that needs no step of a plan, such as a route.
    pub(crate) has_changed_settings: bool,
}

impl Control {
    /// Makes changes wait until they are durable on this many nodes.
    pub(crate) fn replicated(mut self, nodes: Option<usize>) -> Self {
        self.replicated = nodes;
        self
    }

    /// Lets changes remove protection.
    pub(crate) fn confirmed(self, is_confirmed: bool) -> Self {
        Self {
            is_confirmed,
            ..self
        }
    }

    /// Makes a change fail unless the stack has this revision.
    pub(crate) fn at_revision(self, revision: u64) -> Self {
        Self {
            if_revision: Some(revision),
            ..self
        }
    }

    /// Makes a change use these ids of images, by name.
    pub(crate) fn with_images(&self, prepared: BTreeMap<String, String>) -> Self {
        Self {
            prepared,
            ..self.clone()
        }
    }

    /// Whether the agent has stored a request of this command.
    pub(crate) fn is_accepted(&self) -> bool {
        self.is_accepted.load(Ordering::Relaxed)
    }

    /// Makes the node of a container the main node.
    pub(crate) fn beside(&self, container: &Container) -> Self {
        let node = self.nodes().iter().find(|node| node.name == container.node);
        Self {
            on: node.map(|node| node.id.clone()),
            ..self.at(container)
        }
    }

    /// The nodes, if there are several.
    pub(crate) fn nodes(&self) -> &[Node] {
        self.places.as_deref().map_or(&[], Places::nodes)
    }

    /// Whether a node is the stack's main node.
    pub(crate) fn is_home(&self, node: &Node) -> bool {
        self.on.as_ref() == Some(&node.id)
    }

    /// Selects the Engine that runs a container.
    pub(crate) fn at(&self, container: &Container) -> Self {
        self.at_node(&container.node)
    }

    /// Selects the Engine of a node, by the node's name.
    pub(crate) fn at_node(&self, node: &str) -> Self {
        let engine = self.places.as_ref().and_then(|places| places.known(node));
        Self {
            engine: engine.unwrap_or(&self.engine).clone(),
            ..self.clone()
        }
    }

    /// Whether the cluster has several nodes.
    pub(crate) fn several(&self) -> bool {
        self.places.is_some()
    }

    /// Warns once that a node is left out. Returns whether the command can continue with other nodes.
    pub(crate) fn leave_out(&self, node: &str, why: &str) -> bool {
        let places = if node.is_empty() {
            None
        } else {
            self.places.as_ref()
        };
        places.inspect(|p| p.complain(node, why)).is_some()
    }

    /// Queries the Engines of all nodes in parallel. Returns the results by node name, which is empty on a single node.
    /// Prints a warning for each node that does not answer.
    pub(crate) async fn everywhere<T, F>(
        &self,
        look: impl Fn(Engine) -> F,
    ) -> Result<Vec<(NodeName, T)>, Failure>
    where
        F: Future<Output = Result<T, wharfie_host::Error>> + Send,
        T: Send,
    {
        self.within(places::PATIENCE, look).await
    }

    /// The same, with a timeout.
    async fn within<T, F>(
        &self,
        patience: Duration,
        look: impl Fn(Engine) -> F,
    ) -> Result<Vec<(NodeName, T)>, Failure>
    where
        F: Future<Output = Result<T, wharfie_host::Error>> + Send,
        T: Send,
    {
        let Some(places) = &self.places else {
            let seen = look(self.engine.clone()).await?;
            return Ok(vec![(NodeName::default(), seen)]);
        };
        let engines = places.engines().await;
        let asked = engines.iter().map(|(node, engine)| {
            let look = look(engine.clone());
            async move {
                // Only this node's Engine may be slow: without it most commands are useless.
                let patience = if places.is_me(node) {
                    patience.max(OWN_PATIENCE)
                } else {
                    patience
                };
                let why = match tokio::time::timeout(patience, look).await {
                    Ok(Ok(seen)) => return Ok(Some((node.clone(), seen))),
                    Ok(Err(e)) if e.is_engine_lost() || !places.is_me(node) => {
                        Failure::from(e).text()
                    }
                    Ok(Err(e)) => return Err(Failure::from(e)),
                    Err(_) => places::late(patience),
                };
                places.complain(node, &why);
                Ok(None)
            }
        });
        let seen = join_all(asked).await.into_iter();
        let seen = seen.filter_map(Result::transpose);
        let seen = seen.collect::<Result<Vec<_>, Failure>>()?;
        if seen.is_empty() {
            return Err(places::nobody());
        }
        Ok(seen)
    }

    /// A client of the agent. The agent may not be running.
    pub(crate) fn agent(&self) -> &Client {
        &self.agent
    }

    /// An answer of the agent, if one manages the Engine and knows the path.
    pub(crate) async fn read<T: serde::de::DeserializeOwned>(&self, route: Route<T>) -> Option<T> {
        if self.direct {
            None
        } else {
            self.agent.call(route).await.ok()
        }
    }

    /// Sends a request to the agent and shows its progress. With `--dry-run` it shows the plan of every node instead.
    pub(crate) async fn act(
        &self,
        stack: &str,
        intent: Intent,
        loaded: Option<&Loaded>,
        plan: &Plan,
        progress: &Progress,
    ) -> Result<(), Failure> {
        if self.dry_run {
            let plan = self.plan_request(stack, &intent, loaded, plan).await?;
            return Ok(output::lines(plan.lines())?);
        }
        self.ask(stack, What::Intent(Box::new(intent)), loaded, progress)
            .await
            .map(drop)
    }

    /// The same for any kind of request. Returns the new revision of the desired state.
    pub(crate) async fn ask(
        &self,
        stack: &str,
        what: What,
        loaded: Option<&Loaded>,
        progress: &Progress,
    ) -> Result<Applied, Failure> {
        if self.direct {
            let What::Intent(intent) = &what else {
                return Err(Failure::usage(format!(
                    "the Engine at {} has no agent, and only agents keep the history of a stack",
                    self.engine.address()
                ))
                .help("run wharfie on that host"));
            };
            let done = self.act_directly(stack, intent, loaded, progress);
            return done.await.map(|()| Applied::default());
        }
        if let What::Intent(intent) = &what {
            self.check_intent(intent).await?;
        }
        let request = Request {
            parallel: self.parallel,
            replicated: self.replicated,
            ..self.request(what)
        };
        let execution = Execution::default();
        let mut reporters: BTreeMap<NodeName, Reporter> = BTreeMap::new();
        let mut durable = None;
        let mut has_changed_settings = false;
        let warn = |text: &str| progress.above(|| warn(text));
        let mut show = |told| match told {
            Told::Waiting => warn(&format!(
                "another command is changing project {stack}: waiting until it ends"
            )),
            Told::Plan { plan, node } => {
                // The command has shown the notices with its own plan.
                for wait in &plan.waits {
                    warn(&format!("{wait}: the agent starts it then"));
                }
                reporters.insert(node, Reporter::new(plan, &execution, progress));
            }
            Told::Step { node, step, event } => {
                if let Some(reporter) = reporters.get(&node) {
                    wharfie_host::Progress::event(reporter, step, event);
                }
            }
            Told::Noted { why } => warn(&format!(
                "{why}: it does its part of {stack} when it is back"
            )),
            Told::Rollout {
                service,
                status,
                over,
                failed,
            } => {
                let state = if failed {
                    progress::State::Failed
                } else if over {
                    progress::State::Done
                } else {
                    progress::State::Working
                };
                progress.update(&format!("Rollout {service}"), &status, state);
            }
            Told::Done {
                durable: on,
                warnings,
                changes,
                ..
            } => {
                (durable, has_changed_settings) = (on, !changes.is_empty());
                changes.iter().for_each(|text| progress.line(text));
                for undone in warnings {
                    self.omissions.add(Failure::failed(undone));
                }
            }
            Told::Failed { .. } => {}
        };
        let work = self.agent.change_stack(stack, &request, |told| {
            if !matches!(told, Told::Waiting | Told::Failed { .. }) {
                self.is_accepted.store(true, Ordering::Relaxed);
            }
            show(told);
        });
        let outcome = progress.during(work).await;
        let revision = outcome
            .map_err(|faults| Failure::all(faults.into_iter().map(|fault| place(fault, loaded))))?;
        self.tell_durable(durable)?;
        Ok(Applied {
            revision,
            has_changed_settings,
        })
    }

    /// The failure of a command that the user has interrupted. `continued` applies if the agent is known to have stored the
    /// request.
    pub(crate) fn interrupted(&self, continued: Failure) -> Failure {
        if self.is_accepted() {
            return continued;
        }
        Failure::Interrupted(Message::new(
            "interrupted before an agent had confirmed the request, so it may stay undone",
        ))
        .help("`wharfie ps -a` shows the containers. Run the command again to finish it")
    }

    /// A request with the stack's main node and the prepared images.
    fn request(&self, what: What) -> Request {
        Request {
            on: self.on.clone().map(String::from),
            images: self.prepared.clone(),
            is_confirmed: self.is_confirmed,
            if_revision: self.if_revision,
            ..Request::new(what)
        }
    }

    /// Prints on how many nodes a change is durable. Fails if `--replicated` asks for more.
    fn tell_durable(&self, durable: Option<Durable>) -> Result<(), Failure> {
        let Durable { on, nodes } = match (durable, self.replicated) {
            (Some(durable), _) => durable,
            (None, Some(_)) => Durable { on: 1, nodes: 1 },
            (None, None) => return Ok(()),
        };
        match self.replicated {
            Some(wanted) if on < wanted => Err(Failure::TimedOut(Message::new(format!(
                "the change is complete, but durable on {on} of {nodes} nodes only, not on {wanted}"
            )))
            .help("`wharfie status` shows which nodes are down; they get the change when they are back")),
            None if on == nodes => Ok(()),
            _ => {
                output::say(&format!("Desired state is durable on {on} of {nodes} nodes"));
                Ok(())
            }
        }
    }

    /// The selected Engine.
    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Whether the command must change nothing.
    pub(crate) fn dry_run(&self) -> bool {
        self.dry_run
    }

    /// Fails if the Engine does not support what a plan creates. Warns about attributes that it treats differently.
    pub(crate) fn check(&self, loaded: &Loaded, plan: &Plan) -> Result<(), Failure> {
        let api = self.engine().api();
        let builder = self.engine().builder();
        let findings = support::check(&loaded.project, plan, api, builder);
        report_findings(loaded, &findings)
    }

    /// The same for a plan that only builds images.
    pub(crate) fn check_builds(&self, loaded: &Loaded, plan: &Plan) -> Result<(), Failure> {
        let findings = support::check_builds(&loaded.project, plan, self.engine().builder());
        report_findings(loaded, &findings)
    }

    /// Observes a project, with its images and its external networks and volumes.
    pub(crate) async fn observe(&self, project: &Project) -> Result<Observed, Failure> {
        let (seen, all) = self.observe_nodes(project).await?;
        self.add_cluster(seen, all, project).await
    }

    /// Observes a project on the main node. In a cluster, also lists its containers on all nodes.
    async fn observe_nodes(
        &self,
        project: &Project,
    ) -> Result<(Observed, Vec<Container>), Failure> {
        let all = async {
            if self.several() {
                self.containers(&project.name).await
            } else {
                Ok(Vec::new())
            }
        };
        let (seen, all) = tokio::join!(self.engine.observe(Scope::Up(project)), all);
        Ok((seen?, all?))
    }

    /// Adds what the other nodes have of a project to the observation of the main node.
    async fn add_cluster(
        &self,
        mut seen: Observed,
        all: Vec<Container>,
        project: &Project,
    ) -> Result<Observed, Failure> {
        if self.several() {
            add_others(&mut seen, all, project);
            // Tasks go to the node that has their external volume.
            let external = project.volumes.values().filter(|v| v.external);
            for name in external.map(|v| &v.name) {
                if !seen.volumes.contains_key(name) {
                    let found = self
                        .everywhere(|engine| async move { engine.volume(name).await })
                        .await?;
                    let mut reported = self
                        .nodes()
                        .iter()
                        .filter(|n| !n.may_answer())
                        .filter_map(|n| n.report.as_ref()?.volumes.as_ref());
                    if found.iter().any(|(_, volume)| volume.is_some())
                        || reported.any(|all| all.contains(name))
                    {
                        seen.volumes.entry(name.clone()).or_default();
                    }
                }
            }
            // Nodes create overlay networks when a container needs them.
            let external = project.networks.values().filter(|n| n.external);
            let missing: Vec<&String> = external
                .map(|n| &n.name)
                .filter(|name| !seen.networks.contains_key(*name))
                .collect();
            if !missing.is_empty() {
                let all: Vec<NetworkInfo> = self.agent.call(routes::NETWORK_LS).await?;
                let known = all.into_iter().map(|n| n.name);
                let known: Vec<String> = known.filter(|n| missing.contains(&n)).collect();
                for name in known {
                    seen.networks.entry(name).or_default();
                }
            }
        }
        Ok(seen)
    }

    /// Observes everything with the label of a project.
    pub(crate) async fn observe_name(&self, project: &str) -> Result<Observed, Failure> {
        Ok(self.engine.observe(Scope::Name(project)).await?)
    }

    /// The containers of a project on all nodes.
    pub(crate) async fn containers(&self, project: &str) -> Result<Vec<Container>, Failure> {
        self.list(Some(project), false).await
    }

    /// The containers of a project, or of all, on all nodes. `size` adds their sizes.
    pub(crate) async fn list(
        &self,
        project: Option<&str>,
        size: bool,
    ) -> Result<Vec<Container>, Failure> {
        let patience = if size { OWN_PATIENCE } else { places::PATIENCE };
        let seen = self.within(patience, |engine| async move {
            match project {
                Some(project) => engine.containers(project, size).await,
                None => engine.all_containers(size).await,
            }
        });
        let mut all = Vec::new();
        for (node, mut containers) in seen.await? {
            containers.iter_mut().for_each(|c| c.node.clone_from(&node));
            all.extend(containers);
        }
        if self.several() {
            all.sort_by(|a, b| {
                let key = |c: &Container| (c.service.clone(), c.number, c.name.clone());
                key(a).cmp(&key(b)).then_with(|| a.node.cmp(&b.node))
            });
        }
        Ok(all)
    }

    /// All projects.
    pub(crate) async fn projects(&self, all: bool) -> Result<Vec<ProjectSummary>, Failure> {
        let seen = self.everywhere(|engine| async move { engine.project_containers().await });
        let mut containers = Vec::new();
        for (node, of) in seen.await? {
            containers.extend(of.into_iter().map(|c| Container {
                node: node.clone(),
                ..c
            }));
        }
        let mut projects = wharfie_host::summaries(containers, all);
        if !self.several() {
            return Ok(projects);
        }
        // The agent also knows stacks on nodes that do not answer.
        let stacks: Vec<StackInfo> = self.agent.call(routes::STACK_LS).await.unwrap_or_default();
        for stack in stacks {
            let known = projects.iter().any(|p| p.name == stack.name);
            let nodes = Vec::from_iter(stack.node.split_terminator(',').map(NodeName::from));
            let all_answer = |p: &Places| nodes.iter().all(|node| p.known(node).is_some());
            if known || stack.home.is_empty() || self.places.as_deref().is_some_and(all_answer) {
                continue;
            }
            projects.push(ProjectSummary {
                name: stack.name,
                status: OUT_OF_REACH.to_owned(),
                config_files: String::new(),
                nodes,
            });
        }
        projects.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(projects)
    }

    /// Plans `up`. Errors have their location in the compose file.
    pub(crate) fn plan_up(
        &self,
        loaded: &Loaded,
        seen: &Observed,
        options: &UpOptions,
    ) -> Result<Plan, Failure> {
        let project = &loaded.project;
        let mut options = options.clone();
        options.adopt = self.adopted.clone();
        let spreads = self.grows && options.may_spread(!self.adopted.is_empty());
        if spreads && !options.no_recreate {
            let mut resolved = project.clone();
            small_networks::resolve(&mut resolved, |_| false);
            let spanning = project
                .networks
                .values()
                .filter(|n| spans_nodes(&resolved, n));
            let spanning: BTreeSet<&String> = spanning.map(|n| &n.name).collect();
            let moves = |c: &&Container| c.networks.keys().any(|n| spanning.contains(n));
            let moved = seen.containers.iter().filter(moves);
            let why = "its network becomes the cluster's";
            options.replace = moved.map(|c| (c.id.clone(), why.to_owned())).collect();
        }
        if self.several() {
            // A global service has as many tasks as there are nodes for it.
            for service in project.services.values().filter(|s| s.is_global()) {
                let own = seen
                    .containers
                    .iter()
                    .filter(|c| c.service == service.name && !c.oneoff);
                if let Some(most) = own.map(|c| c.number).max() {
                    options.scale.entry(service.name.clone()).or_insert(most);
                }
            }
        }
        let enough = if self.several() {
            Ok(())
        } else {
            reconcile::check_port_count(project, &options)
        };
        enough
            .and_then(|()| reconcile::up(project, seen, &options))
            .map_err(|refusal| direct::refused(&refusal, Some(loaded)))
    }

    /// The node of each task after `up`, with the reason.
    pub(crate) async fn placement(
        &self,
        project: &Project,
        options: &UpOptions,
        seen: &Observed,
    ) -> Result<Vec<Explained>, Failure> {
        let (options, _) = self.with_kept_scale(project, options).await?;
        let stack = wharfie_core::Stack::after_up(None, project, &options, seen);
        let mut stack = stack.map_err(|refusal| Failure::usage(refusal.to_string()))?;
        stack.home = self.on.clone().unwrap_or_default();
        let route = routes::STACK_PLACEMENT.at([&project.name]);
        match self.agent.send(route, &Some(stack)).await {
            // The agent has judged the placeholders.
            Err(_) if !project.variables.hidden.is_empty() => Ok(Vec::new()),
            placed => placed,
        }
    }

    /// Executes a plan without the agent, and shows its progress. `--dry-run` only prints the plan. The desired state does
    /// not change: this is for images, and for what `run` needs.
    pub(crate) async fn execute(
        &self,
        project: Option<&Project>,
        seen: &Observed,
        plan: &Plan,
        execution: &Execution,
        progress: &Progress,
    ) -> Result<(), Failure> {
        if self.dry_run {
            output::lines(plan.steps.iter().map(|s| s.operation.to_string()))?;
            return Ok(());
        }
        if plan.is_empty() {
            return Ok(());
        }
        let context = ExecuteContext {
            project,
            seen,
            build: execution.build.clone(),
            parallel: self.parallel,
            cancel: None,
            elsewhere: None,
            addresses: None,
            leave: None,
            serves: None,
            after_joining: None,
            after_creation: None,
            before_removal: None,
            contents: None,
            tokens: None,
            start: None,
            missing_builds: BTreeMap::new(),
            bundles: BTreeMap::new(),
        };
        let reporter = Reporter::new(plan.clone(), execution, progress);
        let before = self.image_ids(plan).await;
        let outcome = progress
            .during(self.engine.execute(&context, plan, &reporter))
            .await;
        self.claim_new_images(plan, &before).await;
        outcome.map_err(|errors| Failure::all(errors.into_iter().map(Failure::from)))?;
        if plan.prepares_images() {
            self.tell_of_images().await;
        }
        Ok(())
    }

    /// The output of a container.
    pub(crate) fn logs(
        &self,
        id: &str,
        options: &LogOptions,
    ) -> impl Stream<Item = Result<Output, Failure>> + Send + use<> {
        self.engine.logs(id, options).map(|item| Ok(item?))
    }

    /// Container events of a project on all nodes, or of all containers if the name is empty. Prints a warning if a node
    /// goes away, and continues with the others.
    pub(crate) fn events(
        &self,
        project: &str,
        since: Option<i64>,
        until: Option<i64>,
    ) -> BoxStream<'static, Result<ContainerEvent, Failure>> {
        let Some(places) = self.places.clone() else {
            let events = self.engine.events(project, since, until);
            return events.map(|item| Ok(item?)).boxed();
        };
        let project = project.to_owned();
        let begin = async move {
            let each = places.engines().await.iter().map(|(node, engine)| {
                let node = node.clone();
                let places = Arc::clone(&places);
                let events = engine.events(&project, since, until);
                let events = events.filter_map(move |item| {
                    let event = match item {
                        Ok(event) => Some(Ok(ContainerEvent {
                            node: node.to_string(),
                            ..event
                        })),
                        Err(e) if e.is_engine_lost() => {
                            places.complain(&node, &Failure::from(e).text());
                            None
                        }
                        Err(e) => Some(Err(Failure::from(e))),
                    };
                    std::future::ready(event)
                });
                events.boxed()
            });
            stream::select_all(each.collect::<Vec<_>>())
        };
        stream::once(begin).flatten().boxed()
    }
}

/// Prints the notices, and fails with the refused attributes.
fn report_findings(loaded: &Loaded, findings: &support::Findings) -> Result<(), Failure> {
    for finding in &findings.notices {
        let place = loaded
            .locate(&finding.path)
            .map(|l| format!("{l}: "))
            .unwrap_or_default();
        warn(&format!("{place}{}: {}", finding.path, finding.reason));
    }
    let mut faults = Faults::default();
    for finding in &findings.refused {
        faults.push(loaded.fault_at(
            &finding.path,
            format!("{}: {}", finding.path, finding.reason),
        ));
    }
    faults.into_result().map_err(Failure::Refused)
}

/// Adds the location in the compose file to a fault, if it has one.
fn place(fault: Fault, loaded: Option<&Loaded>) -> Failure {
    match (&fault.path, loaded) {
        (Some(path), Some(loaded)) => {
            Failure::Refused(loaded.fault_at(path, fault.what.clone()).into())
        }
        _ => fault.into(),
    }
}

/// Adds the project's containers on other nodes. Each Engine has its own ids of networks and images, so these are not
/// compared.
fn add_others(seen: &mut Observed, all: Vec<Container>, project: &Project) {
    let known: BTreeSet<String> = seen.containers.iter().map(|c| c.id.clone()).collect();
    for mut container in all.into_iter().filter(|c| !known.contains(&c.id)) {
        container.networks.values_mut().for_each(String::clear);
        let service = project.any_service(&container.service);
        let image = service.map(|s| wharfie_core::model::names::image(project, s));
        let image = image.and_then(|image| seen.images.get(&image));
        if let Some(image) = image
            && container.fingerprint.is_empty()
        {
            container.image_id.clone_from(&image.id);
        }
        seen.containers.push(container);
    }
}
