//! Traefik's middlewares as filters.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::super::Target;
use super::super::definition::{milliseconds, range};
use super::super::filter::{BasicAuth, Compress, ErrorPages, Filter, StatusRange};
use super::super::pattern::Pattern;

/// The options of one middleware, by their names in lower case: `stripprefix.prefixes`.
#[derive(Default)]
pub(super) struct Options<'a> {
    all: BTreeMap<String, (&'a str, &'a str)>,
}

/// Beginnings of the options without which no more requests are served.
const DISPENSABLE: &str = "buffering.maxresponse buffering.mem buffering.retryexpression compress. \
    errors.statusrewrites headers.accesscontrol headers.addvaryheader headers.browserxssfilter \
    headers.contentsecuritypolicyreportonly headers.custombrowserxssvalue headers.featurepolicy headers.forcestsheader \
    headers.hostsproxyheaders headers.isdevelopment headers.publickey headers.sslforcehost headers.sslhost \
    headers.sslproxyheaders headers.sts";

fn is_on(value: &str) -> bool {
    super::flag(value) == Some(true)
}

impl<'a> Options<'a> {
    pub(super) fn insert(&mut self, name: &str, value: &'a str, label: &'a str) {
        self.all.insert(name.to_owned(), (value, label));
    }

    /// Takes the members, if this is a chain.
    pub(super) fn chain(&mut self) -> Option<&'a str> {
        self.take("chain.middlewares")
    }

    /// Takes the service with pages for errors, with its label.
    pub(super) fn pages(&mut self) -> Option<(&'a str, &'a str)> {
        self.all.remove("errors.service")
    }

    /// The filter for the pages of [`Self::pages`].
    pub(super) fn error_pages(&mut self, target: Target) -> Result<Filter, String> {
        let status = self.need("errors.status")?;
        let read = |text: &str| {
            StatusRange::parse(text)
                .ok_or_else(|| format!("errors.status: {text:?} is not an HTTP status"))
        };
        let status: Result<_, String> = status.split(',').map(read).collect();
        let path = self.take("errors.query").unwrap_or("/{status}.html");
        Ok(Filter::ErrorPages(ErrorPages {
            status: status?,
            target,
            path: path.replace("{originalStatus}", "{status}"),
        }))
    }

    /// Labels of options that [`Self::filters`] did not use.
    pub(super) fn unused(&self) -> impl Iterator<Item = &'a str> {
        self.all.values().map(|(_, label)| *label)
    }

    /// The label of an unused option that may restrict requests.
    pub(super) fn needed(&self) -> Option<&'a str> {
        let is_dispensable =
            |name: &str| DISPENSABLE.split_whitespace().any(|d| name.starts_with(d));
        let mut needed = self.all.iter().filter(|(name, _)| !is_dispensable(name));
        needed.next().map(|(_, (_, label))| *label)
    }

    fn take(&mut self, name: &str) -> Option<&'a str> {
        self.all.remove(name).map(|(value, _)| value)
    }

    fn need(&mut self, name: &str) -> Result<&'a str, String> {
        self.take(name).ok_or_else(|| format!("{name} is missing"))
    }

    fn number<T: std::str::FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        let value = self.take(name).map(|text| {
            let wrong = |_| format!("{name}: {text:?} is not a number");
            text.trim().parse().map_err(wrong)
        });
        value.transpose()
    }

    /// A value that is no boolean leaves the option unused.
    fn flag(&mut self, name: &str) -> bool {
        let value = self.all.get(name).and_then(|(value, _)| super::flag(value));
        value.inspect(|_| _ = self.all.remove(name)) == Some(true)
    }

    fn pattern(&mut self, name: &str) -> Result<Pattern, String> {
        Ok(Pattern::new(self.need(name)?)?)
    }

    /// The filters that do what the middleware does.
    pub(super) fn filters(&mut self) -> Result<Vec<Filter>, String> {
        let kind = self.all.keys().next().cloned().unwrap_or_default();
        let kind = kind.split('.').next().unwrap_or_default();
        let mut others = self
            .all
            .keys()
            .filter(|k| k.split('.').next() != Some(kind));
        if let Some(other) = others.next() {
            return Err(format!("it has both {kind} and {other}"));
        }
        let split = |text: &str| -> Vec<String> {
            let parts = text.split(',').map(str::trim).filter(|p| !p.is_empty());
            parts.map(str::to_owned).collect()
        };
        let filter = match kind {
            "stripprefix" => {
                self.take("stripprefix.forceslash");
                Filter::StripPrefix(split(self.need("stripprefix.prefixes")?))
            }
            "addprefix" => Filter::AddPrefix(self.need("addprefix.prefix")?.to_owned()),
            "replacepath" => Filter::ReplacePath(self.need("replacepath.path")?.to_owned()),
            "replacepathregex" => {
                let pattern = self.pattern("replacepathregex.regex")?;
                let with = self
                    .take("replacepathregex.replacement")
                    .unwrap_or_default();
                Filter::ReplacePathPattern(pattern, with.to_owned())
            }
            "redirectscheme" => Filter::RedirectScheme {
                scheme: self.need("redirectscheme.scheme")?.to_ascii_lowercase(),
                port: self.number("redirectscheme.port")?,
                permanent: self.flag("redirectscheme.permanent"),
            },
            "redirectregex" => Filter::RedirectPattern {
                pattern: self.pattern("redirectregex.regex")?,
                replacement: self.need("redirectregex.replacement")?.to_owned(),
                permanent: self.flag("redirectregex.permanent"),
            },
            "headers" => return self.headers(),
            "basicauth" if self.all.contains_key("basicauth.usersfile") => {
                return Err(
                    "basicauth.usersfile is not supported: list the users in basicauth.users"
                        .to_owned(),
                );
            }
            "basicauth" => {
                let users = split(self.need("basicauth.users")?);
                Filter::BasicAuth(BasicAuth {
                    users,
                    realm: self.take("basicauth.realm").unwrap_or_default().to_owned(),
                    remove_header: self.flag("basicauth.removeheader"),
                })
            }
            "ipallowlist" | "ipwhitelist" => {
                let ranges = split(self.need(&format!("{kind}.sourcerange"))?);
                let read = |text: &String| {
                    range(text).ok_or_else(|| format!("{text:?} is not an address or a range"))
                };
                let ranges: Result<Vec<IpNet>, String> = ranges.iter().map(read).collect();
                Filter::Allow(ranges?)
            }
            "ratelimit" => {
                let period = self.take("ratelimit.period").unwrap_or("1s");
                let wrong = || format!("ratelimit.period: {period:?} is not a duration");
                Filter::RateLimit {
                    average: self.number("ratelimit.average")?.unwrap_or(0),
                    period_ms: milliseconds(period).filter(|p| *p > 0).ok_or_else(wrong)?,
                    burst: self.number("ratelimit.burst")?.unwrap_or(1).max(1),
                }
            }
            "buffering" => match self.number::<u64>("buffering.maxrequestbodybytes")? {
                Some(bytes @ 1..) => Filter::MaxBody(bytes),
                _ => return Ok(Vec::new()),
            },
            "compress" => {
                let types = |value: Option<&str>| value.map(split).unwrap_or_default();
                let included = types(self.take("compress.includedcontenttypes"));
                let excluded = types(self.take("compress.excludedcontenttypes"));
                let min_bytes = self.number("compress.minresponsebodybytes")?;
                if self.take("compress").is_some_and(|on| !is_on(on)) {
                    return Ok(Vec::new());
                }
                Filter::Compress(Compress {
                    included,
                    excluded,
                    min_bytes: min_bytes.unwrap_or(Compress::default().min_bytes),
                })
            }
            // The proxy tries other tasks anyway if that is safe.
            "retry" => {
                self.all.clear();
                return Ok(Vec::new());
            }
            "" => return Err("it has no options".to_owned()),
            other => return Err(format!("{other} is not supported")),
        };
        Ok(vec![filter])
    }

    fn headers(&mut self) -> Result<Vec<Filter>, String> {
        let custom = |options: &mut Self, prefix: &str| -> Vec<(String, String)> {
            let names = options.all.keys().filter(|k| k.starts_with(prefix));
            let names: Vec<String> = names.cloned().collect();
            let each = names.iter().filter_map(|name| {
                let value = options.take(name)?;
                Some((name[prefix.len()..].to_owned(), value.to_owned()))
            });
            each.collect()
        };
        let request = custom(self, "headers.customrequestheaders.");
        let mut response = custom(self, "headers.customresponseheaders.");
        let mut set = |name: &str, value: String| response.push((name.to_owned(), value));
        if let Some(seconds @ 1..) = self.number::<u64>("headers.stsseconds")? {
            let mut value = format!("max-age={seconds}");
            if self.flag("headers.stsincludesubdomains") {
                value.push_str("; includeSubDomains");
            }
            if self.flag("headers.stspreload") {
                value.push_str("; preload");
            }
            set("strict-transport-security", value);
        }
        if self.flag("headers.framedeny") {
            set("x-frame-options", "DENY".to_owned());
        }
        if self.flag("headers.contenttypenosniff") {
            set("x-content-type-options", "nosniff".to_owned());
        }
        if self.flag("headers.browserxssfilter") {
            set("x-xss-protection", "1; mode=block".to_owned());
        }
        for (option, header) in [
            ("customframeoptionsvalue", "x-frame-options"),
            ("contentsecuritypolicy", "content-security-policy"),
            ("referrerpolicy", "referrer-policy"),
            ("permissionspolicy", "permissions-policy"),
            ("accesscontrolmaxage", "access-control-max-age"),
        ] {
            if let Some(value) = self.take(&format!("headers.{option}")) {
                set(header, value.to_owned());
            }
        }
        let temporary = self.flag("headers.ssltemporaryredirect");
        let redirect = self.flag("headers.sslredirect") || temporary;
        let mut filters = Vec::new();
        if redirect {
            filters.push(Filter::RedirectScheme {
                scheme: "https".to_owned(),
                port: None,
                permanent: !temporary,
            });
        }
        if !request.is_empty() {
            filters.push(Filter::RequestHeaders(request));
        }
        if !response.is_empty() {
            filters.push(Filter::ResponseHeaders(response));
        }
        Ok(filters)
    }
}
