//! The rights of users. All decisions are pure: the agent stores the objects and asks [`Owners::check`].

pub mod confine;
pub mod directory;
mod policy;
pub mod session;

pub use policy::{
    Action, CLIENT_LEFT, Caller, Denied, OWNER_LABEL, Object, Owners, Ownership, Principal, Role,
    TEAM_PREFIX,
};
