//! A route with its services, and what its filters do with a request.

use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use wharfie_core::ingress::filter::{Compress, ErrorPages};
use wharfie_core::ingress::{Filter, Route, Target};
use wharfie_edge::client_of;

use crate::auth;
use crate::counters::RouteCounters;
use crate::service::Service;

/// Clients whose requests are counted for a rate limit.
const MAX_COUNTED_CLIENTS: usize = 100_000;

/// A route in use.
pub(crate) struct ActiveRoute {
    pub(crate) route: Route,
    /// The services, with the sum of the weights up to each of them.
    targets: Vec<(usize, Arc<Service>, Target)>,
    turn: AtomicUsize,
    pub(crate) counters: Arc<RouteCounters>,
    /// Pages for errors.
    pub(crate) pages: Vec<Pages>,
    /// The state of the rate limits, by client.
    buckets: Mutex<HashMap<(usize, IpAddr), Bucket>>,
}

/// Pages that replace the content of errors, with a route to their service.
pub(crate) struct Pages {
    settings: ErrorPages,
    pub(crate) route: Arc<ActiveRoute>,
}

impl Pages {
    fn new(settings: &ErrorPages, of: &Route, services: &HashMap<String, Arc<Service>>) -> Self {
        let route = Route {
            filters: Vec::new(),
            targets: vec![settings.target.clone()],
            sticky: None,
            ..of.clone()
        };
        Self {
            settings: settings.clone(),
            route: Arc::new(ActiveRoute::new(route, services, None)),
        }
    }

    /// Whether a response with this status gets a page.
    pub(crate) fn are_for(&self, status: u16) -> bool {
        self.settings.status.iter().any(|s| s.contains(status))
    }

    /// Path and query of the page for a response.
    pub(crate) fn path(&self, status: u16, url: &str) -> String {
        let path = self.settings.path.replace("{status}", &status.to_string());
        if !path.contains("{url}") {
            return path;
        }
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"-._~".contains(&b);
        let encoded = url.bytes().map(|b| match plain(b) {
            true => char::from(b).to_string(),
            false => format!("%{b:02X}"),
        });
        path.replace("{url}", &encoded.collect::<String>())
    }
}

/// Requests that a client may still send.
struct Bucket {
    left: f64,
    at: Instant,
}

/// A response of the proxy itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) fields: Vec<(String, String)>,
    pub(crate) text: Cow<'static, str>,
}

impl Answer {
    pub(crate) fn new(status: u16, text: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            fields: Vec::new(),
            text: text.into(),
        }
    }

    pub(crate) fn with(mut self, name: &str, value: impl Into<String>) -> Self {
        self.fields.push((name.to_owned(), value.into()));
        self
    }
}

/// How a request and its response change on their way.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Changes<'r> {
    /// The new path, without the query.
    pub(crate) path: Option<String>,
    /// Fields to set; an empty value removes the field.
    pub(crate) request: Vec<(Cow<'r, str>, Cow<'r, str>)>,
    pub(crate) response: Vec<(&'r str, &'r str)>,
    pub(crate) max_body: Option<u64>,
    pub(crate) compress: Option<&'r Compress>,
}

/// The properties of a request that filters use.
pub(crate) struct Asked<'a> {
    pub(crate) method: &'a str,
    pub(crate) tls: bool,
    pub(crate) authority: &'a str,
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) client: IpAddr,
    pub(crate) authorization: Option<&'a [u8]>,
}

impl Asked<'_> {
    /// Redirects the client. Old clients know only the statuses for `GET`. The others keep the method and the body.
    fn redirect(&self, to: String, permanent: bool) -> Answer {
        let status = match (self.method, permanent) {
            ("GET", true) => 301,
            ("GET", false) => 302,
            (_, true) => 308,
            (_, false) => 307,
        };
        Answer::new(status, "").with("location", to)
    }

    fn url(&self, scheme: &str) -> String {
        let query = if self.query.is_empty() { "" } else { "?" };
        let Self {
            authority, path, ..
        } = self;
        format!("{scheme}://{authority}{path}{query}{}", self.query)
    }
}

impl ActiveRoute {
    pub(crate) fn new(
        route: Route,
        services: &HashMap<String, Arc<Service>>,
        former: Option<&Arc<Self>>,
    ) -> Self {
        let mut sum = 0;
        let mut targets = Vec::new();
        for target in &route.targets {
            sum += target.weight.unwrap_or(1) as usize;
            let service = services.get(&target.to_string());
            let service = service.cloned().unwrap_or_default();
            targets.push((sum, service, target.clone()));
        }
        let pages = route.filters.iter().filter_map(|filter| match filter {
            Filter::ErrorPages(pages) => Some(Pages::new(pages, &route, services)),
            _ => None,
        });
        let pages = pages.collect();
        // A change of the route must not give everybody new requests.
        let buckets = former.map(|former| {
            let mut buckets = former
                .buckets
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            std::mem::take(&mut *buckets)
        });
        Self {
            route,
            targets,
            turn: AtomicUsize::new(0),
            counters: Arc::default(),
            pages,
            buckets: Mutex::new(buckets.unwrap_or_default()),
        }
    }

    /// The services in the order in which they are tried: first the one whose turn it is by the weights.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&Arc<Service>, &Target)> {
        let sum = self.targets.last().map_or(0, |(sum, ..)| *sum).max(1);
        let turn = match self.targets.len() {
            0 | 1 => 0,
            // A large prime spreads the turns of a service, whatever the sum is.
            _ => self.turn.fetch_add(1, Relaxed).wrapping_mul(2_654_435_761) % sum,
        };
        let first = self.targets.iter().position(|(up_to, ..)| turn < *up_to);
        let (before, from) = self.targets.split_at(first.unwrap_or(0));
        let all = from.iter().chain(before);
        all.map(|(_, service, target)| (service, target))
    }

    /// Whether this is an earlier version of a route: the one for the same requests.
    pub(crate) fn serves_same(&self, route: &Route) -> bool {
        self.route.tls == route.tls && self.route.rule == route.rule
    }

    /// Whether a task belongs to the route.
    pub(crate) fn has_backend(&self, address: std::net::SocketAddr) -> bool {
        let mut all = self.targets.iter().flat_map(|(_, s, _)| &s.backends);
        all.any(|b| b.address == address)
    }

    /// Applies the filters. Returns an answer if the request goes to no task.
    pub(crate) async fn filter(&self, asked: &Asked<'_>) -> Result<Changes<'_>, Answer> {
        let mut changes = Changes::default();
        for (index, filter) in self.route.filters.iter().enumerate() {
            let path = changes.path.as_deref().unwrap_or(asked.path);
            match filter {
                Filter::StripPrefix(prefixes) => {
                    let found = prefixes
                        .iter()
                        .find_map(|p| Some((p, path.strip_prefix(&**p)?)));
                    if let Some((prefix, rest)) = found {
                        let rest = rest.trim_start_matches('/');
                        let prefix = Cow::Borrowed(prefix.as_str());
                        changes.request.push(("x-forwarded-prefix".into(), prefix));
                        changes.path = Some(format!("/{rest}"));
                    }
                }
                Filter::AddPrefix(prefix) => changes.path = Some(format!("{prefix}{path}")),
                Filter::ReplacePath(new) => {
                    changes
                        .request
                        .push(("x-replaced-path".into(), path.to_owned().into()));
                    changes.path = Some(new.clone());
                }
                Filter::ReplacePathPattern(pattern, with) => {
                    if pattern.matches(path) {
                        let new = pattern.replace(path, with).into_owned();
                        changes
                            .request
                            .push(("x-replaced-path".into(), path.to_owned().into()));
                        changes.path = Some(new);
                    }
                }
                Filter::Redirect(to) => {
                    let query = if asked.query.is_empty() { "" } else { "?" };
                    let to = to.trim_end_matches('/');
                    let to = format!("{to}{path}{query}{}", asked.query);
                    return Err(asked.redirect(to, false));
                }
                Filter::RedirectScheme {
                    scheme,
                    port,
                    permanent,
                } => {
                    if asked.tls == (scheme == "https") {
                        continue;
                    }
                    let host = host_of(asked.authority);
                    let authority = match port {
                        Some(port) if *port != if scheme == "https" { 443 } else { 80 } => {
                            format!("{host}:{port}")
                        }
                        _ => host.to_owned(),
                    };
                    let asked = Asked {
                        authority: &authority,
                        ..*asked
                    };
                    return Err(asked.redirect(asked.url(scheme), *permanent));
                }
                Filter::RedirectPattern {
                    pattern,
                    replacement,
                    permanent,
                } => {
                    let url = asked.url(if asked.tls { "https" } else { "http" });
                    let new = pattern.replace(&url, replacement);
                    if pattern.matches(&url) && new != url {
                        return Err(asked.redirect(new.into_owned(), *permanent));
                    }
                }
                Filter::RequestHeaders(fields) => {
                    let each = fields
                        .iter()
                        .map(|(n, v)| (n.as_str().into(), v.as_str().into()));
                    changes.request.extend(each);
                }
                Filter::ResponseHeaders(fields) => {
                    let each = fields.iter().map(|(n, v)| (n.as_str(), v.as_str()));
                    changes.response.extend(each);
                }
                Filter::Allow(ranges) => {
                    if !ranges.iter().any(|r| r.contains(&asked.client)) {
                        return Err(Answer::new(403, "Your address is not allowed.\n"));
                    }
                }
                Filter::BasicAuth(basic) => {
                    if !auth::is_allowed(basic, asked.authorization).await {
                        let realm = match basic.realm.as_str() {
                            "" => "restricted",
                            realm => realm,
                        };
                        let realm = realm.replace(['"', '\\'], "");
                        let answer = Answer::new(401, "Name and password are required.\n");
                        return Err(
                            answer.with("www-authenticate", format!("Basic realm=\"{realm}\""))
                        );
                    }
                    if basic.remove_header {
                        changes.request.push(("authorization".into(), "".into()));
                    }
                }
                Filter::RateLimit {
                    average,
                    period_ms,
                    burst,
                } => {
                    let rate = f64::from(*average) / *period_ms as f64 * 1_000.0;
                    if *average > 0 && !self.take(index, asked.client, rate, f64::from(*burst)) {
                        let answer = Answer::new(429, "There are too many requests.\n");
                        return Err(answer.with("retry-after", "1"));
                    }
                }
                Filter::MaxBody(bytes) => changes.max_body = Some(*bytes),
                // They are for responses.
                Filter::ErrorPages(_) => {}
                Filter::Compress(compress) => changes.compress = Some(compress),
                Filter::Text { status, text } => return Err(Answer::new(*status, text.clone())),
            }
        }
        Ok(changes)
    }

    /// Counts a request of a client. Returns whether it is within the limit of `rate` requests per second.
    fn take(&self, filter: usize, client: IpAddr, rate: f64, burst: f64) -> bool {
        let mut buckets = self.buckets.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if buckets.len() >= MAX_COUNTED_CLIENTS {
            // Full buckets say nothing.
            buckets.retain(|_, b| b.left + (now - b.at).as_secs_f64() * rate < burst);
            if buckets.len() >= MAX_COUNTED_CLIENTS {
                buckets.clear();
            }
        }
        let client = client_of(client);
        let bucket = buckets.entry((filter, client)).or_insert(Bucket {
            left: burst,
            at: now,
        });
        bucket.left = (bucket.left + (now - bucket.at).as_secs_f64() * rate).min(burst);
        bucket.at = now;
        let enough = bucket.left >= 1.0;
        if enough {
            bucket.left -= 1.0;
        }
        enough
    }
}

/// The host without its port.
pub(crate) fn host_of(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|b| b.is_ascii_digit()) => host,
        _ => authority,
    };
    // A name with the root's dot is the same name, and must not get past its routes.
    host.strip_suffix('.').unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use wharfie_core::ingress::{Pattern, Rule, Tls};

    use super::*;

    fn filtered(filters: Vec<Filter>, path: &str) -> Result<String, Answer> {
        let route = Route {
            name: "shop/web".to_owned(),
            rule: Rule::All(Vec::new()),
            priority: 0,
            tls: Tls::Any,
            filters,
            targets: Vec::new(),
            sticky: None,
            certified: Vec::new(),
        };
        let route = ActiveRoute::new(route, &HashMap::new(), None);
        let asked = Asked {
            method: "GET",
            tls: false,
            authority: "a.org:8080",
            path,
            query: "b=1",
            client: "192.0.2.7".parse().unwrap(),
            authorization: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let changes = runtime.block_on(route.filter(&asked))?;
        Ok(changes.path.unwrap_or_else(|| path.to_owned()))
    }

    #[test]
    fn paths_are_rewritten() {
        let strip = |p: &str| Filter::StripPrefix(vec![p.to_owned()]);
        let add = |p: &str| Filter::AddPrefix(p.to_owned());
        assert_eq!(filtered(vec![strip("/api")], "/api/v1").unwrap(), "/v1");
        assert_eq!(filtered(vec![strip("/api")], "/api").unwrap(), "/");
        assert_eq!(
            filtered(vec![strip("/api"), add("/v2")], "/api/x").unwrap(),
            "/v2/x"
        );
        let pattern = Pattern::new("^/old/(.*)").unwrap();
        let replace = Filter::ReplacePathPattern(pattern, "/new/$1".to_owned());
        assert_eq!(filtered(vec![replace], "/old/a").unwrap(), "/new/a");
    }

    #[test]
    fn redirects_keep_path_and_query() {
        let location = |filter: Filter| {
            let answer = filtered(vec![filter], "/x").unwrap_err();
            (answer.status, answer.fields[0].1.clone())
        };
        let scheme = |port| Filter::RedirectScheme {
            scheme: "https".to_owned(),
            port,
            permanent: true,
        };
        assert_eq!(
            location(scheme(None)),
            (301, "https://a.org/x?b=1".to_owned())
        );
        assert_eq!(location(scheme(Some(8443))).1, "https://a.org:8443/x?b=1");
        let to = Filter::Redirect("https://b.org/".to_owned());
        assert_eq!(location(to), (302, "https://b.org/x?b=1".to_owned()));
        let pattern = Filter::RedirectPattern {
            pattern: Pattern::new("^http://a.org(:8080)?/(.*)").unwrap(),
            replacement: "https://c.org/$2".to_owned(),
            permanent: false,
        };
        assert_eq!(location(pattern).1, "https://c.org/x?b=1");
    }

    #[test]
    fn clients_are_limited() {
        let allow = |range: &str| Filter::Allow(vec![range.parse().unwrap()]);
        assert!(filtered(vec![allow("192.0.2.0/24")], "/").is_ok());
        assert_eq!(
            filtered(vec![allow("10.0.0.0/8")], "/").unwrap_err().status,
            403
        );
    }
}
