//! Ranges of versions for the tags of images (`x-wharfie.updates.versions`).

use semver::{Version, VersionReq};

/// A range such as `16`, `1.2.x`, `^1.2` or `>=1.2, <3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRange(VersionReq);

/// A tag that names a version, such as `v1.2.3-alpine`.
struct Tag<'a> {
    version: Version,
    /// The prefix, the number of parts, and the suffix. `1.2-alpine` is no successor of `1.1.7` or `1.1-slim`.
    form: (bool, usize, &'a str),
}

impl<'a> Tag<'a> {
    fn parse(tag: &'a str) -> Option<Self> {
        let bare = tag.strip_prefix('v').unwrap_or(tag);
        let end = bare.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (digits, suffix) = bare.split_at(end.unwrap_or(bare.len()));
        let numbers: Vec<u64> = digits
            .split('.')
            .map(|n| n.parse().ok())
            .collect::<Option<_>>()?;
        let part = |index: usize| numbers.get(index).copied().unwrap_or(0);
        (numbers.len() <= 3).then(|| Self {
            version: Version::new(part(0), part(1), part(2)),
            form: (bare.len() < tag.len(), numbers.len(), suffix),
        })
    }
}

impl VersionRange {
    /// Parses a range. Numbers alone stand for the versions that begin with them.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let is_bare = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let operator = if is_bare { "=" } else { "" };
        VersionReq::parse(&format!("{operator}{text}"))
            .ok()
            .map(Self)
    }

    /// Whether a tag is a version within the range.
    #[must_use]
    pub fn contains(&self, tag: &str) -> bool {
        Tag::parse(tag).is_some_and(|tag| self.0.matches(&tag.version))
    }

    /// The highest tag within the range that is written like `current`, or `current` if none is higher. `None` if
    /// `current` is not a version.
    pub fn newest<'a>(
        &self,
        current: &'a str,
        tags: impl IntoIterator<Item = &'a str>,
    ) -> Option<&'a str> {
        let running = Tag::parse(current)?;
        let tags = tags
            .into_iter()
            .filter_map(|text| Some((Tag::parse(text)?, text)));
        let higher = tags.filter(|(tag, _)| {
            tag.form == running.form
                && tag.version > running.version
                && self.0.matches(&tag.version)
        });
        let highest = higher.max_by(|a, b| a.0.version.cmp(&b.0.version));
        Some(highest.map_or(current, |(_, text)| text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_tag_has_the_form_of_the_current_one() {
        let tags = "latest 1 1.2 1.3 1.2.3 1.2.10 1.2.11-rc1 1.3.0 2.0.0 v1.2.20 1.2.4-alpine 1.2.3.4 1.2. 99999999999999999999.0.0";
        let newest = |range, current| {
            VersionRange::parse(range)
                .unwrap()
                .newest(current, tags.split(' '))
        };
        assert_eq!(newest("1.2", "1.2.3"), Some("1.2.10"));
        assert_eq!(newest("1.x", "1.2.3"), Some("1.3.0"));
        assert_eq!(newest("^1.2", "1.2"), Some("1.3"));
        assert_eq!(newest(">=1, <3", "1.2.3"), Some("2.0.0"));
        assert_eq!(newest("*", "v1.0.0"), Some("v1.2.20"));
        assert_eq!(newest("1", "1.2.3-alpine"), Some("1.2.4-alpine"));
        assert_eq!(newest("1.2", "1.9.0"), Some("1.9.0"));
        assert_eq!(newest("1", "latest"), None);
        assert_eq!(VersionRange::parse(""), None);
        assert_eq!(VersionRange::parse("newest"), None);
    }
}
