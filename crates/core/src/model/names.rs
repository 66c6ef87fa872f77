//! Names of containers and images on the Engine.

use wharfie_compose::model::{Project, Service};

/// Name of a container: `container_name`, or `<project>-<service>-<number>`.
#[must_use]
pub fn container(project: &str, service: &Service, number: u32) -> String {
    if service.container_name.is_empty() {
        format!("{project}-{}-{number}", service.name)
    } else {
        service.container_name.clone()
    }
}

/// Image of a service: `image`, or `<project>-<service>` for one that is built.
#[must_use]
pub fn image(project: &Project, service: &Service) -> String {
    if service.image.is_empty() {
        format!("{}-{}", project.name, service.name)
    } else {
        service.image.clone()
    }
}

/// The repository of an image name, as Engines list it: without the tag, the digest and `docker.io/library/`.
#[must_use]
pub fn repository(name: &str) -> &str {
    split_image(name).0
}

/// The repository and the tag of an image name. The tag is `latest` if the name has none.
#[must_use]
pub fn split_image(name: &str) -> (&str, &str) {
    let name = name.split('@').next().unwrap_or(name);
    let name = ["docker.io/", "index.docker.io/"]
        .iter()
        .find_map(|hub| name.strip_prefix(hub))
        .unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    name.rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .unwrap_or((name, "latest"))
}

pub(crate) const JOB_SUFFIX: &str = "-before-rollout";
const PREVIOUS: &str = "-previous-";

/// Name of the job of a service.
#[must_use]
pub fn job_name(service: &str) -> String {
    format!("{service}{JOB_SUFFIX}")
}

/// The name of a container that a rollout has replaced, and keeps running in case the new one fails.
#[must_use]
pub fn previous(name: &str, id: &str) -> String {
    format!("{name}{PREVIOUS}{}", id.get(..12).unwrap_or(id))
}

/// The name that a container had before it got the one of [`previous`].
#[must_use]
pub fn before_previous<'n>(name: &'n str, id: &str) -> Option<&'n str> {
    name.strip_suffix(id.get(..12).unwrap_or(id))?
        .strip_suffix(PREVIOUS)
}
