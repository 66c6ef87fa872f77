//! Writes and removes the installed files below a root directory.

use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use wharfie_client::failure::Failure;

use super::{Content, Item};

/// The effect of installing an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The file did not exist.
    New,
    /// The file existed with other content.
    Changed,
    /// The file is up to date.
    Same,
}

/// The location of a path below a root directory.
pub(crate) fn path_below(root: &Path, path: &Path) -> PathBuf {
    // Drop `..`, so that the path cannot leave the root.
    let inside = path
        .components()
        .filter(|c| matches!(c, Component::Normal(_)));
    root.join(inside.collect::<PathBuf>())
}

/// Installs an item below a root directory. With `dry` it only returns what would change.
pub(crate) fn put(root: &Path, item: &Item, dry: bool) -> Result<Outcome, Failure> {
    let target = path_below(root, &item.path);
    let outcome = compare_with(&target, &item.content)
        .map_err(|e| Failure::failed(format!("cannot read {}: {e}", target.display())))?;
    if dry || outcome == Outcome::Same {
        return Ok(outcome);
    }
    write(&target, &item.content)
        .map_err(|e| {
            Failure::failed(format!("cannot write {}: {e}", target.display()))
                .help("run as root, or install below a directory that you can write to with --root")
        })
        .map(|()| outcome)
}

fn compare_with(target: &Path, wanted: &Content) -> io::Result<Outcome> {
    let existing = match fs::symlink_metadata(target) {
        Ok(existing) => existing,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Outcome::New),
        Err(e) => return Err(e),
    };
    let mode = existing.permissions().mode() & 0o777;
    let same = match wanted {
        Content::File(content) => {
            existing.is_file() && mode == 0o644 && fs::read(target)? == *content
        }
        Content::Symlink(to) => existing.is_symlink() && fs::read_link(target)? == *to,
        Content::Program(from) => {
            // The running program may be the installed one.
            existing.is_file()
                && (fs::canonicalize(from)? == fs::canonicalize(target)?
                    || mode == 0o755 && fs::read(from)? == fs::read(target)?)
        }
    };
    Ok(if same {
        Outcome::Same
    } else {
        Outcome::Changed
    })
}

/// Writes to a temporary file beside the target and renames it. The target is complete at any
/// time, and a running program can be replaced.
fn write(target: &Path, content: &Content) -> io::Result<()> {
    let (Some(dir), Some(name)) = (target.parent(), target.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    fs::create_dir_all(dir)?;
    let part = dir.join(format!(
        ".{}.{}",
        name.to_string_lossy(),
        std::process::id()
    ));
    let mode = |mode| fs::set_permissions(&part, fs::Permissions::from_mode(mode));
    let made = match content {
        Content::File(bytes) => fs::write(&part, bytes).and_then(|()| mode(0o644)),
        Content::Program(from) => fs::copy(from, &part).and_then(|_| mode(0o755)),
        Content::Symlink(to) => symlink(to, &part),
    };
    made.and_then(|()| fs::rename(&part, target))
        .inspect_err(|_| {
            let _ = fs::remove_file(&part); // it may not exist
        })
}

/// Removes a file, and its directory if that is Wharfie's own and now empty. Returns whether the
/// file existed.
pub(crate) fn remove(root: &Path, path: &Path, dry: bool) -> Result<bool, Failure> {
    let target = path_below(root, path);
    if fs::symlink_metadata(&target).is_err() {
        return Ok(false);
    }
    if !dry {
        fs::remove_file(&target).map_err(|e| {
            Failure::failed(format!("cannot remove {}: {e}", target.display())).help("run as root")
        })?;
        let own = ["wharfie", "wharfie.service.d", "wharfie-boot.service.d"];
        let is_own = |dir: &&Path| own.iter().any(|name| dir.ends_with(name));
        if let Some(dir) = target.parent().filter(is_own) {
            let _ = fs::remove_dir(dir); // fails if it contains other files
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_below_the_root() {
        let below_root = |path| path_below(Path::new("/root"), Path::new(path));
        assert_eq!(below_root("/etc/x"), Path::new("/root/etc/x"));
        assert_eq!(below_root("/../../etc/x"), Path::new("/root/etc/x"));
    }
}
