//! Loads an image into the Engine (`POST /images/load`).
//!
//! The Engine does not open the file of a layer that it already has on top of the same lower
//! layers, so the archive may omit these files. If the Engine refuses such an archive, as with
//! containerd's image store, the caller tries again with all layers.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bollard::query_parameters::ImportImageOptionsBuilder;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::sync::mpsc;
use wharfie_spawn::spawn_blocking;

use super::{Digest, local_images::ImageName};
use crate::archive::{ChannelWriter, about, plain_header};
use crate::{Engine, Error};

/// Seconds that the Engine may take to load an image.
const LOAD_TIMEOUT_SECS: u64 = 6 * 3600;
/// Size of a piece in bytes.
const PIECE_BYTES: usize = 256 << 10;
/// Number of pieces that may be queued.
const MAX_QUEUED_PIECES: usize = 4;

/// The files of an image that is ready to be loaded.
#[derive(Debug, Clone)]
pub(super) struct ImageArchive {
    pub(super) config: (Digest, PathBuf),
    /// All layers, from the lowest to the highest. The Engine already has those without a file.
    pub(super) layers: Vec<(Digest, Option<PathBuf>)>,
    pub(super) name: Option<ImageName>,
}

impl ImageArchive {
    /// Writes the archive. This blocks the thread.
    fn write(&self, to: impl Write) -> io::Result<()> {
        let mut archive = tar::Builder::new(to);
        let config = format!("{}.json", self.config.0.hex());
        append(&mut archive, &config, &self.config.1)?;
        let mut written = Vec::new();
        let mut names = Vec::new();
        for (digest, file) in &self.layers {
            let name = format!("{}.tar", digest.hex());
            // An image may contain the same layer twice.
            if let (Some(file), false) = (file, written.contains(&digest)) {
                append(&mut archive, &name, file)?;
                written.push(digest);
            }
            names.push(name);
        }
        let tags: Vec<String> = self.name.iter().map(ToString::to_string).collect();
        let manifest = json!([{ "Config": config, "RepoTags": tags, "Layers": names }]).to_string();
        let mut header = plain_header(u64::try_from(manifest.len()).unwrap_or_default());
        archive.append_data(&mut header, "manifest.json", manifest.as_bytes())?;
        archive.into_inner()?.flush()
    }
}

fn append<W: Write>(to: &mut tar::Builder<W>, name: &str, path: &Path) -> io::Result<()> {
    let named = about(path);
    let file = File::open(path).map_err(named)?;
    let size = file.metadata().map_err(named)?.len();
    to.append_data(&mut plain_header(size), name, file)
}

impl Engine {
    /// Loads an image.
    ///
    /// # Errors
    /// The Engine refuses it, or a file cannot be read.
    pub(super) async fn load(&self, image: ImageArchive) -> Result<(), Error> {
        let context = match &image.name {
            Some(name) => format!("cannot load {name}"),
            None => format!("cannot load {}", image.config.0),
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
            refused = refused.or(answer.err());
        }
        drop(answers);
        let written = thread.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        match (refused, written) {
            (None, Ok(())) => Ok(()),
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
