//! The reasons for which a request is refused.

use crate::support::shell::quote;
use wharfie_compose::limits::TooManyTasks;

/// A change is valid, but clashes with what exists. The message names that.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Conflict(pub String);

impl From<Conflict> for String {
    fn from(error: Conflict) -> Self {
        error.0
    }
}

/// Why no plan can be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The project has no service of this name.
    #[error("no such service: {0}")]
    NoSuchService(String),
    /// An external network does not exist.
    #[error(
        "network {name} is declared as external, but it does not exist: create it with `docker network create {word}`, or in a cluster with `wharfie network create {word}`", word = quote(.name)
    )]
    NoNetwork {
        /// Key in the file.
        key: String,
        /// Name on the Engine.
        name: String,
    },
    /// A network of this name exists, but somebody else created it.
    #[error(
        "network {name} exists, but was not created for this project: declare it `external: true` to use it, or remove it with `docker network rm {}`", quote(.name)
    )]
    ForeignNetwork {
        /// Key in the file.
        key: String,
        /// Name on the Engine.
        name: String,
    },
    /// An external volume does not exist.
    #[error(
        "volume {name} is declared as external, but it does not exist: create it with `docker volume create {name}`"
    )]
    NoVolume {
        /// Key in the file.
        key: String,
        /// Name on the Engine.
        name: String,
    },
    /// An image does not exist, and may be neither pulled nor built.
    #[error("image {image} of service {service} does not exist on this node, and {why}")]
    NoImage {
        /// Service.
        service: String,
        /// Name of the image.
        image: String,
        /// Why the image cannot be obtained.
        why: String,
    },
    /// A service has more containers on one host than host ports.
    #[error("{service} has {count} containers, but {ports} {}: give a range of ports, or only the container's port", describe_port_count(*.number))]
    TooFewPorts {
        /// Service.
        service: String,
        /// Number of containers.
        count: u32,
        /// The host ports, as written in the file.
        ports: String,
        /// Number of host ports.
        number: u32,
    },
    /// A service uses a job in a way that cannot work.
    #[error("service {service} {why}")]
    Job {
        /// Service.
        service: String,
        /// The rest of the sentence.
        why: String,
    },
    /// Several containers were requested for a service with a fixed name or address.
    #[error("service {service} cannot have {count} containers: {why}")]
    NotScalable {
        /// Service.
        service: String,
        /// Requested number.
        count: u32,
        /// What prevents it.
        why: String,
    },
    /// A service or the stack has more tasks than its limit.
    #[error(transparent)]
    TooManyTasks(#[from] TooManyTasks),
}

fn describe_port_count(number: u32) -> String {
    match number {
        1 => "is only one port".to_owned(),
        _ => format!("is only {number} ports"),
    }
}

impl Refusal {
    /// Path of the attribute that causes the refusal, if one does.
    #[must_use]
    pub fn path(&self) -> Option<String> {
        match self {
            Self::NoSuchService(_) => None,
            Self::NoNetwork { key, .. } | Self::ForeignNetwork { key, .. } => {
                Some(format!("networks.{key}"))
            }
            Self::NoVolume { key, .. } => Some(format!("volumes.{key}")),
            Self::NoImage { service, .. } => Some(format!("services.{service}.image")),
            Self::NotScalable { service, .. } | Self::Job { service, .. } => {
                Some(format!("services.{service}"))
            }
            Self::TooManyTasks(excess) => Some(format!("services.{}", excess.service())),
            Self::TooFewPorts { service, .. } => Some(format!("services.{service}.ports")),
        }
    }
}
