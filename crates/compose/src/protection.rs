//! Checks the texts in the settings for standby copies, snapshots and backups.

use crate::job::Schedule;
use crate::units::{parse_bytes, parse_duration};

const SECOND_NS: i64 = 1_000_000_000;
/// `mkfs.btrfs` needs about half of this.
const MIN_FILE_SYSTEM_BYTES: i64 = 256 << 20;
/// The prefixes of restic's back ends.
const BACK_ENDS: [&str; 9] = [
    "azure:", "b2:", "gs:", "local:/", "rclone:", "rest:", "s3:", "sftp:", "swift:",
];

pub(crate) fn is_interval(text: &str) -> bool {
    parse_duration(text).is_ok_and(|interval| interval >= SECOND_NS)
}

pub(crate) fn is_freeze(text: &str) -> bool {
    parse_duration(text).is_ok_and(|budget| (SECOND_NS / 1000..=600 * SECOND_NS).contains(&budget))
}

pub(crate) fn is_schedule(text: &str) -> bool {
    Schedule::parse(text, "").is_ok()
}

pub(crate) fn is_schedule_or_never(text: &str) -> bool {
    text == "never" || is_schedule(text)
}

pub(crate) fn is_file_system_size(text: &str) -> bool {
    parse_bytes(text).is_ok_and(|bytes| bytes >= MIN_FILE_SYSTEM_BYTES)
}

/// Whether a text begins like restic's name of a repository that is not a plain directory.
#[must_use]
pub fn has_back_end(text: &str) -> bool {
    BACK_ENDS.iter().any(|prefix| text.starts_with(prefix))
}

/// Whether a text names a repository, without a password: everybody who sees a stack sees its settings.
#[must_use]
pub fn is_repository(text: &str) -> bool {
    let authority = text
        .split_once("://")
        .and_then(|(_, rest)| rest.split('/').next());
    let user = authority.and_then(|authority| authority.rsplit_once('@'));
    let has_password = user.is_some_and(|(user, _)| user.contains(':'));
    (has_back_end(text) || text.starts_with('/'))
        && !has_password
        && !text.contains(char::is_control)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repositories_have_no_passwords() {
        for good in [
            "/mnt/backups",
            "s3:https://s3.example.org/a@b:c",
            "sftp:me@host:/srv",
            "sftp://me@host:22//srv",
        ] {
            assert!(is_repository(good), "{good}");
        }
        for wrong in [
            "",
            "backups",
            "https://example.org",
            "rest:https://me:secret@host/",
            "/a\nb",
        ] {
            assert!(!is_repository(wrong), "{wrong}");
        }
    }
}
