//! A client for the agent's API.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use wharfie_core::desired::Definition;
use wharfie_host::{BoxedStream, Dialer, Engine};

use crate::failure::{Failure, Message as Words};
use crate::nodes::{ENGINE, PROTOCOL};
use crate::secrets::ProtectedProject;
use crate::settings::listen::Token;
use crate::{Fault, FaultKind, Info, Message, Node, Planned, Request};

/// Encodes a text as one segment of a path, or as a value in a query (RFC 3986 section 2.1).
#[must_use]
pub fn percent_encode(text: &str) -> String {
    let encode = |b: u8| match b.is_ascii_alphanumeric() || b"-_.~".contains(&b) {
        true => char::from(b).to_string(),
        false => format!("%{b:02X}"),
    };
    text.bytes().map(encode).collect()
}

/// A client for an agent. Each request opens a new connection.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
    remote: Option<Arc<Remote>>,
    is_admin: Arc<tokio::sync::OnceCell<bool>>,
}

/// An agent on another machine.
#[derive(Debug)]
pub struct Remote {
    /// Its URL, for messages.
    pub url: String,
    /// Opens connections to it.
    pub dialer: Dialer,
    /// The token that requests carry.
    pub token: Option<Token>,
}

/// Why a request got no answer.
#[derive(Debug)]
enum RequestError {
    /// No agent listens at the socket.
    NoAgent,
    /// The user has no permission to use the socket.
    NotPermitted,
    /// The agent on another machine cannot be reached, for this reason.
    Unreachable(String),
    /// The connection ended before the answer was complete.
    Disconnected(String),
}

impl Client {
    /// Creates a client. The agent may start later.
    pub fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            remote: None,
            is_admin: Arc::default(),
        }
    }

    /// Creates a client for an agent on another machine.
    pub fn remote(remote: Remote) -> Self {
        Self {
            socket: PathBuf::new(),
            remote: Some(Arc::new(remote)),
            is_admin: Arc::default(),
        }
    }

    /// Whether the agent is on another machine.
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// The URL of an agent on another machine.
    pub fn url(&self) -> Option<&str> {
        self.remote.as_ref().map(|remote| remote.url.as_str())
    }

    /// Whether the client may do everything. It may, unless it has logged in as a user with another role.
    pub async fn is_admin(&self) -> Result<bool, Failure> {
        let ask = async || match &self.remote {
            Some(remote) if remote.url.starts_with("https") => Ok(self
                .get::<wharfie_access::Principal>("/v1/whoami")
                .await?
                .is_admin()),
            _ => Ok(true),
        };
        self.is_admin.get_or_try_init(ask).await.copied()
    }

    /// Connects to the Engine of a node through the agent.
    pub async fn connect_engine(&self, node: &Node) -> Result<Engine, Failure> {
        let wanted = if node.id.is_empty() {
            &node.name
        } else {
            &node.id
        };
        let (client, path) = (
            self.clone(),
            format!("/v1/nodes/{}/{ENGINE}", percent_encode(wanted)),
        );
        let dialer = Dialer::new(move || {
            let (client, path) = (client.clone(), path.clone());
            Box::pin(async move {
                let stream = client.open_stream(path).await;
                stream.map_err(|failure| std::io::Error::other(Fault::from(failure).what))
            })
        });
        Ok(Engine::connect_through(dialer, &format!("node {}", node.name)).await?)
    }

    /// Opens a stream through the agent, by an upgrade of the HTTP connection.
    pub fn open_stream(&self, path: String) -> BoxFuture<'_, Result<BoxedStream, Failure>> {
        Box::pin(async move {
            let request = hyper::Request::get(path)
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
        match self.get("/v1/info").await {
            Ok(info) => Ok(Some(info)),
            Err(Failure::NoAgent) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Sends a `GET` request.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(Method::GET, path, None::<&()>).await
    }

    /// Sends a `POST` request without a body.
    pub async fn post<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(Method::POST, path, None::<&()>).await
    }

    /// Sends a `PUT` request with a JSON body.
    pub async fn put<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        self.call(Method::PUT, path, Some(body)).await
    }

    /// Sends a `DELETE` request.
    pub async fn delete<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(Method::DELETE, path, None::<&()>).await
    }

    /// Sends a `POST` request with a JSON body.
    pub async fn post_json<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        self.call(Method::POST, path, Some(body)).await
    }

    /// Sends a `POST` request whose answer is a stream of JSON lines. Reads lines until `last`
    /// returns a value. Dropping the future makes the agent abort the request.
    pub async fn lines<M: DeserializeOwned, T>(
        &self,
        path: &str,
        body: &impl Serialize,
        mut last: impl FnMut(M) -> Option<T>,
    ) -> Result<T, Failure> {
        let answer = self.send(Method::POST, path.to_owned(), to_json(Some(body))?);
        let mut body = answer.await?.into_body();
        let mut buffer = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))?;
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let message = serde_json::from_slice(&line).map_err(|e| invalid_answer(&e))?;
                if let Some(last) = last(message) {
                    return Ok(last);
                }
            }
        }
        let error = RequestError::Disconnected("the answer is incomplete".to_owned());
        Err(self.failure(error))
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, Failure> {
        let answer = self.send_and_collect(method, path.to_owned(), to_json(body)?);
        serde_json::from_slice(&answer.await?).map_err(|e| invalid_answer(&e))
    }

    /// Asks what a request would do. None if no agent runs, or if it is of the first release, which does not know.
    pub async fn plan_stack(
        &self,
        stack: &str,
        request: &Request,
    ) -> Result<Option<Planned>, Failure> {
        self.ask_if_known(&format!("/v1/stacks/{stack}/plan"), request)
            .await
    }

    /// Encrypts the secrets and configs of a project. None if no agent runs, or if it does not know this.
    pub async fn protect_project(
        &self,
        stack: &str,
        project: &Definition,
    ) -> Result<Option<ProtectedProject>, Failure> {
        self.ask_if_known(&format!("/v1/stacks/{stack}/secrets"), project)
            .await
    }

    /// Sends a `POST` request that older agents do not know. They do not answer it with a fault.
    async fn ask_if_known<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<Option<T>, Failure> {
        if self.info().await?.is_none() {
            return Ok(None);
        }
        let answer = self.exchange(Method::POST, path, to_json(Some(request))?);
        let answer = answer.await.map_err(|e| self.failure(e))?;
        let status = answer.status();
        let bytes = answer.into_body().collect().await;
        let bytes = bytes.map(http_body_util::Collected::to_bytes);
        let bytes = bytes.unwrap_or_default();
        if status.is_success() {
            return Ok(Some(
                serde_json::from_slice(&bytes).map_err(|e| invalid_answer(&e))?,
            ));
        }
        match serde_json::from_slice::<Fault>(&bytes) {
            Ok(fault) => Err(fault.into()),
            Err(_) if status == StatusCode::NOT_FOUND => Ok(None),
            Err(_) => Err(unexpected_status(status, &String::from_utf8_lossy(&bytes))),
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
        let failed = |failure: Failure| vec![Fault::from(failure)];
        let path = format!("/v1/stacks/{stack}");
        let request = to_json(Some(request)).map_err(failed)?;
        let answer = self.send(Method::POST, path, request).await;
        let mut body = answer.map_err(failed)?.into_body();
        let mut buffer = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))
                .map_err(failed)?;
            let Ok(data) = frame.into_data() else {
                continue;
            };
            buffer.extend_from_slice(&data);
            while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                match serde_json::from_slice(&line).map_err(|e| failed(invalid_answer(&e)))? {
                    done @ Message::Done { revision, .. } => {
                        on_message(done);
                        return Ok(revision);
                    }
                    Message::Failed { failures } => return Err(failures),
                    message => on_message(message),
                }
            }
        }
        let error = RequestError::Disconnected("the answer is incomplete".to_owned());
        Err(failed(self.failure(error)))
    }

    /// Sends a request and returns the whole body of the answer.
    fn send_and_collect(
        &self,
        method: Method,
        path: String,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Bytes, Failure>> {
        Box::pin(async move {
            let answer = self.send(method, path, body).await?;
            let body = answer.into_body().collect().await;
            let body = body.map_err(|e| self.failure(RequestError::Disconnected(e.to_string())))?;
            Ok(body.to_bytes())
        })
    }

    /// Sends a request and returns the answer with its unread body. Like [`Self::send_and_collect`]
    /// it returns a boxed future, so that it is compiled once and not for each message type.
    fn send(
        &self,
        method: Method,
        path: String,
        body: Vec<u8>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, Failure>> {
        Box::pin(self.send_unboxed(method, path, body))
    }

    async fn send_unboxed(
        &self,
        method: Method,
        path: String,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, Failure> {
        let answer = self.exchange(method, &path, body).await;
        let answer = answer.map_err(|e| self.failure(e))?;
        match answer.status().is_success() {
            true => Ok(answer),
            false => Err(refusal(answer).await),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, RequestError> {
        let request = hyper::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json");
        self.send_request(request, body).await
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

    async fn send_request(
        &self,
        mut request: hyper::http::request::Builder,
        body: Vec<u8>,
    ) -> Result<Response<Incoming>, RequestError> {
        let stream = self.connect().await?;
        let disconnected = |e: hyper::Error| RequestError::Disconnected(e.to_string());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
            .await
            .map_err(disconnected)?;
        // This task ends with the answer.
        tokio::spawn(connection.with_upgrades());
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
        sender.send_request(request).await.map_err(disconnected)
    }

    fn failure(&self, error: RequestError) -> Failure {
        let place = match &self.remote {
            Some(remote) => remote.url.clone(),
            None => self.socket.display().to_string(),
        };
        match error {
            RequestError::NoAgent => Failure::NoAgent,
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
            .help("the desired state is saved: run the same command again to continue"),
        }
    }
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

fn to_json(body: Option<&impl Serialize>) -> Result<Vec<u8>, Failure> {
    let body = body.map(serde_json::to_vec).transpose();
    let body = body.map_err(|e| Failure::failed(format!("cannot encode the request: {e}")))?;
    Ok(body.unwrap_or_default())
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
