//! A copy on the disk, and what keeps it usable after a crash.

use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::blocks::Content;
use crate::change::{Change, Sink};
use crate::files::{ignore_missing, remove, sync_file, sync_file_system};
use crate::index::{Entry, Kind, Output, Reader};
use crate::scan::{Scan, Source};
use crate::walk::open_below;
use crate::wire;
use crate::write_behind::Cache;
use crate::writer::Writer;

pub(crate) const INDEX: &str = "index";
pub(crate) const NEXT_INDEX: &str = "index.next";
/// The caller's description of a complete copy that is on the disk. Any other change of the copy removes it.
pub(crate) const LABEL: &str = "label";
pub(crate) const NEXT_LABEL: &str = "label.next";
/// Received changes that lead to the next index and label. Once this file exists, they count as applied.
pub(crate) const JOURNAL: &str = "journal";
/// Exists while the copy is not on the disk. Between changes it has the id of the boot.
const UNSYNCED: &str = "unsynced";

/// A copy of some trees in a directory. The caller sees to it that nothing else uses the directory meanwhile.
#[derive(Debug)]
pub struct Mirror {
    directory: PathBuf,
    pub(crate) data: PathBuf,
}

fn boot_id() -> io::Result<Vec<u8>> {
    fs::read("/proc/sys/kernel/random/boot_id")
}

fn ignore(_: &Change<'_>) -> io::Result<()> {
    Ok(())
}

impl Mirror {
    /// The directory that has the trees of the mirror in a directory.
    #[must_use]
    pub fn data_in(directory: &Path) -> PathBuf {
        directory.join("data")
    }

    /// The label of the mirror in a directory, if it has a complete copy.
    #[must_use]
    pub fn label_in(directory: &Path) -> Option<Vec<u8>> {
        let next = directory.join(JOURNAL).exists().then_some(NEXT_LABEL);
        let mut names = next.into_iter().chain([LABEL]);
        names.find_map(|name| fs::read(directory.join(name)).ok())
    }

    /// Opens or creates a mirror, and repairs it after a crash. That may read all of it.
    ///
    /// # Errors
    /// The disk fails, or is too full to finish a change.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let mirror = Self::open_around(directory, &Self::data_in(directory))?;
        // In another format, blocks may have another size.
        if mirror.file(JOURNAL).exists()
            && Reader::open(&mirror.file(NEXT_INDEX))
                .is_err_and(|e| e.kind() == ErrorKind::InvalidData)
        {
            mirror.distrust()?;
        }
        if mirror.file(JOURNAL).exists() {
            mirror.apply_journal()?;
        }
        if !mirror.is_trusted() || mirror.index().is_err() {
            mirror.read_again()?;
        }
        Ok(mirror)
    }

    /// Creates a mirror whose trees are in another directory. It does not survive a crash.
    ///
    /// # Errors
    /// The directories cannot be created.
    pub fn open_around(directory: &Path, data: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        fs::create_dir_all(data)?;
        Ok(Self {
            directory: directory.to_owned(),
            data: data.to_owned(),
        })
    }

    /// The path of a file or directory beside the trees. Callers may keep their own there.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(crate) fn index(&self) -> io::Result<Reader> {
        Reader::open(&self.file(INDEX))
    }

    /// Whether it has an index. Trees that were renamed into its directory have none, and only [`Self::as_scan`] finds them.
    #[must_use]
    pub fn has_index(&self) -> bool {
        self.file(INDEX).exists()
    }

    /// Size of the files, without holes.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn bytes(&self) -> io::Result<u64> {
        Ok(self.index()?.totals.bytes)
    }

    /// Changes the trees in place. `change` writes the next index.
    pub(crate) fn change<T>(&self, change: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let was_synced = !self.file(UNSYNCED).exists();
        remove(&self.file(LABEL))?;
        // ext4 writes a file to the disk at once if it was truncated to nothing, or renamed over another one.
        let marker = File::options()
            .create(true)
            .write(true)
            .truncate(false)
            .open(self.file(UNSYNCED))?;
        marker.set_len(1)?;
        if was_synced {
            sync_file(&self.directory)?;
        }
        let result = change()?;
        remove(&self.file(INDEX))?;
        fs::rename(self.file(NEXT_INDEX), self.file(INDEX))?;
        marker.write_all_at(&boot_id()?, 0)?;
        Ok(result)
    }

    /// Writes the copy to the disk.
    ///
    /// # Errors
    /// The disk fails.
    pub fn sync(&self) -> io::Result<()> {
        sync_file_system(&self.data)?;
        sync_file(&self.file(INDEX))?;
        remove(&self.file(UNSYNCED))?;
        sync_file(&self.directory)
    }

    /// A scan of the copy itself.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn as_scan(&self) -> io::Result<Scan> {
        let source = |entry: fs::DirEntry| Source {
            name: entry.file_name(),
            path: entry.path(),
        };
        let sources = fs::read_dir(&self.data)?.map(|entry| entry.map(source));
        Ok(Scan {
            sources: sources.collect::<io::Result<_>>()?,
            ..Scan::default()
        })
    }

    /// Makes the index describe what the directory has. The copy no longer counts as complete.
    fn read_again(&self) -> io::Result<()> {
        self.change(|| {
            let output = Output::create(&self.file(NEXT_INDEX))?;
            self.as_scan()?
                .run(Reader::default(), &mut ignore, Some(output))
                .map(drop)
        })
    }

    /// Makes the copy equal to the trees of a scan. Returns whether it may have differed.
    ///
    /// # Errors
    /// A tree cannot be read, or the disk is too full. The mirror has to be opened again then.
    pub fn update(&self, scan: &Scan) -> io::Result<bool> {
        self.change(|| {
            let base = self.index()?;
            let before = base.totals;
            let writer = Writer::open(&self.data)?.with_budget(&self.directory);
            let mut writer = writer.with_clones(self.file("clone"));
            // Later updates may run while containers are frozen, and often write the same blocks again.
            if base.peek().is_none() {
                writer = writer.with_write_behind(Cache::Keep);
            }
            let after = scan.run(
                base,
                &mut writer,
                Some(Output::create(&self.file(NEXT_INDEX))?),
            )?;
            writer.finish()?;
            Ok(after != before || after.has_unread_clones)
        })
    }

    /// Whether the stamps of all files show that an update would change nothing.
    ///
    /// # Errors
    /// A tree cannot be read.
    pub fn is_up_to_date(&self, scan: &Scan) -> io::Result<bool> {
        scan.matches(self.index()?)
    }

    /// Calls a function with a file of the copy.
    pub(crate) fn with_content<T>(
        root: &OwnedFd,
        entry: &Entry,
        read: impl FnOnce(Content<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let file = open_below(root, &entry.path)?;
        let size = match entry.kind {
            Kind::File { size } => size,
            _ => 0,
        };
        read(Content { file: &file, size })
    }

    /// Hashes the files that updates have cloned. Only then can the copy be sent or verified.
    ///
    /// # Errors
    /// The disk fails.
    pub fn hash_clones(&self) -> io::Result<()> {
        let mut index = self.index()?;
        if !index.totals.has_unread_clones {
            return Ok(());
        }
        let root = File::open(&self.data)?.into();
        self.change(|| {
            let mut output = Output::create(&self.file(NEXT_INDEX))?;
            while let Some(mut record) = index.pop()? {
                if record.blocks.is_none() {
                    record.blocks = Some(Self::with_content(&root, &record.entry, |content| {
                        content.hash()
                    })?);
                }
                output.push(&record)?;
            }
            output.finish().map(drop)
        })
    }

    /// Says that the trees may differ from the index. The copy no longer counts as complete, and is read again when the
    /// mirror is opened next.
    ///
    /// # Errors
    /// The disk fails.
    pub fn distrust(&self) -> io::Result<()> {
        remove(&self.file(JOURNAL))?;
        remove(&self.file(LABEL))?;
        File::create(self.file(UNSYNCED))?.sync_all()?;
        sync_file(&self.directory)
    }

    /// Whether the index describes the trees, as far as that is known.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        match fs::read(self.file(UNSYNCED)) {
            Ok(boot) => boot_id().is_ok_and(|current| current == boot),
            Err(e) => e.kind() == ErrorKind::NotFound,
        }
    }

    /// Applies the journal. A crash at any point leaves it to be applied again.
    pub(crate) fn apply_journal(&self) -> io::Result<()> {
        if self.file(NEXT_INDEX).exists() {
            let mut journal = BufReader::new(File::open(self.file(JOURNAL))?);
            let mut writer = Writer::open(&self.data)?.with_write_behind(Cache::Drop);
            let applied = wire::decode(&mut journal, &mut writer, &mut |_| Ok(()));
            if let Err(e) = applied.and_then(|_| writer.finish()) {
                // With more space it will work. Otherwise the copy or the journal is damaged.
                if e.kind() != ErrorKind::StorageFull {
                    self.distrust()?;
                }
                return Err(e);
            }
            sync_file_system(&self.data)?;
            fs::rename(self.file(NEXT_INDEX), self.file(INDEX))?;
        }
        ignore_missing(fs::rename(self.file(NEXT_LABEL), self.file(LABEL)))?;
        remove(&self.file(JOURNAL))?;
        sync_file(&self.directory)
    }
}

/// Makes a file or directory equal to another one, in place, and writes it to the disk. `scratch` is a directory for an
/// index.
///
/// # Errors
/// One of them cannot be read or written. The destination is partly changed then.
pub fn copy_over(from: &Path, to: &Path, scratch: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (to.parent(), to.file_name()) else {
        return Err(ErrorKind::InvalidInput.into());
    };
    let scan = |path: &Path| Scan {
        sources: vec![Source {
            name: name.to_owned(),
            path: path.to_owned(),
        }],
        ..Scan::default()
    };
    let index = scratch.join("copy.index");
    remove(&index)?;
    if to.exists() {
        scan(to).run(
            Reader::default(),
            &mut ignore,
            Some(Output::create(&index)?),
        )?;
    }
    let mut writer = Writer::open(parent)?;
    // Without reuse of files: the destination may have no hard links, or several file systems.
    let mut plain = |change: &Change<'_>| writer.apply(change);
    scan(from).run(Reader::open(&index)?, &mut plain, None)?;
    writer.finish()?;
    remove(&index)?;
    sync_file_system(if to.is_dir() { to } else { parent })
}
