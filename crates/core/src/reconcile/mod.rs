//! Compares desired and observed state, and plans the operations that make them match.

mod down;
mod images;
pub mod lifecycle;
mod ports;
mod select;
mod up;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_compose::limits::TooManyTasks;

pub use down::{DownOptions, RemoveImages, down};
pub use ports::check_port_count;
pub use select::{dependents_first, selection};
pub use up::{meets_condition, up};

use crate::adoption::Adopted;
use crate::share::LocalTasks;

/// Options of `up`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpOptions {
    /// Services to start, with their dependencies; all when empty.
    pub services: Vec<String>,
    /// Leave out the dependencies of the services.
    pub no_deps: bool,
    /// Recreate containers even if nothing changed.
    pub force_recreate: bool,
    /// Keep containers even if something changed.
    pub no_recreate: bool,
    /// With `force_recreate`, also recreate the dependencies of the named services.
    pub always_recreate_deps: bool,
    /// Remove containers of services that are not in the project.
    pub remove_orphans: bool,
    /// Number of containers by service, overriding the file.
    pub scale: BTreeMap<String, u32>,
    /// Build images even if they exist.
    pub build: bool,
    /// Never build.
    pub no_build: bool,
    /// `always`, `missing`, `never` or `build`, overriding every service's own policy.
    pub pull: Option<String>,
    /// Give recreated containers new anonymous volumes.
    pub renew_anonymous_volumes: bool,
    /// Create containers, but do not start them.
    pub no_start: bool,
    /// Wait until services run, or are healthy where they have a health check.
    pub wait: bool,
    /// Stop timeout in seconds, overriding each service's own.
    pub timeout: Option<i64>,
    /// The current time in seconds since 1970, for pull policies such as `daily`.
    pub now: i64,
    /// The images have just been prepared: do not pull or build again.
    pub images_done: bool,
    /// The node that prepared the images has every image that is missing here. Missing images are
    /// pulled, unless their service builds them.
    #[serde(skip)]
    pub fetch: bool,
    /// Keep containers even if their image name now belongs to another image.
    pub keep_images: bool,
    /// Containers and networks of another program that the stack takes over as they are.
    #[serde(skip_serializing_if = "Adopted::is_empty")]
    pub adopt: Adopted,
    /// Ids of containers to replace even if they match the desired state, with the reason.
    #[serde(skip)]
    pub replace: BTreeMap<String, String>,
    /// The tasks of the project that run on this node; all if unset.
    #[serde(skip)]
    pub local_tasks: Option<LocalTasks>,
}

impl UpOptions {
    /// Whether this `up` may move a stack to networks that span the cluster. An imported stack moves only with all of its
    /// services, since the move replaces every container.
    #[must_use]
    pub fn may_spread(&self, is_imported: bool) -> bool {
        !is_imported || self.services.is_empty()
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
        "network {name} is declared as external, but it does not exist: create it with `docker network create {name}`"
    )]
    NoNetwork {
        /// Key in the file.
        key: String,
        /// Name on the Engine.
        name: String,
    },
    /// A network of this name exists, but somebody else created it.
    #[error(
        "network {name} exists, but was not created for this project: declare it `external: true` to use it, or remove it with `docker network rm {name}`"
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
