//! The configuration of a Traefik that `wharfie ingress import` has taken over. It outlives Traefik's container.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Labelled, Template};
use crate::ingress::{ServerTls, Target};

/// Name of the object with the [`Setup`] of the cluster.
pub const IMPORTED: &str = "traefik";

/// The parts of a Traefik that give the labels of services their meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Setup {
    /// By their names in lower case.
    pub entry_points: BTreeMap<String, Entry>,
    /// The definitions of the file provider, as labels without `traefik.`. See [`list`] for lists.
    pub file: BTreeMap<String, String>,
    /// The labels of Traefik's own container.
    pub labels: BTreeMap<String, String>,
    /// The contents of the files that definitions name, by their paths in Traefik's container.
    pub files: BTreeMap<String, String>,
    /// Template for the rule of a router that has none. Empty for Traefik's own.
    pub default_rule: String,
    /// The condition on the labels of services. Empty for none.
    pub constraints: String,
    /// TLS to servers whose service names no transport.
    pub transport: ServerTls,
    /// Whether Traefik read no labels.
    pub ignores_labels: bool,
    /// Names and addresses that stood for Traefik's host, each as `ADDRESS@NODE`, and its container's `extra_hosts`.
    pub hosts: BTreeMap<String, String>,
    /// The names in its default certificate.
    pub certified: Vec<String>,
    /// The variables that its templates use.
    pub variables: BTreeMap<String, String>,
    /// Paths on its host, by those in its container.
    pub mounts: BTreeMap<std::path::PathBuf, std::path::PathBuf>,
}

impl Setup {
    /// The same server from every node, if Traefik had a name of its own for it.
    pub(super) fn locate(&self, target: &mut Target) {
        let named = if target.port.is_none() {
            target.service.rsplit_once(':')
        } else {
            None
        };
        if let Some((known, port)) =
            named.and_then(|(host, port)| Some((self.hosts.get(host)?, port)))
        {
            let (address, node) = known.split_at(known.find('@').unwrap_or(known.len()));
            target.service = format!("{address}:{port}{node}");
        }
    }
}

/// An entry point.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Entry {
    /// Its port on the nodes.
    pub port: EntryPort,
    /// Whether it has the routers that name no entry point.
    pub is_default: bool,
    /// Middlewares in front of all its routers.
    pub middlewares: Vec<String>,
    /// Where it redirects all requests to.
    pub redirect: Option<EntryRedirect>,
    /// The options of routers that have no `tls` of their own, such as `tls.certresolver`.
    pub tls: BTreeMap<String, String>,
}

/// The port of an entry point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EntryPort {
    /// Its container did not publish it.
    #[default]
    Unpublished,
    /// The proxy's port for HTTP.
    Http,
    /// The proxy's port for HTTPS.
    Https,
    /// Another TCP port.
    Tcp(u16),
    /// A UDP port.
    Udp(u16),
}

/// The redirect of an entry point.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EntryRedirect {
    /// `http` or `https`.
    pub scheme: String,
    /// Unset for the proxy's port for HTTPS.
    pub port: Option<u16>,
    /// Whether clients may remember it.
    pub permanent: bool,
    /// Its priority among routers. Unset for the highest.
    pub priority: Option<i64>,
}

/// The items of a list. Labels separate them by commas. In a list from a file each item ends with a line feed, since it may
/// have commas.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    let separator = if text.ends_with('\n') { '\n' } else { ',' };
    text.split(separator)
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

/// The rule of a service's routers that have none. `None` if the template has an unsupported action.
#[must_use]
pub fn default_rule(
    template: &str,
    service: &Labelled<'_>,
    variable: &mut dyn FnMut(&str) -> String,
) -> Option<String> {
    let text = match template {
        "" => "Host(`{{ normalize .Name }}`)",
        text => text,
    };
    let service = Some(service);
    Template { service, variable }.render(text)
}
