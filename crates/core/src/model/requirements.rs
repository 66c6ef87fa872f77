//! The versions that may run in one cluster: this one, and the latest release while the nodes are upgraded.
//!
//! That release would ignore newer settings. So each program that a request passes refuses them until all nodes are upgraded. A stored
//! stack also states its needs, for nodes that missed the check: they close its routes, and create none of its containers.

use std::collections::BTreeMap;

use serde_json::Value;
use wharfie_compose::model::{Extensions, Project};

pub use wharfie_compose::model::Requirement;

use crate::model::extension::KEY;
use crate::model::refusal::Conflict;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The number by which nodes compare [`VERSION`]. Each release raises it.
pub const LEVEL: u32 = 17;
/// The only other version that may run in a cluster with this one.
pub const LATEST_RELEASE: &str = "0.3.0";
/// The [`LEVEL`] of [`LATEST_RELEASE`].
pub const LATEST_RELEASE_LEVEL: u32 = 16;
/// The keys below `x-wharfie` that [`LATEST_RELEASE`] would ignore. `*` stands for a name that users choose.
pub const NEW_SETTINGS: [&str; 3] = ["ambassadors.*.listen", "backup.same-host", "sites"];

/// The fix for nodes that run [`LATEST_RELEASE`].
pub const HOW_TO_UPGRADE: &str =
    "upgrade with `wharfie node upgrade --all`. If a node is down, start or remove it first";

/// Whether a version is older than [`LATEST_RELEASE`].
#[must_use]
pub fn is_too_old(version: &str) -> bool {
    let numbers = |text| semver::Version::parse(text).map(|v| (v.major, v.minor));
    matches!((numbers(version), numbers(LATEST_RELEASE)), (Ok(own), Ok(oldest)) if own < oldest)
}

/// Says that a node or an agent has a version that [`is_too_old`].
#[must_use]
pub fn describe_too_old(subject: &str, version: &str) -> String {
    format!("{subject} runs wharfie {version}, which does not work with {VERSION}")
}

/// The fix for a version that [`is_too_old`].
#[must_use]
pub fn how_to_catch_up() -> String {
    format!("install wharfie {LATEST_RELEASE} there first, and upgrade to {VERSION} afterwards")
}

/// The requirement of something that came with this version.
#[must_use]
pub fn needed_by(setting: String) -> Requirement {
    Requirement {
        level: LEVEL,
        version: VERSION.to_owned(),
        setting,
    }
}

fn has_path(value: &Value, path: &[&str]) -> bool {
    match (value, path) {
        (_, []) => true,
        (Value::Object(fields), ["*", rest @ ..]) => fields.values().any(|v| has_path(v, rest)),
        (_, [key, rest @ ..]) => value.get(key).is_some_and(|v| has_path(v, rest)),
    }
}

fn of_settings(kind: &str, name: &str, extensions: &Extensions) -> Option<Requirement> {
    let settings = extensions.get(KEY)?;
    let is_set = |path: &&str| has_path(settings, &Vec::from_iter(path.split('.')));
    let path = NEW_SETTINGS.into_iter().find(is_set)?;
    Some(needed_by(format!("`{KEY}.{path}` of {kind} {name}")))
}

/// The requirement of each service that has one. The empty name has that of the rest of the project.
pub(crate) fn by_service(project: &Project) -> BTreeMap<String, Requirement> {
    let mut volumes = project.volumes.iter();
    let shared = of_settings("stack", &project.name, &project.extensions)
        .or_else(|| volumes.find_map(|(key, v)| of_settings("volume", key, &v.extensions)))
        .or_else(|| {
            let setting = || needed_by(format!("`wharfie env set` for stack {}", project.name));
            (!project.variables.is_empty()).then(setting)
        })
        .or_else(|| {
            let setting = || needed_by(format!("the small subnet of stack {}", project.name));
            super::small_networks::has_any(project).then(setting)
        });
    let services = project.services.iter().chain(&project.disabled_services);
    let own = services.filter_map(|(name, service)| {
        Some((
            name.clone(),
            of_settings("service", name, &service.extensions)?,
        ))
    });
    let all = own.chain(shared.map(|needed| (String::new(), needed)));
    all.chain(project.unknown_requirements.clone()).collect()
}

/// The first of the requirements with the highest level.
pub fn highest(all: impl IntoIterator<Item = Requirement>) -> Option<Requirement> {
    all.into_iter()
        .min_by_key(|needed| std::cmp::Reverse(needed.level))
}

/// The highest requirement of a project.
#[must_use]
pub fn of(project: &Project) -> Option<Requirement> {
    highest(by_service(project).into_values())
}

/// Why this program must not run a service, if a newer one has stored it with a setting of its own.
#[must_use]
pub fn unknown(project: &Project, service: &str) -> Option<String> {
    let all = &project.unknown_requirements;
    let Requirement {
        version, setting, ..
    } = all.get(service).or(all.get(""))?;
    Some(format!(
        "{setting} needs wharfie {version}, and this node has {VERSION}"
    ))
}

/// Checks that all nodes meet a requirement. Each has its name, and its level unless it is too old to have stored one.
///
/// # Errors
/// The nodes that are too old.
pub fn check<'a>(
    needed: &Requirement,
    nodes: impl IntoIterator<Item = (&'a str, Option<u32>)>,
) -> Result<(), Conflict> {
    let older = nodes
        .into_iter()
        .filter(|(_, level)| *level < Some(needed.level));
    let older = Vec::from_iter(older.map(|(name, _)| name));
    if older.is_empty() {
        return Ok(());
    }
    Err(Conflict(format!(
        "{} needs wharfie {} on all nodes, and the version on {} is too old",
        needed.setting,
        needed.version,
        older.join(", ")
    )))
}
