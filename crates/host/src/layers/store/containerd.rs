//! containerd's content store: a file for each index, manifest, configuration and layer, named by its digest.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::super::local_images::LocalImage;
use super::super::{Contents, Digest, Layer};
use crate::builds::platform;

#[derive(Debug, Clone)]
pub(in crate::layers) struct ContentStore {
    blobs: PathBuf,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: Digest,
    size: u64,
}

/// An index or a manifest (OCI image specification).
#[derive(Deserialize)]
struct Manifest {
    #[serde(default)]
    manifests: Vec<Descriptor>,
    config: Option<Descriptor>,
    #[serde(default)]
    layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Config {
    os: String,
    architecture: String,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Digest>,
}

impl ContentStore {
    pub(super) fn below(root: &Path) -> Self {
        let blobs = root.join("io.containerd.content.v1.content/blobs/sha256");
        Self { blobs }
    }

    pub(super) fn exists(&self) -> bool {
        self.blobs.ancestors().nth(2).is_some_and(Path::is_dir)
    }

    pub(in crate::layers) fn blob(&self, digest: &Digest) -> PathBuf {
        self.blobs.join(digest.hex())
    }

    fn read<T: DeserializeOwned>(&self, digest: &Digest) -> Option<T> {
        serde_json::from_slice(&fs::read(self.blob(digest)).ok()?).ok()
    }

    /// The platforms of an image whose files are all here. An index also lists those that were never pulled.
    fn variants(&self, id: &Digest) -> Vec<Contents> {
        let mut found = Vec::new();
        // Digests cannot refer to each other in a circle.
        let mut open = Vec::from_iter(self.read::<Manifest>(id));
        while let Some(manifest) = open.pop() {
            open.extend(
                manifest
                    .manifests
                    .iter()
                    .filter_map(|child| self.read(&child.digest)),
            );
            found.extend(self.variant(id, manifest));
        }
        found
    }

    fn variant(&self, id: &Digest, manifest: Manifest) -> Option<Contents> {
        let digest = manifest.config?.digest;
        let config: Config = self.read(&digest)?;
        let diffs = config.rootfs.diff_ids;
        if diffs.len() != manifest.layers.len()
            || !manifest
                .layers
                .iter()
                .all(|layer| self.blob(&layer.digest).exists())
        {
            return None;
        }
        let layer = |(diff, file): (Digest, Descriptor)| Layer {
            diff,
            blob: file.digest,
            size: file.size,
        };
        Some(Contents {
            id: id.clone(),
            config: digest,
            layers: diffs.into_iter().zip(manifest.layers).map(layer).collect(),
            platform: platform(&config.os, &config.architecture),
        })
    }

    pub(super) fn describe(&self, image: &LocalImage) -> io::Result<Contents> {
        let is_it = |found: &Contents| {
            found.platform == image.platform
                && found.layers.iter().map(|l| &l.diff).eq(&image.layers)
        };
        let found = self.variants(&image.id).into_iter().find(is_it);
        found.ok_or_else(|| {
            io::Error::other(format!("{} lacks some of its files", self.blobs.display()))
        })
    }

    /// The files that these images have for their layers, by the digest of the uncompressed layer. Other files of the store may
    /// belong to another user of containerd, or be about to be removed.
    pub(in crate::layers) fn layers_of(&self, ids: &[Digest]) -> BTreeMap<Digest, Digest> {
        let layers = ids
            .iter()
            .flat_map(|id| self.variants(id))
            .flat_map(|image| image.layers);
        layers.map(|layer| (layer.diff, layer.blob)).collect()
    }
}
