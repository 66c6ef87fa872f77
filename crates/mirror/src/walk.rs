//! Walks a tree that a container may change meanwhile. Each name is looked up in an open directory, so a symbolic link
//! never leads out of the tree.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, fstat, open, openat, statat};
use rustix::io::Errno;

use crate::attributes::{At, fd_path};
use crate::files::about;
use crate::index::{invalid, names};

/// Deepest nesting of directories. Each level keeps a descriptor open.
const MAX_DEPTH: usize = 400;

/// An entry that a walk has found.
pub(crate) struct Found<'a> {
    pub(crate) at: At<'a>,
    pub(crate) path: &'a [u8],
    pub(crate) stat: Stat,
}

type Visit<'v> = dyn FnMut(&Found<'_>) -> io::Result<()> + 'v;

pub(crate) fn file_type(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}

pub(crate) fn open_directory(at: At<'_>) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    openat(at.directory, at.name, flags, Mode::empty())
}

/// Opens a regular file. `None` if something else has its name by now: opening a device or a pipe has side effects.
pub(crate) fn open_file(at: At<'_>, access: OFlags) -> io::Result<Option<(File, Stat)>> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = match openat(at.directory, at.name, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        handle => handle?,
    };
    let stat = fstat(&handle)?;
    if file_type(&stat) != FileType::RegularFile {
        return Ok(None);
    }
    let reopen = |flags| {
        open(
            fd_path(handle.as_fd()),
            flags | access | OFlags::CLOEXEC,
            Mode::empty(),
        )
    };
    // Only the owner and root may keep the time of access.
    let file = reopen(OFlags::NOATIME).or_else(|_| reopen(OFlags::empty()))?;
    Ok(Some((file.into(), stat)))
}

/// Opens a regular file below a root, to read it.
pub(crate) fn open_below(root: &OwnedFd, path: &[u8]) -> io::Result<File> {
    let open = || {
        let (directory, name) = open_parent(root, path)?;
        let directory = directory.as_fd();
        open_file(At { directory, name }, OFlags::RDONLY)?
            .ok_or_else(|| invalid("the file is missing"))
    };
    Ok(open().map_err(|e| invalid(about(path)(e)))?.0)
}

/// Opens the directory of a path below a root, and returns it with the last name.
pub(crate) fn open_parent<'p>(root: &OwnedFd, path: &'p [u8]) -> io::Result<(OwnedFd, &'p [u8])> {
    let mut parents = checked_names(path)?;
    let name = parents.next_back().unwrap_or_default();
    let mut directory = root.try_clone()?;
    for name in parents {
        let parent = directory;
        directory = open_directory(At {
            directory: parent.as_fd(),
            name,
        })?;
    }
    Ok((directory, name))
}

/// The names of a path, which another node may have sent.
pub(crate) fn checked_names(path: &[u8]) -> io::Result<impl DoubleEndedIterator<Item = &[u8]>> {
    if names(path).any(|name| matches!(name, b"" | b"." | b"..")) {
        return Err(invalid("the path leads out of the copy"));
    }
    Ok(names(path))
}

/// Visits a file, or a directory and all that it contains, in the order of an index. Paths begin with `name`.
pub(crate) fn walk(root: &Path, name: &[u8], visit: &mut Visit<'_>) -> io::Result<()> {
    let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", root.display()));
    // The Engine follows a link at the source of a mount too.
    let root = root.canonicalize().map_err(named)?;
    let (Some(parent), Some(own_name)) = (root.parent(), root.file_name()) else {
        return Err(named(ErrorKind::InvalidInput.into()));
    };
    let parent = File::open(parent).map_err(named)?;
    let at = At {
        directory: parent.as_fd(),
        name: own_name.as_bytes(),
    };
    descend(at, &mut name.to_vec(), 0, visit)
}

fn descend(at: At<'_>, path: &mut Vec<u8>, depth: usize, visit: &mut Visit<'_>) -> io::Result<()> {
    let Some((stat, directory)) = look_up(at, depth).map_err(about(path))? else {
        return Ok(());
    };
    visit(&Found { at, path, stat }).map_err(about(path))?;
    let Some(directory) = directory else {
        return Ok(());
    };
    let length = path.len();
    for name in sorted_names(&directory).map_err(about(path))? {
        path.push(b'/');
        path.extend_from_slice(&name);
        let at = At {
            directory: directory.as_fd(),
            name: &name,
        };
        descend(at, path, depth + 1, visit)?;
        path.truncate(length);
    }
    Ok(())
}

/// The state of an entry, and its descriptor if it is a directory. `None` if it has vanished, or is a socket.
fn look_up(at: At<'_>, depth: usize) -> io::Result<Option<(Stat, Option<OwnedFd>)>> {
    let stat = match statat(at.directory, at.name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) if depth > 0 => return Ok(None),
        stat => stat?,
    };
    match file_type(&stat) {
        FileType::Socket => Ok(None),
        FileType::Directory if depth > MAX_DEPTH => Err(invalid(format!(
            "directories are nested more than {MAX_DEPTH} levels deep"
        ))),
        FileType::Directory => match open_directory(at) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) if depth > 0 => Ok(None),
            directory => Ok(Some((stat, Some(directory?)))),
        },
        _ => Ok(Some((stat, None))),
    }
}

fn sorted_names(directory: &OwnedFd) -> io::Result<Vec<Box<[u8]>>> {
    let mut names = Vec::new();
    for entry in Dir::new(directory.try_clone()?)? {
        match entry?.file_name().to_bytes() {
            b"." | b".." => {}
            name => names.push(name.into()),
        }
    }
    names.sort_unstable();
    // A directory that changes while it is read may list a name twice.
    names.dedup();
    Ok(names)
}
