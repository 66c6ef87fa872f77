//! `wharfie git add` and `wharfie git set`.

use clap::Args;
use clap::builder::PossibleValuesParser;
use serde_json::{Map, Value};
use wharfie_api::git::{AddRepository, AddedRepository, SetRepository};
use wharfie_api::routes;
use wharfie_client::Client;
use wharfie_client::failure::Failure;
use wharfie_core::git::{GitSettings, GitUrl, TAGS};

use super::options::{Options, in_repository};
use crate::context::Context;
use crate::control::Control;
use crate::output::{self, say, warn};

/// The options that `--unset` takes, with the place of each among the settings. Those without one are credentials.
const UNSET: [(&str, &str); 26] = [
    ("path", "path"),
    ("skip-folder", "skipped_folders"),
    ("adopt", "adopted"),
    ("file", "files"),
    ("profile", "profiles"),
    ("ca-file", "ca"),
    ("webhook", "webhook"),
    ("every", "every_ms"),
    ("prune", "prune"),
    ("allow-host-access", "host_access"),
    ("data-dir", "data_dir"),
    ("max-size", "max_bytes"),
    ("skip-submodule", "skipped_submodules"),
    ("forge", "forge"),
    ("forge-url", "forge_url"),
    ("preview-limit", "previews.limit"),
    ("preview-secret", "previews.secrets"),
    ("preview-volume", "previews.volumes"),
    ("env-file", ""),
    ("preview-env-file", ""),
    ("token-file", ""),
    ("sops-key-file", ""),
    ("preview-sops-key-file", ""),
    ("forge-token-file", ""),
    ("submodule-key-file", ""),
    ("on", ""),
];

/// Follows a repository: deploys the head of a branch, and each commit after it.
///
/// Run it again to replace the settings. The branch, the node, --data-dir, what is skipped, and all files, keys and
/// variables then stay, unless you give others. "wharfie git set" changes single settings.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie git add shop git@github.com:me/shop.git --webhook\n  wharfie git add blog https://git.example.org/me/sites.git --path blog --token-file token.txt\n  wharfie git add shop git@github.com:me/shop.git --previews 'feature/*' --preview-secret db_password\n  wharfie git add home git@github.com:me/home.git --folders --sops-key-file age.txt --supply */.env",
    mut_args = |arg| if arg.get_id().as_str().starts_with("preview_") { arg.requires("previews") } else { arg }
)]
pub(super) struct Add {
    /// Name of the stack; with --folders, of the repository
    #[arg(value_name = "NAME")]
    name: String,

    /// Address of the repository: https://…, ssh://…, USER@HOST:PATH or git://…
    #[arg(value_name = "URL")]
    url: String,

    /// Do not ask for confirmation if the name belongs to another user
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    options: Options,
}

/// Changes some settings or variables of a followed repository, and keeps all others.
///
/// --skip-folder, --skip-submodule, --adopt and --supply add to what is there. Other repeatable options replace it.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  wharfie git set shop --env LOG_LEVEL=debug\n  wharfie git set shop --branch stable --unset prune\n  wharfie git set home --supply wiki/.env"
)]
pub(super) struct Set {
    /// Name of the stack; with --folders, of the repository
    #[arg(value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,

    /// Set one variable; without a value it comes from this shell (repeatable)
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,

    /// Remove one variable (repeatable)
    #[arg(long, value_name = "NAME")]
    unset_env: Vec<String>,

    /// Remove a supplied file (repeatable)
    #[arg(long, value_name = "PATH")]
    unset_file: Vec<String>,

    /// Restore the default of an option, such as "prune" (repeatable)
    #[arg(long, value_name = "OPTION", hide_possible_values = true, value_parser = PossibleValuesParser::new(UNSET.map(|(name, _)| name)))]
    unset: Vec<String>,

    /// New address of the repository
    #[arg(long, value_name = "URL")]
    url: Option<String>,

    #[command(flatten)]
    options: Options,
}

fn warn_if_unencrypted(url: &GitUrl) {
    if matches!(url.scheme, "http" | "git") {
        warn(&format!(
            "{}:// is not encrypted: whoever is on the way to the server can read the traffic and deploy other code",
            url.scheme
        ));
    }
}

impl Add {
    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let mut patch = self.options.settings(&self.name)?;
        patch.insert("url".to_owned(), self.url.clone().into());
        let settings = GitSettings::default()
            .patched(&patch)
            .map_err(Failure::usage)?;
        let url = settings.check(&self.name).map_err(Failure::usage)?;
        let request = AddRepository {
            extras: self.options.extras()?,
            settings,
        };
        warn_if_unencrypted(&url);
        let control = Control::acting(context).await?;

        control
            .confirm_owner_of_repository(&self.name, self.yes)
            .await?;
        let mut added = control
            .agent()
            .send(routes::GIT_ADD.at([&self.name]), &request)
            .await?;
        added.url = url.to_string();
        let mut lines = vec![headline(&self.name, &added)];
        lines.extend(keys(&added));
        lines.extend(webhook(&self.name, &added));
        output::lines(lines)?;
        finish(context, control.agent(), &self.name, &added, &self.options).await
    }
}

impl Set {
    fn request(&self) -> Result<SetRepository, Failure> {
        let mut request = SetRepository {
            settings: self.options.settings(&self.name)?,
            extras: self.options.extras()?,
            ..SetRepository::default()
        };
        if let Some(url) = &self.url {
            warn_if_unencrypted(&GitUrl::parse(url).map_err(Failure::usage)?);
            request
                .settings
                .insert("url".to_owned(), url.clone().into());
        }
        for variable in &self.env {
            let of_shell = || {
                std::env::var(variable).map_err(|_| {
                    Failure::usage(format!("{variable} is not set in this shell"))
                        .help(format!("write {variable}=VALUE"))
                })
            };
            let (name, value) = match variable.split_once('=') {
                Some((name, value)) => (name, value.to_owned()),
                None => (variable.as_str(), of_shell()?),
            };
            request.env.insert(name.to_owned(), Some(value));
        }
        request
            .env
            .extend(self.unset_env.iter().map(|name| (name.clone(), None)));
        let extras = &mut request.extras;
        extras.supplied.extend(
            self.unset_file
                .iter()
                .map(|path| (in_repository(path), None)),
        );
        for (option, key) in UNSET
            .into_iter()
            .filter(|(option, _)| self.unset.iter().any(|unset| unset == option))
        {
            let was_given = match (option, key.split_once('.')) {
                ("env-file", _) => {
                    extras.variables_file = Some(String::new());
                    extras.variables.replace([].into()).is_some()
                }
                ("preview-env-file", _) => extras.preview_variables.replace([].into()).is_some(),
                ("token-file", _) => extras.token.replace(String::new()).is_some(),
                ("sops-key-file", _) => extras.sops_key.replace(String::new()).is_some(),
                ("preview-sops-key-file", _) => {
                    extras.preview_sops_key.replace(String::new()).is_some()
                }
                ("forge-token-file", _) => extras.forge_token.replace(String::new()).is_some(),
                ("submodule-key-file", _) => extras.submodule_key.replace(String::new()).is_some(),
                ("on", _) => extras.on.replace(String::new()).is_some(),
                (_, Some((outer, key))) => {
                    let inner = request
                        .settings
                        .entry(outer)
                        .or_insert_with(|| Map::new().into());
                    !inner[key].take().is_null()
                }
                (_, None) => request
                    .settings
                    .insert(key.to_owned(), Value::Null)
                    .is_some(),
            };
            if was_given {
                return Err(Failure::usage(format!(
                    "--{option} cannot be combined with --unset {option}"
                )));
            }
        }
        if request.settings.is_empty()
            && request.env.is_empty()
            && request.extras == Default::default()
        {
            return Err(
                Failure::usage("no setting is given").help("`wharfie git set --help` lists them")
            );
        }
        Ok(request)
    }

    pub(super) async fn run(&self, context: &Context) -> Result<(), Failure> {
        let request = self.request()?;
        let agent = context.agent();

        let added = agent
            .send(routes::GIT_SET.at([&self.name]), &request)
            .await?;
        let mut lines = vec![headline(&self.name, &added)];
        if self.url.is_some() || added.awaits_key {
            lines.extend(keys(&added));
        }
        if request.settings.contains_key("webhook") {
            lines.extend(webhook(&self.name, &added));
        }
        output::lines(lines)?;
        finish(context, &agent, &self.name, &added, &self.options).await
    }
}

/// Waits for the deployment that new settings lead to, if there will be one.
async fn finish(
    context: &Context,
    agent: &Client,
    name: &str,
    added: &AddedRepository,
    options: &Options,
) -> Result<(), Failure> {
    added.warnings.iter().for_each(|text| warn(text));
    if added.awaits_key {
        say(&format!(
            "The server refuses this key so far. Add it there, then run `wharfie git sync {name}`"
        ));
    }
    if added.is_paused {
        say(&format!(
            "The settings apply after `wharfie git resume {name}`"
        ));
    }
    if added.awaits_key || added.is_paused || options.detach {
        return Ok(());
    }
    super::sync::sync(context, agent, name).await
}

fn headline(name: &str, added: &AddedRepository) -> String {
    let followed = match added.branch.strip_prefix(TAGS) {
        Some(pattern) => format!("the tags {pattern}"),
        None if added.branch.is_empty() => "the default branch".to_owned(),
        None => format!("branch {}", added.branch),
    };
    let subject = if added.has_folders {
        format!("The folders of {name} follow")
    } else {
        format!("Stack {name} follows")
    };
    format!("{subject} {followed} of {}", added.url)
}

fn keys(added: &AddedRepository) -> impl Iterator<Item = String> {
    let of_server = added
        .host_keys
        .iter()
        .map(|fingerprint| format!("Server's key:    {fingerprint}"));
    of_server.chain(
        added
            .deploy_key
            .iter()
            .map(|key| format!("Deploy key:      {key}")),
    )
}

fn webhook(name: &str, added: &AddedRepository) -> Vec<String> {
    let Some(secret) = &added.webhook_secret else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    match added.webhook_port {
        Some(port) => lines.push(format!(
            "Webhook:         http://{}:{port}{}",
            added.webhook_host.as_deref().unwrap_or("NODE"),
            routes::GIT_WEBHOOK.at([name]).target()
        )),
        None => warn("this node accepts no webhooks, because its `api-listen` is off"),
    }
    lines.push(format!("Webhook secret:  {secret}"));
    lines
}
