//! Plans `up`: creates containers, networks and volumes as the project defines them.

mod actions;
mod dependents;
mod handover;
mod networks;
mod previous;
mod starts;

use handover::{Removal, Removals};
pub use starts::{meets_condition, misses_condition};

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use wharfie_compose::model::{Condition, Port, Project, Service};
use wharfie_compose::volume_hash;

use super::images;
use crate::model::deploy_defaults;
use crate::model::labels;
use crate::model::names;
use crate::model::observed::{Container, Observed};
use crate::model::plan::{Operation, Plan, Swap};
use crate::model::pod;
use crate::model::published_port::{self, PublishedPort};
use crate::model::reason::Reason;
use crate::model::refusal::Refusal;
use crate::model::select::{dependencies_first, selection};
use crate::model::services;
use crate::model::shared_volume::solely_written;
use crate::model::up_options::UpOptions;
use crate::stack::pre_start;

/// What to do with the container of a task.
#[derive(Debug, Clone, PartialEq)]
enum TaskAction {
    /// It is up to date.
    Keep { running: bool },
    /// It does not exist.
    Create,
    /// It is outdated or unusable.
    Recreate {
        old: String,
        reason: Reason,
        swap: Swap,
    },
    /// It belongs to another node.
    Elsewhere,
}

struct Task<'a> {
    service: &'a Service,
    number: u32,
    name: String,
    action: TaskAction,
    container: Option<&'a Container>,
}

/// Positions of the items with a task number, in a list that is sorted by it; all positions if there is no number.
fn positions_of<T>(
    items: &[T],
    number: Option<u32>,
    number_of: impl Fn(&T) -> u32,
) -> Range<usize> {
    let Some(number) = number else {
        return 0..items.len();
    };
    let first = items.partition_point(|item| number_of(item) < number);
    first..items.partition_point(|item| number_of(item) <= number)
}

/// The containers of each service without one-off and previous ones, sorted by number.
fn group_by_service(observed: &Observed) -> BTreeMap<&str, Vec<&Container>> {
    let mut groups: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
    for container in observed.containers.iter().filter(|c| c.is_current()) {
        groups
            .entry(&container.service)
            .or_default()
            .push(container);
    }
    for containers in groups.values_mut() {
        containers.sort_by_key(|c| c.number);
    }
    groups
}

/// Plans `up`.
///
/// # Errors
/// A [`Refusal`] if something outside the plan is missing. Nothing must be done then.
pub fn up(project: &Project, observed: &Observed, options: &UpOptions) -> Result<Plan, Refusal> {
    let services = selection(project, &options.services, options.no_deps)?;
    services::check_task_limits(project, &options.scale, services.keys().copied())?;
    let mut planner = Planner {
        project,
        observed,
        options,
        plan: Plan::default(),
        changed_networks: BTreeSet::new(),
        removals: Removals::default(),
        containers: group_by_service(observed),
        previous: observed
            .containers
            .iter()
            .filter(|c| c.is_previous())
            .collect(),
        container_ids: observed.containers.iter().map(|c| c.id.as_str()).collect(),
        restarted_with: dependents::restarted_with(&services),
    };
    planner.handle_orphans();
    let image_steps = planner.plan_images(&services)?;
    planner.find_changed_networks(&services)?;
    let order = dependencies_first(services.keys().copied(), |name| {
        services.get(name).map_or_else(Vec::new, |s| {
            s.depends_on.keys().map(String::as_str).collect()
        })
    });
    let mut tasks: BTreeMap<&str, Vec<Task>> = BTreeMap::new();
    let mut surplus: Vec<&Container> = Vec::new();
    for name in &order {
        let list = planner.decide_tasks(services[name], &tasks, &mut surplus)?;
        tasks.insert(name, list);
        planner.remove_previous(name);
    }
    planner.plan_steps(&services, &order, &tasks, &surplus, &image_steps)?;
    Ok(planner.plan)
}

struct Planner<'a> {
    project: &'a Project,
    observed: &'a Observed,
    options: &'a UpOptions,
    plan: Plan,
    /// Names of networks that are recreated. Their containers have to be recreated too.
    changed_networks: BTreeSet<&'a str>,
    /// Containers that the plan removes.
    removals: Removals<'a>,
    /// The observed containers of each service, sorted by number.
    containers: BTreeMap<&'a str, Vec<&'a Container>>,
    /// The containers that rollouts have replaced and kept.
    previous: Vec<&'a Container>,
    /// Ids of all observed containers.
    container_ids: BTreeSet<&'a str>,
    /// The services that restart when a service is recreated, by its name.
    restarted_with: BTreeMap<&'a str, Vec<&'a str>>,
}

impl<'a> Planner<'a> {
    /// The observed containers of a service without one-off ones, sorted by number.
    fn containers_of(&self, service: &str) -> &[&'a Container] {
        self.containers.get(service).map_or(&[], Vec::as_slice)
    }

    /// The task number of `other` that matters to a task: its own if both services share pods. `None` means all.
    fn partner_number(&self, (service, number): (&str, u32), other: &str) -> Option<u32> {
        pod::share_pods(self.project, service, other).then_some(number)
    }

    fn handle_orphans(&mut self) {
        let (ended, kept): (Vec<&Container>, Vec<&Container>) = self
            .observed
            .containers
            .iter()
            .filter(|c| !c.oneoff && self.project.any_service(&c.service).is_none())
            .partition(|c| self.options.ends_orphans_of(&c.service));
        let reason = "its service is not in the project";
        for orphan in ended {
            if self.options.remove_orphans || orphan.anonymous_volumes().next().is_none() {
                self.remove(orphan, reason);
            } else if orphan.is_running() {
                // The container ties its task to this node, in case the service returns.
                let stop = Operation::StopContainer {
                    service: orphan.service.clone(),
                    id: orphan.id.clone(),
                    name: orphan.name.clone(),
                    reason: reason.to_owned(),
                    timeout: self.options.timeout,
                };
                let step = self.plan.push(stop, Vec::new());
                self.removals.push(Removal {
                    step,
                    container: orphan,
                    is_final: true,
                });
            }
        }
        if kept.is_empty() {
            return;
        }
        let names: Vec<&str> = kept.iter().map(|c| c.name.as_str()).collect();
        if self.options.commit.is_some() {
            self.plan.notices.push(format!("the commit has no service for these containers: {}; `wharfie git set --prune` removes them", names.join(", ")));
            return;
        }
        if !self.options.ignore_orphans {
            self.plan.notices.push(orphan_notice(&names));
        }
        self.plan.notices.extend(self.other_files_notice(&kept));
    }

    /// A notice if orphans come from other files of the same project: nothing keeps them running
    /// now.
    fn other_files_notice(&self, orphans: &[&Container]) -> Option<String> {
        let own = labels::config_files(self.project);
        let theirs = |c: &&Container| c.labels.get(labels::CONFIG_FILES).cloned();
        let theirs: BTreeSet<String> = orphans.iter().filter_map(theirs).collect();
        let is_ours = |file: &str| own.split(',').any(|own| own == file);
        let others = theirs.iter().flat_map(|files| files.split(','));
        let others: Vec<&str> = others.filter(|f| !f.is_empty() && !is_ours(f)).collect();
        let first = others.first()?;
        let project = &self.project.name;
        Some(format!(
            "{first} belongs to project {project} too, and nothing restarts its containers now: pass both files with -f, or give one of them its own project name with -p"
        ))
    }

    fn remove(&mut self, container: &'a Container, reason: &str) -> usize {
        let step = self.plan.push(
            Operation::RemoveContainer {
                service: container.service.clone(),
                id: container.id.clone(),
                name: container.name.clone(),
                reason: reason.to_owned(),
                running: container.is_running(),
                volumes: false,
                timeout: self.options.timeout,
            },
            Vec::new(),
        );
        self.removals.push(Removal {
            step,
            container,
            is_final: true,
        });
        step
    }

    /// Plans to pull and build images. Returns the step that prepares each service's image.
    fn plan_images(
        &mut self,
        services: &BTreeMap<&'a str, &'a Service>,
    ) -> Result<BTreeMap<&'a str, usize>, Refusal> {
        let mut by_image: BTreeMap<String, usize> = BTreeMap::new();
        let mut steps = BTreeMap::new();
        // Images that are built come first: other services may use them, whatever their pull
        // policy.
        let (building, others): (Vec<_>, Vec<_>) =
            services.iter().partition(|(_, s)| s.build.is_some());
        for (name, service) in building.into_iter().chain(others) {
            // A service without containers needs no image. Nodes fetch that of a job from the one that prepares it.
            let is_job =
                wharfie_compose::job::is_job(service) && self.options.local_tasks.is_none();
            if service.provider.is_some() || !is_job && self.local_numbers(service)?.is_empty() {
                continue;
            }
            // The agent provides exactly this build, whatever the name means on its node.
            if self.project.builds.contains_key(*name) {
                continue;
            }
            let built = by_image.get(&names::image(self.project, service));
            if let (Some(step), None) = (built, &service.build) {
                steps.insert(*name, *step);
                continue;
            }
            let image = names::image(self.project, service);
            if self.is_built_for(service, &image) && self.observed.images.contains_key(&image) {
                continue;
            }
            let Some(operation) =
                images::prepare(self.project, service, self.observed, self.options)?
            else {
                continue;
            };
            let plan = &mut self.plan;
            let step = *by_image
                .entry(image)
                .or_insert_with(|| plan.push(operation, Vec::new()));
            steps.insert(*name, step);
        }
        Ok(steps)
    }

    /// Whether another service builds the image of a service that has no `build`. The image must
    /// have no name that a registry could know, or the service must be a `pre_start` step of the
    /// one that builds it.
    fn is_built_for(&self, service: &Service, image: &str) -> bool {
        let step_of = pre_start::step_of(service);
        let builds = |s: &Service| {
            let own = s.image.is_empty() || step_of == Some(s.name.as_str());
            s.build.is_some() && own && names::image(self.project, s) == image
        };
        service.build.is_none() && self.project.services.values().any(builds)
    }

    fn plan_steps(
        &mut self,
        services: &BTreeMap<&'a str, &'a Service>,
        order: &[&'a str],
        tasks: &BTreeMap<&str, Vec<Task<'a>>>,
        surplus: &[&'a Container],
        image_steps: &BTreeMap<&str, usize>,
    ) -> Result<(), Refusal> {
        // A surplus container may have the name that a new one needs.
        let mut removed: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for container in surplus {
            let mut local = self.options.local_tasks.iter();
            let moves = local.any(|local| {
                let others = local.elsewhere.get(&container.service);
                others.is_some_and(|tasks| tasks.contains_key(&container.number))
            });
            let reason = if moves {
                "its task moves to another node"
            } else {
                "more containers than requested"
            };
            let step = self.remove(container, reason);
            removed.entry(&container.service).or_default().push(step);
        }
        let mut stopped = self.stop_network_users(tasks);
        self.stop_dependents(order, tasks, &mut stopped);
        let networks = self.plan_networks(services);
        let volumes = self.plan_volumes(services)?;
        let mut made: BTreeMap<&str, Vec<Option<usize>>> = BTreeMap::new();
        for &name in order {
            let mut steps = Vec::new();
            // A job that the service depends on has to end before a new container starts.
            let awaits_job = services[name].depends_on.iter().any(|(other, how)| {
                let mut steps = made.get(other.as_str()).into_iter().flatten();
                how.condition == Condition::CompletedSuccessfully && steps.any(Option::is_some)
            });
            for task in &tasks[name] {
                if matches!(task.action, TaskAction::Keep { .. } | TaskAction::Elsewhere) {
                    steps.push(None);
                    continue;
                }
                let mut after: Vec<usize> = image_steps.get(name).copied().into_iter().collect();
                after.extend(removed.get(name).into_iter().flatten());
                after.extend(
                    task.service
                        .networks
                        .keys()
                        .filter_map(|k| networks.get(k.as_str())),
                );
                after.extend(
                    task.service
                        .volumes
                        .iter()
                        .filter_map(|m| volumes.get(m.source.as_str())),
                );
                for other in services::joined_services(task.service)
                    .chain(services::linked_services(task.service))
                {
                    let (Some(others), Some(made)) = (tasks.get(other), made.get(other)) else {
                        continue;
                    };
                    let partner = self.partner_number((name, task.number), other);
                    let partners = positions_of(others, partner, |t| t.number);
                    after.extend(made[partners].iter().flatten());
                }
                after.extend(self.removals.free_name(&task.name));
                let dependents = self.dependents(task, tasks);
                let dependents = dependents.filter_map(|(_, container)| stopped.get(&container.id));
                after.extend(dependents);
                let step = self.plan_container(task, after, &stopped, awaits_job);
                if let (Some(step), Some(container)) = (step, task.container) {
                    self.removals.push(Removal {
                        step,
                        container,
                        is_final: false,
                    });
                }
                steps.push(step);
            }
            made.insert(name, steps);
        }
        if !self.options.no_start {
            self.plan_starts(order, tasks, &made, &stopped);
        }
        Ok(())
    }

    fn plan_volumes(
        &mut self,
        services: &BTreeMap<&str, &Service>,
    ) -> Result<BTreeMap<&'a str, usize>, Refusal> {
        let used: BTreeSet<&str> = services
            .values()
            .filter(|s| self.has_local_tasks(s))
            .flat_map(|s| s.volumes.iter().map(|m| m.source.as_str()))
            .collect();
        let mut steps = BTreeMap::new();
        for (key, volume) in self
            .project
            .volumes
            .iter()
            .filter(|(k, _)| used.contains(k.as_str()))
        {
            match self.observed.volumes.get(&volume.name) {
                Some(existing) => {
                    let hash = existing.labels.get(labels::CONFIG_HASH);
                    if !volume.external
                        && existing.labels.get(labels::PROJECT) != Some(&self.project.name)
                    {
                        self.plan.notices.push(format!(
                            "volume {} exists, but was not created for this project. It is used as it is; if that is intended, declare it `external: true`",
                            volume.name
                        ));
                    } else if !volume.external && hash.is_some_and(|h| *h != volume_hash(volume)) {
                        self.plan.notices.push(format!(
                            "volume {} was created with another configuration; it is not recreated, since it may hold data",
                            volume.name
                        ));
                    }
                }
                None if volume.external => {
                    return Err(Refusal::NoVolume {
                        key: key.clone(),
                        name: volume.name.clone(),
                    });
                }
                None => {
                    let operation = Operation::CreateVolume {
                        volume: key.clone(),
                        name: volume.name.clone(),
                    };
                    steps.insert(key.as_str(), self.plan.push(operation, Vec::new()));
                }
            }
        }
        Ok(steps)
    }

    /// Plans to create or recreate a task's container, if necessary.
    fn plan_container(
        &mut self,
        task: &Task,
        mut after: Vec<usize>,
        stopped: &BTreeMap<String, usize>,
        awaits_job: bool,
    ) -> Option<usize> {
        let service = task.service.name.clone();
        let name = task.name.clone();
        let number = task.number;
        let operation = match &task.action {
            TaskAction::Keep { .. } | TaskAction::Elsewhere => return None,
            TaskAction::Create => Operation::CreateContainer {
                service,
                number,
                name,
            },
            TaskAction::Recreate { old, reason, swap } => {
                after.extend(stopped.get(old));
                let (project, scale) = (self.project, &self.options.scale);
                let start_first =
                    starts_first(project, scale, task.service, task.container) && !awaits_job;
                Operation::RecreateContainer {
                    service,
                    number,
                    name,
                    old: old.clone(),
                    reason: reason.clone(),
                    renew_volumes: self.options.renew_anonymous_volumes,
                    start_first,
                    swap: match swap {
                        Swap::KeepOld if !start_first => Swap::Plain,
                        swap => swap.clone(),
                    },
                    timeout: self.options.timeout,
                }
            }
        };
        Some(self.plan.push(operation, after))
    }
}

/// Whether the new container starts before the old one stops (`deploy.update_config.order`). That
/// is impossible if only one container at a time can have what the service needs.
pub(super) fn starts_first(
    project: &Project,
    scale: &BTreeMap<String, u32>,
    service: &Service,
    old: Option<&Container>,
) -> bool {
    let clusters = published_port::uses_ingress(project, service);
    let holds = |p: &Port| !(p.published.is_empty() || clusters && PublishedPort::of(p).is_some());
    let tasks = services::requested_tasks(project, scale, &service.name);
    let fixed = service.ports.iter().any(holds)
        || solely_written(project, &service.name, tasks).is_some()
        || services::joined_services(service).next().is_some()
        || service.network_mode == "host"
        || service.networks.values().flatten().any(|n| {
            !n.ipv4_address.is_empty() || !n.ipv6_address.is_empty() || !n.mac_address.is_empty()
        });
    let running = old.is_some_and(Container::is_running);
    let shares_volume = old.is_some_and(|c| c.anonymous_volumes().next().is_some());
    running && !fixed && deploy_defaults::starts_first(service, shares_volume)
}

/// The notice about containers whose service is not in the project.
pub(in crate::stack::reconcile) fn orphan_notice(names: &[&str]) -> String {
    format!(
        "orphan containers ({}) for this project: remove them with --remove-orphans if their service was renamed or removed",
        names.join(", ")
    )
}
