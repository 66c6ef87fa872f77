//! Keeps rules of ours in the chains of other programs.

use super::super::netlink::Socket;
use super::super::{Error, Namespace};
use super::batch;
use super::change::Op;
use super::expr::Verdict;
use super::listing::{ListedRule, ListedTable, list_rules};
use super::rule::Rule;
use super::table::TableId;
use super::{MARK, connect};

/// Our rule in another program's chain. `note` is the beginning of the rule's comment and
/// identifies it: the chain may contain other rules of ours.
pub(crate) struct ForeignRule {
    socket: Socket,
    table: TableId<'static>,
    chain: &'static str,
    note: &'static str,
    goes_first: bool,
}

/// Whether the rule is ours, with any note.
fn is_ours(rule: &ListedRule) -> bool {
    rule.comment.contains(&format!("({MARK} "))
}

impl ForeignRule {
    pub(crate) fn open(
        namespace: &Namespace,
        table: TableId<'static>,
        chain: &'static str,
        note: &'static str,
    ) -> Result<Self, Error> {
        let socket = connect(namespace)?;
        Ok(Self {
            socket,
            table,
            chain,
            note,
            goes_first: false,
        })
    }

    /// Puts the rule before those of the other program.
    pub(crate) fn first(mut self) -> Self {
        self.goes_first = true;
        self
    }

    fn has_note(&self, rule: &ListedRule) -> bool {
        rule.comment.starts_with(&format!("{} ({MARK} ", self.note))
    }

    /// Counts the rules with this note in the chain.
    pub(crate) fn count(&mut self) -> Result<usize, Error> {
        let rules = list_rules(&mut self.socket, self.table, self.chain)?;
        let rules = rules.iter().flatten();
        Ok(rules.filter(|rule| self.has_note(rule)).count())
    }

    /// Makes the chain contain the rule exactly once, and no other rule with this note. Unless
    /// it goes [first](Self::first), it goes after all rules of other programs, except a last one that
    /// only returns. `None` removes it. Returns whether the chain exists.
    pub(crate) fn set(&mut self, desired: Option<&Rule>) -> Result<bool, Error> {
        let Some(rules) = list_rules(&mut self.socket, self.table, self.chain)? else {
            return Ok(false);
        };
        let mut others = rules.iter().enumerate().filter(|(_, rule)| !is_ours(rule));
        let only_returns = |(_, rule): &(usize, &ListedRule)| rule.always == Some(Verdict::Return);
        let next = if self.goes_first {
            others.next()
        } else {
            others.next_back().filter(only_returns)
        };
        let (end, before) = next.map_or((rules.len(), None), |(at, rule)| (at, Some(rule.handle)));
        let comment = desired.map(Rule::comment);
        let mut is_there = false;
        let mut ops = Vec::new();
        for (at, rule) in rules.iter().enumerate().filter(|(_, r)| self.has_note(r)) {
            if !is_there && at < end && Some(&rule.comment) == comment.as_ref() {
                is_there = true;
            } else {
                ops.push(Op::DeleteRule(self.chain.to_owned(), rule.handle));
            }
        }
        if let Some(rule) = desired
            && !is_there
        {
            ops.push(Op::InsertRule(self.chain.to_owned(), rule.clone(), before));
        }
        if !ops.is_empty() {
            batch::commit(&mut self.socket, self.table, &ops)?;
        }
        Ok(true)
    }
}

/// Counts the rules of other programs in a chain. `None` if there is no such chain.
pub(crate) fn count_foreign_rules(
    namespace: &Namespace,
    table: TableId<'_>,
    chain: &str,
) -> Result<Option<usize>, Error> {
    let rules = list_rules(&mut connect(namespace)?, table, chain)?;
    Ok(rules.map(|rules| rules.iter().filter(|rule| !is_ours(rule)).count()))
}

impl ListedTable {
    /// Counts our rules with a note in a chain.
    pub(crate) fn count_ours(&self, chain: &str, note: &str) -> usize {
        self.ours(chain, note).count()
    }

    fn ours<'a>(
        &'a self,
        chain: &str,
        note: &str,
    ) -> impl Iterator<Item = &'a ListedRule> + use<'a> {
        let beginning = format!("{note} ({MARK} ");
        let rules = self.chains.get(chain).into_iter().flat_map(|c| &c.rules);
        rules.filter(move |rule| rule.comment.starts_with(&beginning))
    }
}

/// Makes these the only rules with a note in a chain, in one transaction. Missing ones go to its
/// beginning. Returns whether anything had to change.
pub(crate) fn prepend_rules(
    socket: &mut Socket,
    (table, chain): (&ListedTable, &str),
    note: &str,
    rules: Vec<Rule>,
) -> Result<bool, Error> {
    let mut missing: Vec<Rule> = rules.into_iter().map(|rule| rule.note(note)).collect();
    let mut stale = Vec::new();
    for rule in table.ours(chain, note) {
        match missing.iter().position(|r| r.comment() == rule.comment) {
            Some(at) => {
                missing.remove(at);
            }
            None => stale.push(Op::DeleteRule(chain.to_owned(), rule.handle)),
        }
    }
    let first = table.chains.get(chain).and_then(|c| c.rules.first());
    let insert = |rule| Op::InsertRule(chain.to_owned(), rule, first.map(|first| first.handle));
    // The first rule may be a stale one, so those are deleted last.
    let ops: Vec<Op> = missing.into_iter().map(insert).chain(stale).collect();
    if !ops.is_empty() {
        batch::commit(socket, table.id(), &ops)?;
    }
    Ok(!ops.is_empty())
}
