//! The ways of requests through the directives of a site. A directive with a matcher splits a way in two.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::path::{CurrentPath, constant, without_hidden_dots};
use super::tree::Directive;
use super::{Obstacle, upstream};
use crate::ingress::definition::range;
use crate::ingress::filter::{BasicAuth, Compress};
use crate::ingress::rule::{encode_host, encode_path, header_value, is_token};
use crate::ingress::servers::Servers;
use crate::ingress::{Filter, Rule, Target};

/// The supported directives, in the order in which Caddy runs them.
const ORDER: &str = "tls log header request_body redir rewrite basicauth basic_auth forward_auth request_header encode handle \
    handle_path route abort error respond reverse_proxy";
/// The ranges that Caddy calls `private_ranges`.
const PRIVATE_RANGES: &str = "192.168.0.0/16 172.16.0.0/12 10.0.0.0/8 127.0.0.0/8 fd00::/8 ::1";
/// Most directives that are visited for one site, on all its ways together.
const MAX_STEPS: usize = 500;
/// The placeholders that a redirect may have.
const PLACEHOLDERS: [&str; 6] = [
    "{scheme}",
    "{hostport}",
    "{host}",
    "{uri}",
    "{path}",
    "{query}",
];
pub(super) const UNSUPPORTED: &str = "it is not supported";

/// One way through a site.
#[derive(Debug, Clone, Default)]
pub(super) struct Branch {
    pub(super) rules: Vec<Rule>,
    /// A host that a matcher asks for.
    pub(super) host: Option<String>,
    /// The longest path that a matcher asks for.
    pub(super) path: String,
    current: CurrentPath,
    /// Whether the directive that answers is from the block whose routes are being made. Unset if none does.
    ends_in_own: Option<bool>,
    pub(super) filters: Vec<Filter>,
    pub(super) targets: Vec<Target>,
}

/// The translation of a site, for one of its blocks.
pub(super) struct Site<'s, 'a> {
    block: &'s Directive<'a>,
    /// The definitions of matchers with a name, at any depth.
    matchers: Vec<&'s Directive<'a>>,
    servers: &'s Servers<'s>,
    steps: usize,
    /// Whether it has `tls internal`.
    pub(super) own_ca: bool,
    /// Labels without an effect, with the reason.
    pub(super) ignored: Vec<(&'a str, &'static str)>,
}

/// The matcher of a directive, and its other arguments.
fn split_matcher<'d, 'a>(directive: &'d Directive<'a>) -> (Option<&'a str>, &'d [&'a str]) {
    match directive.arguments.split_first() {
        Some((&"*", rest)) => (None, rest),
        Some((_, [])) if directive.name == "rewrite" => (None, &directive.arguments),
        Some((first, rest)) if first.starts_with(['/', '@']) && directive.name != "tls" => {
            (Some(first), rest)
        }
        _ => (None, &directive.arguments),
    }
}

fn is_handle(directive: &Directive<'_>) -> bool {
    matches!(directive.name, "handle" | "handle_path")
}

/// The directives of a block without its named matchers.
fn directives<'d, 'a>(block: &'d Directive<'a>) -> Vec<&'d Directive<'a>> {
    block
        .children
        .iter()
        .filter(|d| !d.name.starts_with('@'))
        .collect()
}

pub(super) fn is_supported(directive: &str) -> bool {
    ORDER.split_whitespace().any(|known| known == directive)
}

/// Whether two directives are of a kind of which Caddy runs only the first that matches in a block.
fn are_exclusive(first: &Directive<'_>, later: &Directive<'_>) -> bool {
    let are_rewrites = first.name == "rewrite" && later.name == "rewrite";
    first.depth == later.depth && (is_handle(first) && is_handle(later) || are_rewrites)
}

/// Whether a `reverse_proxy` of another block is for the same requests as a later one of the own block. Both get a route,
/// and the routes clash.
fn has_own_rival(step: &Directive<'_>, rest: &[&Directive<'_>]) -> bool {
    let is_rival = |later: &&Directive<'_>| {
        later.line.is_own
            && (later.name, later.depth) == (step.name, step.depth)
            && split_matcher(later).0 == split_matcher(step).0
    };
    step.name == "reverse_proxy" && !step.line.is_own && rest.iter().any(is_rival)
}

fn collect_matchers<'s, 'a>(block: &'s Directive<'a>, all: &mut Vec<&'s Directive<'a>>) {
    for directive in &block.children {
        if directive.name.starts_with('@') {
            all.push(directive);
        } else if is_handle(directive) || directive.name == "route" {
            collect_matchers(directive, all);
        }
    }
}

impl<'s, 'a> Site<'s, 'a> {
    pub(super) fn new(block: &'s Directive<'a>, servers: &'s Servers<'s>) -> Self {
        let mut matchers = Vec::new();
        collect_matchers(block, &mut matchers);
        Self {
            block,
            matchers,
            servers,
            steps: 0,
            own_ca: false,
            ignored: Vec::new(),
        }
    }

    /// The path of a matcher that has exactly one.
    fn only_path(&self, matcher: &'a str) -> Option<&'a str> {
        let named = self.matchers.iter().find(|d| d.name == matcher);
        let mut paths = named.into_iter().flat_map(|definition| {
            let line = definition.arguments.strip_prefix(&["path"]);
            let lines = definition.children.iter().filter(|d| d.name == "path");
            line.into_iter()
                .chain(lines.map(|d| &d.arguments[..]))
                .flatten()
        });
        let only = match (paths.next(), paths.next()) {
            (Some(path), None) => Some(*path),
            _ => None,
        };
        only.or(matcher.starts_with('/').then_some(matcher))
    }

    /// Sorts directives as Caddy does: by their kind, of two paths the longer one first, and those without a matcher last.
    /// These rules give no total order, so this is an insertion sort, like Caddy's.
    fn sorted(&self, all: Vec<&'s Directive<'a>>) -> Vec<&'s Directive<'a>> {
        let mut keyed = Vec::new();
        for directive in all {
            let name = if is_handle(directive) {
                "handle"
            } else {
                directive.name
            };
            let matcher = split_matcher(directive).0;
            let rank = (
                ORDER.split_whitespace().position(|known| known == name),
                matcher.is_none(),
            );
            let path = matcher.and_then(|matcher| self.only_path(matcher));
            let length = path.map(|p| (p.trim_end_matches('*').len(), !p.ends_with('*')));
            let before =
                keyed
                    .iter()
                    .rposition(|(other, its_length, _)| match length.zip(*its_length) {
                        Some((own, its)) if rank == *other => own <= its,
                        _ => rank >= *other,
                    });
            keyed.insert(before.map_or(0, |at| at + 1), (rank, length, directive));
        }
        keyed.into_iter().map(|(.., directive)| directive).collect()
    }

    /// The ways that end at a server or an answer of the own block. The one that `is_first` among the blocks of the site also
    /// has those that end after a login.
    pub(super) fn branches(&mut self, is_first: bool) -> Result<Vec<Branch>, Obstacle<'a>> {
        let mut ways = Vec::new();
        let steps = self.sorted(directives(self.block));
        self.walk(&steps, Branch::default(), &mut ways)?;
        ways.retain(|way| way.ends_in_own.is_some() || way.filters.iter().any(Filter::is_guard));
        let is_refusal = |f: &Filter| f.is_guard() || matches!(f, Filter::Text { .. });
        let has_matchers = ways.iter().any(|way| !way.rules.is_empty());
        if has_matchers && ways.iter().flat_map(|way| &way.filters).any(is_refusal) {
            // No route has these requests.
            let plain = without_hidden_dots().map_err(|why| (self.block.label, why))?;
            ways.iter_mut()
                .for_each(|way| way.rules.push(plain.clone()));
        }
        let is_served = !ways.is_empty();
        let never = [constant(false), Rule::Not(Box::new(constant(true)))];
        ways.retain(|way| {
            way.ends_in_own.unwrap_or(is_first) && !way.rules.iter().any(|r| never.contains(r))
        });
        let is_own_proxy = |d: &&Directive<'_>| d.line.is_own && d.name == "reverse_proxy";
        if !is_served {
            self.ignored
                .push((self.block.label, "there is no route without reverse_proxy"));
        } else if let Some(unused) = steps.into_iter().find(is_own_proxy)
            && ways.is_empty()
        {
            self.ignored.push((
                unused.label,
                "another block for this address answers all its requests",
            ));
        }
        Ok(ways)
    }

    fn walk(
        &mut self,
        steps: &[&'s Directive<'a>],
        mut branch: Branch,
        ways: &mut Vec<Branch>,
    ) -> Result<(), Obstacle<'a>> {
        let Some((step, rest)) = steps.split_first() else {
            ways.push(branch);
            return Ok(());
        };
        let failed = |why: String| (step.label, why);
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(failed("the site has too many matchers".to_owned()));
        }
        if has_own_rival(step, rest) {
            return self.walk(rest, branch, ways);
        }
        let (matcher, arguments) = split_matcher(step);
        if let Some(matcher) = matcher {
            let mut other = branch.clone();
            let rule = self.matcher(matcher, &mut branch).map_err(failed)?;
            other.rules.push(Rule::Not(Box::new(rule.clone())));
            branch.rules.insert(0, rule);
            self.walk(rest, other, ways)?;
        }
        let later = rest.iter().filter(|later| !are_exclusive(step, later));
        let mut next = Vec::new();
        if is_handle(step) || step.name == "route" {
            if !arguments.is_empty() {
                return Err(failed(
                    "its matcher is neither a path nor a name with @".to_owned(),
                ));
            }
            if step.name == "handle_path" {
                let path = matcher
                    .filter(|m| m.starts_with('/'))
                    .ok_or_else(|| failed("it needs a path".to_owned()))?;
                let filter = branch.current.strip(path).map_err(failed)?;
                branch.filters.push(filter);
            }
            next = match step.name {
                "route" => directives(step),
                _ => self.sorted(directives(step)),
            };
        } else if self.apply(step, arguments, &mut branch)? {
            branch.ends_in_own = Some(step.line.is_own);
            return self.walk(&[], branch, ways);
        }
        next.extend(later);
        self.walk(&next, branch, ways)
    }

    /// The rule for a path, or for a matcher with a name.
    fn matcher(&self, text: &str, branch: &mut Branch) -> Result<Rule, String> {
        if !text.starts_with('@') {
            return condition("path", &[text], branch);
        }
        let undefined = || format!("no label of the site defines matcher {text}");
        let mut named = self.matchers.iter().filter(|d| d.name == text);
        let definition = named.next().ok_or_else(undefined)?;
        if named.any(|other| !other.line.is_same(definition.line)) {
            return Err(format!("matcher {text} has several definitions"));
        }
        let line = definition
            .arguments
            .split_first()
            .map(|(name, rest)| (*name, rest));
        let lines = definition
            .children
            .iter()
            .map(|d| (d.name, &d.arguments[..]));
        let mut kinds = std::collections::BTreeSet::new();
        let mut rules = Vec::new();
        for (name, arguments) in line.into_iter().chain(lines) {
            if !kinds.insert(name) {
                return Err(format!(
                    "matcher {text} has {name} twice, which is not supported"
                ));
            }
            rules.push(condition(name, arguments, branch)?);
        }
        match rules.len() {
            0 => Err(undefined()),
            1 => Ok(rules.remove(0)),
            _ => Ok(Rule::All(rules)),
        }
    }

    /// Adds the effect of a directive to a way. Returns whether the way ends there.
    fn apply(
        &mut self,
        step: &Directive<'a>,
        arguments: &[&'a str],
        branch: &mut Branch,
    ) -> Result<bool, Obstacle<'a>> {
        let failed = |why: String| (step.label, why);
        let unsupported = || failed(UNSUPPORTED.to_owned());
        let filter = match (step.name, arguments) {
            ("reverse_proxy", _) => {
                upstream::reverse_proxy(step, arguments, self.servers, branch)?;
                return Ok(true);
            }
            ("forward_auth", _) => upstream::forward_auth(step, arguments, self.servers)?,
            ("basicauth" | "basic_auth", [] | ["bcrypt", ..]) => basic_auth(step, arguments),
            ("redir", [to, status @ ..]) => redirect(to, status).ok_or_else(unsupported)?,
            ("rewrite", [to]) if step.children.is_empty() => {
                branch.current.rewrite(to).ok_or_else(unsupported)?
            }
            ("request_body", []) => {
                branch.filters.extend(request_body(step)?);
                return Ok(false);
            }
            ("respond", _) => respond(arguments).ok_or_else(unsupported)?,
            ("error", _) => error(arguments).ok_or_else(unsupported)?,
            ("abort", []) => Filter::Text {
                status: 403,
                text: String::new(),
            },
            ("encode", _) => Filter::Compress(Compress::default()),
            ("request_header", _) => {
                Filter::RequestHeaders(vec![header(arguments).ok_or_else(unsupported)?])
            }
            ("header", _) => {
                let block = step
                    .children
                    .iter()
                    .map(|d| [&[d.name], &d.arguments[..]].concat());
                let lines = Vec::from_iter(
                    block.chain((!arguments.is_empty()).then(|| arguments.to_vec())),
                );
                let headers: Option<Vec<_>> = lines.iter().map(|line| header(line)).collect();
                Filter::ResponseHeaders(headers.ok_or_else(unsupported)?)
            }
            ("tls", _) if step.children.iter().any(|d| d.name == "client_auth") => {
                return Err(unsupported());
            }
            ("tls", ["internal"]) => {
                self.own_ca = true;
                return Ok(false);
            }
            ("tls" | "log", _) if !step.line.is_own => return Ok(false),
            ("tls" | "log", _) => {
                self.ignored.push((
                    step.label,
                    "it is a setting of the cluster: see `wharfie ingress init --help`",
                ));
                return Ok(false);
            }
            // It might protect the service.
            (name, _) if !is_supported(name) => {
                return Err(failed(format!("{name} is not supported")));
            }
            _ => return Err(unsupported()),
        };
        let is_end = matches!(filter, Filter::RedirectTo(..) | Filter::Text { .. });
        branch.filters.push(filter);
        Ok(is_end)
    }
}

/// One condition of a matcher.
fn condition(name: &str, arguments: &[&str], branch: &mut Branch) -> Result<Rule, String> {
    let each = |rule: &dyn Fn(&str) -> Result<Rule, String>| {
        let rules: Result<Vec<Rule>, String> = arguments.iter().map(|text| rule(text)).collect();
        rules.map(Rule::one_of)
    };
    match (name, arguments) {
        _ if arguments.iter().any(|text| text.contains('{')) => {
            Err("placeholders in matchers are not supported".to_owned())
        }
        ("not", [name, rest @ ..]) if *name != "not" => Ok(Rule::Not(Box::new(condition(
            name,
            rest,
            &mut branch.clone(),
        )?))),
        ("host", [first, ..]) => {
            branch.host = Some(encode_host(first));
            each(&|host| Ok(Rule::Host(encode_host(host))))
        }
        ("path", [first, ..]) => {
            let current = &branch.current;
            branch.path = format!("{}{}", current.removed, first.trim_end_matches('*'));
            each(&|path| current.rule(path))
        }
        ("method", [_, ..]) => each(&|method| Ok(Rule::Method(method.to_ascii_uppercase()))),
        ("remote_ip" | "client_ip", [_, ..]) => each(&|text| {
            let ranges = if text == "private_ranges" {
                PRIVATE_RANGES
            } else {
                text
            };
            let rules = ranges.split(' ').map(|text| match range(text) {
                Some(range) if name == "remote_ip" => Ok(Rule::Peer(range)),
                Some(range) => Ok(Rule::Client(range)),
                None => Err(format!("{text:?} is not an address or a range")),
            });
            rules.collect::<Result<_, _>>().map(Rule::one_of)
        }),
        _ => Err(format!("matcher {name} is not supported")),
    }
}

fn basic_auth(step: &Directive<'_>, arguments: &[&str]) -> Filter {
    let users = step.children.iter().map(|user| {
        let hash = user.arguments.first().copied().unwrap_or_default();
        // Before version 2.6, Caddy took hashes in Base64.
        let decoded = STANDARD
            .decode(hash)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok());
        format!("{}:{}", user.name, decoded.as_deref().unwrap_or(hash))
    });
    Filter::BasicAuth(BasicAuth {
        users: users.collect(),
        realm: header_value(arguments.get(1).unwrap_or(&"")),
        ..BasicAuth::default()
    })
}

/// A size as Caddy reads it: `10MB` is ten million bytes, and `10MiB` is more.
fn size(text: &str) -> Option<u64> {
    let text = text.to_ascii_lowercase();
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
    let number: f64 = text.strip_suffix(unit)?.parse().ok()?;
    let unit = unit.trim_start();
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) = match unit.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (prefix, 1_024_f64),
        _ => (unit, 1_000_f64),
    };
    let mut powers = ["", "k", "m", "g", "t", "p"].into_iter().zip(0..);
    let (_, power) = powers.find(|(known, _)| *known == prefix)?;
    Some((number * base.powi(power)) as u64)
}

fn request_body<'a>(step: &Directive<'a>) -> Result<Option<Filter>, Obstacle<'a>> {
    let mut max_bytes = 0;
    for option in &step.children {
        let failed = |why: String| (option.label, why);
        let ("max_size", [text]) = (option.name, &option.arguments[..]) else {
            return Err(failed(UNSUPPORTED.to_owned()));
        };
        max_bytes = size(text).ok_or_else(|| failed(format!("{text:?} is not a size")))?;
    }
    Ok((max_bytes > 0).then_some(Filter::MaxBody(max_bytes)))
}

fn redirect(to: &str, status: &[&str]) -> Option<Filter> {
    let status = match status {
        [] | ["temporary"] => 302,
        ["permanent"] => 301,
        [number] => number.parse().ok().filter(|n| (300..400).contains(n))?,
        _ => return None,
    };
    let rest = PLACEHOLDERS
        .iter()
        .fold(to.to_owned(), |text, known| text.replace(known, ""));
    (!rest.contains('{')).then(|| Filter::RedirectTo(status, encode_path(to)))
}

fn respond(arguments: &[&str]) -> Option<Filter> {
    let number = |text: &str| text.parse().ok().filter(|n| (200..600).contains(n));
    let (text, status) = match arguments {
        [] => ("", 200),
        [only] => number(only).map_or((*only, 200), |status| ("", status)),
        [text, status] => (*text, number(status)?),
        _ => return None,
    };
    let text = text.to_owned();
    Some(Filter::Text { status, text })
}

/// Caddy sends only the status. The message is for `handle_errors`, which closes a site.
fn error(arguments: &[&str]) -> Option<Filter> {
    let number = |text: &str| text.parse().ok().filter(|n| (200..600).contains(n));
    let status = match arguments {
        [] => 500,
        [only] => number(only).unwrap_or(500),
        [_, status] => number(status)?,
        _ => return None,
    };
    let text = String::new();
    Some(Filter::Text { status, text })
}

/// A header to set, or with `-` one to remove.
pub(super) fn header(words: &[&str]) -> Option<(String, String)> {
    let (name, value) = match words {
        [name] => (name.strip_prefix('-')?, ""),
        [name, value] if !name.starts_with(['+', '-']) && !value.contains('{') => (*name, *value),
        _ => return None,
    };
    (is_token(name) && !name.contains('*')).then(|| (name.to_owned(), header_value(value)))
}
