//! Reads the kernel's small files with few system calls, and parses their common formats.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Bytes that one read asks for.
const READ_BYTES: usize = 16 << 10;
/// The kernel fills a page with whole lines for each read. So a read that returns less than this has reached the end.
const FULL_READ_BYTES: usize = 3_500;
/// Largest file that is read. The longest is the table of mounts.
const MAX_FILE_BYTES: usize = 32 << 20;

/// A buffer for the contents of files.
#[derive(Debug, Default)]
pub(crate) struct Reader(Vec<u8>);

impl Reader {
    /// The content of a file, or `None` if it cannot be read.
    pub(crate) fn path(&mut self, path: &Path) -> Option<&str> {
        self.file(&File::open(path).ok()?)
    }

    /// The current content of a file that may be open.
    pub(crate) fn read(&mut self, source: Option<&Source>) -> Option<&str> {
        match source? {
            Source::Open(file) => self.file(file),
            Source::Closed(path) => self.path(path),
        }
    }

    fn file(&mut self, file: &File) -> Option<&str> {
        let mut length = 0;
        while length < MAX_FILE_BYTES {
            if self.0.len() < length + READ_BYTES {
                self.0.resize(length + READ_BYTES, 0);
            }
            let count = file.read_at(&mut self.0[length..], length as u64).ok()?;
            length += count;
            if count < FULL_READ_BYTES {
                break;
            }
        }
        let content = &mut self.0[..length];
        if std::str::from_utf8(content).is_err() {
            // Names of interfaces may have any bytes.
            let others = content.iter_mut().filter(|b| !b.is_ascii());
            others.for_each(|b| *b = b'?');
        }
        std::str::from_utf8(content).ok()
    }
}

/// A file that is read at each scrape.
#[derive(Debug)]
pub(crate) enum Source {
    /// It stays open, which saves two of three system calls.
    Open(File),
    /// It is opened each time.
    Closed(PathBuf),
}

impl Source {
    /// `None` if the file does not exist.
    pub(crate) fn new(path: PathBuf, keep_open: bool) -> Option<Self> {
        match File::open(&path) {
            Ok(file) if keep_open => Some(Self::Open(file)),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => None,
            _ => Some(Self::Closed(path)),
        }
    }
}

/// The number in a file with one line.
pub(crate) fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// The values of these keys in a file with lines of the form `key value`.
pub(crate) fn values<const N: usize>(text: &str, keys: [&str; N]) -> [Option<u64>; N] {
    let mut found = [None; N];
    for (key, rest) in text.lines().filter_map(|line| line.split_once(' ')) {
        if let Some(i) = keys.iter().position(|wanted| *wanted == key) {
            found[i] = rest.split_ascii_whitespace().next().and_then(number);
        }
    }
    found
}

/// Like [`values`], with 0 for those that are missing.
pub(crate) fn counts<const N: usize>(text: &str, keys: [&str; N]) -> [u64; N] {
    values(text, keys).map(Option::unwrap_or_default)
}

/// The first numbers in a line; 0 for those that are missing.
pub(crate) fn columns<const N: usize>(line: &str) -> [u64; N] {
    let mut words = line.split_ascii_whitespace();
    std::array::from_fn(|_| words.next().and_then(number).unwrap_or(0))
}

/// Converts clock ticks to nanoseconds. Linux reports 100 for each second, whatever its timer's frequency is.
pub(crate) fn ticks(count: u64) -> u64 {
    count.saturating_mul(10_000_000)
}
