//! Pods (`x-wharfie.pod`): task `n` of a sidecar service shares the network and the node of task
//! `n` of the service that owns the pod.
//!
//! Only the owner is scaled, placed and rolled out. Its sidecars follow.

use wharfie_compose::model::{Project, Service};

use crate::model::extension;

/// The service that owns the pods of a service: the service itself, unless it is a sidecar.
#[must_use]
pub fn owner<'a>(project: &'a Project, service: &'a str) -> &'a str {
    let definition = project.any_service(service);
    let owner = definition.and_then(extension::pod);
    owner
        .filter(|o| project.any_service(o).is_some())
        .unwrap_or(service)
}

/// Whether two services share pods. A namespace or volume that they share is then that of the
/// container with the same number, not that of the first container.
#[must_use]
pub fn share_pods(project: &Project, one: &str, other: &str) -> bool {
    one != other && owner(project, one) == owner(project, other)
}

/// The sidecars of a service.
pub fn sidecars<'a>(
    project: &'a Project,
    owner: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Service)> {
    let all = project.services.iter();
    let own = all.filter(move |(_, service)| extension::pod(service) == Some(owner));
    own.map(|(name, service)| (name.as_str(), service))
}

/// The names of a pod's services: the sidecars, and then their owner.
pub fn members<'a>(project: &'a Project, owner: &'a str) -> impl Iterator<Item = &'a str> {
    let sidecars = sidecars(project, owner).map(|(name, _)| name);
    sidecars.chain([owner])
}
