//! Traefik's HTTP routers as routes.

use std::collections::{BTreeMap, BTreeSet};

use super::super::certificates::is_name;
use super::super::definition::LABEL_PRIORITY;
use super::super::rule::encode_host;
use super::super::{Filter, Ignored, Route, Rule, Tls, expression, order};
use super::entry_points::Listener;
use super::references::{Provider, reference};
use super::{
    FILE, Family, Labels, OWN_LABELS, Obstacle, Settings, UNSUPPORTED, default_rule, defined_by,
    flag, list, route_name, stack_of,
};

/// The options of `tls.options` that admit every client which the proxy admits.
const OPEN_TLS_OPTIONS: &str = "alpnprotocols ciphersuites curvepreferences disablesessiontickets maxversion preferserverciphersuites snistrict";

/// The routes of one router.
#[derive(Default)]
struct Routes {
    /// One for each of its ports.
    own: Vec<Route>,
    /// Whether its priority is unknown, so that it has to come before the other routers of its stack.
    lacks_priority: bool,
    /// Closed routes for HTTP or HTTPS, in case that an unknown entry point is one of these.
    spares: Vec<Route>,
}

fn is_known_option(name: &str) -> bool {
    let known = "entrypoints middlewares priority rule rulesyntax service tls tls.certresolver tls.options tls.passthrough";
    known.split(' ').any(|option| option == name)
        || name.starts_with("tls.domains[")
        || name.starts_with("observability.")
}

/// An option of a router that Traefik does not have or accept. It may be a misspelt one of any kind.
pub(super) fn invalid_option(settings: &Settings<'_>) -> Option<Obstacle> {
    settings.iter().find_map(|(name, set)| {
        let why = match name.as_str() {
            "priority" if set.value.trim().parse::<i64>().is_err() => "it is not a number",
            "tls" if !set.value.is_empty() && flag(set.value).is_none() => {
                "it is neither true nor false"
            }
            name if !is_known_option(name) => "routers have no such option",
            _ => return None,
        };
        Some((set.label.to_owned(), why.to_owned()))
    })
}

/// The priority that a router asks for.
pub(super) fn given_priority(settings: &Settings<'_>) -> Option<i64> {
    settings
        .get("priority")?
        .value
        .trim()
        .parse()
        .ok()
        .filter(|priority| *priority != 0)
}

/// The priority of a router whose rule has this length.
pub(super) fn priority(settings: &Settings<'_>, length: usize) -> i64 {
    let priority = given_priority(settings).unwrap_or(i64::try_from(length).unwrap_or(i64::MAX));
    LABEL_PRIORITY + priority.clamp(0, LABEL_PRIORITY - 2)
}

fn text(status: u16) -> Filter {
    let text = String::new();
    Filter::Text { status, text }
}

impl<'a> Labels<'a> {
    /// The routes of all HTTP routers.
    pub(super) fn http_routes(&mut self) -> Vec<Route> {
        let routers = self.section(Family::Http).routers.clone();
        let with_rule = routers.iter().filter(|(_, s)| s.contains_key("rule"));
        let with_rule: BTreeSet<&String> = with_rule.map(|((owner, _), _)| owner).collect();
        let mut all = Vec::new();
        for ((owner, router), settings) in &routers {
            // The routers of an imported Traefik have been in use as they are.
            if let Some(set) = settings.get("middlewares")
                && !settings.contains_key("rule")
                && with_rule.contains(owner)
                && !stack_of(owner).is_empty()
            {
                let why = format!("router {router} has no rule, as if its name were misspelt");
                self.close_stack(owner, set.label, &why);
            }
            all.push(self.router(owner, router, settings));
        }
        let mut highest: BTreeMap<String, i64> = BTreeMap::new();
        for route in all.iter().flat_map(|r| &r.own) {
            let known = highest.entry(route.stack().to_owned()).or_default();
            *known = route.priority.max(*known);
        }
        let (mut routes, mut spares) = (Vec::new(), Vec::new());
        for mut one in all {
            if one.lacks_priority {
                for route in one.own.iter_mut() {
                    route.priority = highest
                        .get(route.stack())
                        .copied()
                        .unwrap_or(route.priority);
                }
            }
            routes.extend(one.own);
            spares.extend(one.spares);
        }
        // Traefik gives a router without `tls` no HTTPS. Here one for all entry points has it, and must not get these requests.
        let for_both = routes
            .iter()
            .filter(|r| r.tls == Tls::Any && !r.is_closed());
        let for_both: BTreeSet<&str> = for_both.map(Route::stack).collect();
        for route in routes
            .iter()
            .filter(|r| r.tls == Tls::Never && for_both.contains(r.stack()))
        {
            if route.is_closed() || route.filters.iter().any(Filter::is_guard) {
                spares.push(Route {
                    tls: Tls::Only,
                    ..route.to_closed()
                });
            }
        }
        // Another router with the same rule is meant for these requests.
        spares.retain(|spare| {
            let is_twin =
                |r: &Route| (r.stack(), r.tls, &r.rule) == (spare.stack(), spare.tls, &spare.rule);
            !routes.iter().any(is_twin)
        });
        routes.extend(spares);
        routes
    }

    /// The rule of a router, the length of its text, and the reason if it is wider than what the text means. `None` if its
    /// requests are unknown.
    fn rule(
        &mut self,
        owner: &str,
        settings: &Settings<'a>,
        may_refuse: bool,
    ) -> Option<(Rule, usize, Option<Obstacle>)> {
        let setup = self.context.setup;
        let template = setup.map_or("", |setup| &setup.default_rule);
        let mut variable = |name: &str| {
            let value = setup.and_then(|setup| setup.variables.get(name));
            value.cloned().unwrap_or_default()
        };
        let (text, label) = match settings.get("rule") {
            Some(set) => (set.value.to_owned(), set.label),
            None => (
                default_rule(template, self.services.get(owner)?, &mut variable)?,
                "traefik.enable",
            ),
        };
        let (rule, obstacle) = match expression::parse(&text).map_err(String::from) {
            Ok(rule) => (rule, None),
            Err(why) => match expression::widen(&text).filter(|r| r.hosts().is_some()) {
                Some(wider) => (wider, Some((label.to_owned(), why))),
                None => {
                    if may_refuse {
                        self.close_stack(owner, label, &why)
                    } else {
                        self.ignore(owner, label, &why)
                    }
                    return None;
                }
            },
        };
        let rule = if self.context.setup.is_some() {
            rule.by_peer()
        } else {
            rule
        };
        Some((rule, text.len(), obstacle))
    }

    fn router(&mut self, owner: &str, router: &str, settings: &Settings<'a>) -> Routes {
        let invalid = invalid_option(settings);
        let is_foreign = |name: &str| reference(owner, name).0 != Provider::Docker;
        let may_refuse = invalid.is_some()
            || settings.contains_key("middlewares")
            || settings.contains_key("tls.options")
            || settings
                .get("service")
                .is_some_and(|set| is_foreign(set.value));
        let mut obstacle = invalid.clone();
        if !settings.contains_key("rule")
            && let Some((label, why)) = obstacle.take()
        {
            self.close_stack(owner, &label, &why);
        }
        let Some((rule, length, wider)) = self.rule(owner, settings, may_refuse) else {
            return Routes::default();
        };
        let obstacle = obstacle.or(wider);
        let is_given = given_priority(settings).is_some();
        let rule = if is_given {
            order::keep_priority(rule)
        } else {
            rule
        };
        let closed = Route {
            is_router: true,
            ..Route::closed(route_name(owner, router), rule, priority(settings, length))
        };

        let mut routes = Routes {
            lacks_priority: invalid.is_some() && !is_given,
            ..Routes::default()
        };
        let mut listeners = self.listeners(settings, false);
        if invalid.is_some() {
            // The option may be a misspelt `entrypoints` or `tls`.
            listeners.all.retain(|listener| listener.port.is_some());
            listeners.all.push(Listener::default());
        } else if let Some(why) = &listeners.problem {
            // It may be for another network. If it is not, other routers must not get the requests.
            if may_refuse {
                routes
                    .spares
                    .extend(listeners.possible.iter().map(|tls| Route {
                        tls: *tls,
                        ..closed.clone()
                    }));
            }
            let label = settings
                .get("entrypoints")
                .or(settings.get("rule"))
                .map_or("traefik.enable", |set| set.label);
            self.ignored
                .push(if routes.spares.is_empty() || !listeners.all.is_empty() {
                    Ignored::new(owner, label, why)
                } else {
                    Ignored::closing(owner, label, why, &format!("router {router}"))
                });
        }
        for listener in &listeners.all {
            let closed = self.at_listener(owner, &closed, listener);
            let opened = obstacle
                .clone()
                .map_or_else(|| self.open(owner, router, settings, listener), Err);
            routes.own.push(match opened {
                Ok(open) => Route {
                    filters: open.filters,
                    targets: open.targets,
                    sticky: open.sticky,
                    ..closed
                },
                Err((label, why)) => {
                    self.ignored.push(Ignored::closing(
                        owner,
                        &label,
                        &why,
                        &format!("router {router}"),
                    ));
                    closed
                }
            });
        }
        routes
    }

    /// A route with the port and the certificates of a listener.
    pub(super) fn at_listener(
        &mut self,
        owner: &str,
        route: &Route,
        listener: &Listener<'a>,
    ) -> Route {
        let options = &listener.tls_options;
        let has_resolver =
            options.contains_key("tls.certresolver") && self.context.cluster.acme.is_some();
        Route {
            tls: listener.tls,
            port: listener.port,
            certified: self.certified(owner, options),
            // Traefik has a certificate that it signed itself for these.
            own_ca: self.context.setup.is_some() && !has_resolver,
            ..route.clone()
        }
    }

    /// The filters, the targets and the cookie of a router.
    fn open(
        &mut self,
        owner: &str,
        router: &str,
        settings: &Settings<'a>,
        listener: &Listener<'a>,
    ) -> Result<Route, Obstacle> {
        self.visits = 0;
        let mut route = Route::default();
        let service = settings.get("service");
        let internal = service.filter(|set| reference(owner, set.value).0 == Provider::Internal);
        let is_noop = internal.is_some_and(|set| set.value.trim() == "noop@internal");
        if let Some(set) = internal
            && !is_noop
        {
            self.ignore(
                owner,
                set.label,
                "this service is a part of Traefik, so the router is not needed",
            );
            route.filters.push(text(404));
            return Ok(route);
        }
        self.check_tls_options(owner, listener)?;
        for (_, set) in settings
            .iter()
            .filter(|(name, _)| name.starts_with("observability."))
        {
            self.ignore(owner, set.label, UNSUPPORTED);
        }
        route
            .filters
            .extend(listener.redirects.then(Filter::to_https));
        // A router's own stack has no say in what these names mean.
        for (entry, middleware) in &listener.middlewares {
            route
                .filters
                .extend(self.filters("", middleware, 0).map_err(|why| {
                    let why = format!(
                        "entry point {entry} of the old traefik has middlewares, and {why}"
                    );
                    ("traefik.enable".to_owned(), why)
                })?);
        }
        if let Some(set) = settings.get("middlewares") {
            for name in list(set.value) {
                route.filters.extend(
                    self.filters(owner, name, 0)
                        .map_err(|why| (set.label.to_owned(), why))?,
                );
            }
        }
        let is_for_traefik = owner == OWN_LABELS
            && service.is_none()
            && defined_by(&self.section(Family::Http).services, owner)
                .next()
                .is_none();
        if is_noop || is_for_traefik {
            // Such routers only redirect. Traefik answers other requests with these statuses.
            route.filters.push(text(if is_noop { 418 } else { 404 }));
        } else {
            (route.targets, route.sticky) = self.targets(Family::Http, (owner, router), service)?;
        }
        if route
            .targets
            .iter()
            .any(|target| target.service == OWN_LABELS)
        {
            route.targets.clear();
            route.filters.push(text(404));
        }
        Ok(route)
    }

    /// Fails if the TLS options of a listener may refuse clients that the proxy accepts.
    pub(super) fn check_tls_options(
        &mut self,
        owner: &str,
        listener: &Listener<'a>,
    ) -> Result<(), Obstacle> {
        let named = listener.tls_options.get("tls.options");
        let name = named.map_or("default".to_owned(), |set| reference(owner, set.value).1);
        let defined = self
            .tls_options
            .get(&(FILE.to_owned(), name.clone()))
            .cloned();
        if let Some(set) = named
            && defined.is_none()
            && name != "default"
        {
            let why =
                format!("no imported file defines {name}, which may ask for client certificates");
            return Err((set.label.to_owned(), why));
        }
        if listener.tls != Tls::Never {
            for (option, set) in defined.iter().flatten() {
                match option.as_str() {
                    "minversion" if set.value == "VersionTLS13" => {
                        self.ignore(FILE, set.label, "the proxy accepts TLS 1.2 too")
                    }
                    "" | "minversion" => {}
                    option
                        if OPEN_TLS_OPTIONS
                            .split_whitespace()
                            .any(|known| known == option) => {}
                    _ => return Err((set.label.to_owned(), UNSUPPORTED.to_owned())),
                }
            }
        }
        Ok(())
    }

    /// The names in a router's `tls.domains`.
    fn certified(&mut self, owner: &str, settings: &Settings<'a>) -> Vec<String> {
        if let Some(set) = settings.get("tls.certresolver")
            && self.context.cluster.acme.is_none()
        {
            self.ignore(owner, set.label, Ignored::NO_AUTHORITY);
        }
        let mut names = Vec::new();
        for (option, set) in settings {
            let Some(of_domain) = option.strip_prefix("tls.domains[") else {
                continue;
            };
            let part = of_domain.split_once("].").map_or("", |(_, part)| part);
            if part != "main" && !part.starts_with("sans") {
                self.ignore(owner, set.label, UNSUPPORTED);
                continue;
            }
            for name in list(set.value).map(encode_host) {
                if is_name(&name) {
                    names.push(name)
                } else {
                    self.ignore(owner, set.label, &format!("{name:?} is not a host name"))
                }
            }
        }
        names
    }
}
