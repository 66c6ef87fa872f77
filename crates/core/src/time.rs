//! The unit of instants and durations.

/// Milliseconds since 1970.
pub type Millis = i64;
