//! Checks the texts in `x-wharfie.identity`.

use std::ops::RangeInclusive;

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
