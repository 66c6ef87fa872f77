//! `GET /metrics`. The answer has megabytes for a thousand containers, so it is written in parts.

use std::io::{self, Write};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, VARY};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use wharfie_access::Object;
use wharfie_api::Node;
use wharfie_api::failure::Failure;
use wharfie_api::usage::OfNode;
use wharfie_metrics::cadvisor;
use wharfie_metrics::text::{Format, Text, Value, weight};

use super::MetricsManager;
use super::containers::NodeReading;
use super::view::View;
use crate::forward::forward_counted;
use crate::handler::error_response;
use crate::nodes::proxy::FORWARDED_BY;

/// Size of a part of the answer. Larger ones leave the processor's cache, and each gets new pages from the kernel.
const CHUNK_BYTES: usize = 64 << 10;
/// Names and help of the load averages.
const LOADS: [(&str, &str); 3] = [
    ("wharfie_node_load1", "Load average of 1 minute."),
    ("wharfie_node_load5", "Load average of 5 minutes."),
    ("wharfie_node_load15", "Load average of 15 minutes."),
];

/// The failure of a node that answers 404.
pub(super) fn too_old(node: &Node) -> Failure {
    Failure::failed(format!("the agent of {} has no metrics", node.name)).help("upgrade it")
}

pub(super) async fn metrics(
    State(manager): State<Arc<MetricsManager>>,
    Query(query): Query<OfNode>,
    request: Request,
) -> Response {
    let (mut parts, _) = request.into_parts();
    let context = &manager.context;
    let view = View::of(context, &parts);
    let named = query
        .node
        .filter(|_| !parts.headers.contains_key(FORWARDED_BY));
    let node = match named.map(|name| context.nodes.find(&name)) {
        Some(Err(failure)) => return error_response(StatusCode::NOT_FOUND, failure),
        Some(Ok(node)) if !node.me => node,
        _ => return manager.scrape(&view, &parts.headers).await,
    };
    view.pass_on(&mut parts.headers);
    let request = Request::from_parts(parts, Body::empty());
    match forward_counted(context, &node, request).await {
        Ok(answer) if answer.status() != StatusCode::NOT_FOUND => answer,
        Ok(_) => error_response(StatusCode::BAD_GATEWAY, too_old(&node)),
        Err(failure) => error_response(StatusCode::BAD_GATEWAY, failure),
    }
}

impl MetricsManager {
    async fn scrape(&self, view: &View, headers: &HeaderMap) -> Response {
        let header = |name: HeaderName| {
            let value = headers.get(name).and_then(|value| value.to_str().ok());
            value.unwrap_or_default()
        };
        let format = Format::accepted(header(ACCEPT));
        let compresses = weight(header(ACCEPT_ENCODING), "gzip") > 0.0;
        let mut text = Text::new(format);
        let (read, ()) = tokio::join!(self.containers.read(), self.write_own(&mut text, view));
        let NodeReading {
            mut reading,
            is_complete,
        } = read;
        reading.containers.retain(|sample| {
            let labels = &sample.container.labels;
            view.sees(Object::from_labels(|name| {
                labels.get(name).map(String::as_str)
            }))
        });
        let engine = self.context.nodes.report().borrow().engine.clone();
        cadvisor::write_machine(&mut text, &reading, env!("CARGO_PKG_VERSION"), &engine);
        for ((name, help), load) in LOADS.into_iter().zip(reading.load) {
            text.gauge(name, help).set(Value::Real(load));
        }
        let help = "1 if running containers are missing in this scrape.";
        text.gauge("container_scrape_error", help).set(!is_complete);
        let writer = ChunkWriter {
            text,
            samples: cadvisor::Writer::new(reading),
            gzip: compresses.then(|| GzEncoder::new(Vec::new(), Compression::fast())),
        };
        let mut response = writer.into_body().into_response();
        let headers = response.headers_mut();
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static(format.content_type()),
        );
        headers.insert(VARY, HeaderValue::from_static("accept, accept-encoding"));
        if compresses {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }
}

/// Writes the metrics of containers as fast as the client takes them.
struct ChunkWriter {
    text: Text,
    samples: cadvisor::Writer,
    gzip: Option<GzEncoder<Vec<u8>>>,
}

impl ChunkWriter {
    /// The next part of the answer, and whether it is the last one.
    fn next_chunk(&mut self) -> io::Result<(Bytes, bool)> {
        loop {
            let is_last = self.samples.fill(&mut self.text, CHUNK_BYTES);
            if is_last {
                self.text.end();
            }
            let plain = self.text.as_str().as_bytes();
            let Some(gzip) = &mut self.gzip else {
                let chunk = Bytes::copy_from_slice(plain);
                self.text.clear();
                return Ok((chunk, is_last));
            };
            gzip.write_all(plain)?;
            self.text.clear();
            if is_last {
                gzip.try_finish()?;
            }
            if is_last || gzip.get_ref().len() >= CHUNK_BYTES {
                return Ok((std::mem::take(gzip.get_mut()).into(), is_last));
            }
        }
    }

    fn into_body(self) -> Body {
        let chunks = futures_util::stream::try_unfold(Some(self), |writer| async move {
            let Some(mut writer) = writer else {
                return io::Result::Ok(None);
            };
            let (chunk, writer) = if writer.gzip.is_some() {
                tokio::task::spawn_blocking(move || (writer.next_chunk(), writer)).await?
            } else {
                // A plain part is written in less time than it takes to wake another thread.
                tokio::task::yield_now().await;
                (writer.next_chunk(), writer)
            };
            let (chunk, is_last) = chunk?;
            Ok(Some((chunk, (!is_last).then_some(writer))))
        });
        Body::from_stream(chunks)
    }
}
