//! Text in paths and in messages.

/// Encodes a text as one segment of a path, or as a value in a query (RFC 3986 section 2.1).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    let encode = |b: u8| match b.is_ascii_alphanumeric() || b"-_.~".contains(&b) {
        true => char::from(b).to_string(),
        false => format!("%{b:02X}"),
    };
    text.bytes().map(encode).collect()
}
