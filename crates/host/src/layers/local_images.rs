//! Reads the images of the local Engine.

use bollard::query_parameters::{InspectImageOptions, ListImagesOptionsBuilder};
use futures_util::{FutureExt, StreamExt, stream};

use super::Digest;
use super::split::estimate_layer_sizes;
use crate::builds::platform;
use crate::image::can_be_image;
use crate::{Engine, Error};

/// Number of parallel requests to the Engine.
const PARALLEL_REQUESTS: usize = 16;

/// An image of the local Engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LocalImage {
    pub(super) id: Digest,
    /// Digests of the uncompressed layers, from the lowest to the highest.
    pub(super) layers: Vec<Digest>,
    /// Size of all layers in bytes.
    pub(super) size: u64,
    /// Platform, such as `linux/amd64`.
    pub(super) platform: String,
}

impl Engine {
    /// An image by reference or id; `None` if the Engine does not have it.
    pub(super) async fn local_image(&self, image: &str) -> Result<Option<LocalImage>, Error> {
        if !can_be_image(image) {
            return Ok(None);
        }
        let context = || format!("cannot inspect image {image}");
        let found = self
            .docker
            .inspect_image(image, None::<InspectImageOptions>)
            .await;
        let found = match found.map_err(|e| Error::from_engine(context(), e)) {
            Ok(found) => found,
            Err(e) if e.is_not_found() => return Ok(None),
            // The text is not a valid name.
            Err(Error::Refused { status: 400, .. }) => return Ok(None),
            Err(e) => return Err(e),
        };
        let strange = |what: &str| Error::Refused {
            context: context(),
            message: format!("the Engine returned no valid {what}"),
            status: 500,
        };
        let layers = found.root_fs.and_then(|r| r.layers).unwrap_or_default();
        let layers = layers
            .iter()
            .map(|l| Digest::parse(l))
            .collect::<Option<_>>();
        Ok(Some(LocalImage {
            id: found
                .id
                .and_then(|id| Digest::parse(&id))
                .ok_or_else(|| strange("id"))?,
            layers: layers.ok_or_else(|| strange("layers"))?,
            platform: platform(
                &found.os.unwrap_or_default(),
                &found.architecture.unwrap_or_default(),
            ),
            size: found.size.and_then(|s| u64::try_from(s).ok()).unwrap_or(0),
        }))
    }

    /// Estimates the sizes of an image's layers.
    pub(super) async fn layer_sizes(&self, image: &LocalImage) -> Result<Vec<u64>, Error> {
        let history = self.docker.image_history(&image.id.to_string()).await;
        let history =
            history.map_err(|e| Error::from_engine("cannot read an image's history", e))?;
        let sizes = history
            .iter()
            .rev()
            .map(|h| u64::try_from(h.size).unwrap_or(0));
        let sizes: Vec<u64> = sizes.collect();
        Ok(estimate_layer_sizes(&sizes, image.layers.len(), image.size))
    }

    /// All images of the Engine.
    pub(super) async fn all_local_images(&self) -> Result<Vec<LocalImage>, Error> {
        let options = ListImagesOptionsBuilder::default().build();
        let images = self.list_images(options).await?;
        let ids: Vec<String> = images.into_iter().map(|image| image.id).collect();
        let ask = |id: String| async move { self.local_image(&id).await }.boxed();
        let found = stream::iter(ids.into_iter().map(ask)).buffer_unordered(PARALLEL_REQUESTS);
        let found: Vec<Result<Option<LocalImage>, Error>> = found.collect().await;
        // Skip images that are invalid or were removed meanwhile. Their layers cannot be reused.
        Ok(found.into_iter().filter_map(|f| f.ok().flatten()).collect())
    }

    /// The ids of the Engine's images, as of the last list if there was one. Listing is slow with containerd's store.
    pub(super) async fn recent_image_ids(&self) -> Result<Vec<Digest>, Error> {
        let mut ids = self.fingerprints.ids();
        if ids.is_empty() {
            let images = self
                .list_images(ListImagesOptionsBuilder::default().build())
                .await?;
            ids.extend(images.into_iter().map(|image| image.id));
        }
        Ok(ids.iter().filter_map(|id| Digest::parse(id)).collect())
    }

    /// Tags an image with a name.
    pub(super) async fn tag_image(&self, id: &Digest, name: &ImageName) -> Result<(), Error> {
        self.tag(&id.to_string(), &name.to_string()).await
    }
}

/// A name for tagging an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImageName {
    repository: String,
    tag: String,
}

impl ImageName {
    /// The name in a reference from the user. Returns `None` if the reference is an id of the image
    /// or contains a digest, because Docker only creates names with a digest when it pulls.
    pub(super) fn of(written: &str, ids: &[&Digest]) -> Option<Self> {
        let digits = written.strip_prefix("sha256:").unwrap_or(written);
        let is_id = !digits.is_empty() && ids.iter().any(|id| id.hex().starts_with(digits));
        if is_id || written.contains('@') {
            return None;
        }
        let last = written.rfind('/').map_or(0, |at| at + 1);
        let (repository, tag) = match written[last..].split_once(':') {
            Some((name, tag)) => (&written[..last + name.len()], tag),
            None => (written, "latest"),
        };
        Some(Self {
            repository: repository.to_owned(),
            tag: tag.to_owned(),
        })
    }
}

impl std::fmt::Display for ImageName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.repository, self.tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_distinguished_from_ids() {
        let id = Digest::of("x");
        let name = |written: &str| ImageName::of(written, &[&id]).map(|n| n.to_string());
        assert_eq!(name("app").as_deref(), Some("app:latest"));
        assert_eq!(
            name("host:5000/app").as_deref(),
            Some("host:5000/app:latest")
        );
        assert_eq!(name("host:5000/app:2").as_deref(), Some("host:5000/app:2"));
        assert_eq!(name("cafe").as_deref(), Some("cafe:latest"));
        assert_eq!(name(&id.to_string()), None);
        assert_eq!(name(id.short()), None);
        assert_eq!(name(&format!("app@{id}")), None);
    }
}
