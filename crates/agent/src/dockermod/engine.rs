//! Sends one request to the Engine of a node, and keeps the answer unchanged. Wharfie's other Engine client
//! does not expose headers.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Method;
use serde_json::Value;
use wharfie_host::http1;

use super::nodes::{AGENT, ENGINE, Node, NodeAccess};

/// Largest answer, in bytes. A list of some ten thousand containers fits.
const MAX_RESPONSE_BYTES: usize = 32 << 20;

/// A request to an Engine or an agent.
#[derive(Debug, Clone)]
pub(super) struct EngineRequest {
    /// HTTP method.
    pub(super) method: Method,
    /// Path and query. The path has no API version, so the Engine uses its own, as with DockerMod.
    pub(super) target: String,
    /// JSON body.
    pub(super) body: Option<Value>,
    /// Time in which the whole answer must arrive.
    pub(super) timeout: Duration,
}

/// The answer of an Engine or an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct EngineResponse {
    /// Status code.
    pub(super) status: u16,
    /// Headers, with the names as the Engine writes them, such as `Content-Type`.
    pub(super) headers: Vec<(String, String)>,
    /// The body.
    pub(super) body: Bytes,
}

impl EngineResponse {
    /// Whether the status is 2xx.
    pub(super) fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }
}

/// Sends a request to the Engine of a node.
///
/// # Errors
/// The node or its Engine cannot be reached, closes the connection, answers with too much, or takes too long.
pub(super) async fn send_to_engine(
    nodes: &dyn NodeAccess,
    node: &Node,
    request: &EngineRequest,
) -> io::Result<EngineResponse> {
    with_timeout(request, exchange(nodes, (node, ENGINE), request)).await
}

/// Sends a request to the agent of a node.
///
/// # Errors
/// As for [`send_to_engine`].
pub(super) async fn send_to_agent(
    nodes: &dyn NodeAccess,
    node: &Node,
    request: &EngineRequest,
) -> io::Result<EngineResponse> {
    with_timeout(request, exchange(nodes, (node, AGENT), request)).await
}

async fn with_timeout(
    request: &EngineRequest,
    exchange: impl Future<Output = io::Result<EngineResponse>>,
) -> io::Result<EngineResponse> {
    match tokio::time::timeout(request.timeout, exchange).await {
        Ok(answer) => answer,
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("no answer within {} ms", request.timeout.as_millis()),
        )),
    }
}

async fn exchange(
    nodes: &dyn NodeAccess,
    (node, service): (&Node, &str),
    request: &EngineRequest,
) -> io::Result<EngineResponse> {
    let stream = nodes.open(&node.id, service).await?;
    let body = request
        .body
        .as_ref()
        .map(Value::to_string)
        .unwrap_or_default();
    let request = hyper::Request::builder()
        .method(&request.method)
        .uri(&request.target)
        .header("Host", "docker")
        .header("Accept", "application/json")
        .header("Content-Type", "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(io::Error::other)?;
    let answer = http1::send_held(stream, request).await;
    let (answer, _connection) = answer.map_err(io::Error::other)?;
    let (head, body) = answer.into_parts();
    let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
    Ok(EngineResponse {
        status: head.status.as_u16(),
        headers: head
            .headers
            .iter()
            .map(|(name, value)| {
                let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
                (canonical_header_name(name.as_str()), value)
            })
            .collect(),
        body: body.map_err(io::Error::other)?.to_bytes(),
    })
}

/// The name of a header as an Engine writes it. Go capitalises each word, and hyper none.
fn canonical_header_name(name: &str) -> String {
    let words = name.split('-').map(|word| {
        let mut letters = word.chars();
        let first = letters.next().map(|c| c.to_ascii_uppercase());
        first.into_iter().chain(letters).collect::<String>()
    });
    words.collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_names_match_the_engines() {
        for (ours, theirs) in [
            ("content-type", "Content-Type"),
            ("api-version", "Api-Version"),
            ("ostype", "Ostype"),
            ("x-", "X-"),
        ] {
            assert_eq!(canonical_header_name(ours), theirs);
        }
    }
}
