//! Requests that may be for another node.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use wharfie_api::Node;
use wharfie_api::nodes::ANSWERED_BY;
use wharfie_api::routes::OnNode;

use crate::context::Context;
use crate::error::AgentError;
use crate::handler::{ActiveRequest, error_response, read_json};
use crate::nodes::proxy::{FORWARDED_BY, exchange, forward_request};

/// Reads the body of a request. If the request is for another node, forwards it and returns that node's
/// answer as the error.
pub(crate) async fn read_or_forward<T: DeserializeOwned>(
    context: &Context,
    target: OnNode,
    request: Request,
) -> Result<T, Response> {
    if let Some(on) = target.on
        && !request.headers().contains_key(FORWARDED_BY)
    {
        let node = context.nodes.find(&on);
        let node = node.map_err(|failure| error_response(StatusCode::NOT_FOUND, failure))?;
        if !node.me {
            let answer = forward_counted(context, &node, request).await;
            return Err(
                answer.unwrap_or_else(|failure| error_response(StatusCode::BAD_GATEWAY, failure))
            );
        }
    }
    read_json(request.into_body()).await
}

/// Forwards a request to another node. It counts as active until the whole answer has been passed on.
pub(crate) async fn forward_counted(
    context: &Context,
    node: &Node,
    request: Request,
) -> Result<Response, AgentError> {
    let active_request = ActiveRequest::new(&context.active_requests);
    let answer = forward_request(&context.nodes, node, request).await?;
    let (mut parts, body) = answer.into_parts();
    if let Ok(name) = HeaderValue::from_str(&node.name) {
        parts.headers.insert(ANSWERED_BY, name);
    }
    let chunks = body.into_data_stream().map(move |chunk| {
        let _active_request = &active_request;
        chunk
    });
    Ok(Response::from_parts(parts, Body::from_stream(chunks)))
}

/// Forwards a request that the other node may take any time to answer.
pub(crate) async fn forward_long(
    context: &Context,
    node: &Node,
    request: Request,
) -> Result<Response, AgentError> {
    let _active_request = ActiveRequest::new(&context.active_requests);
    exchange(&context.nodes, node, request).await
}
