//! Trees that do not change, such as snapshots, with an index. They are sent like a mirror, and need no copy.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

use crate::change::{Change, Sink};
use crate::files::remove;
use crate::index::{Kind, Output, Reader, invalid};
use crate::scan::{Scan, Source, open_among};
use crate::transfer::{Link, send_indexed};

/// Removes the files of some trees from the page cache once they are hashed.
struct Evictor<'s>(&'s [Source]);

impl Sink for Evictor<'_> {
    fn apply(&mut self, change: &Change<'_>) -> io::Result<()> {
        if let Change::Put(entry) = change
            && matches!(entry.kind, Kind::File { .. })
            && let Ok(file) = open_among(self.0, &entry.path)
        {
            fadvise(file, 0, None, Advice::DontNeed)?;
        }
        Ok(())
    }

    fn needs_content(&self) -> bool {
        false
    }
}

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
    /// their files, only the blocks that were written since are read. The trees in `uncached` are read without staying in the
    /// page cache: a snapshot has its own pages, and would push those of its original out.
    ///
    /// # Errors
    /// A tree cannot be read, or the disk is full. The index stays as it was then.
    pub fn updated(
        &self,
        scan: &Scan,
        earlier: &[Source],
        uncached: &[Source],
    ) -> io::Result<Self> {
        let next = self.index.with_added_extension("next");
        let (base, output) = (Reader::open(&self.index)?, Output::create(&next)?);
        scan.run_after(earlier, base, &mut Evictor(uncached), Some(output))?;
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
        let index = Reader::open(&self.index)?;
        // Another transfer has removed it. It would read as empty, and remove the receiver's files.
        if index.peek().is_none() {
            return Err(invalid("the local copy has changed on the disk"));
        }
        send_indexed((&self.index, index), &open, &distrust, link, known)
    }
}
