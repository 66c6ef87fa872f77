//! Data that survives its node: what is copied together, where the copies go, and which node may write.
//!
//! A *data set* is all volumes and paths that have to be on one node, with the services that use them. It is copied as
//! of one instant, and fails over as a whole. Its *primary* is the node that runs the services, and a *standby* is a node
//! with a copy. A [`Term`] says which node is the primary.

mod check;
pub mod lease;
pub mod retention;
mod sets;
mod standbys;
mod status;
mod term;

pub use check::check;
pub use sets::{DataSet, members_of, sets};
pub use standbys::{CopyAge, copies, eligible_nodes, may_take_over, standbys};
pub use status::{
    BackupState, Problem, backup_problem, describe_age, failover_condition, standby_problems,
};
pub use term::{Term, Terms};

/// [`crate::report::Report::level`] of agents that make snapshots, standby copies and backups.
pub const DATA_LEVEL: u32 = 9;
/// The secret of a stack with the password of its repositories.
pub const BACKUP_PASSWORD: &str = "backup-password";
/// The secret of a stack with the credentials of their storage, as lines of `NAME=value`.
pub const BACKUP_ENVIRONMENT: &str = "backup-env";
