//! `x-wharfie.before-rollout`: a job that runs once for each revision of a service, before the service is updated.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::json;
use wharfie_compose::model::{Condition, Hook, PreStart, Project, Service};
use wharfie_time::Millis;

use super::{Ledger, Ledgers, RunState};
use crate::model::condition::{self, Code, Subject};
use crate::model::names::JOB_SUFFIX;
pub use crate::model::names::job_name;
use crate::model::refusal::Refusal;
use crate::model::report::Report;
use crate::model::select::{dependents_first, selection};
use crate::model::up_options::{Derived, UpOptions};
use crate::model::{extension, services};
use crate::stack::pre_start;
use crate::stack::reconcile::meets_condition;
use crate::stack::rollout::REPORT_GRACE_MS;
use crate::{ClusterSnapshot, Health, Intent, Stack};

/// The command that runs before a service is rolled out.
#[must_use]
pub fn command(project: &Project, service: &Service) -> Option<Vec<String>> {
    Vec::deserialize(extension::setting(project, service, "before-rollout")?)
        .ok()
        .filter(|words| !words.is_empty())
}

/// Whether [`expand`] gives a service a job.
pub(super) fn has_job(project: &Project, service: &str) -> bool {
    let service = project.any_service(service);
    service.is_some_and(|service| command(project, service).is_some())
}

/// Gives each job the build of its service. A release that has failed in its job has left that with another one.
pub fn share_builds(project: &mut Project) {
    for (name, build) in project.builds.clone() {
        if has_job(project, &name)
            && let Some(of_job) = project
                .builds
                .get_mut(&job_name(&name))
                .filter(|of_job| of_job.id != build.id)
        {
            *of_job = build;
        }
    }
}

/// Adds the jobs to a project. Returns the services whose jobs an `up` waits for, each after its dependencies.
///
/// # Errors
/// A service has the name of such a job, or a selected service does not exist.
pub fn expand(project: &mut Project, options: &UpOptions) -> Result<Vec<String>, Refusal> {
    let selected = selection(project, &options.services, options.no_deps)?;
    let (mut jobs, mut awaited) = (Vec::new(), Vec::new());
    let enabled = dependents_first(project)
        .into_iter()
        .rev()
        .map(|name| &project.services[name]);
    for service in enabled.chain(project.disabled_services.values()) {
        let name = service.name.as_str();
        let Some(command) = command(project, service) else {
            continue;
        };
        if project.any_service(&job_name(name)).is_some() {
            let why = format!("has the name of the `before-rollout` job of {name}: rename it");
            return Err(Refusal::Job {
                service: job_name(name),
                why,
            });
        }
        let step = PreStart {
            hook: Hook {
                command: Some(command),
                ..Hook::default()
            },
            ..PreStart::default()
        };
        let mut job = pre_start::as_service(project, service, &step, &job_name(name));
        job.entrypoint.clone_from(&service.entrypoint);
        job.build.clone_from(&service.build);
        "replicated-job".clone_into(&mut job.deploy.get_or_insert_default().mode);
        let settings = job
            .extensions
            .entry(extension::KEY.to_owned())
            .or_insert_with(|| json!({}));
        for key in ["notify", "volumes", "wait-for"] {
            if let Some(value) = extension::setting(project, service, key) {
                settings[key] = value.clone();
            }
        }
        jobs.push((project.services.contains_key(name), job));
        if selected.contains_key(name) && !options.no_start && !options.selects_nothing() {
            awaited.push(name.to_owned());
        }
    }
    for (is_enabled, job) in jobs {
        let services = if is_enabled {
            &mut project.services
        } else {
            &mut project.disabled_services
        };
        services.insert(job.name.clone(), job);
    }
    Ok(awaited)
}

/// Removes the jobs that [`expand`] has added.
pub fn collapse(project: &mut Project) {
    let all = project
        .services
        .values()
        .chain(project.disabled_services.values());
    let with_job = all.filter(|service| command(project, service).is_some());
    for job in Vec::from_iter(with_job.map(|service| job_name(&service.name))) {
        project.services.remove(&job);
        project.disabled_services.remove(&job);
    }
}

/// The request that brings up a job alone, with those of its dependencies that do not run well.
#[must_use]
pub fn first_step(
    project: &Project,
    job: &str,
    options: &UpOptions,
    snapshot: &ClusterSnapshot,
) -> Intent {
    let before = snapshot
        .stored
        .stacks
        .get(&project.name)
        .map(|entry| &*entry.stack);
    let is_well = |service: &str| {
        let is_one_shot = project.is_one_shot(service);
        let mut tasks = super::placement::tasks_of(snapshot, &project.name, service);
        let is_desired = before.is_some_and(|b| {
            b.active.contains(service)
                && !b.halted.contains(&crate::model::desired::task(service, 1))
        });
        let dependency = project
            .any_service(job)
            .and_then(|job| job.depends_on.get(service));
        is_desired
            && tasks.any(|(_, c)| match dependency {
                // A running container may lack the health check that this request adds.
                Some(how) if how.required && how.condition == Condition::Healthy => {
                    meets_condition(how.condition, &c.into())
                }
                _ => {
                    c.state == crate::State::Running
                        && matches!(c.health, Health::None | Health::Healthy)
                        || is_one_shot && c.exit_code == Some(0)
                }
            })
    };
    let selected = selection(project, &options.services, options.no_deps).unwrap_or_default();
    let needed = selection(project, &[job.to_owned()], false)
        .unwrap_or_default()
        .into_keys();
    let services =
        needed.filter(|name| *name == job || selected.contains_key(name) && !is_well(name));
    let options = UpOptions {
        services: services.map(str::to_owned).collect(),
        no_deps: true,
        no_recreate: options.no_recreate,
        scale: options.scale.clone(),
        timeout: options.timeout,
        commit: options.commit.clone(),
        derived: options.derived.as_ref().map(|_| Derived::Job),
        ..UpOptions::default()
    };
    let mut project = project.clone();
    if let Some(before) = before {
        // If the job fails, the services keep what they were loaded from.
        project.source.clone_from(&before.project.source);
        project.variables.clone_from(&before.project.variables);
        // The services that the request drops serve until the job has succeeded.
        for service in before
            .services()
            .filter_map(|name| before.project.any_service(name))
        {
            if project.any_service(&service.name).is_none() {
                project
                    .disabled_services
                    .insert(service.name.clone(), service.clone());
            }
        }
        hold_revisions(&mut project, before, &options);
    }
    Intent::Up {
        project: Box::new((&project).into()),
        options,
    }
}

/// The `before-rollout` jobs that an `up` selects, and whose run has yet to start. `stack` is the desired state after it,
/// and `ledger` finds a job's ledger.
pub fn due_jobs(
    stack: &Stack,
    options: &UpOptions,
    ledger: impl Fn(&str) -> Ledger,
) -> Vec<String> {
    let project = &stack.project;
    let all = project
        .services
        .values()
        .chain(project.disabled_services.values());
    let with_job = all.filter(|service| command(project, service).is_some());
    let is_due = |job: &String| {
        let Some(version) = stack.job_versions.get(job) else {
            return false;
        };
        let ledger = ledger(&super::key(&project.name, job));
        let run = ledger.latest_since(version.since);
        run.is_none_or(|run| run.state() == RunState::Waiting)
    };
    with_job
        .map(|service| job_name(&service.name))
        .filter(|job| options.services.contains(job) && is_due(job))
        .collect()
}

/// The condition of a release whose command has ended between the start of its jobs and its rollouts. `ledgers` are those of all
/// jobs, and `reports` those of the nodes that answer.
#[must_use]
pub fn unfinished(
    stack: &Stack,
    ledgers: &Ledgers,
    reports: &[Arc<Report>],
    now: Millis,
) -> Option<condition::Condition> {
    let name = &stack.project.name;
    let mut services = Vec::new();
    for (job, version) in stack.job_versions.iter().filter(|(_, v)| v.is_ahead) {
        let run = Ledger::of(ledgers, &super::key(name, job)).latest_since(version.since)?;
        let is_due = match run.outcome() {
            // A failure has an alarm of its own.
            Some(end) => end.state == RunState::Succeeded,
            // The report that names the command may be on its way.
            None => now - run.assigned? >= REPORT_GRACE_MS,
        };
        if !is_due {
            return None;
        }
        services.push(job.strip_suffix(JOB_SUFFIX)?);
    }
    if services.is_empty() || reports.iter().any(|report| report.releasing.contains(name)) {
        return None;
    }
    let text = format!(
        "stack {name}: a release was interrupted after the start of its `before-rollout`: {} was not rolled out",
        services.join(" and ")
    );
    let fix = format!(
        "repeat its command, such as `wharfie up -d`; the job does not run again. `wharfie -p {name} undo` gives the release up"
    );
    Some(condition::Condition::new(
        Subject::Stack(name.clone()),
        Code::ReleaseUnfinished,
        text,
        fix,
    ))
}

/// Keeps the revisions of the services that a request leaves out, although their secrets and configs change with it.
fn hold_revisions(project: &mut Project, before: &Stack, options: &UpOptions) {
    let Ok(Stack {
        project: mut after, ..
    }) = Stack::after_up(Some(before), project, options, &Default::default())
    else {
        return;
    };
    let others = before
        .active
        .iter()
        .filter(|name| !options.services.contains(name));
    let mut others: Vec<&Service> = others
        .filter_map(|name| before.project.any_service(name))
        .collect();
    // The revision of a pod's owner covers those of its sidecars.
    others.sort_by_key(|service| extension::pod(service).is_none());
    for service in others {
        let [old, new] = [&before.project, &after].map(|p| {
            services::split_revision(&services::revision(p, service))
                .0
                .to_owned()
        });
        if old != new {
            after
                .revisions
                .insert(format!("{}{new}", services::HELD), old);
        }
    }
    project.revisions = after.revisions;
}
