//! Which node is the primary of a data set.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use super::DataSet;
use crate::NodeId;
use crate::model::desired::Stack;
use crate::model::protection::is_path;
use crate::support::hash;

/// A period with one primary. Each term is an object of its own that never changes, and the one with the highest epoch
/// counts. If it were one object, a late write by a former primary would win.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Term {
    /// Identifies the data through all of its terms. A volume that is created again has another one.
    pub lineage: String,
    /// Grows with each term of a lineage.
    pub epoch: u64,
    /// Id of the primary.
    pub node: NodeId,
    /// Name of the stack.
    pub stack: String,
    /// As in [`DataSet::members`].
    pub members: Vec<String>,
    /// When the term began.
    pub since: Millis,
    /// Whether it is of a [default copy](super::default_copies).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
}

impl Term {
    /// Name of its object.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}/{}", self.lineage, self.epoch)
    }

    /// Whether it is about a data set. A set whose members change begins a new lineage.
    #[must_use]
    pub fn is_of(&self, set: &DataSet) -> bool {
        self.stack == set.stack
            && self.is_default == set.protection.is_default()
            && DataSet::named(&set.members).eq(&self.members)
    }

    /// Whether its lineage has to end, because its stack no longer asks for copies of exactly these members. A stack that is
    /// down keeps its copies, unless one of all `sets` asks for copies of its volumes: the project has been renamed.
    #[must_use]
    pub fn is_obsolete(&self, stack: Option<&Stack>, sets: &[DataSet]) -> bool {
        if self.is_default {
            return super::default_copies::is_obsolete(self, stack, sets);
        }
        let wants_copies = |set: &DataSet| set.protection.standby() > 0;
        if let Some(stack) = stack {
            return !super::sets(stack)
                .iter()
                .any(|set| self.is_of(set) && wants_copies(set));
        }
        let is_ours = |member: &String| !is_path(member) && self.members.contains(member);
        sets.iter().any(|set| {
            set.stack != self.stack
                && wants_copies(set)
                && !set.protection.is_default()
                && set.members.iter().any(is_ours)
        })
    }

    /// The id of the snapshot in which its primary keeps the data after another node has taken over.
    #[must_use]
    pub fn former_data_id(&self) -> String {
        let id = hash::pair(hash::text(&self.lineage), self.epoch);
        format!("{:08x}", id as u32)
    }

    /// The term that follows.
    #[must_use]
    pub fn next(&self, epoch: u64, node: &NodeId, since: Millis) -> Self {
        Self {
            epoch,
            node: node.to_owned(),
            since,
            ..self.clone()
        }
    }
}

/// The current terms, by lineage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Terms(pub BTreeMap<String, Term>);

impl Terms {
    /// Picks the current ones from all stored terms. A lineage names a directory, so it has only letters and digits.
    pub fn new<'a>(all: impl IntoIterator<Item = &'a Term>) -> Self {
        let mut current: BTreeMap<String, Term> = BTreeMap::new();
        for term in all {
            let is_plain =
                !term.lineage.is_empty() && term.lineage.bytes().all(|b| b.is_ascii_alphanumeric());
            if is_plain
                && current
                    .get(&term.lineage)
                    .is_none_or(|known| known.epoch < term.epoch)
            {
                current.insert(term.lineage.clone(), term.clone());
            }
        }
        Self(current)
    }

    /// The term of a data set.
    #[must_use]
    pub fn of(&self, set: &DataSet) -> Option<&Term> {
        self.0.values().find(|term| term.is_of(set))
    }

    /// The terms that have a volume, or a path of a stack.
    pub fn with<'a>(&'a self, stack: &'a str, source: &'a str) -> impl Iterator<Item = &'a Term> {
        let is_in_scope = move |term: &&Term| term.stack == stack || !is_path(source);
        self.0
            .values()
            .filter(is_in_scope)
            .filter(|term| DataSet::overlaps(&term.members, source))
    }
}
