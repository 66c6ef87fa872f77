//! A plan: operations, and the order in which they are done.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use wharfie_compose::model::Condition;

use crate::model::reason::Reason;

/// An event of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum StepEvent {
    /// The step has started.
    Started,
    /// A line of output.
    Note(String),
    /// The step has succeeded.
    Done,
    /// The step has failed, with the reason.
    Failed(String),
}

/// Operations and notices for one command.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The steps. Each one only depends on steps before it in this list.
    pub steps: Vec<Step>,
    /// Notices for the user, such as orphan containers that are kept.
    pub notices: Vec<String>,
    /// Why services are left out until their host has something, such as a device.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<String>,
}

/// One operation, and the steps that must come before it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The operation.
    pub operation: Operation,
    /// Indices of the steps that come first.
    pub after: Vec<usize>,
}

impl Plan {
    /// Whether the plan creates containers.
    #[must_use]
    pub fn makes_containers(&self) -> bool {
        !self.created_services().is_empty()
    }

    /// The services for which it creates containers.
    #[must_use]
    pub fn created_services(&self) -> BTreeSet<&str> {
        let services = self.steps.iter().filter_map(|step| match &step.operation {
            Operation::CreateContainer { service, .. }
            | Operation::RecreateContainer { service, .. } => Some(service.as_str()),
            _ => None,
        });
        services.collect()
    }

    /// Whether the plan waits for a container of another node.
    #[must_use]
    pub fn waits_elsewhere(&self) -> bool {
        let mut operations = self.steps.iter().map(|step| &step.operation);
        operations.any(|o| matches!(o, Operation::Wait { elsewhere, .. } if *elsewhere))
    }

    /// Whether the plan moves running containers to another network.
    #[must_use]
    pub fn carries_containers(&self) -> bool {
        let mut operations = self.steps.iter().map(|step| &step.operation);
        operations
            .any(|o| matches!(o, Operation::CreateNetwork { carried, .. } if !carried.is_empty()))
    }

    /// Adds the steps of another plan that replace the containers which this one carries.
    pub fn replace_carried(&mut self, whole: &Self) {
        let carried = self.steps.iter().flat_map(|step| match &step.operation {
            Operation::CreateNetwork { carried, .. } => carried.clone(),
            _ => Vec::new(),
        });
        let carried: BTreeSet<String> = carried.collect();
        let before = Vec::from_iter(0..self.steps.len());
        for operation in whole.steps.iter().map(|step| &step.operation) {
            if matches!(operation, Operation::RecreateContainer { old, .. } if carried.contains(old))
            {
                self.push(operation.clone(), before.clone());
            }
        }
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Adds an operation, and returns its index.
    pub fn push(&mut self, operation: Operation, mut after: Vec<usize>) -> usize {
        after.sort_unstable();
        after.dedup();
        self.steps.push(Step { operation, after });
        self.steps.len() - 1
    }

    /// Adds the steps of another plan. They do not depend on steps of this one.
    pub fn append(&mut self, other: &Self) {
        let first = self.steps.len();
        for step in &other.steps {
            let after = step.after.iter().map(|i| i + first).collect();
            self.push(step.operation.clone(), after);
        }
    }

    /// Whether the plan pulls or builds images. Later steps depend on the result, so an executor
    /// does these steps alone and then plans again.
    #[must_use]
    pub fn prepares_images(&self) -> bool {
        self.steps.iter().any(|s| s.operation.is_image())
    }

    /// Names of the images that it pulls or builds.
    #[must_use]
    pub fn image_names(&self) -> BTreeSet<String> {
        let names = self.steps.iter().filter_map(|step| match &step.operation {
            Operation::PullImage { image, .. } | Operation::BuildImage { image, .. } => Some(image),
            _ => None,
        });
        names.cloned().collect()
    }

    /// The same plan with only its operations on images.
    #[must_use]
    pub fn images_only(&self) -> Self {
        let steps = self
            .steps
            .iter()
            .filter(|s| s.operation.is_image())
            .map(|s| Step {
                operation: s.operation.clone(),
                after: Vec::new(),
            })
            .collect();
        Self {
            steps,
            notices: Vec::new(),
            waits: Vec::new(),
        }
    }
}

/// One operation on an Engine.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case")]
pub enum Operation {
    /// Pull a service's image.
    PullImage {
        /// Service.
        service: String,
        /// Name of the image.
        image: String,
    },
    /// Build a service's image.
    BuildImage {
        /// Service.
        service: String,
        /// Name of the new image.
        image: String,
    },
    /// Create a network of the project.
    CreateNetwork {
        /// Key in the file.
        network: String,
        /// Name on the Engine.
        name: String,
        /// Ids of containers that join it from its [transit network](crate::stack::transit).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        carried: Vec<String>,
    },
    /// Remove a network.
    RemoveNetwork {
        /// Name on the Engine.
        name: String,
        /// Why.
        reason: String,
        /// Ids of containers that keep running, and first move to its [transit network](crate::stack::transit).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        carried: Vec<String>,
    },
    /// Create a volume of the project.
    CreateVolume {
        /// Key in the file.
        volume: String,
        /// Name on the Engine.
        name: String,
    },
    /// Remove a volume.
    RemoveVolume {
        /// Name on the Engine.
        name: String,
    },
    /// Remove an image.
    RemoveImage {
        /// Name of the image.
        image: String,
    },
    /// Create a container.
    CreateContainer {
        /// Service.
        service: String,
        /// Number within the service.
        number: u32,
        /// Name.
        name: String,
    },
    /// Create a container in place of another one, which is stopped and removed.
    RecreateContainer {
        /// Service.
        service: String,
        /// Number within the service.
        number: u32,
        /// Name.
        name: String,
        /// Id of the container that it replaces.
        old: String,
        /// Why.
        reason: Reason,
        /// Whether to create new anonymous volumes instead of taking over the old ones.
        renew_volumes: bool,
        /// Whether the new container starts before the old one stops.
        #[serde(default)]
        start_first: bool,
        /// Whether the old container is removed or kept, and whether its successor exists already.
        #[serde(default, skip_serializing_if = "Swap::is_plain")]
        swap: Swap,
        /// Stop timeout in seconds, overriding the service's own.
        timeout: Option<i64>,
    },
    /// Start a container.
    StartContainer {
        /// Service.
        service: String,
        /// Name.
        name: String,
    },
    /// Stop and start a container.
    RestartContainer {
        /// Service.
        service: String,
        /// Name.
        name: String,
        /// Why.
        reason: String,
        /// Stop timeout in seconds, overriding the service's own.
        timeout: Option<i64>,
        /// Whether a temporary container of the same task serves meanwhile.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_stand_in: bool,
    },
    /// Wait until a container meets a condition.
    Wait {
        /// Service.
        service: String,
        /// Name.
        name: String,
        /// The condition.
        condition: Condition,
        /// Whether the command fails if the condition is not met.
        required: bool,
        /// Whether the container is on another node.
        #[serde(default)]
        elsewhere: bool,
    },
    /// Stop a container.
    StopContainer {
        /// Service.
        service: String,
        /// Id.
        id: String,
        /// Name.
        name: String,
        /// Why; empty if the user asked for it.
        #[serde(default)]
        reason: String,
        /// Stop timeout in seconds, overriding the service's own.
        timeout: Option<i64>,
    },
    /// Send a signal to a container.
    SignalContainer {
        /// Service.
        service: String,
        /// Id.
        id: String,
        /// Name.
        name: String,
        /// The signal, such as `SIGKILL`.
        signal: String,
    },
    /// Stop a container if it runs, and remove it.
    RemoveContainer {
        /// Service.
        service: String,
        /// Id.
        id: String,
        /// Name.
        name: String,
        /// Why.
        reason: String,
        /// Whether it is running.
        running: bool,
        /// Whether to remove its anonymous volumes too.
        volumes: bool,
        /// Stop timeout in seconds, overriding the service's own.
        timeout: Option<i64>,
    },
}

impl Operation {
    /// The container that it affects, as `(service, name)`.
    #[must_use]
    pub fn container(&self) -> Option<(&str, &str)> {
        match self {
            Self::CreateContainer { service, name, .. }
            | Self::RecreateContainer { service, name, .. }
            | Self::StartContainer { service, name }
            | Self::RestartContainer { service, name, .. }
            | Self::Wait { service, name, .. }
            | Self::StopContainer { service, name, .. }
            | Self::SignalContainer { service, name, .. }
            | Self::RemoveContainer { service, name, .. } => Some((service, name)),
            _ => None,
        }
    }

    /// Whether it pulls or builds an image.
    #[must_use]
    pub fn is_image(&self) -> bool {
        matches!(self, Self::PullImage { .. } | Self::BuildImage { .. })
    }

    /// The object that it affects, as docker compose shows it: `Container demo-web-1`.
    #[must_use]
    pub fn subject(&self) -> String {
        match self {
            Self::PullImage { image, .. }
            | Self::BuildImage { image, .. }
            | Self::RemoveImage { image } => {
                format!("Image {image}")
            }
            Self::CreateNetwork { name, .. } | Self::RemoveNetwork { name, .. } => {
                format!("Network {name}")
            }
            Self::CreateVolume { name, .. } | Self::RemoveVolume { name } => {
                format!("Volume {name}")
            }
            Self::CreateContainer { name, .. }
            | Self::RecreateContainer { name, .. }
            | Self::StartContainer { name, .. }
            | Self::RestartContainer { name, .. }
            | Self::Wait { name, .. }
            | Self::StopContainer { name, .. }
            | Self::SignalContainer { name, .. }
            | Self::RemoveContainer { name, .. } => format!("Container {name}"),
        }
    }

    /// Its progress texts, while it is being done and afterwards: `("Creating", "Created")`.
    #[must_use]
    pub fn progress(&self) -> (&'static str, &'static str) {
        match self {
            Self::PullImage { .. } => ("Pulling", "Pulled"),
            Self::BuildImage { .. } => ("Building", "Built"),
            Self::CreateNetwork { .. }
            | Self::CreateVolume { .. }
            | Self::CreateContainer { .. } => ("Creating", "Created"),
            Self::RemoveNetwork { .. }
            | Self::RemoveVolume { .. }
            | Self::RemoveImage { .. }
            | Self::RemoveContainer { .. } => ("Removing", "Removed"),
            Self::RecreateContainer { .. } => ("Recreating", "Recreated"),
            Self::StartContainer { .. } => ("Starting", "Started"),
            Self::RestartContainer { .. } => ("Restarting", "Restarted"),
            Self::Wait {
                condition: Condition::Healthy,
                ..
            } => ("Waiting", "Healthy"),
            Self::Wait {
                condition: Condition::CompletedSuccessfully,
                ..
            } => ("Waiting", "Exited"),
            Self::Wait {
                condition: Condition::Started,
                ..
            } => ("Waiting", "Running"),
            Self::StopContainer { .. } => ("Stopping", "Stopped"),
            Self::SignalContainer { .. } => ("Killing", "Killed"),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PullImage { service, image } => write!(f, "pull image {image} for {service}"),
            Self::BuildImage { service, image } => write!(f, "build image {image} for {service}"),
            Self::CreateNetwork { name, .. } => write!(f, "create network {name}"),
            Self::RemoveNetwork { name, reason, .. } => {
                write!(f, "remove network {name}: {reason}")
            }
            Self::CreateVolume { name, .. } => write!(f, "create volume {name}"),
            Self::RemoveVolume { name } => write!(f, "remove volume {name}"),
            Self::RemoveImage { image } => write!(f, "remove image {image}"),
            Self::CreateContainer { name, .. } => write!(f, "create container {name}"),
            Self::RecreateContainer { name, reason, .. } => {
                write!(f, "recreate container {name}: {reason}")
            }
            Self::StartContainer { name, .. } => write!(f, "start container {name}"),
            Self::RestartContainer { name, reason, .. } => {
                write!(f, "restart container {name}: {reason}")
            }
            Self::Wait {
                name, condition, ..
            } => match condition {
                Condition::Started => write!(f, "wait until container {name} runs"),
                Condition::Healthy => write!(f, "wait until container {name} is healthy"),
                Condition::CompletedSuccessfully => {
                    write!(f, "wait until container {name} has completed successfully")
                }
            },
            Self::StopContainer { name, reason, .. } if reason.is_empty() => {
                write!(f, "stop container {name}")
            }
            Self::StopContainer { name, reason, .. } => {
                write!(f, "stop container {name}: {reason}")
            }
            Self::SignalContainer { name, .. } => write!(f, "kill container {name}"),
            Self::RemoveContainer { name, reason, .. } => {
                write!(f, "remove container {name}: {reason}")
            }
        }
    }
}

/// How a task gets another container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Swap {
    /// A new one is created, and the old one is removed.
    #[default]
    Plain,
    /// The old one keeps running under the name of [`previous`](super::names::previous).
    KeepOld,
    /// The task returns to such a container, which has this id.
    Restore(String),
}

impl Swap {
    fn is_plain(&self) -> bool {
        *self == Self::Plain
    }
}
