//! Errors as problem details (RFC 9457), beside the fields of [`Fault`](wharfie_api::Fault).

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use wharfie_api::Fault;
use wharfie_api::common::Problem;

/// Largest body of an error that is kept.
const MAX_ERROR_BYTES: usize = 1 << 20;

fn problem_of(status: StatusCode, body: &[u8]) -> Problem {
    let title = status.canonical_reason().unwrap_or("Error");
    let fault = serde_json::from_slice::<Fault>(body).ok();
    Problem {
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

/// Turns the body of an error into problem details. Other responses stay as they are.
pub(super) async fn complete(response: Response) -> Response {
    let is_complete = response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == Problem::MEDIA_TYPE);
    if response.status().as_u16() < 400 || is_complete {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, MAX_ERROR_BYTES)
        .await
        .unwrap_or_default();
    head.headers.remove(CONTENT_LENGTH);
    head.headers
        .insert(CONTENT_TYPE, HeaderValue::from_static(Problem::MEDIA_TYPE));
    let problem = serde_json::to_vec(&problem_of(head.status, &body));
    Response::from_parts(head, Body::from(problem.unwrap_or_default()))
}
