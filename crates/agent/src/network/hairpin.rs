//! Lets tasks reach their own published ports.

use std::collections::BTreeSet;

use wharfie_hostnet::{Error, Namespace, VethPair, enable_hairpin};

/// The veth pairs whose bridge ports are in hairpin mode. Only tasks with published ports get it, since a
/// container then also receives its own broadcasts.
#[derive(Default)]
pub(super) struct Hairpins(BTreeSet<VethPair>);

impl Hairpins {
    /// Enables hairpin mode for the pairs that are new.
    pub(super) fn apply(&mut self, pairs: BTreeSet<VethPair>) -> Result<(), Error> {
        let new: Vec<VethPair> = pairs.difference(&self.0).copied().collect();
        if !new.is_empty() {
            enable_hairpin(&Namespace::here()?, &new)?;
        }
        self.0 = pairs;
        Ok(())
    }
}
