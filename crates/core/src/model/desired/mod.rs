//! Desired state of a stack, in the form in which it is stored and sent.

mod changes;
mod scale;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wharfie_compose::job::is_job;
use wharfie_compose::limits::{MAX_SERVICE_TASKS, MAX_STACK_TASKS, TooManyTasks};
use wharfie_compose::model::{ImageBuild, Mapping, Project, ProjectSource, Service, Variables};
use wharfie_time::Millis;

pub use changes::{changes, setting_changes};

use crate::NodeId;
use crate::cluster::site::StackSite;
use crate::model::adoption::Adopted;
use crate::model::observed::Observed;
use crate::model::origin::{Authorship, Commit, Origin};
use crate::model::refusal::Refusal;
use crate::model::requirements::{self, Requirement};
use crate::model::select::selection;
use crate::model::services;
use crate::model::up_options::{Derived, UpOptions};

/// Attribute of a stored project with the level of the release that has written it. Versions before 0.3.0 set none.
const RULES: &str = "x-wharfie-rules";

/// A project with everything that the model's JSON leaves out, except variables that nothing refers
/// to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Definition {
    project: Project,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(deserialize_with = "wharfie_compose::model::deserialize_services")]
    disabled_services: BTreeMap<String, Service>,
    working_dir: PathBuf,
    files: Vec<PathBuf>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    environment: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    profiles: Vec<String>,
    /// IPAM options of networks, which docker compose's JSON leaves out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    ipam_options: BTreeMap<String, Mapping>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    builds: BTreeMap<String, ImageBuild>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    proxies: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    revisions: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<ProjectSource>,
    #[serde(skip_serializing_if = "Variables::is_empty")]
    variables: Variables,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    requires: BTreeMap<String, Requirement>,
}

impl Definition {
    /// The project of a definition that was stored, by any release. That of a request needs no migration.
    #[must_use]
    pub fn into_stored_project(self) -> Project {
        let is_current = self.project.extensions.contains_key(RULES);
        let mut project = Project::from(self);
        if !is_current {
            crate::model::migration::write_former_defaults(&mut project);
        }
        project
    }

    /// Sets the image that each service is created from.
    pub fn set_builds(&mut self, builds: BTreeMap<String, ImageBuild>) {
        self.builds = builds;
    }

    /// Sets the exceptions to the revisions of its services.
    pub fn set_revisions(&mut self, revisions: BTreeMap<String, String>) {
        self.revisions = revisions;
    }
}

impl From<&Project> for Definition {
    fn from(project: &Project) -> Self {
        let objects = project.secrets.values().chain(project.configs.values());
        let environment = objects
            .filter(|o| o.stored.is_none())
            .filter_map(|o| project.environment.get_key_value(&o.environment))
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect();
        let mut stored = project.clone();
        stored
            .extensions
            .insert(RULES.to_owned(), requirements::LEVEL.into());
        Self {
            disabled_services: project.disabled_services.clone(),
            working_dir: project.working_dir.clone(),
            files: project.files.clone(),
            environment,
            profiles: project.profiles.clone(),
            builds: project.builds.clone(),
            proxies: project.proxies.clone(),
            revisions: project.revisions.clone(),
            source: project.source.as_deref().cloned(),
            variables: project.variables.clone(),
            requires: requirements::by_service(project),
            ipam_options: project
                .networks
                .iter()
                .map(|(k, n)| (k.clone(), n.ipam.options.clone()))
                .filter(|(_, options)| !options.is_empty())
                .collect(),
            project: stored,
        }
    }
}

impl From<Definition> for Project {
    fn from(definition: Definition) -> Self {
        let mut project = definition.project;
        project.disabled_services = definition.disabled_services;
        for (name, service) in project
            .services
            .iter_mut()
            .chain(&mut project.disabled_services)
        {
            service.name.clone_from(name);
        }
        for (key, options) in definition.ipam_options {
            if let Some(network) = project.networks.get_mut(&key) {
                network.ipam.options = options;
            }
        }
        project.working_dir = definition.working_dir;
        project.files = definition.files;
        project.environment = definition.environment;
        project.profiles = definition.profiles;
        project.builds = definition.builds;
        project.proxies = definition.proxies;
        project.revisions = definition.revisions;
        project.source = definition.source.map(Arc::new);
        project.variables = definition.variables;
        project.extensions.remove(RULES);
        project.unknown_requirements = definition.requires;
        project
            .unknown_requirements
            .retain(|_, needed| needed.level > requirements::LEVEL);
        project
    }
}

mod full_project {
    use super::{Definition, Project};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(project: &Project, s: S) -> Result<S::Ok, S::Error> {
        Definition::from(project).serialize(s)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Project, D::Error> {
        Definition::deserialize(d).map(Definition::into_stored_project)
    }
}

/// Desired state of one stack.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Stack {
    /// The project. A service that an `up` left out has the definition of the last `up` that
    /// included it.
    #[serde(with = "full_project")]
    pub project: Project,
    /// Services that should run.
    #[serde(default)]
    pub active: BTreeSet<String>,
    /// Services that are jobs. They are not `active`: between runs they have no tasks, and cost nothing.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub jobs: BTreeSet<String>,
    /// The version of each job, by its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub job_versions: BTreeMap<String, JobVersion>,
    /// Number of containers by service, where it differs from the file.
    #[serde(default)]
    pub scale: BTreeMap<String, u32>,
    /// The services whose number is from `wharfie scale`. It lasts until the number in the file changes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub scaled: BTreeSet<String>,
    /// Stopped tasks (see [`task`]) that should stay stopped.
    #[serde(default)]
    pub halted: BTreeSet<String>,
    /// Ids of the project's builds, by image name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<String, String>,
    /// Id of the node where `up` ran, which has the project's files; empty while there is only one
    /// node.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    pub home: NodeId,
    /// Whether its networks are cluster networks: there were several nodes when it was started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub spread: bool,
    /// Where its published ports and private names stay. Unset if it has none, or has had no `up` since it can have a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<StackSite>,
    /// Containers and networks that `wharfie import` has taken over.
    #[serde(default, skip_serializing_if = "Adopted::is_empty")]
    pub adopted: Adopted,
    /// The commit that it runs, if it follows a git repository or has followed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// How this version came about.
    #[serde(default, skip_serializing_if = "Authorship::is_empty")]
    pub authorship: Authorship,
}

/// Key of a task within its stack: `service/number`.
#[must_use]
pub fn task(service: &str, number: u32) -> String {
    format!("{service}/{number}")
}

/// The service in a task's key.
#[must_use]
pub fn service_of(task: &str) -> &str {
    task.rsplit_once('/').map_or(task, |(service, _)| service)
}

impl Stack {
    /// The desired state after an `up`, given the one before.
    ///
    /// # Errors
    /// [`Refusal::NoSuchService`] or [`Refusal::TooManyTasks`].
    pub fn after_up(
        before: Option<&Self>,
        project: &Project,
        options: &UpOptions,
        observed: &Observed,
    ) -> Result<Self, Refusal> {
        if let Some(before) = before
            && options.is_scale
        {
            return before.with_scale(&options.scale);
        }
        if let Some(before) = before
            && options.is_revision()
        {
            let mut stack = Self {
                project: project.clone(),
                ..before.clone()
            };
            stack
                .halted
                .retain(|task| !options.services.iter().any(|name| name == service_of(task)));
            stack.scaled = before.kept_scale(project).into_keys().collect();
            stack
                .scale
                .retain(|name, _| options.scale.contains_key(name));
            stack.check_task_limits()?;
            return Ok(stack);
        }
        let selected = selection(project, &options.services, options.no_deps)?;
        let mut stack = Self {
            project: project.clone(),
            active: selected.keys().map(|s| (*s).to_owned()).collect(),
            adopted: Self::adopted_after(before, options),
            ..Self::default()
        };

        for (service, count) in &options.scale {
            if stack.active.contains(service) {
                stack.scale.insert(service.clone(), *count);
            }
        }
        if let Some(before) = before {
            stack.images.clone_from(&before.images);
            stack.spread = before.spread;
            stack.site.clone_from(&before.site);
            stack.keep_others(before, options.no_recreate);
            let is_same = |name: &&String| stack.scale.get(*name) == before.scale.get(*name);
            stack.scaled = before.scaled.iter().filter(is_same).cloned().collect();
        }
        stack.check_task_limits()?;
        if options.no_start {
            let containers = observed.containers.iter().filter(|c| !c.oneoff);
            let running: BTreeSet<String> = containers
                .filter(|c| c.is_running())
                .map(|c| task(&c.service, c.number))
                .collect();
            for name in selected.keys() {
                let tasks = (1..=stack.count(name)).map(|n| task(name, n));
                stack.halted.extend(tasks.filter(|t| !running.contains(t)));
            }
        }
        let is_job = |name: &String| stack.project.any_service(name).is_some_and(is_job);
        (stack.jobs, stack.active) = std::mem::take(&mut stack.active)
            .into_iter()
            .partition(is_job);
        Ok(stack)
    }

    /// The commit that it runs, unless a user has deployed it by hand.
    #[must_use]
    pub fn running_commit(&self) -> Option<&Commit> {
        self.origin.as_ref()?.running.as_ref()
    }

    /// Whether it asks for the same as another version. Two deployments of one commit with the same variables do,
    /// although each has its own node, builds and encrypted secrets.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let commits = self.running_commit().zip(other.running_commit());
        let is_same_commit =
            commits.is_some_and(|(a, b)| (&a.repository, &a.id) == (&b.repository, &b.id));
        let [variables, other_variables] =
            [self, other].map(|stack| stack.project.source.as_ref().map(|s| &s.variables));
        let has_same_tasks = (&self.active, &self.jobs, &self.scale, &self.halted)
            == (&other.active, &other.jobs, &other.scale, &other.halted);
        let has_same_variables =
            variables == other_variables && self.project.variables == other.project.variables;
        let by_same_author = Self {
            authorship: other.authorship.clone(),
            ..self.clone()
        };
        by_same_author == *other || is_same_commit && has_same_variables && has_same_tasks
    }

    /// Notes how this version came about, unless it is the same as the one `before`.
    pub fn sign(&mut self, before: Option<&Self>, user: String, derived: Option<&Derived>) {
        self.authorship = before.map_or_default(|before| before.authorship.clone());
        if before != Some(self) {
            let promotion = match derived {
                Some(Derived::Promotion(promotion)) => Some(promotion.clone()),
                _ => None,
            };
            self.authorship = Authorship { user, promotion };
        }
    }

    /// The adopted containers and networks after an `up`. Entries are never dropped: a node that is away may still have
    /// their containers.
    pub(crate) fn adopted_after(before: Option<&Self>, options: &UpOptions) -> Adopted {
        let earlier = before.map(|stack| stack.adopted.clone());
        earlier.unwrap_or_default().with(&options.adopt)
    }

    /// Names of the services that may have containers: the active ones, and the jobs.
    pub fn services(&self) -> impl Iterator<Item = &String> + Clone {
        self.active.iter().chain(&self.jobs)
    }

    /// Keeps the services that this `up` does not select. With `include_selected`, the selected
    /// ones keep their definition too.
    fn keep_others(&mut self, before: &Self, include_selected: bool) {
        for name in before.services() {
            let selected = self.active.contains(name);
            let Some(service) = before.project.any_service(name) else {
                continue;
            };
            if self.project.any_service(name).is_none() || (selected && !include_selected) {
                continue;
            }
            self.project.disabled_services.remove(name);
            self.project.services.insert(name.clone(), service.clone());
            let builds = &mut self.project.builds;
            match before.project.builds.get(name) {
                Some(build) => {
                    builds.insert(name.clone(), build.clone());
                }
                None => {
                    builds.remove(name);
                }
            }
            self.active.insert(name.clone());
            if !selected && let Some(count) = before.scale.get(name) {
                self.scale.insert(name.clone(), *count);
            }
            if !selected {
                let halted = before.halted.iter().filter(|t| service_of(t) == name);
                self.halted.extend(halted.cloned());
            }
            self.copy_resources(&before.project, service);
        }
    }

    /// Copies what a service of an earlier file refers to.
    fn copy_resources(&mut self, from: &Project, service: &Service) {
        fn copy<T: Clone>(
            to: &mut BTreeMap<String, T>,
            from: &BTreeMap<String, T>,
            keys: impl Iterator<Item = String>,
        ) {
            for key in keys {
                if let (Some(value), false) = (from.get(&key), to.contains_key(&key)) {
                    to.insert(key, value.clone());
                }
            }
        }
        let to = &mut self.project;
        copy(
            &mut to.networks,
            &from.networks,
            service.networks.keys().cloned(),
        );
        let volumes = service.volumes.iter().map(|m| m.source.clone());
        copy(&mut to.volumes, &from.volumes, volumes);
        let secrets = service.secrets.iter().map(|s| s.source.clone());
        copy(&mut to.secrets, &from.secrets, secrets);
        let configs = service.configs.iter().map(|s| s.source.clone());
        copy(&mut to.configs, &from.configs, configs);
        for (name, value) in &from.environment {
            let values = &mut to.environment;
            values.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }

    /// Number of containers that a service should have; 0 if it should not run.
    ///
    /// Earlier versions had no limits, and may have stored any number. Callers allocate memory for each task, so the
    /// result stays within the limits. The planner refuses such a stack, so its containers stay as they are.
    #[must_use]
    pub fn count(&self, service: &str) -> u32 {
        if !self.active.contains(service) {
            return 0;
        }
        let requested = |name: &str| {
            services::requested_tasks(&self.project, &self.scale, name).min(MAX_SERVICE_TASKS)
        };
        let total = || {
            self.active
                .iter()
                .map(|name| u64::from(requested(name)))
                .sum::<u64>()
        };
        let services = u32::try_from(self.active.len()).unwrap_or(u32::MAX);
        let equal_share = (MAX_STACK_TASKS / services).max(1);
        match requested(service) {
            count if count > equal_share && total() > MAX_STACK_TASKS.into() => equal_share,
            count => count,
        }
    }

    /// Checks the number of tasks of services and jobs.
    ///
    /// # Errors
    /// The limit that they exceed.
    pub fn check_task_limits(&self) -> Result<(), TooManyTasks> {
        let services = self.services().map(String::as_str);
        services::check_task_limits(&self.project, &self.scale, services)
    }

    /// Removes services from the desired state.
    pub fn drop_services(&mut self, services: &[String]) {
        self.active.retain(|s| !services.contains(s));
        self.jobs.retain(|s| !services.contains(s));
        self.scale.retain(|s, _| !services.contains(s));
        self.scaled.retain(|s| !services.contains(s));
        self.halted
            .retain(|t| !services.iter().any(|s| s == service_of(t)));
    }

    /// Options of an `up` that applies the desired state and changes nothing else.
    #[must_use]
    pub fn options(&self) -> UpOptions {
        UpOptions {
            services: self.active.iter().cloned().collect(),
            no_deps: true,
            scale: self.scale.clone(),
            no_build: true,
            keep_images: true,
            adopt: self.adopted.clone(),
            ..UpOptions::default()
        }
    }
}

/// The schedule or revision that a job has, and since when. Earlier instants are not due.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobVersion {
    /// The schedule, or the revision of a job that runs once for each.
    pub of: String,
    /// Id of the image of that revision, if it is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    /// When the job got it; 0 for a revision that is not to run.
    pub since: Millis,
    /// Whether it is the `before-rollout` of a release that has yet to reach its service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_ahead: bool,
}
