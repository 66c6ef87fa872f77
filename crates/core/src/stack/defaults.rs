//! Resolves the [`DeployDefaults`] of services with a route or several replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::json;
use wharfie_compose::job::is_job;
use wharfie_compose::model::{Mount, MountKind, Project, Service};

use crate::ingress::{self, Settings, Surroundings, Transport};
use crate::model::deploy_defaults::{DeployDefaults, IMAGE_PORT, KEY};
use crate::model::desired::Stack;
use crate::model::extension::{self, Volumes};
use crate::model::up_options::UpOptions;
use crate::model::{pod, services};
use crate::stack::schedule::is_data_path;

/// The TCP ports that routes lead to, by service.
type RoutedPorts = BTreeMap<String, BTreeSet<u16>>;

/// Sets the defaults of the services of an `up`. `scale`, `env` and `promote` set only those of their own services, and an automatic update none.
pub fn resolve(
    project: &mut Project,
    options: &UpOptions,
    surroundings: &Surroundings,
    settings: &Settings,
) {
    if options.is_update {
        return;
    }
    if options.derived.is_none() && !options.is_scale {
        crate::data::default_copies::resolve(project);
    }
    let routed = routed_ports(project, surroundings, settings);
    let is_meant = |s: &&Service| {
        if options.derived.is_some() {
            options.services.contains(&s.name)
        } else {
            !options.is_scale || options.scale.contains_key(pod::owner(project, &s.name))
        }
    };
    let meant = project.services.values().filter(is_meant);
    let resolved = meant.map(|s| (s.name.clone(), of_service(project, s, options, &routed)));
    for (name, defaults) in Vec::from_iter(resolved) {
        if let Some(service) = project.services.get_mut(&name) {
            service.extensions.remove(KEY);
            let stored = defaults.map(|defaults| (KEY.to_owned(), json!(defaults)));
            service.extensions.extend(stored);
        }
    }
}

fn routed_ports(
    project: &Project,
    surroundings: &Surroundings,
    settings: &Settings,
) -> RoutedPorts {
    let stack = Stack {
        project: project.clone(),
        active: project.services.keys().cloned().collect(),
        ..Stack::default()
    };
    let table = ingress::table(&[&stack], surroundings, settings);
    let mut routed = RoutedPorts::new();
    for route in &table.routes {
        for target in &route.targets {
            let service = match target.service.split_once('/') {
                Some((stack, name)) if stack == project.name => project.services.get(name),
                _ => None,
            };
            let Some(service) = service else { continue };
            let ports = routed.entry(service.name.clone()).or_default();
            match (route.transport, target.named_port(service)) {
                (Transport::Udp, _) => {}
                (_, Some(port)) => ports.extend([port]),
                (_, None) if target.prefers_port_80 => ports.extend([IMAGE_PORT, 80]),
                (_, None) => ports.extend([IMAGE_PORT]),
            }
        }
    }
    routed
}

fn of_service(
    project: &Project,
    service: &Service,
    options: &UpOptions,
    routed: &RoutedPorts,
) -> Option<DeployDefaults> {
    let owner = project.any_service(pod::owner(project, &service.name))?;
    let mut of_pod = routed.keys().map(|name| pod::owner(project, name));
    let is_wanted = of_pod.any(|name| name == owner.name)
        || owner.is_global()
        || services::requested_tasks(project, &options.scale, &owner.name) > 1;
    if !is_wanted || is_job(service) || project.is_one_shot(&service.name) {
        return None;
    }
    let ports = routed.get(&service.name).into_iter().flatten();
    Some(DeployDefaults {
        starts_first: may_overlap(project, service),
        rolls_back: !keeps_data(project, owner),
        ports: ports.copied().collect(),
    })
}

/// Whether two containers of one task may run at once. The planner knows of ports and addresses.
fn may_overlap(project: &Project, service: &Service) -> bool {
    let deploy = service.deploy.iter();
    let mut reserved = deploy.filter_map(|deploy| deploy.resources.reservations.as_ref());
    let has_devices = !service.devices.is_empty()
        || !service.gpus.is_empty()
        || reserved.any(|resources| !resources.devices.is_empty());
    // The containers in its namespaces come only after the old one is gone, and may be those that serve.
    let mut joined = project
        .services
        .values()
        .flat_map(services::joined_services);
    !(writes_to_disk(service)
        || has_devices
        || !service.mac_address.is_empty()
        || extension::singleton(project, service)
        || joined.any(|name| name == service.name))
}

/// Whether a container of a service's pod may change data that an older version would have to read.
pub(crate) fn keeps_data(project: &Project, service: &Service) -> bool {
    let sidecars = pod::sidecars(project, &service.name).map(|(_, sidecar)| sidecar);
    let mut members = sidecars.chain([service]);
    members.any(|s| writes_to_disk(s) && extension::volumes(project, s) != Volumes::Fresh)
}

fn writes_to_disk(service: &Service) -> bool {
    let mut borrowed = service.volumes_from.iter();
    borrowed.any(|source| !source.ends_with(":ro")) || service.volumes.iter().any(is_written)
}

/// Whether a container may write data to a mount.
pub(crate) fn is_written(mount: &Mount) -> bool {
    !mount.read_only
        && match mount.kind {
            MountKind::Volume => true,
            MountKind::Bind => is_data_path(Path::new(&mount.source)),
            _ => false,
        }
}
