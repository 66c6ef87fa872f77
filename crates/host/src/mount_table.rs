//! Finds the containers that mount a directory, without their Engine. See `proc_pid_mountinfo(5)`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// A line of a mount table.
#[derive(Debug, PartialEq, Eq)]
struct Mounted<'t> {
    device: &'t str,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    point: PathBuf,
}

fn parse(table: &str) -> impl Iterator<Item = Mounted<'_>> {
    let path = |field: &str| {
        let escapes = [
            ("\\040", " "),
            ("\\011", "\t"),
            ("\\012", "\n"),
            ("\\134", "\\"),
        ];
        let unescape = |text: String, (code, plain): &(&str, &str)| text.replace(code, plain);
        PathBuf::from(escapes.iter().fold(field.to_owned(), unescape))
    };
    table.lines().filter_map(move |line| {
        let mut fields = line.split(' ').skip(2);
        Some(Mounted {
            device: fields.next()?,
            root: path(fields.next()?),
            point: path(fields.next()?),
        })
    })
}

/// The device of a path without links, and the path within its file system.
fn locate<'t>(table: &'t str, path: &Path) -> Option<(&'t str, PathBuf)> {
    let above = parse(table).filter(|mount| path.starts_with(&mount.point));
    // Of equal ones this is the last, which covers the others.
    let mount = above.max_by_key(|mount| mount.point.components().count())?;
    Some((
        mount.device,
        mount.root.join(path.strip_prefix(&mount.point).ok()?),
    ))
}

/// Whether a process with a root directory of its own has one of some paths mounted, or a part of one. This blocks
/// the thread.
///
/// # Errors
/// A path does not exist, or the host's processes cannot be seen.
pub fn is_mounted_by_container(paths: &[PathBuf]) -> io::Result<bool> {
    let read = |process: &Path| {
        fs::read(process.join("mountinfo"))
            .map(|table| String::from_utf8_lossy(&table).into_owned())
    };
    let me = Path::new("/proc/self");
    let own_table = read(me)?;
    let mut places = Vec::new();
    for path in paths {
        places.push(locate(&own_table, &path.canonicalize()?).ok_or(io::ErrorKind::NotFound)?);
    }
    let mut seen = BTreeSet::from([fs::read_link(me.join("ns/mnt"))?]);
    for process in fs::read_dir("/proc")?.flatten().map(|entry| entry.path()) {
        // It may have ended, or be no process.
        let Ok(namespace) = fs::read_link(process.join("ns/mnt")) else {
            continue;
        };
        if seen.contains(&namespace) {
            continue;
        }
        let Ok(table) = read(&process) else { continue };
        seen.insert(namespace);
        // Services of systemd have copies of the host's own mounts.
        let is_of_host = |mount: &Mounted<'_>| parse(&own_table).any(|own| own == *mount);
        let has_data = |mount: &Mounted<'_>| {
            places
                .iter()
                .any(|(device, root)| mount.device == *device && mount.root.starts_with(root))
        };
        let has_host_root = parse(&table).any(|m| m.point == Path::new("/") && is_of_host(&m));
        if !has_host_root && parse(&table).any(|mount| has_data(&mount)) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_found_in_the_nearest_mount() {
        let table = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     21 20 8:2 / /srv/my\\040disk rw - ext4 /dev/sda2 rw\n\
                     22 21 8:3 /sub /srv/my\\040disk rw - btrfs /dev/sda3 rw\n";
        let found = |path: &str| locate(table, Path::new(path)).unwrap();
        assert_eq!(found("/srv/my"), ("8:1", "/srv/my".into()));
        assert_eq!(found("/srv/my disk/data"), ("8:3", "/sub/data".into()));
    }
}
