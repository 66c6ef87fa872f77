//! Transfers images between nodes without a registry.
//!
//! A node that lacks an image asks the nodes that have it for its contents, and fetches the missing
//! layers from several of them in parallel. Received data stays in a staging directory until the
//! image is complete. An interrupted transfer therefore continues where it stopped, even with
//! another node. Every layer is verified against its digest before the Engine gets it.
//!
//! - `wire`: the protocol.
//! - `serve`: the sending side. It reads from the Engine's `store`, or else from an `export` of the image, whose files
//!   `archive_index` identifies.
//! - `fetch`: the receiving side. `gather` fetches from all nodes in parallel, `split` divides the
//!   work, `receive` fetches from one node, `staging` stores partial images, `load` passes the
//!   image to the Engine.

mod archive_index;
mod digest;
mod export;
mod fetch;
mod gather;
mod load;
mod local_images;
mod outbox;
mod receive;
mod serve;
mod split;
mod staging;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod wire;

use std::io;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::dial::BoxedStream;

pub use digest::Digest;
pub use fetch::{Fetched, Fetcher};
pub use serve::Server;
pub use status::{LayerStatus, Phase, Status};
pub use store::decode_for_fuzzing;

/// A node that may have the image.
pub trait Source: Send + Sync {
    /// Its name, as messages show it.
    fn name(&self) -> &str;

    /// Opens a new stream to its [`Server`]. The attempt is abandoned after ten seconds, whatever
    /// the state of the node is.
    ///
    /// # Errors
    /// The node cannot be reached.
    fn open(&self) -> BoxFuture<'_, io::Result<BoxedStream>>;
}

/// The parts of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// Id of the image on the sending Engine.
    pub id: Digest,
    /// Digest of the configuration. It equals the id, unless the Engine uses containerd's image
    /// store.
    pub config: Digest,
    /// Layers, from the lowest to the highest.
    pub layers: Vec<Layer>,
    /// Platform, such as `linux/amd64`. The first release does not send it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub platform: String,
}

/// A layer of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layer {
    /// Digest of the uncompressed archive (`diffID`).
    pub diff: Digest,
    /// Digest of the file that the Engine sends. It differs from `diff` if the file is compressed.
    pub blob: Digest,
    /// Approximate size in bytes.
    pub size: u64,
}
