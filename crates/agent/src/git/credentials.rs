//! The token, keys and variables of a repository. They are one secret of the cluster, which every node can decrypt.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_core::git::CREDENTIALS;

use super::GitManager;
use crate::error::AgentError;

/// Each is empty if the repository has none.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Credentials {
    pub(super) token: String,
    pub(super) private_key: String,
    pub(super) webhook_secret: String,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) preview_variables: BTreeMap<String, String>,
}

impl GitManager {
    /// Every repository has the secret. Without it, a commit would be deployed without its variables.
    pub(super) async fn credentials(&self, name: &str) -> Result<Credentials, AgentError> {
        let stored = self.secrets.read(&format!("{CREDENTIALS}{name}")).await?;
        stored
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .ok_or_else(|| {
                AgentError::failed(format!(
                    "the secret {CREDENTIALS}{name} is missing or damaged"
                ))
                .help("run `wharfie git rm` and `wharfie git add`")
            })
    }

    pub(super) async fn store_credentials(
        &self,
        name: &str,
        credentials: Option<&Credentials>,
    ) -> Result<(), AgentError> {
        let bytes = credentials
            .map(serde_json::to_vec)
            .transpose()
            .map_err(|e| AgentError::internal(e.to_string()))?;
        self.secrets
            .store(&format!("{CREDENTIALS}{name}"), bytes.as_deref(), "git")
            .await
    }
}
