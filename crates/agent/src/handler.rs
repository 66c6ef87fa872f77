//! Parts of HTTP handlers: error responses, streamed responses, and a count of active requests.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::handler::Handler;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use http_body_util::LengthLimitError;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::service::TowerToHyperService;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio_stream::wrappers::UnboundedReceiverStream;
use wharfie_api::Fault;
use wharfie_api::routes::{Method, Route};
use wharfie_spawn::spawn;

use crate::error::AgentError;
use crate::json::Json;

/// Largest request body, in bytes. It must hold a whole project.
pub(crate) const MAX_BODY_BYTES: usize = 16 << 20;

/// Where a request comes from. Listeners attach it, like the [`Caller`](wharfie_access::Caller).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The agent's own socket.
    Socket,
    /// Another node.
    Node,
    /// A listener at which users log in.
    User,
}

/// The revision that the `If-Match` of a request has matched.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IfRevision(pub(crate) Option<u64>);

/// Handlers of declared routes that share a state.
pub(crate) struct Routes<S> {
    state: Arc<S>,
    router: Router,
}

impl<S: Send + Sync + 'static> Routes<S> {
    pub(crate) fn new(state: &Arc<S>) -> Self {
        Self {
            state: Arc::clone(state),
            router: Router::new(),
        }
    }

    pub(crate) fn serve<R, B, Q, const PARAMS: usize, T>(
        mut self,
        route: Route<R, B, Q, PARAMS>,
        handler: impl Handler<T, Arc<S>>,
    ) -> Self {
        let state = Arc::clone(&self.state);
        let handler = BoxedHandler(Arc::new(move |request| {
            Box::pin(handler.clone().call(request, Arc::clone(&state)))
        }));
        self.router = handler.add_to(self.router, route.method(), route.target());
        self
    }

    pub(crate) fn into_router(self) -> Router {
        self.router
    }
}

/// A handler with its state. axum compiles its layers of services for each type of both, so it gets only this one.
#[derive(Clone)]
struct BoxedHandler(Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response> + Send + Sync>);

impl BoxedHandler {
    fn add_to(self, router: Router, method: Method, path: &str) -> Router {
        let method = match method {
            Method::Get => MethodFilter::GET,
            Method::Post => MethodFilter::POST,
            Method::Put => MethodFilter::PUT,
            Method::Delete => MethodFilter::DELETE,
        };
        router.route(path, on::<_, (), ()>(method, self))
    }
}

impl Handler<(), ()> for BoxedHandler {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request<Body>, (): ()) -> Self::Future {
        self.0(request)
    }
}

/// Serves routes with two extensions on each request. A panic fails only its request.
pub(crate) fn with_extensions(
    router: Router,
    (one, other): (
        impl Clone + Send + Sync + 'static,
        impl Clone + Send + Sync + 'static,
    ),
) -> impl Service<Request<Incoming>, Response = Response, Error = Infallible, Future: Send> {
    let router = TowerToHyperService::new(router);
    service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(one.clone());
        request.extensions_mut().insert(other.clone());
        AssertUnwindSafe(router.call(request))
            .catch_unwind()
            .map(|response| response.unwrap_or_else(|_| Ok(crash_response())))
    })
}

fn crash_response() -> Response {
    let failure = AgentError::internal("the request has crashed in the agent")
        .help("this is a bug: please report it with the agent's log");
    error_response(StatusCode::INTERNAL_SERVER_ERROR, failure)
}

/// Counts an active request. The agent does not stop by itself while there are any.
pub(crate) struct ActiveRequest(Arc<AtomicUsize>);

impl ActiveRequest {
    pub(crate) fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(Arc::clone(count))
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Reads the body of a request. The error is the response.
pub(crate) async fn read_body(body: Body) -> Result<Bytes, Response> {
    axum::body::to_bytes(body, MAX_BODY_BYTES)
        .await
        .map_err(|e| {
            let (status, why) = match e.into_inner() {
                e if e.is::<LengthLimitError>() => (
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "the limit is 16 MiB".to_owned(),
                ),
                e => (StatusCode::BAD_REQUEST, e.to_string()),
            };
            error_response(
                status,
                AgentError::invalid(format!("the request cannot be read: {why}")),
            )
        })
}

/// Reads the JSON body of a request. The error is the response.
pub(crate) async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, Response> {
    let body = read_body(body).await?;
    serde_json::from_slice(&body).map_err(|e| {
        let failure = AgentError::invalid(format!("the request is not valid: {e}")).help(
            "the command and the agent should have the same version: `wharfie version` shows both",
        );
        error_response(StatusCode::BAD_REQUEST, failure)
    })
}

/// A response that reports a failure.
pub(crate) fn error_response(status: StatusCode, failure: AgentError) -> Response {
    (status, Json(Fault::from(failure))).into_response()
}

/// The response with a result.
pub(crate) fn reply<T: Serialize>(result: Result<T, AgentError>) -> Response {
    match result {
        Ok(value) => Json(value).into_response(),
        Err(error) => error_response(error.status(), error),
    }
}

/// Cancels the work when it is dropped.
struct Ends(watch::Sender<bool>);

impl Drop for Ends {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// Returns a response with one JSON message per line. `work` gets a sender for the messages, and a channel that becomes
/// true when the client disconnects.
pub(crate) fn stream_lines<M, F>(
    work: impl FnOnce(UnboundedSender<M>, watch::Receiver<bool>) -> F,
) -> Response
where
    M: Serialize + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let (tell, told) = unbounded_channel();
    let (cancel, cancelled) = watch::channel(false);
    spawn(crate::traces::inherit(work(tell, cancelled).boxed()));
    let ends = Ends(cancel);
    let lines = UnboundedReceiverStream::new(told).map(move |message: M| {
        let _ends = &ends;
        let mut line = serde_json::to_vec(&message).unwrap_or_default();
        line.push(b'\n');
        Ok::<_, Infallible>(Bytes::from(line))
    });
    let kind = [(CONTENT_TYPE, "application/x-ndjson")];
    (kind, Body::from_stream(lines)).into_response()
}
