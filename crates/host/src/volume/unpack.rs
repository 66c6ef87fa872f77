//! Extracts a volume's archive into another volume.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

use super::pack::{MTIME_KEY, ROOT_NAME, XATTR_PREFIX};
use crate::archive::{about, device_number};

/// Size in bytes of the pieces in which files are read. A piece that only contains zeros becomes a
/// hole.
const PIECE_BYTES: usize = 64 << 10;

const SET_GROUP_ID: u32 = 0o2000;

/// Attributes that are set after a file's content was written.
#[derive(Debug)]
struct Attributes {
    owner: (u32, u32),
    mode: u32,
    time: (i64, i64),
    more: Vec<(String, Vec<u8>)>,
}

/// Extracts an archive into a directory, which gets the owner and mode from the archive. This
/// blocks the thread. Nothing is written outside the directory, whatever the archive says.
pub(super) fn unpack(root: &Path, archive: impl Read) -> io::Result<()> {
    let root = fs::canonicalize(root).map_err(about(root))?;
    let mut archive = tar::Archive::new(archive);
    // The attributes of directories are set after their contents are complete. Until then, their
    // times change, and default attributes would be inherited by new files.
    let mut directories = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let written = entry.path()?.into_owned();
        let done = destination(&root, &written).and_then(|path| {
            let attributes = Attributes::of(&mut entry)?;
            let kind = entry.header().entry_type();
            if kind == tar::EntryType::Directory {
                if path != root {
                    fs::create_dir(&path)?;
                }
                directories.push((path, attributes));
                return Ok(());
            }
            create_entry(&root, &path, kind, &mut entry)?;
            match kind {
                // A hard link shares the attributes of the other name.
                tar::EntryType::Link => Ok(()),
                _ => attributes.set(&path, kind == tar::EntryType::Symlink),
            }
        });
        let inside = written.strip_prefix(ROOT_NAME).unwrap_or(&written);
        done.map_err(about(&root.join(inside)))?;
    }
    for (path, attributes) in directories.iter().rev() {
        attributes.set(path, false).map_err(about(path))?;
    }
    // The old volume may be deleted after this, so the data must be on disk.
    Ok(rustix::fs::syncfs(File::open(&root)?)?)
}

fn failed(doing: &str, error: io::Error) -> io::Error {
    let hint = match Errno::from_io_error(&error) {
        Some(Errno::PERM) => {
            "; the agent may lack a privilege: check `systemctl cat wharfie` on that node for an old unit or a drop-in file"
        }
        _ => "",
    };
    io::Error::new(error.kind(), format!("cannot {doing}: {error}{hint}"))
}

/// The destination of an entry.
fn destination(root: &Path, written: &Path) -> io::Result<PathBuf> {
    let inside = written.strip_prefix(ROOT_NAME).map_err(io::Error::other)?;
    let plain = |c: Component| matches!(c, Component::Normal(_));
    if !inside.components().all(plain) {
        return Err(io::Error::other("it leads outside the volume"));
    }
    if inside.as_os_str().is_empty() {
        return Ok(root.to_owned());
    }
    let path = root.join(inside);
    let parent = path.parent().unwrap_or(root);
    // Only a link from the archive can lead to another place.
    if fs::canonicalize(parent)? != parent {
        return Err(io::Error::other("it leads outside the volume"));
    }
    Ok(path)
}

/// Creates an entry that is not a directory.
fn create_entry<R: Read>(
    root: &Path,
    path: &Path,
    kind: tar::EntryType,
    entry: &mut tar::Entry<'_, R>,
) -> io::Result<()> {
    let target = |entry: &tar::Entry<'_, R>| {
        let name = entry.link_name()?.map(|l| l.into_owned());
        name.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
    };
    match kind {
        tar::EntryType::Regular => {
            let mut file = File::options().write(true).create_new(true).open(path)?;
            copy_sparse(entry, &mut file)
        }
        tar::EntryType::Link => fs::hard_link(destination(root, &target(entry)?)?, path),
        tar::EntryType::Symlink => symlink(target(entry)?, path),
        tar::EntryType::Fifo | tar::EntryType::Char | tar::EntryType::Block => {
            let (kind, device) = match kind {
                tar::EntryType::Char => (FileType::CharacterDevice, device_number(entry.header())?),
                tar::EntryType::Block => (FileType::BlockDevice, device_number(entry.header())?),
                _ => (FileType::Fifo, 0),
            };
            let made = rustix::fs::mknodat(CWD, path, kind, Mode::from_raw_mode(0o600), device);
            made.map_err(|e| failed("create the device", e.into()))
        }
        other => Err(io::Error::other(format!("unsupported type {other:?}"))),
    }
}

/// Copies data, and leaves holes instead of zeros. A sparse file may be much larger than its data.
fn copy_sparse(from: &mut impl Read, to: &mut File) -> io::Result<()> {
    let mut buffer = vec![0_u8; PIECE_BYTES];
    let mut length = 0_u64;
    loop {
        let mut filled = 0;
        while filled < PIECE_BYTES {
            match from.read(&mut buffer[filled..])? {
                0 => break,
                count => filled += count,
            }
        }
        if filled == 0 {
            return to.set_len(length);
        }
        length += filled as u64;
        let piece = &buffer[..filled];
        if piece.iter().all(|b| *b == 0) {
            to.seek(SeekFrom::Start(length))?;
        } else {
            to.write_all(piece)?;
        }
    }
}

impl Attributes {
    fn of<R: Read>(entry: &mut tar::Entry<'_, R>) -> io::Result<Self> {
        let mut time = (
            i64::try_from(entry.header().mtime()?).unwrap_or(i64::MAX),
            0,
        );
        let mut more = Vec::new();
        for extension in entry.pax_extensions()?.into_iter().flatten() {
            let extension = extension?;
            let key = extension.key().map_err(io::Error::other)?;
            if let Some(name) = key.strip_prefix(XATTR_PREFIX) {
                more.push((name.to_owned(), extension.value_bytes().to_vec()));
            } else if key == MTIME_KEY {
                let value = extension.value().map_err(io::Error::other)?;
                let parts = value.split_once('.').unwrap_or((value, "0"));
                let read = |part: &str| part.parse::<i64>().map_err(io::Error::other);
                time = (read(parts.0)?, read(parts.1)?);
            }
        }
        let header = entry.header();
        let id = |id: u64| u32::try_from(id).map_err(io::Error::other);
        Ok(Self {
            owner: (id(header.uid()?)?, id(header.gid()?)?),
            mode: header.mode()? & 0o7777,
            time,
            more,
        })
    }

    /// The order matters: changing the owner clears mode bits and capabilities, and every change
    /// updates the time.
    fn set(&self, path: &Path, link: bool) -> io::Result<()> {
        lchown(path, Some(self.owner.0), Some(self.owner.1))
            .map_err(|e| failed("set its owner", e))?;
        if !link {
            self.set_mode(path)
                .map_err(|e| failed(&format!("set its mode to {:o}", self.mode), e))?;
        }
        for (name, value) in &self.more {
            rustix::fs::lsetxattr(path, name.as_str(), value, XattrFlags::empty())
                .map_err(|e| failed(&format!("set its attribute {name}"), e.into()))?;
        }
        let time = Timespec {
            tv_sec: self.time.0,
            tv_nsec: self.time.1,
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        let set = rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW);
        set.map_err(|e| failed("set its time", e.into()))
    }

    fn set_mode(&self, path: &Path) -> io::Result<()> {
        fs::set_permissions(path, Permissions::from_mode(self.mode))?;
        // Without CAP_FSETID the kernel leaves the bit out, and reports no error.
        if self.mode & SET_GROUP_ID != 0
            && fs::metadata(path)?.permissions().mode() & SET_GROUP_ID == 0
        {
            return Err(Errno::PERM.into());
        }
        Ok(())
    }
}
