//! Describes what differs between two versions of a stack. Values are left out: viewers read these texts, and a value
//! may be a password.

use std::collections::BTreeSet;

use serde_json::Value;
use wharfie_compose::model::Extensions;

use crate::desired::{Stack, service_of};
use crate::jobs::before_rollout;
use crate::{extension, shared};

/// Describes how the image of a service differs between two versions of a stack; `None` if it is
/// the same.
fn describe_image_change(old: &Stack, new: &Stack, service: &str) -> Option<String> {
    let image = |stack: &Stack| {
        let of = stack.project.any_service(service)?;
        let id = stack.project.builds.get(service).map(|b| b.id.clone());
        Some((crate::names::image(&stack.project, of), id))
    };
    let (before, after) = (image(old)?, image(new)?);
    match (before.0 == after.0, before.1 == after.1) {
        (false, _) => Some(format!("image {} → {}", before.0, after.0)),
        (true, false) => Some(format!("image {} rebuilt", after.0)),
        (true, true) => None,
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
        let revision = |stack: &Stack| {
            let service = stack.project.any_service(name);
            service.map(|s| shared::revision(&stack.project, s))
        };
        if revision(old) != revision(new) {
            let what =
                describe_image_change(old, new, name).unwrap_or_else(|| "changed".to_owned());
            changes.push(format!("{name} {what}"));
        }
        let (from, to) = (old.count(name), new.count(name));
        if from != to {
            changes.push(format!("{name} scaled from {from} to {to}"));
        }
    }
    changes.extend(job_changes(old, new, |_| true));
    changes.extend(before.iter().flat_map(|old| extension_changes(old, new)));
    for task in new.halted.difference(&old.halted) {
        changes.push(format!("{task} stopped"));
    }
    for task in old.halted.difference(&new.halted) {
        if new.active.contains(service_of(task)) {
            changes.push(format!("{task} started"));
        }
    }
    changes
}

/// The changes of an existing stack that may take effect without a step of a plan, such as those of routes.
#[must_use]
pub fn setting_changes(before: Option<&Stack>, after: Option<&Stack>) -> Vec<String> {
    let Some((old, new)) = before.zip(after) else {
        return Vec::new();
    };
    // The agent adds these jobs when it carries out a request, so a plan lacks them.
    let added = old
        .active
        .union(&new.active)
        .map(|name| before_rollout::job_name(name));
    let added: BTreeSet<String> = added.collect();
    let jobs = job_changes(old, new, |name| !added.contains(name));
    [jobs, extension_changes(old, new)].concat()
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

/// Changes under `x-wharfie`, and of the order in which services start. A revision covers neither.
fn extension_changes(old: &Stack, new: &Stack) -> Vec<String> {
    let mut changes = compare(
        "the stack",
        &old.project.extensions,
        &new.project.extensions,
    );
    for name in new.active.intersection(&old.active) {
        let versions = old
            .project
            .any_service(name)
            .zip(new.project.any_service(name));
        let Some((old, new)) = versions else { continue };
        changes.extend(compare(name, &old.extensions, &new.extensions));
        if old.depends_on != new.depends_on {
            changes.push(format!("dependencies of {name} changed"));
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
        let (old, new) = (&old[key], &new[key]);
        let (first, second) = (only_entry(old), only_entry(new));
        let details =
            differing_keys(first, second).filter(|_| first.is_object() && second.is_object());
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
