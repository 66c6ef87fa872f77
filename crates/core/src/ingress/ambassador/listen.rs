//! The clients that an ambassador accepts.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Ambassador, read_remote, read_target};
use crate::NodeId;
use crate::cluster::site::Vantage;
use crate::model::cidr;

/// The clients of an ambassador. Programs on the nodes, and ambassadors with a target `NAME@node`, always reach it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Listen {
    /// No others.
    Nodes,
    /// Those of the nodes at its site.
    Site,
    /// Those of all nodes.
    All,
}

impl Listen {
    /// The word in files and commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Site => "site",
            Self::All => "all",
        }
    }
}

impl std::str::FromStr for Listen {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::Nodes, Self::Site, Self::All].into_iter();
        all.find(|listen| listen.as_str() == text)
            .ok_or("write nodes, site or all")
    }
}

/// The names of the ambassadors that others forward to.
#[must_use]
pub fn far_ends(all: &BTreeMap<String, Ambassador>) -> BTreeSet<String> {
    let targets = all.values().flat_map(|near| &near.to);
    let far = targets.filter_map(|to| read_remote(to));
    far.map(|(name, _)| name.to_owned()).collect()
}

impl Ambassador {
    /// Gives a new ambassador the site of a node. A server on the loopback is not meant for other machines, so an ambassador for
    /// one is not either, unless it says so.
    pub fn place_at(&mut self, node: &NodeId) {
        node.clone_into(&mut self.site);
        let mut targets = self.to.iter().filter_map(|to| read_target(to).ok());
        let is_local = |server: &str| {
            server
                .rsplit_once(':')
                .is_some_and(|(host, _)| cidr::is_loopback(host))
        };
        if targets.any(|target| is_local(&target.service)) {
            self.listen.get_or_insert(Listen::Nodes);
        }
    }

    /// The clients that it accepts.
    #[must_use]
    pub fn clients(&self) -> Listen {
        match self.listen {
            Some(listen) => listen,
            None if self.site.is_empty() => Listen::All,
            None => Listen::Site,
        }
    }

    /// Whether a node accepts clients from other machines.
    #[must_use]
    pub fn is_open_at(&self, vantage: &Vantage) -> bool {
        match self.clients() {
            Listen::Nodes => false,
            Listen::Site => self.site.is_empty() || vantage.is_at_site_of(&self.site),
            Listen::All => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::ambassador::all;

    #[test]
    fn far_ends_and_ways_to_the_loopback_listen_to_nodes_only() {
        let new = |to: &str, listen| {
            let mut new = Ambassador {
                to: vec![to.to_owned()],
                listen,
                ..Ambassador::default()
            };
            new.place_at(&"nas".into());
            new
        };
        let added = [
            ("asks", new("127.0.0.1:1", Some(Listen::All))),
            ("far", new("shop/redis:1", None)),
            ("loopback", new("[::1]:1=3", None)),
            ("near", new("far@nas", None)),
        ];
        let all = all([], &added.map(|(name, one)| (name.to_owned(), one)).into());
        let open_at = |me: &str| {
            let mut vantage = Vantage {
                me: me.into(),
                ..Vantage::default()
            };
            vantage.neighbours.is_near.insert("nas".into(), false);
            let open = all.iter().filter(|(_, one)| one.is_open_at(&vantage));
            Vec::from_iter(open.map(|(name, _)| name.as_str()))
        };
        assert_eq!(open_at("nas"), ["asks", "near"]);
        assert_eq!(open_at("vps"), ["asks"]);
    }
}
