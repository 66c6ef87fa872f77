//! Hands what is written to the disk piece by piece. Gigabytes at once would hold up the commits of a database, and push
//! its files out of the cache.

use std::collections::VecDeque;
use std::fs::File;
use std::num::NonZeroU64;
use std::ops::Range;

use rustix::fs::{Advice, fadvise};

const PIECE_BYTES: u64 = 2 << 20;
/// Number of pieces after which one is taken to be on the disk.
const PIECES_IN_FLIGHT: usize = 16;

/// Whether pieces stay in the page cache.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cache {
    Keep,
    Drop,
}

pub(crate) struct WriteBehind {
    cache: Cache,
    /// Where the current piece begins, and how much of it was written.
    start: u64,
    bytes: u64,
    in_flight: VecDeque<(File, Range<u64>)>,
}

/// Linux begins to write the dirty pages of the range, and drops the clean ones. The sync at the end reports any errors.
fn advise(file: &File, range: &Range<u64>) {
    let length = NonZeroU64::new(range.end.saturating_sub(range.start));
    let _ = fadvise(file, range.start, length, Advice::DontNeed);
}

impl WriteBehind {
    pub(crate) fn new(cache: Cache) -> Self {
        Self {
            cache,
            start: 0,
            bytes: 0,
            in_flight: VecDeque::new(),
        }
    }

    /// The rest of the previous file is left to the kernel, which writes small files faster together.
    pub(crate) fn begin_file(&mut self) {
        self.bytes = 0;
    }

    pub(crate) fn note(&mut self, file: &File, offset: u64, length: u64) {
        if self.bytes == 0 {
            self.start = offset;
        }
        self.bytes += length;
        if self.bytes < PIECE_BYTES {
            return;
        }
        let piece = self.start..offset + length;
        self.bytes = 0;
        advise(file, &piece);
        if self.cache == Cache::Drop {
            self.in_flight
                .extend(file.try_clone().map(|file| (file, piece)));
        }
        if self.in_flight.len() > PIECES_IN_FLIGHT
            && let Some((file, piece)) = self.in_flight.pop_front()
        {
            advise(&file, &piece);
        }
    }
}
