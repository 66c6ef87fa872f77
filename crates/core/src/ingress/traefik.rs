//! Routes from Traefik's labels, as its Docker and Swarm providers read them.
//!
//! A router that is not understood is closed. If it is not even clear which requests it is for, so are all routers of its
//! stack: only these can lead to the services that it protects.

mod middleware;
mod router;
mod service;

use std::collections::{BTreeMap, BTreeSet};

use super::filter::Filter;
use super::old_proxy::OldProxy;
use super::{Ignored, LabelKind, Route, Sticky, Target};

/// Begins all of Traefik's labels.
const PREFIX: &str = "traefik.";
/// Levels of chains of middlewares.
const MAX_CHAIN: usize = 8;

const UNSUPPORTED: &str = "it is not supported";

/// A label that closes a route, and the reason.
type Obstacle = (String, String);

/// A service with its labels.
#[derive(Debug, Clone, Copy)]
pub struct Labelled<'a> {
    /// Stack.
    pub stack: &'a str,
    /// Service.
    pub service: &'a str,
    /// Labels of its containers, and those in `deploy`.
    pub labels: &'a BTreeMap<String, String>,
}

impl Labelled<'_> {
    fn name(&self) -> String {
        format!("{}/{}", self.stack, self.service)
    }
}

/// An option with the label that sets it.
struct Setting<'a> {
    value: &'a str,
    label: &'a str,
}

/// The options of a router, service or middleware, by their names in lower case.
type Settings<'a> = BTreeMap<String, Setting<'a>>;

/// The service that a label belongs to, and the name of what it defines.
type Place = (String, String);

/// The definitions in all labels.
#[derive(Default)]
struct Labels<'a> {
    routers: BTreeMap<Place, Settings<'a>>,
    services: BTreeMap<Place, Settings<'a>>,
    middlewares: BTreeMap<Place, Settings<'a>>,
    ignored: Vec<Ignored>,
    /// Owners of the stacks that have one.
    owners: BTreeMap<String, String>,
    /// Stacks whose routers are all closed.
    closed_stacks: BTreeSet<String>,
    /// Whether a public authority issues certificates.
    has_authority: bool,
    /// Whether the proxy has a port for HTTPS.
    has_https: bool,
}

/// The routes of services with labels, and the labels that have no effect or close routes.
#[must_use]
pub fn routes(
    services: &[Labelled<'_>],
    cluster: &super::Settings,
    old: &OldProxy,
    owners: &BTreeMap<String, String>,
) -> (Vec<Route>, Vec<Ignored>) {
    let mut labels = Labels {
        has_authority: cluster.acme.is_some(),
        has_https: cluster.https != 0,
        owners: owners.clone(),
        ..Labels::default()
    };
    for service in services {
        labels.read(service, cluster.exposed_by_default);
    }
    if let Some(why) = old.closing(LabelKind::Traefik) {
        let owners: BTreeSet<String> = labels.routers.keys().map(|(of, _)| of.clone()).collect();
        for owner in owners {
            labels.close_stack(&owner, "traefik.enable", &why);
        }
    }
    let mut routes = labels.routes(old);
    for route in &mut routes {
        if labels.closed_stacks.contains(route.stack()) {
            *route = Route {
                certified: std::mem::take(&mut route.certified),
                ..Route::closed(route.name.clone(), route.rule.clone(), route.priority)
            };
        }
    }
    // Several routers may use the same service or middleware.
    let mut named = BTreeSet::new();
    labels.ignored.retain(|i| named.insert(i.clone()));
    (routes, labels.ignored)
}

/// Whether a label is one of Traefik's with a misspelt first word, as `treafik.http.routers.web.rule`.
fn has_misspelt_prefix(label: &str) -> bool {
    let (first, rest) = label.split_once('.').unwrap_or_default();
    let is_similar = first.starts_with('t') && (6..=8).contains(&first.len());
    is_similar && rest.starts_with("http.") && rest.matches('.').count() >= 3
}

/// Whether a label that Wharfie does not know may have been meant for a router. Traefik itself skips those of its version 1,
/// and short ones that people invent for constraints.
fn may_concern_routers(key: &str) -> bool {
    let first = key.split('.').next().unwrap_or_default();
    let is_version_1 = key
        .split('.')
        .take(2)
        .any(|w| matches!(w, "frontend" | "backend"));
    first.starts_with("http") || (key.matches('.').count() >= 3 && first != "tls" && !is_version_1)
}

/// A boolean, as Go reads it.
fn flag(value: &str) -> Option<bool> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

/// The name without its provider, as in `auth@docker`. `None` if another provider has it.
fn local_name(name: &str) -> Option<&str> {
    match name.trim().split_once('@') {
        None => Some(name.trim()),
        Some((name, "docker" | "swarm")) => Some(name),
        Some(_) => None,
    }
}

fn stack_of(owner: &str) -> &str {
    owner.split('/').next().unwrap_or(owner)
}

/// The definitions of a name: that of a service or else of its stack, and those of other stacks.
fn definitions(
    all: &BTreeMap<Place, Settings<'_>>,
    owner: &str,
    name: &str,
) -> (Option<Place>, Vec<Place>) {
    let place = (owner.to_owned(), name.to_owned());
    if all.contains_key(&place) {
        return (Some(place), Vec::new());
    }
    let named = all.keys().filter(|(_, of)| of == name).cloned();
    let (own, others): (Vec<_>, _) = named.partition(|(of, _)| stack_of(of) == stack_of(owner));
    (own.into_iter().next(), others)
}

impl<'a> Labels<'a> {
    fn ignore(&mut self, owner: &str, label: &str, why: &str) {
        self.ignored.push(Ignored::new(owner, label, why));
    }

    fn close_stack(&mut self, owner: &str, label: &str, why: &str) {
        let routes = "every router of the stack";
        self.ignored
            .push(Ignored::closing(owner, label, why, routes));
        self.closed_stacks.insert(stack_of(owner).to_owned());
    }

    fn read(&mut self, service: &Labelled<'a>, exposed_by_default: bool) {
        let owner = service.name();
        let (mut own, mut unknown) = (Vec::new(), Vec::new());
        for (label, value) in service.labels {
            let lower = label.to_ascii_lowercase();
            match lower.strip_prefix(PREFIX) {
                Some(key) => own.push((key.to_owned(), label.as_str(), value.as_str())),
                None if has_misspelt_prefix(&lower) => unknown.push(label.as_str()),
                None => {}
            }
        }
        let enable = own.iter().find(|(key, ..)| key == "enable");
        let enabled = enable.and_then(|(.., value)| flag(value));
        let Some((_, first, _)) = own.first().filter(|_| enabled != Some(false)) else {
            return;
        };
        let is_short = |key: &str| !key.contains('.') && key.starts_with('e');
        let unclear = own
            .iter()
            .find(|(key, ..)| enabled.is_none() && is_short(key));
        if let Some((_, label, _)) = unclear {
            self.close_stack(&owner, label, "it is not traefik.enable with true or false");
        } else if enabled.is_none() && !exposed_by_default {
            let why = "the service has no route without `traefik.enable=true`: add that label, or run \
                       `wharfie ingress init --exposed-by-default true`";
            return self.ignore(&owner, first, why);
        }
        let mut is_for_http = true;
        for (key, label, value) in own {
            let mut parts = key.splitn(4, '.');
            let parts = [(); 4].map(|()| parts.next().unwrap_or_default());
            let kinds = match parts {
                ["enable", ..] | ["docker" | "swarm", "network" | "lbswarm", ..] => continue,
                ["http", "routers", ..] => &mut self.routers,
                ["http", "services", ..] => &mut self.services,
                ["http", "middlewares", ..] => &mut self.middlewares,
                ["tcp" | "udp", ..] => {
                    let why = "only HTTP is routed: publish the port with `ports`";
                    self.ignore(&owner, label, why);
                    is_for_http = false;
                    continue;
                }
                _ if may_concern_routers(&key) => {
                    unknown.push(label);
                    continue;
                }
                _ => {
                    // The default router would lack the protection of version 1.
                    is_for_http &= !key.contains("frontend.");
                    self.ignore(&owner, label, UNSUPPORTED);
                    continue;
                }
            };
            let place = (owner.clone(), parts[2].to_owned());
            let settings = kinds.entry(place).or_default();
            settings.insert(parts[3].to_owned(), Setting { value, label });
        }
        for label in unknown {
            self.close_stack(&owner, label, "Traefik has no such label");
        }
        let has = |all: &BTreeMap<Place, Settings<'_>>| {
            let mut from = all.range((owner.clone(), String::new())..);
            from.next().is_some_and(|((of, _), _)| *of == owner)
        };
        if ((enabled == Some(true) && is_for_http) || has(&self.services)) && !has(&self.routers) {
            // As with Traefik's default rule.
            let place = (owner, format!("{}-{}", service.service, service.stack));
            self.routers.insert(place, Settings::new());
        }
    }

    /// Where a router leads to, and the cookie for sticky sessions.
    fn targets(
        &mut self,
        owner: &str,
        named: Option<&Setting<'a>>,
    ) -> Result<(Vec<Target>, Option<Sticky>), Obstacle> {
        let place = match named {
            Some(set) => {
                let failed = |why: String| (set.label.to_owned(), why);
                let name = local_name(set.value).ok_or_else(|| {
                    failed(format!(
                        "service {} is internal to Traefik, or defined in a file",
                        set.value
                    ))
                })?;
                let name = name.to_ascii_lowercase();
                // A router of another stack would lead past the middlewares that protect a service.
                let (own, _) = definitions(&self.services, owner, &name);
                Some(own.ok_or_else(|| {
                    failed(format!("no label defines service {name} in this stack"))
                })?)
            }
            None => {
                let mut own = self.services.keys().filter(|(of, _)| of == owner);
                let first = own.next().cloned();
                if let (Some((_, first)), Some((_, second))) = (&first, own.next()) {
                    let label = format!("{PREFIX}http.services.{second}");
                    let why = format!("the router must name service {first} or {second}");
                    return Err((label, why));
                }
                first
            }
        };
        let name = place.as_ref().map_or(owner, |(of, _)| of);
        let settings = place.as_ref().and_then(|place| self.services.get(place));
        let read = service::read(name, settings.into_iter().flatten())?;
        for (label, why) in read.ignored {
            self.ignore(name, label, why);
        }
        Ok((vec![read.target], read.sticky))
    }

    /// The filters of a middleware.
    fn filters(&mut self, owner: &str, name: &str, depth: usize) -> Result<Vec<Filter>, String> {
        let unknown = || format!("no label defines middleware {}", name.trim());
        let wanted = local_name(name).ok_or_else(unknown)?.to_ascii_lowercase();
        let place = match definitions(&self.middlewares, owner, &wanted) {
            (Some(own), _) => own,
            (None, mut others) => {
                // Another owner's definition counts only if there is no better one.
                let user = self.owners.get(stack_of(owner));
                let is_near = |place: &Place| {
                    self.owners
                        .get(stack_of(&place.0))
                        .is_none_or(|of| Some(of) == user)
                };
                if others.iter().any(is_near) {
                    others.retain(is_near);
                }
                let values = |place: &Place| {
                    let settings = self.middlewares.get(place).into_iter().flatten();
                    settings
                        .map(|(name, set)| (name, set.value))
                        .collect::<Vec<_>>()
                };
                let first = others.first().ok_or_else(unknown)?;
                let differs = |other: &&Place| {
                    stack_of(&other.0) != stack_of(&first.0) && values(other) != values(first)
                };
                if let Some(other) = others.iter().find(differs) {
                    return Err(format!(
                        "both {} and {} define middleware {wanted}",
                        first.0, other.0
                    ));
                }
                first.clone()
            }
        };
        let mut options = middleware::Options::default();
        for (name, set) in self.middlewares.get(&place).into_iter().flatten() {
            options.insert(name, set.value, set.label);
        }
        if let Some(chain) = options.chain() {
            if depth >= MAX_CHAIN {
                return Err(format!("middleware {wanted} contains itself"));
            }
            if let Some(label) = options.needed() {
                return Err(format!("middleware {wanted}: {label} is not supported"));
            }
            let mut filters = Vec::new();
            for name in chain.split(',') {
                filters.extend(self.filters(owner, name, depth + 1)?);
            }
            return Ok(filters);
        }
        let filters = match options.pages() {
            None => options.filters(),
            Some((value, label)) => {
                let set = Setting { value, label };
                let (mut targets, _) =
                    self.targets(&place.0, Some(&set)).map_err(|(_, why)| why)?;
                options.error_pages(targets.remove(0)).map(|f| vec![f])
            }
        };
        let filters = filters.map_err(|why| format!("middleware {wanted}: {why}"))?;
        if let Some(label) = options.needed() {
            return Err(format!("middleware {wanted}: {label} is not supported"));
        }
        for label in options.unused() {
            self.ignore(&place.0, label, UNSUPPORTED);
        }
        Ok(filters)
    }
}

#[cfg(test)]
mod tests;
