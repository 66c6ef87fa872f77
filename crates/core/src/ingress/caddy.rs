//! Routes from the labels of caddy-docker-proxy.
//!
//! The labels of a service are a tree of [lines](tree), and so is the old proxy's [`base`] Caddyfile. The blocks for one address
//! are [`merge`]d into a site. Each way of a request through its directives becomes a route ([`site`]) of the service whose
//! directive answers.

mod base;
mod file;
mod merge;
mod path;
mod site;
mod tree;
mod upstream;

use std::collections::BTreeMap;

pub use self::base::CaddyBase;
use self::merge::Library;
use self::site::{Branch, Site};
use self::tree::{Line, Source};
use super::definition::{Definition, priority};
use super::old_proxy::OldProxy;
use super::rule::encode_host;
use super::servers::Servers;
use super::traefik::Labelled;
use super::{Filter, Ignored, LabelKind, Route, Rule, Settings, Tls};

/// Stands for the service with the sites of the base Caddyfile.
pub const CADDYFILE: &str = "Caddyfile";
/// Stands for the service with the labels of the old proxy itself.
pub const OLD_CADDY: &str = "old caddy";

/// Global options of Caddy. They stand in a block without an address, and protect no site.
const CADDY_OPTIONS: &str = "acme_ca acme_ca_root acme_dns acme_eab admin auto_https cert_issuer debug default_sni \
    dynamic_dns email grace_period http_port https_port key_type local_certs log metrics ocsp_stapling on_demand_tls order \
    persist_config pki servers skip_install_trust storage";

/// The global option of a plug-in that forwards TCP and UDP at ports of its own.
const LAYER_4: &str = "layer4";

/// A label that closes a site, and the reason.
type Obstacle<'a> = (&'a str, String);

/// Host and path of a site, whether it is for plain HTTP, and whether its path is meant exactly.
type SiteKey = (Vec<String>, Vec<String>, bool, bool);

fn is_global_option(name: &str) -> bool {
    CADDY_OPTIONS.split_whitespace().any(|known| known == name)
}

fn snippet_name(block: &Line) -> Option<&str> {
    let first = block.arguments.first()?;
    first.strip_prefix('(')?.strip_suffix(')')
}

fn addresses(block: &Line) -> impl Iterator<Item = &str> {
    let all = block.arguments.iter().flat_map(|word| word.split(','));
    // Snippets and named routes are no sites.
    all.filter(|address| !address.is_empty() && !address.starts_with(['(', '&']))
}

/// The same for all spellings of an address.
fn site_key(site: &Definition, is_exact: bool) -> SiteKey {
    let hosts = site.host.iter().map(|host| encode_host(host));
    let is_plain = site.tls == Tls::Never;
    (hosts.collect(), site.path.clone(), is_plain, is_exact)
}

/// The blocks of the old proxy and of all services, in the order in which they are merged.
fn all_blocks<'a>(
    services: &[Labelled<'a>],
    base: &CaddyBase,
    servers: &Servers<'_>,
) -> (Vec<Source<'a>>, Vec<Vec<Line>>) {
    let of_old_proxy = [CADDYFILE, OLD_CADDY].map(|service| Source { stack: "", service });
    let mut sources = Vec::from(of_old_proxy);
    let mut copied = Vec::from_iter(base.labels.values().flatten().cloned());
    let mut trees = Vec::new();
    for &Labelled {
        stack,
        service,
        labels,
    } in services
    {
        let blocks = tree::blocks(labels.iter().map(|(k, v)| (k.as_str(), v.as_str())));
        if !copied.is_empty() && servers.is_admin(stack) {
            // The old proxy may still be a service.
            for block in blocks.iter().cloned().map(base::without_secrets) {
                copied.retain(|copy| !copy.has_same_content(&block));
            }
        }
        if !blocks.is_empty() {
            sources.push(Source { stack, service });
            trees.push(blocks);
        }
    }
    trees.splice(..0, [base.file.clone(), copied]);
    for (source, blocks) in trees.iter_mut().enumerate() {
        for block in blocks {
            block.change_all(&mut |line| line.source = source);
        }
    }
    (sources, trees)
}

fn global_blocks(blocks: &[Line]) -> impl Iterator<Item = &Line> {
    blocks.iter().filter(|block| block.arguments.is_empty())
}

/// A directive in a block without an address. It may be meant for any site.
fn stray(blocks: &[Line]) -> Option<(String, String)> {
    global_blocks(blocks).find_map(|block| {
        let mut lines = block.children.iter();
        let directive = lines.find(|d| !is_global_option(&d.name) && d.name != LAYER_4)?;
        let why = format!("no label {} has the address of its site", block.name);
        Some((directive.label.clone(), why))
    })
}

/// The routes of all services, and the labels that have no effect or close a site.
pub(super) fn routes(
    services: &[Labelled<'_>],
    cluster: &Settings,
    servers: &Servers<'_>,
    old: &OldProxy,
) -> (Vec<Route>, Vec<Ignored>) {
    let (sources, trees) = all_blocks(services, &old.caddy, servers);
    let mut library = Library {
        sources: &sources,
        servers,
        snippets: BTreeMap::new(),
    };
    let mut by_site: BTreeMap<SiteKey, Vec<&Line>> = BTreeMap::new();
    for block in trees.iter().flatten() {
        if let Some(name) = snippet_name(block) {
            library.snippets.entry(name).or_default().push(block);
        }
        for (site, is_exact) in addresses(block).flat_map(|a| site_definition(a, cluster)) {
            let blocks = by_site.entry(site_key(&site, is_exact)).or_default();
            blocks.push(block);
            blocks.dedup_by(|a, b| std::ptr::eq(*a, *b));
        }
    }
    let unread = old.closing(LabelKind::Caddy);
    let (mut routes, mut ignored) = (Vec::new(), Vec::new());
    for (source, blocks) in sources.iter().zip(&trees) {
        let name = source.name();
        let options = global_blocks(blocks).flat_map(|block| &block.children);
        for option in options.filter(|option| option.name == LAYER_4) {
            let why = "its port is not forwarded: publish that with `ports`";
            ignored.push(Ignored::new(&name, &option.label, why));
        }
        let closing = stray(blocks).or_else(|| {
            let site = blocks.iter().find(|b| addresses(b).next().is_some())?;
            Some((site.label.clone(), unread.clone()?))
        });
        if let Some((label, why)) = &closing {
            let all = "every site of the service";
            ignored.push(Ignored::closing(&name, label, why, all));
        }
        for (block, address) in blocks
            .iter()
            .flat_map(|b| addresses(b).map(move |address| (b, address)))
        {
            let (definition, is_exact) = match site_definition(address, cluster) {
                Ok(site) => site,
                Err(why) => {
                    ignored.push(Ignored::new(&name, &block.label, &why));
                    continue;
                }
            };
            let mut whole = definition.routes(&name).remove(0);
            if is_exact {
                only_its_path(&mut whole);
            }
            let mut parts = by_site[&site_key(&definition, is_exact)].clone();
            parts.retain(|part| library.applies(part, block));
            match branches(&library, block, &parts, &mut whole, &mut ignored) {
                Ok(branches) if closing.is_none() => {
                    let each = branches.into_iter();
                    routes.extend(each.map(|branch| route(&whole, &definition, branch)));
                }
                other => {
                    let close = |(label, why): (String, String)| {
                        Ignored::closing(&name, &label, &why, "the site")
                    };
                    ignored.extend(other.err().map(close));
                    routes.extend(definition.closed_routes(&name));
                }
            }
        }
    }
    (routes, ignored)
}

/// The ways through a site that belong to one of its `parts`. `whole` is the route for its address.
fn branches(
    library: &Library<'_>,
    block: &Line,
    parts: &[&Line],
    whole: &mut Route,
    ignored: &mut Vec<Ignored>,
) -> Result<Vec<Branch>, (String, String)> {
    let merged = library.site(block, parts)?;
    let merged = merged.view(library.sources, 0);
    let first = parts
        .iter()
        .find(|part| library.has_same_owner(part, block));
    let mut site = Site::new(&merged, library.servers);
    let branches = site.branches(first.is_some_and(|first| std::ptr::eq(*first, block)));
    whole.own_ca = site.own_ca;
    let notes = site.ignored.iter();
    ignored.extend(notes.map(|(label, why)| Ignored::new(&whole.name, label, why)));
    branches.map_err(|(label, why)| (label.to_owned(), why))
}

/// The part of a site's route that takes one way through its directives.
fn route(whole: &Route, site: &Definition, branch: Branch) -> Route {
    let mut route = whole.clone();
    let site_host = site.host.first().map(|host| encode_host(host));
    if !branch.rules.is_empty() {
        let host = branch.host.as_deref().or(site_host.as_deref());
        let path = site
            .path
            .iter()
            .chain([&branch.path])
            .max_by_key(|path| path.len());
        route.priority =
            priority(host, path.map_or("/", String::as_str), 1).max(whole.priority + 1);
        route.rule = Rule::All(branch.rules.into_iter().chain([route.rule]).collect());
        route
            .certified
            .extend(site_host.filter(|host| host.starts_with("*.")));
    }
    route.filters.extend(branch.filters);
    route.targets = branch.targets;
    if route.targets.is_empty()
        && !matches!(
            route.filters.last(),
            Some(Filter::RedirectTo(..) | Filter::Text { .. })
        )
    {
        route.filters.push(Filter::Text {
            status: 404,
            text: String::new(),
        });
    }
    route
}

/// The route for an address of a site, and whether its path is meant exactly.
fn site_definition(address: &str, cluster: &Settings) -> Result<(Definition, bool), String> {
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
