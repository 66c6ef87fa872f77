//! What stacks have to know about protected data. The module `data` is above this one, and answers through [`DataGuard`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use wharfie_compose::model::{ImageBuild, Project, Service};
use wharfie_core::cluster::sole_writer;
use wharfie_core::data::{self, BACKUP_PASSWORD, DataSet, content};
use wharfie_core::model::{names, protection};
use wharfie_core::secrets::own_name;
use wharfie_core::stack::needs::Need;
use wharfie_core::{NodeName, Plan, Stack};
use wharfie_host::{Engine, Error};
use wharfie_spawn::join_all;

use super::StackManager;
use super::apply::{Extent, observe};
use crate::error::AgentError;

/// Time in which an Engine has to describe an image.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The start of a container.
pub(crate) type Start = BoxFuture<'static, Result<(), Error>>;

/// Keeps services from using data that they must not use.
pub(crate) trait DataGuard: Send + Sync {
    /// The data that a service has to wait for on this node.
    fn need(&self, project: &Project, service: &Service) -> Option<Need>;

    /// Fails if a plan would start a service with an empty volume, although its data exists elsewhere.
    fn check_plan<'a>(
        self: Arc<Self>,
        project: &'a Project,
        plan: &'a Plan,
    ) -> BoxFuture<'a, Result<(), AgentError>>;

    /// Whether the containers of a service may start only through [`Self::start`].
    fn guards(&self, stack: &str, service: &str) -> bool;

    /// Makes [`Self::check_plan`] decide anew about the data of a project.
    fn forget_refusals(&self, project: &Project);

    /// Names of the nodes that say that they lack restic.
    fn nodes_without_restic(&self) -> BoxFuture<'_, Vec<NodeName>>;

    /// Refuses a new repository that is on the file system of its data.
    fn check_repositories<'a>(&'a self, stack: &'a Stack) -> BoxFuture<'a, Result<(), AgentError>>;

    /// Starts a container while no other node can take its data over.
    fn start(self: Arc<Self>, stack: String, service: String, start: Start) -> Start;
}

impl StackManager {
    pub(super) fn data_need(&self, project: &Project, service: &Service) -> Option<Need> {
        self.data_guard.get()?.need(project, service)
    }

    /// Wraps the function that starts containers in a special way.
    pub(super) fn guarded_starter<F: Fn(&str, &str) -> Option<Start> + Send + Sync>(
        &self,
        stack: &str,
        engine: &Engine,
        special: F,
    ) -> impl Fn(&str, &str) -> Option<Start> + Send + Sync + use<F> {
        let guard = self.data_guard.get().cloned();
        let stack = stack.to_owned();
        let engine = engine.clone();
        let context = Arc::clone(&self.context);
        let desired = context.cache.desired(&stack);
        let has_sole_writer = sole_writer::is_used_in(&desired);
        move |service, name| {
            if has_sole_writer
                && let Some(node) = context.snapshot().other_writer(&desired, service)
            {
                let why = format!(
                    "{name} is not started: node {node} has a container that writes to the same shared volume"
                );
                return Some(Box::pin(std::future::ready(Err(Error::Local(why)))));
            }
            let special = special(service, name);
            let Some(guard) = guard.clone().filter(|guard| guard.guards(&stack, service)) else {
                return special;
            };
            let engine = engine.clone();
            let name = name.to_owned();
            let start =
                special.unwrap_or_else(|| Box::pin(async move { engine.start(&name).await }));
            Some(guard.start(stack.clone(), service.to_owned(), start))
        }
    }

    /// Refuses a stack whose data could not be protected as its file says.
    pub(super) async fn check_protection(&self, stack: &Stack) -> Result<(), AgentError> {
        let name = &stack.project.name;
        if !protection::is_used_in(&stack.project) {
            return Ok(());
        }
        data::check(stack)?;
        let sets = data::sets(stack);
        self.check_image_volumes(&stack.project, &sets).await?;
        if sets.iter().any(|set| set.protection.backup().is_some()) {
            self.check_backups(name).await?;
            if let Some(guard) = self.data_guard.get() {
                guard.check_repositories(stack).await?;
            }
        }
        Ok(())
    }

    /// Names all that the backups of a stack lack.
    async fn check_backups(&self, stack: &str) -> Result<(), AgentError> {
        let password = own_name(stack, BACKUP_PASSWORD);
        let (mut missing, mut commands) = (Vec::new(), Vec::new());
        if !self.secrets.exists(&password) {
            missing.push(format!("the secret {password}"));
            commands.push(format!("`wharfie secret create {password} FILE`"));
        }
        if !self.secrets.has_recovery_key() {
            missing.push("a recovery key".to_owned());
            commands.push("`wharfie secret recovery-key`".to_owned());
        }
        if missing.is_empty() {
            return Ok(());
        }
        let mut help = format!(
            "`wharfie volume setup-backups` creates the secrets, checks the storage, and prints what a restore needs. By hand: {}",
            commands.join(" and ")
        );
        // Alone this refuses nothing: the data may never be on those nodes.
        if let Some(guard) = self.data_guard.get()
            && let nodes @ [_, ..] = guard.nodes_without_restic().await.as_slice()
        {
            missing.push(format!("restic on {}", nodes.join(", ")));
            help = format!("install the package `restic` there. Then {help}");
        }
        let missing = missing.join(" and ");
        Err(AgentError::failed(format!("the backups of stack {stack} need {missing}")).help(help))
    }

    /// Refuses an image whose `VOLUME` would hide a part of a set from its copies. If no node has the image yet, the node with
    /// the data reports it later.
    async fn check_image_volumes(
        &self,
        project: &Project,
        sets: &[DataSet],
    ) -> Result<(), AgentError> {
        let mut users = BTreeMap::<_, Vec<_>>::new();
        for set in sets.iter().filter(|set| set.protection.promises_copies()) {
            let services = set.services.iter();
            for service in services.filter_map(|name| project.any_service(name)) {
                let build = project.builds.get(&service.name);
                let image = (names::image(project, service), build.map(|build| &build.id));
                users.entry(image).or_default().push((set, service));
            }
        }
        let checks = users.iter().map(|((image, _), users)| async move {
            let build = users
                .first()
                .and_then(|(_, service)| project.builds.get(&service.name));
            let targets = self.image_volumes(image, build).await;
            for (set, service) in users {
                let is_hiding = |t: &&String| content::hides_data(project, set, service, t);
                if let Some(target) = targets.iter().find(is_hiding) {
                    let problem = content::uncovered(&service.name, target);
                    return Err(AgentError::failed(problem.text).help(problem.fix));
                }
            }
            Ok(())
        });
        join_all(checks).await.into_iter().collect()
    }

    /// The paths of an image's `VOLUME`. None if neither this node nor one that has the build can tell.
    async fn image_volumes(&self, image: &str, build: Option<&ImageBuild>) -> Vec<String> {
        let nodes = &self.context.nodes;
        let mut having = nodes.remaining();
        having.retain(|node| {
            let report = nodes.report_of(node).unwrap_or_default();
            let mut images = report.images.iter();
            node.me
                || node.may_answer()
                    && images.any(|i| build.is_some_and(|b| b.fingerprint == i.fingerprint))
        });
        having.sort_by_key(|node| !node.me);
        for node in having.iter().take(2) {
            let read = async {
                let engine = self.context.engine_on(node).await.ok()?;
                let reference = match build {
                    Some(build) => engine.find_build(image, build).await.ok()??.0,
                    None => image.to_owned(),
                };
                engine.image_volumes(&reference).await.ok()
            };
            if let Ok(Some(targets)) = tokio::time::timeout(IMAGE_TIMEOUT, read).await {
                return targets;
            }
        }
        Vec::new()
    }

    /// Gets the images of some services from other nodes or registries, so that they could start here.
    pub(crate) async fn fetch_images_of(
        &self,
        project: &Project,
        services: &[&str],
    ) -> Result<(), AgentError> {
        let engine = self.context.engine()?;
        let seen = observe(&engine, &project.name, Some(project), Extent::Project).await?;
        let missing = self.images.provide_builds(project, services, &seen).await;
        if let Some(failure) = missing.into_values().next() {
            return Err(failure);
        }
        self.images
            .fetch_missing(project, services, &seen)
            .await
            .map(drop)
    }
}
