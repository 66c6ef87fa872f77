//! What all routes share: pages of lists, idempotency keys, and the form of errors.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};

use crate::Fault;

/// Longest value of the header `Idempotency-Key`.
pub const MAX_IDEMPOTENCY_KEY_BYTES: usize = 255;

/// The query for a part of a list.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct PageQuery {
    /// Most items in the answer. The header `Link` names the next page.
    #[cfg_attr(test, schemars(range(max = u32::MAX)))]
    pub limit: Option<NonZeroU32>,
    /// Number of items to skip.
    #[cfg_attr(test, schemars(range(max = u32::MAX)))]
    pub offset: Option<u32>,
}

/// An error (RFC 9457).
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Problem {
    /// Always `about:blank`: the status says what kind of error it is.
    pub r#type: &'static str,
    /// Name of the status.
    pub title: &'static str,
    /// The HTTP status.
    pub status: u16,
    /// What is wrong.
    pub detail: String,
    /// Clients tell an unknown route from a failed request by the absence of these fields.
    #[serde(flatten)]
    pub fault: Option<Fault>,
}

impl Problem {
    /// Media type of errors.
    pub const MEDIA_TYPE: &str = "application/problem+json";
}
