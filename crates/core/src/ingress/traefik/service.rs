//! The options of Traefik's services: port, sticky cookie and health check.

use std::collections::BTreeMap;

use super::super::definition::milliseconds;
use super::super::{HealthCheck, Protocol, Sticky, Target};
use super::{Obstacle, Setting, UNSUPPORTED, flag};

const INVALID: &str = "its value is not valid";
/// Shortest interval and timeout of a health check, in milliseconds.
const MIN_CHECK_MS: u64 = 100;

/// A service of Traefik.
pub(super) struct Service<'a> {
    pub(super) target: Target,
    pub(super) sticky: Option<Sticky>,
    /// Labels without an effect, with the reason.
    pub(super) ignored: Vec<(&'a str, &'static str)>,
}

/// A sticky cookie. As with Traefik, it has only the attributes that labels ask for, and a path.
struct Cookie {
    name: String,
    attributes: BTreeMap<&'static str, String>,
}

/// Whether a text can be the name of a header, a cookie or a method (RFC 9110 section 5.6.2).
fn is_token(text: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    !text.is_empty() && text.bytes().all(allowed)
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic())
}

fn port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

impl Default for Cookie {
    fn default() -> Self {
        Self {
            name: "_wharfie".to_owned(),
            attributes: [("Path", "=/".to_owned())].into(),
        }
    }
}

impl Cookie {
    fn set(&mut self, option: &str, value: &str) -> Result<(), &'static str> {
        let is_plain = is_word(value) && !value.contains(';');
        let (attribute, value) = match option {
            "name" if is_token(value) => {
                value.clone_into(&mut self.name);
                return Ok(());
            }
            "secure" | "httponly" if !flag(value).ok_or(INVALID)? => return Ok(()),
            "secure" => ("Secure", String::new()),
            "httponly" => ("HttpOnly", String::new()),
            "samesite" => match value.to_ascii_lowercase().as_str() {
                "none" => ("SameSite", "=None".to_owned()),
                "lax" => ("SameSite", "=Lax".to_owned()),
                "strict" => ("SameSite", "=Strict".to_owned()),
                _ => return Err(INVALID),
            },
            "maxage" => match value.parse::<i64>().map_err(|_| INVALID)? {
                0 => return Ok(()),
                seconds => ("Max-Age", format!("={}", seconds.max(0))),
            },
            "path" if is_plain => ("Path", format!("={value}")),
            "domain" if is_plain => ("Domain", format!("={value}")),
            "name" | "path" | "domain" => return Err(INVALID),
            _ => return Err(UNSUPPORTED),
        };
        self.attributes.insert(attribute, value);
        Ok(())
    }

    fn finish(self) -> Sticky {
        let each = self.attributes.iter();
        Sticky {
            attributes: each
                .map(|(name, value)| format!("; {name}{value}"))
                .collect(),
            name: self.name,
        }
    }
}

fn set_health(check: &mut HealthCheck, option: &str, value: &str) -> Result<(), &'static str> {
    let duration = || {
        milliseconds(value)
            .filter(|ms| *ms >= MIN_CHECK_MS)
            .ok_or(INVALID)
    };
    match (option, option.strip_prefix("headers.")) {
        ("path", _) if is_word(value) => check.path = format!("/{}", value.trim_start_matches('/')),
        ("method", _) if is_token(value) => check.method = value.to_ascii_uppercase(),
        ("hostname", _) if is_word(value) => check.host = Some(value.to_owned()),
        ("port", _) => check.port = Some(port(value).ok_or(INVALID)?),
        ("status", _) => check.status = Some(value.parse().map_err(|_| INVALID)?),
        ("interval", _) => check.interval_ms = duration()?,
        ("timeout", _) => check.timeout_ms = duration()?,
        ("scheme" | "mode", _) if value == "http" => {}
        ("followredirects", _) if flag(value) == Some(false) => {}
        (_, Some(name)) if is_token(name) && !value.contains(char::is_control) => {
            check.headers.push((name.to_owned(), value.to_owned()));
        }
        ("path" | "method" | "hostname", _) | (_, Some(_)) => return Err(INVALID),
        _ => return Err(UNSUPPORTED),
    }
    Ok(())
}

/// Reads the options of a service. Fails with a label that closes its routes, and the reason.
pub(super) fn read<'a: 's, 's>(
    service: &str,
    options: impl Iterator<Item = (&'s String, &'s Setting<'a>)>,
) -> Result<Service<'a>, Obstacle> {
    let mut target = Target {
        service: service.to_owned(),
        ..Target::default()
    };
    let (mut cookie, mut ignored) = (None::<Cookie>, Vec::new());
    let (mut check, mut check_labels) = (HealthCheck::default(), Vec::new());
    let (mut has_path, mut is_http) = (false, true);
    for (name, set) in options {
        let name = name.strip_prefix("loadbalancer.").unwrap_or(name);
        let value = set.value.trim();
        let failed = |why: String| (set.label.to_owned(), why);
        let done = if let Some(option) = name.strip_prefix("sticky.cookie.") {
            cookie.get_or_insert_default().set(option, value)
        } else if let Some(option) = name.strip_prefix("healthcheck.") {
            let done = set_health(&mut check, option, value);
            has_path |= option == "path" && done.is_ok();
            is_http &= !matches!(option, "scheme" | "mode") || done.is_ok();
            check_labels.extend(done.is_ok().then_some(set.label));
            done
        } else {
            match (name, value) {
                ("server.port", _) => {
                    target.port =
                        Some(port(value).ok_or_else(|| failed("it is not a port".to_owned()))?);
                }
                ("server.scheme", "http") => {}
                ("server.scheme", "h2c") => target.protocol = Protocol::H2c,
                ("server.scheme", other) => {
                    return Err(failed(format!(
                        "the proxy supports only http and h2c to tasks, not {other}"
                    )));
                }
                ("sticky" | "sticky.cookie", _) if flag(value) == Some(false) => {}
                ("sticky" | "sticky.cookie", _) => _ = cookie.get_or_insert_default(),
                ("passhostheader", _) if flag(value) != Some(false) => {}
                // Responses are never held back.
                ("swarm" | "responseforwarding.flushinterval", _) => {}
                ("passhostheader" | "serverstransport" | "strategy", _)
                | ("server.weight" | "server.preservepath", _) => {
                    ignored.push((set.label, UNSUPPORTED));
                }
                _ if name.starts_with("passivehealthcheck.") => {
                    ignored.push((set.label, UNSUPPORTED));
                }
                // It may name another port or server.
                _ => return Err(failed(UNSUPPORTED.to_owned())),
            }
            Ok(())
        };
        ignored.extend(done.err().map(|why| (set.label, why)));
    }
    if has_path && is_http {
        target.health = Some(Box::new(check));
    } else {
        let why = "tasks are only checked with a `path` and over plain HTTP";
        ignored.extend(check_labels.into_iter().map(|label| (label, why)));
    }
    Ok(Service {
        target,
        sticky: cookie.map(Cookie::finish),
        ignored,
    })
}
