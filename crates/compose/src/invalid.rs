//! The error of values that users type.

/// A value is wrong, whatever the state of a cluster. The message says why, and how to write it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

impl From<Invalid> for String {
    fn from(error: Invalid) -> Self {
        error.0
    }
}
