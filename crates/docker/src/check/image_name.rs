//! Names of images.

/// The repository of a name, as Engines list it: without the tag, the digest and `docker.io/library/`.
pub(crate) fn repository(name: &str) -> &str {
    split(name).0
}

/// The repository and the tag. The tag is `latest` if the name has none.
pub(crate) fn split(name: &str) -> (&str, &str) {
    let name = name.split('@').next().unwrap_or(name);
    let name = ["docker.io/", "index.docker.io/"]
        .iter()
        .find_map(|hub| name.strip_prefix(hub))
        .unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    name.rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .unwrap_or((name, "latest"))
}

/// The name that the parameters `repo` and `tag` give.
pub(crate) fn join(repo: &str, tag: &str) -> String {
    match tag {
        "" => repo.to_owned(),
        digest if digest.contains(':') => format!("{}@{digest}", repository(repo)),
        tag => format!("{}:{tag}", repository(repo)),
    }
}

/// Whether giving an image the name `new` changes what `used` stands for. An Engine prefers a name to the beginning of
/// an id, and reads `sha256:…` as a name too.
pub(crate) fn replaces(new: &str, used: &str) -> bool {
    split(new) == split(used)
}
