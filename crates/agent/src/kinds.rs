//! Kinds of the objects in the replicated store.

use wharfie_core::assignment::{ASSIGNMENT, ROLLOUT};
use wharfie_core::boot::files::STACK_FILE;
use wharfie_core::director::ADDRESS;
use wharfie_core::ingress::sleep::SLEEP;
use wharfie_core::network::{NETWORK, SLICE, VIP};

/// Kind of the objects that hold the desired state of a stack.
pub(crate) const STACK: &str = "stack";
/// Kind of the objects that hold the desired state of a node. Their names are node ids.
pub(crate) const NODE: &str = "node";
/// Kind of the objects that say which node has a local volume.
pub(crate) const VOLUME: &str = "volume";
/// Kind of the templates of DockerMod requests.
pub(crate) const TEMPLATE: &str = "template";
/// Kind of the notes of `Idempotency-Key` headers.
pub(crate) const REQUEST_KEY: &str = "request-key";
/// Kinds of objects that agents write by themselves, and again whenever that is needed.
pub(crate) const DECIDED: [&str; 9] = [
    ASSIGNMENT,
    ROLLOUT,
    NETWORK,
    SLICE,
    VIP,
    ADDRESS,
    STACK_FILE,
    SLEEP,
    REQUEST_KEY,
];
