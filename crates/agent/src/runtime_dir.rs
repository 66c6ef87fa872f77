//! The directory of the agent's sockets.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Creates what is missing of the directory. The unit's umask must not apply: it would shut out `socket-group`.
pub(crate) fn create(dir: &Path) -> io::Result<()> {
    let missing = dir
        .ancestors()
        .take_while(|d| !d.as_os_str().is_empty() && !d.exists());
    let missing: Vec<&Path> = missing.collect();
    fs::create_dir_all(dir)?;
    let open = |dir| fs::set_permissions(dir, Permissions::from_mode(0o755));
    missing.into_iter().try_for_each(open)
}
