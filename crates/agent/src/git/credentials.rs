//! The token, keys and variables of a repository. They are one secret of the cluster, which every node can decrypt.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_api::git::Extras;
use wharfie_core::git::{CREDENTIALS, GitSettings, GitUrl, check_path};
use wharfie_core::secrets::MAX_CONTENT_BYTES;

use super::GitManager;
use crate::error::AgentError;

const MAX_TOKEN_BYTES: usize = 4_096;

/// Each is empty if the repository has none.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Credentials {
    pub(super) token: String,
    pub(super) private_key: String,
    pub(super) webhook_secret: String,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) preview_variables: BTreeMap<String, String>,
    pub(super) variables_file: String,
    pub(super) supplied: BTreeMap<String, String>,
    pub(super) sops_key: String,
    pub(super) preview_sops_key: String,
    pub(super) forge_token: String,
    pub(super) submodule_key: String,
}

fn check_token(token: &str) -> Result<String, AgentError> {
    if token.is_empty() || token.len() > MAX_TOKEN_BYTES || token.contains(char::is_control) {
        return Err(AgentError::invalid(format!(
            "a token is one line of at most {MAX_TOKEN_BYTES} bytes"
        )));
    }
    Ok(token.to_owned())
}

/// Only the keys: the identity of a plugin would start a program.
fn check_age_keys(text: &str) -> Result<String, AgentError> {
    let keys = text
        .lines()
        .map(str::trim)
        .filter(|line| line.starts_with("AGE-SECRET-KEY-"));
    let keys = Vec::from_iter(keys).join("\n");
    if keys.is_empty() {
        return Err(AgentError::invalid("the file has no private key of age")
            .help("`age-keygen` writes one, which begins with AGE-SECRET-KEY-"));
    }
    Ok(keys)
}

/// OpenSSH reads a key only with its own line ends.
fn check_ssh_key(text: &str) -> Result<String, AgentError> {
    if !text.starts_with("-----BEGIN ") || !text.contains("PRIVATE KEY-----") {
        return Err(AgentError::invalid("the file has no private SSH key")
            .help("name the file without .pub; it must have no passphrase"));
    }
    Ok(text.lines().flat_map(|line| [line, "\n"]).collect())
}

impl Credentials {
    /// The token for statuses. That of git goes to no other host.
    pub(super) fn token_for_forge(&self, settings: &GitSettings) -> Result<&str, AgentError> {
        let is_same_host =
            settings.forge_page()?.host_str() == Some(GitUrl::parse(&settings.url)?.host());
        match (self.forge_token.as_str(), self.token.as_str()) {
            ("", token) if is_same_host && !token.is_empty() => Ok(token),
            ("", _) => Err(AgentError::invalid(
                "--forge needs a token that may set the status of commits",
            )
            .help("pass it with --forge-token-file")),
            (token, _) => Ok(token),
        }
    }

    /// The credentials after a request. `env` changes single variables.
    pub(super) fn changed(
        mut self,
        extras: Extras,
        env: BTreeMap<String, Option<String>>,
    ) -> Result<Self, AgentError> {
        type Check = fn(&str) -> Result<String, AgentError>;
        let texts: [(&mut String, Option<String>, Check); 5] = [
            (&mut self.token, extras.token, check_token),
            (&mut self.forge_token, extras.forge_token, check_token),
            (&mut self.sops_key, extras.sops_key, check_age_keys),
            (
                &mut self.preview_sops_key,
                extras.preview_sops_key,
                check_age_keys,
            ),
            (&mut self.submodule_key, extras.submodule_key, check_ssh_key),
        ];
        for (stored, given, check) in texts {
            match given.as_deref() {
                None => {}
                Some("") => stored.clear(),
                Some(text) => *stored = check(text.trim_start_matches('\u{feff}').trim())?,
            }
        }
        if self.variables.is_empty() && !env.is_empty() {
            ".env".clone_into(&mut self.variables_file);
        }
        self.variables_file = extras.variables_file.unwrap_or(self.variables_file);
        self.variables = extras.variables.unwrap_or(self.variables);
        self.preview_variables = extras.preview_variables.unwrap_or(self.preview_variables);
        if let Some(name) = env.keys().find(|name| {
            name.is_empty()
                || !name
                    .chars()
                    .all(|c| c.is_alphanumeric() || "_.-".contains(c))
        }) {
            return Err(AgentError::invalid(format!(
                "{name:?} is not the name of a variable"
            )));
        }
        extras
            .supplied
            .keys()
            .try_for_each(|path| check_path(path))?;
        for (stored, changes, what) in [
            (&mut self.variables, env, "variable"),
            (&mut self.supplied, extras.supplied, "supplied file"),
        ] {
            for (name, value) in changes {
                match value {
                    Some(value) => drop(stored.insert(name, value)),
                    None if stored.remove(&name).is_some() => {}
                    None => return Err(AgentError::invalid(format!("there is no {what} {name}"))),
                }
            }
        }
        if self.supplied.values().map(String::len).sum::<usize>() > MAX_CONTENT_BYTES {
            return Err(AgentError::invalid(format!(
                "the supplied files have more than {} KiB together",
                MAX_CONTENT_BYTES >> 10
            ))
            .help("commit the larger ones, encrypted with SOPS if they are secret"));
        }
        Ok(self)
    }
}

/// The name of the secret with the credentials of a repository.
pub(super) fn secret_name(repository: &str) -> String {
    format!("{CREDENTIALS}{repository}")
}

impl GitManager {
    /// Every repository has the secret. Without it, a commit would be deployed without its variables.
    pub(super) async fn credentials(&self, name: &str) -> Result<Credentials, AgentError> {
        let stored = self.secrets.read(&secret_name(name)).await?;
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
            .store(&secret_name(name), bytes.as_deref(), "git")
            .await
    }
}
