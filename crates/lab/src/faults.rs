//! Faults of the LAN, and the nftables rules that cause them. This module has no side effects.
//!
//! The rules apply on the bridge between the hosts, like a broken switch. The interfaces of the
//! hosts stay up, and a host cannot detect why others do not answer.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use serde::{Deserialize, Serialize};

/// Direction of traffic, from the point of view of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// Packets to the host.
    In,
    /// Packets from the host.
    Out,
}

/// All current faults of a lab.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// Hosts and clients that are cut off from all others, by direction.
    pub cut: BTreeSet<(String, Direction)>,
    /// Ordered pairs: packets from the first do not reach the second.
    pub apart: BTreeSet<(String, String)>,
    /// Percentage of packets that are dropped, in each direction.
    pub loss: BTreeMap<String, u8>,
}

impl Faults {
    /// Cuts a host off in both directions.
    pub fn cut(&mut self, name: &str) {
        self.cut_one_way(name, Direction::In);
        self.cut_one_way(name, Direction::Out);
    }

    /// Cuts a host off in one direction.
    pub fn cut_one_way(&mut self, name: &str, direction: Direction) {
        self.cut.insert((name.to_owned(), direction));
    }

    /// Blocks traffic between two hosts in both directions. Others still reach both.
    pub fn block_both_ways(&mut self, one: &str, other: &str) {
        self.block(one, other);
        self.block(other, one);
    }

    /// Blocks traffic from one host to another.
    pub fn block(&mut self, from: &str, to: &str) {
        self.apart.insert((from.to_owned(), to.to_owned()));
    }

    /// Drops a percentage of a host's packets in each direction. 0 ends the fault.
    pub fn set_loss(&mut self, name: &str, percent: u8) {
        if percent == 0 {
            self.loss.remove(name);
        } else {
            self.loss.insert(name.to_owned(), percent.min(100));
        }
    }

    /// Removes all faults that involve a host.
    pub fn heal(&mut self, name: &str) {
        self.cut.retain(|(host, _)| host != name);
        self.apart.retain(|(from, to)| from != name && to != name);
        self.loss.remove(name);
    }

    /// Describes the faults of a host, for listings.
    pub fn describe(&self, name: &str) -> String {
        let mut words = Vec::new();
        let has = |direction| self.cut.contains(&(name.to_owned(), direction));
        match (has(Direction::In), has(Direction::Out)) {
            (true, true) => words.push("cut".to_owned()),
            (true, false) => words.push("cut in".to_owned()),
            (false, true) => words.push("cut out".to_owned()),
            (false, false) => {}
        }
        for (from, to) in &self.apart {
            if from == name {
                words.push(format!("does not reach {to}"));
            }
        }
        if let Some(percent) = self.loss.get(name) {
            words.push(format!("loses {percent} %"));
        }
        words.join(", ")
    }

    /// The complete nftables table. It replaces the previous one in a single transaction.
    pub(crate) fn ruleset(&self) -> String {
        const TABLE: &str = "table bridge wharfie_lab";
        let mut rules = String::new();
        for (name, direction) in &self.cut {
            let _ = writeln!(rules, "    {} drop", port(name, *direction));
        }
        if !self.apart.is_empty() {
            // With a rule for each pair, the two halves of 100 hosts would cost each packet 5,000 comparisons.
            let pairs = self.apart.iter();
            let pairs = Vec::from_iter(pairs.map(|(from, to)| format!("\"{from}\" . \"{to}\"")));
            let pairs = pairs.join(", ");
            let _ = writeln!(rules, "    iifname . oifname {{ {pairs} }} drop");
        }
        for (name, percent) in &self.loss {
            for direction in [Direction::In, Direction::Out] {
                let port = port(name, direction);
                let _ = writeln!(rules, "    {port} numgen random mod 100 < {percent} drop");
            }
        }
        // The bridge itself is the router. Traffic to it passes the input and output hooks, not
        // forward.
        let mut text = format!("{TABLE}\ndelete {TABLE}\n{TABLE} {{\n");
        for hook in ["forward", "input", "output"] {
            let _ = write!(
                text,
                "  chain {hook} {{\n    type filter hook {hook} priority 0\n{rules}  }}\n"
            );
        }
        text + "}\n"
    }
}

/// Matches traffic of a host at its port of the bridge. Packets that the host sends arrive there.
fn port(name: &str, direction: Direction) -> String {
    match direction {
        Direction::Out => format!("iifname \"{name}\""),
        Direction::In => format!("oifname \"{name}\""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_faults_no_rules() {
        let ruleset = Faults::default().ruleset();
        assert!(!ruleset.contains("drop"));
        assert!(ruleset.starts_with("table bridge wharfie_lab\ndelete table"));
    }

    #[test]
    fn each_fault_becomes_its_rule() {
        let mut faults = Faults::default();
        faults.cut_one_way("h1", Direction::Out);
        faults.block("h2", "h3");
        faults.set_loss("h2", 30);
        let ruleset = faults.ruleset();
        assert!(ruleset.contains("iifname \"h1\" drop"));
        assert!(!ruleset.contains("oifname \"h1\" drop"));
        assert!(ruleset.contains("iifname . oifname { \"h2\" . \"h3\" } drop"));
        assert!(ruleset.contains("oifname \"h2\" numgen random mod 100 < 30 drop"));
        assert_eq!(faults.describe("h2"), "does not reach h3, loses 30 %");
    }

    #[test]
    fn healing_removes_only_the_faults_of_the_host() {
        let mut faults = Faults::default();
        faults.cut("h1");
        faults.cut("h2");
        faults.block_both_ways("h1", "h3");
        faults.set_loss("h1", 5);
        faults.heal("h1");
        let mut expected = Faults::default();
        expected.cut("h2");
        assert_eq!(faults, expected);
    }
}
