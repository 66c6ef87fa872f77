//! Data that survives its node: what is copied together, where the copies go, and which node may write.
//!
//! A *data set* is all volumes and paths that have to be on one node, with the services that use them. It is copied as
//! of one instant, and fails over as a whole. Its *primary* is the node that runs the services, and a *standby* is a node
//! with a copy. A [`Term`] says which node is the primary.

pub mod backups;
mod check;
pub mod content;
pub mod controller;
pub mod default_copies;
pub mod descent;
pub mod distance;
mod former;
pub mod lease;
pub mod retention;
pub mod sandbox;
mod sets;
mod standbys;
mod status;
mod term;
pub mod verification;

pub use backups::{BackupState, backup_problem};
pub use check::check;
pub use former::former_sets;
pub use sets::{DataSet, anonymous_sets, members_of, sets, written_paths};
pub use standbys::{
    CopyAge, PrimaryState, PromotionError, Succession, check_promotion, copies, credential_readers,
    drain_target, eligible_nodes, has_working_primary, standbys,
};
pub use status::{FormerPrimary, Problem, describe_age, failover_condition, standby_problems};
pub use term::{Term, Terms};

/// The secret of a stack with the password of its repositories.
pub const BACKUP_PASSWORD: &str = "backup-password";
/// The secret of a stack with the credentials of their storage, as lines of `NAME=value`.
pub const BACKUP_ENVIRONMENT: &str = "backup-env";
