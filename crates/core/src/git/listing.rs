//! Reads what `git` prints.

use std::collections::BTreeMap;

/// The answer of `git ls-remote --symref`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Heads {
    /// The branch that `HEAD` names; empty if it was not asked for.
    pub default: String,
    /// Ids of the commits, by branch.
    pub commits: BTreeMap<String, String>,
}

fn is_object_id(text: &str) -> bool {
    matches!(text.len(), 40 | 64) && text.bytes().all(|b| b.is_ascii_hexdigit())
}

impl Heads {
    /// Reads the branches, and skips all other lines.
    #[must_use]
    pub fn parse(output: &str) -> Self {
        let mut heads = Self::default();
        for (target, name) in output.lines().filter_map(|line| line.split_once('\t')) {
            match (
                target.strip_prefix("ref: refs/heads/"),
                name.strip_prefix("refs/heads/"),
            ) {
                (Some(branch), _) if name == "HEAD" => branch.clone_into(&mut heads.default),
                (_, Some(branch)) if is_object_id(target) => {
                    drop(heads.commits.insert(branch.to_owned(), target.to_owned()))
                }
                _ => {}
            }
        }
        heads
    }
}

/// The answer of `git ls-tree -r -l -z`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tree {
    /// Number of files.
    pub files: usize,
    /// Their size.
    pub bytes: u64,
    /// Ids of the commits of submodules, by path.
    pub submodules: BTreeMap<String, String>,
}

impl Tree {
    /// Adds up the entries.
    #[must_use]
    pub fn parse(output: &str) -> Self {
        let mut tree = Self::default();
        for (fields, path) in output
            .split('\0')
            .filter_map(|entry| entry.split_once('\t'))
        {
            tree.files += 1;
            match fields.split_whitespace().collect::<Vec<_>>()[..] {
                [_, "commit", id, _] if is_object_id(id) => {
                    drop(tree.submodules.insert(path.to_owned(), id.to_owned()))
                }
                [.., size] => tree.bytes = tree.bytes.saturating_add(size.parse().unwrap_or(0)),
                [] => {}
            }
        }
        tree
    }
}

/// The URLs of submodules by their paths, from the answer of `git config -z --list` for `.gitmodules`.
#[must_use]
pub fn submodule_urls(output: &str) -> BTreeMap<&str, &str> {
    let settings: BTreeMap<&str, &str> = output
        .split('\0')
        .filter_map(|entry| entry.split_once('\n'))
        .collect();
    let each = settings.iter().filter_map(|(key, path)| {
        let url = settings.get(format!("{}.url", key.strip_suffix(".path")?).as_str())?;
        Some((*path, *url))
    });
    each.collect()
}
