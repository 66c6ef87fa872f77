//! Loads an image into the Engine (`POST /images/load`).
//!
//! The archive omits the files of layers that the Engine has. The classic store does not open a file if it has the layer on top of the
//! same lower ones. containerd's store takes an OCI layout whose manifest refers to files that it has.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bollard::query_parameters::ImportImageOptionsBuilder;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use wharfie_spawn::spawn_blocking;

use super::{Digest, local_images::ImageName};
use crate::archive::{ChannelWriter, about, plain_header};
use crate::digest::full_name;
use crate::{Engine, Error};

/// Seconds that the Engine may take to load an image.
const LOAD_TIMEOUT_SECS: u64 = 6 * 3600;
/// Size of a piece in bytes.
const PIECE_BYTES: usize = 256 << 10;
/// Number of pieces that may be queued.
const MAX_QUEUED_PIECES: usize = 4;

/// A file of an image.
#[derive(Debug, Clone)]
pub(super) struct Blob {
    pub(super) digest: Digest,
    pub(super) path: PathBuf,
    /// Whether it is the Engine's own file, which stays out of the archive.
    pub(super) is_present: bool,
}

/// The files of an image that is ready to be loaded.
#[derive(Debug, Clone)]
pub(super) struct ImageArchive {
    pub(super) config: Blob,
    /// All layers, from the lowest to the highest.
    pub(super) layers: Vec<Blob>,
    pub(super) name: Option<ImageName>,
    /// Whether it is for containerd's store.
    pub(super) is_oci: bool,
}

impl Blob {
    fn name(&self) -> String {
        blob_name(&self.digest)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.path.metadata().map_err(about(&self.path))?.len())
    }

    /// Its entry in the manifest of an image. Senders do not say how a layer is compressed.
    fn layer_descriptor(&self) -> io::Result<Value> {
        let mut start = Vec::new();
        let file = File::open(&self.path).map_err(about(&self.path))?;
        file.take(4).read_to_end(&mut start)?;
        let compression = match start[..] {
            [0x1f, 0x8b, ..] => "+gzip",
            [0x28, 0xb5, 0x2f, 0xfd] => "+zstd",
            _ => "",
        };
        Ok(descriptor(
            &format!("layer.v1.tar{compression}"),
            &self.digest,
            self.size()?,
        ))
    }
}

fn blob_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

fn descriptor(kind: &str, digest: &Digest, size: u64) -> Value {
    json!({ "mediaType": media_type(kind), "digest": digest, "size": size })
}

impl ImageArchive {
    /// Writes the archive, and returns the id that the image gets. This blocks the thread.
    fn write(&self, to: impl Write) -> io::Result<Digest> {
        let mut archive = tar::Builder::new(to);
        // An image may contain the same layer twice.
        let mut written = BTreeSet::new();
        for blob in self.layers.iter().chain([&self.config]) {
            if !blob.is_present && written.insert(&blob.digest) {
                append(&mut archive, &blob.name(), &blob.path)?;
            }
        }
        let mut add = |name: &str, text: String| {
            archive.append_data(&mut plain_header(text.len() as u64), name, text.as_bytes())
        };
        let id = if self.is_oci {
            let manifest = self.oci_manifest()?.to_string();
            let id = Digest::of(&manifest);
            let mut entry = descriptor("manifest.v1+json", &id, manifest.len() as u64);
            if let Some(name) = &self.name {
                entry["annotations"] =
                    json!({ "io.containerd.image.name": full_name(&name.to_string()) });
            }
            add(&blob_name(&id), manifest)?;
            add(
                "index.json",
                json!({ "schemaVersion": 2, "manifests": [entry] }).to_string(),
            )?;
            add(
                "oci-layout",
                json!({ "imageLayoutVersion": "1.0.0" }).to_string(),
            )?;
            id
        } else {
            let tags: Vec<String> = self.name.iter().map(ToString::to_string).collect();
            let layers: Vec<String> = self.layers.iter().map(Blob::name).collect();
            let manifest =
                json!([{ "Config": self.config.name(), "RepoTags": tags, "Layers": layers }]);
            add("manifest.json", manifest.to_string())?;
            self.config.digest.clone()
        };
        archive.into_inner()?.flush()?;
        Ok(id)
    }

    fn oci_manifest(&self) -> io::Result<Value> {
        let layers = self.layers.iter().map(Blob::layer_descriptor);
        Ok(json!({
            "schemaVersion": 2,
            "mediaType": media_type("manifest.v1+json"),
            "config": descriptor("config.v1+json", &self.config.digest, self.config.size()?),
            "layers": layers.collect::<io::Result<Vec<Value>>>()?,
        }))
    }
}

fn append<W: Write>(to: &mut tar::Builder<W>, name: &str, path: &Path) -> io::Result<()> {
    let named = about(path);
    let file = File::open(path).map_err(named)?;
    let size = file.metadata().map_err(named)?.len();
    to.append_data(&mut plain_header(size), name, file)
}

impl Engine {
    /// Loads an image, and returns its id.
    ///
    /// # Errors
    /// The Engine refuses it, or a file cannot be read.
    pub(super) async fn load(&self, image: ImageArchive) -> Result<Digest, Error> {
        let context = match &image.name {
            Some(name) => format!("cannot load {name}"),
            None => format!("cannot load {}", image.config.digest),
        };
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_PIECES);
        let thread = spawn_blocking(move || {
            let written = image.write(ChannelWriter::buffered(&sender, PIECE_BYTES));
            if let Err(e) = &written {
                // If the receiver is gone, nobody needs the error.
                let _ = sender.blocking_send(Err(io::Error::new(e.kind(), e.to_string())));
            }
            written
        });
        let pieces = stream::unfold(receiver, |mut receiver| async {
            receiver.recv().await.map(|piece| (piece, receiver))
        });
        let options = ImportImageOptionsBuilder::default().quiet(true).build();
        let client = self.client_with_extra_timeout(LOAD_TIMEOUT_SECS);
        let mut answers = Box::pin(client.import_image_stream(options, pieces, None));
        let mut refused = None;
        while let Some(answer) = answers.next().await {
            let answer = answer.map_err(|e| Error::from_engine(context.clone(), e));
            // With containerd's store, that is only a line of output.
            let unpacking = answer.as_ref().ok().and_then(|line| line.stream.clone());
            let unpacking = unpacking
                .filter(|line| line.starts_with("Error unpacking"))
                .map(|line| Error::Refused {
                    context: context.clone(),
                    message: line.trim().to_owned(),
                    status: 500,
                });
            refused = refused.or(answer.err()).or(unpacking);
        }
        drop(answers);
        let written = thread.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        match (refused, written) {
            (None, Ok(id)) => Ok(id),
            // An Engine that refuses the image stops reading, which breaks the pipe. Any other
            // error comes from reading our files.
            (_, Err(e)) if e.kind() != io::ErrorKind::BrokenPipe => {
                Err(Error::Local(format!("{context}: {e}")))
            }
            (Some(refused), _) => Err(refused),
            (None, Err(e)) => Err(Error::Local(format!("{context}: {e}"))),
        }
    }
}
