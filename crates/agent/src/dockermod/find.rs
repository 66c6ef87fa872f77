//! Finds a container on any node by its id, an id prefix, or its name.

/// A container in a node's report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ListedContainer {
    /// Index of the node.
    pub(super) node: usize,
    /// Id of the container.
    pub(super) id: String,
    /// Name, without a leading slash.
    pub(super) name: String,
}

/// Result of a search.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Match {
    /// Exactly one container matches.
    One(ListedContainer),
    /// No container matches.
    Nothing,
    /// More than one container matches.
    Several(Vec<ListedContainer>),
}

/// Finds the container with this id, else with this name, else with this id prefix.
pub(super) fn find_container(reference: &str, containers: &[ListedContainer]) -> Match {
    let name = reference.trim_start_matches('/');
    let rules: [&dyn Fn(&ListedContainer) -> bool; 3] =
        [&|c| c.id == reference, &|c| c.name == name, &|c| {
            c.id.starts_with(reference)
        }];
    for rule in rules {
        let mut fit: Vec<ListedContainer> =
            containers.iter().filter(|c| rule(c)).cloned().collect();
        // Two nodes may use the same Engine.
        fit.sort_by(|a, b| (&a.id, a.node).cmp(&(&b.id, b.node)));
        fit.dedup_by(|a, b| a.id == b.id);
        match fit.len() {
            0 => {}
            1 => return Match::One(fit.remove(0)),
            _ => return Match::Several(fit),
        }
    }
    Match::Nothing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn containers() -> Vec<ListedContainer> {
        let all = [
            (0, "abc1", "web"),
            (0, "abd2", "db"),
            (1, "bcd3", "web"),
            (1, "cde4", "abc"),
            (1, "abd2", "db"),
            (1, "ff", "x"),
            (1, "ff01", "y"),
        ];
        all.map(|(node, id, name)| ListedContainer {
            node,
            id: id.to_owned(),
            name: name.to_owned(),
        })
        .into()
    }

    fn ids(reference: &str) -> Vec<String> {
        match find_container(reference, &containers()) {
            Match::One(one) => vec![one.id],
            Match::Nothing => Vec::new(),
            Match::Several(several) => several.into_iter().map(|c| c.id).collect(),
        }
    }

    #[test]
    fn ids_names_and_prefixes() {
        assert_eq!(ids("abc1"), ["abc1"]);
        assert_eq!(ids("b"), ["bcd3"]);
        assert_eq!(ids("ab"), ["abc1", "abd2"]);
        assert_eq!(ids("/db"), ["abd2"], "two nodes with one Engine");
        assert_eq!(ids("web"), ["abc1", "bcd3"], "one name on two nodes");
        assert_eq!(
            ids("abc"),
            ["cde4"],
            "a name takes precedence over a prefix"
        );
        assert_eq!(ids("ff"), ["ff"], "an id takes precedence over a prefix");
        assert!(ids("nope").is_empty());
    }
}
