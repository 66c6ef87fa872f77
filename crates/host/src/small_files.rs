//! Reads small files of containers, which need not run.

use std::collections::BTreeMap;
use std::io::Read;

use bollard::query_parameters::DownloadFromContainerOptionsBuilder;
use futures_util::StreamExt;

use crate::{Engine, Error, compiled_here};

/// Largest archive that is read.
const MAX_BYTES: usize = 4 << 20;

impl Engine {
    /// The contents of a file, or of the files in a directory, by name (`GET /containers/{id}/archive`). A link has no content.
    ///
    /// # Errors
    /// The path does not exist, or has more than 4 MiB.
    #[compiled_here]
    pub async fn read_files(
        &self,
        container: &str,
        path: &str,
    ) -> Result<BTreeMap<String, Vec<u8>>, Error> {
        let context = format!("cannot read {path} of container {container}");
        let options = DownloadFromContainerOptionsBuilder::default()
            .path(path)
            .build();
        let mut chunks = self
            .docker
            .download_from_container(container, Some(options));
        let mut archive = Vec::new();
        while let Some(chunk) = chunks.next().await {
            archive.extend_from_slice(&chunk.map_err(|e| Error::from_engine(&context, e))?);
            if archive.len() > MAX_BYTES {
                return Err(Error::Local(format!("{context}: it has more than 4 MiB")));
            }
        }
        unpack(&archive).map_err(|e| Error::Local(format!("{context}: {e}")))
    }
}

fn unpack(archive: &[u8]) -> std::io::Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(archive).entries()? {
        let mut entry = entry?;
        let name = entry
            .path()?
            .file_name()
            .map(|n| n.to_string_lossy().into_owned());
        if let Some(name) = name.filter(|_| !entry.header().entry_type().is_dir()) {
            entry.read_to_end(files.entry(name).or_default())?;
        }
    }
    Ok(files)
}
