//! Turns the differences between the entries of a tree and an earlier index into changes.

use std::borrow::Cow;
use std::io;

use crate::blocks::{Block, Content, Patched, differing_runs, hash_run};
use crate::change::{Change, Sink, write_run};
use crate::index::{Entry, Kind, Reader, Record};

/// Compares entries, which come in the order of an index.
pub(crate) struct Comparison<'s> {
    pub(crate) base: Reader,
    pub(crate) sink: &'s mut dyn Sink,
}

impl Comparison<'_> {
    /// Removes the earlier entries before a path, and returns the one with this path. `None` removes all that are left.
    pub(crate) fn advance(&mut self, path: Option<&[u8]>) -> io::Result<Option<Record>> {
        while let Some(gone) = self.base.pop_before(path)? {
            self.remove(&gone)?;
        }
        self.base.pop_if(|next| Some(next) == path)
    }

    pub(crate) fn remove(&mut self, old: &Record) -> io::Result<()> {
        let path = &old.entry.path;
        self.sink.apply(&Change::Remove { path })?;
        self.base.skip_below(path)
    }

    /// Returns the earlier entry if it can be changed into the new one. Otherwise it is removed.
    pub(crate) fn reusable(
        &mut self,
        old: Option<Record>,
        new: &Entry,
    ) -> io::Result<Option<Record>> {
        let Some(old) = old else { return Ok(None) };
        let is_reusable = match (&old.entry.kind, &new.kind) {
            (Kind::Directory, Kind::Directory) | (Kind::File { .. }, Kind::File { .. }) => true,
            _ => old.entry == *new,
        };
        if !is_reusable {
            self.remove(&old)?;
        }
        Ok(is_reusable.then_some(old))
    }

    /// Updates an entry that is not a file.
    pub(crate) fn put_other(&mut self, old: Option<Record>, new: &Entry) -> io::Result<()> {
        let old = self.reusable(old, new)?;
        // The file behind a hard link may have been replaced.
        if old.is_some_and(|old| old.entry == *new) && !matches!(new.kind, Kind::HardLink { .. }) {
            return Ok(());
        }
        self.put(new)
    }

    pub(crate) fn put(&mut self, new: &Entry) -> io::Result<()> {
        self.sink.apply(&Change::Put(Cow::Borrowed(new)))
    }

    /// Writes a whole file, and returns its blocks.
    pub(crate) fn put_new_file(
        &mut self,
        new: &Entry,
        content: Content<'_>,
    ) -> io::Result<Vec<Block>> {
        let (path, old_size) = (&new.path, None);
        self.sink.apply(&Change::Open { path, old_size })?;
        let mut blocks = Vec::new();
        content.read_runs(0..Block::count(content.size), |first, bytes| {
            blocks.extend(hash_run(first, bytes).filter_map(|(_, block)| block));
            write_run(self.sink, first, bytes, true)
        })?;
        self.put(new)?;
        Ok(blocks)
    }

    /// Writes the blocks in which a file differs from the earlier one. Returns its blocks as they were written, which
    /// are not the `expected` ones if the file is changing.
    pub(crate) fn patch_file(
        &mut self,
        (old, old_blocks): (&Entry, &[Block]),
        (new, expected): (&Entry, Vec<Block>),
        content: Content<'_>,
    ) -> io::Result<Vec<Block>> {
        let runs = differing_runs(old_blocks, &expected, content.size);
        if runs.is_empty() && old == new {
            return Ok(expected);
        }
        let old_size = match old.kind {
            Kind::File { size } => Some(size),
            _ => None,
        };
        let path = &new.path;
        self.sink.apply(&Change::Open { path, old_size })?;
        let (mut blocks, mut bytes) = (Patched::new(expected), Vec::new());
        for run in runs {
            content.read(&run, &mut bytes)?;
            hash_run(run.start, &bytes).for_each(|(number, block)| blocks.set(number, block));
            write_run(self.sink, run.start, &bytes, false)?;
        }
        self.put(new)?;
        Ok(blocks.finish(content.size))
    }
}
