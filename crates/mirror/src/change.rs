//! Changes of a tree. They come in the order of an index.

use std::borrow::Cow;
use std::fs::File;
use std::io;

use serde::{Deserialize, Serialize, Serializer};

use crate::blocks::{BLOCK_BYTES, ZEROS};
use crate::index::Entry;

/// One change. Nodes send these to each other, so variants keep their order.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Change<'a> {
    /// Removes an entry with all that it contains.
    Remove { path: &'a [u8] },
    /// Begins the changes of a file, which end with a [`Self::Put`]. Without a size the file starts empty.
    Open {
        path: &'a [u8],
        old_size: Option<u64>,
    },
    /// Writes blocks of the open file.
    Write {
        first: u64,
        #[serde(serialize_with = "as_bytes")]
        bytes: &'a [u8],
    },
    /// Fills a block of the open file with zeros.
    Clear { number: u64 },
    /// Creates an entry, or sets its attributes.
    Put(Cow<'a, Entry>),
    /// Ends a stream, with the digest of the tree that results from it.
    End { digest: u128 },
    /// Removes a file at the end of the stream. Until then it can be reused.
    Retire { path: &'a [u8] },
    /// Like [`Self::Open`], for a file that starts with the content of a retired one.
    Reuse { path: &'a [u8], from: &'a [u8] },
}

fn as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Receives changes.
pub(crate) trait Sink {
    fn apply(&mut self, change: &Change<'_>) -> io::Result<()>;

    /// Whether it needs [`Change::Write`] for the changed blocks of a file. They are read a second time for that.
    fn needs_content(&self) -> bool {
        true
    }

    /// Whether it takes [`Change::Retire`], which needs hard links.
    fn can_reuse_files(&self) -> bool {
        false
    }

    /// Opens a file that shares its blocks with the original, in place of [`Change::Open`]. Returns its size, or `None`
    /// if the file system cannot do that.
    fn open_clone(&mut self, _path: &[u8], _original: &File) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

impl<F: FnMut(&Change<'_>) -> io::Result<()>> Sink for F {
    fn apply(&mut self, change: &Change<'_>) -> io::Result<()> {
        self(change)
    }
}

/// Writes a run of blocks. Those of zeros become holes, which a new file has already.
pub(crate) fn write_run(
    sink: &mut dyn Sink,
    first: u64,
    bytes: &[u8],
    is_new: bool,
) -> io::Result<()> {
    let mut start = 0;
    let write = |sink: &mut dyn Sink, start: usize, end: usize| match bytes.get(start..end) {
        None | Some([]) => Ok(()),
        Some(bytes) => {
            let first = first + (start / BLOCK_BYTES) as u64;
            sink.apply(&Change::Write { first, bytes })
        }
    };
    for (index, block) in bytes.chunks(BLOCK_BYTES).enumerate() {
        if *block != ZEROS[..block.len()] {
            continue;
        }
        write(sink, start, index * BLOCK_BYTES)?;
        start = (index + 1) * BLOCK_BYTES;
        if !is_new {
            let number = first + index as u64;
            sink.apply(&Change::Clear { number })?;
        }
    }
    write(sink, start, bytes.len())
}
