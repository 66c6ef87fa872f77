//! Decides which names need a certificate, which authority issues it, and when it is renewed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use super::{CERTIFICATE, Route, Tls, Transport};
use crate::NodeId;

/// Begins the names of the secrets with certificates from files.
pub const FROM_FILES: &str = "certificate.file:";
/// Secret with the cluster's own authority.
pub const AUTHORITY: &str = "certificate.authority:";
/// Secret with the [`Credentials`].
pub const CREDENTIALS: &str = "certificate.credentials:";
/// The name of the key for external account binding among the [`Credentials`].
pub const ACCOUNT_KEY: &str = "ACME_EAB_HMAC";
/// Directory of Let's Encrypt.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// Cloudflare's API.
pub const CLOUDFLARE_API: &str = "https://api.cloudflare.com/client/v4";

/// The secrets for the DNS provider and the authority, by the names of the variables that lego and Traefik use.
pub type Credentials = BTreeMap<String, String>;

/// The purpose of one of Wharfie's own secrets. Secrets of stacks have none, whatever their stack is called.
#[must_use]
pub fn purpose(secret: &str) -> Option<&'static str> {
    match secret {
        AUTHORITY => Some("the cluster's CA"),
        _ if secret.starts_with(super::CERTIFICATE) && !secret.contains('/') => {
            Some("the HTTP proxy")
        }
        _ => None,
    }
}

const HOUR_MS: Millis = 3_600_000;
const WEEK_MS: Millis = 7 * 24 * HOUR_MS;
/// Pauses after failed orders. Let's Encrypt allows 5 failures per name and hour, and both halves of a partitioned
/// cluster may order.
const PAUSES_MS: [Millis; 5] = [
    HOUR_MS / 6,
    HOUR_MS,
    4 * HOUR_MS,
    12 * HOUR_MS,
    24 * HOUR_MS,
];
/// Shortest pause after a failed order.
const MIN_PAUSE_MS: Millis = 2_000;
/// Certificates that are ordered for one name in a week, or in an hour at other authorities. Let's Encrypt allows 5.
const MAX_PER_NAME: usize = 4;
/// Names of one domain that get their first certificate in a week. Let's Encrypt allows 50.
const MAX_PER_DOMAIN: usize = 40;
/// Domains that no public authority certifies: RFC 6761, RFC 6762, RFC 8375, and what people use at home.
const PRIVATE_DOMAINS: [&str; 12] = [
    "corp",
    "home",
    "home.arpa",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "test",
];

/// An authority that issues certificates by ACME (RFC 8555).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Acme {
    /// URL of its directory.
    pub directory: String,
    /// Mail address of the account. May be empty.
    pub email: String,
    /// Certificates that the authority's own server is verified with, in PEM format. Empty for those of the system.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub roots: String,
    /// The id of the key for external account binding (RFC 8555 section 7.3.4). Empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub account_key_id: String,
    /// Whether names are proved at the port for HTTPS, also if there is one for HTTP.
    #[serde(skip_serializing_if = "super::is_default")]
    pub prefers_tls: bool,
    /// Unset if only wildcards are proved by DNS records, in the cluster's own zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
}

impl Acme {
    /// The code of its DNS provider, if lego orders its certificates.
    #[must_use]
    pub fn lego_provider(&self) -> Option<&str> {
        match &self.dns.as_ref()?.provider {
            DnsProvider::Lego(code) => Some(code),
            _ => None,
        }
    }

    /// Whether the authority has the weekly limits of Let's Encrypt.
    #[must_use]
    pub fn has_weekly_limits(&self) -> bool {
        self.directory
            .starts_with(LETS_ENCRYPT.trim_end_matches("directory"))
    }
}

/// How names are proved by DNS records (DNS-01).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Dns {
    /// Where the records are written.
    pub provider: DnsProvider,
    /// Resolvers that know the public names. Empty for those of the host.
    pub resolvers: Vec<std::net::SocketAddr>,
    /// Seconds to wait instead of asking the authoritative servers.
    pub wait_secs: Option<u32>,
}

/// A place for DNS records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredProvider", into = "StoredProvider")]
pub enum DnsProvider {
    /// The cluster's own zone.
    #[default]
    Zone,
    /// Cloudflare's API at this URL.
    Cloudflare(String),
    /// The server at this `host:port`, which takes dynamic updates.
    Rfc2136(String),
    /// This program, which is on every node.
    Command(String),
    /// The provider with this code in the program `lego`, which is on every node.
    Lego(String),
}

/// The stored form of a provider. One of lego is a command that begins with `lego:`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum StoredProvider {
    Zone,
    Cloudflare(String),
    Rfc2136(String),
    Command(String),
}

impl From<DnsProvider> for StoredProvider {
    fn from(provider: DnsProvider) -> Self {
        match provider {
            DnsProvider::Zone => Self::Zone,
            DnsProvider::Cloudflare(api) => Self::Cloudflare(api),
            DnsProvider::Rfc2136(server) => Self::Rfc2136(server),
            DnsProvider::Command(program) => Self::Command(program),
            DnsProvider::Lego(code) => Self::Command(format!("lego:{code}")),
        }
    }
}

impl From<StoredProvider> for DnsProvider {
    fn from(stored: StoredProvider) -> Self {
        match stored {
            StoredProvider::Zone => Self::Zone,
            StoredProvider::Cloudflare(api) => Self::Cloudflare(api),
            StoredProvider::Rfc2136(server) => Self::Rfc2136(server),
            StoredProvider::Command(program) => match program.strip_prefix("lego:") {
                Some(code) => Self::Lego(code.to_owned()),
                None => Self::Command(program),
            },
        }
    }
}

impl DnsProvider {
    /// The server at a host, with or without a port.
    #[must_use]
    pub fn rfc2136(server: &str) -> Self {
        Self::Rfc2136(match server.parse::<std::net::IpAddr>() {
            Ok(address) => std::net::SocketAddr::new(address, 53).to_string(),
            Err(_) if server.contains(':') => server.to_owned(),
            Err(_) => format!("{server}:53"),
        })
    }
}

impl std::fmt::Display for DnsProvider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Zone => f.write_str("the cluster's zone"),
            Self::Cloudflare(_) => f.write_str("Cloudflare"),
            Self::Rfc2136(server) => write!(f, "the DNS server {server}"),
            Self::Command(program) => f.write_str(program),
            Self::Lego(code) => write!(f, "lego's provider {code}"),
        }
    }
}

/// A certificate in files. Their node stores it for all nodes, and again when the files change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateFiles {
    /// Id of the node. Empty in a request, for the node that gets it.
    pub node: NodeId,
    /// Absolute paths of PEM files. Together they hold the certificate, its issuers and its key.
    pub paths: Vec<String>,
}

/// The kind of authority that issues a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Issuer {
    /// An authority that speaks ACME.
    Acme,
    /// The cluster's own authority.
    Cluster,
}

/// An order for a certificate, and the earlier ones for the same name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Order {
    /// Private key of the ordered certificate, in PEM format. Empty if nothing is being ordered.
    pub key: String,
    /// The authority's URL of the order. Empty before the authority accepted it.
    pub url: String,
    /// Answers of the nodes when the authority checks them.
    pub challenges: Vec<Challenge>,
    /// URL of the authority that issued the last certificate.
    pub directory: String,
    /// When certificates were issued.
    pub issued: Vec<Millis>,
    /// Failed orders since the last certificate.
    pub failures: usize,
    /// When the last one failed.
    pub failed_at: Millis,
    /// Why.
    pub error: String,
    /// When a user asked for a new certificate.
    pub renew: Millis,
    /// How long the last certificate was valid. 0 if that is not known.
    pub lifetime: Millis,
    /// The time before which a busy authority or DNS provider wants no request.
    pub retry_at: Millis,
    /// Names and values of the TXT records that have to be removed after the order.
    pub records: Vec<(String, String)>,
}

impl Order {
    /// Notes a new certificate of an authority.
    pub fn complete(&mut self, acme: &Acme, lifetime: Millis, now: Millis) {
        (self.failures, self.error, self.lifetime) = (0, String::new(), lifetime);
        self.directory.clone_from(&acme.directory);
        self.issued.push(now);
        // The limits count the first certificate of a name, and its latest ones.
        let latest = self.issued.len().saturating_sub(MAX_PER_NAME).max(1);
        self.issued.drain(1..latest);
    }

    /// Whether the last certificate is from this authority, or was imported.
    #[must_use]
    pub fn is_from(&self, acme: Option<&Acme>) -> bool {
        self.directory.is_empty() || acme.is_some_and(|acme| acme.directory == self.directory)
    }
}

/// Proof that the cluster controls a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Challenge {
    /// HTTP-01: a token, and the text that the proxy answers.
    Http(String, String),
    /// TLS-ALPN-01: a certificate with its key, in PEM format.
    Tls(String),
    /// DNS-01: the record's value.
    Dns(String),
}

/// Name of the secret with the certificate for a name. Secrets of users have no `:`.
#[must_use]
pub fn secret_name(name: &str) -> String {
    format!("{CERTIFICATE}for:{name}")
}

/// Name of the secret with the order for a name.
#[must_use]
pub fn order_name(name: &str) -> String {
    format!("{CERTIFICATE}order:{name}")
}

/// Name of the secret with the certificate in files, by their position in the settings.
#[must_use]
pub fn file_secret_name(position: usize) -> String {
    format!("{FROM_FILES}{position}")
}

/// The inverse of [`file_secret_name`].
#[must_use]
pub fn file_position(secret: &str) -> Option<usize> {
    secret.strip_prefix(FROM_FILES)?.parse().ok()
}

/// Whether a certificate can have a name. An address has no name that a client could ask for.
pub(super) fn is_name(host: &str) -> bool {
    let plain = |label: &str| {
        let inner = label
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-');
        inner && !label.is_empty() && label.len() < 64
    };
    let host = host.strip_prefix("*.").unwrap_or(host);
    host.len() < 254 && host.split('.').all(plain) && host.parse::<std::net::IpAddr>().is_err()
}

/// The names that clients use over HTTPS. A name with `*.` stands for those below it.
#[must_use]
pub fn names<'r>(routes: impl IntoIterator<Item = &'r Route>) -> BTreeSet<String> {
    let secure = routes
        .into_iter()
        .filter(|r| r.tls != Tls::Never && r.transport != Transport::Passthrough);
    let hosts = secure.flat_map(|route| {
        let further = route.certified.iter().map(String::as_str);
        route.rule.hosts().into_iter().flatten().chain(further)
    });
    hosts.filter(|h| is_name(h)).map(str::to_owned).collect()
}

/// The names that only routes with [`Route::own_ca`] have.
#[must_use]
pub fn names_of_own_ca(routes: &[Route]) -> BTreeSet<String> {
    let [own, others] =
        [true, false].map(|own_ca| names(routes.iter().filter(|route| route.own_ca == own_ca)));
    &own - &others
}

/// The host names of routes that an authority certifies without further setup, whether or not it has done so yet.
#[must_use]
pub fn expected_names(routes: &[Route], acme: Option<&Acme>) -> BTreeSet<String> {
    let mut expected = names_of_own_ca(routes);
    let all = names(routes).into_iter();
    expected.extend(all.filter(|name| issuer(name, acme).is_some()));
    expected
}

/// Whether a name has a meaning in a private network only.
#[must_use]
pub fn is_private(name: &str) -> bool {
    let is_below = |domain: &&str| {
        name.strip_suffix(*domain)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    !name.contains('.') || PRIVATE_DOMAINS.iter().any(is_below)
}

/// Returns the kind of authority that issues the certificate for a name. `None` for a public name if no ACME authority is
/// configured.
#[must_use]
pub fn issuer(name: &str, acme: Option<&Acme>) -> Option<Issuer> {
    match (is_private(name), acme) {
        (true, _) => Some(Issuer::Cluster),
        (false, Some(_)) => Some(Issuer::Acme),
        (false, None) => None,
    }
}

/// When a certificate is renewed, if its authority does not say.
#[must_use]
pub fn renewal(valid_from: Millis, valid_until: Millis) -> Millis {
    valid_from + (valid_until - valid_from) / 3 * 2
}

/// The limits for orders.
#[derive(Debug, Clone, Copy, Default)]
pub struct Quota {
    /// Whether they are those of Let's Encrypt. At other authorities they only end a loop of orders.
    pub is_weekly: bool,
    /// Whether this is one half of a partitioned cluster. The other half may order as well.
    pub is_half: bool,
}

/// When a certificate for a name is ordered. `renewal` is the time at which the present one should be replaced.
#[must_use]
pub fn order_at(
    name: &str,
    orders: &BTreeMap<String, Order>,
    renewal: Option<Millis>,
    quota: Quota,
) -> Millis {
    let share = |limit: usize| if quota.is_half { limit / 2 } else { limit };
    let window = if quota.is_weekly { WEEK_MS } else { HOUR_MS };
    let empty = Order::default();
    let order = orders.get(name).unwrap_or(&empty);
    let last = order.issued.last().copied().unwrap_or(0);
    let wanted = if order.renew > last {
        order.renew
    } else {
        renewal.unwrap_or(0)
    };
    let pause = order
        .failures
        .checked_sub(1)
        .map(|n| PAUSES_MS[n.min(PAUSES_MS.len() - 1)]);
    let mut free = free_at(order.issued.clone(), share(MAX_PER_NAME), window);
    let mut longest_pause = Millis::MAX;
    if order.lifetime > 0 {
        // No limit of ours outlasts a certificate.
        free = free.min(last + order.lifetime / 4 * 3);
        longest_pause = MIN_PAUSE_MS.max(order.lifetime / 24);
    }
    let retry = pause.map_or(0, |pause| order.failed_at + pause.min(longest_pause));
    // Renewals do not count for the limit of a domain.
    if quota.is_weekly && order.issued.is_empty() {
        let domain = registered_domain(name);
        let of_domain = orders
            .iter()
            .filter(|(other, _)| registered_domain(other) == domain);
        let first = of_domain.filter_map(|(_, order)| order.issued.first().copied());
        free = free_at(first.collect(), share(MAX_PER_DOMAIN), window);
    }
    wanted.max(retry).max(free).max(order.retry_at)
}

/// When one more event is within the limit for a window of time.
fn free_at(mut events: Vec<Millis>, limit: usize, window: Millis) -> Millis {
    events.sort_unstable();
    let oldest = events.len().checked_sub(limit).and_then(|i| events.get(i));
    oldest.map_or(0, |at| at + window)
}

/// The domain that somebody registered, roughly: `example.org`, or `example.co.uk`.
fn registered_domain(name: &str) -> &str {
    let dots: Vec<usize> = name.rmatch_indices('.').map(|(i, _)| i).collect();
    let (Some(first), second) = (dots.first(), dots.get(1)) else {
        return name;
    };
    let label = |i: Option<&usize>| i.map_or(name, |i| &name[i + 1..]);
    let short_second = first - second.map_or(0, |i| i + 1) <= 3;
    if name.len() - first == 3 && short_second {
        label(dots.get(2))
    } else {
        label(second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: Millis = 24 * HOUR_MS;
    const WEEKLY: Quota = Quota {
        is_weekly: true,
        is_half: false,
    };

    #[test]
    fn no_limit_outlasts_a_certificate() {
        for (lifetime, quota) in [
            (12_000, Quota::default()),
            (DAY_MS, Quota::default()),
            (DAY_MS, WEEKLY),
        ] {
            let mut order = Order::default();
            let mut now = WEEK_MS;
            let next = |order: &Order, issued| {
                let orders = [("a.org".to_owned(), order.clone())].into();
                order_at(
                    "a.org",
                    &orders,
                    Some(renewal(issued, issued + lifetime)),
                    quota,
                )
            };
            for _ in 0..50 {
                order.complete(&Acme::default(), lifetime, now);
                let issued = now;
                (order.failures, order.failed_at) = (99, next(&order, issued));
                now = next(&order, issued);
                assert!(now < issued + lifetime, "{order:?}");
            }
            assert_eq!(
                (order.issued.len(), order.issued[0]),
                (MAX_PER_NAME + 1, WEEK_MS)
            );
            order.retry_at = 99 * WEEK_MS;
            assert_eq!(
                next(&order, now),
                order.retry_at,
                "the authority's own limit does"
            );
        }
    }

    #[test]
    fn private_names_get_certificates_of_the_cluster() {
        let acme = Acme::default();
        for (name, with, without) in [
            ("nas.lan", Some(Issuer::Cluster), Some(Issuer::Cluster)),
            ("wiki", Some(Issuer::Cluster), Some(Issuer::Cluster)),
            ("a.home.arpa", Some(Issuer::Cluster), Some(Issuer::Cluster)),
            ("shop.example.org", Some(Issuer::Acme), None),
            ("plan.org", Some(Issuer::Acme), None),
        ] {
            assert_eq!(issuer(name, Some(&acme)), with, "{name}");
            assert_eq!(issuer(name, None), without, "{name}");
        }
    }

    #[test]
    fn domains_are_recognized() {
        for (name, domain) in [
            ("example.org", "example.org"),
            ("a.b.example.org", "example.org"),
            ("shop.example.co.uk", "example.co.uk"),
            ("example.co.uk", "example.co.uk"),
            ("shop.example.de", "example.de"),
            ("*.example.org", "example.org"),
            ("host", "host"),
        ] {
            assert_eq!(registered_domain(name), domain, "{name}");
        }
    }

    #[test]
    fn orders_stay_below_the_limits() {
        let at = |order: Order, renewal, is_half| {
            order_at(
                "a.org",
                &[("a.org".to_owned(), order)].into(),
                renewal,
                Quota { is_half, ..WEEKLY },
            )
        };
        assert_eq!(order_at("a.org", &BTreeMap::new(), None, WEEKLY), 0);
        assert_eq!(at(Order::default(), Some(5), false), 5);
        let failed = |failures| Order {
            failures,
            failed_at: DAY_MS,
            ..Order::default()
        };
        assert_eq!(at(failed(1), None, false), DAY_MS + HOUR_MS / 6);
        assert_eq!(at(failed(99), None, false), 2 * DAY_MS);
        let issued = |issued: &[Millis], renew| Order {
            issued: issued.to_vec(),
            renew,
            ..Order::default()
        };
        // A user asked for a new one.
        assert_eq!(
            at(issued(&[DAY_MS], 2 * DAY_MS), Some(60 * DAY_MS), false),
            2 * DAY_MS
        );
        // Lost certificates are not ordered again and again.
        let often = issued(&[1, 2, 3, 4], 0);
        assert_eq!(at(often.clone(), None, false), 1 + WEEK_MS);
        assert_eq!(at(often, None, true), 3 + WEEK_MS);

        let many = (0..MAX_PER_DOMAIN).map(|i| (format!("h{i}.a.org"), issued(&[7], 0)));
        let mut many: BTreeMap<String, Order> = many.collect();
        assert_eq!(order_at("new.a.org", &many, None, WEEKLY), 7 + WEEK_MS);
        assert_eq!(order_at("new.b.org", &many, None, WEEKLY), 0);
        many.insert("old.a.org".to_owned(), issued(&[3], 0));
        assert_eq!(order_at("old.a.org", &many, Some(9), WEEKLY), 9);
    }
}
