//! Errors as problem details (RFC 9457), beside the fields of [`Fault`](wharfie_api::Fault).

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use schemars::JsonSchema;
use serde::Serialize;
use wharfie_api::Fault;

/// Media type of errors.
pub(super) const MEDIA_TYPE: &str = "application/problem+json";
/// Largest body of an error that is kept.
const MAX_ERROR_BYTES: usize = 1 << 20;

/// An error (RFC 9457).
#[derive(Serialize, JsonSchema)]
pub(super) struct Problem {
    /// Always `about:blank`: the status says what kind of error it is.
    r#type: &'static str,
    /// Name of the status.
    title: &'static str,
    /// The HTTP status.
    status: u16,
    /// What is wrong.
    detail: String,
    /// Clients tell an unknown route from a failed request by the absence of these fields.
    #[serde(flatten)]
    fault: Option<Fault>,
}

impl Problem {
    fn new(status: StatusCode, body: &[u8]) -> Self {
        let title = status.canonical_reason().unwrap_or("Error");
        let fault = serde_json::from_slice::<Fault>(body).ok();
        Self {
            r#type: "about:blank",
            title,
            status: status.as_u16(),
            detail: match &fault {
                Some(fault) => fault.what.clone(),
                None if body.is_empty() => title.to_owned(),
                None => String::from_utf8_lossy(body).into_owned(),
            },
            fault,
        }
    }
}

/// Turns the body of an error into problem details. Other responses stay as they are.
pub(super) async fn complete(response: Response) -> Response {
    let is_complete = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == MEDIA_TYPE);
    if response.status().as_u16() < 400 || is_complete {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, MAX_ERROR_BYTES)
        .await
        .unwrap_or_default();
    head.headers.remove(CONTENT_LENGTH);
    head.headers
        .insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    let problem = serde_json::to_vec(&Problem::new(head.status, &body));
    Response::from_parts(head, Body::from(problem.unwrap_or_default()))
}
