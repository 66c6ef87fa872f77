//! nftables over netlink (`linux/netfilter/nf_tables.h`): tables as plain values, their encoding,
//! and [`LiveTable`], which keeps a table in the kernel up to date with one small transaction per
//! change.

mod batch;
mod change;
mod dump;
mod expr;
mod fence;
mod field;
mod foreign;
mod listing;
mod live;
mod monitor;
mod rule;
mod table;

pub(crate) use dump::RuleCounter;
pub(crate) use expr::{Direction, Expr, Reject, Verdict};
pub use fence::{Fence, Timer};
pub(crate) use field::{Field, Type, concat};
pub(crate) use foreign::{ForeignRule, count_foreign_rules, prepend_rules};
pub(crate) use listing::{ListedTable, list_filter_tables};
pub(crate) use live::{Edit, LiveTable, connect, list_ours, remove_ours};
pub(crate) use monitor::Monitor;
pub(crate) use rule::{End, Load, NewPort, Rule, SlotSelector, TCP, UDP};
pub(crate) use table::{
    Chain, Data, Family, Hook, HookPoint, Key, Policy, Set, Table, TableId, Value, range_of, ranges,
};

/// The comment that marks our tables.
pub(crate) const MARK: &str = "wharfie";

/// The longest name that the kernel accepts (`NFT_NAME_MAXLEN` without the terminating zero).
pub(crate) const MAX_NAME_LEN: usize = 255;
