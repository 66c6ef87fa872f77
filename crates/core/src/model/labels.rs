//! Labels on containers, networks and volumes: those of docker compose, so that each tool
//! recognises the other's objects, and Wharfie's own.

use std::collections::BTreeMap;

use wharfie_compose::model::{Condition, Project, Service};

use crate::model::observed::{Container, Image};

/// Project that an object belongs to.
pub const PROJECT: &str = "com.docker.compose.project";
/// Service that a container belongs to.
pub const SERVICE: &str = "com.docker.compose.service";
/// Number of a container within its service, from 1.
pub const NUMBER: &str = "com.docker.compose.container-number";
/// `True` for containers that `run` created.
pub const ONEOFF: &str = "com.docker.compose.oneoff";
/// Configuration hash.
pub const CONFIG_HASH: &str = "com.docker.compose.config-hash";
/// Id of the image that a container was created from.
pub const IMAGE: &str = "com.docker.compose.image";
/// `service:condition:restart`, comma-separated.
pub const DEPENDS_ON: &str = "com.docker.compose.depends_on";
/// Absolute paths of the project's files, comma-separated.
pub const CONFIG_FILES: &str = "com.docker.compose.project.config_files";
/// Project directory.
pub const WORKING_DIR: &str = "com.docker.compose.project.working_dir";
/// Version of the program that created the object.
pub const VERSION: &str = "com.docker.compose.version";
/// Key of a network in the file.
pub const NETWORK: &str = "com.docker.compose.network";
/// Key of a volume in the file.
pub const VOLUME: &str = "com.docker.compose.volume";
/// Name of the container that this one replaces.
pub const REPLACE: &str = "com.docker.compose.replace";
/// `stack/service/slot`.
pub const TASK: &str = "io.wharfie.task";
/// On containers of sidecars: the task that owns the pod, as `service/number`.
pub const POD: &str = "io.wharfie.pod";
/// On containers of jobs: the task of the run. These containers are one-off ones.
pub const RUN: &str = "io.wharfie.run";
/// On the containers and the network in which a backup is verified: the name of its volume.
pub const VERIFY: &str = "io.wharfie.verify";
/// The revision of the service: [`crate::model::services::revision`].
pub const REVISION: &str = "io.wharfie.revision";
/// On containers of tasks: the [fingerprint](crate::stack::builds::fingerprint) of the build that they run.
pub const FINGERPRINT: &str = "io.wharfie.image";
/// On a volume: the directory of a followed repository that it stands for, such as `./data`.
pub const DIRECTORY: &str = "io.wharfie.directory";
/// On a service from a followed repository: the directories that the commit has below its writable mounts, as paths in the
/// container, one on each line and parents first. They are created if they are missing.
pub const SUBDIRECTORIES: &str = "io.wharfie.subdirectories";
/// On such a service, if it has a numeric `user`: the targets of those mounts, one on each line. An empty one is given to that user.
pub const USER_DIRECTORIES: &str = "io.wharfie.user-directories";
/// On containers of tasks: the name of the image. The Engine lists an id instead, once that name means another build.
pub const IMAGE_NAME: &str = "io.wharfie.image-name";
/// On containers: the ports that every node publishes for the service, as `8080:80/tcp`, separated
/// by spaces.
pub const PORTS: &str = "io.wharfie.ports";
/// On containers with early health checks: the `start_period` of the file or the image, in nanoseconds. The container's own is longer.
pub const START_PERIOD: &str = "io.wharfie.start-period";
/// On networks: the DNS resolver for this network on this node.
pub const RESOLVER: &str = "io.wharfie.resolver";

/// On networks that a node creates differently from the file ([`RESOLVER`]): hash of the definition
/// in the file.
pub const DEFINITION: &str = "io.wharfie.definition";

/// Value of [`VERSION`] on objects that Wharfie creates.
pub const OUR_VERSION: &str = concat!("wharfie-", env!("CARGO_PKG_VERSION"));

/// The project's files, in the format of [`CONFIG_FILES`].
pub(crate) fn config_files(project: &Project) -> String {
    let files = project.files.iter().map(|f| f.display().to_string());
    files.collect::<Vec<_>>().join(",")
}

/// The labels of a service's container. `number` is `None` for one-off containers; `hash` is
/// [`crate::model::services::config_hash`].
#[must_use]
pub fn container(
    project: &Project,
    service: &Service,
    hash: &str,
    number: Option<u32>,
    image: &Image,
) -> BTreeMap<String, String> {
    let depends_on: Vec<String> = service
        .depends_on
        .iter()
        .map(|(name, d)| format!("{name}:{}:{}", condition(d.condition), d.restart))
        .collect();
    let mut labels = service.labels.clone();
    labels.extend(
        [
            (PROJECT, project.name.clone()),
            (SERVICE, service.name.clone()),
            (
                ONEOFF,
                if number.is_none() { "True" } else { "False" }.to_owned(),
            ),
            (REVISION, crate::model::services::revision(project, service)),
            (CONFIG_HASH, hash.to_owned()),
            (IMAGE, image.id.clone()),
            (DEPENDS_ON, depends_on.join(",")),
            (CONFIG_FILES, config_files(project)),
            (WORKING_DIR, project.working_dir.display().to_string()),
            (VERSION, OUR_VERSION.to_owned()),
        ]
        .map(|(k, v)| (k.to_owned(), v)),
    );
    if number.is_some() {
        labels.insert(
            IMAGE_NAME.to_owned(),
            crate::model::names::image(project, service),
        );
    }
    // On a node of another platform, the image stands in for the build.
    let of_build = project.builds.get(&service.name).map(|b| &b.fingerprint);
    let mut fingerprints = of_build.into_iter().chain([&image.fingerprint]);
    if let Some(fingerprint) = fingerprints.find(|f| number.is_some() && !f.is_empty()) {
        labels.insert(FINGERPRINT.to_owned(), fingerprint.clone());
    }
    let owner = crate::model::pod::owner(project, &service.name);
    if let Some(number) = number
        && owner != service.name
    {
        labels.insert(POD.to_owned(), crate::model::desired::task(owner, number));
    }
    if let Some(number) = number {
        labels.insert(NUMBER.to_owned(), number.to_string());
        let task = format!("{}/{}/{number}", project.name, service.name);
        labels.insert(TASK.to_owned(), task);
    }
    labels
}

/// The labels of a network or volume (`kind` is [`NETWORK`] or [`VOLUME`]).
#[must_use]
pub fn resource(
    project: &str,
    kind: &str,
    key: &str,
    hash: &str,
    own: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut labels = own.clone();
    labels.extend(
        [
            (PROJECT, project),
            (kind, key),
            (CONFIG_HASH, hash),
            (VERSION, OUR_VERSION),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned())),
    );
    labels
}

/// The name of a condition in the Compose specification.
#[must_use]
pub fn condition(condition: Condition) -> &'static str {
    match condition {
        Condition::Started => "service_started",
        Condition::Healthy => "service_healthy",
        Condition::CompletedSuccessfully => "service_completed_successfully",
    }
}

/// Services in a [`DEPENDS_ON`] label, with their conditions. An unknown condition counts as
/// `service_started`.
pub fn conditions(label: &str) -> impl Iterator<Item = (&str, Condition)> {
    let all = [Condition::Healthy, Condition::CompletedSuccessfully];
    let each = label.split(',').map(move |dependency| {
        let mut parts = dependency.split(':');
        let name = parts.next().unwrap_or_default();
        let said = parts.next();
        let known = all.into_iter().find(|c| said == Some(condition(*c)));
        (name, known.unwrap_or_default())
    });
    each.filter(|(name, _)| !name.is_empty())
}

/// Names of the services in a [`DEPENDS_ON`] label.
pub fn dependencies(label: &str) -> impl Iterator<Item = &str> {
    conditions(label).map(|(name, _)| name)
}

impl Container {
    /// The project that it belongs to; empty if it has none.
    #[must_use]
    pub fn project(&self) -> &str {
        let project = self.labels.get(PROJECT);
        project.map_or("", String::as_str)
    }
}

/// Container label that requests or refuses an address, like `x-wharfie.address` does for a
/// service.
pub const ADDRESS_LABEL: &str = "io.wharfie.address";
