//! Tests of the crate, in one program.
#![allow(clippy::unwrap_used)] // in tests, a panic is a failure

mod cgroups;
mod formats;
