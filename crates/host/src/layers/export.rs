//! Reads images through the Engine's API, where its files cannot be read.
//!
//! An Engine only provides layers as part of an archive of the whole image. The archive is read
//! once for each request: requested files are forwarded as they arrive, and the rest is skipped.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, Read, Write};
use std::sync::Arc;

use bollard::query_parameters::ExportImageOptions;
use futures_util::StreamExt;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc};
use wharfie_spawn::spawn_blocking;

use super::archive_index::{self, ArchiveIndex};
use super::local_images::LocalImage;
use super::outbox::{MAX_QUEUED_PIECES, Outbox};
use super::{Contents, Digest, Layer};
use crate::archive::ChannelReader;
use crate::{Engine, Error};

/// Number of archives that the Engine writes in parallel. Each of them takes disk space.
const MAX_PARALLEL_ARCHIVES: usize = 4;
/// Seconds that the Engine may take before an archive starts.
const ARCHIVE_START_TIMEOUT_SECS: u64 = 3600;

/// Exports the images of an Engine. Clones share the limit of archives.
#[derive(Debug, Clone)]
pub(super) struct Exporter {
    engine: Engine,
    archives: Arc<Semaphore>,
}

impl Exporter {
    pub(super) fn new(engine: Engine) -> Self {
        let archives = Arc::new(Semaphore::new(MAX_PARALLEL_ARCHIVES));
        Self { engine, archives }
    }

    /// The parts of an image.
    pub(super) async fn describe(
        &self,
        here: LocalImage,
        uses_containerd: bool,
    ) -> Result<Contents, Error> {
        if uses_containerd {
            return self.describe_from_archive(here).await;
        }
        let sizes = self.engine.layer_sizes(&here).await?;
        let layers = here.layers.into_iter().zip(sizes);
        Ok(Contents {
            platform: here.platform,
            config: here.id.clone(),
            id: here.id,
            layers: layers
                .map(|(diff, size)| Layer {
                    blob: diff.clone(),
                    diff,
                    size,
                })
                .collect(),
        })
    }

    /// Sends files of an image, each from a certain byte on.
    pub(super) async fn send(
        &self,
        contents: &Contents,
        mut requested: BTreeMap<Digest, u64>,
        to: &Outbox,
    ) -> Result<(), Error> {
        let _slot = self.archives.acquire().await;
        let mut index = ArchiveIndex::new(contents);
        // A second pass is only needed if the names of the files could not be predicted.
        for _ in 0..2 {
            let to = to.clone();
            let read = move |archive| {
                send_requested_files(archive, &mut index, &mut requested, &to)?;
                Ok((index, requested))
            };
            (index, requested) = self.read_archive(&contents.id, read).await?;
            if requested.is_empty() {
                return Ok(());
            }
        }
        Err(Error::Local(format!(
            "the Engine's archive of {} lacks requested files",
            contents.id
        )))
    }

    /// Describes an image in containerd's store. Only the archive contains the digests of its
    /// configuration and of compressed layers.
    async fn describe_from_archive(&self, here: LocalImage) -> Result<Contents, Error> {
        let id = &here.id;
        let diffs = here.layers;
        let _slot = self.archives.acquire().await;
        let found = self
            .read_archive(id, |archive| {
                let mut sizes = HashMap::new();
                let mut manifest = Value::Null;
                for entry in tar::Archive::new(archive).entries()? {
                    let mut entry = entry?;
                    let path = entry.path()?.to_string_lossy().into_owned();
                    if path == "manifest.json" {
                        manifest = serde_json::from_slice(&read_small(&mut entry)?)?;
                    } else if sizes.len() < 10_000 {
                        sizes.insert(path, entry.size());
                    }
                }
                Ok((sizes, manifest))
            })
            .await?;
        let (sizes, manifest) = found;
        let strange = || {
            Error::Local(format!(
                "the Engine's archive of {id} has an unknown format"
            ))
        };
        let paths = archive_index::find_image(&manifest, diffs.len()).ok_or_else(strange)?;
        let mut layers = Vec::new();
        for (diff, path) in diffs.into_iter().zip(&paths.layers) {
            layers.push(Layer {
                diff,
                blob: archive_index::digest_of_path(path).ok_or_else(strange)?,
                size: sizes.get(path).copied().unwrap_or(0),
            });
        }
        Ok(Contents {
            platform: here.platform,
            id: id.clone(),
            config: archive_index::digest_of_path(&paths.config).ok_or_else(strange)?,
            layers,
        })
    }

    /// Reads an archive on a separate thread.
    async fn read_archive<T: Send + 'static>(
        &self,
        image: &Digest,
        read: impl FnOnce(ChannelReader) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let context = format!("cannot read image {image}");
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_PIECES);
        let thread = spawn_blocking(move || read(ChannelReader::new(receiver)));
        let client = self
            .engine
            .client_with_extra_timeout(ARCHIVE_START_TIMEOUT_SECS);
        let mut pieces =
            Box::pin(client.export_image(&image.to_string(), None::<ExportImageOptions>));
        let mut failure = None;
        while let Some(piece) = pieces.next().await {
            match piece {
                Ok(piece) => {
                    if sender.send(piece).await.is_err() {
                        // The thread has finished, or returns its own error.
                        break;
                    }
                }
                Err(e) => {
                    failure = Some(Error::from_engine(context.clone(), e));
                    break;
                }
            }
        }
        drop(sender);
        let read = thread.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        match (failure, read) {
            (_, Ok(read)) => Ok(read),
            (Some(failure), Err(_)) => Err(failure),
            (None, Err(e)) => Err(Error::Local(format!("{context}: {e}"))),
        }
    }
}

/// Reads an archive once, sends the requested files and removes them from `requested`. This blocks
/// the thread.
fn send_requested_files(
    archive: impl Read,
    index: &mut ArchiveIndex,
    requested: &mut BTreeMap<Digest, u64>,
    to: &Outbox,
) -> io::Result<()> {
    for entry in tar::Archive::new(archive).entries()? {
        if requested.is_empty() {
            return Ok(());
        }
        let mut entry = entry?;
        // Identical layers are stored once; the other copies are links.
        if !entry.header().entry_type().is_file() {
            continue;
        }
        let path = entry.path()?.to_string_lossy().into_owned();
        if ArchiveIndex::is_metadata(&path) && entry.size() <= archive_index::MAX_METADATA_BYTES {
            index.read_metadata(&path, &read_small(&mut entry)?);
            continue;
        }
        let size = entry.size();
        let Some((digest, from)) = index.find(&path).and_then(|d| requested.remove_entry(d)) else {
            continue;
        };
        to.announce(&digest, size, from)?;
        io::copy(&mut entry.by_ref().take(from), &mut io::sink())?;
        let mut data = to.data();
        if io::copy(&mut entry, &mut data)? < size - from {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        data.flush()?;
    }
    Ok(())
}

fn read_small(entry: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    entry
        .take(archive_index::MAX_METADATA_BYTES)
        .read_to_end(&mut text)?;
    Ok(text)
}
