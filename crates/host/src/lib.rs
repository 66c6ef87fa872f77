//! Operations on the Docker Engine of one host, through its API.
//!
//! This crate observes the host and executes the plans of `wharfie-core`. It makes no decisions
//! itself.

// The full build finds unused code. The client's build would only report the helpers of what it leaves out.
#![cfg_attr(not(feature = "node"), allow(dead_code, unused_imports))]

mod activation;
mod address_conflicts;
mod archive;
#[cfg(feature = "node")]
mod attachments;
mod boot;
mod breaker;
pub mod build;
mod build_cache;
mod builds;
pub mod bundle;
pub mod client_config;
mod connect;
mod container;
pub mod copy;
mod dial;
mod digest;
#[cfg(feature = "node")]
pub mod doctor;
mod early_checks;
mod error;
mod execute;
pub mod finding;
mod followed_files;
#[cfg(feature = "node")]
pub mod freezer;
pub mod http1;
mod image;
mod image_files;
mod inject;
mod internal_networks;
#[cfg(feature = "node")]
#[cfg(feature = "node")]
pub mod layers;
#[cfg(feature = "node")]
mod lease;
pub mod lines;
mod links;
mod listing;
mod mount_table;
mod network;
mod observe;
mod outcome;
mod podman;
mod port_owner;
mod process;
pub mod provider;
mod push;
mod raw;
mod readdress;
mod registry;
mod remote;
mod replaced;
mod retry;
mod sandbox;
mod secrets;
mod selinux;
mod session;
mod small_files;
mod stats;
mod stops;
mod streams;
pub mod support;
#[cfg(feature = "node")]
pub mod sweep;
pub mod timestamps;
pub mod translate;
pub mod volume;
mod watch;

/// Boxes the future of an `async fn`, so that its code is generated in this crate. Otherwise every
/// crate that awaits the future generates it again, with everything it calls. That took half of the
/// program's build time.
use async_recursion::async_recursion as compiled_here;

pub use activation::never_activate;
pub use archive::walk as walk_files;
pub use breaker::Breaker;
pub use build::{BuildFlags, Builder};
pub use connect::{ApiVersion, DEFAULT_HOST, Engine, EngineVersion};
pub use container::RunningContainer;
pub use dial::{BoxedStream, Bytestream, Dialer, Dialling};
pub use error::Error;
pub use execute::{
    BundlePaths, ContainerDrainer, ContainerStarter, CreatedContainer, Event, ExecuteContext,
    NetworkAssigner, Progress, RemoteContainerLookup, RemovalHook,
};
pub use followed_files::{
    ContentSource, FollowedFile, PreparedFiles, StoredContents, StoredFile, TokenIssuer,
};
pub use image::{OwnImageRemoval, RemovedImages};
pub use listing::{ImageDetails, VolumeDetails};
pub use mount_table::is_mounted_by_container;
pub use network::LocalNetwork;
pub use observe::{ProjectSummary, Scope, summaries};
pub use port_owner::owner as port_owner;
pub use process::ProcessState;
pub use push::CommitOptions;
pub use registry::{RegistryAccess, RegistryLogin, own_login};
pub use remote::{Address, Tls, ssh_arguments};
pub use sandbox::{Sandbox, SandboxedService};
pub use session::{ExecOptions, ExecStart, OneOff, Resizer, Session};
pub use stats::{SAMPLE_INTERVAL, Usage};
pub use streams::{ContainerEvent, LogOptions, Output};
pub use volume::LocalVolume;
pub use watch::{Change, WatchEvent};
