//! Routes from the conventions of nginx-proxy (variables `VIRTUAL_*`) and caddy-docker-proxy (labels `caddy*`).

use std::collections::BTreeMap;

use super::certificates::is_name;
use super::definition::Definition;
use super::{Ignored, Protocol, Route, Settings, Tls};

/// Variables of nginx-proxy and its ACME companion that have no effect.
const UNSUPPORTED: [&str; 9] = [
    "CERT_NAME",
    "HSTS",
    "LETSENCRYPT_EMAIL",
    "LETSENCRYPT_KEYSIZE",
    "LETSENCRYPT_SINGLE_DOMAIN_CERTS",
    "LETSENCRYPT_TEST",
    "SSL_POLICY",
    "VIRTUAL_HOST_MULTIPORTS",
    "VIRTUAL_ROOT",
];

fn list(text: &str) -> Vec<String> {
    let parts = text.split([',', ' ']).map(str::trim);
    parts.filter(|p| !p.is_empty()).map(str::to_owned).collect()
}

/// The routes of a service with `VIRTUAL_HOST`.
#[must_use]
pub fn nginx_proxy(
    service: &str,
    environment: &BTreeMap<String, Option<String>>,
    cluster: &Settings,
) -> (Vec<Route>, Vec<Ignored>) {
    let variable = |name: &str| environment.get(name)?.as_deref().filter(|v| !v.is_empty());
    let Some(hosts) = variable("VIRTUAL_HOST") else {
        return Default::default();
    };
    let mut ignored = Vec::new();
    let mut ignore = |what: &str, why: &str| {
        ignored.push(Ignored {
            service: service.to_owned(),
            what: what.to_owned(),
            why: why.to_owned(),
        });
    };
    let (hosts, patterns): (Vec<String>, _) =
        list(hosts).into_iter().partition(|h| !h.starts_with('~'));
    if !patterns.is_empty() {
        ignore("VIRTUAL_HOST", "regular expressions are not supported");
    }
    if variable("NETWORK_ACCESS").is_some_and(|access| access != "external") {
        ignore(
            "NETWORK_ACCESS",
            "it is not supported, so there is no route: use `allow` of x-wharfie.ingress",
        );
        return (Vec::new(), ignored);
    }
    let protocol = variable("VIRTUAL_PROTO").unwrap_or("http");
    if !matches!(protocol, "http" | "grpc") {
        ignore(
            "VIRTUAL_PROTO",
            "the proxy supports only http and grpc to tasks",
        );
        return (Vec::new(), ignored);
    }
    for name in UNSUPPORTED.into_iter().filter(|n| variable(n).is_some()) {
        ignore(name, "it is not supported");
    }
    let port = variable("VIRTUAL_PORT").map(|p| p.trim().parse::<u16>().ok());
    if port == Some(None) {
        ignore("VIRTUAL_PORT", "it is not a port");
    }
    let certified = list(
        &variable("LETSENCRYPT_HOST")
            .unwrap_or_default()
            .to_ascii_lowercase(),
    );
    let (certified, invalid): (Vec<String>, _) = certified.into_iter().partition(|h| is_name(h));
    for name in invalid {
        ignore("LETSENCRYPT_HOST", &format!("{name:?} is not a host name"));
    }
    let has_authority = cluster.acme.is_some();
    if !certified.is_empty() && !has_authority {
        ignore("LETSENCRYPT_HOST", Ignored::NO_AUTHORITY);
    }
    // nginx-proxy redirects to HTTPS if it has a certificate.
    let (tls, redirects) = match variable("HTTPS_METHOD") {
        None => (Tls::Any, has_authority && !certified.is_empty()),
        Some("redirect") => (Tls::Any, true),
        Some("noredirect") => (Tls::Any, false),
        Some("nohttp") => (Tls::Only, false),
        Some("nohttps") => (Tls::Never, false),
        Some(_) => {
            ignore("HTTPS_METHOD", "its value is not valid");
            (Tls::Any, false)
        }
    };
    let is_asked = variable("HTTPS_METHOD").is_some();
    let path = variable("VIRTUAL_PATH").map(|p| p.trim_end_matches('/'));
    let destination = variable("VIRTUAL_DEST");
    let mut definition = Definition {
        // `.example.org` stands for the name itself and all below it.
        host: hosts
            .iter()
            .flat_map(|host| match host.strip_prefix('.') {
                Some(name) => vec![name.to_owned(), format!("*.{name}")],
                None => vec![host.clone()],
            })
            .collect(),
        path: path
            .filter(|p| !p.is_empty())
            .map(str::to_owned)
            .into_iter()
            .collect(),
        port: port.flatten(),
        tls,
        protocol: if protocol == "grpc" {
            Protocol::H2c
        } else {
            Protocol::Http
        },
        strip_prefix: destination.is_some(),
        replace_prefix: destination.map(str::to_owned).filter(|d| d != "/"),
        ..Definition::default()
    };
    let mut routes = Vec::new();
    for host in std::mem::take(&mut definition.host) {
        let is_secure = is_asked || certified.contains(&host.to_ascii_lowercase());
        let redirects = redirects && is_secure && cluster.https != 0;
        definition.redirect = redirects.then(|| "https".to_owned());
        definition.host = vec![host];
        routes.extend(definition.routes(service));
    }
    if let Some(first) = routes.first_mut() {
        first.certified = certified;
    }
    (routes, ignored)
}

/// The routes of a service with the labels `caddy` and `caddy.reverse_proxy`.
#[must_use]
pub fn caddy(service: &str, labels: &BTreeMap<String, String>) -> (Vec<Route>, Vec<Ignored>) {
    let (mut routes, mut ignored) = (Vec::new(), Vec::new());
    let is_site = |label: &str| {
        let number = label
            .strip_prefix("caddy")
            .map(|n| n.strip_prefix('_').unwrap_or(n));
        number.is_some_and(|n| n.bytes().all(|b| b.is_ascii_digit()))
    };
    for (site, hosts) in labels.iter().filter(|(label, _)| is_site(label)) {
        let prefix = format!("{site}.");
        let mut upstream = None;
        let mut is_known = true;
        for (label, value) in labels.iter().filter(|(l, _)| l.starts_with(&prefix)) {
            let why = match &label[prefix.len()..] {
                "reverse_proxy" => {
                    upstream = port_of_upstream(value);
                    let unknown = "only {{upstreams}} and {{upstreams PORT}} are supported";
                    upstream.is_none().then_some(unknown)
                }
                "encode" | "log" => Some("it is not supported"),
                // It might protect the service.
                _ => {
                    is_known = false;
                    Some("it is not supported, so there is no route")
                }
            };
            ignored.extend(why.map(|why| Ignored {
                service: service.to_owned(),
                what: label.clone(),
                why: why.to_owned(),
            }));
        }
        if is_known && !labels.contains_key(&format!("{prefix}reverse_proxy")) {
            ignored.push(Ignored {
                service: service.to_owned(),
                what: site.clone(),
                why: format!("there is no route without {prefix}reverse_proxy"),
            });
        }
        let Some(port) = upstream.filter(|_| is_known) else {
            continue;
        };
        for host in list(hosts) {
            let (tls, host) = match host.split_once("://") {
                Some(("http", host)) => (Tls::Never, host),
                Some((_, host)) => (Tls::Only, host),
                None => (Tls::Any, host.as_str()),
            };
            let (host, path) = host.split_once('/').unwrap_or((host, ""));
            let path = path.trim_end_matches(['*', '/']);
            let definition = Definition {
                host: Some(host)
                    .filter(|h| !h.is_empty())
                    .map(str::to_owned)
                    .into_iter()
                    .collect(),
                path: Some(path)
                    .filter(|p| !p.is_empty())
                    .map(|p| format!("/{p}"))
                    .into_iter()
                    .collect(),
                port,
                tls,
                ..Definition::default()
            };
            routes.extend(definition.routes(service));
        }
    }
    (routes, ignored)
}

/// The port in `{{upstreams 80}}`; unset in `{{upstreams}}`.
fn port_of_upstream(text: &str) -> Option<Option<u16>> {
    let inner = text.trim().strip_prefix("{{")?.strip_suffix("}}")?;
    let mut words = inner.split_whitespace();
    if words.next() != Some("upstreams") {
        return None;
    }
    match (words.next(), words.next()) {
        (None, _) => Some(None),
        (Some(port), None) => port.parse().ok().map(Some),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::rule::tests::get;
    use super::*;

    #[test]
    fn variables_of_nginx_proxy_are_read() {
        let read = |set: &[(&str, &str)]| {
            let set = set.iter();
            let set = set.map(|(k, v)| ((*k).to_owned(), Some((*v).to_owned())));
            let cluster = Settings {
                acme: Some(super::super::Acme::default()),
                ..Settings::default()
            };
            nginx_proxy("shop/web", &set.collect(), &cluster)
        };
        let (routes, _) = read(&[
            ("VIRTUAL_HOST", "a.org, .b.org"),
            ("VIRTUAL_PORT", "3000"),
            ("VIRTUAL_PATH", "/api/"),
        ]);
        for (url, expected) in [
            ("a.org/api/x", true),
            ("a.org/", false),
            ("b.org/api", true),
            ("x.b.org/api", true),
        ] {
            assert_eq!(
                routes.iter().any(|r| get(&r.rule, url, &[])),
                expected,
                "{url}"
            );
        }
        assert_eq!(routes[0].targets[0].port, Some(3000));
        assert_eq!(read(&[("VIRTUAL_PORT", "3000")]).0.len(), 0);
        assert_eq!(read(&[("VIRTUAL_HOST", "~^a")]).1.len(), 1);
        let (routes, ignored) = read(&[
            ("VIRTUAL_HOST", "a.org,b.org"),
            ("LETSENCRYPT_HOST", "a.org,www.a.org"),
            ("LETSENCRYPT_EMAIL", "it@a.org"),
        ]);
        assert!(super::super::certificates::names(&routes).contains("www.a.org"));
        let redirects = routes.iter().map(|r| !r.filters.is_empty());
        assert_eq!(redirects.collect::<Vec<_>>(), [true, false]);
        assert_eq!(ignored[0].what, "LETSENCRYPT_EMAIL");
        let internal = read(&[("VIRTUAL_HOST", "a.org"), ("NETWORK_ACCESS", "internal")]);
        assert_eq!((internal.0.len(), internal.1.len()), (0, 1));
    }

    #[test]
    fn labels_of_caddy_are_read() {
        let read = |set: &[(&str, &str)]| {
            let set = set.iter();
            caddy(
                "shop/web",
                &set.map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                    .collect(),
            )
        };
        let (routes, ignored) = read(&[
            ("caddy", "a.org http://b.org/x/*"),
            ("caddy.reverse_proxy", "{{upstreams 80}}"),
            ("caddy.encode", "gzip"),
            ("caddy_1", "c.org"),
            ("caddy_1.reverse_proxy", "other:80"),
        ]);
        assert_eq!(routes.len(), 2);
        assert_eq!(
            (routes[0].targets[0].port, routes[1].tls),
            (Some(80), Tls::Never)
        );
        assert!(get(&routes[1].rule, "b.org/x/y", &[]) && !get(&routes[1].rule, "b.org/y", &[]));
        assert_eq!(ignored.len(), 2);
        let (routes, _) = read(&[
            ("caddy", "a.org"),
            ("caddy.reverse_proxy", "{{upstreams 80}}"),
            ("caddy.basicauth.ann", "$2a$14$x"),
        ]);
        assert!(routes.is_empty(), "it must not be open to everybody");
    }
}
