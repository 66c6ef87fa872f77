//! Trees that do not change, such as snapshots, with an index. They are sent like a mirror, and need no copy.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::change::ignore;
use crate::files::remove;
use crate::index::{Output, Reader};
use crate::scan::{Scan, Source, open_among};
use crate::transfer::{Link, send_indexed};

/// Trees with their index. It does not survive the process.
#[derive(Debug)]
pub struct View {
    index: PathBuf,
    sources: Vec<Source>,
}

impl View {
    /// A view of nothing, which keeps its index in a file.
    ///
    /// # Errors
    /// An earlier file cannot be removed.
    pub fn new(index: &Path) -> io::Result<Self> {
        remove(index)?;
        Ok(Self {
            index: index.to_owned(),
            sources: Vec::new(),
        })
    }

    /// The view that replaces this one. Its trees must not change while it is in use.
    ///
    /// `earlier` are those of the present trees that are read-only snapshots of the same btrfs as their successors. Of
    /// their files, only the blocks that were written since are read.
    ///
    /// # Errors
    /// A tree cannot be read, or the disk is full. The index stays as it was then.
    pub fn updated(&self, scan: &Scan, earlier: &[Source]) -> io::Result<Self> {
        let next = self.index.with_added_extension("next");
        let (base, output) = (Reader::open(&self.index)?, Output::create(&next)?);
        scan.run_after(earlier, base, &mut ignore, Some(output))?;
        fs::rename(next, &self.index)?;
        Ok(Self {
            index: self.index.clone(),
            sources: scan.sources.clone(),
        })
    }

    /// The trees.
    #[must_use]
    pub fn sources(&self) -> &[Source] {
        &self.sources
    }

    /// Whether the stamps of all files show that a scan has the same content.
    ///
    /// # Errors
    /// A tree cannot be read.
    pub fn is_up_to_date(&self, scan: &Scan) -> io::Result<bool> {
        scan.matches(Reader::open(&self.index)?)
    }

    /// Whether the index describes the trees, as far as that is known.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.index.exists()
    }

    /// Size of the files, without holes.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn bytes(&self) -> io::Result<u64> {
        Ok(Reader::open(&self.index)?.totals.bytes)
    }

    /// Sends the trees to a mirror. `known` is a file for the receiver's index, on the same file system as this one.
    ///
    /// # Errors
    /// The stream fails, or a file is not what the index says. The next update reads all files then.
    pub fn send(&self, link: &mut dyn Link, known: &Path) -> io::Result<()> {
        let open = |path: &[u8]| open_among(&self.sources, path);
        let distrust = || remove(&self.index);
        // An empty index would remove the receiver's files.
        File::open(&self.index)?;
        send_indexed(&self.index, &open, &distrust, link, known)
    }
}
