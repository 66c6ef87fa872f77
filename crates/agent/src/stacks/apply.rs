//! Plans and executes changes of containers. [`StackManager::prepare`] adds this node's part of the networks to the
//! project, observes the Engine, fetches images and makes the plan. [`StackManager::execute`] carries out a plan: all
//! changes of containers go through it. `plan` and `--dry-run` only prepare, once for each node. Moves of volumes make
//! their own plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tracing::warn;
use wharfie_api::Fault;
use wharfie_compose::model::Project;
use wharfie_core::model::deploy_defaults::DeployDefaults;
use wharfie_core::model::{labels, names, services};
use wharfie_core::stack::volumes::OwnedVolume;
use wharfie_core::{Container, Intent, LocalTasks, NodeId, Observed, Plan, Stack};
use wharfie_host::{Engine, Error, Event, ExecuteContext, Progress, Scope};

use super::StackManager;
use crate::bundles;
use crate::context::NetworkObjects;
use crate::error::{AgentError, engine_fault};
use crate::executors::blocking;
use crate::traces::TracedPlan;

/// A plan for more tasks leaves the executor. For fewer, the change of threads would take longer than the plan.
const MAX_TASKS_PLANNED_IN_PLACE: usize = 50;

/// A change on one node, as input of [`StackManager::prepare`].
pub(crate) struct Target<'a> {
    /// Name of the stack.
    pub(super) stack: &'a str,
    /// The project, if the change needs one.
    pub(super) project: Option<Project>,
    /// The desired state after the change, unless it is stored already. The node's own addresses must avoid its static
    /// ones.
    pub(super) unstored: Option<&'a Stack>,
    /// The tasks that the node runs. `None` means the whole stack.
    pub(super) local: Option<&'a LocalTasks>,
    /// How much of the stack to observe.
    pub(super) extent: Extent,
    /// When to fetch images from other nodes.
    pub(super) images: FetchImages,
}

/// How much of a stack to observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// As [`Self::Project`], and which mounted files were replaced on the host.
    Up,
    /// Its containers, networks and volumes, its images, and the external resources that it uses.
    Project,
    /// Only objects with the stack's label.
    Label,
}

/// When images are fetched from other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchImages {
    /// Before planning, since a new image changes the plan.
    First,
    /// After planning, if the plan creates containers.
    ForContainers,
    /// Never.
    No,
}

/// The node of a dry run, which is planned but not executed.
pub(super) struct DryRun<'a> {
    /// Its Engine.
    pub(super) engine: Engine,
    /// Its id.
    pub(super) node: &'a NodeId,
    /// The networks as they would be after the change.
    pub(super) objects: &'a NetworkObjects,
}

/// Input of a plan.
pub(crate) struct Prepared {
    /// The Engine.
    pub(super) engine: Engine,
    /// The project, with this node's part of the networks.
    pub(super) project: Option<Project>,
    /// The observed state.
    pub(super) seen: Observed,
}

/// Why no plan can be made.
#[derive(Debug)]
pub(super) enum Unprepared {
    /// The stack cannot be observed on the Engine.
    Engine(Fault),
    /// The change is impossible, for example because an image or an external network is missing.
    Blocked(Fault),
}

impl From<Unprepared> for Fault {
    fn from(unprepared: Unprepared) -> Self {
        match unprepared {
            Unprepared::Engine(fault) | Unprepared::Blocked(fault) => fault,
        }
    }
}

/// How much to observe for a request. Images are only listed if the request uses them.
pub(super) fn extent(intent: &Intent, project: Option<&Project>) -> Extent {
    match (project, intent) {
        (Some(_), _) if intent.brings_up() => Extent::Up,
        (Some(_), Intent::Down { options, .. }) if options.images.is_some() => Extent::Project,
        _ => Extent::Label,
    }
}

/// Observes a stack on an Engine.
pub(super) async fn observe(
    engine: &Engine,
    stack: &str,
    project: Option<&Project>,
    extent: Extent,
) -> Result<Observed, Error> {
    let scope = match (extent, project) {
        (Extent::Up, Some(project)) => Scope::Up(project),
        (Extent::Project, Some(project)) => Scope::Project(project),
        _ => Scope::Name(stack),
    };
    engine.observe(scope).await
}

impl StackManager {
    /// Prepares and plans a change. `seen` is a recent observation, if there is one. `creates` tells whether a plan
    /// creates containers.
    pub(super) async fn prepare<P>(
        &self,
        mut target: Target<'_>,
        seen: Option<Observed>,
        dry_run: Option<DryRun<'_>>,
        mut plan: impl FnMut(&Prepared) -> Result<P, Fault>,
        creates: impl Fn(&P) -> bool,
    ) -> Result<(Prepared, P), Unprepared> {
        let blocked = |failure: AgentError| Unprepared::Blocked(failure.into());
        let networks = &self.networks;
        let project = match (target.project.take(), &dry_run) {
            (None, _) => None,
            // The node is to run nothing of the stack, so it needs no addresses.
            (project, _) if target.local.is_none() => project,
            (Some(project), Some(dry)) => {
                Some(networks.localize_for(dry.node, project, target.unstored, dry.objects))
            }
            (Some(project), None) => {
                let project = networks.localize(project, target.unstored, target.local);
                Some(project.await.map_err(blocked)?)
            }
        };
        let is_dry = dry_run.is_some();
        let engine = match dry_run {
            Some(dry) => dry.engine,
            None => self.context.engine().map_err(Unprepared::Engine)?,
        };
        let seen = match seen {
            Some(seen) => seen,
            None => observe(&engine, target.stack, project.as_ref(), target.extent)
                .await
                .map_err(|e| Unprepared::Engine(engine_fault(e)))?,
        };
        let mut prepared = Prepared {
            engine,
            project,
            seen,
        };
        if !is_dry {
            prepared.seen.anonymous_volumes = self.find_owners(target.stack, &prepared).await?;
        }
        if target.images == FetchImages::First {
            self.fetch_images(&target, &mut prepared, is_dry).await?;
        }
        let tasks = target
            .local
            .map_or(0, |local| local.here.values().map(|t| t.len()).sum());
        let mut plan = |prepared: &Prepared| match tasks.max(prepared.seen.containers.len()) {
            ..=MAX_TASKS_PLANNED_IN_PLACE => plan(prepared),
            _ => blocking(|| plan(prepared)),
        };
        let planned = plan(&prepared).map_err(Unprepared::Blocked)?;
        let late = target.images == FetchImages::ForContainers && creates(&planned);
        if late && self.fetch_images(&target, &mut prepared, is_dry).await? {
            let planned = plan(&prepared).map_err(Unprepared::Blocked)?;
            return Ok((prepared, planned));
        }
        Ok((prepared, planned))
    }

    /// The anonymous volumes of a stack's tasks. Those of containers that this agent has not created are stored now.
    async fn find_owners(
        &self,
        stack: &str,
        prepared: &Prepared,
    ) -> Result<Vec<OwnedVolume>, Unprepared> {
        let context = &self.context;
        let containers = &prepared.seen.containers;
        let observed = context.observe_owners(stack, prepared.project.as_ref(), containers);
        match observed.await {
            Ok(owned) => Ok(owned),
            // Repairs go on while the disk is full.
            Err(failure) => {
                warn!(
                    stack,
                    "cannot store the owners of anonymous volumes: {}",
                    failure.text()
                );
                let stored = context.owned_volumes(Some(stack)).await;
                stored.map_err(|failure| Unprepared::Blocked(failure.into()))
            }
        }
    }

    /// Returns a function that stores the owner of a new container's anonymous volumes.
    fn owner_keeper(
        &self,
        stack: &str,
        engine: &Engine,
    ) -> impl Fn(&str) -> BoxFuture<'static, Result<(), Error>> + Send + Sync + use<> {
        let shared = Arc::new((Arc::clone(&self.context), engine.clone(), stack.to_owned()));
        move |id| {
            let shared = Arc::clone(&shared);
            let ids = [id.to_owned()].into();
            Box::pin(async move {
                let (context, engine, stack) = &*shared;
                let created = engine.some_containers(&ids).await?;
                if created
                    .iter()
                    .all(|c| c.anonymous_volumes().next().is_none())
                {
                    return Ok(());
                }
                let desired = context.cache.desired(stack);
                let stored = context.observe_owners(stack, Some(&desired.project), &created);
                stored.await.map(drop).map_err(|failure| {
                    let why = failure.text();
                    Error::Local(format!(
                        "cannot store the owner of an anonymous volume: {why}"
                    ))
                })
            })
        }
    }

    /// Fetches the images of the local tasks from other nodes. Returns whether any was fetched; the Engine was then
    /// observed again. A dry run fetches nothing and plans as if the images were here.
    async fn fetch_images(
        &self,
        target: &Target<'_>,
        prepared: &mut Prepared,
        is_dry: bool,
    ) -> Result<bool, Unprepared> {
        let Some(project) = &prepared.project else {
            return Ok(false);
        };
        if is_dry {
            expect_images(project, &mut prepared.seen);
            return Ok(false);
        }
        let seen = &prepared.seen;
        let is_here = |name: &&str| target.local.is_none_or(|l| l.here(name).next().is_some());
        let services = project.services.keys().map(String::as_str).filter(is_here);
        let services: Vec<&str> = services.collect();
        let blocked = |failure: AgentError| Unprepared::Blocked(failure.into());
        if target.images == FetchImages::First {
            // A request fails as a whole. Repairs go on with the other services.
            let changing = services.iter().filter(|s| !is_deployed(project, s, seen));
            let changing: Vec<&str> = changing.copied().collect();
            let missing = self.images.provide_builds(project, &changing, seen).await;
            if let Some(failure) = missing.into_values().next() {
                return Err(blocked(failure));
            }
        }
        let fetched = self.images.fetch_missing(project, &services, seen);
        let fetched = fetched.await.map_err(blocked)?;
        if fetched {
            let seen = observe(&prepared.engine, target.stack, Some(project), target.extent);
            prepared.seen = seen
                .await
                .map_err(|e| Unprepared::Engine(engine_fault(e)))?;
            prepared.seen.anonymous_volumes = self.find_owners(target.stack, prepared).await?;
        }
        Ok(fetched)
    }

    /// Executes a plan on this node.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        execution: Execution<'_>,
        plan: &Plan,
        progress: &dyn Progress,
    ) -> Result<(), Vec<Error>> {
        let Execution {
            stack,
            engine,
            project,
            seen,
            parallel,
            drains,
            cancel,
        } = execution;
        if let Some((project, guard)) = project.zip(self.data_guard.get()) {
            let checked = Arc::clone(guard).check_plan(project, plan).await;
            checked.map_err(|failure| vec![Error::Local(failure.text())])?;
        }
        let missing_builds = match project {
            Some(project) => {
                self.provide_builds(project, plan, seen, cancel.clone())
                    .await
            }
            None => BTreeMap::new(),
        };
        let bundles = match project {
            Some(project) => tokio::select! {
                paths = bundles::provide(&self.context, project, plan) => paths,
                Some(()) = cancelled(cancel.clone()) => BTreeMap::new(),
            },
            None => BTreeMap::new(),
        };
        let elsewhere = self.containers_elsewhere(stack);
        if plan.makes_containers() {
            self.networks.wait_for_used_addresses().await;
        }
        let addresses = self.networks.address_assigner(project);
        let start = self.guarded_starter(
            stack,
            engine,
            self.networks.quarantined_starter(engine, project),
        );
        let contents = self.secrets.contents(project, plan).await;
        let tokens = self.secrets.identity.token_issuer();
        let context = Arc::clone(&self.context);
        let leave = move |id: &str, timeout| context.drain_container(id, timeout);
        let serves = self.serving_check(project);
        let context = Arc::clone(&self.context);
        let after_joining = move |id: &str, network: &str| context.wait_until_routed(id, network);
        let is_taken_down = self.context.cache.stack(stack).is_none();
        let keep = self.outcome_keeper(engine, is_taken_down);
        let keep_owners = self.owner_keeper(stack, engine);
        let context = ExecuteContext {
            project,
            seen,
            build: Default::default(),
            parallel,
            cancel,
            elsewhere: Some(&elsewhere),
            addresses: Some(&addresses),
            leave: if drains { Some(&leave) } else { None },
            serves: Some(&serves),
            after_joining: Some(&after_joining),
            after_creation: Some(&keep_owners),
            before_removal: Some(&keep),
            contents: Some(&contents),
            tokens: Some(&tokens),
            start: Some(&start),
            missing_builds,
            bundles,
        };
        let mut traced = TracedPlan::begin(&self.context.tracer, stack, plan, progress);
        let engine = self.images.for_plan(stack, engine, plan).await;
        let done = engine.execute(&context, plan, &traced).await;
        if let Some(error) = done.as_ref().err().and_then(|errors| errors.first()) {
            traced.span.fail(&error.to_string());
        }
        done
    }

    /// Returns a function that tells whether a new container is ready. The proxies route by the report, so that counts.
    fn serving_check(
        &self,
        project: Option<&Project>,
    ) -> impl Fn(&str, &str) -> bool + Send + Sync + use<> {
        let report = self.context.nodes.report();
        let mut routed = BTreeSet::new();
        for (name, service) in project.iter().flat_map(|project| &project.services) {
            if DeployDefaults::of(service).is_some_and(|defaults| !defaults.ports.is_empty()) {
                routed.insert(name.clone());
            }
        }
        move |service, id| {
            let report = report.borrow();
            let mut containers = report.containers.iter();
            !routed.contains(service) || containers.any(|c| c.id == id && c.is_ready())
        }
    }

    /// Provides the builds for the containers that a plan creates. Returns why one is missing, by service.
    async fn provide_builds(
        &self,
        project: &Project,
        plan: &Plan,
        seen: &Observed,
        cancel: Option<watch::Receiver<bool>>,
    ) -> BTreeMap<String, String> {
        let services: Vec<&str> = plan.created_services().into_iter().collect();
        self.images.keep_builds(project, &services, seen).await;

        tokio::select! {
            missing = self.images.provide_builds(project, &services, seen) => {
                missing.into_iter().map(|(service, why)| (service, why.text())).collect()
            }
            // The plan starts no step then. The next transfer continues with the received data.
            Some(()) = cancelled(cancel) => BTreeMap::new(),
        }
    }

    /// Returns a function that finds a container of another node by its name, as last reported.
    fn containers_elsewhere(
        &self,
        stack: &str,
    ) -> impl Fn(&str) -> Option<Container> + Send + Sync + use<> {
        let nodes = Arc::clone(&self.context.nodes);
        let stack = stack.to_owned();
        move |name| {
            let others = nodes.members().into_iter();
            let others = others.filter(|n| !n.me && n.may_answer());
            others.filter_map(|n| nodes.report_of(&n)).find_map(|r| {
                let mut containers = r.containers.iter();
                let found = containers.find(|c| c.project == stack && c.name == name);
                found.map(Container::from)
            })
        }
    }
}

/// Waits until an execution is cancelled. `None` if it never will be.
async fn cancelled(cancel: Option<watch::Receiver<bool>>) -> Option<()> {
    cancel?.wait_for(|c| *c).await.ok().map(drop)
}

/// Whether a service has a container at its revision.
fn is_deployed(project: &Project, service: &str, seen: &Observed) -> bool {
    let revision = project
        .any_service(service)
        .map(|s| services::revision(project, s));
    let mut tasks = seen.containers.iter().filter(|c| c.is_task());
    tasks.any(|c| c.service == service && c.labels.get(labels::REVISION) == revision.as_ref())
}

/// Adds the images that the node would fetch before planning.
fn expect_images(project: &Project, seen: &mut Observed) {
    for service in project.services.values() {
        let image = names::image(project, service);
        let build = project.builds.get(&service.name);
        let known = seen.images.entry(image).or_default();
        if let Some(build) = build {
            *known = build.into();
        }
    }
}

/// How a plan is executed on this node.
pub(crate) struct Execution<'a> {
    /// Name of the stack.
    pub(crate) stack: &'a str,
    /// The Engine.
    pub(crate) engine: &'a Engine,
    /// The project; plans that only stop and remove need none.
    pub(crate) project: Option<&'a Project>,
    /// The observation that the plan was made from.
    pub(crate) seen: &'a Observed,
    /// Maximum number of parallel steps. 0 means the default.
    pub(crate) parallel: usize,
    /// Whether other nodes stop routing to a container before it stops. If the whole stack is removed, waiting for them
    /// would only take time.
    pub(crate) drains: bool,
    /// Becomes true when the execution is cancelled.
    pub(crate) cancel: Option<watch::Receiver<bool>>,
}

/// Discards progress events.
pub(crate) struct Silent;

impl Progress for Silent {
    fn event(&self, _: usize, _: Event) {}
}
