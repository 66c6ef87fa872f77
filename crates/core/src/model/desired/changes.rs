//! Describes what differs between two versions of a stack. Values are left out: viewers read these texts, and a value
//! may be a password.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use wharfie_compose::model::{Extensions, Project, StoredContent};

use crate::model::desired::{Stack, service_of};
use crate::model::names;
use crate::model::{deploy_defaults, extension, protection, services};

/// Describes how the image of a service differs between two versions of a stack; `None` if it is
/// the same.
fn describe_image_change(old: &Stack, new: &Stack, service: &str) -> Option<String> {
    let image = |stack: &Stack| {
        let of = stack.project.any_service(service)?;
        Some(crate::model::names::image(&stack.project, of))
    };
    let old_name = image(old)?;
    let name = image(new)?;
    if old_name != name {
        return Some(format!("image {old_name} → {name}"));
    }
    match [old, new].map(|stack| stack.project.builds.get(service)) {
        [old, new] if old.map(|b| &b.id) == new.map(|b| &b.id) => None,
        [Some(old), Some(new)] if new.since < old.since => {
            Some(format!("image {name} restored to an earlier build"))
        }
        [_, Some(new)] if !new.updated_from.is_empty() => Some(format!("image {name} updated")),
        _ => Some(format!("image {name} rebuilt")),
    }
}

/// Describes what differs between two versions of a stack. `before` is `None` for the first one,
/// `after` for a stack that was taken down.
#[must_use]
pub fn changes(before: Option<&Stack>, after: Option<&Stack>) -> Vec<String> {
    let none = Stack::default();
    let (Some(old), Some(new)) = (before.or(Some(&none)), after) else {
        return vec!["taken down".to_owned()];
    };
    let mut changes = Vec::new();
    for name in new.active.difference(&old.active) {
        changes.push(format!("{name} added"));
    }
    for name in old.active.difference(&new.active) {
        changes.push(format!("{name} removed"));
    }
    for name in new.active.intersection(&old.active) {
        if revision(old, name) != revision(new, name) {
            let image = describe_image_change(old, new, name);
            let mut others = attributes(old, new, name);
            if let Some(image) = &image {
                changes.push(format!("{name} {image}"));
                others.retain(|attribute| attribute != "image");
            }
            if image.is_none() || !others.is_empty() {
                changes.push(format!("{name} {}", changed(&others)));
            }
        }
        let from = old.count(name);
        let to = new.count(name);
        if from != to {
            changes.push(format!("{name} scaled from {from} to {to}"));
        }
    }
    changes.extend(job_changes(old, new, |_| true));
    if before.is_some() {
        changes.extend(definition_changes(old, new));
    }
    for task in new.halted.difference(&old.halted) {
        changes.push(format!("{task} stopped"));
    }
    for task in old.halted.difference(&new.halted) {
        if new.active.contains(service_of(task)) {
            changes.push(format!("{task} started"));
        }
    }
    if changes.is_empty()
        && let (Some(old), Some(new)) = (&old.project.source, &new.project.source)
        && old.texts != new.texts
    {
        changes.push("compose file edited".to_owned());
    }

    changes
}

/// The changes of a stack that may take effect without a step of a plan, such as those of routes.
#[must_use]
pub fn setting_changes(before: Option<&Stack>, after: Option<&Stack>) -> Vec<String> {
    let Some(new) = after else {
        return Vec::new();
    };
    let none = Extensions::default();
    let is_added = |name: &&String| before.is_none_or(|old| !old.active.contains(*name));
    let added = new.active.iter().filter(is_added);
    let added = added.filter_map(|name| new.project.any_service(name));
    let added = added.flat_map(|service| compare(&service.name, &none, &service.extensions));
    let mut changes: Vec<String> = added.collect();
    for (key, volume) in &new.project.volumes {
        let old = before.and_then(|old| old.project.volumes.get(key));
        changes.extend(compare(
            &format!("volume {key}"),
            old.map_or(&none, |v| &v.extensions),
            &volume.extensions,
        ));
    }
    let Some(old) = before else {
        return changes;
    };
    // The agent adds these jobs when it carries out a request, so a plan lacks them.
    let implied = old.active.union(&new.active);
    let implied: BTreeSet<String> = implied.map(|s| names::job_name(s)).collect();
    changes.extend(job_changes(old, new, |name| !implied.contains(name)));
    changes.extend(definition_changes(old, new));
    for name in old.active.union(&new.active) {
        let attributes = || attributes(old, new, name);
        let change = match (old.active.contains(name), new.active.contains(name)) {
            // Without `--remove-orphans` its containers stay.
            (_, false) if new.project.any_service(name).is_none() => {
                "is no longer in the stack".to_owned()
            }
            _ if old.count(name) > 0 || new.count(name) > 0 => continue,
            (false, _) => "added".to_owned(),
            _ if revision(old, name) != revision(new, name) => changed(&attributes()),
            _ => continue,
        };
        changes.push(format!("{name} {change}"));
    }
    changes
}

fn revision(stack: &Stack, service: &str) -> Option<String> {
    let service = stack.project.any_service(service)?;
    Some(services::revision(&stack.project, service))
}

/// `changed`, with the parts that did.
fn changed(parts: &[String]) -> String {
    match parts {
        [] => "changed".to_owned(),
        parts => format!("changed ({})", parts.join(", ")),
    }
}

/// The attributes of a service that differ, besides its number of tasks and those that have lines of their own.
fn attributes(old: &Stack, new: &Stack, service: &str) -> Vec<String> {
    let versions = [old, new].map(|stack| stack.project.any_service(service));
    if versions[0] == versions[1] {
        return Vec::new();
    }
    let [old, new] = versions.map(|service| {
        let mut service = service.cloned().unwrap_or_default();
        service.extensions.remove(extension::KEY);
        service.extensions.remove(deploy_defaults::KEY);
        service.depends_on.clear();
        service.scale = None;
        service.deploy.get_or_insert_default().replicas = None;
        let bundles = service
            .volumes
            .iter_mut()
            .filter_map(|mount| mount.bundle.take());
        let digests: Vec<String> = bundles.map(|bundle| bundle.digest).collect();
        let mut attributes = json!(service);
        attributes["files"] = json!(digests);
        attributes
    });
    differing_keys(&old, &new).map(str::to_owned).collect()
}

fn job_changes(old: &Stack, new: &Stack, is_shown: impl Fn(&str) -> bool) -> Vec<String> {
    let mut changes = Vec::new();
    for name in new.jobs.union(&old.jobs).filter(|name| is_shown(name)) {
        let change = match (old.jobs.contains(name), new.jobs.contains(name)) {
            (false, _) => "added",
            (_, false) => "removed",
            _ if old.project.any_service(name) != new.project.any_service(name) => "changed",
            _ => continue,
        };
        changes.push(format!("job {name} {change}"));
    }
    changes
}

/// Changes that no revision covers: under `x-wharfie`, of the order in which services start, of builds and of resources.
fn definition_changes(old: &Stack, new: &Stack) -> Vec<String> {
    let mut changes = compare(
        "the stack",
        &old.project.extensions,
        &new.project.extensions,
    );
    if protection::has_default_copies(&new.project) && !protection::has_default_copies(&old.project)
    {
        changes.push("in a cluster, data gets a standby copy by default".to_owned());
    }
    changes.extend(variable_changes(&old.project, &new.project));
    changes.extend(resource_changes(&old.project, &new.project));
    if new.site.is_some() && old.site != new.site {
        let verb = if old.site.is_some() {
            "follow"
        } else {
            "stay at"
        };
        changes.push(format!(
            "ports and private names {verb} the site of their services"
        ));
    }
    for name in new.active.intersection(&old.active) {
        let others = attributes(old, new, name);
        if !others.is_empty() && revision(old, name) == revision(new, name) {
            changes.push(format!("{name} {}", changed(&others)));
        }
        let versions = old
            .project
            .any_service(name)
            .zip(new.project.any_service(name));
        let Some((old, new)) = versions else { continue };
        changes.extend(compare(name, &old.extensions, &new.extensions));
        match [old, new].map(deploy_defaults::has_defaults) {
            [false, true] => changes.push(format!("{name} gets rollouts and restarts by default")),
            [true, false] => {
                changes.push(format!("{name} loses its default rollouts and restarts"))
            }
            _ => {}
        }
        if old.depends_on != new.depends_on {
            changes.push(format!("dependencies of {name} changed"));
        }
    }
    changes
}

/// One line for each variable of `wharfie env` that differs.
fn variable_changes(old: &Project, new: &Project) -> Vec<String> {
    let [old, new] = [old, new].map(|project| project.variables.entries());
    let keys = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let differing = keys.into_iter().filter(|key| old.get(key) != new.get(key));
    let line = |key @ (service, name): &(Option<&str>, &str)| {
        let verb = if new.contains_key(key) {
            "set"
        } else {
            "unset"
        };
        let owner = service
            .map(|service| format!(" of {service}"))
            .unwrap_or_default();
        format!("variable {name}{owner} {verb}")
    };
    differing.map(line).collect()
}

/// One line for each network, volume, secret and config whose definition differs.
fn resource_changes(old: &Project, new: &Project) -> Vec<String> {
    let sections = |project: &Project| {
        // The same content is encrypted differently each time, and for other nodes.
        let [secrets, configs] = [&project.secrets, &project.configs].map(|objects| {
            let mut objects = objects.clone();
            for object in objects.values_mut() {
                object.content = match object.stored.take() {
                    Some(StoredContent::Sealed(sealed)) => sealed.id,
                    Some(StoredContent::Object(stored)) => stored.version,
                    None => continue,
                };
            }
            json!(objects)
        });
        let networks = json!(project.networks);
        let volumes = json!(project.volumes);
        [networks, volumes, secrets, configs]
    };
    let pairs = sections(old).into_iter().zip(sections(new));
    let mut changes = Vec::new();
    for (kind, (old, new)) in ["network", "volume", "secret", "config"].iter().zip(pairs) {
        for name in differing_keys(&old, &new) {
            let change = match (&old[name], &new[name]) {
                (Value::Null, _) => "added".to_owned(),
                (_, Value::Null) => "is no longer used".to_owned(),
                (old, new) => changed(&Vec::from_iter(differing_keys(old, new).map(str::to_owned))),
            };
            changes.push(format!("{kind} {name} {change}"));
        }
    }
    changes
}

/// One line for each setting of `x-wharfie` that differs.
fn compare(owner: &str, old: &Extensions, new: &Extensions) -> Vec<String> {
    let [old, new] = [old, new].map(|all| all.get(extension::KEY).unwrap_or(&Value::Null));
    let line = |key: &str| {
        let subject = match key {
            "ingress" => "route".to_owned(),
            "firewall" | "ambassadors" | "schedule" => key.to_owned(),
            "address" => "LAN address".to_owned(),
            "names" => "DNS names".to_owned(),
            _ => format!("x-wharfie.{key}"),
        };
        let old = &old[key];
        let new = &new[key];
        let first = only_entry(old);
        let second = only_entry(new);
        let has_keys = first.is_object() && second.is_object();
        let details = has_keys
            .then(|| differing_keys(first, second))
            .into_iter()
            .flatten();
        let details = details.map(|key| format!("{key} {}", verb(&first[key], &second[key])));
        match details.collect::<Vec<_>>().join("; ") {
            details if details.is_empty() => format!("{subject} of {owner} {}", verb(old, new)),
            details => format!("{subject} of {owner} changed ({details})"),
        }
    };
    differing_keys(old, new).map(line).collect()
}

/// The entry of a list that has only one. Most services have one route.
fn only_entry(value: &Value) -> &Value {
    match value.as_array().map(Vec::as_slice) {
        Some([entry]) => entry,
        _ => value,
    }
}

fn differing_keys<'a>(old: &'a Value, new: &'a Value) -> impl Iterator<Item = &'a str> {
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&str> = objects.flatten().map(|(key, _)| key.as_str()).collect();
    keys.into_iter().filter(move |key| old[key] != new[key])
}

fn verb(old: &Value, new: &Value) -> &'static str {
    match (old, new) {
        (Value::Null, _) => "added",
        (_, Value::Null) => "removed",
        _ => "changed",
    }
}

#[cfg(test)]
mod tests {
    use wharfie_compose::model::Service;

    use super::*;

    #[test]
    fn a_new_image_hides_no_other_change() {
        let stack = |image: &str, user: &str| {
            let service = Service {
                name: "web".to_owned(),
                image: image.to_owned(),
                user: user.to_owned(),
                ..Service::default()
            };
            let mut stack = Stack::default();
            stack.active.insert(service.name.clone());
            stack.project.services.insert(service.name.clone(), service);
            stack
        };
        let since_first = |new| changes(Some(&stack("a", "root")), Some(&new));
        assert_eq!(since_first(stack("b", "root")), ["web image a → b"]);
        assert_eq!(
            since_first(stack("b", "www")),
            ["web image a → b", "web changed (user)"]
        );
    }
}
