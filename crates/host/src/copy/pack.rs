//! Packs files of this machine into an archive while it is being sent.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::Stream;
use tokio::sync::mpsc;
use wharfie_spawn::spawn_blocking;

use crate::Error;
use crate::archive::{ChannelWriter, append, header_of, walk};

/// Size of the pieces that are sent to the Engine, in bytes.
const PIECE_BYTES: usize = 64 * 1024;
/// Number of pieces that may be queued.
const MAX_QUEUED_PIECES: usize = 4;

/// A file or directory, and its path in the archive. `.` is the root of the archive.
pub(super) type Item = (PathBuf, String);

/// Packs files and directories with all their contents, on a separate thread that ends when the
/// stream is dropped. The first error ends the archive, and is the last item of the stream.
pub(super) fn pack(items: Vec<Item>) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    let (sender, mut receiver) = mpsc::channel::<io::Result<Bytes>>(MAX_QUEUED_PIECES);
    spawn_blocking(move || {
        let writer = ChannelWriter::buffered(&sender, PIECE_BYTES);
        if let Err(e) = write(writer, &items) {
            // If the receiver is gone, nobody needs the error.
            let _ = sender.blocking_send(Err(e));
        }
    });
    futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx))
}

/// Checks that a path exists and is readable before anything is sent.
pub(super) fn check(path: &Path) -> Result<(), Error> {
    let failed = |e| Error::Local(format!("cannot read {}: {e}", path.display()));
    let meta = fs::symlink_metadata(path).map_err(failed)?;
    if meta.is_dir() {
        fs::read_dir(path).map_err(failed)?;
    } else if meta.is_file() {
        fs::File::open(path).map_err(failed)?;
    }
    Ok(())
}

fn write(writer: impl Write, items: &[Item]) -> io::Result<()> {
    let mut archive = tar::Builder::new(writer);
    for (path, name) in items {
        // If an error occurs, the archive still gets an end marker when it is dropped. The error
        // that follows in the stream makes the reader discard it.
        walk(path, Path::new(name), &mut |path, name, meta| {
            // The root of the archive is an existing directory, which keeps its own mode and owner.
            if name == Path::new(".") {
                return Ok(());
            }
            append(&mut archive, header_of(meta), path, name, meta)
        })?;
    }
    archive.into_inner()?.flush()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt;

    #[tokio::test]
    async fn a_directory_is_packed_under_its_new_name() {
        let dir = std::env::temp_dir().join(format!("wharfie-copy-pack-{}", std::process::id()));
        fs::create_dir_all(dir.join("in")).unwrap();
        fs::write(dir.join("in/file"), "text").unwrap();
        std::os::unix::fs::symlink("file", dir.join("in/link")).unwrap();
        let pieces: Vec<_> = pack(vec![(dir.join("in"), "new".to_owned())])
            .collect()
            .await;
        let bytes: Vec<u8> = pieces.into_iter().flat_map(Result::unwrap).collect();
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entries = archive.entries().unwrap().map(|e| {
            let e = e.unwrap();
            let link = e.link_name().unwrap().map(|l| l.display().to_string());
            (e.path().unwrap().display().to_string(), link)
        });
        let entries: Vec<_> = entries.collect();
        assert_eq!(
            entries,
            [
                ("new".to_owned(), None),
                ("new/file".to_owned(), None),
                ("new/link".to_owned(), Some("file".to_owned()))
            ]
        );
        let gone: Vec<_> = pack(vec![(dir.join("gone"), "x".to_owned())])
            .collect()
            .await;
        assert!(
            gone.last()
                .unwrap()
                .as_ref()
                .is_err_and(|e| e.to_string().contains("gone"))
        );
        fs::remove_dir_all(dir).unwrap();
    }
}
