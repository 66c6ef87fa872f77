//! The handlers of the routes.

mod bases;
pub(crate) mod containers;
pub(crate) mod create;
pub(crate) mod events;
pub(crate) mod images;
pub(crate) mod lists;
mod ports;
pub(crate) mod prune;
pub(crate) mod resources;
pub(crate) mod system;
