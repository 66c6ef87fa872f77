//! Messages about the HTTP proxy in the agent's API.

use serde::{Deserialize, Serialize};
use wharfie_core::ingress::certificates::Credentials;
use wharfie_core::ingress::traefik::Setup;
use wharfie_core::ingress::{Filter, Settings, Tls, Transport};
use wharfie_core::model::condition::Code;

#[cfg(test)]
use crate::schema;

/// Name of the route that serves the dashboard under a domain.
pub const DASHBOARD_ROUTE: &str = "wharfie-dashboard";

/// `GET /v1/ingress`: the routes of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IngressStatus {
    /// The settings in use. Unset if no node has a proxy.
    #[cfg_attr(test, schemars(with = "Option<schema::Object>"))]
    pub settings: Option<Settings>,
    /// The routes, by descending priority.
    pub routes: Vec<IngressLine>,
    /// Settings without an effect, with the reason.
    pub notes: Vec<String>,
    /// Closed routes, and routes for host names of other owners.
    #[serde(default)]
    pub findings: Vec<RouteFinding>,
}

/// Something that the owner of a stack has to know about its routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct RouteFinding {
    /// The stack. Empty for a route that an admin added.
    pub stack: String,
    /// Description in one line.
    pub text: String,
    /// The next step, if requests are refused. Otherwise it is no problem.
    pub fix: Option<String>,
    /// The code of its condition.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub code: Option<Code>,
}

/// Query of `GET /v1/ingress/check`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CheckRoutes {
    /// A node whose tasks all accepted connections within this time need not try again.
    #[serde(default)]
    pub max_age_ms: u32,
    /// Every node tries every route to tasks on other nodes. Without this, the nodes of a large cluster each try a sample.
    #[serde(default)]
    pub all: bool,
}

/// One item in the answer to `POST /v1/stacks/{name}/routes`: a label or variable that is not followed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LabelNote {
    /// The service. Empty if the note is about the whole stack.
    pub service: String,
    /// The label or variable.
    pub what: String,
    /// The reason, and the effect.
    pub why: String,
}

/// `POST /v1/ingress/hosts`: changes who may have routes for a host name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct AllowHost {
    /// The host name.
    pub host: String,
    /// A stack of another owner.
    pub stack: String,
    /// Whether the stack may have routes for it.
    pub allowed: bool,
}

/// What to do about the protection that is set on the proxy which Wharfie replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum OldProxyChoice {
    /// Take it over from the proxy's containers, and refuse if a part cannot be read.
    Read,
    /// The same, but do without such parts.
    Accept,
    /// Take nothing over, and forget what was.
    Ignore,
}

/// A route.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct IngressLine {
    /// Where it is defined: `stack/service`, or the name of an added route.
    pub name: String,
    /// The requests that it serves, for people.
    pub requests: String,
    /// Whether it serves requests with or without TLS.
    #[cfg_attr(test, schemars(with = "serde_json::Value"))]
    pub tls: Tls,
    /// The traffic that it takes: `http`, `tcp`, `passthrough` or `udp`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "String"))]
    pub transport: Transport,
    /// Its port, unless that is the one for HTTP or HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The services behind it, with their ports.
    pub targets: Vec<String>,
    /// Number of ready tasks that this node reaches.
    pub tasks: usize,
    /// The URLs at which browsers reach it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// Changes to requests and responses.
    #[cfg_attr(test, schemars(with = "Vec<serde_json::Value>"))]
    pub filters: Vec<Filter>,
}

impl IngressLine {
    /// The schemes of the route, with its port if that is not the one for HTTP or HTTPS.
    #[must_use]
    pub fn schemes(&self) -> String {
        let schemes = match (self.transport, self.tls) {
            (Transport::Http, Tls::Any) => "http, https",
            (Transport::Http, Tls::Only) => "https",
            (Transport::Http, Tls::Never) => "http",
            (Transport::Passthrough, _) => "tls passthrough",
            (Transport::Tcp, Tls::Only) => "tls",
            (Transport::Tcp, _) => "tcp",
            (Transport::Udp, _) => "udp",
        };
        self.port
            .map_or_else(|| schemes.to_owned(), |port| format!("{schemes} at {port}"))
    }
}

/// `PUT /v1/ingress`: switches the proxy on, or changes its settings.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct SetIngress {
    /// The new settings.
    #[cfg_attr(test, schemars(with = "schema::Object"))]
    pub settings: Settings,
    /// Check the settings without storing them.
    #[serde(default)]
    pub dry_run: bool,
    /// By default the old proxy is read when its labels are switched on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_proxy: Option<OldProxyChoice>,
    /// New secrets for the DNS provider and the certificate authority, by the names of their variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Credentials>,
    /// A Traefik that is taken over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<schema::Object>"))]
    pub traefik: Option<Setup>,
    /// Whether the client knows DNS providers and account keys. If not, settings without them keep the present ones.
    #[serde(default)]
    pub knows_dns: bool,
    /// Ports that a program of this node gives up before the settings take effect. A dry run does not check them there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub released_ports: Vec<u16>,
    /// Whether a dry run issues the certificates of the cluster's own CA that the new routes need.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub issues_certificates: bool,
}

/// Query of `GET /v1/ingress/explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ExplainUrl {
    /// The URL.
    pub url: String,
}

/// `GET /v1/ingress/explain`: what happens to a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(rename = "ExplainedUrl"))]
pub struct Explained {
    /// The route; none if the answer is 404.
    pub route: Option<IngressLine>,
    /// Addresses of the ready tasks.
    pub tasks: Vec<String>,
    /// Other routes, and why they do not serve the request.
    pub others: Vec<(String, String)>,
    /// The certificate that clients see, or why there is none. Unset for a request over HTTP.
    #[serde(default)]
    pub certificate: Option<String>,
    /// What `--publish-dns` has done for each host name of the route.
    #[serde(default)]
    pub records: Vec<String>,
}

/// Query of `GET /v1/connect`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ConnectTo {
    /// The service, as `stack/service:port`.
    pub to: String,
}

/// One name in `GET /v1/ingress/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CertifiedName {
    /// The host name.
    pub name: String,
    /// When the certificate that clients get expires, in milliseconds since 1970.
    pub expires: i64,
    /// The distinguished name of its issuer.
    #[serde(default)]
    pub issuer: String,
}

/// One certificate in `POST /v1/ingress/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct ImportedCertificate {
    /// The name that it is for.
    pub name: String,
    /// The certificate with its issuers and its private key, in PEM format.
    pub pem: String,
}
