//! Finds the changes of a file between two snapshots of btrfs, without reading it.
//!
//! btrfs never overwrites data that a snapshot has. So two snapshots that exist have the same bytes wherever they refer to the
//! same place on the disk.
//!
//! The formats are those of `linux/btrfs.h` and `linux/btrfs_tree.h`. FIEMAP would tell the same, but it also looks up who
//! shares each extent, which takes longer.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use rustix::fs::fstatfs;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use crate::index::read_array;

pub(crate) const BTRFS_MAGIC: u32 = 0x9123_683E;
const TREE_SEARCH: Opcode = opcode::read_write::<Search>(0x94, 17);
/// The type of the items that describe the extents of a file.
const EXTENT_DATA: u32 = 108;
/// Kinds of such items. The third one holds a tiny file itself.
const REGULAR: u8 = 1;
const PREALLOCATED: u8 = 2;

/// `struct btrfs_ioctl_search_args`. Each pair is a minimum and a maximum.
#[repr(C)]
struct Search {
    /// 0 is the subvolume of the file.
    tree: u64,
    inodes: [u64; 2],
    offsets: [u64; 2],
    transactions: [u64; 2],
    types: [u32; 2],
    count: u32,
    unused: [u32; 9],
    found: [u8; 3992],
}

const _: () = assert!(size_of::<Search>() == 4096);

/// Identifies the data of an extent. It stays the same for the pieces of one that is split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Origin {
    generation: u64,
    address: u64,
    /// The offset in the file that the beginning of the data on the disk would have.
    start: u64,
}

/// A part of a file that is no hole.
#[derive(Debug, Clone)]
struct Extent {
    bytes: Range<u64>,
    origin: Origin,
}

/// Reads a `struct btrfs_file_extent_item`. `None` if it reads as zeros.
fn parse_extent(offset: u64, mut item: &[u8]) -> io::Result<Option<Extent>> {
    let generation = u64::from_le_bytes(read_array(&mut item)?);
    let [.., kind] = read_array::<13>(&mut item)?;
    if kind != REGULAR && kind != PREALLOCATED {
        return Err(ErrorKind::Unsupported.into());
    }
    let mut number = || read_array(&mut item).map(u64::from_le_bytes);
    let [address, _, skipped, length] = [number()?, number()?, number()?, number()?];
    Ok((kind == REGULAR && address != 0).then(|| Extent {
        bytes: offset..offset.saturating_add(length),
        origin: Origin {
            generation,
            address,
            start: offset.wrapping_sub(skipped),
        },
    }))
}

/// The extents of a file, in order.
struct Extents<'f> {
    file: &'f File,
    inode: u64,
    /// Where the next search begins, unless the end was reached.
    offset: Option<u64>,
    found: VecDeque<Extent>,
}

impl<'f> Extents<'f> {
    fn of(file: &'f File) -> io::Result<Self> {
        if fstatfs(file)?.f_type as u32 != BTRFS_MAGIC {
            return Err(ErrorKind::Unsupported.into());
        }
        Ok(Self {
            file,
            inode: file.metadata()?.ino(),
            offset: Some(0),
            found: VecDeque::new(),
        })
    }

    fn search(&mut self, from: u64) -> io::Result<()> {
        let mut search = Search {
            tree: 0,
            inodes: [self.inode; 2],
            offsets: [from, u64::MAX],
            transactions: [0, u64::MAX],
            types: [EXTENT_DATA; 2],
            count: u32::MAX,
            unused: [0; _],
            found: [0; _],
        };
        // SAFETY: the file is on btrfs, whose ioctl reads and writes one `Search`. All bytes are valid for that.
        #[allow(unsafe_code)]
        unsafe {
            ioctl(self.file, Updater::<TREE_SEARCH, Search>::new(&mut search))?;
        }
        self.offset = None;
        let mut rest = search.found.as_slice();
        for _ in 0..search.count {
            // `struct btrfs_ioctl_search_header`, which has the host's byte order.
            let _transaction_and_inode = read_array::<16>(&mut rest)?;
            let offset = u64::from_ne_bytes(read_array(&mut rest)?);
            let _type = read_array::<4>(&mut rest)?;
            let length = u32::from_ne_bytes(read_array(&mut rest)?);
            let item = rest.split_off(..length as usize);
            self.found
                .extend(parse_extent(offset, item.ok_or(ErrorKind::InvalidData)?)?);
            self.offset = offset.checked_add(1);
        }
        Ok(())
    }
}

impl Iterator for Extents<'_> {
    type Item = io::Result<Extent>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.found.is_empty() {
            if let Err(e) = self.search(self.offset?) {
                return Some(Err(e));
            }
        }
        self.found.pop_front().map(Ok)
    }
}

/// The origin of a byte, and the offset up to which that holds. `next` is the first extent that ends after the byte.
fn origin_at(offset: u64, next: Option<&Extent>) -> (Option<Origin>, u64) {
    match next {
        Some(next) if next.bytes.start <= offset => (Some(next.origin), next.bytes.end),
        Some(next) => (None, next.bytes.start),
        None => (None, u64::MAX),
    }
}

fn differences(
    mut old: impl Iterator<Item = io::Result<Extent>>,
    mut new: impl Iterator<Item = io::Result<Extent>>,
) -> io::Result<Vec<Range<u64>>> {
    let mut next = [old.next().transpose()?, new.next().transpose()?];
    let (mut offset, mut changed) = (0, Vec::new());
    while next.iter().any(Option::is_some) {
        let (before, old_end) = origin_at(offset, next[0].as_ref());
        let (after, new_end) = origin_at(offset, next[1].as_ref());
        let end = old_end.min(new_end);
        if before != after {
            changed.push(offset..end);
        }
        offset = end;
        let is_passed = |next: &Option<Extent>| next.as_ref().is_some_and(|e| e.bytes.end <= end);
        if is_passed(&next[0]) {
            next[0] = old.next().transpose()?;
        }
        if is_passed(&next[1]) {
            next[1] = new.next().transpose()?;
        }
    }
    Ok(changed)
}

/// The ranges of bytes in which two files may differ, in order. Both are in read-only snapshots of one file system. Fails if
/// that is not btrfs, or without `CAP_SYS_ADMIN`.
pub(crate) fn changed_bytes(old: &File, new: &File) -> io::Result<Vec<Range<u64>>> {
    differences(Extents::of(old)?, Extents::of(new)?)
}
