//! A client for the agent's API.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use wharfie_core::model::desired::Definition;
use wharfie_host::{BoxedStream, Dialer, Engine, http1};

use crate::failure::{Failure, Message as Words};
use wharfie_api::bundles::BundleCheck;
use wharfie_api::ingress::CheckRoutes;
use wharfie_api::nodes::{ANSWERED_BY, ENGINE, Endpoint, PROTOCOL};
use wharfie_api::routes::{self, Decoder, LINES_MEDIA_TYPE, Lines, Method, NoBody, Route, Upgrade};
use wharfie_api::secrets::ProtectedProject;
use wharfie_api::{Fault, FaultKind, Info, Message, Node, Planned, Request};
use wharfie_core::model::requirements;
use wharfie_settings::listen::Token;

/// A client for an agent. Each request opens a new connection.
///
/// Routes bring their own decoders. The bound `DeserializeOwned` keeps out those that do not answer with JSON.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
    remote: Option<Arc<Remote>>,
    is_admin: Arc<tokio::sync::OnceCell<bool>>,
    /// Set once the agent has told its version.
    version: Arc<std::sync::OnceLock<String>>,
}

/// An agent on another machine.
#[derive(Debug)]
pub struct Remote {
    /// Its URL, for messages.
    pub url: String,
    /// Takes the place of `url` once the dialer has chosen among several nodes.
    pub chosen_url: Arc<std::sync::OnceLock<String>>,
    /// Opens connections to it.
    pub dialer: Dialer,
    /// The token that requests carry.
    pub token: Option<Token>,
}

/// Time in which an agent must show that it is still there, after it has cut off an answer.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Why a request got no answer.
#[derive(Debug)]
enum RequestError {
    /// No agent listens at the socket.
    NoAgent,
    /// The user has no permission to use the socket.
    NotPermitted,
    /// The agent on another machine cannot be reached, for this reason.
    Unreachable(String),
    /// The agent has this version, and would ignore parts of the request.
    TooOld(String),
    /// The connection ended before the answer was complete.
    Disconnected(String),
    /// The same for an answer that the agent was passing on from another node.
    NodeDisconnected { node: String, why: String },
}

impl Client {
    /// Creates a client. The agent may start later.
    pub fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            remote: None,
            is_admin: Arc::default(),
            version: Arc::default(),
        }
    }

    /// Creates a client for an agent on another machine.
    pub fn remote(remote: Remote) -> Self {
        Self {
            socket: PathBuf::new(),
            remote: Some(Arc::new(remote)),
            is_admin: Arc::default(),
            version: Arc::default(),
        }
    }

    /// Whether the agent is on another machine.
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// The URL of an agent on another machine.
    pub fn url(&self) -> Option<&str> {
        self.remote
            .as_ref()
            .map(|remote| remote.chosen_url.get().unwrap_or(&remote.url).as_str())
    }

    /// Whether the client may do everything. It may, unless it has logged in as a user with another role.
    pub async fn is_admin(&self) -> Result<bool, Failure> {
        let ask = async || match &self.remote {
            Some(remote) if remote.url.starts_with("https") || remote.url.starts_with("unix") => {
                Ok(self.call(routes::WHOAMI).await?.is_admin())
            }
            _ => Ok(true),
        };
        self.is_admin.get_or_try_init(ask).await.copied()
    }

    /// Connects to the Engine of a node through the agent.
    pub async fn connect_engine(&self, node: &Node) -> Result<Engine, Failure> {
        let wanted = if node.id.is_empty() {
            node.name.as_str()
        } else {
            node.id.as_str()
        };
        let client = self.clone();
        let route = routes::NODE_CONNECT.at([wanted, ENGINE]);
        let dialer = Dialer::new(move || {
            let client = client.clone();
            let route = route.clone();
            Box::pin(async move {
                let stream = client.open_stream(route).await;
                stream.map_err(|failure| std::io::Error::other(Fault::from(failure).what))
            })
        });
        Ok(Engine::connect_through(dialer, &format!("node {}", node.name)).await?)
    }

    /// Opens a stream through the agent, by an upgrade of the HTTP connection.
    pub fn open_stream(
        &self,
        route: Route<Upgrade>,
    ) -> BoxFuture<'_, Result<BoxedStream, Failure>> {
        Box::pin(async move {
            let request = hyper::Request::get(route.target())
                .header("connection", "upgrade")
                .header("upgrade", PROTOCOL);
            let answer = self.send_request(request, Vec::new()).await;
            let answer = answer.map_err(|e| self.failure(e))?;
            if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(refusal(answer).await);
            }
            let stream = hyper::upgrade::on(answer).await;
            let stream =
                stream.map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))?;
            Ok(Box::new(TokioIo::new(stream)) as BoxedStream)
        })
    }

    /// Path of the agent's socket. Empty for an agent on another machine.
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns information about the agent, or `None` if no agent runs.
    pub async fn info(&self) -> Result<Option<Info>, Failure> {
        match self.call(routes::AGENT_INFO).await {
            Ok(info) => {
                self.version.get_or_init(|| info.version.clone());
                Ok(Some(info))
            }
            Err(Failure::NoAgent) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Finds out whether the agent answers, and which nodes it knows. It tells none if it is too old, or refuses the login.
    ///
    /// # Errors
    /// Why it does not answer.
    pub async fn probe(&self) -> Result<Vec<Endpoint>, String> {
        let route = routes::ENDPOINT_LS;
        match self
            .transmit(json_request(Method::Get, route.target()), Vec::new())
            .await
        {
            Ok(answer) => {
                let body = answer
                    .into_body()
                    .collect()
                    .await
                    .map_err(|e| e.to_string())?;
                Ok(decode(route.decoder(), &body.to_bytes()).unwrap_or_default())
            }
            Err(RequestError::Unreachable(why) | RequestError::Disconnected(why)) => Err(why),
            Err(error) => Err(self.failure(error).text()),
        }
    }

    /// Calls a route that takes no body.
    pub async fn call<Reply: DeserializeOwned, Query>(
        &self,
        route: Route<Reply, NoBody, Query>,
    ) -> Result<Reply, Failure> {
        let answer = self.collect(route.method(), route.target(), Vec::new());
        decode(route.decoder(), &answer.await?)
    }

    /// Calls a route that takes no body. `None` if the object does not exist.
    pub async fn call_if_found<Reply: DeserializeOwned, Query>(
        &self,
        route: Route<Reply, NoBody, Query>,
    ) -> Result<Option<Reply>, Failure> {
        let answer = self.exchange(route.method(), route.target(), Vec::new());
        let body = self.body_if_found(answer.await).await?;
        body.map(|body| decode(route.decoder(), &body)).transpose()
    }

    /// Calls a route with a body. `None` as for [`Self::call_if_found`].
    pub async fn send_if_found<Reply: DeserializeOwned, Body: Serialize, Query>(
        &self,
        route: Route<Reply, Body, Query>,
        body: &Body,
    ) -> Result<Option<Reply>, Failure> {
        let answer = self.exchange(route.method(), route.target(), to_json(body)?);
        let body = self.body_if_found(answer.await).await?;
        body.map(|body| decode(route.decoder(), &body)).transpose()
    }

    async fn body_if_found(
        &self,
        answer: Result<Response<Incoming>, RequestError>,
    ) -> Result<Option<Bytes>, Failure> {
        let answer = answer.map_err(|e| self.failure(e))?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        if !answer.status().is_success() {
            return Err(refusal(answer).await);
        }
        let body = answer.into_body().collect().await;
        let body = body.map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))?;
        Ok(Some(body.to_bytes()))
    }

    /// Calls a route with a body.
    pub async fn send<Reply: DeserializeOwned, Body: Serialize, Query>(
        &self,
        route: Route<Reply, Body, Query>,
        body: &Body,
    ) -> Result<Reply, Failure> {
        let answer = self.collect(route.method(), route.target(), to_json(body)?);
        decode(route.decoder(), &answer.await?)
    }

    /// Calls a route that answers with lines of JSON, and reads them until `last` returns a value.
    /// Dropping the future makes the agent abort the request.
    pub async fn lines<Line: DeserializeOwned, Body: Serialize, Query, T>(
        &self,
        route: Route<Lines<Line>, Body, Query>,
        body: &Body,
        mut last: impl FnMut(Line) -> Option<T>,
    ) -> Result<T, Failure> {
        let request = json_request(route.method(), route.target());
        let answer = self.begin(request.header("accept", LINES_MEDIA_TYPE), to_json(body)?);
        let (head, mut body) = answer.await?.into_parts();
        let node = head.headers.get(ANSWERED_BY).and_then(|v| v.to_str().ok());
        let mut buffer = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = match frame {
                Ok(frame) => frame,
                Err(e) => return Err(self.disconnection(node, e.to_string()).await),
            };
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let Lines(message) = decode(route.decoder(), &line)?;
                if let Some(last) = last(message) {
                    return Ok(last);
                }
            }
        }
        Err(self
            .disconnection(node, "the answer is incomplete".to_owned())
            .await)
    }

    /// The state of the cluster, with a check of its routes.
    pub async fn summary(
        &self,
        check: &CheckRoutes,
    ) -> Result<wharfie_api::conditions::Summary, Failure> {
        self.call(routes::STATUS.query(check)).await
    }

    /// Asks what a request would do. None if no agent runs.
    pub async fn plan_stack(
        &self,
        stack: &str,
        request: &Request,
    ) -> Result<Option<Planned>, Failure> {
        self.send_if_running(routes::STACK_PLAN.at([stack]), request)
            .await
    }

    /// Encrypts the secrets and configs of a project. None if no agent runs.
    pub async fn protect_project(
        &self,
        stack: &str,
        project: &Definition,
    ) -> Result<Option<ProtectedProject>, Failure> {
        self.send_if_running(routes::STACK_ENCRYPT.at([stack]), project)
            .await
    }

    /// Asks which bundles a node lacks. None if no agent runs.
    pub async fn check_bundles(
        &self,
        stack: &str,
        digests: &Vec<String>,
    ) -> Result<Option<BundleCheck>, Failure> {
        self.send_if_running(routes::BUNDLE_CHECK.at([stack]), digests)
            .await
    }

    /// Calls a route with a body. None if no agent runs.
    async fn send_if_running<Reply: DeserializeOwned, Body: Serialize>(
        &self,
        route: Route<Reply, Body>,
        body: &Body,
    ) -> Result<Option<Reply>, Failure> {
        match self.send(route, body).await {
            Err(Failure::NoAgent) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Requests a change of a stack, passes the agent's messages to `on_message`, and returns the
    /// revision of the new desired state. Dropping the future makes the agent abort the change.
    pub async fn change_stack(
        &self,
        stack: &str,
        request: &Request,
        mut on_message: impl FnMut(Message),
    ) -> Result<Option<u64>, Vec<Fault>> {
        let route = routes::STACK_CHANGE.at([stack]);
        let last = self.lines(route, request, |message| match message {
            done @ Message::Done { revision, .. } => {
                on_message(done);
                Some(Ok(revision))
            }
            Message::Failed { failures } => Some(Err(failures)),
            message => {
                on_message(message);
                None
            }
        });
        last.await.map_err(|failure| vec![Fault::from(failure)])?
    }

    /// Sends a request and returns the whole body of the answer.
    fn collect<'a>(
        &'a self,
        method: Method,
        target: &'a str,
        body: Vec<u8>,
    ) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            let answer = self.begin(json_request(method, target), body).await?;
            let body = answer.into_body().collect().await;
            let body = body.map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))?;
            Ok(body.to_bytes())
        })
    }

    /// Sends a request and returns the answer with its unread body. Like [`Self::collect`] it
    /// returns a boxed future, so that it is compiled once and not for each message type.
    fn begin(
        &self,
        request: Builder,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, Failure>> {
        Box::pin(async move {
            let answer = self.send_request(request, body).await;
            let answer = answer.map_err(|e| self.failure(e))?;
            if !answer.status().is_success() {
                return Err(refusal(answer).await);
            }
            Ok(answer)
        })
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, RequestError> {
        self.send_request(json_request(method, path), body).await
    }

    async fn connect(&self) -> Result<BoxedStream, RequestError> {
        if let Some(remote) = &self.remote {
            let stream = remote.dialer.dial().await;
            return stream.map_err(|e| RequestError::Unreachable(e.to_string()));
        }
        match UnixStream::connect(&self.socket).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => {
                Err(RequestError::NotPermitted)
            }
            Err(_) => Err(RequestError::NoAgent),
        }
    }

    /// Refuses an agent that is older than the latest release. One that does not answer fails the request itself.
    fn check_version(&self) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            if self.version.get().is_none() {
                let request = json_request(Method::Get, routes::AGENT_INFO.target());
                let answer = self.transmit(request, Vec::new()).await?;
                let body = answer.into_body().collect().await;
                if let Ok(Ok(info)) =
                    body.map(|body| decode(routes::AGENT_INFO.decoder(), &body.to_bytes()))
                {
                    self.version.get_or_init(|| info.version);
                }
            }
            match self.version.get() {
                Some(version) if requirements::is_too_old(version) => {
                    Err(RequestError::TooOld(version.clone()))
                }
                _ => Ok(()),
            }
        })
    }

    /// An agent that is too old may still be read and stopped, so that it can be replaced.
    async fn send_request(
        &self,
        request: Builder,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, RequestError> {
        let is_harmless = request.method_ref() == Some(&hyper::Method::GET)
            || request
                .uri_ref()
                .is_some_and(|uri| uri == routes::AGENT_STOP.target());
        if !is_harmless {
            self.check_version().await?;
        }
        let answer = self.transmit(request, body).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            self.check_version().await?;
        }
        Ok(answer)
    }

    async fn transmit(
        &self,
        mut request: Builder,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, RequestError> {
        let stream = self.connect().await?;
        if let Some(token) = self
            .remote
            .as_ref()
            .and_then(|remote| remote.token.as_ref())
        {
            request = request.header("authorization", token.header());
        }
        let request = request
            .header("host", "agent")
            .body(Full::new(Bytes::from(body)))
            .map_err(|e| RequestError::Disconnected(e.to_string()))?;
        let response = http1::send(stream, request).await;
        response.map_err(|e| RequestError::Disconnected(e.to_string()))
    }

    /// The failure for an answer that was cut off. The `node` that was answering is to blame only if this agent is still there.
    async fn disconnection(&self, node: Option<&str>, why: String) -> Failure {
        let is_there = async || {
            let asked = tokio::time::timeout(PROBE_TIMEOUT, self.call(routes::AGENT_INFO));
            matches!(asked.await, Ok(Ok(_)))
        };
        self.failure(match node.map(str::to_owned) {
            Some(node) if is_there().await => RequestError::NodeDisconnected { node, why },
            _ => RequestError::Disconnected(why),
        })
    }

    fn failure(&self, error: RequestError) -> Failure {
        let place = self
            .url()
            .map_or_else(|| self.socket.display().to_string(), str::to_owned);
        match error {
            RequestError::NoAgent => Failure::NoAgent,
RequestError::TooOld(version) => Failure::failed(requirements::describe_too_old(&format!("the agent at {place}"), &version)).help(requirements::how_to_catch_up()),
            RequestError::NotPermitted => Failure::NoEngine(Words::new(format!(
                "no permission to use the agent at {place}"
            )))
            .help(
                "run the command as root, or set `socket-group` in the agent's settings to one of \
                 your groups",
            ),
            RequestError::Unreachable(why) => Failure::NoEngine(Words::new(format!(
                "cannot reach the agent at {place}: {why}"
            )))
            .help("`wharfie context use default` selects this machine"),
            RequestError::Disconnected(why) => Failure::NoEngine(Words::new(format!(
                "lost the connection to the agent at {place}: {why}"
            )))
            .help("once the agent is back, run the same command again to continue"),
            RequestError::NodeDisconnected { node, why } => Failure::NoEngine(Words::new(format!(
                "lost the connection to node {node}, which handles the request for the agent at {place}: {why}"
            )))
            .help("run the same command again to continue; `wharfie node ls` shows which nodes are up"),
        }
    }
}

fn json_request(method: Method, target: &str) -> Builder {
    hyper::Request::builder()
        .method(method.as_str())
        .uri(target)
        .header("content-type", "application/json")
}

/// The failure in an answer with an error status.
async fn refusal(answer: Response<Incoming>) -> Failure {
    let status = answer.status();
    let bytes = answer.into_body().collect().await;
    let bytes = bytes.map(http_body_util::Collected::to_bytes);
    let bytes = bytes.unwrap_or_default();
    let fault: Result<Fault, _> = serde_json::from_slice(&bytes);
    fault.map_or_else(
        |_| unexpected_status(status, &String::from_utf8_lossy(&bytes)),
        Failure::from,
    )
}

fn to_json(body: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(body).map_err(|e| Failure::failed(format!("cannot encode the request: {e}")))
}

fn decode<T>(decoder: Decoder<T>, answer: &[u8]) -> Result<T, Failure> {
    decoder(answer).map_err(|e| invalid_answer(&e))
}

fn invalid_answer(error: &serde_json::Error) -> Failure {
    Failure::failed(format!("cannot parse the agent's answer: {error}"))
        .help("`wharfie version` shows both versions: restart the agent if they differ")
}

fn unexpected_status(status: StatusCode, body: &str) -> Failure {
    let kind = if status == StatusCode::NOT_FOUND {
        "it does not know this request"
    } else {
        "it refuses this request"
    };
    Fault {
        kind: FaultKind::Failed,
        what: format!("the agent answers {status}: {kind}: {}", body.trim()),
        help: Some(
            "`wharfie version` shows both versions: restart the agent if it is older".to_owned(),
        ),
        path: None,
    }
    .into()
}
