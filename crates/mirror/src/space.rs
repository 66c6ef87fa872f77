//! Keeps copies from filling a disk.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

/// A tenth of a file system stays free, but no more than this.
const MAX_RESERVE_BYTES: u64 = 10 << 30;
/// A twentieth of its inodes stays free.
const INODE_RESERVE_DIVISOR: u64 = 20;
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

/// How many bytes copies may still take on the file system with a path.
///
/// # Errors
/// The path does not exist.
pub fn spare_bytes(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    if disk.f_ffree < disk.f_files / INODE_RESERVE_DIVISOR {
        return Ok(0);
    }
    let reserve = MAX_RESERVE_BYTES.min(disk.f_blocks * disk.f_frsize / 10);
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(reserve))
}

/// How many bytes may be written until the file system with a path is full to some percent, as `df` counts them. 0 if its inodes are.
///
/// # Errors
/// The path does not exist.
pub fn bytes_below(path: &Path, percent: u64) -> io::Result<u64> {
    let disk = statvfs(path)?;
    if (disk.f_files - disk.f_ffree) / percent > disk.f_files / 100 {
        return Ok(0);
    }
    let used = disk.f_blocks - disk.f_bfree;
    Ok(((used + disk.f_bavail) * percent / 100).saturating_sub(used) * disk.f_frsize)
}

/// Fails unless some bytes can be written and the reserve stays free.
pub(crate) fn check(path: &Path, bytes: u64) -> io::Result<()> {
    if spare_bytes(path)? > bytes {
        return Ok(());
    }
    let text = format!(
        "the disk with {} is too full: copies leave a tenth of it free, or 10 GiB",
        path.display()
    );
    Err(io::Error::new(ErrorKind::StorageFull, text))
}

/// Checks the free space while something is written.
pub(crate) struct Budget {
    path: PathBuf,
    unchecked_bytes: u64,
}

impl Budget {
    pub(crate) fn new(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            unchecked_bytes: 0,
        }
    }

    pub(crate) fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked_bytes += bytes as u64;
        if self.unchecked_bytes < CHECK_INTERVAL_BYTES {
            return Ok(());
        }
        check(&self.path, std::mem::take(&mut self.unchecked_bytes))
    }
}
