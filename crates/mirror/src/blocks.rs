//! Reads files in blocks, and hashes them.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;

use rustix::fs::{Advice, SeekFrom, fadvise, seek};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

/// A page of PostgreSQL, or half of one of MariaDB. The index takes 0.25 % of the size of the files.
pub(crate) const BLOCK_BYTES: usize = 8 << 10;
/// Blocks that are read at once. They fit into the processor's cache.
pub(crate) const RUN_BLOCKS: u64 = 32;
/// Scattered runs that the disk is asked for at once. Waiting for each alone costs more processor time.
const RUNS_IN_FLIGHT: usize = 64;
/// Least number of blocks for which a thread is started.
const BLOCKS_PER_THREAD: u64 = 512;
pub(crate) static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

static THREADS: LazyLock<u64> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, |n| n.get().min(8) as u64));

/// A block of a file that is not all zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) number: u64,
    pub(crate) hash: [u8; 16],
}

impl Block {
    pub(crate) fn offset(number: u64) -> u64 {
        number.saturating_mul(BLOCK_BYTES as u64)
    }

    /// Number of blocks in a file.
    pub(crate) fn count(size: u64) -> u64 {
        size.div_ceil(BLOCK_BYTES as u64)
    }

    /// `None` for zeros, which become a hole.
    pub(crate) fn of(number: u64, bytes: &[u8]) -> Option<Self> {
        (*bytes != ZEROS[..bytes.len()]).then(|| Self {
            number,
            hash: XxHash3_128::oneshot(bytes).to_le_bytes(),
        })
    }
}

/// A file with the size that it had when it was opened.
#[derive(Clone, Copy)]
pub(crate) struct Content<'a> {
    pub(crate) file: &'a File,
    pub(crate) size: u64,
}

impl Content<'_> {
    /// Reads blocks. What is missing because the file has shrunk reads as zeros.
    pub(crate) fn read(&self, blocks: &Range<u64>, buffer: &mut Vec<u8>) -> io::Result<()> {
        let start = Block::offset(blocks.start);
        let length = Block::offset(blocks.end)
            .min(self.size)
            .saturating_sub(start);
        buffer.resize(length as usize, 0);
        let mut done = 0;
        while done < buffer.len() {
            match self.file.read_at(&mut buffer[done..], start + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        buffer[done..].fill(0);
        Ok(())
    }

    /// The first block from a number on that is not in a hole.
    fn next_data(&self, number: u64) -> Option<u64> {
        match seek(self.file, SeekFrom::Data(Block::offset(number))) {
            Ok(offset) => Some(offset / BLOCK_BYTES as u64),
            Err(Errno::NXIO) => None,
            Err(_) => Some(number),
        }
    }

    /// Calls a function with runs of blocks that cover all but the holes of a range.
    pub(crate) fn read_runs(
        &self,
        blocks: Range<u64>,
        mut each: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut at, mut buffer) = (blocks.start, Vec::new());
        while at < blocks.end {
            let run = at..blocks.end.min(at + RUN_BLOCKS);
            self.read(&run, &mut buffer)?;
            each(at, &buffer)?;
            at = run.end;
            if at < blocks.end && buffer.ends_with(&ZEROS) {
                at = self.next_data(at).unwrap_or(blocks.end);
            }
        }
        Ok(())
    }

    pub(crate) fn hash_range(&self, range: Range<u64>) -> io::Result<Vec<Block>> {
        let mut blocks = Vec::new();
        self.read_runs(range, |first, bytes| {
            blocks.extend(hash_run(first, bytes).filter_map(|(_, block)| block));
            Ok(())
        })?;
        Ok(blocks)
    }

    /// Hashes a file that differs from an earlier version only in some ranges of bytes, which are in order, and in its size.
    pub(crate) fn hash_changes(
        &self,
        (old_size, old_blocks): (u64, &[Block]),
        mut changed: Vec<Range<u64>>,
    ) -> io::Result<Vec<Block>> {
        // The blocks between the ranges would be read ahead.
        fadvise(self.file, 0, None, Advice::Random)?;
        if old_size != self.size {
            let common = old_size.min(self.size);
            changed.retain(|bytes| bytes.start < common);
            changed.push(common..self.size);
        }
        let mut runs: Vec<Range<u64>> = Vec::new();
        for bytes in changed {
            let run = bytes.start / BLOCK_BYTES as u64..Block::count(bytes.end.min(self.size));
            match runs.last_mut() {
                Some(last) if run.start <= last.end => last.end = last.end.max(run.end),
                _ if run.is_empty() => {}
                _ => runs.push(run),
            }
        }
        let mut blocks = Patched::new(old_blocks.to_vec());
        for batch in runs.chunks(RUNS_IN_FLIGHT) {
            for run in batch {
                let length = NonZeroU64::new(Block::offset(RUN_BLOCKS.min(run.end - run.start)));
                fadvise(
                    self.file,
                    Block::offset(run.start),
                    length,
                    Advice::WillNeed,
                )?;
            }
            for run in batch {
                blocks.replace(run, self.hash_range(run.clone())?);
            }
        }
        Ok(blocks.finish(self.size))
    }

    /// Hashes all blocks. Containers may be frozen meanwhile, so a large file gets several threads.
    pub(crate) fn hash(&self) -> io::Result<Vec<Block>> {
        let count = Block::count(self.size);
        let threads = THREADS.min(count / BLOCKS_PER_THREAD).max(1);
        let part = |n: u64| count * n / threads..count * (n + 1) / threads;
        std::thread::scope(|scope| {
            let start = |n| {
                std::thread::Builder::new().spawn_scoped(scope, move || self.hash_range(part(n)))
            };
            let others: Vec<_> = (1..threads).map(start).collect::<io::Result<_>>()?;
            let mut blocks = self.hash_range(part(0))?;
            for other in others {
                let joined = other.join();
                blocks.extend(joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
            }
            Ok(blocks)
        })
    }
}

/// The numbers of the blocks in a run, each with its hash unless it is all zeros.
pub(crate) fn hash_run(first: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, Option<Block>)> {
    let numbered = (first..).zip(bytes.chunks(BLOCK_BYTES));
    numbered.map(|(number, bytes)| (number, Block::of(number, bytes)))
}

/// The runs of blocks in which a file of some size differs from an earlier version.
pub(crate) fn differing_runs(old: &[Block], new: &[Block], size: u64) -> Vec<Range<u64>> {
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    let mut runs: Vec<Range<u64>> = Vec::new();
    while let Some(number) = [old.peek(), new.peek()]
        .into_iter()
        .flatten()
        .map(|b| b.number)
        .min()
    {
        let is_next = |block: &&Block| block.number == number;
        if old.next_if(is_next) == new.next_if(is_next) || number >= Block::count(size) {
            continue;
        }
        match runs.last_mut() {
            Some(run) if run.end == number && run.end - run.start < RUN_BLOCKS => run.end += 1,
            _ => runs.push(number..number + 1),
        }
    }
    runs
}

/// The blocks of a file while some of them are replaced, in ascending order.
pub(crate) struct Patched {
    old: std::iter::Peekable<std::vec::IntoIter<Block>>,
    new: Vec<Block>,
}

impl Patched {
    pub(crate) fn new(old: Vec<Block>) -> Self {
        Self {
            new: Vec::with_capacity(old.len()),
            old: old.into_iter().peekable(),
        }
    }

    pub(crate) fn set(&mut self, number: u64, block: Option<Block>) {
        self.keep_before(number);
        self.old.next_if(|old| old.number == number);
        self.new.extend(block);
    }

    fn replace(&mut self, run: &Range<u64>, blocks: Vec<Block>) {
        self.keep_before(run.start);
        while self.old.next_if(|old| old.number < run.end).is_some() {}
        self.new.extend(blocks);
    }

    fn keep_before(&mut self, number: u64) {
        while let Some(block) = self.old.next_if(|old| old.number < number) {
            self.new.push(block);
        }
    }

    pub(crate) fn finish(mut self, size: u64) -> Vec<Block> {
        self.keep_before(Block::count(size));
        self.new
    }
}
