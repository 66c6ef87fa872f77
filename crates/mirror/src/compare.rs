//! Turns the differences between the entries of a tree and an earlier index into changes.

use std::borrow::Cow;
use std::io;
use std::ops::Range;

use crate::blocks::{Block, Content, Patched, differing_runs, hash_run};
use crate::change::{Change, Sink, write_run};
use crate::index::{Entry, Kind, Reader, Record, is_below, names};

/// Least size of a file whose new name is looked for.
const RENAMED_BLOCKS: usize = 32;
/// Most files that wait for a new name, and their size together. Their space is not free until the end.
const MAX_RETIRED_FILES: usize = 256;
const MAX_RETIRED_BYTES: u64 = 2 << 30;

/// Compares entries, which come in the order of an index.
pub(crate) struct Comparison<'s> {
    base: Reader,
    pub(crate) sink: &'s mut dyn Sink,
    /// Paths and blocks of large files that are gone. They may turn up under a later name: PostgreSQL renames the old
    /// files of its log at each checkpoint.
    retired: Vec<(Vec<u8>, Vec<Block>)>,
    /// The last entry that was removed for one of another type.
    replaced: Option<Vec<u8>>,
}

impl<'s> Comparison<'s> {
    pub(crate) fn new(base: Reader, sink: &'s mut dyn Sink) -> Self {
        Self {
            base,
            sink,
            retired: Vec::new(),
            replaced: None,
        }
    }

    /// Removes the earlier entries before a path, and returns the one with this path. `None` removes all that are left.
    pub(crate) fn advance(&mut self, path: Option<&[u8]>) -> io::Result<Option<Record>> {
        while let Some(mut gone) = self.base.pop_before(path)? {
            match gone.blocks.take_if(|blocks| self.may_retire(blocks)) {
                Some(blocks) => {
                    let path = gone.entry.path;
                    self.sink.apply(&Change::Retire { path: &path })?;
                    self.retired.push((path, blocks));
                }
                None => self.remove(&gone)?,
            }
        }
        self.base.pop_if(|next| Some(next) == path)
    }

    fn may_retire(&self, blocks: &[Block]) -> bool {
        let total = || {
            blocks.len()
                + self
                    .retired
                    .iter()
                    .map(|(_, blocks)| blocks.len())
                    .sum::<usize>()
        };
        self.sink.can_reuse_files()
            && blocks.len() >= RENAMED_BLOCKS
            && self.retired.len() < MAX_RETIRED_FILES
            && Block::offset(total() as u64) <= MAX_RETIRED_BYTES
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
            self.replaced = Some(new.path.clone());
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

    /// Writes a file that has no earlier version under its name, and returns its blocks.
    pub(crate) fn put_new_file(
        &mut self,
        new: &Entry,
        content: Content<'_>,
    ) -> io::Result<Vec<Block>> {
        let path = &new.path;
        if let Some((from, old_blocks)) = self.take_retired(path, content)? {
            self.sink.apply(&Change::Reuse { path, from: &from })?;
            let expected = content.hash()?;
            let runs = differing_runs(&old_blocks, &expected, content.size);
            return self.write_runs(runs, (new, expected), content);
        }
        let old_size = None;
        self.sink.apply(&Change::Open { path, old_size })?;
        let mut blocks = Vec::new();
        content.read_runs(0..Block::count(content.size), |first, bytes| {
            blocks.extend(hash_run(first, bytes).filter_map(|(_, block)| block));
            write_run(self.sink, first, bytes, true)
        })?;
        self.put(new)?;
        Ok(blocks)
    }

    /// Takes the retired file that has the same last block as a new one.
    fn take_retired(
        &mut self,
        path: &[u8],
        content: Content<'_>,
    ) -> io::Result<Option<(Vec<u8>, Vec<Block>)>> {
        let count = Block::count(content.size);
        // If these changes are applied twice, that removal would take the only name of the reused file.
        let is_replaced = self
            .replaced
            .as_ref()
            .is_some_and(|replaced| path == replaced || is_below(path, replaced));
        if is_replaced || self.retired.is_empty() || count < RENAMED_BLOCKS as u64 {
            return Ok(None);
        }
        let last = content.hash_range(count - 1..count)?;
        // After an interruption both names are left, and an index notices hard links only within a source.
        let is_match = |(from, blocks): &(Vec<u8>, Vec<Block>)| {
            names(from).next() == names(path).next() && blocks.last() == last.last()
        };
        let found = self.retired.iter().position(is_match);
        Ok(found.map(|index| self.retired.swap_remove(index)))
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
        self.write_runs(runs, (new, expected), content)
    }

    fn write_runs(
        &mut self,
        runs: Vec<Range<u64>>,
        (new, expected): (&Entry, Vec<Block>),
        content: Content<'_>,
    ) -> io::Result<Vec<Block>> {
        if !self.sink.needs_content() {
            return self.put(new).map(|()| expected);
        }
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
