//! Decides where a copy goes. The rules are those of `docker cp`: like `cp -a`, with special
//! treatment of paths that end with `/.`.

use wharfie_core::Conflict;

/// The destination of a copy, and what exists there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    /// The path, with a trailing slash or `/.` if it was written that way.
    pub path: String,
    /// Whether the path exists.
    pub exists: bool,
    /// Whether it is a directory.
    pub directory: bool,
}

/// The directory in which an archive is extracted, and the name of its top-level entry there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyTarget {
    /// An existing directory.
    pub directory: String,
    /// New name of the top-level entry; `None` keeps its name.
    pub name: Option<String>,
}

/// Decides where a copy is placed.
///
/// # Errors
/// The reason why it cannot be copied there.
pub fn resolve_target(source_is_directory: bool, to: &Destination) -> Result<CopyTarget, Conflict> {
    if to.exists && to.directory {
        return Ok(CopyTarget {
            directory: to.path.clone(),
            name: None,
        });
    }
    if to.exists && source_is_directory {
        return Err(Conflict(format!(
            "{} is a file: a directory cannot be copied onto it",
            to.path
        )));
    }
    if !source_is_directory && means_directory(&to.path) {
        return Err(Conflict(format!("there is no directory {}", to.path)));
    }
    let (directory, name) = split(&to.path);
    Ok(CopyTarget {
        directory,
        name: Some(name),
    })
}

/// Whether a path is written as a directory.
pub(super) fn means_directory(path: &str) -> bool {
    path.ends_with('/') || last_component(path) == "."
}

fn last_component(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Splits a path into its parent and its last component, which is `.` for the contents of a
/// directory.
pub(super) fn split(path: &str) -> (String, String) {
    let mut clean = clean(path);
    if last_component(path) == "." && path != "." {
        clean = format!("{}/.", clean.trim_end_matches('/'));
    }
    match clean.rsplit_once('/') {
        Some(("", name)) => ("/".to_owned(), name.to_owned()),
        Some((parent, name)) => (parent.to_owned(), name.to_owned()),
        None => (".".to_owned(), clean),
    }
}

/// Removes `.`, `..` and doubled slashes from a path, without looking at the file system.
pub(super) fn clean(path: &str) -> String {
    let rooted = path.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|p| *p != "..") => {
                parts.pop();
            }
            ".." if rooted => {}
            part => parts.push(part),
        }
    }
    match (rooted, parts.is_empty()) {
        (true, _) => format!("/{}", parts.join("/")),
        (false, true) => ".".to_owned(),
        (false, false) => parts.join("/"),
    }
}

/// The path of a symbolic link's target. A relative target starts at the link's directory.
pub(super) fn link_target(link: &str, target: &str) -> String {
    if target.starts_with('/') {
        return clean(target);
    }
    let (parent, _) = split(&clean(link));
    clean(&format!("{parent}/{target}"))
}

/// The path of an archive entry at its destination. `content` means that the archive contains the
/// contents of a directory, so that its top-level entry has no name. `name` is the new name of the
/// top-level entry.
pub(super) fn renamed_entry(entry: &str, content: bool, name: Option<&str>) -> String {
    let entry = clean(&format!("/{entry}"));
    let entry = entry.trim_start_matches('/');
    // The new name "." places the contents in the directory itself.
    let name = match name {
        Some(".") => "",
        Some(name) => name,
        None => return entry.to_owned(),
    };
    let rest = match (content, entry.split_once('/')) {
        (true, _) => entry,
        (false, Some((_, rest))) => rest,
        (false, None) => "",
    };
    [name, rest]
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(path: &str, exists: bool, directory: bool) -> Destination {
        Destination {
            path: path.to_owned(),
            exists,
            directory,
        }
    }

    fn lands(source_is_directory: bool, to: Destination) -> Option<(String, Option<String>)> {
        let landing = resolve_target(source_is_directory, &to).ok()?;
        Some((landing.directory, landing.name))
    }

    fn at(directory: &str, name: Option<&str>) -> Option<(String, Option<String>)> {
        Some((directory.to_owned(), name.map(str::to_owned)))
    }

    #[test]
    fn targets_are_those_of_docker_cp() {
        for is_directory in [true, false] {
            let to = target("/tmp", true, true);
            assert_eq!(lands(is_directory, to), at("/tmp", None));
            let to = target("/tmp/new", false, false);
            assert_eq!(lands(is_directory, to), at("/tmp", Some("new")));
        }
        let file = target("/tmp/f", true, false);
        assert_eq!(lands(false, file.clone()), at("/tmp", Some("f")));
        assert_eq!(lands(true, file), None);
        let none = target("/tmp/new/", false, false);
        assert_eq!(lands(true, none.clone()), at("/tmp", Some("new")));
        assert_eq!(lands(false, none), None);
        assert_eq!(lands(false, target("/tmp/new/.", false, false)), None);
        assert_eq!(lands(false, target("f", false, false)), at(".", Some("f")));
        assert_eq!(lands(false, target("/f", false, false)), at("/", Some("f")));
    }

    #[test]
    fn paths_are_split() {
        for (path, parent, name) in [
            ("/a/b", "/a", "b"),
            ("/a/b/", "/a", "b"),
            ("/a/b/.", "/a/b", "."),
            ("/a", "/", "a"),
            ("/", "/", ""),
            ("/.", "/", "."),
            ("a", ".", "a"),
            ("a/../b", ".", "b"),
            (".", ".", "."),
            ("./", ".", "."),
            ("a/.", "a", "."),
        ] {
            assert_eq!(split(path), (parent.to_owned(), name.to_owned()), "{path}");
        }
        assert_eq!(clean("/../a//b/./c/.."), "/a/b");
        assert_eq!(clean("../a/../.."), "../..");
        assert_eq!(link_target("/a/link", "b"), "/a/b");
        assert_eq!(link_target("/a/link/", "../b"), "/b");
        assert_eq!(link_target("/a/link", "/x/"), "/x");
    }

    #[test]
    fn entries_are_renamed() {
        assert_eq!(renamed_entry("d/", false, None), "d");
        assert_eq!(renamed_entry("d/x", false, Some("new")), "new/x");
        assert_eq!(renamed_entry("d/", false, Some("new")), "new");
        assert_eq!(renamed_entry("./x", true, Some("new")), "new/x");
        assert_eq!(renamed_entry("./", true, Some("new")), "new");
        assert_eq!(renamed_entry("./x", true, None), "x");
        assert_eq!(renamed_entry("/x/y", true, None), "x/y");
        assert_eq!(renamed_entry("../../x", false, None), "x");
        assert_eq!(renamed_entry("d/x", false, Some(".")), "x");
    }
}
