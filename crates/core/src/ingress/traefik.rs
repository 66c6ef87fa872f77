//! Routes from Traefik's labels, as its Docker and Swarm providers read them, and from the files of an imported [`Setup`].
//!
//! A router that is not understood is closed. If it is not even clear which requests it is for, so are all routers of its
//! stack: only these can lead to the services that it protects.

mod catalog;
mod entry_points;
mod forward_auth;
mod headers;
mod limits;
mod middleware;
mod options;
mod references;
mod router;
mod service;
mod setup;
mod streams;
mod template;

use std::collections::{BTreeMap, BTreeSet};

pub use self::setup::{Entry, EntryPort, EntryRedirect, IMPORTED, Setup, default_rule, list};
pub use self::template::Template;
use super::old_proxy::OldProxy;
use super::servers::Servers;
use super::{Headers, Ignored, LabelKind, RequestView, Route, expression};

/// Begins all of Traefik's labels.
const PREFIX: &str = "traefik.";
/// Stands for the service with the definitions of the file provider.
const FILE: &str = "file provider";
/// Stands for the service with the labels of the imported Traefik itself.
const OWN_LABELS: &str = "old traefik";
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
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.stack, self.service)
    }
}

/// An option with the label that sets it.
#[derive(Clone, Copy)]
struct Setting<'a> {
    value: &'a str,
    label: &'a str,
}

/// The options of a router, service or middleware, by their names in lower case.
type Settings<'a> = BTreeMap<String, Setting<'a>>;

/// The service that a label belongs to, and the name of what it defines.
type Place = (String, String);

impl Headers for Labelled<'_> {
    fn any(&self, name: &str, test: &dyn Fn(&str) -> bool) -> bool {
        self.labels.get(name).is_some_and(|value| test(value))
    }
}

/// The inputs of the routes, besides the labels.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    /// Settings of the proxy.
    pub cluster: &'a super::Settings,
    /// The protection of a Traefik that was not imported.
    pub old: &'a OldProxy,
    /// The Traefik that was imported.
    pub setup: Option<&'a Setup>,
    /// The services that URLs may name.
    pub servers: &'a Servers<'a>,
}

/// The protocols that have routers of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Family {
    Http,
    Tcp,
    Udp,
}

type Definitions<'a> = BTreeMap<Place, Settings<'a>>;

/// The definitions for one [`Family`].
#[derive(Default)]
struct Section<'a> {
    routers: Definitions<'a>,
    services: Definitions<'a>,
    middlewares: Definitions<'a>,
    transports: Definitions<'a>,
}

/// The definitions in all labels and files.
struct Labels<'a> {
    context: Context<'a>,
    sections: [Section<'a>; 3],
    tls_options: Definitions<'a>,
    /// By their names, as `stack/service`.
    services: BTreeMap<String, Labelled<'a>>,
    ignored: Vec<Ignored>,
    /// Stacks whose routers are all closed.
    closed_stacks: BTreeSet<String>,
    /// Middlewares that were looked up for the present route.
    visits: usize,
}

/// The routes of services with labels, and the labels that have no effect or close routes.
#[must_use]
pub fn routes(services: &[Labelled<'_>], context: Context<'_>) -> (Vec<Route>, Vec<Ignored>) {
    let mut labels = Labels {
        context,
        sections: Default::default(),
        tls_options: Definitions::new(),
        services: BTreeMap::new(),
        ignored: Vec::new(),
        closed_stacks: BTreeSet::new(),
        visits: 0,
    };
    let constraints = context
        .setup
        .map(|setup| setup.constraints.as_str())
        .filter(|text| !text.is_empty());
    let constraints = constraints.map(expression::parse_constraints);
    for service in services {
        let view = RequestView {
            headers: service,
            ..RequestView::of_host("", [0; 4].into())
        };
        let is_chosen = constraints
            .as_ref()
            .is_none_or(|rule| rule.as_ref().is_ok_and(|rule| rule.matches(&view)));
        if is_chosen && context.setup.is_none_or(|setup| !setup.ignores_labels) {
            labels.services.insert(service.name(), *service);
            labels.read_labels(&service.name(), service.labels);
        } else if let Some(label) = service
            .labels
            .keys()
            .find(|label| label.starts_with(PREFIX))
        {
            labels.ignore(
                &service.name(),
                label,
                "the providers of the old traefik left the service out",
            );
        }
    }
    if let Some(setup) = context.setup {
        labels.read_labels(OWN_LABELS, &setup.labels);
        for (key, value) in &setup.file {
            if !labels.define(
                FILE,
                &key.to_ascii_lowercase(),
                Setting { value, label: key },
            ) {
                labels.ignore(FILE, key, UNSUPPORTED);
            }
        }
    }
    if let Some(why) = context.old.closing(LabelKind::Traefik) {
        let routers = labels
            .sections
            .iter()
            .flat_map(|section| section.routers.keys());
        for owner in BTreeSet::from_iter(routers.map(|(of, _)| of.clone())) {
            labels.close_stack(&owner, "traefik.enable", &why);
        }
    }
    let mut routes = labels.http_routes();
    routes.extend(labels.stream_routes());
    for route in routes
        .iter_mut()
        .filter(|route| labels.closed_stacks.contains(route.stack()))
    {
        *route = route.to_closed();
    }
    routes.extend(labels.redirects_of_entry_points());
    routes.extend(
        context
            .setup
            .filter(|setup| !setup.certified.is_empty())
            .map(|setup| Route {
                name: "default-certificate@internal".to_owned(),
                rule: super::Rule::Any(Vec::new()),
                certified: setup.certified.clone(),
                ..Route::default()
            }),
    );
    // Several routers may use the same service or middleware.
    let mut named = BTreeSet::new();
    labels.ignored.retain(|i| named.insert(i.clone()));
    (routes, labels.ignored)
}

/// The URLs of all auth servers, each with the stack that names it.
pub(super) fn auth_urls<'a>(
    services: &[Labelled<'a>],
    setup: Option<&'a Setup>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let imported = setup
        .into_iter()
        .flat_map(|setup| [("", &setup.file), ("", &setup.labels)]);
    let all = services
        .iter()
        .map(|service| (service.stack, service.labels))
        .chain(imported);
    all.flat_map(|(stack, labels)| {
        let addresses = labels
            .iter()
            .filter(|(label, _)| label.to_ascii_lowercase().ends_with(".forwardauth.address"));
        addresses.map(move |(_, url)| (stack, url.as_str()))
    })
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
#[must_use]
pub fn flag(value: &str) -> Option<bool> {
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}

/// The stack of a service. Empty for the definitions of an imported Traefik, which count as an admin's.
fn stack_of(owner: &str) -> &str {
    owner.split_once('/').map_or("", |(stack, _)| stack)
}

/// The name of a router's routes.
fn route_name(owner: &str, router: &str) -> String {
    match owner {
        FILE => format!("{router}@file"),
        OWN_LABELS => format!("{router}@docker"),
        _ => format!("{owner}/{router}"),
    }
}

/// The definitions of one service.
fn defined_by<'d, 'a>(
    all: &'d Definitions<'a>,
    owner: &'d str,
) -> impl Iterator<Item = (&'d Place, &'d Settings<'a>)> {
    all.range((owner.to_owned(), String::new())..)
        .take_while(move |((of, _), _)| of == owner)
}

impl<'a> Labels<'a> {
    fn section(&self, family: Family) -> &Section<'a> {
        &self.sections[family as usize]
    }

    fn ignore(&mut self, owner: &str, label: &str, why: &str) {
        self.ignored.push(Ignored::new(owner, label, why));
    }

    fn close_stack(&mut self, owner: &str, label: &str, why: &str) {
        let routes = match stack_of(owner) {
            "" => "every imported router",
            _ => "every router of the stack",
        };
        self.ignored
            .push(Ignored::closing(owner, label, why, routes));
        self.closed_stacks.insert(stack_of(owner).to_owned());
    }

    /// Adds an option to its definition. Returns whether there is such a kind of definitions.
    fn define(&mut self, owner: &str, key: &str, setting: Setting<'a>) -> bool {
        let mut parts = key.splitn(4, '.');
        let [family, kind, name, option] = [(); 4].map(|()| parts.next().unwrap_or_default());
        let section = ["http", "tcp", "udp"]
            .iter()
            .position(|known| *known == family);
        let definitions = match (section.map(|index| &mut self.sections[index]), kind) {
            (Some(section), "routers") => &mut section.routers,
            (Some(section), "services") => &mut section.services,
            (Some(section), "middlewares") => &mut section.middlewares,
            (Some(section), "serverstransports") if owner == FILE => &mut section.transports,
            (None, "options") if family == "tls" && owner == FILE => &mut self.tls_options,
            _ => return false,
        };
        let settings = definitions
            .entry((owner.to_owned(), name.to_owned()))
            .or_default();
        settings.insert(option.to_owned(), setting);
        true
    }

    fn read_labels(&mut self, owner: &str, labels: &'a BTreeMap<String, String>) {
        let (mut own, mut unknown) = (Vec::new(), Vec::new());
        for (label, value) in labels {
            let lower = label.to_ascii_lowercase();
            match lower.strip_prefix(PREFIX) {
                Some(key) => own.push((key.to_owned(), label.as_str(), value.as_str())),
                None if has_misspelt_prefix(&lower) => unknown.push(label.as_str()),
                None => {}
            }
        }
        let enable = own.iter().find(|(key, ..)| key == "enable");
        let enabled = enable.and_then(|(.., value)| flag(value));
        if enabled == Some(false) {
            return;
        }
        let Some((_, first, _)) = own.first() else {
            return;
        };
        let is_short = |key: &str| !key.contains('.') && key.starts_with('e');
        let unclear = own
            .iter()
            .find(|(key, ..)| enabled.is_none() && is_short(key));
        if let Some((_, label, _)) = unclear {
            self.close_stack(owner, label, "it is not traefik.enable with true or false");
        } else if enabled.is_none() && !self.context.cluster.exposed_by_default {
            let why = "the service has no route without `traefik.enable=true`: add that label, or run \
                       `wharfie ingress init --exposed-by-default true`";
            return self.ignore(owner, first, why);
        }
        let mut is_for_http = true;
        for (key, label, value) in own {
            let mut parts = key.split('.');
            match [(); 2].map(|()| parts.next().unwrap_or_default()) {
                ["enable", _]
                | [
                    "docker" | "swarm",
                    "network" | "lbswarm" | "allownonrunning",
                ] => {}
                [family, _] if self.define(owner, &key, Setting { value, label }) => {
                    is_for_http &= family == "http"
                }
                _ if may_concern_routers(&key) => unknown.push(label),
                _ => {
                    // The default router would lack the protection of version 1.
                    is_for_http &= !key.contains("frontend.");
                    self.ignore(owner, label, UNSUPPORTED);
                }
            }
        }
        for label in unknown {
            self.close_stack(owner, label, "Traefik has no such label");
        }
        let http = &mut self.sections[Family::Http as usize];
        let has = |all: &Definitions<'_>| defined_by(all, owner).next().is_some();
        if let Some((stack, service)) = owner.split_once('/')
            && ((enabled == Some(true) && is_for_http) || has(&http.services))
            && !has(&http.routers)
        {
            // As with Traefik's default rule.
            http.routers.insert(
                (owner.to_owned(), format!("{service}-{stack}")),
                Settings::new(),
            );
        }
    }
}

#[cfg(test)]
mod tests;
