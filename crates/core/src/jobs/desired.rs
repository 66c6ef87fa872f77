//! Jobs in the desired state of a stack.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_compose::job::{has_job_mode, jobs_of};
use wharfie_compose::model::{Project, Service};
use wharfie_time::Millis;

use super::Ledger;
use super::before_rollout::has_job;
use crate::model::desired::JobVersion;
use crate::model::job_task::RunState;
use crate::model::names::JOB_SUFFIX;
use crate::model::{extension, services};
use crate::{Intent, Stack};

/// Sets the versions of a stack's jobs after a request. `ledger` finds a job's ledger.
pub fn update_versions(
    stack: &mut Stack,
    before: Option<&Stack>,
    intent: &Intent,
    ledger: impl Fn(&str) -> Ledger,
    now: Millis,
) {
    let project = &stack.project;
    let selected = match intent {
        Intent::Up { options, .. } if !options.selects_nothing() => {
            crate::model::select::selection(project, &options.services, options.no_deps)
                .unwrap_or_default()
        }
        _ => BTreeMap::new(),
    };
    let mut versions = BTreeMap::new();
    for service in stack
        .services()
        .filter_map(|name| project.any_service(name))
    {
        for job in jobs_of(service) {
            let old = before.and_then(|b| b.job_versions.get(&job.name));
            let mut new = JobVersion {
                of: format!("{} {}", job.cron, job.time_zone),
                since: now,
                ..JobVersion::default()
            };
            let kept = if !job.cron.is_empty() || !has_job_mode(service) {
                old.filter(|old| {
                    old.of == new.of && old.since <= now + crate::cluster::clock::MAX_CLOCK_SKEW_MS
                })
            } else if selected.contains_key(service.name.as_str()) {
                let ledger = ledger(&super::key(&project.name, &job.name));
                services::split_revision(&services::revision(project, service))
                    .0
                    .clone_into(&mut new.of);
                let build = project.builds.get(&service.name);
                new.image = build.map(|b| b.id.clone()).unwrap_or_default();
                new.since = ledger.free_instant(now);
                old.filter(|old| {
                    let is_same_image =
                        old.image == new.image || old.image.is_empty() || new.image.is_empty();
                    let state = ledger.latest_since(old.since).map(super::Run::state);
                    let has_failed =
                        state.is_some_and(|s| s.has_ended() && s != RunState::Succeeded);
                    old.of == new.of && is_same_image && !has_failed
                })
            } else {
                // Only `up` runs a revision. An `undo` does not repeat an earlier one.
                new = JobVersion::default();
                old
            };
            let is_new = kept.is_none() && selected.contains_key(service.name.as_str());
            let mut version = kept.cloned().unwrap_or(new);
            if let Some(served) = job.name.strip_suffix(JOB_SUFFIX) {
                // A file may give a job of its own such a name.
                let begins_release =
                    is_new && intent.project().is_some_and(|p| has_job(&p, served));
                let is_settled =
                    selected.contains_key(served) || matches!(intent, Intent::Restore { .. });
                version.is_ahead = (version.is_ahead || begins_release) && !is_settled;
            }
            versions.insert(job.name, version);
        }
    }
    stack.job_versions = versions;
}

/// A job's service as an ordinary one, for placement and for the creation of a container.
#[must_use]
pub fn as_task(service: &Service) -> Service {
    let mut task = service.clone();
    if let Some(settings) = task
        .extensions
        .get_mut(extension::KEY)
        .and_then(|x| x.as_object_mut())
    {
        settings.remove("schedule");
    }
    let deploy = task.deploy.get_or_insert_default();
    deploy.mode = if deploy.mode.starts_with("global") {
        "global"
    } else {
        "replicated"
    }
    .to_owned();
    "no".clone_into(&mut task.restart);
    task.container_name.clear();
    task
}

/// The project of a stack with its running services and these others. A copy of all jobs may be thousands of times
/// larger.
#[must_use]
pub fn project_with(stack: &Stack, others: impl IntoIterator<Item = Service>) -> Project {
    let whole = &stack.project;
    let active = stack
        .active
        .iter()
        .filter_map(|name| whole.any_service(name));
    project_of(whole, active.cloned().chain(others))
}

/// A project that has only these services.
fn project_of(whole: &Project, services: impl Iterator<Item = Service>) -> Project {
    let services: BTreeMap<String, Service> = services.map(|s| (s.name.clone(), s)).collect();
    let builds = services
        .keys()
        .filter_map(|name| Some((name.clone(), whole.builds.get(name)?.clone())));
    Project {
        name: whole.name.clone(),
        builds: builds.collect(),
        services,
        networks: whole.networks.clone(),
        volumes: whole.volumes.clone(),
        secrets: whole.secrets.clone(),
        configs: whole.configs.clone(),
        extensions: whole.extensions.clone(),
        working_dir: whole.working_dir.clone(),
        files: whole.files.clone(),
        environment: whole.environment.clone(),
        proxies: whole.proxies.clone(),
        ..Project::default()
    }
}

/// A stack in which some of its jobs are ordinary services, for placement.
#[must_use]
pub fn stack_with<'a>(stack: &Stack, jobs: impl IntoIterator<Item = &'a Service>) -> Stack {
    with_project(stack, project_with(stack, jobs.into_iter().map(as_task)))
}

/// The same with only some services and jobs, which must share no pod, namespace or local volume with the others.
pub(crate) fn part_of(stack: &Stack, names: &BTreeSet<String>) -> Stack {
    let services = names.iter().filter_map(|name| {
        let service = stack.project.any_service(name)?;
        if stack.jobs.contains(name) {
            Some(as_task(service))
        } else {
            stack.active.contains(name).then(|| service.clone())
        }
    });
    with_project(stack, project_of(&stack.project, services))
}

fn with_project(stack: &Stack, project: Project) -> Stack {
    Stack {
        active: project.services.keys().cloned().collect(),
        project,
        scale: stack.scale.clone(),
        home: stack.home.clone(),
        ..Stack::default()
    }
}
