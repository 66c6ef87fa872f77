//! Decides what happens to each container of a service, and why.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_compose::job::is_job;
use wharfie_compose::model::{MountKind, Project, Service};

use super::{Planner, Task, TaskAction, positions_of};
use crate::model::observed::{Container, State};
use crate::model::reason::Reason;
use crate::model::refusal::Refusal;
use crate::model::{extension, labels, names, pod, services};
use crate::stack::pre_start;

impl<'a> Planner<'a> {
    pub(super) fn count_replicas(&self, service: &Service) -> Result<u32, Refusal> {
        let name = pod::owner(self.project, &service.name);
        let owner = self.project.any_service(name).unwrap_or(service);
        let asked = self.options.scale.get(name).copied();
        let count = services::replicas(owner, asked);
        let not_scalable = |why: &str| {
            Err(Refusal::NotScalable {
                service: service.name.clone(),
                count,
                why: why.to_owned(),
            })
        };
        let own = self.options.scale.get(&service.name);
        if own.is_some_and(|own| *own != count) {
            return Err(Refusal::NotScalable {
                service: service.name.clone(),
                count: own.copied().unwrap_or_default(),
                why: format!("it is a sidecar of {name}: scale {name}"),
            });
        }
        if count > 1 && !service.container_name.is_empty() {
            return not_scalable("it has a container_name, and names are unique");
        }
        let fixed = service.networks.values().flatten();
        if count > 1
            && fixed
                .clone()
                .any(|n| !n.ipv4_address.is_empty() || !n.ipv6_address.is_empty())
        {
            return not_scalable("it has a fixed address, and addresses are unique");
        }
        Ok(count)
    }

    /// Numbers of the containers that a service should have on this node.
    pub(super) fn local_numbers(&self, service: &Service) -> Result<BTreeSet<u32>, Refusal> {
        let count = self.count_replicas(service)?;
        Ok(match &self.options.local_tasks {
            _ if is_job(service) => BTreeSet::new(),
            None => (1..=count).collect(),
            Some(local) => local.here(&service.name).collect(),
        })
    }

    /// Whether a service should have containers on this node.
    pub(super) fn has_local_tasks(&self, service: &Service) -> bool {
        let local = self.options.local_tasks.as_ref();
        local.is_none_or(|s| s.here(&service.name).next().is_some())
    }

    /// Decides what happens to each container of a service. `before` has the tasks of the services
    /// that it depends on; containers to remove are added to `surplus`.
    pub(super) fn decide_tasks(
        &self,
        service: &'a Service,
        before: &BTreeMap<&str, Vec<Task<'a>>>,
        surplus: &mut Vec<&'a Container>,
    ) -> Result<Vec<Task<'a>>, Refusal> {
        if service.provider.is_some() {
            return Ok(Vec::new());
        }
        check(self.project, service)?;
        let hash = |number| self.hash(service, number, before);
        // Only a sidecar's hash depends on the number. For other services it is computed once.
        let is_sidecar = pod::owner(self.project, &service.name) != service.name;
        let common = if is_sidecar || is_job(service) {
            None
        } else {
            hash(1)
        };
        let revision = services::revision(self.project, service);
        let outdated = |c: &Container| {
            let own = is_sidecar.then(|| hash(c.number)).flatten();
            let hash = own.as_deref().or(common.as_deref());
            self.why_recreate(service, hash, &revision, c, before)
        };
        let local = self.options.local_tasks.as_ref();
        let is_aside = |c: &Container| local.is_some_and(|s| s.is_aside(&c.service, c.number));
        let mut present: Vec<(&Container, Option<Reason>)> = self
            .containers_of(&service.name)
            .iter()
            .filter(|c| !is_aside(c))
            .map(|&c| (c, outdated(c)))
            .collect();
        // If two containers have the same number, the outdated one is removed.
        present.sort_by_key(|(c, outdated)| (outdated.is_some(), c.number));
        let desired = self.local_numbers(service)?;
        let mut numbers: BTreeSet<u32> = BTreeSet::new();
        let mut tasks = Vec::new();
        for (container, why) in present {
            // A number identifies a task: a container with any other number is removed, even if it
            // is up to date.
            if !desired.contains(&container.number) || !numbers.insert(container.number) {
                surplus.push(container);
                continue;
            }
            let named = names::container(&self.project.name, service, container.number);
            let is_current = |previous: &Container| {
                let name = named.clone();
                outdated(&Container {
                    name,
                    ..previous.clone()
                })
                .is_none()
            };
            let name = if why.is_some() {
                named.clone()
            } else {
                // A container that is kept may have another name.
                container.name.clone()
            };
            let action = match why {
                Some(reason) => TaskAction::Recreate {
                    swap: self.choose_swap(service, (container, &reason), is_current),
                    old: container.id.clone(),
                    reason,
                },
                None => TaskAction::Keep {
                    running: container.is_running(),
                },
            };
            tasks.push(Task {
                service,
                number: container.number,
                name,
                action,
                container: Some(container),
            });
        }
        let is_completed_step = self.is_completed_step(service);
        let missing = desired
            .iter()
            .filter(|n| !is_completed_step && !numbers.contains(n));
        tasks.extend(missing.map(|&number| Task {
            service,
            number,
            name: names::container(&self.project.name, service, number),
            action: TaskAction::Create,
            container: None,
        }));
        let others = local.and_then(|s| s.elsewhere.get(&service.name));
        tasks.extend(others.into_iter().flatten().map(|(&number, container)| {
            Task {
                service,
                number,
                name: match container
                    .as_ref()
                    .filter(|c| self.is_kept_adopted(service, c))
                {
                    Some(adopted) => adopted.name.clone(),
                    None => names::container(&self.project.name, service, number),
                },
                action: TaskAction::Elsewhere,
                container: container.as_ref(),
            }
        }));
        tasks.sort_by_key(|t| t.number);
        Ok(tasks)
    }

    /// Whether a service is a `pre_start` step of a service that already runs. The step is then not
    /// created again if somebody removed its container.
    fn is_completed_step(&self, service: &Service) -> bool {
        let of = pre_start::step_of(service).and_then(|of| self.project.any_service(of));
        if self.options.force_recreate {
            return false;
        }
        let Some(of) = of else {
            return false;
        };
        let desired = services::revision(self.project, of);
        let hash = wharfie_compose::config_hash(of);
        let is_current = |c: &Container| match c.labels.get(labels::REVISION) {
            Some(revision) => {
                services::split_revision(revision).0 == services::split_revision(&desired).0
            }
            None => c.config_hash == hash,
        };
        let mut containers = self.containers_of(&of.name).iter();
        containers.any(|c| c.is_running() && is_current(c))
    }

    /// The task whose namespaces or volumes a container uses: the first one of the other service
    /// or, in a pod, the one with the same number.
    fn find_partner<'t>(
        &self,
        (service, number): (&Service, u32),
        (other, tasks): (&str, &'t [Task<'a>]),
    ) -> Option<&'t Task<'a>> {
        let partner = self.partner_number((&service.name, number), other);
        tasks[positions_of(tasks, partner, |t| t.number)].first()
    }

    /// The hash of an up-to-date container with this number; `None` if it uses a container that
    /// does not exist yet.
    fn hash(
        &self,
        service: &Service,
        number: u32,
        before: &BTreeMap<&str, Vec<Task<'a>>>,
    ) -> Option<String> {
        services::config_hash(service, |other| match before.get(other) {
            Some(tasks) => {
                let partner = self.find_partner((service, number), (other, tasks));
                Some(partner?.container?.id.clone())
            }
            // The service is not part of this plan, so its existing container counts.
            None => {
                let partner = self.partner_number((&service.name, number), other);
                let others = self.containers_of(other);
                let first = others[positions_of(others, partner, |c| c.number)].first();
                first.map(|c| c.id.clone())
            }
        })
    }

    /// Why a container is recreated, if it is. `desired` is the revision of its service.
    fn why_recreate(
        &self,
        service: &Service,
        hash: Option<&str>,
        desired: &str,
        container: &Container,
        before: &BTreeMap<&str, Vec<Task<'a>>>,
    ) -> Option<Reason> {
        if matches!(container.state, State::Removing | State::Dead) {
            return Some(format!("it is {}", container.state.as_str()).into());
        }
        if let Some(reason) = self.options.replace.get(&container.id) {
            return Some(reason.clone().into());
        }
        if self.options.no_recreate {
            return None;
        }
        let named =
            self.options.services.is_empty() || self.options.services.contains(&service.name);
        if self.options.force_recreate && (named || self.options.always_recreate_deps) {
            return Some("forced".into());
        }
        let revision = container.labels.get(labels::REVISION);
        let adopted = self
            .options
            .adopt
            .is_current(self.project, service, container);
        let is_changed = match adopted {
            // The hash would have told that the container whose network it shares is gone.
            Some(is_current) => !is_current || self.has_lost_network_owner(service, container),
            None => {
                hash.is_some_and(|h| container.config_hash != h)
                    || revision.is_some_and(|r| {
                        services::split_revision(r).0 != services::split_revision(desired).0
                    })
            }
        };
        if is_changed {
            return Some(Reason::update("its configuration changed"));
        }
        let name = names::container(&self.project.name, service, container.number);
        if adopted.is_none() && container.name != name {
            return Some(if container.labels.contains_key(labels::REPLACE) {
                "an earlier recreation was interrupted".into()
            } else {
                "it has another name".into()
            });
        }
        if let Some(path) = container.replaced.first() {
            return Some(format!("{path} was replaced").into());
        }
        let build = revision.map_or("", |r| services::split_revision(r).1);
        if self.is_of_another_image(
            service,
            container,
            build != services::split_revision(desired).1,
        ) {
            return Some(Reason::update("its image changed"));
        }
        if let Some(network) = self.wrong_network(service, container) {
            return Some(Reason::dependency(network));
        }
        if let Some(volume) = self.missing_volume(service, container) {
            return Some(format!("volume {volume} is not mounted").into());
        }
        // A container does not survive the one whose namespaces it uses.
        services::joined_services(service)
            .find(|other| {
                before
                    .get(other)
                    .and_then(|tasks| {
                        self.find_partner((service, container.number), (other, tasks))
                    })
                    .is_some_and(|t| {
                        !matches!(t.action, TaskAction::Keep { .. } | TaskAction::Elsewhere)
                    })
            })
            .map(|other| {
                Reason::dependency(format!(
                    "it shares namespaces or volumes with {other}, which is recreated"
                ))
            })
    }

    fn is_kept_adopted(&self, service: &Service, container: &Container) -> bool {
        self.options
            .adopt
            .is_current(self.project, service, container)
            == Some(true)
    }

    /// Whether a container shares the network namespace of another service's container that no longer exists.
    fn has_lost_network_owner(&self, service: &Service, container: &Container) -> bool {
        service.network_mode.starts_with("service:")
            && !self.container_ids.contains(container.joined.as_str())
    }

    /// Whether a container was created from another image than the one that its service uses now.
    /// `is_other_build` says that the container's revision names another build.
    fn is_of_another_image(
        &self,
        service: &Service,
        container: &Container,
        is_other_build: bool,
    ) -> bool {
        let build = self.project.builds.get(&service.name);
        let fingerprint = build.map_or("", |b| &b.fingerprint);
        if !fingerprint.is_empty() && !container.fingerprint.is_empty() {
            // A rollout waits for containers with the new revision.
            let is_outdated = is_other_build && container.labels.contains_key(labels::REVISION);
            return is_outdated || container.fingerprint != fingerprint;
        }
        if build.is_some_and(|b| b.id == container.image_id) {
            return false;
        }
        if build.is_some() && is_other_build {
            return true;
        }
        // The Engine may have another id for the same image.
        let image = self
            .observed
            .images
            .get(&names::image(self.project, service));
        let kept = self.options.keep_images || build.is_some_and(|b| b.anew);
        !kept && image.is_some_and(|i| !i.is_run_by(container))
    }

    pub(super) fn wrong_network(&self, service: &Service, container: &Container) -> Option<String> {
        for key in service.networks.keys() {
            let Some(network) = self.project.networks.get(key) else {
                continue;
            };
            let name = network.name.as_str();
            if self.changed_networks.contains(name) {
                return Some(format!("network {name} changed"));
            }
            let Some(id) = container.networks.get(name) else {
                return Some(format!("it is not on network {name}"));
            };
            let is_other = self.observed.networks.get(name).is_none_or(|n| n.id != *id);
            if is_other && !id.is_empty() {
                return Some(format!("network {name} was replaced"));
            }
        }
        None
    }

    /// A named volume that a container should mount, but does not.
    pub(super) fn missing_volume(
        &self,
        service: &Service,
        container: &Container,
    ) -> Option<&'a str> {
        let named = service
            .volumes
            .iter()
            .filter(|m| m.kind == MountKind::Volume);
        named
            .filter_map(|m| self.project.volumes.get(&m.source))
            .map(|v| v.name.as_str())
            .find(|name| !container.mounts.iter().any(|(source, _)| source == name))
    }
}

/// Refuses a service that needs a job to have a container.
fn check(project: &Project, service: &Service) -> Result<(), Refusal> {
    let refuse = |why: String| {
        Err(Refusal::Job {
            service: service.name.clone(),
            why,
        })
    };
    if is_job(service) && extension::pod(service).is_some() {
        return refuse(
            "is a job, and cannot be a sidecar: use `network_mode: service:NAME`".to_owned(),
        );
    }
    let needed = (!is_job(service)).then(|| service.depends_on.keys());
    let needed = needed.into_iter().flatten().map(String::as_str);
    let mut needed = needed.chain(services::joined_services(service));
    match needed.find(|other| project.any_service(other).is_some_and(is_job)) {
        Some(job) => refuse(format!(
            "depends on {job}, which is a job and has no container between its runs: use `x-wharfie.before-rollout`, \
             or remove the `deploy.mode` or `schedule` of {job}"
        )),
        None => Ok(()),
    }
}
