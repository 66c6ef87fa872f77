//! `wharfie git add`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use wharfie_api::git::{AddRepository, AddedRepository};
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_compose::units::{parse_bytes, parse_duration};
use wharfie_core::git::{GitSettings, Previews};

use crate::context::Context;
use crate::control::Control;
use crate::input;
use crate::output::{self, say, warn};

const MAX_TOKEN_FILE_BYTES: usize = 64 << 10;

/// Follows a repository: deploys the head of a branch, and each commit after it.
///
/// Run it again to replace the settings. The branch, the token, the variables, the deploy key and the secret of webhooks
/// then stay, unless you give others.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie git add shop git@github.com:me/shop.git --webhook\n  wharfie git add blog https://git.example.org/me/sites.git --path blog --token-file token.txt\n  wharfie git add shop git@github.com:me/shop.git --previews 'feature/*' --preview-secret db_password"
)]
pub(super) struct Add {
    /// Name of the stack
    #[arg(value_name = "NAME")]
    name: String,

    /// Address of the repository: https://…, ssh://…, USER@HOST:PATH or git://…
    #[arg(value_name = "URL")]
    url: String,

    /// Branch to follow [default: the repository's default branch]
    #[arg(long, value_name = "BRANCH", allow_hyphen_values = true)]
    branch: Option<String>,

    /// Directory of the project within the repository
    #[arg(long, value_name = "DIR")]
    path: Option<String>,

    /// Compose file, relative to that directory (repeatable) [default: compose.yaml and its override]
    #[arg(short, long = "file", value_name = "FILE")]
    files: Vec<String>,

    /// Profile to enable (repeatable)
    #[arg(long = "profile", value_name = "PROFILE")]
    profiles: Vec<String>,

    /// File on this machine with variables for the compose file; they are stored as a secret
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,

    /// File with a token for HTTPS ("-" is standard input); it is stored as a secret
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// Accept webhooks at the API's port of every node, and print their secret
    #[arg(long)]
    webhook: bool,

    /// Interval of polls [default: 1m, and longer on a node with more than ten repositories]
    #[arg(long, value_name = "DURATION", value_parser = parse_interval)]
    every: Option<i64>,

    /// Remove the containers of services that a commit drops; volumes always stay
    #[arg(long)]
    prune: bool,

    /// Let services mount paths of the host and be privileged. Whoever can push is then root on the nodes
    #[arg(long)]
    allow_host_access: bool,

    /// Largest commit, packed or checked out [default: 1g]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_size: Option<u64>,

    /// Give each matching branch a stack and host names of its own (repeatable)
    #[arg(long, value_name = "PATTERN")]
    previews: Vec<String>,

    /// Most previews at a time [default: 5]
    #[arg(long, value_name = "NUMBER", requires = "previews")]
    preview_limit: Option<usize>,

    /// Secret or config of the main stack of which previews get a copy (repeatable)
    #[arg(long = "preview-secret", value_name = "NAME", requires = "previews")]
    preview_secrets: Vec<String>,

    /// Volume of the main stack that previews mount too, by its key (repeatable)
    #[arg(long = "preview-volume", value_name = "KEY", requires = "previews")]
    preview_volumes: Vec<String>,

    /// File with the variables of previews, which get none from --env-file
    #[arg(long, value_name = "FILE", requires = "previews")]
    preview_env_file: Option<PathBuf>,

    /// Return without waiting for the first deployment
    #[arg(short, long)]
    detach: bool,
}

fn parse_interval(text: &str) -> Result<i64, String> {
    Ok(parse_duration(text)? / 1_000_000)
}

fn parse_size(text: &str) -> Result<u64, String> {
    u64::try_from(parse_bytes(text)?).map_err(|_| "the size is negative".to_owned())
}

fn read_variables(path: Option<&PathBuf>) -> Result<Option<BTreeMap<String, String>>, Failure> {
    let pairs = path
        .map(|path| wharfie_compose::read_env_file(path))
        .transpose();
    Ok(pairs
        .map_err(|fault| Failure::Invalid(fault.into()))?
        .map(BTreeMap::from_iter))
}

impl Add {
    fn settings(&self) -> GitSettings {
        let without_stack = |secret: &String| {
            secret
                .strip_prefix(&format!("{}/", self.name))
                .unwrap_or(secret)
                .to_owned()
        };
        GitSettings {
            url: self.url.clone(),
            branch: self.branch.clone().unwrap_or_default(),
            path: self.path.clone().unwrap_or_default(),
            files: self.files.clone(),
            profiles: self.profiles.clone(),
            every_ms: self.every,
            max_bytes: self.max_size,
            prune: self.prune,
            webhook: self.webhook,
            host_access: self.allow_host_access,
            previews: Previews {
                branches: self.previews.clone(),
                limit: self.preview_limit,
                volumes: self.preview_volumes.clone(),
                secrets: self.preview_secrets.iter().map(without_stack).collect(),
            },
        }
    }

    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let settings = self.settings();
        let url = settings.check(&self.name).map_err(Failure::usage)?;
        let read_token = |path: &PathBuf| {
            input::read_argument(
                path,
                MAX_TOKEN_FILE_BYTES,
                "the file should have only the token",
            )
        };
        let request = AddRepository {
            token: self
                .token_file
                .as_ref()
                .map(read_token)
                .transpose()?
                .map(|(_, token)| token),
            variables: read_variables(self.env_file.as_ref())?,
            preview_variables: read_variables(self.preview_env_file.as_ref())?,
            settings,
        };
        if matches!(url.scheme, "http" | "git") {
            warn(&format!(
                "{}:// is not encrypted: whoever is on the way to the server can read the traffic and deploy other code",
                url.scheme
            ));
        }
        let control = Control::acting(context).await?;
        let added = control
            .agent()
            .send(routes::GIT_ADD.at([&self.name]), &request)
            .await?;
        output::lines(self.describe(&url.to_string(), &added))?;
        if added.awaits_key {
            say(&format!(
                "The server refuses this key so far. Add it there, then run `wharfie git sync {}`",
                self.name
            ));
        }
        if added.is_paused {
            say(&format!(
                "The settings apply after `wharfie git resume {}`",
                self.name
            ));
        }
        match added.awaits_key || added.is_paused || self.detach {
            true => Ok(()),
            false => super::sync(control.agent(), &self.name).await,
        }
    }

    fn describe(&self, url: &str, added: &AddedRepository) -> Vec<String> {
        let branch = Some(&added.branch)
            .filter(|branch| !branch.is_empty())
            .map_or("the default branch".to_owned(), |branch| {
                format!("branch {branch}")
            });
        let mut lines = vec![format!("Stack {} follows {branch} of {url}", self.name)];
        lines.extend(
            added
                .host_keys
                .iter()
                .map(|fingerprint| format!("Server's key:    {fingerprint}")),
        );
        lines.extend(
            added
                .deploy_key
                .iter()
                .map(|key| format!("Deploy key:      {key}")),
        );
        if let Some(secret) = &added.webhook_secret {
            let path = routes::GIT_WEBHOOK.at([&self.name]);
            match added.webhook_port {
                Some(port) => lines.push(format!(
                    "Webhook:         http://NODE:{port}{}",
                    path.target()
                )),
                None => warn("this node accepts no webhooks, because its `api-listen` is off"),
            }
            lines.push(format!("Webhook secret:  {secret}"));
        }
        lines
    }
}
