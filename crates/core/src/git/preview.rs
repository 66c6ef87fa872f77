//! Previews: a stack for each matching branch, which shares nothing with the main stack unless that is listed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use wharfie_compose::Invalid;
use wharfie_compose::model::{Extensions, Project, Service};

use super::{Heads, check_branch};
use crate::ingress::label_kinds;
use crate::model::{extension, names};
use crate::secrets::{self, Kind};
use crate::support::hash;

const DEFAULT_LIMIT: usize = 5;
const MAX_LIMIT: usize = 100;

/// Characters of a branch's name in the names of its stack and hosts.
const SLUG_LENGTH: usize = 23;

/// Most branches that are named for having no preview.
const MAX_NOTES: usize = 10;

/// Settings that take something of the cluster which the main stack has, or that reach outside of it.
const DROPPED_SETTINGS: [&str; 12] = [
    "address",
    "ambassadors",
    "backup",
    "btrfs",
    "every",
    "failover",
    "max-loss",
    "names",
    "notify",
    "standby",
    "update-labels",
    "updates",
];

/// Which branches get previews, and what these share with the main stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Previews {
    /// Names of branches. Each may have one `*`, which stands for any text.
    pub branches: Vec<String>,
    /// Most previews at a time. By default 5.
    pub limit: Option<usize>,
    /// Keys of the main stack's volumes that previews mount too.
    pub volumes: Vec<String>,
    /// Names of the main stack's secrets and configs of which previews get a copy.
    pub secrets: Vec<String>,
}

impl Previews {
    pub(super) fn check(&self) -> Result<(), Invalid> {
        for pattern in &self.branches {
            let invalid = |_| {
                Invalid(format!(
                    "{pattern:?} is not a pattern of branches, such as feature/*: it may have one `*`"
                ))
            };
            check_branch(&pattern.replacen('*', "x", 1)).map_err(invalid)?;
        }
        if self.limit.is_some_and(|limit| limit > MAX_LIMIT) {
            return Err(Invalid(format!(
                "a repository may have at most {MAX_LIMIT} previews"
            )));
        }
        self.secrets
            .iter()
            .try_for_each(|name| secrets::check_name(&secrets::own_name("preview", name)))
    }

    /// Whether a branch is to have a preview.
    #[must_use]
    pub fn matches(&self, branch: &str) -> bool {
        self.branches
            .iter()
            .any(|pattern| match pattern.split_once('*') {
                Some((start, end)) => branch
                    .strip_prefix(start)
                    .is_some_and(|rest| rest.ends_with(end)),
                None => pattern == branch,
            })
    }
}

/// The branches that get previews, and why others get none. Those in `existing` keep theirs.
#[must_use]
pub fn choose_previews<'h>(
    previews: &Previews,
    heads: &'h Heads,
    main: &str,
    existing: &BTreeSet<&str>,
) -> (Vec<&'h str>, Vec<String>) {
    let matching = heads
        .commits
        .keys()
        .map(String::as_str)
        .filter(|branch| *branch != main && previews.matches(branch));
    let (mut chosen, new): (Vec<&str>, Vec<&str>) =
        matching.partition(|branch| existing.contains(branch));
    let limit = previews.limit.unwrap_or(DEFAULT_LIMIT);
    let mut notes = Vec::new();
    for branch in new {
        match check_branch(branch) {
            Err(Invalid(why)) => notes.push(why),
            Ok(()) if chosen.len() >= limit => notes.push(format!(
                "branch {branch} has no preview, because the limit is {limit}"
            )),
            Ok(()) => chosen.push(branch),
        }
    }
    notes.truncate(MAX_NOTES);
    (chosen, notes)
}

/// The preview of one branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preview {
    /// Name of the main stack.
    pub main: String,
    /// Stands for the branch in the names of its stack and its hosts.
    pub label: String,
}

impl Preview {
    /// The preview of a branch. A hash keeps similar branches apart, and their hosts from being those of others.
    #[must_use]
    pub fn of(main: &str, branch: &str) -> Self {
        let words = branch
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        let mut slug = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        slug.truncate(SLUG_LENGTH);
        let label = format!(
            "{}-{:06x}",
            slug.trim_end_matches('-'),
            hash::text(branch) >> 40
        );
        Self {
            main: main.to_owned(),
            label: label.trim_start_matches('-').to_owned(),
        }
    }

    /// Name of its stack.
    #[must_use]
    pub fn stack(&self) -> String {
        format!("{}-{}", self.main, self.label)
    }

    /// Separates a project from the main stack. `volumes` are the keys of those that both mount. Returns warnings.
    pub fn isolate(&self, project: &mut Project, volumes: &[String]) -> Vec<String> {
        let stack = self.stack();
        let mut warnings = Vec::new();
        project.disabled_services.clear();
        let built = project
            .services
            .values()
            .filter(|service| service.build.is_some());
        let images: BTreeMap<String, String> = built
            .map(|s| {
                (
                    names::image(project, s),
                    format!("{stack}-{}", s.name.to_lowercase()),
                )
            })
            .collect();
        self.isolate_settings(&mut project.extensions);
        if !project.volumes.is_empty() {
            // Its data goes with its branch, so it needs no default copy.
            let settings = project.extensions.entry(extension::KEY.to_owned());
            settings.or_insert(Value::Null)["standby"] = 0.into();
        }
        for service in project.services.values_mut() {
            if let Some(own) = images.get(&service.image) {
                service.image.clone_from(own);
            }
            if !label_kinds(service).is_empty() {
                warnings.push(format!(
                    "{} has no route from its labels: previews need `x-wharfie.ingress`",
                    service.name
                ));
            }
            drop_shared_names(service);
            self.isolate_settings(&mut service.extensions);
        }
        for (key, volume) in &mut project.volumes {
            volume.external = volumes.contains(key);
            volume.name = format!(
                "{}_{key}",
                if volume.external { &self.main } else { &stack }
            );
            volume.extensions.remove(extension::KEY);
        }
        for (key, network) in &mut project.networks {
            (network.external, network.name) = (false, format!("{stack}_{key}"));
            network.ipam = Default::default();
        }
        for kind in Kind::ALL {
            // A name with a stack would be that of the main stack's own secret.
            for object in kind
                .objects_mut(project)
                .values_mut()
                .filter(|object| object.external)
            {
                object.name = object
                    .name
                    .rsplit('/')
                    .next()
                    .unwrap_or_default()
                    .to_owned();
            }
        }
        warnings
    }

    fn isolate_settings(&self, extensions: &mut Extensions) {
        let Some(Value::Object(settings)) = extensions.get_mut(extension::KEY) else {
            return;
        };
        settings.retain(|key, _| !DROPPED_SETTINGS.contains(&key.as_str()));
        if let Some(Value::Array(routes)) = settings.get_mut("ingress") {
            routes.retain_mut(|route| self.isolate_route(route));
        }
    }

    /// Moves a route below its host names. Returns false if it has none, or a port of its own.
    fn isolate_route(&self, route: &mut Value) -> bool {
        let hosts = route["host"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let hosts: Vec<String> = hosts
            .filter(|host| !host.contains('*'))
            .map(|host| format!("{}.{host}", self.label))
            .collect();
        let Some(route) = route
            .as_object_mut()
            .filter(|route| !hosts.is_empty() && !route.contains_key("listen"))
        else {
            return false;
        };
        route.insert("host".to_owned(), hosts.into());
        // Any other certificate would be for the names of the main stack.
        route.retain(|key, value| key != "certificate" || value[0] == "internal");
        true
    }
}

/// Removes what only one stack of a cluster can have.
fn drop_shared_names(service: &mut Service) {
    let is_shared = |label: &str| {
        let label = label.to_ascii_lowercase();
        label.starts_with("traefik.")
            || label.starts_with("caddy")
            || label == crate::model::labels::ADDRESS_LABEL
    };
    service.labels.retain(|label, _| !is_shared(label));
    service
        .environment
        .retain(|name, _| !name.starts_with("VIRTUAL_HOST"));
    service.container_name.clear();
    let ports = std::mem::take(&mut service.ports);
    service.expose.extend(
        ports
            .iter()
            .map(|port| format!("{}/{}", port.target, port.protocol)),
    );
    service
        .build
        .iter_mut()
        .for_each(|build| build.tags.clear());
    for deploy in service.deploy.iter_mut() {
        deploy.labels.retain(|label, _| !is_shared(label));
    }
    for network in service.networks.values_mut().flatten() {
        network.ipv4_address.clear();
        network.ipv6_address.clear();
    }
}
