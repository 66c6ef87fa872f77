//! Keeps services from starting with data that is not this node's to use, or with none although there is some.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use wharfie_compose::model::{Project, Service};
use wharfie_core::data::{self, DataSet, Term};
use wharfie_core::model::labels::PROJECT;
use wharfie_core::model::protection::{self, is_path};
use wharfie_core::stack::needs::Need;
use wharfie_core::support::shell::quote;
use wharfie_core::{NodeName, Operation, Plan, Stack};

use super::DataManager;
use crate::error::AgentError;
use crate::stacks::{DataGuard, Start};

/// How long a refusal to create a volume holds its services back, before the repository is asked again.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(15);

impl DataManager {
    /// The terms of the data that a service has to be next to.
    fn terms_of(&self, stack: &str, service: &str) -> Vec<Term> {
        let terms = self.context.cache.all_terms();
        let entry = if terms.0.is_empty() {
            None
        } else {
            self.context.cache.stack(stack)
        };
        let Some(entry) = entry else {
            return Vec::new();
        };
        let project = &entry.stack.project;
        let mut members = project
            .any_service(service)
            .map(|s| data::members_of(project, s))
            .unwrap_or_default();
        let sets = self.copied_sets();
        let own = sets
            .iter()
            .filter(|set| set.stack == stack && set.services.contains(service));
        members.extend(own.flat_map(|set| set.members.clone()));
        let is_used = |term: &&Term| {
            members
                .iter()
                .any(|member| terms.with(stack, member).any(|t| t == *term))
        };
        let used = terms.0.values().filter(is_used);
        used.filter(|term| self.decides_starts(term))
            .cloned()
            .collect()
    }

    /// Why a member that does not exist must not be created.
    async fn check_new(
        &self,
        stack: &str,
        member: &String,
        sets: &[DataSet],
    ) -> Result<(), AgentError> {
        let node = self.context.nodes.me().name;
        let quoted = quote(member);
        let terms = self.context.cache.all_terms();
        let has_copies = |term: &&Term| !term.is_default || self.has_default_copy(term);
        if let Some(term) = terms.with(stack, member).find(has_copies) {
            let give_up = if is_path(member) && term.is_default {
                format!("`mkdir {quoted}`")
            } else if is_path(member) {
                format!("`mkdir {quoted}` and `wharfie volume accept {quoted}`")
            } else {
                format!("`wharfie volume rm {quoted}`")
            };
            let name = quote(term.members.first().unwrap_or(member));
            let failure = AgentError::failed(format!(
                "{member} is missing on {node}, and has standby copies"
            ))
            .help(format!(
                "`wharfie volume promote {name}` starts from a copy. To start empty: {give_up}"
            ));
            self.show_missing(term, &failure);
            return Err(failure);
        }
        // A volume is gone for good, while a path may be on a disk that is not mounted.
        if !is_path(member) {
            self.forget_content(std::slice::from_ref(member)).await?;
        }
        let set = sets.iter().find(|set| set.members.contains(member));
        let Some((set, backup)) = set.and_then(|set| Some((set, set.protection.backup()?))) else {
            return Ok(());
        };
        self.check_first_distance(set, &backup).await?;
        let create = if is_path(member) {
            format!("mkdir -p {quoted}")
        } else {
            format!("docker volume create --label {PROJECT}={stack} {quoted}")
        };
        let to_start_empty = format!("To start empty, run `{create}` on {node}");
        match self.has_backup(set, &backup, member).await {
            Ok(false) => Ok(()),
            Ok(true) => Err(AgentError::failed(format!(
                "{member} does not exist, and {} has a backup of it",
                backup.repository
            ))
            .help(format!(
                "`wharfie volume restore --backup {quoted}` brings it back. {to_start_empty}"
            ))),
            Err(failure) => Err(AgentError::failed(format!(
                "{member} does not exist, and may have a backup: {}",
                failure.what
            ))
            .help(format!(
                "{}. {to_start_empty}",
                failure.help.as_deref().unwrap_or("fix the cause")
            ))),
        }
    }

    /// The volumes with backups that the Engine would create for the containers of a plan, since they were removed after it
    /// was made. The directories of the others are remembered for the start of those containers.
    async fn vanished_volumes(
        &self,
        project: &Project,
        plan: &Plan,
        sets: &[DataSet],
    ) -> Result<Vec<String>, AgentError> {
        let created = plan.steps.iter().filter_map(|step| match &step.operation {
            Operation::CreateContainer { service, .. }
            | Operation::RecreateContainer { service, .. } => project.any_service(service),
            _ => None,
        });
        let mounted =
            BTreeSet::from_iter(created.flat_map(|service| data::members_of(project, service)));
        let backed_up = sets.iter().filter(|set| self.has_backups(set));
        let mut vanished = Vec::new();
        for member in backed_up.flat_map(|set| &set.members) {
            if !is_path(member) && mounted.contains(member) && !self.note_directory(member).await? {
                vanished.push(member.clone());
            }
        }
        Ok(vanished)
    }

    /// The volumes that a plan creates, and the missing paths that the Engine would create for it.
    async fn new_members(&self, project: &Project, plan: &Plan, sets: &[DataSet]) -> Vec<String> {
        let mut members = Vec::new();
        for step in &plan.steps {
            match &step.operation {
                Operation::CreateVolume { name, .. } => members.push(name.clone()),
                Operation::CreateContainer { service, .. }
                | Operation::RecreateContainer { service, .. }
                | Operation::RestartContainer { service, .. }
                | Operation::StartContainer { service, .. } => {
                    let own = sets
                        .iter()
                        .filter(|set| set.stack == project.name && set.services.contains(service));
                    for path in own
                        .flat_map(|set| &set.members)
                        .filter(|member| is_path(member))
                    {
                        if !members.contains(path)
                            && !tokio::fs::try_exists(path).await.unwrap_or(false)
                        {
                            members.push(path.clone());
                        }
                    }
                }
                _ => {}
            }
        }
        members
    }
}

impl DataGuard for DataManager {
    fn need(&self, project: &Project, service: &Service) -> Option<Need> {
        let mut terms = self.terms_of(&project.name, &service.name).into_iter();
        if let Some(text) = terms.find_map(|term| self.obstacle(&term)) {
            return Some(Need::Data(text));
        }
        let mut volumes = service
            .volumes
            .iter()
            .filter_map(|m| project.volumes.get(&m.source));
        if let Some(volume) = volumes.find(|volume| self.is_unmounted(&volume.name)) {
            let name = &volume.name;
            return Some(Need::Data(format!(
                "the btrfs file system of {name} to be mounted"
            )));
        }
        let state = self.state();
        if state.installs.is_empty() && state.refusals.is_empty() {
            return None;
        }
        let mut restored = state.installs.values().flat_map(|i| &i.replaced.members);
        let is_mounted =
            |m: &&String| super::tasks::mounts(project, &service.name, std::slice::from_ref(*m));
        if let Some(member) = restored.find(is_mounted) {
            return Some(Need::Data(format!("{member}, which is being restored")));
        }
        let mut members = data::members_of(project, service).into_iter();
        members.find_map(|member| {
            let (at, why) = state.refusals.get(&member)?;
            (at.elapsed() < REFUSAL_LIFETIME && !self.has_appeared(&member))
                .then(|| Need::Data(format!("its data: {why}")))
        })
    }

    fn check_plan<'a>(
        self: Arc<Self>,
        project: &'a Project,
        plan: &'a Plan,
    ) -> BoxFuture<'a, Result<(), AgentError>> {
        Box::pin(async move {
            if !protection::is_used_in(project) && self.context.cache.all_terms().0.is_empty() {
                return Ok(());
            }
            let stack = self.context.cache.desired(&project.name);
            let mut sets = data::sets(&stack);
            sets.extend(data::default_copies::default_sets(&stack));
            let mut members = BTreeSet::from_iter(self.new_members(project, plan, &sets).await);
            members.extend(self.vanished_volumes(project, plan, &sets).await?);
            for member in members {
                if let Err(failure) = self.check_new(&project.name, &member, &sets).await {
                    self.state()
                        .refusals
                        .insert(member, (Instant::now(), failure.text()));
                    return Err(failure);
                }
                self.state().refusals.remove(&member);
            }
            Ok(())
        })
    }

    fn guards(&self, stack: &str, service: &str) -> bool {
        let is_guarded = |set: &DataSet| {
            set.services.contains(service) && (!set.btrfs.is_empty() || self.has_backups(set))
        };
        !self.terms_of(stack, service).is_empty()
            || self.pending_update(stack, service).is_some()
            || self.current_sets(stack).iter().any(is_guarded)
    }

    fn forget_refusals(&self, project: &Project) {
        let services = project.services.values();
        let members =
            Vec::from_iter(services.flat_map(|service| data::members_of(project, service)));
        self.state()
            .refusals
            .retain(|member, _| !members.contains(member));
    }

    fn nodes_without_restic(&self) -> BoxFuture<'_, Vec<NodeName>> {
        Box::pin(self.nodes_without_restic())
    }

    fn check_repositories<'a>(&'a self, stack: &'a Stack) -> BoxFuture<'a, Result<(), AgentError>> {
        Box::pin(async move {
            let current = self.current_sets(&stack.project.name);
            let place = |set: &DataSet| {
                let backup = set.protection.backup()?;
                Some((
                    set.name().to_owned(),
                    backup.repository,
                    backup.may_be_on_same_host,
                ))
            };
            for set in data::sets(stack) {
                // Backups that are being made go on, and `status` reports them.
                let is_in_use = current
                    .iter()
                    .any(|old| place(old) == place(&set) && self.has_backups(old));
                if !is_in_use && let Some(backup) = set.protection.backup() {
                    self.check_distance(&set, &backup).await?;
                }
            }
            Ok(())
        })
    }

    fn start(self: Arc<Self>, stack: String, service: String, start: Start) -> Start {
        Box::pin(async move {
            self.migrate_before_start(&stack, &service).await;
            let completed = self.complete_update_snapshot(&stack, &service).await;
            completed.map_err(|e| {
                let why = e.text();
                wharfie_host::Error::Local(format!(
                    "{service} is not updated without a snapshot: {why}"
                ))
            })?;
            // The Engine creates a volume with the container, if it was removed just before.
            for set in self.current_sets(&stack) {
                if set.services.contains(&service) && self.has_backups(&set) {
                    self.check_directories(&set).await.map_err(|e| {
                        wharfie_host::Error::Local(format!(
                            "{service} waits for its data: {}",
                            e.text()
                        ))
                    })?;
                }
            }
            let mut permits = Vec::new();
            for term in self.terms_of(&stack, &service) {
                let permit = self.permit_start(&term).await;
                permits.push(permit.map_err(|why| {
                    wharfie_host::Error::Local(format!("{service} waits for {why}"))
                })?);
            }
            start.await
        })
    }
}

impl DataManager {
    /// The sets of a stack with settings. [`Self::sets`] may not have those of a request yet.
    pub(super) fn current_sets(&self, stack: &str) -> Vec<DataSet> {
        let entry = self.context.cache.stack(stack);
        let entry = entry.filter(|entry| protection::is_used_in(&entry.stack.project));
        entry
            .map(|entry| data::sets(&entry.stack))
            .unwrap_or_default()
    }

    /// Whether the user has created a volume or a path that was missing.
    fn has_appeared(&self, member: &str) -> bool {
        if is_path(member) {
            return std::path::Path::new(member).exists();
        }
        let report = self.context.nodes.report();
        let report = report.borrow();
        report
            .volumes
            .as_ref()
            .is_some_and(|volumes| volumes.contains(member))
    }
}
