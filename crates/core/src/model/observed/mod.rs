//! Observed state of a project on an Engine.

mod anonymous;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_compose::model::ImageBuild;

pub use anonymous::{AnonymousMount, OwnedVolume, TaskName};

use crate::NodeName;
use crate::model::attachment::Attachment;

/// Everything that an Engine has of one project.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Observed {
    /// Containers with the project's label, one-off ones included.
    pub containers: Vec<Container>,
    /// Networks by name: the project's own, and external ones it uses.
    pub networks: BTreeMap<String, Network>,
    /// Volumes by name: the project's own, and external ones it uses.
    pub volumes: BTreeMap<String, Volume>,
    /// Images by the name that services use.
    pub images: BTreeMap<String, Image>,
    /// The anonymous volumes whose owners the agent has stored, also of tasks without a container. The next container of a
    /// task takes them over.
    #[serde(skip)]
    pub anonymous_volumes: Vec<OwnedVolume>,
}

impl Observed {
    /// Whether the container with this name is paused.
    #[must_use]
    pub fn is_paused(&self, name: &str) -> bool {
        let mut containers = self.containers.iter();
        containers.any(|c| c.name == name && c.state == State::Paused)
    }
}

/// A container.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Container {
    /// Id.
    pub id: String,
    /// Name without the leading slash.
    pub name: String,
    /// Service.
    pub service: String,
    /// Number within the service, from 1; 0 if the label is missing.
    pub number: u32,
    /// Whether `run` created it.
    pub oneoff: bool,
    /// State.
    pub state: State,
    /// Health.
    pub health: Health,
    /// Exit code, if it has ended.
    pub exit_code: Option<i64>,
    /// Configuration hash that it was created with.
    pub config_hash: String,
    /// Id of the image that it was created from.
    pub image_id: String,
    /// [Fingerprint](crate::stack::builds::fingerprint) of the build that it runs; empty if it is unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub fingerprint: String,
    /// Image name that it was created with.
    pub image: String,
    /// Networks by name, each with the id that the container has for it.
    pub networks: BTreeMap<String, String>,
    /// IP addresses by network name, where it has one.
    #[serde(default)]
    pub addresses: BTreeMap<String, String>,
    /// Attachments to its networks as the Engine reports them: addresses that it has or will have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attachments: BTreeMap<String, Attachment>,
    /// Id of the container whose network namespace it shares; empty if it has its own.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub joined: String,
    /// Whether it runs in a network namespace that the owner has left, because the owner was
    /// restarted after this container started.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stranded: bool,
    /// Services it depends on.
    pub depends_on: Vec<String>,
    /// All labels.
    pub labels: BTreeMap<String, String>,
    /// When it was created, in seconds since 1970.
    pub created: i64,
    /// State as the Engine describes it, such as `Up 2 minutes (healthy)`.
    pub status: String,
    /// The command, as the Engine shows it.
    pub command: String,
    /// Ports, exposed or published.
    pub ports: Vec<PortBinding>,
    /// Mounts: source (volume name or host path) and target.
    pub mounts: Vec<(String, String)>,
    /// Sources of mounts that were replaced on the host while the container runs. Only checked
    /// before an `up`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaced: Vec<String>,
    /// Size of the writable layer and total size, in bytes, if requested.
    pub size: Option<(i64, i64)>,
    /// Name of the node that it is on; empty if only one node is observed.
    #[serde(default)]
    pub node: NodeName,
}

impl Container {
    /// Whether it is a task of its service. A container from an image that docker compose has built inherits the labels
    /// of project and service, even if `docker run` created it, but has neither a number nor a hash.
    #[must_use]
    pub fn is_task(&self) -> bool {
        !self.oneoff && (self.number > 0 || !self.config_hash.is_empty())
    }

    /// Whether a rollout has replaced it, and keeps it running in case its successor fails.
    #[must_use]
    pub fn is_previous(&self) -> bool {
        crate::model::names::before_previous(&self.name, &self.id).is_some()
    }

    /// Whether it is neither a one-off container nor a [previous](Self::is_previous) one.
    #[must_use]
    pub fn is_current(&self) -> bool {
        !self.oneoff && !self.is_previous()
    }

    /// Names of its anonymous volumes.
    pub fn anonymous_volumes(&self) -> impl Iterator<Item = &String> {
        let sources = self.mounts.iter().map(|(source, _)| source);
        sources.filter(|source| crate::model::observed::is_anonymous(source))
    }

    /// Whether its main process runs. A paused container counts as running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(
            self.state,
            State::Running | State::Paused | State::Restarting
        )
    }
}

/// A port of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortBinding {
    /// Host address; empty if not published.
    pub ip: String,
    /// Port on the host, if published.
    pub public: Option<u16>,
    /// Port in the container.
    pub private: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
}

/// State of a container (Engine API, `State.Status`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "ContainerState"))]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Created, but never started.
    #[default]
    Created,
    /// Running.
    Running,
    /// Its processes are frozen.
    Paused,
    /// The Engine is about to start it again.
    Restarting,
    /// Being removed.
    Removing,
    /// Ended.
    Exited,
    /// Could not be removed.
    Dead,
}

impl State {
    /// The state's name in the Engine API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Removing => "removing",
            Self::Exited => "exited",
            Self::Dead => "dead",
        }
    }
}

/// Health of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It has no health check.
    #[default]
    None,
    /// The result is not known yet.
    Starting,
    /// The last check succeeded.
    Healthy,
    /// Too many checks failed.
    Unhealthy,
}

/// A network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Id.
    pub id: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
}

/// A volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Labels.
    pub labels: BTreeMap<String, String>,
}

/// An image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// Id (`sha256:…`) on this Engine.
    pub id: String,
    /// When the image last got a name, in seconds since 1970; 0 if the Engine does not know.
    pub tagged: i64,
    /// When the image was created, in seconds since 1970.
    pub created: i64,
    /// Its [fingerprint](crate::stack::builds::fingerprint); empty if it is unknown.
    pub fingerprint: String,
    /// Platform, such as `linux/amd64`.
    pub platform: String,
    /// Its references with a digest.
    pub repo_digests: Vec<String>,
    /// Its `HEALTHCHECK`. Only known where the Engine was asked.
    #[serde(skip)]
    pub check: HealthCheck,
    /// Whether it has a `VOLUME`. Only known where the Engine was asked.
    #[serde(skip)]
    pub has_volumes: bool,
}

/// The timing of a health check, in nanoseconds. As in Docker, 0 stands for the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// Whether it has a command; `None` if it does not say.
    pub is_enabled: Option<bool>,
    /// Pause between two checks.
    pub interval: i64,
    /// Number of failures in a row that make a container unhealthy.
    pub retries: i64,
    /// Time after the start in which failures do not count.
    pub start_period: i64,
    /// Pause between two checks in that time.
    pub start_interval: i64,
}

impl Image {
    /// An image of which only the id is known.
    #[must_use]
    pub fn with_id(id: String) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Whether it is this build.
    #[must_use]
    pub fn is(&self, build: &ImageBuild) -> bool {
        crate::model::image_identity::is_build(build, &self.id, &self.fingerprint)
    }

    /// Whether a container runs this image, or one with the same content.
    #[must_use]
    pub fn is_run_by(&self, container: &Container) -> bool {
        self.id == container.image_id
            || !self.fingerprint.is_empty() && self.fingerprint == container.fingerprint
    }

    /// When the image got its name, as far as its Engine knows.
    pub(crate) fn named_at(&self) -> i64 {
        self.tagged.max(self.created)
    }
}

impl From<&ImageBuild> for Image {
    fn from(build: &ImageBuild) -> Self {
        Self {
            created: build.created,
            fingerprint: build.fingerprint.clone(),
            platform: build.platform.clone(),
            ..Self::with_id(build.id.clone())
        }
    }
}

/// Whether an Engine has chosen the name of a volume.
#[must_use]
pub fn is_anonymous(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit())
}
