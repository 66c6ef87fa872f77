//! Messages about the HTTP proxy in the agent's API.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wharfie_core::ingress::{Filter, Settings, Tls};

use crate::schema;

/// `GET /v1/ingress`: the routes of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IngressStatus {
    /// The settings in use. Unset if no node has a proxy.
    #[schemars(with = "Option<schema::Object>")]
    pub settings: Option<Settings>,
    /// The routes, by descending priority.
    pub routes: Vec<IngressLine>,
    /// Settings without an effect, with the reason.
    pub notes: Vec<String>,
}

/// A route.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct IngressLine {
    /// Where it is defined: `stack/service`, or the name of an added route.
    pub name: String,
    /// The requests that it serves, for people.
    pub requests: String,
    /// Whether it serves requests with or without TLS.
    #[schemars(with = "serde_json::Value")]
    pub tls: Tls,
    /// The services behind it, with their ports.
    pub targets: Vec<String>,
    /// Number of ready tasks that this node reaches.
    pub tasks: usize,
    /// Changes to requests and responses.
    #[schemars(with = "Vec<serde_json::Value>")]
    pub filters: Vec<Filter>,
}

/// `PUT /v1/ingress`: switches the proxy on, or changes its settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SetIngress {
    /// The new settings.
    #[schemars(with = "schema::Object")]
    pub settings: Settings,
    /// Check the settings without storing them.
    #[serde(default)]
    pub dry_run: bool,
}

/// Query of `GET /v1/ingress/explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExplainUrl {
    /// The URL.
    pub url: String,
}

/// `GET /v1/ingress/explain`: what happens to a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedUrl")]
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
}

/// Query of `GET /v1/connect`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ConnectTo {
    /// The service, as `stack/service:port`.
    pub to: String,
}

/// One name in `GET /v1/ingress/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertifiedName {
    /// The host name.
    pub name: String,
    /// When the certificate that clients get expires, in milliseconds since 1970.
    pub expires: i64,
}

/// One certificate in `POST /v1/ingress/certificates`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImportedCertificate {
    /// The name that it is for.
    pub name: String,
    /// The certificate with its issuers and its private key, in PEM format.
    pub pem: String,
}
