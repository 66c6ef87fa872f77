//! Copies of the project's files that stand in for bind mounts. They do not come from Compose files.

use std::path::{Component, Path};

use serde::{Deserialize, Serialize};

use super::{Mount, MountKind, is_false};

/// Takes the place of the project's directory in mounts whose files are on no node. Nothing can exist below it, so a
/// node that does not know bundles mounts nothing of its host.
pub const DETACHED_DIR: &str = "/dev/null/project";

/// A copy of the file or directory that a read-only bind mount names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// SHA-256 of its archive, in hexadecimal digits.
    pub digest: String,
    /// Whether it replaced another bundle of the mount. The first one leaves the service's revision as it is.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_changed: bool,
}

/// Whether a text is a SHA-256 digest in lower-case hexadecimal digits.
#[must_use]
pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

impl Mount {
    /// Whether a copy can stand in for the source: the mount is read-only, and follows no other mounts of the host.
    #[must_use]
    pub fn can_be_copied(&self) -> bool {
        let propagation = self.bind.as_ref().map_or("", |bind| &bind.propagation);
        self.kind == MountKind::Bind
            && self.read_only
            && matches!(propagation, "" | "private" | "rprivate")
    }

    /// Whether the mount has a bundle, and names no path of a host.
    #[must_use]
    pub fn is_detached(&self) -> bool {
        let source = Path::new(&self.source);
        self.bundle.is_some()
            && self.can_be_copied()
            && source.starts_with(DETACHED_DIR)
            && !source.components().any(|part| part == Component::ParentDir)
            && !self.source.contains(':')
    }
}
