//! Stacks that follow a git repository: the stored objects, and which commit is deployed when.

mod confine;
mod listing;
mod preview;
mod step;
mod url;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharfie_compose::Invalid;
use wharfie_time::Millis;

pub use confine::{Objection, objections};
pub use listing::{Heads, Tree, submodule_urls};
pub use preview::{Preview, Previews, choose_previews};
pub use step::{MAX_ATTEMPTS, Situation, Step, next_step, origin_after, rollout_verdict};
pub use url::{GitUrl, check_branch, check_path};

use crate::origin::Commit;

/// Begins the name of the secret with the credentials of a repository.
pub const CREDENTIALS: &str = "git:";

/// Default of [`GitSettings::max_bytes`].
pub const DEFAULT_MAX_BYTES: u64 = 1 << 30;

/// Longest name of a followed stack. Those of its previews are longer, and must fit into a label of DNS.
const MAX_NAME_BYTES: usize = 32;

/// The settings of a followed repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GitSettings {
    /// Its address.
    pub url: String,
    /// The branch; empty for the repository's default branch.
    pub branch: String,
    /// The project's directory within the repository.
    pub path: String,
    /// The Compose files, relative to that directory; the usual names if there are none.
    pub files: Vec<String>,
    /// Active profiles.
    pub profiles: Vec<String>,
    /// Interval of polls, in milliseconds. By default it is a minute, and longer on a node with many repositories.
    pub every_ms: Option<Millis>,
    /// Largest commit, packed or checked out. By default 1 GiB.
    pub max_bytes: Option<u64>,
    /// Whether the containers of services that a commit drops are removed.
    pub prune: bool,
    /// Whether nodes accept webhooks for it.
    pub webhook: bool,
    /// Whether its services may have access to their host.
    pub host_access: bool,
    /// Stacks for other branches.
    pub previews: Previews,
}

impl GitSettings {
    /// Checks the settings for the stack with a name, and returns their address.
    ///
    /// # Errors
    /// The name or a setting is invalid.
    pub fn check(&self, name: &str) -> Result<GitUrl, Invalid> {
        if name.is_empty()
            || name.len() > MAX_NAME_BYTES
            || wharfie_compose::normalize_project_name(name) != name
        {
            return Err(Invalid(format!(
                "{name:?} is not a name for a followed stack: use up to {MAX_NAME_BYTES} lower-case letters, digits, \"-\" and \"_\""
            )));
        }
        if !self.branch.is_empty() {
            check_branch(&self.branch)?;
        }
        self.files
            .iter()
            .chain([&self.path])
            .try_for_each(|path| check_path(path))?;
        if self.every_ms.is_some_and(|every| every < 1_000) {
            return Err(Invalid(
                "the interval of polls must be at least 1s".to_owned(),
            ));
        }
        self.previews.check()?;
        GitUrl::parse(&self.url)
    }
}

/// A followed repository, stored under the name of its stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Repository {
    /// Its settings.
    pub settings: GitSettings,
    /// Whether an admin has added it. No other repository is deployed as an admin, whoever comes to own its stack.
    pub is_of_admin: bool,
    /// Whether it is not polled.
    pub is_paused: bool,
    /// Changes when the head of the branch is to be deployed again.
    pub generation: Millis,
    /// The same for its previews.
    pub preview_generation: Millis,
    /// The public part of its deploy key, if it is reached by SSH.
    pub deploy_key: String,
    /// The keys that its server had when it was added, in the format of `known_hosts`.
    pub host_keys: String,
}

impl Repository {
    /// The generation that its main stack or a preview should have.
    #[must_use]
    pub fn generation_of(&self, is_preview: bool) -> Millis {
        if is_preview {
            self.preview_generation
        } else {
            self.generation
        }
    }
}

/// How far the deployment of a commit has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// A node works on it.
    #[default]
    Deploying,
    /// An attempt has ended for a reason that is not the commit's.
    Interrupted,
    /// The stack has run it.
    Deployed,
    /// It has failed, and is not tried again.
    Failed,
}

/// The last deployment of a stack, stored under the stack's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deployment {
    /// The commit.
    pub commit: Commit,
    /// Its branch.
    pub branch: String,
    /// The [`Repository::generation`] that it is for.
    pub generation: Millis,
    /// How far it has come.
    pub phase: Phase,
    /// Number of attempts so far.
    pub attempts: u32,
    /// Id of the node that made the last one.
    pub node: String,
    /// When the phase began.
    pub since: Millis,
    /// Why it has failed or was interrupted, in one line.
    pub error: String,
    /// The end of its output.
    pub log: String,
}

/// Problems that the last poll of a repository has found, stored under the repository's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PollFindings {
    /// Why the poll has failed.
    pub error: Option<String>,
    /// Why branches have no preview.
    pub notes: Vec<String>,
}

/// The input of the command that deploys a checkout.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DeployOrder {
    /// Name of the stack.
    pub stack: String,
    /// The directory with the files of the commit.
    pub checkout: PathBuf,
    /// The directory below which the agent checks out commits, and removes them.
    pub checkouts: PathBuf,
    /// The socket at which the agent serves the stack's owner.
    pub socket: PathBuf,
    /// The file that gets the reason of a failure.
    pub failure_file: PathBuf,
    /// The repository's settings.
    pub settings: GitSettings,
    /// The commit.
    pub commit: Commit,
    /// Variables for the Compose files.
    pub variables: BTreeMap<String, String>,
    /// Set if the stack is a preview.
    pub preview: Option<Preview>,
}
