//! What a user has to supply before commits can be deployed, and the commands that do so.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::support::shell::{operand, quote};

/// What the projects of failed commits need beyond their repository and its settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Needs {
    /// Whether they need access to a host.
    pub host_access: bool,
    /// Whether they need a key for files in the format of SOPS.
    pub sops_key: bool,
    /// Files that are not committed, by their paths in the repository.
    pub files: BTreeSet<String>,
    /// Required variables that are not set.
    pub variables: BTreeSet<String>,
    /// Their external networks, whether or not these exist.
    pub external_networks: BTreeSet<String>,
    /// The networks that they create, and that other projects may use.
    pub own_networks: BTreeSet<String>,
}

impl Needs {
    /// Adds those of another project.
    pub fn add(&mut self, other: Self) {
        self.host_access |= other.host_access;
        self.sops_key |= other.sops_key;
        self.files.extend(other.files);
        self.variables.extend(other.variables);
        self.external_networks.extend(other.external_networks);
        self.own_networks.extend(other.own_networks);
    }

    /// The commands that supply all of it to a repository, in the order in which to run them. `is_alone` says that there is only
    /// one node, whose Engine manages its networks.
    #[must_use]
    pub fn commands(
        &self,
        repository: &str,
        existing_networks: &BTreeSet<String>,
        is_alone: bool,
    ) -> Vec<String> {
        let program = if is_alone { "docker" } else { "wharfie" };
        let missing = self.external_networks.difference(&self.own_networks);
        let missing = missing.filter(|name| !existing_networks.contains(*name));
        let mut commands = Vec::from_iter(
            missing.map(|name| format!("{program} network create {}", operand(name))),
        );
        let mut options = Vec::new();
        if self.host_access {
            options.push("--allow-host-access".to_owned());
        }
        if self.sops_key {
            options.push("--sops-key-file FILE".to_owned());
        }
        let variables = self.variables.iter();
        options.extend(variables.map(|name| format!("--env {}=VALUE", quote(name))));
        let files = self.files.iter();
        options.extend(files.map(|path| format!("--supply {}", quote(path))));
        if !options.is_empty() {
            let options = options.join(" ");
            commands.push(format!("wharfie git set {repository} {options}"));
        } else if !commands.is_empty() {
            commands.push(format!("wharfie git sync {repository}"));
        }
        commands
    }
}
