//! Stack files. Each change of a file counts as one `wharfie up`, so it wins over earlier commands and never over
//! later ones.

use serde::{Deserialize, Serialize};

/// Kind of the [`ClusterFile`] objects in the store. Their names are those of stacks.
pub const STACK_FILE: &str = "stack-file";
/// Number of versions that a [`ClusterFile`] lists.
const REMEMBERED_VERSIONS: usize = 20;

/// The stack that a file stands for unless it has a `name`. `None` for other files, such as the backups, locks and
/// drafts of editors.
#[must_use]
pub fn stack_of_file(file_name: &str) -> Option<String> {
    let lower = file_name.to_lowercase();
    let stem = lower.strip_suffix(".yaml").or(lower.strip_suffix(".yml"))?;
    (!lower.starts_with(['.', '#', '~'])).then(|| project_name(stem))
}

/// Drops the characters that project names cannot have, as docker compose does with the name of a directory.
#[must_use]
pub fn project_name(text: &str) -> String {
    let mut name = text.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    name.trim_start_matches(['_', '-']).to_owned()
}

/// The digests by which a node recognises a change of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fingerprint {
    /// Digest of the project. Other nodes compare it with theirs.
    pub version: String,
    /// Digest of the secrets and configs that come from variables. It never leaves the node.
    pub secrets: String,
}

/// The cluster's record of the files that were applied to a stack. It outlives a `down`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterFile {
    /// Versions, the latest first.
    pub versions: Vec<String>,
    /// Path of the latest version on the node that applied it.
    pub path: String,
}

impl ClusterFile {
    /// Records that a node applied a version.
    pub fn push(&mut self, version: &str, path: &str) {
        self.versions.retain(|v| v != version);
        self.versions.insert(0, version.to_owned());
        self.versions.truncate(REMEMBERED_VERSIONS);
        path.clone_into(&mut self.path);
    }
}

/// Whether a file needs an `up`. `applied` is the last version of the file that this node dealt with.
#[must_use]
pub fn needs_up(file: &Fingerprint, applied: Option<&Fingerprint>, cluster: &ClusterFile) -> bool {
    match applied {
        Some(applied) if applied.version == file.version => applied.secrets != file.secrets,
        // A change that is copied from host to host counts once.
        Some(_) => cluster.versions.first() != Some(&file.version),
        // A new host with an outdated file must not take the cluster back.
        None => !cluster.versions.contains(&file.version),
    }
}

/// The consequence of a removed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// Another node still has a file for the stack.
    LeaveToOthers,
    /// A node that may have one does not answer.
    Wait,
    /// The stack is taken down.
    Down,
    /// The stack is gone, or comes from another compose file by now. Only the records of the file are deleted.
    Forget,
}

/// Decides about a stack whose file was removed. `others` says for each other node whether it has a file for the
/// stack, if that is known. `is_from_file` is whether the stack exists and was last brought up from a stack file.
#[must_use]
pub fn removal(others: &[Option<bool>], is_from_file: bool) -> Removal {
    if others.contains(&Some(true)) {
        Removal::LeaveToOthers
    } else if !is_from_file {
        Removal::Forget
    } else if others.contains(&None) {
        Removal::Wait
    } else {
        Removal::Down
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(version: &str, secrets: &str) -> Fingerprint {
        Fingerprint {
            version: version.to_owned(),
            secrets: secrets.to_owned(),
        }
    }

    #[test]
    fn only_yaml_files_of_users_are_stacks() {
        assert_eq!(stack_of_file("shop.yaml").unwrap(), "shop");
        assert_eq!(stack_of_file("My Shop.YML").unwrap(), "myshop");
        for other in ["a.yaml~", ".#a.yaml", "#a.yaml#", "a.yml.bak", "._a.yaml"] {
            assert_eq!(stack_of_file(other), None, "{other}");
        }
    }

    #[test]
    fn each_change_counts_once_in_the_cluster() {
        let (old, new) = (file("1", ""), file("2", ""));
        let mut cluster = ClusterFile::default();
        assert!(needs_up(&old, None, &cluster));
        cluster.push("1", "");
        assert!(needs_up(&new, Some(&old), &cluster));
        cluster.push("2", "");
        assert!(!needs_up(&new, Some(&old), &cluster), "a copied change");
        assert!(!needs_up(&old, Some(&old), &cluster), "an unchanged file");
        assert!(!needs_up(&old, None, &cluster), "an outdated new host");
        assert!(needs_up(&old, Some(&new), &cluster), "a reverted change");
        assert!(needs_up(&file("2", "other"), Some(&new), &cluster));
    }

    #[test]
    fn a_stack_goes_down_only_with_its_last_file() {
        assert_eq!(removal(&[Some(false)], true), Removal::Down);
        assert_eq!(removal(&[None, Some(true)], true), Removal::LeaveToOthers);
        assert_eq!(removal(&[None, Some(false)], true), Removal::Wait);
        assert_eq!(removal(&[], false), Removal::Forget);
    }
}
