//! Traefik's routers as routes.

use std::collections::{BTreeMap, BTreeSet};

use super::super::certificates::is_name;
use super::super::definition::LABEL_PRIORITY;
use super::super::old_proxy::OldProxy;
use super::super::{Filter, Ignored, Route, Rule, Tls, expression, order};
use super::{Labels, Obstacle, Setting, Settings, UNSUPPORTED, flag, local_name};

/// The routes of one router.
#[derive(Default)]
struct Routes {
    route: Option<Route>,
    /// Whether its priority is unknown, so that it has to come before the other routers of its stack.
    lacks_priority: bool,
    /// Closed routes for HTTP or HTTPS, in case that an unknown entry point is one of these.
    spares: Vec<Route>,
}

/// The entry points of a router, by the names that most installations have.
struct EntryPoints {
    plain: bool,
    secure: bool,
    /// All names, in lower case. Empty for all entry points.
    names: Vec<String>,
    unknown: Vec<String>,
}

/// The most common one of the names for an entry point.
fn usual_name(name: &str) -> &str {
    match name {
        "http" => "web",
        "https" | "web-secure" => "websecure",
        other => other,
    }
}

impl EntryPoints {
    fn read(set: Option<&Setting<'_>>) -> Self {
        let names = set.map_or("", |set| set.value).split(',');
        let names = names.map(|name| name.trim().to_ascii_lowercase());
        let names: Vec<String> = names.filter(|name| !name.is_empty()).collect();
        let (mut plain, mut secure, mut unknown) = (names.is_empty(), names.is_empty(), Vec::new());
        for name in &names {
            match usual_name(name) {
                "web" => plain = true,
                "websecure" => secure = true,
                other => unknown.push(other.to_owned()),
            }
        }
        Self {
            plain,
            secure,
            names,
            unknown,
        }
    }

    fn includes(&self, name: &str) -> bool {
        self.names.is_empty()
            || self
                .names
                .iter()
                .any(|own| usual_name(own) == usual_name(name))
    }
}

fn is_known_option(name: &str) -> bool {
    let known =
        "entrypoints middlewares priority rule rulesyntax service tls tls.certresolver tls.options";
    known.split(' ').any(|option| option == name)
        || name.starts_with("tls.domains[")
        || name.starts_with("observability.")
}

/// An option of a router that Traefik does not have or accept. It may be a misspelt one of any kind.
fn invalid_option(settings: &Settings<'_>) -> Option<Obstacle> {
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

/// Traefik's default rule, and the length of its text.
fn default_rule(owner: &str) -> (Rule, usize) {
    let (stack, service) = owner.split_once('/').unwrap_or_default();
    let host = format!("{service}-{stack}").replace('_', "-");
    let length = host.len() + "Host(``)".len();
    (Rule::Host(host.to_ascii_lowercase()), length)
}

impl<'a> Labels<'a> {
    /// The routes of all routers.
    pub(super) fn routes(&mut self, old: &OldProxy) -> Vec<Route> {
        let routers = std::mem::take(&mut self.routers);
        let with_rule = routers.iter().filter(|(_, s)| s.contains_key("rule"));
        let with_rule: BTreeSet<&String> = with_rule.map(|((owner, _), _)| owner).collect();
        let mut all = Vec::new();
        for ((owner, router), settings) in &routers {
            if let Some(set) = settings.get("middlewares")
                && !settings.contains_key("rule")
                && with_rule.contains(owner)
            {
                let why = format!("router {router} has no rule, as if its name were misspelt");
                self.close_stack(owner, set.label, &why);
            }
            all.push(self.router(owner, router, settings, old));
        }
        let mut highest: BTreeMap<String, i64> = BTreeMap::new();
        for route in all.iter().filter_map(|r| r.route.as_ref()) {
            let known = highest.entry(route.stack().to_owned()).or_default();
            *known = route.priority.max(*known);
        }
        let (mut routes, mut spares) = (Vec::new(), Vec::new());
        for mut one in all {
            if let Some(route) = one.route.as_mut().filter(|_| one.lacks_priority) {
                route.priority = highest
                    .get(route.stack())
                    .copied()
                    .unwrap_or(route.priority);
            }
            routes.extend(one.route);
            spares.extend(one.spares);
        }
        // Traefik gives a router without `tls` no HTTPS. Here one for all entry points has it, and must not get these requests.
        let for_both = routes
            .iter()
            .filter(|r| r.tls == Tls::Any && !r.is_closed());
        let for_both: BTreeSet<&str> = for_both.map(Route::stack).collect();
        let guards = |f: &Filter| matches!(f, Filter::Allow(_) | Filter::BasicAuth(_));
        for route in routes
            .iter()
            .filter(|r| r.tls == Tls::Never && for_both.contains(r.stack()))
        {
            if route.is_closed() || route.filters.iter().any(guards) {
                let spare = Route::closed(route.name.clone(), route.rule.clone(), route.priority);
                spares.push(Route {
                    tls: Tls::Only,
                    ..spare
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

    fn router(
        &mut self,
        owner: &str,
        router: &str,
        settings: &Settings<'a>,
        old: &OldProxy,
    ) -> Routes {
        let invalid = invalid_option(settings);
        let may_refuse = invalid.is_some()
            || settings.contains_key("middlewares")
            || settings.contains_key("tls.options")
            || settings
                .get("service")
                .is_some_and(|set| local_name(set.value).is_none());
        let (mut obstacle, mut lacks_priority) = (invalid.clone(), invalid.is_some());
        let (rule, length) = match settings.get("rule") {
            None => {
                if let Some((label, why)) = obstacle.take() {
                    self.close_stack(owner, &label, &why);
                }
                default_rule(owner)
            }
            Some(set) => match expression::parse(set.value).map_err(String::from) {
                Ok(rule) => (rule, set.value.len()),
                Err(why) => match expression::widen(set.value).filter(|r| r.hosts().is_some()) {
                    Some(wider) => {
                        obstacle = obstacle.or(Some((set.label.to_owned(), why)));
                        (wider, set.value.len())
                    }
                    None => {
                        match may_refuse {
                            true => self.close_stack(owner, set.label, &why),
                            false => self.ignore(owner, set.label, &why),
                        }
                        return Routes::default();
                    }
                },
            },
        };
        let given = settings
            .get("priority")
            .and_then(|set| set.value.trim().parse().ok());
        let given = given.filter(|priority: &i64| *priority != 0);
        lacks_priority &= given.is_none();
        let rule = match given {
            Some(_) => order::keep_priority(rule),
            None => rule,
        };
        let priority = given.unwrap_or(i64::try_from(length).unwrap_or(i64::MAX));
        let priority = LABEL_PRIORITY + priority.clamp(0, LABEL_PRIORITY - 1);
        let closed = Route {
            certified: self.certified(owner, settings),
            ..Route::closed(format!("{owner}/{router}"), rule, priority)
        };
        let entry_points = EntryPoints::read(settings.get("entrypoints"));
        let mut tls = settings.iter().filter(|(name, _)| name.starts_with("tls"));
        let has_tls = tls.any(|(_, set)| flag(set.value) != Some(false));
        let tls = match (entry_points.plain, entry_points.secure) {
            _ if invalid.is_some() => Some(Tls::Any),
            (false, false) => None,
            _ if has_tls => Some(Tls::Only),
            (true, false) => Some(Tls::Never),
            (false, true) => Some(Tls::Only),
            (true, true) => Some(Tls::Any),
        };
        let mut routes = Routes {
            lacks_priority,
            ..Routes::default()
        };
        if let Some(set) = settings
            .get("entrypoints")
            .filter(|_| !entry_points.unknown.is_empty())
        {
            let why = format!(
                "entry point {} is not known",
                entry_points.unknown.join(", ")
            );
            // It may be for another network. If it is not, other routers must not get the requests.
            let is_left =
                |t: &Tls| may_refuse && tls.is_none_or(|own| own != *t && own != Tls::Any);
            let left = [Tls::Only, Tls::Never].into_iter().filter(is_left);
            let left = left.filter(|t| !has_tls || *t == Tls::Only);
            routes.spares.extend(left.map(|tls| Route {
                tls,
                ..closed.clone()
            }));
            self.ignored
                .push(match routes.spares.is_empty() || tls.is_some() {
                    true => Ignored::new(owner, set.label, &why),
                    false => Ignored::closing(owner, set.label, &why, &format!("router {router}")),
                });
        }
        let Some(tls) = tls else {
            return routes;
        };
        let closed = Route { tls, ..closed };
        let opened = match obstacle {
            Some(obstacle) => Err(obstacle),
            None => self.open(owner, settings, &closed, (old, &entry_points)),
        };
        routes.route = Some(opened.unwrap_or_else(|(label, why)| {
            let router = format!("router {router}");
            self.ignored
                .push(Ignored::closing(owner, &label, &why, &router));
            closed
        }));
        routes
    }

    /// Gives the closed route of a router its filters and its targets.
    fn open(
        &mut self,
        owner: &str,
        settings: &Settings<'a>,
        closed: &Route,
        (old, entry_points): (&OldProxy, &EntryPoints),
    ) -> Result<Route, Obstacle> {
        let options = settings.get("tls.options");
        if let Some(set) = options.filter(|set| local_name(set.value) != Some("default")) {
            let why = "it may ask for client certificates, which is not supported";
            return Err((set.label.to_owned(), why.to_owned()));
        }
        for (_, set) in settings
            .iter()
            .filter(|(name, _)| name.starts_with("observability."))
        {
            self.ignore(owner, set.label, UNSUPPORTED);
        }
        let mut filters = self.filters_of_entry_points(old, entry_points)?;
        if let Some(set) = settings.get("middlewares") {
            for name in set.value.split(',').filter(|n| !n.trim().is_empty()) {
                let found = self.filters(owner, name, 0);
                filters.extend(found.map_err(|why| (set.label.to_owned(), why))?);
            }
        }
        let service = settings.get("service");
        let (targets, sticky) = match service.map(|set| set.value.trim()) {
            // Routers that only redirect use it. Traefik answers other requests with this status.
            Some("noop@internal") => {
                let (status, text) = (418, String::new());
                filters.push(Filter::Text { status, text });
                (Vec::new(), None)
            }
            _ => self.targets(owner, service)?,
        };
        Ok(Route {
            filters,
            targets,
            sticky,
            ..closed.clone()
        })
    }

    /// The filters that the old Traefik has in front of all routers of some entry points. A router's own stack has no say in
    /// what their names mean.
    fn filters_of_entry_points(
        &mut self,
        old: &OldProxy,
        entry_points: &EntryPoints,
    ) -> Result<Vec<Filter>, Obstacle> {
        let own = old.entry_points.iter();
        let own = own.filter(|(name, _)| entry_points.includes(name));
        let (mut filters, mut used) = (Vec::new(), BTreeSet::new());
        if self.has_https && own.clone().any(|(_, entry)| entry.redirects) {
            filters.push(Filter::RedirectScheme {
                scheme: "https".to_owned(),
                port: None,
                permanent: true,
            });
        }
        for (name, entry) in own {
            for middleware in entry.middlewares.iter().filter(|m| used.insert(*m)) {
                let found = self.filters("", middleware, 0).map_err(|why| {
                    let why =
                        format!("entry point {name} of the old traefik has middlewares, and {why}");
                    ("traefik.enable".to_owned(), why)
                });
                filters.extend(found?);
            }
        }
        Ok(filters)
    }

    /// The names in a router's `tls.domains`.
    fn certified(&mut self, owner: &str, settings: &Settings<'a>) -> Vec<String> {
        if let Some(set) = settings
            .get("tls.certresolver")
            .filter(|_| !self.has_authority)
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
            for name in set
                .value
                .split(',')
                .map(str::trim)
                .filter(|n| !n.is_empty())
            {
                match is_name(name) {
                    true => names.push(name.to_ascii_lowercase()),
                    false => self.ignore(owner, set.label, &format!("{name:?} is not a host name")),
                }
            }
        }
        names
    }
}
