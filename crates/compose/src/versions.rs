//! Ranges of versions for the tags of images (`x-wharfie.updates.versions`).

use semver::{Version, VersionReq};

/// A range such as `16`, `1.2.x`, `^1.2` or `>=1.2, <3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VersionRange(VersionReq);

/// A tag that names a version, such as `v1.2.3-alpine` or `4.0.1-ls100`.
struct Tag<'a> {
    version: Version,
    /// The parts of the version, and then the counters of builds.
    numbers: Vec<u64>,
    /// The prefix, the number of parts, and the suffix without its counters. `1.2-alpine` is no successor of `1.1.7` or
    /// `1.1-slim`.
    form: (bool, usize, Vec<&'a str>),
}

/// Splits a counter of builds: LinuxServer's `ls100`, or the `r3` of Alpine and Bitnami.
fn counter(part: &str) -> Option<(&str, u64)> {
    let mut words = ["ls", "r"].into_iter();
    words.find_map(|word| Some((word, part.strip_prefix(word)?.parse().ok()?)))
}

impl<'a> Tag<'a> {
    fn parse(tag: &'a str) -> Option<Self> {
        let bare = tag.strip_prefix('v').unwrap_or(tag);
        let end = bare.find(|c: char| !c.is_ascii_digit() && c != '.');
        let (digits, suffix) = bare.split_at(end.unwrap_or(bare.len()));
        let mut numbers: Vec<u64> = digits
            .split('.')
            .map(|n| n.parse().ok())
            .collect::<Option<_>>()?;
        let part = |index: usize| numbers.get(index).copied().unwrap_or(0);
        let (version, parts) = (Version::new(part(0), part(1), part(2)), numbers.len());
        // LinuxServer puts the id of a commit between the version and its counter.
        let has_counter = suffix.split('-').any(|part| counter(part).is_some());
        let is_commit = |part: &str| {
            has_counter && part.len() >= 7 && part.bytes().all(|b| b.is_ascii_hexdigit())
        };
        let mut words = Vec::new();
        for part in suffix.split('-').filter(|part| !is_commit(part)) {
            let counter = counter(part);
            numbers.extend(counter.map(|(_, number)| number));
            words.push(counter.map_or(part, |(word, _)| word));
        }
        (parts <= 4).then_some(Self {
            version,
            numbers,
            form: (bare.len() < tag.len(), parts, words),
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
                && tag.numbers > running.numbers
                && self.0.matches(&tag.version)
        });
        let highest = higher.max_by(|a, b| a.0.numbers.cmp(&b.0.numbers));
        Some(highest.map_or(current, |(_, text)| text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_builds_are_part_of_the_version() {
        let tags = "4.0.1-ls99 4.0.1-ls101 4.0.2-ls102 4.0.2-ls103 4.1.0-rc1-ls104 5.0.0-ls105 4.0.14.2939-ls280 \
            1.41.3.9314-a0bfb8370-ls250 16.4.0-debian-12-r10 16.4.0-debian-13-r0 3.2-python3.12";
        for (range, current, expected) in [
            ("4", "4.0.1-ls100", "4.0.2-ls103"),
            ("4.0.1", "4.0.1-ls100", "4.0.1-ls101"),
            ("4", "4.0.9.2421-ls250", "4.0.14.2939-ls280"),
            (
                "1",
                "1.40.0.7998-c29d4c0c8-ls200",
                "1.41.3.9314-a0bfb8370-ls250",
            ),
            ("16", "16.4.0-debian-12-r9", "16.4.0-debian-12-r10"),
            ("3", "3.1-python3.11", "3.1-python3.11"),
        ] {
            let range = VersionRange::parse(range).unwrap();
            assert_eq!(range.newest(current, tags.split(' ')), Some(expected));
        }
    }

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
