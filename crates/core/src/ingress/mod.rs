//! Ingress: which HTTP requests go to which service.
//!
//! Routes come from `x-wharfie.ingress` ([`definition`]), from labels of other proxies ([`traefik`], `nginx_proxy`, `caddy`), and from
//! `wharfie ingress add`. [`table::table`] combines them for the whole cluster. Each node's proxy serves all of them.
//!
//! A route whose labels are not understood is [closed](Route::closed), not dropped: its requests would go to another route.

pub mod ambassador;
mod caddy;
pub mod certificates;
pub mod definition;
pub mod errors;
pub mod explain;
pub mod expression;
pub mod filter;
pub mod forwarded;
pub mod hosts;
pub mod lego;
pub mod limits;
pub mod login;
pub mod maintenance;
mod nginx_proxy;
pub mod old_proxy;
mod order;
pub mod pattern;
pub mod public_dns;
pub mod rule;
pub mod servers;
pub mod site;
pub mod sleep;
pub mod table;
mod target;
pub mod task_ports;
pub mod traefik;

use std::collections::BTreeSet;
use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use wharfie_compose::model::Service;

pub use caddy::{CADDYFILE, OLD_CADDY};
pub use certificates::{Acme, CertificateFiles};
pub use explain::explain;
pub use filter::Filter;
pub use limits::Limits;
pub use pattern::Pattern;
pub use rule::{Headers, RequestView, Rule};
pub use table::{Surroundings, Table, check, describe, port_owner, publisher, table};
pub use target::{HealthCheck, Protocol, ProxyProtocol, ServerTls, Target};

use crate::model::desired::Stack;
use crate::model::extension::KEY;

/// Kind of the object with the settings of ingress, and of the routes that users add.
pub const INGRESS: &str = "ingress";
/// Name of the object with the settings.
pub const SETTINGS: &str = "settings";
/// Begins the names of the objects with added routes.
pub const ADDED: &str = "route/";
/// Secrets whose names begin with this are certificates of the proxy and what belongs to them. All nodes can decrypt them.
pub const CERTIFICATE: &str = "certificate.";

/// The answer of a closed route. It is public, so it does not name the cause.
const CLOSED_TEXT: &str =
    "This route is closed because its configuration is not supported. `wharfie status` says why.\n";

/// A route: requests, and where they go.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Where it is defined: `stack/service`, with the name of the router for Traefik's labels.
    pub name: String,
    /// Which requests it serves.
    pub rule: Rule,
    /// Of several routes for a request, the one with the highest priority serves it.
    pub priority: i64,
    /// Whether it serves requests with or without TLS.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: Tls,
    /// Changes to requests and responses, in this order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<Filter>,
    /// The services behind it. Empty if the filters answer all requests.
    pub targets: Vec<Target>,
    /// The cookie that leads a client to the same task again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sticky: Option<Sticky>,
    /// Names that get a certificate, beside the hosts in the rule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certified: Vec<String>,
    /// Whether the cluster's own CA certifies its hosts, also public ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub own_ca: bool,
    /// The port of the nodes. Unset for those of HTTP and HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The traffic that it takes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub transport: Transport,
    /// Whether it is a router of Traefik.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_router: bool,
}

/// A cookie that leads a client to the same task again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sticky {
    /// Its name.
    pub name: String,
    /// What follows its value in `Set-Cookie`, such as `; Path=/; Secure`.
    pub attributes: String,
}

impl Sticky {
    /// A cookie for all paths, which scripts cannot read.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            attributes: "; Path=/; HttpOnly".to_owned(),
        }
    }
}

impl Route {
    /// A route that keeps its requests from all other routes, and answers them with 503.
    #[must_use]
    pub fn closed(name: String, rule: Rule, priority: i64) -> Self {
        Self {
            name,
            rule,
            priority,
            filters: vec![Filter::Text {
                status: 503,
                text: CLOSED_TEXT.to_owned(),
            }],
            ..Self::default()
        }
    }

    /// A closed route for the same traffic.
    #[must_use]
    pub fn to_closed(&self) -> Self {
        Self {
            filters: Self::closed(String::new(), Rule::default(), 0).filters,
            targets: Vec::new(),
            sticky: None,
            ..self.clone()
        }
    }

    /// Whether it was made by [`Self::closed`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(&self.filters[..], [Filter::Text { text, .. }] if text == CLOSED_TEXT)
    }

    /// The URLs at which browsers reach it. `is_secure` says whether a host name has a certificate, or gets one.
    #[must_use]
    pub fn urls(&self, settings: &Settings, is_secure: impl Fn(&str) -> bool) -> Vec<String> {
        let path = self.rule.prefixes().and_then(|all| all.first().copied());
        let path = path.filter(|path| !path.is_empty()).unwrap_or("/");
        let url = |host: &str| {
            let is_tls = match self.tls {
                Tls::Any => settings.https != 0 && (settings.http == 0 || is_secure(host)),
                tls => tls == Tls::Only,
            };
            let [http, https] = [settings.http, settings.https].map(|own| self.port.unwrap_or(own));
            match (is_tls, http, https) {
                (true, _, 0) | (false, 0, _) => None,
                (true, _, 443) => Some(format!("https://{host}{path}")),
                (true, _, port) => Some(format!("https://{host}:{port}{path}")),
                (false, 80, _) => Some(format!("http://{host}{path}")),
                (false, port, _) => Some(format!("http://{host}:{port}{path}")),
            }
        };
        let hosts = self.rule.hosts().into_iter().flatten();
        let is_site = self.transport == Transport::Http && !self.targets.is_empty();
        let hosts = hosts.filter(|host| is_site && !host.starts_with("*."));
        hosts.filter_map(url).collect()
    }

    /// The stack that defines it. Empty for a route that an admin added.
    #[must_use]
    pub fn stack(&self) -> &str {
        self.name.split_once('/').map_or("", |(stack, _)| stack)
    }

    /// All services that the proxy needs for the route: those behind it, and those of its filters.
    pub fn all_targets(&self) -> impl Iterator<Item = &Target> {
        let of_filters = self.filters.iter().filter_map(|filter| match filter {
            Filter::ErrorPages(pages) => Some(&pages.target),
            Filter::ForwardAuth(auth) => Some(&auth.target),
            _ => None,
        });
        self.targets.iter().chain(of_filters)
    }
}

/// Whether a route serves requests with or without TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Tls {
    /// Both.
    #[default]
    Any,
    /// Only with TLS.
    Only,
    /// Only without.
    Never,
}

/// The traffic that a route takes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Transport {
    /// HTTP requests.
    #[default]
    Http,
    /// TCP connections. With [`Tls::Only`] the proxy decrypts them, and the host in a rule is the name in the handshake.
    Tcp,
    /// TLS connections that the task decrypts.
    Passthrough,
    /// UDP packets.
    Udp,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Settings of ingress, for the whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Port for HTTP on each node.
    pub http: u16,
    /// Port for HTTPS on each node.
    pub https: u16,
    /// Whose labels and variables define routes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub labels: BTreeSet<LabelKind>,
    /// Other proxies, whose `X-Forwarded-*` headers are believed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted: Vec<IpNet>,
    /// Load balancers that begin each connection with a PROXY header.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<IpNet>,
    /// Whether clients at these addresses may also do without the header.
    #[serde(skip_serializing_if = "is_default")]
    pub proxy_protocol_is_optional: bool,
    /// Format of the access log.
    #[serde(skip_serializing_if = "is_default")]
    pub access_log: AccessLog,
    /// Authority that certifies public names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acme: Option<Acme>,
    /// Whether Traefik's labels count without `traefik.enable=true`.
    #[serde(skip_serializing_if = "is_default")]
    pub exposed_by_default: bool,
    /// Limits for clients.
    #[serde(skip_serializing_if = "is_default")]
    pub limits: Limits,
    /// Certificates in files of nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificate_files: Vec<CertificateFiles>,
    /// Where the addresses of public host names are written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_dns: Option<public_dns::Publishing>,
}

impl Settings {
    /// The providers that prove and publish names. They share one set of credentials.
    pub fn dns_providers(&self) -> impl Iterator<Item = &certificates::DnsProvider> {
        let proving = self.acme.iter().filter_map(|acme| acme.dns.as_ref());
        let publishing = self.publish_dns.iter().map(|dns| &dns.provider);
        proving.map(|dns| &dns.provider).chain(publishing)
    }

    /// The names of the proxies whose labels define routes.
    #[must_use]
    pub fn proxies(&self) -> Vec<&'static str> {
        self.labels.iter().map(|kind| kind.word()).collect()
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            http: 80,
            https: 443,
            labels: BTreeSet::new(),
            trusted: Vec::new(),
            proxy_protocol: Vec::new(),
            proxy_protocol_is_optional: false,
            access_log: AccessLog::Off,
            acme: None,
            exposed_by_default: false,
            limits: Limits::default(),
            certificate_files: Vec::new(),
            publish_dns: None,
        }
    }
}

/// A tool whose conventions define routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabelKind {
    /// Labels `traefik.*`.
    Traefik,
    /// Variables `VIRTUAL_HOST` and others.
    NginxProxy,
    /// Labels `caddy` and `caddy.*`.
    Caddy,
}

impl LabelKind {
    /// All tools.
    pub const ALL: [Self; 3] = [Self::Traefik, Self::NginxProxy, Self::Caddy];

    /// The name in commands.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Traefik => "traefik",
            Self::NginxProxy => "nginx-proxy",
            Self::Caddy => "caddy",
        }
    }
}

/// Format of the access log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AccessLog {
    /// No log.
    #[default]
    Off,
    /// One JSON object per line.
    Json,
    /// The combined format of Apache and nginx.
    Combined,
}

/// Whether a service may have routes.
#[must_use]
pub fn is_routed(service: &Service, settings: Option<&Settings>) -> bool {
    let own = service.extensions.get(KEY).and_then(|x| x.get("ingress"));
    let own = own.filter(|x| {
        x.as_array()
            .is_none_or(|all| all.iter().any(sleep::is_route))
    });
    let read = settings.map(|s| &s.labels).filter(|l| !l.is_empty());
    own.is_some() || read.is_some_and(|read| !read.is_disjoint(&label_kinds(service)))
}

/// The tools whose labels or variables a service has.
#[must_use]
pub fn label_kinds(service: &Service) -> BTreeSet<LabelKind> {
    let deploy = service.deploy.iter().flat_map(|d| &d.labels);
    let labels = service.labels.iter().chain(deploy);
    let kinds = labels.filter_map(|(label, _)| {
        let has = |prefix: &str| {
            let start = label.get(..prefix.len());
            start.is_some_and(|s| s.eq_ignore_ascii_case(prefix))
        };
        match () {
            () if has("traefik.") => Some(LabelKind::Traefik),
            () if has("caddy") => Some(LabelKind::Caddy),
            () => None,
        }
    });
    let variables = ["VIRTUAL_HOST", "VIRTUAL_HOST_MULTIPORTS"];
    let variable = variables
        .iter()
        .any(|v| service.environment.contains_key(*v));
    kinds
        .chain(variable.then_some(LabelKind::NginxProxy))
        .collect()
}

/// Whether nodes have a proxy: it is switched on, or a stack has a route of its own.
#[must_use]
pub fn is_on<'a>(stacks: impl IntoIterator<Item = &'a Stack>, settings: Option<&Settings>) -> bool {
    settings.is_some()
        || stacks.into_iter().any(|stack| {
            let mut active = stack.active.iter();
            active.any(|name| {
                stack
                    .project
                    .any_service(name)
                    .is_some_and(|s| is_routed(s, None))
            })
        })
}

/// Something in a file that is not understood. It has no effect, or closes a route.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ignored {
    /// The service, as `stack/service`.
    pub service: String,
    /// The label or variable.
    pub what: String,
    /// Why.
    pub why: String,
    /// Whether requests are refused because of it.
    pub closes: bool,
}

impl Ignored {
    fn new(service: &str, what: &str, why: &str) -> Self {
        Self {
            service: service.to_owned(),
            what: what.to_owned(),
            why: wharfie_compose::without_passwords(why).into_owned(),
            closes: false,
        }
    }

    /// The cause of a closed route. `routes` is the subject of "answers 503".
    fn closing(service: &str, what: &str, why: &str, routes: &str) -> Self {
        Self {
            closes: true,
            ..Self::new(service, what, &format!("{why}, so {routes} answers 503"))
        }
    }

    /// The reason for a label that asks for a certificate, if the cluster has no public authority.
    const NO_AUTHORITY: &str =
        "no public CA is set: `wharfie ingress init --acme MAIL` orders certificates";
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.service, self.what, self.why)
    }
}
