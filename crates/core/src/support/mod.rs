//! Small types and functions that know nothing of containers.

pub mod copy_on_write;
pub mod cow_list;
pub mod diff;
pub mod hash;
pub mod shell;
