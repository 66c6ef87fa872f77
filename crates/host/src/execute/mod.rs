//! Executes a plan: steps run in parallel as far as their order allows, and each reports its
//! progress.

mod containers;
mod resources;
mod stand_in;
mod step_slots;
mod transit;
mod wait;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use wharfie_compose::model::{Project, Service};
use wharfie_core::model::plan::Swap;
use wharfie_core::model::pod;
use wharfie_core::{Container, Observed, Operation, Plan, Step};

use crate::build::BuildFlags;
use crate::compiled_here;
use crate::followed_files::{StoredContents, TokenIssuer};
use crate::translate::{ContainerRef, NetworkAssignment};
use crate::{Engine, Error};
pub use containers::CreatedContainer;
use containers::{Note, RecreateOptions};
use step_slots::StepSlots;

pub use wharfie_core::model::plan::StepEvent as Event;

/// Receives the progress of all steps.
pub trait Progress: Send + Sync {
    /// Called when something happens to the step with this index.
    fn event(&self, step: usize, event: Event);
}

/// What an execution needs besides the plan.
pub struct ExecuteContext<'a> {
    /// The project. Plans that only stop and remove containers do not need it.
    pub project: Option<&'a Project>,
    /// The observed state that the plan is based on.
    pub seen: &'a Observed,
    /// Options for builds.
    pub build: BuildFlags,
    /// Maximum number of parallel steps. 0 means the default, which does not count steps that only
    /// wait.
    pub parallel: usize,
    /// Becomes true when the user cancels. Running steps finish, but containers that are being
    /// stopped are not waited for, and no new step starts.
    pub cancel: Option<watch::Receiver<bool>>,
    /// Finds containers of other nodes, as last reported; `None` without other nodes.
    pub elsewhere: Option<&'a RemoteContainerLookup>,
    /// Assigns addresses on networks that span nodes; `None` without other nodes.
    pub addresses: Option<&'a NetworkAssigner>,
    /// Drains a running container before it is stopped.
    pub leave: Option<&'a ContainerDrainer>,
    /// Tells whether requests can reach a container.
    pub serves: Option<&'a ServingCheck>,
    /// Waits until requests go to a container's address on a network that it has just joined.
    pub after_joining: Option<&'a JoinWaiter>,
    /// Sees each new container of a task before it can start.
    pub after_creation: Option<&'a CreationHook>,
    /// Sees each container before it is removed.
    pub before_removal: Option<&'a RemovalHook>,
    /// Contents of secrets and configs that the agent keeps.
    pub contents: Option<&'a StoredContents>,
    /// Signs the tokens of services with an identity.
    pub tokens: Option<&'a TokenIssuer>,
    /// Starts the containers that need more than a plain start.
    pub start: Option<&'a ContainerStarter>,
    /// Why the agent could not provide the builds of some services, by service.
    pub missing_builds: BTreeMap<String, String>,
    /// The bundles that the agent has provided.
    pub bundles: BundlePaths,
}

/// The paths on this host for the bundles of services, by service and target; or why one is not available.
pub type BundlePaths = BTreeMap<String, Result<BTreeMap<String, String>, String>>;

/// Stops new connections to a container, given by id or name, and waits until it may be stopped. The second argument is a stop
/// timeout in seconds that the user has asked for.
pub type ContainerDrainer = dyn Fn(&str, Option<i64>) -> BoxFuture<'static, ()> + Send + Sync;

/// Whether a new container, given by its service and its id, can take the requests of the one that it replaces.
type ServingCheck = dyn Fn(&str, &str) -> bool + Send + Sync;

/// Waits until this node's proxy knows that a container, given by id, is on a network.
type JoinWaiter = dyn Fn(&str, &str) -> BoxFuture<'static, ()> + Send + Sync;

/// Stores what must be known of a new container, given by id. After an error the container is removed again.
type CreationHook = dyn Fn(&str) -> BoxFuture<'static, Result<(), Error>> + Send + Sync;

/// Saves what is worth keeping of a container, given by id.
pub type RemovalHook = dyn Fn(&str) -> BoxFuture<'static, ()> + Send + Sync;

/// Starts a container in a special way, given its service and its name or id. Returns `None` if a
/// plain start is enough.
pub type ContainerStarter =
    dyn Fn(&str, &str) -> Option<BoxFuture<'static, Result<(), Error>>> + Send + Sync;

/// The addresses of a service's new container on a network, if the network spans nodes. The
/// arguments are the names of the service and the network. The error says why the container cannot
/// be created.
pub type NetworkAssigner = dyn Fn(&str, &str) -> BoxFuture<'static, Result<Option<NetworkAssignment>, String>>
    + Send
    + Sync;

/// Finds a container of another node by its name.
pub type RemoteContainerLookup = dyn Fn(&str) -> Option<Container> + Send + Sync;

/// The current containers of each service, by number.
type Containers = BTreeMap<String, BTreeMap<u32, ContainerRef>>;

struct Executor<'a> {
    engine: &'a Engine,
    context: &'a ExecuteContext<'a>,
    containers: Mutex<Containers>,
    step_slots: StepSlots,
    /// Ids of containers that the plan replaces.
    replaced: BTreeSet<&'a str>,
    /// A step has failed: no new step starts, and waits end.
    failed: AtomicBool,
    found_images: tokio::sync::Mutex<containers::FoundImages>,
    progress: &'a dyn Progress,
}

impl Engine {
    /// Executes a plan. After a failure no new step starts, and the running ones are waited for.
    /// Dropping the future stops everything at once; the same command then does the rest.
    ///
    /// # Errors
    /// All failures.
    #[compiled_here]
    pub async fn execute(
        &self,
        context: &ExecuteContext<'_>,
        plan: &Plan,
        progress: &dyn Progress,
    ) -> Result<(), Vec<Error>> {
        let mut containers = Containers::new();
        for c in context.seen.containers.iter().filter(|c| c.is_current()) {
            let other = ContainerRef {
                id: c.id.clone(),
                name: c.name.clone(),
            };
            containers
                .entry(c.service.clone())
                .or_default()
                .insert(c.number, other);
        }
        let executor = Executor {
            engine: self,
            context,
            containers: Mutex::new(containers),
            step_slots: StepSlots::new(context.parallel),
            replaced: plan.steps.iter().filter_map(replaced).collect(),
            failed: AtomicBool::new(false),
            found_images: tokio::sync::Mutex::default(),
            progress,
        };
        let result = executor.run(plan).await;
        let removes = |o: &Operation| {
            matches!(
                o,
                Operation::RemoveContainer { .. } | Operation::RecreateContainer { .. }
            )
        };
        if plan.steps.iter().any(|s| removes(&s.operation)) {
            self.remove_stale_secrets().await;
        }
        result
    }
}

/// The container that a step replaces.
fn replaced(step: &Step) -> Option<&str> {
    match &step.operation {
        Operation::RecreateContainer { old, .. } => Some(old),
        _ => None,
    }
}

impl Executor<'_> {
    async fn run(&self, plan: &Plan) -> Result<(), Vec<Error>> {
        let mut waiting: Vec<usize> = plan.steps.iter().map(|s| s.after.len()).collect();
        let mut followers: Vec<Vec<usize>> = vec![Vec::new(); plan.steps.len()];
        for (i, step) in plan.steps.iter().enumerate() {
            for &before in &step.after {
                followers[before].push(i);
            }
        }
        let mut running = FuturesUnordered::new();
        let mut errors = Vec::new();
        let ready = waiting.iter().enumerate().filter(|(_, n)| **n == 0);
        for (i, _) in ready {
            running.push(self.step(i, &plan.steps[i].operation));
        }
        while let Some((i, result)) = running.next().await {
            if result.is_none() && errors.is_empty() {
                errors.push(Error::Cancelled("the remaining work".to_owned()));
            }
            match result {
                Some(Ok(())) => self.progress.event(i, Event::Done),
                // Do not report a wait that ended because of another failure.
                Some(Err(Error::Cancelled(_))) | None => {}
                Some(Err(error)) => {
                    self.failed.store(true, Ordering::Relaxed);
                    self.progress.event(i, Event::Failed(error.to_string()));
                    errors.push(error);
                }
            }
            if !errors.is_empty() {
                continue;
            }
            for &next in &followers[i] {
                waiting[next] -= 1;
                if waiting[next] == 0 {
                    running.push(self.step(next, &plan.steps[next].operation));
                }
            }
        }
        if self.is_cancelled() && errors.is_empty() {
            errors.push(Error::Cancelled("the remaining work".to_owned()));
        }
        if errors.len() > 1 {
            errors.retain(|e| !matches!(e, Error::Cancelled(_)));
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors)
        }
    }

    fn is_cancelled(&self) -> bool {
        let cancel = self.context.cancel.as_ref();
        cancel.is_some_and(|c| *c.borrow())
    }

    /// Completes when the user cancels.
    async fn cancelled(&self) {
        let Some(cancel) = &self.context.cancel else {
            return std::future::pending().await;
        };
        let mut cancel = cancel.clone();
        // The sender is gone, so nobody can cancel any more.
        if cancel.wait_for(|c| *c).await.is_err() {
            std::future::pending().await
        }
    }

    /// Drains a container and runs its `pre_stop` hooks, unless an interrupted plan has done so and is stopping it.
    async fn prepare_stop(
        &self,
        service: &str,
        container: &str,
        timeout: Option<i64>,
    ) -> Result<(), Error> {
        if self.engine.is_stopping(container) {
            return Ok(());
        }
        if let Some(leave) = self.context.leave {
            self.step_slots
                .release_while(leave(container, timeout))
                .await;
        }
        self.run_hooks(service, container, |s| &s.pre_stop, "pre_stop")
            .await
    }

    /// Stops a container. If the user cancels, the Engine completes the stop on its own.
    async fn stop(&self, id: &str, timeout: Option<i64>) -> Result<(), Error> {
        let stopped = async {
            tokio::select! {
                // A drained container gets no requests, so it has to stop even if the user has cancelled meanwhile.
                biased;
                stopped = self.engine.stop_once(id, timeout) => stopped,
                () = self.cancelled() => Err(Error::Cancelled(format!("stopping {id}"))),
            }
        };
        self.step_slots.release_if_waiting(stopped).await
    }

    /// Executes a step. Returns `None` if another one failed before this one started.
    async fn step(
        &self,
        index: usize,
        operation: &Operation,
    ) -> (usize, Option<Result<(), Error>>) {
        // A wait takes no slot: the step that it waits for may need one.
        let _place = match operation {
            Operation::Wait { .. } => None,
            _ => self.step_slots.acquire().await,
        };
        if self.failed.load(Ordering::Relaxed) || self.is_cancelled() {
            return (index, None);
        }
        self.progress.event(index, Event::Started);
        let note = |line: &str| self.progress.event(index, Event::Note(line.to_owned()));
        // Boxed, so that steps that wait for a slot use little memory.
        let operation = Box::pin(self.operation(operation, &note));
        (index, Some(operation.await))
    }

    async fn operation(&self, operation: &Operation, note: &Note<'_>) -> Result<(), Error> {
        let engine = self.engine;
        match operation {
            Operation::PullImage { service, image } => {
                let platform = self
                    .service(service)
                    .map(|s| s.platform.clone())
                    .unwrap_or_default();
                let mut tell = |line: &str| note(line);
                let pulled = engine.pull(image, &platform, &mut tell);
                Box::pin(self.step_slots.release_while(pulled)).await
            }
            Operation::BuildImage { service, image } => {
                Box::pin(self.build(service, image, note)).await
            }
            Operation::CreateNetwork {
                network,
                name,
                carried,
            } => {
                self.create_network(network, name).await?;
                Box::pin(self.leave_transit(name, carried, note)).await
            }
            Operation::RemoveNetwork { name, carried, .. } => {
                Box::pin(self.enter_transit(name, carried)).await?;
                self.remove_network(name, note).await
            }
            Operation::CreateVolume { volume, name } => self.create_volume(volume, name).await,
            Operation::RemoveVolume { name } => {
                let options = bollard::query_parameters::RemoveVolumeOptionsBuilder::default()
                    .force(true)
                    .build();
                let result = engine.docker.remove_volume(name, Some(options)).await;
                result.map_err(|e| Error::from_engine(format!("cannot remove volume {name}"), e))
            }
            Operation::RemoveImage { image } => engine.remove_image(image, false).await.map(drop),
            Operation::CreateContainer {
                service,
                number,
                name,
            } => {
                let made = self.create(service, (*number, name), name, None, note);
                let id = Box::pin(made).await?;
                self.record_container(service, *number, id, name);
                Ok(())
            }
            Operation::RecreateContainer {
                service,
                number,
                name,
                old,
                timeout,
                swap: Swap::Restore(previous),
                ..
            } => {
                let restored =
                    self.restore_previous(service, (*number, name), (old, previous), *timeout);
                Box::pin(restored).await
            }
            Operation::RecreateContainer {
                service,
                number,
                name,
                old,
                renew_volumes,
                start_first,
                swap,
                timeout,
                ..
            } => {
                let how = RecreateOptions {
                    renew_volumes: *renew_volumes,
                    start_first: *start_first,
                    keeps_old: *swap == Swap::KeepOld,
                    timeout: *timeout,
                };
                let recreated = self.recreate(service, (*number, name), old, how, note);
                Box::pin(recreated).await
            }
            Operation::StartContainer { name, .. } if self.context.seen.is_paused(name) => {
                engine.unpause(name).await
            }
            Operation::StartContainer { service, name } => {
                Box::pin(self.start_with_hooks(service, name, note)).await
            }
            Operation::RestartContainer {
                service,
                name,
                timeout,
                has_stand_in: true,
                ..
            } => Box::pin(self.restart_with_stand_in(service, name, *timeout, note)).await,
            Operation::RestartContainer {
                service,
                name,
                timeout,
                ..
            } => Box::pin(self.restart_with_hooks(service, name, *timeout, note)).await,
            Operation::Wait {
                service,
                name,
                condition,
                required,
                elsewhere,
            } => {
                let met = if *elsewhere {
                    self.wait_for_remote(name, *condition, *required).await
                } else if *condition == wharfie_compose::model::Condition::Started {
                    self.wait_until_serving(service, name).await
                } else {
                    self.wait(service, name, *condition).await
                };
                match met {
                    Err(error) if !required => {
                        note(&format!("{error}; it is not required"));
                        Ok(())
                    }
                    result => result,
                }
            }
            Operation::StopContainer {
                service,
                id,
                timeout,
                ..
            } => {
                self.prepare_stop(service, id, *timeout).await?;
                self.stop(id, *timeout).await
            }
            Operation::SignalContainer { id, signal, .. } => engine.kill(id, Some(signal)).await,
            Operation::RemoveContainer {
                service,
                id,
                running,
                volumes,
                timeout,
                ..
            } => {
                if *running {
                    self.prepare_stop(service, id, *timeout).await?;
                    match self.stop(id, *timeout).await {
                        Err(e) if e.is_not_found() => return Ok(()),
                        result => result?,
                    }
                }
                self.before_removal(id).await;
                engine.remove_only(id, *volumes, true).await
            }
        }
    }

    /// Starts a container, recreates it if it can no longer be started, and runs its `post_start`
    /// hooks.
    async fn start_with_hooks(
        &self,
        service: &str,
        name: &str,
        note: &Note<'_>,
    ) -> Result<(), Error> {
        let engine = self.engine;
        match self.start(service, name).await {
            Err(error) if error.is_left_over_task() => {
                note("the Engine crashed while it started this container; recreating it");
                self.recreate_unchanged(service, name, note).await?;
                self.start(service, name).await?;
            }
            Err(error) if engine.has_lost_files(&error) => {
                note("its secrets were in memory and a reboot deleted them; recreating it");
                self.recreate_unchanged(service, name, note).await?;
                self.start(service, name).await?;
                engine.remove_stale_secrets().await;
            }
            started => started?,
        }
        self.run_hooks(service, name, |s| &s.post_start, "post_start")
            .await
    }

    /// Restarts a container, with its `pre_stop` and `post_start` hooks.
    async fn restart_with_hooks(
        &self,
        service: &str,
        name: &str,
        timeout: Option<i64>,
        note: &Note<'_>,
    ) -> Result<(), Error> {
        let engine = self.engine;
        self.prepare_stop(service, name, timeout).await?;
        let restarted = match self.custom_start(service, name) {
            None => {
                let restarted = engine.restart(name, timeout);
                self.step_slots.release_while(restarted).await
            }
            Some(start) => {
                engine.kill_if_without_grace(name, timeout).await;
                self.stop(name, timeout).await?;
                start.await
            }
        };
        match restarted {
            Err(error) if engine.has_lost_files(&error) => {
                note("its secrets were in memory and a reboot deleted them; recreating it");
                self.recreate_unchanged(service, name, note).await?;
                self.start(service, name).await?;
                engine.remove_stale_secrets().await;
            }
            restarted => restarted?,
        }
        self.run_hooks(service, name, |s| &s.post_start, "post_start")
            .await
    }

    fn custom_start(
        &self,
        service: &str,
        name: &str,
    ) -> Option<BoxFuture<'static, Result<(), Error>>> {
        self.context.start.and_then(|start| start(service, name))
    }

    /// Starts a container in the way that its service needs.
    pub(super) async fn start(&self, service: &str, name: &str) -> Result<(), Error> {
        match self.custom_start(service, name) {
            Some(start) => start.await,
            None => self.engine.start(name).await,
        }
    }

    async fn before_removal(&self, id: &str) {
        if let Some(hook) = self.context.before_removal {
            hook(id).await;
        }
    }

    fn project(&self) -> Result<&Project, Error> {
        self.context
            .project
            .ok_or_else(|| Error::Local("this needs the project's compose file".to_owned()))
    }

    fn service(&self, name: &str) -> Option<&Service> {
        self.context.project?.any_service(name)
    }

    fn known_service(&self, name: &str) -> Result<&Service, Error> {
        self.service(name)
            .ok_or_else(|| Error::Local(format!("no such service: {name}")))
    }

    /// The containers whose namespaces or volumes a new one may share, by service and in the order
    /// of their numbers. For services in the same pod, only the container with the same number is
    /// listed.
    fn shareable_containers(
        &self,
        project: &Project,
        (service, number): (&str, u32),
    ) -> BTreeMap<String, Vec<ContainerRef>> {
        let containers = self.containers.lock();
        let of = |(other, by_number): (&String, &BTreeMap<u32, ContainerRef>)| {
            let same_pod = pod::share_pods(project, service, other);
            let meant = by_number.iter().filter(|(n, _)| !same_pod || **n == number);
            (other.clone(), meant.map(|(_, o)| o.clone()).collect())
        };
        containers.iter().map(of).collect()
    }

    fn record_container(&self, service: &str, number: u32, id: String, name: &str) {
        let mut containers = self.containers.lock();
        let other = ContainerRef {
            id,
            name: name.to_owned(),
        };
        containers
            .entry(service.to_owned())
            .or_default()
            .insert(number, other);
    }
}
