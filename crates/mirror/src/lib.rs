//! Copies of directory trees that are updated block by block, on one host or over a stream.
//!
//! A [`Mirror`] is a plain directory with an index: every entry with its attributes, and a hash of each block of each
//! file. Comparing a tree or an index with another index gives a sequence of changes. These are applied to a directory,
//! or compressed and sent. A [`View`] is such an index for trees that do not change.
//!
//! All functions block. They never follow a symbolic link inside a tree, since containers control what it contains.

mod attributes;
mod blocks;
mod change;
mod compare;
mod extents;
mod files;
mod index;
mod mirror;
mod scan;
mod space;
mod transfer;
mod verify;
mod view;
mod walk;
mod wire;
mod write_behind;
mod writer;

pub use files::{remove, sync_file_system};
pub use mirror::{Mirror, copy_over};
pub use scan::{Scan, Source, Stamps};
pub use space::{bytes_below, spare_bytes};
pub use transfer::{Link, send_live, send_once};
pub use verify::Cursor;
pub use view::View;
#[doc(hidden)]
pub use wire::decode_for_fuzzing;
