//! `x-wharfie.pod` makes a service a sidecar. Each of its containers shares the network namespace
//! of one container of the named service.

use serde_json::Value;

use crate::model::{Project, Service};
use crate::node::{Map, Node};

pub(crate) fn pod_owner(service: &Service) -> Option<&str> {
    let settings = service.extensions.get("x-wharfie")?;
    settings.get("pod").and_then(Value::as_str)
}

/// Sets the `network_mode` of a sidecar, so that it shares its pod's network.
pub(crate) fn fill_network_mode(name: &str, service: &mut Node) {
    let pod = service.get("x-wharfie").and_then(|x| x.get("pod"));
    let Some((owner, mark)) = pod.and_then(|p| Some((p.as_str()?.to_owned(), p.mark))) else {
        return;
    };
    let networks = service.get("networks").and_then(Node::as_map);
    if owner != name && service.get("network_mode").is_none() && networks.is_none_or(Map::is_empty)
    {
        let mut mode = Node::from(format!("service:{owner}").as_str());
        mode.mark = mark;
        service.set("network_mode", mode);
    }
}

/// Checks that the file does not set `pod` at the top, but in services only.
pub(crate) fn check_stack(project: &Project, fault: &mut dyn FnMut(String, String)) {
    let settings = project.extensions.get("x-wharfie");
    if settings.is_some_and(|s| s.get("pod").is_some()) {
        let message = "`pod` applies to a single service: set it there".to_owned();
        fault("x-wharfie.pod".to_owned(), message);
    }
}

/// Checks one service.
pub(crate) fn check_service(
    project: &Project,
    name: &str,
    service: &Service,
    fault: &mut dyn FnMut(String, String),
) {
    let Some(owner) = pod_owner(service) else {
        return;
    };
    let path = format!("services.{name}.x-wharfie.pod");
    if owner == name {
        let message = format!("service `{name}` cannot be its own sidecar: name another service");
        fault(path, message);
        return;
    }
    let Some(other) = project.any_service(owner) else {
        // The check of `network_mode` reports it.
        return;
    };
    if let Some(further) = pod_owner(other) {
        let message = format!(
            "service `{name}` is a sidecar of `{owner}`, which is a sidecar itself: write \
             `pod: {further}`"
        );
        fault(path.clone(), message);
    }
    if service.network_mode != format!("service:{owner}") {
        let message = format!(
            "service `{name}` shares the network of its pod: leave out `networks` and \
             `network_mode`"
        );
        fault(path.clone(), message);
    }
    if !service.ports.is_empty() {
        let message = format!(
            "service `{name}` shares the address of its pod: publish its ports at `{owner}`"
        );
        fault(format!("services.{name}.ports"), message);
    }
    let sets_replicas = service.scale.is_some()
        || service
            .deploy
            .as_ref()
            .is_some_and(|d| d.replicas.is_some());
    if sets_replicas && service.replicas() != other.replicas() {
        let message = format!(
            "service `{name}` runs once in each pod: set the number of replicas at `{owner}`"
        );
        fault(path, message);
    }
}
