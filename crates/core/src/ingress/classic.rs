//! Routes from the conventions of nginx-proxy (variables `VIRTUAL_*`) and caddy-docker-proxy (labels `caddy*`).

use std::collections::BTreeMap;

use super::certificates::is_name;
use super::definition::Definition;
use super::old_proxy::OldProxy;
use super::{Ignored, LabelKind, Protocol, Route, Rule, Settings, Tls};

/// Variables of nginx-proxy and its ACME companion that have no effect.
const UNSUPPORTED: [&str; 8] = [
    "CERT_NAME",
    "HSTS",
    "LETSENCRYPT_EMAIL",
    "LETSENCRYPT_KEYSIZE",
    "LETSENCRYPT_SINGLE_DOMAIN_CERTS",
    "LETSENCRYPT_TEST",
    "SSL_POLICY",
    "VIRTUAL_ROOT",
];

/// Global options of Caddy. They stand in a block without an address, and protect no site.
const CADDY_OPTIONS: &str = "acme_ca acme_ca_root acme_dns acme_eab admin auto_https cert_issuer debug default_sni \
    dynamic_dns email grace_period http_port https_port key_type local_certs log metrics ocsp_stapling on_demand_tls order \
    persist_config pki servers skip_install_trust storage";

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
    old: &OldProxy,
) -> (Vec<Route>, Vec<Ignored>) {
    let variable = |name: &str| environment.get(name)?.as_deref().filter(|v| !v.is_empty());
    let multiports = "VIRTUAL_HOST_MULTIPORTS";
    let Some(hosts) = variable("VIRTUAL_HOST") else {
        let why = "it is not supported, so there is no route: use x-wharfie.ingress";
        let ignored = variable(multiports).map(|_| Ignored::new(service, multiports, why));
        return (Vec::new(), Vec::from_iter(ignored));
    };
    let mut ignored = Vec::new();
    let mut ignore = |what: &str, why: &str| ignored.push(Ignored::new(service, what, why));
    // Variables without which more requests would be served, or by another port.
    let mut closing = Vec::from_iter(
        old.closing(LabelKind::NginxProxy)
            .map(|why| ("VIRTUAL_HOST", why)),
    );
    let mut close = |what: &'static str, why: &str| closing.push((what, why.to_owned()));
    for (name, usual) in [("EXTERNAL_HTTP_PORT", "80"), ("EXTERNAL_HTTPS_PORT", "443")] {
        if variable(name).is_some_and(|port| port != usual) {
            close(name, "a site cannot have a port of its own");
        }
    }
    if variable(multiports).is_some() {
        close(multiports, "it is not supported, and replaces VIRTUAL_HOST");
    }
    let (hosts, patterns): (Vec<String>, _) =
        list(hosts).into_iter().partition(|h| !h.starts_with('~'));
    if !patterns.is_empty() {
        ignore("VIRTUAL_HOST", "regular expressions are not supported");
    }
    if variable("NETWORK_ACCESS").is_some_and(|access| access != "external") {
        close(
            "NETWORK_ACCESS",
            "it is not supported (use `allow` of x-wharfie.ingress)",
        );
    }
    let protocol = variable("VIRTUAL_PROTO").unwrap_or("http");
    if !matches!(protocol, "http" | "grpc") {
        close(
            "VIRTUAL_PROTO",
            "the proxy supports only http and grpc to tasks",
        );
    }
    for name in UNSUPPORTED.into_iter().filter(|n| variable(n).is_some()) {
        ignore(name, "it is not supported");
    }
    let port = variable("VIRTUAL_PORT").map(|p| p.trim().parse::<u16>().ok());
    if port == Some(None) {
        close("VIRTUAL_PORT", "it is not a port");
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
            close("HTTPS_METHOD", "its value is not valid");
            (Tls::Any, false)
        }
    };
    let is_asked = variable("HTTPS_METHOD").is_some();
    let path = variable("VIRTUAL_PATH").map(|p| p.trim_end_matches('/'));
    if path.is_some_and(|p| !p.is_empty() && !p.starts_with('/')) {
        close("VIRTUAL_PATH", "only paths that begin with / are supported");
    }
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
            .filter(|p| p.starts_with('/'))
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
        // nginx-proxy names the file as VIRTUAL_HOST does. That for one path ends with `_` and a digest of the path.
        let is_for = |file: &str| match file.strip_prefix('.') {
            Some(name) => host.strip_prefix("*.").unwrap_or(&host) == name,
            None => file.eq_ignore_ascii_case(&host),
        };
        let mut files = old.users.iter();
        let users = files.clone().find(|(file, _)| is_for(file));
        let of_path = files.any(|(file, _)| file.rsplit_once('_').is_some_and(|(f, _)| is_for(f)));
        let is_unclear = of_path || users.is_some_and(|(_, users)| users.is_empty());
        if is_unclear {
            let why = "its htpasswd file of the old nginx-proxy is empty or for one path (use `users` of x-wharfie.ingress)";
            ignored.push(Ignored::closing(service, "VIRTUAL_HOST", why, &host));
        }
        definition.users = users.map(|(_, users)| users.clone()).unwrap_or_default();
        definition.host = vec![host];
        routes.extend(match is_unclear || !closing.is_empty() {
            true => definition.closed_routes(service),
            false => definition.routes(service),
        });
    }
    if let Some(first) = routes.first_mut() {
        first.certified = certified;
    }
    let closing = closing.iter();
    ignored.extend(closing.map(|(what, why)| Ignored::closing(service, what, why, "the route")));
    (routes, ignored)
}

/// The block that a label of Caddy belongs to, such as `caddy_1`, and its directive. The label with the addresses has none.
fn block_of(label: &str) -> Option<(&str, &str)> {
    let (block, directive) = label.split_once('.').unwrap_or((label, ""));
    let number = block.strip_prefix("caddy")?;
    let number = number.strip_prefix('_').unwrap_or(number);
    let is_block = number.bytes().all(|b| b.is_ascii_digit());
    (is_block || !directive.is_empty()).then_some((block, directive))
}

/// The routes of a service with the labels `caddy` and `caddy.reverse_proxy`.
#[must_use]
pub fn caddy(
    service: &str,
    labels: &BTreeMap<String, String>,
    cluster: &Settings,
) -> (Vec<Route>, Vec<Ignored>) {
    let (mut routes, mut ignored) = (Vec::new(), Vec::new());
    let own = labels.iter().filter_map(|(label, value)| {
        let (block, directive) = block_of(label)?;
        Some((block, directive, label.as_str(), value.as_str()))
    });
    let own: Vec<_> = own.collect();
    let sites = own
        .iter()
        .filter(|(_, directive, _, hosts)| directive.is_empty() && !hosts.is_empty());
    let first_word =
        |directive: &'_ str| directive.split('.').next().unwrap_or_default().to_owned();
    // It may be meant for any site.
    let stray = own.iter().find(|(block, directive, ..)| {
        let is_option = CADDY_OPTIONS
            .split_whitespace()
            .any(|o| o == first_word(directive));
        !directive.is_empty() && !is_option && !sites.clone().any(|(site, ..)| site == block)
    });
    if let Some((block, _, label, _)) = stray {
        let why = format!("no label {block} has the address of its site");
        ignored.push(Ignored::closing(
            service,
            label,
            &why,
            "every site of the service",
        ));
    }
    for (site, _, _, hosts) in sites.clone() {
        let (mut upstream, mut is_closed) = (None, stray.is_some());
        let directives = own
            .iter()
            .filter(|(block, d, ..)| block == site && !d.is_empty());
        for (_, directive, label, value) in directives {
            let why = match (*directive, first_word(directive).as_str()) {
                ("reverse_proxy", _) => {
                    upstream = port_of_upstream(value);
                    let unknown = "only {{upstreams}} and {{upstreams PORT}} are supported";
                    upstream.is_none().then_some(unknown)
                }
                (_, "encode" | "log") => {
                    ignored.push(Ignored::new(service, label, "it is not supported"));
                    None
                }
                // It might protect the service.
                _ => Some("it is not supported"),
            };
            is_closed |= why.is_some();
            ignored.extend(why.map(|why| Ignored::closing(service, label, why, "the site")));
        }
        if upstream.is_none() && !is_closed {
            let why = format!("there is no route without {site}.reverse_proxy");
            ignored.push(Ignored::new(service, site, &why));
            continue;
        }
        // A snippet is no site. Sites that import it are closed.
        for address in list(hosts).iter().filter(|a| !a.starts_with('(')) {
            match site_definition(address, upstream.flatten(), cluster) {
                Err(why) => ignored.push(Ignored::new(service, site, &why)),
                Ok((definition, _)) if is_closed => {
                    routes.extend(definition.closed_routes(service))
                }
                Ok((definition, is_exact)) => {
                    let mut new = definition.routes(service);
                    new.iter_mut().filter(|_| is_exact).for_each(only_its_path);
                    routes.extend(new);
                }
            }
        }
    }
    (routes, ignored)
}

/// The route for an address of a site, and whether its path is meant exactly.
fn site_definition(
    address: &str,
    port: Option<u16>,
    cluster: &Settings,
) -> Result<(Definition, bool), String> {
    let (scheme, rest) = address.split_once("://").unwrap_or(("", address));
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, listener) = host.rsplit_once(':').unwrap_or((host, ""));
    let is_plain = match (scheme, listener) {
        ("http", "" | "80") | ("", "80") => true,
        ("" | "https", "" | "443") => false,
        _ => {
            return Err(format!(
                "{address} has no route: only ports 80 and 443 are supported"
            ));
        }
    };
    let some = |text: &str| Vec::from_iter((!text.is_empty()).then(|| text.to_owned()));
    let below = some(path.trim_end_matches(['*', '/']));
    let definition = Definition {
        host: some(host),
        path: below.iter().map(|path| format!("/{path}")).collect(),
        port,
        tls: match () {
            () if is_plain => Tls::Never,
            () if cluster.https == 0 && scheme == "https" => Tls::Only,
            () => Tls::Any,
        },
        // Without a port for HTTPS, a load balancer in front has it.
        redirect: (!is_plain && cluster.https != 0).then(|| "https".to_owned()),
        ..Definition::default()
    };
    Ok((definition, !below.is_empty() && !path.ends_with('*')))
}

fn only_its_path(route: &mut Route) {
    let rules = match &mut route.rule {
        Rule::All(rules) => rules.as_mut_slice(),
        rule => std::slice::from_mut(rule),
    };
    if let Some(rule) = rules.last_mut()
        && let Rule::PathBelow(path) = rule
    {
        *rule = Rule::Any(vec![
            Rule::Path(format!("{path}/")),
            Rule::Path(path.clone()),
        ]);
    }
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
            nginx_proxy("shop/web", &set.collect(), &cluster, &OldProxy::default())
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
        assert!(internal.0[0].is_closed() && internal.1[0].closes);
    }

    #[test]
    fn labels_of_caddy_are_read() {
        let read = |set: &[(&str, &str)]| {
            let set = set.iter();
            caddy(
                "shop/web",
                &set.map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                    .collect(),
                &Settings::default(),
            )
        };
        let (routes, ignored) = read(&[
            ("caddy", "a.org http://b.org/x/*"),
            ("caddy.reverse_proxy", "{{upstreams 80}}"),
            ("caddy.encode", "gzip"),
            ("caddy_1", "c.org"),
            ("caddy_1.reverse_proxy", "other:80"),
        ]);
        assert_eq!(
            routes.iter().map(Route::is_closed).collect::<Vec<_>>(),
            [false, false, true]
        );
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
        assert!(routes[0].is_closed(), "it must not be open to everybody");
    }
}
