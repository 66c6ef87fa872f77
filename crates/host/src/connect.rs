//! The connection to an Engine.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bollard::query_parameters::ListContainersOptionsBuilder;
use bollard::{API_DEFAULT_VERSION, ClientVersion, Docker};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::build::Builder;
use crate::builds::Fingerprints;
use crate::compiled_here;
use crate::dial::{self, BoxedStream, Dialer};
use crate::internal_networks::InternalNetworks;
use crate::stops::PendingStops;
use crate::{Breaker, Error};

/// Seconds that a request may wait for the start of its response.
const REQUEST_TIMEOUT_SECS: u64 = 120;
/// Seconds within which an Engine must answer a ping. An Engine that hangs never does.
const PING_TIMEOUT_SECS: u64 = 10;
/// Address of the Engine if none is given.
pub const DEFAULT_HOST: &str = "unix:///var/run/docker.sock";

/// Version of an Engine's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiVersion(pub usize, pub usize);

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl ApiVersion {
    /// The first Docker Engine with this API version (docs.docker.com/reference/api/engine, "API
    /// version matrix").
    #[must_use]
    pub fn engine(self) -> &'static str {
        match self.1 {
            ..=41 => "20.10",
            42 => "23",
            43 => "24",
            44 => "25",
            45 => "26",
            46 => "27",
            47 => "27.2",
            48 => "28",
            49 => "28.1",
            50 => "28.2",
            51 => "28.3",
            _ => "29",
        }
    }

    /// Explains that a feature needs a newer Engine, one with API version `needed`.
    #[must_use]
    pub(crate) fn too_old_for(self, needed: Self) -> String {
        let needed = needed.engine();
        let this = self.engine();
        format!("needs Docker Engine {needed} or later; this is {this}")
    }
}

/// Oldest supported API version: that of Engine 20.10.
const OLDEST_API: ApiVersion = ApiVersion(1, 41);

/// Version details of an Engine (`GET /version`).
#[derive(Debug, Clone, Default)]
pub struct EngineVersion {
    /// Version of the Engine.
    pub engine: String,
    /// Newest API version it supports.
    pub api: String,
    /// Operating system.
    pub os: String,
    /// Architecture.
    pub arch: String,
}

/// A connection to an Engine. Clones share it.
#[derive(Debug, Clone)]
pub struct Engine {
    pub(crate) docker: Docker,
    pub(crate) api: ApiVersion,
    builder: Builder,
    address: Arc<str>,
    dialer: Dialer,
    runtime_dir: Arc<Path>,
    /// The logins with which it pulls and looks up images. Unset for those of `docker login`.
    pub(crate) logins: Option<crate::registry::GivenLogins>,
    pub(crate) internal_networks: Arc<InternalNetworks>,
    pub(crate) fingerprints: Arc<Fingerprints>,
    /// Asking takes long, since the Engine runs its helper programs for their versions.
    pub(crate) platform: Arc<tokio::sync::OnceCell<String>>,
    /// Held while an image is tagged.
    pub(crate) tagging: Arc<tokio::sync::Mutex<()>>,
    pub(crate) pending_stops: Arc<PendingStops>,
}

impl Engine {
    /// Connects to the Engine at `host` (`unix:///path`), or at [`DEFAULT_HOST`], and negotiates
    /// the newest API version that both sides support.
    ///
    /// # Errors
    /// The Engine is not running, refuses access, or is older than 20.10.
    #[compiled_here]
    pub async fn connect(host: Option<&str>) -> Result<Self, Error> {
        let address = host.filter(|h| !h.is_empty()).unwrap_or(DEFAULT_HOST);
        let Some(path) = address.strip_prefix("unix://") else {
            return Err(Error::BadAddress {
                address: address.to_owned(),
            });
        };
        let dialer = Dialer::unix(path);
        let pong = match ping(&dialer).await {
            Ok(pong) => pong,
            Err(e) if e.kind() == std::io::ErrorKind::PermissionDenied => {
                return Err(Error::NotPermitted {
                    address: address.to_owned(),
                });
            }
            Err(e) if e.kind() == std::io::ErrorKind::TimedOut => {
                #[cfg(feature = "node")]
                if crate::activation::is_starting(path).await {
                    let address = address.to_owned();
                    return Err(Error::Starting { address });
                }
                return Err(Error::Hangs {
                    address: address.to_owned(),
                    seconds: PING_TIMEOUT_SECS,
                });
            }
            Err(_) => {
                return Err(Error::NotRunning {
                    address: address.to_owned(),
                });
            }
        };
        // The client's own transport would connect without the dialer's check.
        let client = |version: &ClientVersion| {
            if crate::activation::is_guarded(path) {
                dial::client(dialer.clone(), REQUEST_TIMEOUT_SECS, version)
            } else {
                Docker::connect_with_unix(path, REQUEST_TIMEOUT_SECS, version)
            }
        };
        Self::negotiate_api(client, pong, address, dialer.clone()).await
    }

    /// Connects to an Engine through `dialer`, and negotiates the newest API version that both
    /// sides support. `label` names the Engine in messages, as in `node beta`.
    ///
    /// # Errors
    /// It cannot be reached, does not answer, or is older than 20.10.
    #[compiled_here]
    pub async fn connect_through(dialer: Dialer, label: &str) -> Result<Self, Error> {
        let pong = ping(&dialer).await.map_err(|e| Error::Unreachable {
            address: label.to_owned(),
            reason: match e.kind() {
                std::io::ErrorKind::TimedOut => {
                    format!("its Engine does not answer within {PING_TIMEOUT_SECS} s")
                }
                _ => e.to_string(),
            },
        })?;
        let client =
            |version: &ClientVersion| dial::client(dialer.clone(), REQUEST_TIMEOUT_SECS, version);
        Self::negotiate_api(client, pong, label, dialer.clone()).await
    }

    /// Negotiates the API version with an Engine that has answered a ping.
    async fn negotiate_api(
        client: impl Fn(&ClientVersion) -> Result<Docker, bollard::errors::Error>,
        Pong { api, podman }: Pong,
        address: &str,
        dialer: Dialer,
    ) -> Result<Self, Error> {
        let failed = |e| Error::from_engine("cannot talk to the Engine", e);
        let version = match api {
            Some(api) if api < *API_DEFAULT_VERSION => api,
            _ => *API_DEFAULT_VERSION,
        };
        let mut docker = client(&version).map_err(failed)?;
        if api.is_none() {
            docker = docker.negotiate_version().await.map_err(failed)?;
        }
        let version = docker.client_version();
        let api = ApiVersion(version.major_version, version.minor_version);
        let engine = Self {
            api,
            // Every Docker Engine since 18.09 has BuildKit, whatever its default is.
            builder: if podman || buildkit_is_off() {
                Builder::Classic
            } else {
                Builder::BuildKit(api)
            },
            docker,
            dialer,
            address: address.into(),
            runtime_dir: Path::new(crate::secrets::RUNTIME_DIR).into(),
            logins: None,
            internal_networks: Arc::default(),
            fingerprints: Arc::default(),
            platform: Arc::default(),
            tagging: Arc::default(),
            pending_stops: Arc::default(),
        };
        if engine.api < OLDEST_API {
            let version = engine.version().await?;
            return Err(Error::TooOld {
                engine: version.engine,
                api: engine.api.to_string(),
            });
        }
        Ok(engine)
    }

    /// The API version in use.
    #[must_use]
    pub fn api(&self) -> ApiVersion {
        self.api
    }

    /// The image builder: BuildKit, unless the Engine has none or `DOCKER_BUILDKIT=0` is set.
    #[must_use]
    pub fn builder(&self) -> Builder {
        self.builder
    }

    /// The same connection with another builder.
    #[must_use]
    pub fn with_builder(mut self, builder: Builder) -> Self {
        self.builder = builder;
        self
    }

    /// The same connection, but secrets are stored in `dir` instead of `/run/wharfie`. Each agent
    /// of a machine has its own directory.
    #[must_use]
    pub fn with_runtime_dir(mut self, dir: &Path) -> Self {
        self.runtime_dir = dir.into();
        self
    }

    /// The same connection, but its requests fail while a breaker is tripped.
    ///
    /// # Errors
    /// The client cannot be created.
    pub fn with_breaker(mut self, breaker: &Breaker) -> Result<Self, Error> {
        self.dialer = breaker.wrap(self.dialer);
        let version = self.docker.client_version();
        self.docker = dial::client(self.dialer.clone(), REQUEST_TIMEOUT_SECS, &version)
            .map_err(|e| Error::from_engine("cannot talk to the Engine", e))?;
        Ok(self)
    }

    /// Lists one container, and returns when that has succeeded or failed. `/_ping` would also be answered while containerd
    /// hangs.
    #[compiled_here]
    pub async fn probe(&self) {
        let options = ListContainersOptionsBuilder::default().limit(1).build();
        let _ = self.docker.list_containers(Some(options)).await;
    }

    /// The in-memory directory for secrets.
    #[must_use]
    pub fn runtime_dir(&self) -> &Path {
        &self.runtime_dir
    }

    /// The Engine's address (`unix:///path`), or its label if it is reached through a [`Dialer`].
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Path of the Engine's socket, if it is on this host.
    pub(crate) fn socket(&self) -> Option<&str> {
        self.address.strip_prefix("unix://")
    }

    /// Whether the Engine runs on this host, and so shares its files and processes with us.
    pub(crate) fn is_here(&self) -> bool {
        self.socket().is_some()
    }

    /// Whether both are one connection. After a restart, an Engine may have another version or image store.
    #[must_use]
    pub fn is_same_connection(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.platform, &other.platform)
    }

    /// Opens a separate connection to the Engine's socket.
    pub(crate) async fn dial(&self) -> std::io::Result<BoxedStream> {
        self.dialer.dial().await
    }

    /// Asks the Engine for its version.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn version(&self) -> Result<EngineVersion, Error> {
        let version = self
            .docker
            .version()
            .await
            .map_err(|e| Error::from_engine("cannot ask the Engine for its version", e))?;
        Ok(EngineVersion {
            engine: version.version.unwrap_or_default(),
            api: version.api_version.unwrap_or_default(),
            os: version.os.unwrap_or_default(),
            arch: version.arch.unwrap_or_default(),
        })
    }

    /// The client with a timeout that is `extra` seconds longer than usual.
    pub(crate) fn client_with_extra_timeout(&self, extra: u64) -> Docker {
        self.docker.clone().with_timeout(Duration::from_secs(
            REQUEST_TIMEOUT_SECS.saturating_add(extra),
        ))
    }
}

/// The answer to a ping.
struct Pong {
    /// Newest API version that the Engine supports.
    api: Option<ClientVersion>,
    /// Whether the Engine is Podman, which supports Docker's API but has no BuildKit.
    podman: bool,
}

/// Whether the environment disables BuildKit, with the same variable as for the Docker CLI.
fn buildkit_is_off() -> bool {
    std::env::var("DOCKER_BUILDKIT").is_ok_and(|v| matches!(v.as_str(), "0" | "false"))
}

/// Asks whether the Engine responds, and for its API version (`GET /_ping`, header `Api-Version`).
///
/// The client would ask `/version` instead. That takes 6 ms rather than 0.3 ms, because the Engine
/// queries containerd and runc for it. The client also hides why it cannot connect.
async fn ping(dialer: &Dialer) -> std::io::Result<Pong> {
    let asked = async {
        let mut stream = dialer.dial().await?;
        stream
            .write_all(b"GET /_ping HTTP/1.1\r\nHost: engine\r\nConnection: close\r\n\r\n")
            .await?;
        let mut answer = Vec::new();
        stream.take(16 << 10).read_to_end(&mut answer).await?;
        Ok::<_, std::io::Error>(answer)
    };
    let answer = match tokio::time::timeout(Duration::from_secs(PING_TIMEOUT_SECS), asked).await {
        Ok(answered) => answered?,
        Err(_) => return Err(std::io::ErrorKind::TimedOut.into()),
    };
    if !answer.starts_with(b"HTTP/1.") {
        return Err(std::io::Error::other("its Engine does not answer"));
    }
    let answer = String::from_utf8_lossy(&answer);
    Ok(Pong {
        api: api_version(&answer),
        podman: header(&answer, "libpod-api-version").is_some(),
    })
}

/// The value of a response header.
fn header<'a>(answer: &'a str, wanted: &str) -> Option<&'a str> {
    answer.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case(wanted).then(|| value.trim())
    })
}

/// The API version in a response's headers.
fn api_version(answer: &str) -> Option<ClientVersion> {
    let value = header(answer, "api-version")?;
    let (major, minor) = value.split_once('.')?;
    Some(ClientVersion {
        major_version: major.parse().ok()?,
        minor_version: minor.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_name_the_negotiated_version() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("engine.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let engine = async {
            let mut lines = Vec::new();
            for _ in ["ping", "list"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                let answer = "HTTP/1.1 200 OK\r\nApi-Version: 1.44\r\nContent-Length: 2\r\n\r\n[]";
                stream.write_all(answer.as_bytes()).await.unwrap();
                lines.push(String::from_utf8(head).unwrap());
            }
            lines
        };
        let client = async {
            let address = format!("unix://{}", socket.display());
            let engine = Engine::connect(Some(&address)).await.unwrap();
            engine.all_containers(false).await.unwrap();
        };
        let (requests, ()) = tokio::join!(engine, client);
        let list = requests[1].lines().next().unwrap();
        assert!(list.contains("/v1.44/containers/json?all=true"), "{list}");
    }

    #[test]
    fn api_versions() {
        let version = api_version("HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\n\r\nOK").unwrap();
        assert_eq!((version.major_version, version.minor_version), (1, 41));
        assert!(api_version("HTTP/1.1 200 OK\r\n\r\nOK").is_none());
        assert!(api_version("Api-Version: x").is_none());
    }
}
