//! Compares a copy with its index, in slices of time.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use rustix::fs::{AtFlags, statat};

use crate::blocks::{Block, Content};
use crate::files::about;
use crate::index::{Kind, invalid};
use crate::mirror::Mirror;
use crate::walk::open_parent;

/// Blocks that are compared between two looks at the clock.
const SLICE_BLOCKS: u64 = 8192;

/// Where a verification goes on. The copy may change meanwhile.
#[derive(Debug, Clone, Default)]
pub struct Cursor {
    path: Vec<u8>,
    block: u64,
}

impl Mirror {
    /// Compares entries and blocks with the index, from a cursor until a deadline. Returns whether it has reached the end.
    /// Attributes are left out, since file systems differ in what they keep.
    ///
    /// # Errors
    /// The copy is damaged. It stays as it is.
    pub fn verify(&self, cursor: &mut Cursor, deadline: Option<Instant>) -> io::Result<bool> {
        let (mut index, root): (_, OwnedFd) = (self.index()?, File::open(&self.data)?.into());
        let is_late = || deadline.is_some_and(|at| Instant::now() > at);
        while index.pop_before(Some(&cursor.path))?.is_some() {}
        let mut has_progress = false;
        while let Some(record) = index.pop()? {
            let path = &record.entry.path;
            if cursor.path != *path {
                (cursor.path, cursor.block) = (path.clone(), 0);
            }
            if std::mem::replace(&mut has_progress, true) && is_late() {
                return Ok(false);
            }
            let (Kind::File { .. }, Some(blocks)) = (&record.entry.kind, &record.blocks) else {
                let (directory, name) = open_parent(&root, path).map_err(about(path))?;
                statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)
                    .map_err(|e| about(path)(e.into()))?;
                continue;
            };
            let compare = |content: Content<'_>| {
                compare(content, blocks, &mut cursor.block, is_late).map_err(about(path))
            };
            if !Self::with_content(&root, &record.entry, compare)? {
                return Ok(false);
            }
        }
        *cursor = Cursor::default();
        Ok(true)
    }
}

fn compare(
    content: Content<'_>,
    blocks: &[Block],
    next: &mut u64,
    is_late: impl Fn() -> bool,
) -> io::Result<bool> {
    let (changed, count) = (
        || invalid("its content has changed on the disk"),
        Block::count(content.size),
    );
    if content.file.metadata()?.len() != content.size {
        return Err(changed());
    }
    while *next < count {
        let first = blocks.partition_point(|block| block.number < *next);
        // Holes take no time.
        let end = blocks
            .get(first + SLICE_BLOCKS as usize)
            .map_or(count, |block| block.number);
        let expected = &blocks[first..blocks.partition_point(|block| block.number < end)];
        if content.hash_range(*next..end)? != expected {
            return Err(changed());
        }
        *next = end;
        if end < count && is_late() {
            return Ok(false);
        }
    }
    Ok(true)
}
