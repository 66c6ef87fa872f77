//! Packs the contents of a volume into an archive. Equal contents always result in equal archives,
//! so archiving the copy again shows whether it is complete.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::archive::{about, append, header_of, walk};

/// Name of the volume's root directory in the archive.
pub(super) const ROOT_NAME: &str = "v";
/// Prefix for extended attributes in an archive, as GNU tar writes them.
pub(super) const XATTR_PREFIX: &str = "SCHILY.xattr.";
/// Key for a file's modification time, if it does not fit into the seconds of the header.
pub(super) const MTIME_KEY: &str = "mtime";

/// Attributes that belong to the host, not to the contents.
const HOST_ATTRIBUTES: [&str; 2] = ["security.selinux", "system.nfs4_acl"];

/// Archives a directory with all its contents. This blocks the thread. Sockets are skipped: an
/// archive cannot contain them, and a moved socket has no listener.
pub(super) fn pack(root: &Path, writer: impl Write) -> io::Result<()> {
    let mut volume = VolumeArchive {
        archive: tar::Builder::new(writer),
        links: HashMap::new(),
    };
    walk(root, Path::new(ROOT_NAME), &mut |path, name, meta| {
        volume.append(path, name, meta)
    })?;
    volume.archive.into_inner()?.flush()
}

/// Total size of all files in a directory in bytes. This blocks the thread.
pub(super) fn size(root: &Path) -> io::Result<u64> {
    let mut all = 0;
    for entry in fs::read_dir(root).map_err(about(root))? {
        let entry = entry.map_err(about(root))?;
        let meta = entry.metadata().map_err(about(&entry.path()))?;
        if meta.is_dir() {
            all += size(&entry.path())?;
        } else if meta.is_file() {
            all += meta.len();
        }
    }
    Ok(all)
}

struct VolumeArchive<W: Write> {
    archive: tar::Builder<W>,
    /// Files with several hard links, by device and inode: their first name in the archive.
    links: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> VolumeArchive<W> {
    fn append(&mut self, path: &Path, name: &Path, meta: &Metadata) -> io::Result<()> {
        if meta.file_type().is_socket() {
            return Ok(());
        }
        let mut header = header_of(meta);
        if !meta.is_dir() && meta.nlink() > 1 {
            let number = (meta.dev(), meta.ino());
            if let Some(first) = self.links.get(&number) {
                header.set_entry_type(tar::EntryType::Link);
                return self.archive.append_link(&mut header, name, first);
            }
            self.links.insert(number, name.to_owned());
        }
        self.extensions(path, meta)?;
        append(&mut self.archive, header, path, name, meta)
    }

    /// Writes the attributes that do not fit into the header.
    fn extensions(&mut self, path: &Path, meta: &Metadata) -> io::Result<()> {
        let mut all = Vec::new();
        if meta.mtime() < 0 || meta.mtime_nsec() != 0 {
            let time = format!("{}.{:09}", meta.mtime(), meta.mtime_nsec());
            all.push((MTIME_KEY.to_owned(), time.into_bytes()));
        }
        for (name, value) in attributes(path)? {
            all.push((format!("{XATTR_PREFIX}{name}"), value));
        }
        if all.is_empty() {
            return Ok(());
        }
        let each = all.iter().map(|(k, v)| (k.as_str(), v.as_slice()));
        self.archive.append_pax_extensions(each)
    }
}

/// Extended attributes of a file, sorted by name. Those of a link are read from the link itself.
pub(super) fn attributes(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let size = match rustix::fs::llistxattr_query(path) {
        Ok(size) => size,
        // The file system does not support extended attributes.
        Err(Errno::OPNOTSUPP) => 0,
        Err(e) => return Err(e.into()),
    };
    if size == 0 {
        return Ok(Vec::new());
    }
    let mut names = vec![0_u8; size];
    let size = rustix::fs::llistxattr(path, &mut names[..])?;
    names.truncate(size);
    let mut all = Vec::new();
    for name in names.split(|b| *b == 0).filter(|n| !n.is_empty()) {
        let text = std::str::from_utf8(name)
            .ok()
            .filter(|t| !t.contains('='))
            .ok_or_else(|| {
                let name = String::from_utf8_lossy(name);
                io::Error::other(format!("its attribute {name:?} cannot be archived"))
            })?;
        if HOST_ATTRIBUTES.contains(&text) {
            continue;
        }
        let name = std::ffi::OsStr::from_bytes(name);
        let size = rustix::fs::lgetxattr_query(path, name)?;
        let mut value = vec![0_u8; size];
        if size > 0 {
            let size = rustix::fs::lgetxattr(path, name, &mut value[..])?;
            value.truncate(size);
        }
        all.push((text.to_owned(), value));
    }
    all.sort();
    Ok(all)
}
