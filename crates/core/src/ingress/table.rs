//! All routes of the cluster.

use std::collections::{BTreeMap, HashMap};

use wharfie_compose::model::{Project, Service};

use super::traefik::{self, Labelled};
use super::{Filter, Ignored, LabelKind, Route, Rule, Settings, Tls, classic, definition};
use crate::desired::Stack;

/// The routes of the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Table {
    /// Routes, by descending priority.
    pub routes: Vec<Route>,
    /// Labels and variables without an effect, with the reason.
    pub ignored: Vec<Ignored>,
    /// Routes that another service has already.
    pub clashes: Vec<Clash>,
}

/// Two services that ask for the same requests.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{route} matches the same requests as {holder} ({rule}): change one of them, or give both a `weight` and the same \
     settings"
)]
pub struct Clash {
    /// The route that has no effect.
    pub route: String,
    /// The route that serves these requests.
    pub holder: String,
    /// The requests, for people.
    pub rule: String,
}

/// The labels of a service's containers, and those that Swarm users write below `deploy`.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.labels.clone();
    labels.extend(service.deploy.iter().flat_map(|d| d.labels.clone()));
    labels
}

fn active(stack: &Stack) -> impl Iterator<Item = (&Project, &Service)> {
    let services = stack.active.iter();
    services.filter_map(|name| Some((&stack.project, stack.project.any_service(name)?)))
}

/// Combines the routes of all stacks with those that users added.
#[must_use]
pub fn table<'a>(
    stacks: impl IntoIterator<Item = &'a Stack>,
    added: impl IntoIterator<Item = Route>,
    settings: &Settings,
) -> Table {
    let (mut routes, mut ignored) = (Vec::new(), Vec::new());
    let mut labelled = Vec::new();
    for (project, service) in stacks.into_iter().flat_map(active) {
        routes.extend(definition::routes(project, service));
        let name = format!("{}/{}", project.name, service.name);
        let mut add = |(new, unused): (Vec<Route>, Vec<Ignored>)| {
            routes.extend(new);
            ignored.extend(unused);
        };
        if settings.labels.contains(&LabelKind::NginxProxy) {
            add(classic::nginx_proxy(&name, &service.environment, settings));
        }
        if settings.labels.contains(&LabelKind::Caddy) {
            add(classic::caddy(&name, &labels(service)));
        }
        if settings.labels.contains(&LabelKind::Traefik) {
            labelled.push((&project.name, &service.name, labels(service)));
        }
    }
    let labelled = labelled.iter().map(|(stack, service, labels)| Labelled {
        stack,
        service,
        labels,
    });
    let labelled: Vec<Labelled> = labelled.collect();
    let (new, unused) = traefik::routes(&labelled, settings);
    routes.extend(new);
    ignored.extend(unused);
    routes.extend(added);
    if settings.trusted.is_empty() && !matches!(settings.https, 0 | 443) {
        // Without a load balancer in front, clients reach this port.
        for filter in routes.iter_mut().flat_map(|r| &mut r.filters) {
            if let Filter::RedirectScheme { scheme, port, .. } = filter
                && scheme == "https"
            {
                port.get_or_insert(settings.https);
            }
        }
    }
    let (routes, clashes) = combine(routes);
    Table {
        routes,
        ignored,
        clashes,
    }
}

/// Checks that a stack asks for no requests that another one gets, and for no port of the proxy.
///
/// # Errors
/// Who has them.
pub fn check<'a>(
    stack: &'a Stack,
    others: impl IntoIterator<Item = &'a Stack>,
    added: impl IntoIterator<Item = Route>,
    settings: Option<&Settings>,
) -> Result<(), String> {
    let stacks: Vec<&Stack> = others.into_iter().chain([stack]).collect();
    let added: Vec<Route> = added.into_iter().collect();
    if added.is_empty() && !super::is_on(stacks.iter().copied(), settings) {
        return Ok(());
    }
    let settings = settings.cloned().unwrap_or_default();
    if let Some((service, port)) = stacks.iter().find_map(|s| port_owner(s, &settings)) {
        return Err(format!(
            "{service} publishes port {port}, which the proxy of all nodes needs: remove it from `ports`, or choose \
             another port with `wharfie ingress init`"
        ));
    }
    let table = table(stacks, added, &settings);
    let own = format!("{}/", stack.project.name);
    let is_own = |c: &&Clash| c.route.starts_with(&own) || c.holder.starts_with(&own);
    match table.clashes.iter().find(is_own) {
        Some(clash) => Err(clash.to_string()),
        None => Ok(()),
    }
}

/// The service of a stack that publishes a port of the proxy, and the port.
#[must_use]
pub fn port_owner(stack: &Stack, settings: &Settings) -> Option<(String, u16)> {
    let ports = [settings.http, settings.https]
        .into_iter()
        .filter(|p| *p != 0);
    let mut owners = ports.map(|port| Some((publisher(stack, port, false)?, port)));
    owners.find_map(|owner| owner)
}

/// The service of a stack that publishes a port, also if only at one address of the host.
#[must_use]
pub fn publisher(stack: &Stack, number: u16, udp: bool) -> Option<String> {
    let publishes = |service: &Service| {
        service
            .ports
            .iter()
            .any(|port| (port.protocol == "udp") == udp && port.published.parse() == Ok(number))
    };
    let (project, service) = active(stack).find(|(_, service)| publishes(service))?;
    Some(format!("{}/{}", project.name, service.name))
}

/// Sorts routes by priority. Of several for the same requests, those of one stack share them, if all have a weight. Others
/// clash.
fn combine(mut routes: Vec<Route>) -> (Vec<Route>, Vec<Clash>) {
    // A route for HTTP or HTTPS alone comes before one for both.
    let order = |r: &Route| (-r.priority, r.tls == Tls::Any);
    routes.sort_by(|a, b| order(a).cmp(&order(b)).then_with(|| a.name.cmp(&b.name)));
    let stack = |route: &Route| route.name.split('/').next().map(str::to_owned);
    let shares = |route: &Route| route.targets.iter().all(|t| t.weight.is_some());
    let mut combined: Vec<Route> = Vec::with_capacity(routes.len());
    let mut clashes = Vec::new();
    let mut by_text: HashMap<String, Vec<usize>> = HashMap::new();
    for route in routes {
        let rule = describe(&route.rule);
        let similar = by_text.entry(rule.clone()).or_default();
        let same = similar.iter().copied().find(|i| {
            let other = &combined[*i];
            // A stack may have different routes for HTTP and HTTPS.
            let both = [other.tls, route.tls].contains(&Tls::Any) && stack(other) != stack(&route);
            (other.tls == route.tls || both) && other.rule == route.rule
        });
        let Some(holder) = same.map(|i| &mut combined[i]) else {
            similar.push(combined.len());
            combined.push(route);
            continue;
        };
        let alike = holder.filters == route.filters && holder.sticky == route.sticky;
        if stack(holder) == stack(&route) && shares(holder) && shares(&route) && alike {
            holder.targets.extend(route.targets);
        } else {
            clashes.push(Clash {
                route: route.name,
                holder: holder.name.clone(),
                rule,
            });
        }
    }
    (combined, clashes)
}

/// A rule for people: `shop.example.org/cart` if it is that simple.
#[must_use]
pub fn describe(rule: &Rule) -> String {
    let each = |rules: &[Rule], word: &str| {
        let each: Vec<String> = rules.iter().map(describe).collect();
        each.join(word)
    };
    match rule {
        Rule::All(rules) => match rules.as_slice() {
            [] => "all requests".to_owned(),
            [
                Rule::Host(host),
                Rule::PathBelow(path) | Rule::PathPrefix(path),
            ] => {
                format!("{host}{path}")
            }
            [
                Rule::Host(host),
                Rule::PathBelow(path) | Rule::PathPrefix(path),
                rest @ ..,
            ] => {
                format!("{host}{path} with {}", each(rest, ", "))
            }
            rules => each(rules, " with "),
        },
        Rule::Any(rules) => each(rules, " or "),
        Rule::Not(rule) => format!("not {}", describe(rule)),
        Rule::Host(text) | Rule::PathBelow(text) | Rule::PathPrefix(text) => text.clone(),
        Rule::Path(path) => format!("only {path}"),
        Rule::HostPattern(pattern) => format!("host ~ {pattern}"),
        Rule::PathPattern(pattern) => format!("path ~ {pattern}"),
        Rule::Header(name, value) => format!("{name}: {value}"),
        Rule::HeaderPattern(name, pattern) => format!("{name} ~ {pattern}"),
        Rule::Method(method) => method.clone(),
        Rule::Client(range) => format!("clients {range}"),
        Rule::Query(name, value) => format!("?{name}={value}"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Protocol, Target};
    use super::*;

    fn route(name: &str, tls: Tls, weight: Option<u32>, filters: Vec<Filter>) -> Route {
        Route {
            name: name.to_owned(),
            rule: Rule::Host("a.org".to_owned()),
            priority: 1,
            tls,
            filters,
            targets: vec![Target {
                service: name.to_owned(),
                port: None,
                protocol: Protocol::Http,
                weight,
                ..Target::default()
            }],
            sticky: None,
            certified: Vec::new(),
        }
    }

    #[test]
    fn only_one_stack_gets_the_same_requests() {
        let plain = |name, weight| route(name, Tls::Any, weight, Vec::new());
        let count = |routes: Vec<Route>| {
            let (routes, clashes) = combine(routes);
            (routes.len(), clashes.len())
        };
        assert_eq!(count(vec![plain("a/x", None), plain("b/x", None)]), (1, 1));
        assert_eq!(
            count(vec![plain("a/x", Some(1)), plain("b/x", Some(1))]),
            (1, 1)
        );
        assert_eq!(
            count(vec![plain("a/x", None), plain("a/y", Some(1))]),
            (1, 1)
        );
        assert_eq!(
            count(vec![plain("a/x", Some(9)), plain("a/y", Some(1))]),
            (1, 0)
        );
        // A share of the requests must not come without its protection.
        let allow = vec![Filter::Allow(Vec::new())];
        let guarded = route("a/y", Tls::Any, Some(1), allow);
        assert_eq!(count(vec![plain("a/x", Some(9)), guarded]), (1, 1));
        // HTTP may redirect to HTTPS, but another stack gets neither.
        let secure = |name| route(name, Tls::Only, None, Vec::new());
        let (routes, clashes) = combine(vec![plain("a/x", None), secure("a/y")]);
        assert_eq!((routes[0].name.as_str(), clashes.len()), ("a/y", 0));
        assert_eq!(count(vec![plain("a/x", None), secure("b/y")]), (1, 1));
    }
}
