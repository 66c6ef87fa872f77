//! SELinux labels of the files that Wharfie mounts into containers. The Engine labels only mounts in the short syntax,
//! and a confined container may not read a file with the label of `/run`.

use std::path::Path;

use rustix::fs::{XattrFlags, lsetxattr};
use rustix::io::Errno;

use crate::Error;

const ATTRIBUTE: &str = "security.selinux";

/// Gives a file the mount label of a container, so that no other container can read it. An Engine without SELinux
/// reports an empty label.
pub(crate) fn label(path: &Path, mount_label: &str) -> Result<(), Error> {
    if mount_label.is_empty() {
        return Ok(());
    }
    match lsetxattr(path, ATTRIBUTE, mount_label.as_bytes(), XattrFlags::empty()) {
        // A file system that is mounted with `context=` has one label for all files.
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(e) => Err(Error::Local(format!(
            "cannot give {} the SELinux label {mount_label}: {e}; `ausearch -m avc` shows the denial",
            path.display()
        ))),
    }
}
