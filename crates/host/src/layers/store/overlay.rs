//! The store of the driver overlay2. It has each layer as a directory, and a list from which its archive can be put together again.

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use super::super::local_images::LocalImage;
use super::super::{Contents, Digest, Layer};
use super::tar_split;

#[derive(Debug, Clone)]
pub(in crate::layers) struct OverlayStore {
    root: PathBuf,
}

/// The ids under which the Engine stores layers. Each covers the layers below it too (`ChainID` in the OCI image specification).
fn chain_ids<'a>(diffs: impl Iterator<Item = &'a Digest>) -> impl Iterator<Item = Digest> {
    diffs.scan(None, |below: &mut Option<Digest>, diff| {
        let id = match below {
            Some(below) => Digest::of(format!("{below} {diff}")),
            None => diff.clone(),
        };
        below.replace(id.clone());
        Some(id)
    })
}

impl OverlayStore {
    pub(super) fn below(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    pub(super) fn config(&self, id: &Digest) -> PathBuf {
        self.root
            .join("image/overlay2/imagedb/content/sha256")
            .join(id.hex())
    }

    fn record(&self, chain: &Digest) -> PathBuf {
        self.root
            .join("image/overlay2/layerdb/sha256")
            .join(chain.hex())
    }

    /// The number of layers, from the lowest on, that the Engine has.
    pub(in crate::layers) fn count_present(&self, layers: &[Layer]) -> usize {
        let ids = chain_ids(layers.iter().map(|layer| &layer.diff));
        ids.take_while(|id| self.record(id).exists()).count()
    }

    pub(super) fn describe(&self, image: &LocalImage) -> io::Result<Contents> {
        let layer = |(diff, chain): (&Digest, Digest)| {
            let size = fs::read_to_string(self.record(&chain).join("size"))?;
            Ok(Layer {
                diff: diff.clone(),
                blob: diff.clone(),
                size: size.trim().parse().map_err(io::Error::other)?,
            })
        };
        let layers = image.layers.iter().zip(chain_ids(image.layers.iter()));
        Ok(Contents {
            id: image.id.clone(),
            config: image.id.clone(),
            layers: layers.map(layer).collect::<io::Result<_>>()?,
            platform: image.platform.clone(),
        })
    }

    /// Writes the archive of the last of these layers.
    pub(super) fn copy_layer(
        &self,
        layers: &[Layer],
        from: u64,
        announce: &dyn Fn(u64) -> io::Result<()>,
        to: &mut dyn Write,
    ) -> io::Result<()> {
        let chain = chain_ids(layers.iter().map(|layer| &layer.diff)).last();
        let record = self.record(&chain.ok_or(io::ErrorKind::NotFound)?);
        let list = || {
            File::open(record.join("tar-split.json.gz"))
                .map(|file| BufReader::new(GzDecoder::new(file)))
        };
        let cache_id = fs::read_to_string(record.join("cache-id"))?;
        let files = File::open(
            self.root
                .join("overlay2")
                .join(cache_id.trim())
                .join("diff"),
        )?;
        // The names come from an image, so they must not lead out of its layer, nor to a pipe that blocks.
        let open = |name: &Path| {
            let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
            let file = File::from(openat2(
                &files,
                name,
                flags,
                Mode::empty(),
                ResolveFlags::IN_ROOT,
            )?);
            if !file.metadata()?.is_file() {
                return Err(io::Error::other(format!(
                    "{} is not a file",
                    name.display()
                )));
            }
            Ok(file)
        };
        announce(tar_split::size(list()?)?)?;
        tar_split::assemble(list()?, &open, from, to)
    }
}
