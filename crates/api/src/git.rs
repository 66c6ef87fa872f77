//! Messages about stacks that follow git repositories.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use wharfie_core::NodeName;
use wharfie_core::git::{GitSettings, Needs};

/// `PUT /v1/git/{name}`: follows a repository, or replaces its settings. Credentials that are left out stay.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AddRepository {
    /// The settings.
    pub settings: GitSettings,
    /// All that is not among the settings.
    #[serde(flatten)]
    pub extras: Extras,
}

/// `POST /v1/git/{name}/settings`: changes some settings and variables, and keeps all others.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SetRepository {
    /// A JSON merge patch for the settings. `null` restores a default. Lists of skipped and adopted names are added to.
    pub settings: Map<String, Value>,
    /// Single variables. `null` removes one.
    pub env: BTreeMap<String, Option<String>>,
    /// All that is not among the settings.
    #[serde(flatten)]
    pub extras: Extras,
}

/// The credentials of a repository, and its node. What is left out stays, and an empty text removes a credential.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Extras {
    /// The token or password for HTTPS.
    pub token: Option<String>,
    /// Variables for the Compose files of the main stack.
    pub variables: Option<BTreeMap<String, String>>,
    /// The name of the file that they come from. They stand in for an `env_file` of that name which is not committed.
    pub variables_file: Option<String>,
    /// Variables for those of previews.
    pub preview_variables: Option<BTreeMap<String, String>>,
    /// Texts of files that are not committed, by their paths in the repository. `null` removes one.
    pub supplied: BTreeMap<String, Option<String>>,
    /// The age keys for files that SOPS has encrypted.
    pub sops_key: Option<String>,
    /// Those for previews.
    pub preview_sops_key: Option<String>,
    /// The token that sets the status of commits, if it is not `token`.
    pub forge_token: Option<String>,
    /// A private SSH key for submodules, in place of the deploy key.
    pub submodule_key: Option<String>,
    /// The node on which the stacks start, by name or id.
    pub on: Option<String>,
}

impl Extras {}

/// `GET /v1/git/{name}/output`: the end of the output of a stack's last deployment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GitOutput {
    /// Tells the attempts of a stack apart.
    pub attempt: String,
    /// Whole lines.
    pub text: String,
    /// Number of lines before them.
    pub skipped_lines: usize,
    /// Whether more may follow.
    pub is_running: bool,
}

/// The answer to `POST /v1/git/{name}/plan`: what `wharfie plan` prints for the head of a stack's branch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct GitPlan {
    /// The head.
    pub commit: CommitInfo,
    /// The plan.
    pub output: String,
    /// Warnings and remarks.
    pub messages: String,
}

/// A commit that is tried again, because the cause of its failure may pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Retry {
    /// When, in milliseconds since 1970. Unset during an attempt.
    pub at: Option<i64>,
    /// Whether it has failed for so long that this is a problem.
    pub is_overdue: bool,
}

/// The keys and the webhook that the user has to enter at the git server.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AddedRepository {
    /// The branch. Empty while the server refuses the deploy key.
    pub branch: String,
    /// The public deploy key, for SSH.
    pub deploy_key: Option<String>,
    /// Whether the server has still to be given that key.
    pub awaits_key: bool,
    /// Whether polls are paused.
    pub is_paused: bool,
    /// Fingerprints of the keys that the server has shown, and has to show from now on.
    pub host_keys: Vec<String>,
    /// The secret of webhooks, if they are accepted.
    pub webhook_secret: Option<String>,
    /// The port at which every node accepts them. Unset if `api-listen` is off on this node.
    pub webhook_port: Option<u16>,
    /// A name or an address of this node, as a URL has it.
    pub webhook_host: Option<String>,
    /// The address of the repository.
    pub url: String,
    /// Whether each folder is a stack.
    pub has_folders: bool,
    /// Effects of the request that its user may not expect.
    pub warnings: Vec<String>,
}

/// `GET /v1/git/{name}/settings`: what the git server needs, and the names of the variables.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RepositoryInfo {
    /// The public deploy key, for SSH.
    pub deploy_key: Option<String>,
    /// The secret of webhooks, if they are accepted.
    pub webhook_secret: Option<String>,
    /// Host and port at which this node accepts them, if it has such an address.
    pub webhook_address: Option<String>,
    /// Names of the variables of the main stack.
    pub variables: Vec<String>,
}

/// `POST /v1/git/{name}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GitChange {
    /// Stops polling.
    Pause,
    /// Polls again, and deploys a head that was undone.
    Resume,
    /// Deploys the head again.
    Redeploy,
    /// Pulls the images, and deploys the head again.
    Pull,
    /// Ends the pause of the commits that are to be tried again.
    Retry,
}

/// The state of a followed stack.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum GitState {
    /// No commit has been seen yet.
    #[default]
    Waiting,
    /// A commit is being built or rolled out.
    Deploying,
    /// The stack runs the last commit.
    Deployed,
    /// The last commit has failed.
    Failed,
    /// A user has replaced the last commit, by `undo` or `up`. The next one is deployed.
    Held,
    /// A user has taken the stack down. The next commit brings it up.
    Down,
}

impl GitState {
    /// The word for it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Deploying => "deploying",
            Self::Deployed => "deployed",
            Self::Failed => "failed",
            Self::Held => "held",
            Self::Down => "down",
        }
    }
}

/// A commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct CommitInfo {
    /// Its id.
    pub id: String,
    /// The first line of its message.
    pub subject: String,
}

impl From<&wharfie_core::model::origin::Commit> for CommitInfo {
    fn from(commit: &wharfie_core::model::origin::Commit) -> Self {
        Self {
            id: commit.id.clone(),
            subject: commit.subject.clone(),
        }
    }
}

impl std::fmt::Display for CommitInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(
            format!(
                "{} {}",
                wharfie_core::model::origin::short_id(&self.id),
                self.subject
            )
            .trim_end(),
        )
    }
}

/// One entry of `GET /v1/git`: the stack of a repository, one of its previews, or one of its folders.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FollowedStack {
    /// Name of the stack.
    pub name: String,
    /// Name of the repository. That of a preview is the name of the main stack.
    pub repository: String,
    /// Address of the repository.
    pub url: String,
    /// The branch.
    pub branch: String,
    /// Its state.
    pub state: GitState,
    /// Whether polls are paused.
    pub is_paused: bool,
    /// The commit that it runs.
    pub running: Option<CommitInfo>,
    /// The commit of the last deployment.
    pub last: Option<CommitInfo>,
    /// When that began or ended, in milliseconds since 1970.
    pub since: Option<i64>,
    /// Why it has failed or was interrupted.
    pub error: Option<String>,
    /// What it lacks, if it has failed.
    pub needs: Needs,
    /// Name of the node that deploys, or else of the one that polls.
    pub node: NodeName,
    /// Why the last poll has failed.
    pub poll_error: Option<String>,
    /// Why branches have no preview or folders no stack, and the warnings of the last deployment.
    pub notes: Vec<String>,
    /// Whether a folder of the repository has no stack.
    pub lacks_stacks: bool,
    /// The public deploy key, for SSH.
    pub deploy_key: Option<String>,
    /// The host names of its routes in `x-wharfie.ingress`.
    pub hosts: Vec<String>,
    /// Its directory in the repository. A repository whose folders are stacks has one that ends with `*`, and is no stack.
    pub path: String,
    /// Whether it is the stack of one folder among many.
    pub is_folder: bool,
    /// Set if the last commit is tried again.
    pub retry: Option<Retry>,
}

impl FollowedStack {
    /// Whether it stands for the stacks of a repository's folders.
    #[must_use]
    pub fn has_folders(&self) -> bool {
        self.name == self.repository && self.path.ends_with('*')
    }

    /// The name that `git sync` and `git resume` take for it. Previews follow their main stack.
    #[must_use]
    pub fn changed_as(&self) -> &str {
        if self.is_folder {
            &self.name
        } else {
            &self.repository
        }
    }

    /// Whether its last commit has failed, and is not just waiting for something to arrive.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.retry
            .map_or(self.state == GitState::Failed, |retry| retry.is_overdue)
    }

    /// Its state in a few words.
    #[must_use]
    pub fn describe(&self) -> String {
        let polls = match () {
            () if self.is_paused => ", paused",
            () if self.poll_error.is_some() => ", polls fail",
            () if self.retry.is_some_and(|retry| retry.at.is_some()) => ", tried again",
            () => "",
        };
        format!("{}{polls}", self.state.word())
    }
}
