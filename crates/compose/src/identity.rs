//! Checks the texts in `x-wharfie.identity`.

use std::ops::RangeInclusive;

use crate::model::{Extensions, Project};
use crate::units::parse_duration;

/// Lifetimes that a token may have, in seconds.
pub const LIFETIMES_S: RangeInclusive<i64> = 10..=24 * 60 * 60;
/// Longest audience, in bytes.
const MAX_AUDIENCE_BYTES: usize = 256;

/// The lifetime in a text, in seconds, if a token may have it.
#[must_use]
pub fn lifetime(text: &str) -> Option<i64> {
    let seconds = parse_duration(text).ok()? / 1_000_000_000;
    LIFETIMES_S.contains(&seconds).then_some(seconds)
}

/// Whether a text can name the receiver of a token.
pub(crate) fn is_audience(text: &str) -> bool {
    (1..=MAX_AUDIENCE_BYTES).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic())
}

/// Whether a text is the absolute path of a file.
pub(crate) fn is_path(text: &str) -> bool {
    text.starts_with('/') && !text.ends_with('/') && !text.contains(char::is_control)
}

/// Reports identities without an audience. Their tasks would get no token.
pub(crate) fn check_stack(project: &Project, fault: &mut dyn FnMut(String, String)) {
    let mut check = |path: String, extensions: &Extensions| {
        let identity = extensions.get("x-wharfie").and_then(|x| x.get("identity"));
        if identity.is_some_and(|identity| identity["audience"].get(0).is_none()) {
            let message = format!("`{path}` needs `audience`: the receiver of the token");
            fault(path, message);
        }
    };
    check("x-wharfie.identity".to_owned(), &project.extensions);
    for (name, service) in &project.services {
        let path = format!("services.{name}.x-wharfie.identity");
        check(path, &service.extensions);
    }
}
