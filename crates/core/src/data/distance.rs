//! How far a repository is from the data that it protects, and so which loss it survives.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{DataSet, Problem};
use crate::model::cidr;
use crate::model::condition::Code;
use crate::model::protection::Backup;

/// The types of file systems that another host serves. Any other one counts as local.
#[rustfmt::skip]
const REMOTE_TYPES: [&str; 15] = [
    "9p", "ceph", "cifs", "fuse.ceph-fuse", "fuse.gcsfuse", "fuse.glusterfs", "fuse.juicefs", "fuse.rclone", "fuse.s3fs",
    "fuse.sshfs", "lustre", "nfs", "nfs4", "smb3", "virtiofs",
];

/// Where a repository is, as seen from a data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Distance {
    /// On the file system of a member.
    SameFileSystem,
    /// On another file system of the same host.
    SameHost,
    /// On another host.
    Remote,
}

/// The directory of a repository, if it is one.
#[must_use]
pub fn directory_of(repository: &str) -> Option<&Path> {
    let directory = repository.trim_start_matches("local:");
    directory.starts_with('/').then(|| Path::new(directory))
}

/// The device and the type of the file system with a path. Subvolumes of btrfs have the same device here, unlike in `stat`.
fn file_system<'t>(mountinfo: &'t str, path: &Path) -> Option<(&'t str, &'t str)> {
    let mounts = mountinfo.lines().filter_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let mut fields = mount.split(' ');
        let device = fields.nth(2)?;
        let point = fields.nth(1)?.replace("\\040", " ").replace("\\134", "\\");
        Some((point, device, source.split(' ').next()?))
    });
    let above = mounts.filter(|(point, ..)| path.starts_with(point));
    // Of several mounts at one point, this is the last.
    let (_, device, kind) = above.max_by_key(|(point, ..)| point.len())?;
    Some((device, kind))
}

impl Distance {
    /// Of a directory, by the text of `/proc/self/mountinfo`. No path may contain a link.
    #[must_use]
    pub fn of_directory(mountinfo: &str, directory: &Path, data: &[PathBuf]) -> Self {
        let own = file_system(mountinfo, directory);
        if data.iter().any(|path| file_system(mountinfo, path) == own) {
            Self::SameFileSystem
        } else if own.is_some_and(|(_, kind)| REMOTE_TYPES.contains(&kind)) {
            Self::Remote
        } else {
            Self::SameHost
        }
    }

    /// Of a repository that a server has.
    #[must_use]
    pub fn of_server(repository: &str) -> Self {
        let split = repository
            .split_once("://")
            .or_else(|| repository.split_once(':'));
        let address = split.map_or("", |(_, address)| address);
        let authority = address.split('/').next().unwrap_or_default();
        let host = authority.rsplit('@').next().unwrap_or_default();
        let end = if host.starts_with('[') { ']' } else { ':' };
        if cidr::is_loopback(host.split(end).next().unwrap_or_default()) {
            Self::SameHost
        } else {
            Self::Remote
        }
    }

    /// The problem of a set's backups at this distance. Another disk is enough for a single host, and beside a standby.
    #[must_use]
    pub fn problem(self, set: &DataSet, backup: &Backup, is_cluster: bool) -> Option<Problem> {
        let (place, loss) = match self {
            _ if backup.may_be_on_same_host => return None,
            Self::SameFileSystem => ("file system", "disk"),
            Self::SameHost if is_cluster && set.protection.standby() == 0 => ("host", "host"),
            Self::SameHost | Self::Remote => return None,
        };
        let name = set.name();
        let repository = &backup.repository;
        Some(Problem {
            code: Code::BackupMissing,
            text: format!(
                "{repository} is on the same {place} as {name}, so no backup survives the loss of that {loss}"
            ),
            fix: format!(
                "mount another {loss}'s storage there, or name another repository in `backup.to`. If this is meant, add `same-host: true` to `backup`"
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
20 1 0:30 /@ / rw shared:1 - btrfs /dev/sda2 rw
21 20 0:30 /@srv /srv rw - btrfs /dev/sda2 rw
22 20 8:17 / /mnt/my\\040disk rw - ext4 /dev/sdb1 rw
23 20 0:41 / /mnt/nas rw - autofs systemd-1 rw
24 23 0:52 / /mnt/nas rw - nfs4 nas:/backups rw
25 20 0:53 / /mnt/pool rw - fuse.mergerfs a:b rw
";

    #[test]
    fn only_a_file_system_of_another_host_is_remote() {
        for (directory, expected) in [
            ("/srv/backups", Distance::SameFileSystem),
            ("/mnt/nas2/shop", Distance::SameFileSystem),
            ("/mnt/my disk/shop", Distance::SameHost),
            ("/mnt/pool", Distance::SameHost),
            ("/mnt/nas/shop", Distance::Remote),
        ] {
            let data = ["/var/lib/docker".into()];
            let found = Distance::of_directory(MOUNTS, directory.as_ref(), &data);
            assert_eq!(found, expected, "{directory}");
        }
    }

    #[test]
    fn a_server_on_the_loopback_is_on_the_same_host() {
        for near in [
            "rest:http://127.0.0.1:8000/a",
            "sftp:me@localhost:/a",
            "s3:http://[::1]:9000/a",
        ] {
            assert_eq!(Distance::of_server(near), Distance::SameHost, "{near}");
        }
        for far in [
            "s3:s3.example.org/localhost",
            "sftp:localhost@nas:/a",
            "b2:shop:a",
        ] {
            assert_eq!(Distance::of_server(far), Distance::Remote, "{far}");
        }
    }
}
