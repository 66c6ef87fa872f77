//! Routes from Traefik's labels, as its Docker and Swarm providers read them.
//!
//! A router whose rule or middleware is not understood gets no route: it might protect what it leads to.

mod middleware;
mod service;

use std::collections::{BTreeMap, BTreeSet};

use super::certificates::is_name;
use super::definition::LABEL_PRIORITY;
use super::expression;
use super::filter::Filter;
use super::{Ignored, Route, Rule, Sticky, Target, Tls};

/// Begins all of Traefik's labels.
const PREFIX: &str = "traefik.";
/// Levels of chains of middlewares.
const MAX_CHAIN: usize = 8;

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
    /// Whether a public authority issues certificates.
    has_authority: bool,
}

/// The routes of services with labels, and the labels that have no effect.
#[must_use]
pub fn routes(services: &[Labelled<'_>], cluster: &super::Settings) -> (Vec<Route>, Vec<Ignored>) {
    let mut labels = Labels {
        has_authority: cluster.acme.is_some(),
        ..Labels::default()
    };
    for service in services {
        labels.read(service, cluster.exposed_by_default);
    }
    let mut routes = Vec::new();
    for ((owner, router), settings) in std::mem::take(&mut labels.routers) {
        match labels.route(&owner, &router, settings) {
            Ok(route) => routes.push(route),
            Err((label, why)) => labels.ignore(&owner, &label, &why),
        }
    }
    // Several routers may use the same service or middleware.
    let mut named = BTreeSet::new();
    labels.ignored.retain(|i| named.insert(i.clone()));
    (routes, labels.ignored)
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
        self.ignored.push(Ignored {
            service: owner.to_owned(),
            what: label.to_owned(),
            why: why.to_owned(),
        });
    }

    fn read(&mut self, service: &Labelled<'a>, exposed_by_default: bool) {
        let owner = service.name();
        let labels = service.labels.iter();
        let own: Vec<(String, &str, &str)> = labels
            .filter_map(|(label, value)| {
                let lower = label.to_ascii_lowercase();
                let rest = lower.strip_prefix(PREFIX)?.to_owned();
                Some((rest, label.as_str(), value.as_str()))
            })
            .collect();
        let enabled = own.iter().find(|(key, ..)| key == "enable");
        let enabled = match enabled.map(|(_, label, value)| (label, flag(value))) {
            Some((label, None)) => {
                return self.ignore(
                    &owner,
                    label,
                    "it is neither true nor false, so there is no route",
                );
            }
            Some((_, enabled)) => enabled,
            None => None,
        };
        let Some((_, first, _)) = own.first().filter(|_| enabled != Some(false)) else {
            return;
        };
        if enabled.is_none() && !exposed_by_default {
            let why = "the service has no route without `traefik.enable=true`: add that label, or run \
                       `wharfie ingress init --exposed-by-default true`";
            return self.ignore(&owner, first, why);
        }
        for (key, label, value) in own {
            let mut parts = key.splitn(4, '.');
            let parts = [(); 4].map(|()| parts.next().unwrap_or_default());
            let kinds = match parts {
                ["enable", ..] | ["docker" | "swarm", "network" | "lbswarm", ..] => continue,
                ["http", "routers", ..] => &mut self.routers,
                ["http", "services", ..] => &mut self.services,
                ["http", "middlewares", ..] => &mut self.middlewares,
                ["tcp" | "udp", ..] => {
                    self.ignore(
                        &owner,
                        label,
                        "only HTTP is routed: publish the port with `ports`",
                    );
                    continue;
                }
                _ => {
                    self.ignore(&owner, label, "it is not supported");
                    continue;
                }
            };
            let place = (owner.clone(), parts[2].to_owned());
            let settings = kinds.entry(place).or_default();
            settings.insert(parts[3].to_owned(), Setting { value, label });
        }
        let has_router = self.routers.keys().any(|(of, _)| *of == owner);
        let has_service = self.services.keys().any(|(of, _)| *of == owner);
        if (enabled == Some(true) || has_service) && !has_router {
            // As with Traefik's default rule.
            let place = (owner, format!("{}-{}", service.service, service.stack));
            self.routers.insert(place, Settings::new());
        }
    }

    /// The route of a router, or the label that prevents it, with the reason.
    fn route(
        &mut self,
        owner: &str,
        router: &str,
        mut settings: Settings<'a>,
    ) -> Result<Route, (String, String)> {
        let mut take = |name: &str| settings.remove(name);
        let (rule, length) = match take("rule") {
            Some(set) => {
                let rule = expression::parse(set.value);
                let rule = rule.map_err(|why| (set.label.to_owned(), why))?;
                (rule, set.value.len())
            }
            None => {
                let (stack, service) = owner.split_once('/').unwrap_or_default();
                let host = format!("{service}-{stack}").replace('_', "-");
                let length = host.len() + "Host(``)".len();
                (Rule::Host(host.to_ascii_lowercase()), length)
            }
        };
        let mut priority = i64::try_from(length).unwrap_or(i64::MAX);
        if let Some(set) = take("priority") {
            let given: Result<i64, _> = set.value.trim().parse();
            let given =
                given.map_err(|_| (set.label.to_owned(), "it is not a number".to_owned()))?;
            if given != 0 {
                priority = given;
            }
        }
        let entry_points = take("entrypoints");
        let middlewares = take("middlewares");
        let service = take("service");
        settings.remove("rulesyntax");
        let tls: Vec<(String, Setting<'a>)> = settings
            .extract_if(.., |name, _| name.starts_with("tls"))
            .collect();
        let options = tls.iter().find(|(name, _)| name == "tls.options");
        if let Some((_, set)) = options.filter(|(_, s)| local_name(s.value) != Some("default")) {
            let why = "it may ask for client certificates, which is not supported";
            return Err((set.label.to_owned(), why.to_owned()));
        }
        let certified = self.certified(owner, &tls);
        let tls = tls
            .iter()
            .any(|(_, s)| !s.value.eq_ignore_ascii_case("false"));
        for set in settings.values() {
            self.ignore(owner, set.label, "it is not supported");
        }
        let (targets, sticky) = self.targets(owner, service)?;
        let mut filters = Vec::new();
        if let Some(set) = middlewares {
            for name in set.value.split(',').filter(|n| !n.trim().is_empty()) {
                let found = self.filters(owner, name, 0);
                filters.extend(found.map_err(|why| (set.label.to_owned(), why))?);
            }
        }
        Ok(Route {
            name: format!("{owner}/{router}"),
            rule,
            priority: LABEL_PRIORITY + priority.clamp(0, LABEL_PRIORITY - 1),
            tls: self.entry_points(owner, entry_points.as_ref(), tls)?,
            filters,
            targets,
            sticky,
            certified,
        })
    }

    /// The names in a router's `tls.domains`.
    fn certified(&mut self, owner: &str, tls: &[(String, Setting<'a>)]) -> Vec<String> {
        let mut names = Vec::new();
        for (option, set) in tls {
            let of_domain = option.strip_prefix("tls.domains[");
            match (option.as_str(), of_domain.and_then(|o| o.split_once("]."))) {
                ("tls.certresolver", _) if !self.has_authority => {
                    self.ignore(owner, set.label, Ignored::NO_AUTHORITY);
                }
                ("tls" | "tls.options" | "tls.certresolver", _) => {}
                (_, Some((_, part))) if part == "main" || part.starts_with("sans") => {
                    for name in set
                        .value
                        .split(',')
                        .map(str::trim)
                        .filter(|n| !n.is_empty())
                    {
                        match is_name(name) {
                            true => names.push(name.to_ascii_lowercase()),
                            false => self.ignore(
                                owner,
                                set.label,
                                &format!("{name:?} is not a host name"),
                            ),
                        }
                    }
                }
                _ => self.ignore(owner, set.label, "it is not supported"),
            }
        }
        names
    }

    /// Which requests a router serves, by the entry points that most installations have.
    fn entry_points(
        &mut self,
        owner: &str,
        set: Option<&Setting<'a>>,
        tls: bool,
    ) -> Result<Tls, (String, String)> {
        let (mut plain, mut secure) = (set.is_none(), set.is_none());
        if let Some(set) = set {
            let mut unknown = Vec::new();
            let names = set.value.to_ascii_lowercase();
            for name in names.split(',').map(str::trim).filter(|n| !n.is_empty()) {
                match name {
                    "web" | "http" => plain = true,
                    "websecure" | "https" | "web-secure" => secure = true,
                    other => unknown.push(other.to_owned()),
                }
            }
            let why = format!("entry point {} is not known", unknown.join(", "));
            match (unknown.is_empty(), plain || secure) {
                (true, _) => {}
                (_, true) => self.ignore(owner, set.label, &why),
                // It may be for another network.
                _ => return Err((set.label.to_owned(), why)),
            }
        }
        Ok(match (plain, secure) {
            _ if tls => Tls::Only,
            (true, false) => Tls::Never,
            (false, true) => Tls::Only,
            _ => Tls::Any,
        })
    }

    /// Where a router leads to, and the cookie for sticky sessions.
    fn targets(
        &mut self,
        owner: &str,
        named: Option<Setting<'a>>,
    ) -> Result<(Vec<Target>, Option<Sticky>), (String, String)> {
        let place = match &named {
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
            (None, others) => match (others.first(), others.last()) {
                (Some(first), Some(last)) if stack_of(&first.0) != stack_of(&last.0) => {
                    return Err(format!(
                        "both {} and {} define middleware {wanted}",
                        first.0, last.0
                    ));
                }
                (first, _) => first.cloned().ok_or_else(unknown)?,
            },
        };
        let mut options = middleware::Options::default();
        for (name, set) in self.middlewares.get(&place).into_iter().flatten() {
            options.insert(name, set.value, set.label);
        }
        if let Some(chain) = options.chain() {
            if depth >= MAX_CHAIN {
                return Err(format!("middleware {wanted} contains itself"));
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
                let (mut targets, _) = self.targets(&place.0, Some(set)).map_err(|(_, why)| why)?;
                options.error_pages(targets.remove(0)).map(|f| vec![f])
            }
        };
        let filters = filters.map_err(|why| format!("middleware {wanted}: {why}"))?;
        let protects = |f: &Filter| {
            matches!(
                f,
                Filter::Allow(_) | Filter::BasicAuth(_) | Filter::RateLimit { .. }
            )
        };
        if let Some(label) = options
            .unused()
            .next()
            .filter(|_| filters.iter().any(protects))
        {
            return Err(format!("middleware {wanted}: {label} is not supported"));
        }
        for label in options.unused() {
            self.ignore(&place.0, label, "it is not supported");
        }
        Ok(filters)
    }
}

#[cfg(test)]
mod tests;
