//! Messages about images in the agent's API.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Fault;

/// `POST /v1/images/fetch`: copies an image from other nodes. All requests about images accept
/// `?on=NODE` to act on another node than the one that answers.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FetchImage {
    /// Reference or id.
    pub image: String,
    /// The nodes to copy from. Empty for all nodes that have the image.
    #[serde(default)]
    pub from: Vec<String>,
}

/// A line of the answer to a [`FetchImage`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", tag = "is")]
pub enum Fetching {
    /// Progress.
    At {
        /// Description in one line.
        text: String,
        /// Bytes already on the node.
        done: u64,
        /// Size of the image in bytes.
        total: u64,
        /// One line for each layer in transfer.
        layers: Vec<String>,
    },
    /// A problem that did not stop the transfer.
    Note {
        /// Description.
        text: String,
    },
    /// The node has the image.
    Done {
        /// Id of the image on that node.
        id: String,
        /// Bytes received from each node.
        from: BTreeMap<String, u64>,
    },
    /// The transfer failed.
    Failed {
        /// The reason.
        fault: Fault,
    },
}

/// `POST /v1/images/remove`: removes a name of an image, and with its last name the image.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RemoveImage {
    /// Reference or id.
    pub image: String,
    /// Whether to remove the image even if it has several names or stopped containers use it.
    #[serde(default)]
    pub force: bool,
}

/// `POST /v1/images/prune`: removes images that no container uses.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct PruneImages {
    /// Whether to remove images that have a name, too.
    #[serde(default)]
    pub named: bool,
}

/// The answer to [`RemoveImage`] and [`PruneImages`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImagesRemoved {
    /// Removed names.
    pub untagged: Vec<String>,
    /// Ids of removed images and layers.
    pub deleted: Vec<String>,
    /// Freed disk space in bytes, if the Engine reports it.
    pub freed: u64,
}
