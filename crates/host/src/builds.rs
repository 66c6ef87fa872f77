//! Identifies images, finds the build that a service names, and keeps builds from being deleted.

use std::collections::{BTreeMap, BTreeSet};

use bollard::models::ImageInspect;
use bollard::query_parameters::InspectImageOptions;
use futures_util::{FutureExt, StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use wharfie_compose::model::{ImageBuild, Project};
use wharfie_core::model::names;
use wharfie_core::model::observed::{Container, Image};
use wharfie_core::model::report::ReportedImage;
use wharfie_core::stack::builds;

use crate::{Engine, Error, compiled_here};

/// Number of images that are inspected in parallel.
const PARALLEL_REQUESTS: usize = 8;

/// Fingerprints of the listed images, by id. The content of an id never changes.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints(Mutex<BTreeMap<String, String>>);

impl Fingerprints {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.0.lock()
    }

    /// The images of the last list.
    #[cfg(feature = "node")]
    pub(crate) fn ids(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }
}

/// The platform of an image or an Engine; empty if it is unknown.
pub(crate) fn platform(os: &str, architecture: &str) -> String {
    match architecture {
        "" => String::new(),
        _ => format!("{os}/{architecture}"),
    }
}

/// Converts an RFC 3339 time to seconds since 1970.
fn seconds(time: Option<String>) -> i64 {
    let time = time.and_then(|time| time.parse::<jiff::Timestamp>().ok());
    time.map_or(0, |time| time.as_second().max(0))
}

fn identified(image: ImageInspect) -> Image {
    Image {
        fingerprint: builds::fingerprint(&serde_json::to_value(&image).unwrap_or_default()),
        has_volumes: image
            .config
            .iter()
            .any(|c| c.volumes.iter().flatten().next().is_some()),
        check: crate::early_checks::timing(image.config.and_then(|c| c.healthcheck).as_ref()),
        id: image.id.unwrap_or_default(),
        tagged: seconds(image.metadata.and_then(|m| m.last_tag_time)),
        created: seconds(image.created),
        platform: platform(
            &image.os.unwrap_or_default(),
            &image.architecture.unwrap_or_default(),
        ),
        repo_digests: image.repo_digests.unwrap_or_default(),
    }
}

impl Engine {
    /// The Engine's description of an image; `None` if it does not have the image.
    pub(crate) async fn inspect_image(
        &self,
        reference: &str,
    ) -> Result<Option<ImageInspect>, Error> {
        if reference.is_empty() {
            return Ok(None);
        }
        let found = self
            .docker
            .inspect_image(reference, None::<InspectImageOptions>)
            .await;
        match found.map_err(|e| Error::from_engine(format!("cannot inspect image {reference}"), e))
        {
            Err(e) if e.is_not_found() => Ok(None),
            found => found.map(Some),
        }
    }

    /// An image by reference; `None` if the Engine does not have it.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        Ok(self.inspect_image(reference).await?.map(identified))
    }

    /// Platform of this Engine's containers, such as `linux/amd64`.
    ///
    /// # Errors
    /// The Engine cannot be reached.
    #[compiled_here]
    pub async fn platform(&self) -> Result<String, Error> {
        let ask = || async {
            self.version()
                .await
                .map(|version| platform(&version.os, &version.arch))
        };
        self.platform.get_or_try_init(ask).await.cloned()
    }

    /// Finds a build on this Engine, whatever its image name means by now. Returns the reference that leads to it, and
    /// the image.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn find_build(
        &self,
        name: &str,
        build: &ImageBuild,
    ) -> Result<Option<(String, Image)>, Error> {
        if let Some(image) = self.image(name).await?.filter(|image| image.is(build)) {
            return Ok(Some((name.to_owned(), image)));
        }
        for reference in builds::references(build) {
            if let Some(image) = self.image(&reference).await?.filter(|i| i.is(build)) {
                return Ok(Some((image.id.clone(), image)));
            }
        }
        Ok(None)
    }

    /// Gives an image its keep name, unless an image with the same content has it.
    ///
    /// # Errors
    /// The Engine cannot be reached or refuses.
    #[compiled_here]
    pub async fn keep_image(&self, id: &str, fingerprint: &str) -> Result<(), Error> {
        if fingerprint.is_empty() {
            return Ok(());
        }
        let name = builds::keep_name(fingerprint);
        match self.image(&name).await? {
            Some(kept) if kept.fingerprint == fingerprint => Ok(()),
            _ => self.tag(id, &name).await,
        }
    }

    /// Sets the fingerprints of listed images. Only new ones are inspected. An image that cannot be inspected has none,
    /// and is tried again with the next list.
    pub(crate) async fn add_fingerprints(&self, images: &mut [ReportedImage]) {
        let ids: BTreeSet<&String> = images.iter().map(|image| &image.id).collect();
        let new: Vec<String> = {
            let mut known = self.fingerprints.lock();
            known.retain(|id, _| ids.contains(id));
            let new = ids.into_iter().filter(|id| !known.contains_key(*id));
            new.cloned().collect()
        };
        let inspect = |id: String| async move { self.image(&id).await.ok().flatten() }.boxed();
        let found = stream::iter(new.into_iter().map(inspect)).buffer_unordered(PARALLEL_REQUESTS);
        let found: Vec<Option<Image>> = found.collect().await;
        let mut known = self.fingerprints.lock();
        known.extend(found.into_iter().flatten().map(|i| (i.id, i.fingerprint)));
        for image in images {
            image.fingerprint = known.get(&image.id).cloned().unwrap_or_default();
        }
    }

    /// Sets the fingerprints of containers that lack the label, because docker compose or an older agent created them.
    /// `named` has the images of the project.
    pub(crate) async fn identify_containers(
        &self,
        project: &Project,
        named: &BTreeMap<String, Image>,
        containers: &mut [Container],
    ) -> Result<(), Error> {
        let mut by_id: BTreeMap<String, Option<Image>> = BTreeMap::new();
        let is_unknown = |c: &&mut Container| c.is_task() && c.fingerprint.is_empty();
        for container in containers.iter_mut().filter(is_unknown) {
            let Some(service) = project.any_service(&container.service) else {
                continue;
            };
            let id = &container.image_id;
            if !by_id.contains_key(id) {
                let image = match named.get(&names::image(project, service)) {
                    Some(image) if image.id == *id => Some(image.clone()),
                    _ => self.image(id).await?,
                };
                by_id.insert(id.clone(), image);
            }
            // An image for another platform than the build's stands in for it.
            let build = project.builds.get(&service.name);
            let is_comparable = |i: &&Image| build.is_none_or(|b| b.platform == i.platform);
            if let Some(image) = by_id[id].as_ref().filter(is_comparable) {
                container.fingerprint.clone_from(&image.fingerprint);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_types_keep_the_fingerprint_and_the_times() {
        let answer = serde_json::json!({
            "Id": "sha256:1", "Os": "linux", "Architecture": "amd64", "Created": "1970-01-01T00:01:00.5Z",
            "Metadata": {"LastTagTime": "0001-01-01T00:00:00Z"},
            "RootFS": {"Type": "layers", "Layers": ["sha256:5f"]},
            "Config": {
                "User": "5", "ExposedPorts": {"80/tcp": {}, "53/udp": {}}, "Volumes": {"/data": {}}, "Env": ["A=1"],
                "Cmd": ["a"], "Entrypoint": ["b"], "WorkingDir": "/c", "Shell": ["sh"], "StopSignal": "SIGINT",
                "Healthcheck": {"Test": ["NONE"], "Interval": 1, "Timeout": 2, "Retries": 3, "StartPeriod": 4},
                "Labels": {"a": "b", "c": "d"},
            },
        });
        let image = identified(serde_json::from_value(answer.clone()).unwrap());
        assert_eq!(image.fingerprint, builds::fingerprint(&answer));
        assert_eq!((image.created, image.tagged), (60, 0));
    }
}
