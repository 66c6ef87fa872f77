//! Versions of one service, with the networks, volumes, secrets and configs that they refer to.

use std::collections::BTreeMap;

use wharfie_compose::model::Service;

use crate::model::desired::Stack;
use crate::model::{pod, services};

/// The revision of a service in a stack; `None` if the service should not run.
pub(crate) fn revision(stack: &Stack, service: &str) -> Option<String> {
    let active = stack.active.contains(service);
    if !active {
        return None;
    }
    let definition = stack.project.any_service(service)?;
    Some(services::revision(&stack.project, definition))
}

/// A stack that contains only one service, its sidecars, and what they refer to.
pub(crate) fn extract_service(stack: &Stack, service: &str) -> Stack {
    let mut only = Stack::default();
    only.project.name.clone_from(&stack.project.name);
    only.active.insert(service.to_owned());
    replace_service(&only, stack, service)
}

/// Returns `stack` with one service and its sidecars as in `former`.
///
/// Secrets and configs are part of a service's revision, so they are restored too, even if other
/// services use them. Networks and volumes are only added if they are missing, since there can be
/// only one of each name.
pub(crate) fn replace_service(stack: &Stack, former: &Stack, service: &str) -> Stack {
    let mut stack = stack.clone();
    let sidecars = |of: &Stack| -> Vec<String> {
        let names = pod::sidecars(&of.project, service);
        names.map(|(name, _)| name.to_owned()).collect()
    };
    for sidecar in sidecars(&stack) {
        stack.project.services.remove(&sidecar);
        stack.active.remove(&sidecar);
    }
    copy_service(&mut stack, former, service);
    for sidecar in sidecars(former) {
        copy_service(&mut stack, former, &sidecar);
        if former.active.contains(&sidecar) {
            stack.active.insert(sidecar);
        }
    }
    stack
}

/// Copies the definition of a service, with its build and what it refers to.
pub(crate) fn copy_service(to: &mut Stack, from: &Stack, service: &str) {
    let to = &mut to.project;
    let from = &from.project;
    let Some(definition) = from.any_service(service) else {
        return;
    };
    match from.builds.get(service) {
        Some(build) => {
            to.builds.insert(service.to_owned(), build.clone());
        }
        None => {
            to.builds.remove(service);
        }
    }
    let key = services::renewal_key(service);
    match from.revisions.get(&key) {
        Some(mark) => {
            to.revisions.insert(key, mark.clone());
        }
        None => {
            to.revisions.remove(&key);
        }
    }
    to.disabled_services.remove(service);
    let services = &mut to.services;
    services.insert(service.to_owned(), definition.clone());
    let Service {
        networks,
        volumes,
        secrets,
        configs,
        ..
    } = definition;
    super::small_networks::copy_marks(to, from, definition);
    copy_entries(&mut to.networks, &from.networks, networks.keys(), false);
    let volumes = volumes.iter().map(|m| &m.source);
    copy_entries(&mut to.volumes, &from.volumes, volumes, false);
    let secrets = secrets.iter().map(|s| &s.source);
    let configs = configs.iter().map(|c| &c.source);
    let objects = secrets.clone().filter_map(|s| from.secrets.get(s));
    let objects = objects.chain(configs.clone().filter_map(|c| from.configs.get(c)));
    let variables = objects.map(|o| &o.environment);
    copy_entries(&mut to.environment, &from.environment, variables, true);
    copy_entries(&mut to.secrets, &from.secrets, secrets, true);
    copy_entries(&mut to.configs, &from.configs, configs, true);
}

fn copy_entries<'a, T: Clone>(
    to: &mut BTreeMap<String, T>,
    from: &BTreeMap<String, T>,
    keys: impl Iterator<Item = &'a String>,
    overwrite: bool,
) {
    for key in keys {
        if let Some(value) = from.get(key)
            && (overwrite || !to.contains_key(key))
        {
            to.insert(key.clone(), value.clone());
        }
    }
}
