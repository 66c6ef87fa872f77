//! Reads images straight from the Engine's files. Its API only hands out whole images, which takes as long for one changed layer.
//!
//! The layout of these files is no interface. So they are only read, the receiver checks every digest, and an image that cannot
//! be read here is exported instead. So are those of other storage drivers, and of Podman.

mod containerd;
mod overlay;
mod tar_split;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bollard::models::SystemInfo;
use wharfie_spawn::spawn_blocking;

use super::local_images::LocalImage;
use super::{Contents, Digest};
use crate::{Engine, Error};

pub(super) use containerd::ContentStore;
pub use tar_split::decode_for_fuzzing;

/// The root of a containerd that the Engine has not started itself, unless its settings name another one.
const SYSTEM_CONTAINERD: &str = "/var/lib/containerd";

/// The files of an Engine's images. All functions wait for the disk.
#[derive(Debug, Clone)]
pub(super) enum Store {
    Containerd(ContentStore),
    Overlay(overlay::OverlayStore),
}

/// How an Engine stores its images.
#[derive(Debug, Clone)]
pub(super) struct Storage {
    /// Whether it uses containerd's image store. An image then has another id than the digest of its configuration.
    pub(super) uses_containerd: bool,
    /// `None` if their place is not known.
    pub(super) files: Option<Store>,
}

impl Storage {
    pub(super) async fn of(engine: &Engine) -> Result<Self, Error> {
        let info = engine.docker.info().await;
        let info =
            info.map_err(|e| Error::from_engine("cannot read the Engine's system information", e))?;
        let is_here = engine.is_here();
        let mut status = info.driver_status.iter().flatten();
        let uses_containerd =
            status.any(|pair| matches!(&pair[..], [key, value] if key == "driver-type" && value.contains("snapshotter")));
        let files = if is_here {
            spawn_blocking(move || Store::find(&info, uses_containerd))
                .await
                .ok()
                .flatten()
        } else {
            None
        };
        Ok(Self {
            uses_containerd,
            files,
        })
    }
}

impl Store {
    fn find(info: &SystemInfo, uses_containerd: bool) -> Option<Self> {
        let root = Path::new(info.docker_root_dir.as_ref()?);
        if !uses_containerd {
            let is_overlay = info.driver.as_deref() == Some("overlay2");
            return is_overlay.then(|| Self::Overlay(overlay::OverlayStore::below(root)));
        }
        let address = info.containerd.as_ref().and_then(|c| c.address.as_deref());
        let own = ContentStore::below(&root.join("containerd/daemon"));
        let system = ContentStore::below(&PathBuf::from(SYSTEM_CONTAINERD));
        // The directory of an Engine's own containerd stays behind if the host changes to the system's.
        let is_system = address == Some("/run/containerd/containerd.sock");
        let store = if is_system || !own.exists() {
            system
        } else {
            own
        };
        Some(Self::Containerd(store))
    }

    /// The parts of an image.
    pub(super) fn describe(&self, image: &LocalImage) -> io::Result<Contents> {
        match self {
            Self::Containerd(store) => store.describe(image),
            Self::Overlay(store) => store.describe(image),
        }
    }

    /// Writes a file of an image from a certain byte on. `announce` is called first, with the size of the whole file.
    pub(super) fn copy(
        &self,
        image: &Contents,
        (digest, from): (&Digest, u64),
        announce: &dyn Fn(u64) -> io::Result<()>,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let layer = image.layers.iter().position(|layer| layer.blob == *digest);
        let path = match (self, layer) {
            (_, None) if *digest != image.config => {
                return Err(io::Error::other(format!(
                    "{digest} is no part of the image"
                )));
            }
            (Self::Overlay(store), Some(top)) => {
                return store.copy_layer(&image.layers[..=top], from, announce, to);
            }
            (Self::Overlay(store), None) => store.config(digest),
            (Self::Containerd(store), _) => store.blob(digest),
        };
        let mut file = std::fs::File::open(path)?;
        announce(file.metadata()?.len())?;
        io::Seek::seek(&mut file, io::SeekFrom::Start(from))?;
        io::copy(&mut file, to).map(drop)
    }
}
