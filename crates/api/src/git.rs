//! Messages about stacks that follow git repositories.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_core::git::GitSettings;

/// `PUT /v1/git/{name}`: follows a repository, or replaces its settings. Credentials that are left out stay.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct AddRepository {
    /// The settings.
    pub settings: GitSettings,
    /// The token or password for HTTPS.
    pub token: Option<String>,
    /// Variables for the Compose files of the main stack.
    pub variables: Option<BTreeMap<String, String>>,
    /// Variables for those of previews.
    pub preview_variables: Option<BTreeMap<String, String>>,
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

impl From<&wharfie_core::origin::Commit> for CommitInfo {
    fn from(commit: &wharfie_core::origin::Commit) -> Self {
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
                wharfie_core::origin::short_id(&self.id),
                self.subject
            )
            .trim_end(),
        )
    }
}

/// One entry of `GET /v1/git`: the stack of a repository, or one of its previews.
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
    /// Name of the node that deploys, or else of the one that polls.
    pub node: String,
    /// Why the last poll has failed.
    pub poll_error: Option<String>,
    /// Why branches have no preview.
    pub notes: Vec<String>,
    /// The public deploy key, for SSH.
    pub deploy_key: Option<String>,
    /// The host names of its routes in `x-wharfie.ingress`.
    pub hosts: Vec<String>,
}

impl FollowedStack {
    /// Its state in a few words.
    #[must_use]
    pub fn describe(&self) -> String {
        let polls = match () {
            () if self.is_paused => ", paused",
            () if self.poll_error.is_some() => ", polls fail",
            () => "",
        };
        format!("{}{polls}", self.state.word())
    }
}
