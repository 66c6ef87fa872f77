//! What stacks have to know about protected data. The module `data` is above this one, and answers through [`DataGuard`].

use std::sync::Arc;

use futures_util::future::BoxFuture;
use wharfie_compose::model::{Project, Service};
use wharfie_core::data::{self, BACKUP_PASSWORD, DATA_LEVEL};
use wharfie_core::needs::Need;
use wharfie_core::secrets::own_name;
use wharfie_core::{Plan, Stack, protection};
use wharfie_host::{Engine, Error};

use super::StackManager;
use super::apply::{Extent, observe};
use crate::error::AgentError;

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
        let (guard, stack, engine) = (
            self.data_guard.get().cloned(),
            stack.to_owned(),
            engine.clone(),
        );
        move |service, name| {
            let special = special(service, name);
            let Some(guard) = guard.clone().filter(|guard| guard.guards(&stack, service)) else {
                return special;
            };
            let (engine, name) = (engine.clone(), name.to_owned());
            let start =
                special.unwrap_or_else(|| Box::pin(async move { engine.start(&name).await }));
            Some(guard.start(stack.clone(), service.to_owned(), start))
        }
    }

    /// Refuses a stack whose data could not be protected as its file says.
    pub(super) fn check_protection(&self, stack: &Stack) -> Result<(), AgentError> {
        let name = &stack.project.name;
        if !protection::is_used_in(&stack.project) {
            return Ok(());
        }
        data::check(stack)?;
        let older = self.context.below_level(DATA_LEVEL, false);
        if !older.is_empty() {
            return Err(AgentError::failed(format!(
                "stack {name} asks for copies of its data, which the version of wharfie on {} cannot make",
                older.join(" and ")
            ))
            .help("upgrade all nodes first: `wharfie node upgrade`"));
        }
        if data::sets(stack)
            .iter()
            .all(|set| set.protection.backup().is_none())
        {
            return Ok(());
        }
        let password = own_name(name, BACKUP_PASSWORD);
        if !self.secrets.exists(&password) {
            return Err(AgentError::failed(format!("stack {name} asks for backups, and there is no secret {password}")).help(format!(
                "`wharfie secret create {password} FILE` creates it. Keep the password outside of the cluster too: no backup opens without it"
            )));
        }
        if !self.secrets.has_recovery_key() {
            return Err(AgentError::failed(format!(
                "the backups of stack {name} include its secrets, which needs a recovery key"
            ))
            .help("`wharfie secret recovery-key` creates it"));
        }
        Ok(())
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
