//! Tests with several agents in one process.

mod images;
mod loops;
mod nodes;
mod rollouts;

use crate::testing::{Cluster, wait_until};
