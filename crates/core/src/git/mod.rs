//! Stacks that follow a git repository: the stored objects, and which commit is deployed when.

mod confine;
mod content;
mod controller;
mod directories;
mod folders;
mod forge;
mod inputs;
mod listing;
mod needs;
mod preview;
mod services;
mod settings;
mod step;
mod url;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

pub use confine::{Objection, objections};
pub use content::{
    SopsFormat, encrypted_names, is_lfs_pointer, sops_format, values_in, without_values,
};
pub use controller::{Action, Event, GitController, GitFacts, Head, Outcome, may_pass};
pub use directories::{Committed, Directories, FormerData};
pub use folders::{Folder, find_folders, name_stacks, unmatched_adoptions, unmatched_skips};
pub use forge::{Forge, StatusAnswer, StatusCall};
pub use inputs::Inputs;
pub use listing::{Heads, Submodule, Tree, submodules};
pub use needs::Needs;
pub use preview::{Preview, Previews, choose_previews};
pub use services::{added_services, describe_crash, dropped_services};
pub use settings::{DEFAULT_MAX_BYTES, GitSettings, TAGS};
pub use step::{MAX_ATTEMPTS, Situation, Step, next_step, origin_after, rollout_verdict};
pub use url::{GitUrl, check_branch, check_path};

use crate::NodeId;
use crate::model::origin::Commit;
use crate::model::up_options::UpOptions;

/// Begins the name of the secret with the credentials of a repository.
pub const CREDENTIALS: &str = "git:";

/// How long a commit may wait for what it lacks before that is a problem. A CI needs some minutes to push an image.
const PATIENCE_MS: Millis = 10 * 60_000;

/// The kinds of stacks that follow a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StackKind<'a> {
    /// The one that has the repository's name.
    Main,
    /// That of another branch.
    Preview,
    /// That of one folder among many.
    Folder(&'a str),
}

impl<'a> StackKind<'a> {
    /// Reads the [`Commit::repository`] of a stack. Returns the name of the repository too. A folder follows that name after a
    /// slash.
    #[must_use]
    pub fn of(stack: &str, source: &'a str) -> (&'a str, Self) {
        match source.split_once('/') {
            Some((repository, folder)) => (repository, Self::Folder(folder)),
            None if stack == source => (source, Self::Main),
            None => (source, Self::Preview),
        }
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
    /// The generation for which images are pulled again.
    pub pull_generation: Millis,
    /// Id of the node on which its stacks start, and whose paths they mount. Empty for any.
    pub home: NodeId,
    /// What users have asked of the stacks of single folders, by stack.
    pub folders: BTreeMap<String, FolderState>,
    /// The commits that may remove protection, by stack.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub confirmed: BTreeMap<String, String>,
}

/// The fields of a [`Repository`] that the stack of one folder has for itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FolderState {
    /// Whether it gets no commits.
    pub is_paused: bool,
    /// Changes when its head is to be deployed again.
    pub generation: Millis,
    /// The generation for which its images are pulled again.
    pub pull_generation: Millis,
}

impl Repository {
    /// The generation that one of its stacks should have.
    #[must_use]
    pub fn generation_of(&self, stack: &str, kind: StackKind<'_>) -> Millis {
        match kind {
            StackKind::Main => self.generation,
            StackKind::Preview => self.preview_generation,
            StackKind::Folder(_) => self
                .generation
                .max(self.folders.get(stack).map_or(0, |own| own.generation)),
        }
    }

    /// Whether images are pulled for a generation of a stack.
    #[must_use]
    pub fn pulls_for(&self, stack: &str, generation: Millis) -> bool {
        let own = self.folders.get(stack).map(|own| own.pull_generation);
        generation != 0 && (self.pull_generation == generation || own == Some(generation))
    }

    /// Whether one of its stacks gets no commits.
    #[must_use]
    pub fn pauses(&self, stack: &str) -> bool {
        self.is_paused || self.folders.get(stack).is_some_and(|own| own.is_paused)
    }

    /// A generation that is later than all of its stacks have.
    #[must_use]
    pub fn next_generation(&self, now: Millis) -> Millis {
        let all = self.folders.values().map(|own| own.generation);
        let all = all.chain([self.generation, self.preview_generation]);
        all.map(|generation| generation.saturating_add(1))
            .fold(now, Millis::max)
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
    /// It has failed. It is tried again only at [`Deployment::retry_at`].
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
    pub node: NodeId,
    /// When the phase began.
    pub since: Millis,
    /// Why it has failed or was interrupted, in one line.
    pub error: String,
    /// What it lacks, if it has failed.
    pub needs: Needs,
    /// The end of its output.
    pub log: String,
    /// Number of lines of output before that.
    pub skipped_lines: usize,
    /// What a user should know, although the commit was deployed.
    pub warnings: Vec<String>,
    /// The files that it depends on. Unset if any commit may change the stack.
    pub inputs: Option<Inputs>,
    /// Whether images are pulled even if they exist.
    pub pulls: bool,
    /// When it is tried again, after a failure that may pass.
    pub retry_at: Option<Millis>,
    /// Number of such failures so far.
    pub retries: u32,
    /// Whether users were told of its failure.
    pub was_announced: bool,
}

impl Deployment {
    /// Whether its failure may still be a matter of minutes.
    #[must_use]
    pub fn is_patient(&self) -> bool {
        self.retry_at.is_some() && self.since - self.commit.seen < PATIENCE_MS
    }
}

/// Problems that the last poll of a repository has found, stored under the repository's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PollFindings {
    /// Why the poll has failed.
    pub error: Option<String>,
    /// Why branches have no preview, or folders no stack.
    pub notes: Vec<String>,
    /// Whether a folder has no stack.
    pub lacks_stacks: bool,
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
    /// A directory in memory, for decrypted files and for the [`DeployReport`].
    pub private_dir: PathBuf,
    /// The repository's settings, with the path of this stack.
    pub settings: GitSettings,
    /// The commit.
    pub commit: Commit,
    /// Variables for the Compose files.
    pub variables: BTreeMap<String, String>,
    /// Set if the stack is a preview.
    pub preview: Option<Preview>,
    /// The name of the file that the variables come from. They stand in for it if the commit lacks it.
    pub variables_file: String,
    /// Files that are not committed, by their paths in the repository.
    pub supplied: BTreeMap<String, String>,
    /// The age keys for files in the format of SOPS.
    pub sops_key: String,
    /// Id of the node on which a new stack starts.
    pub home: Option<NodeId>,
    /// Whether images are pulled even if they exist.
    pub pulls: bool,
    /// Whether the commit may remove protection.
    pub is_confirmed: bool,
    /// Set if the command only prints a plan.
    pub plan: Option<PlanOrder>,
}

impl DeployOrder {
    /// The file to which the command writes its [`DeployReport`].
    #[must_use]
    pub fn report_file(&self) -> PathBuf {
        self.private_dir.join("report")
    }
}

/// What `wharfie plan` asks about the head of a branch.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanOrder {
    /// The options of the `up`.
    pub options: UpOptions,
    /// Whether the plan is printed as JSON.
    pub is_json: bool,
}

/// What the command that deploys a checkout has found, apart from its output.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct DeployReport {
    /// Why it has failed.
    pub error: Option<String>,
    /// See [`Deployment::needs`].
    pub needs: Needs,
    /// See [`Deployment::warnings`].
    pub warnings: Vec<String>,
    /// The paths in the repository that the project depends on, if they are known.
    pub inputs: Option<BTreeSet<String>>,
}
