//! Adds, changes and removes followed repositories.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use wharfie_access::Principal;
use wharfie_api::git::{AddRepository, AddedRepository, GitChange};
use wharfie_core::git::{
    DEFAULT_MAX_BYTES, GitSettings, GitUrl, Previews, Repository, check_branch,
};
use wharfie_core::heal::Millis;
use wharfie_core::report::DELIVERY_LEVEL;

use super::GitManager;
use super::credentials::Credentials;
use super::poll::missing_branch;
use super::program::{Git, generate_key};
use crate::context::now;
use crate::error::AgentError;
use crate::kinds::{DEPLOYMENT, POLL, REPOSITORY};

const MAX_TOKEN_BYTES: usize = 4_096;

/// Refuses the settings that are for admins.
fn check_rights(
    who: &Principal,
    settings: &GitSettings,
    before: Option<&Repository>,
) -> Result<(), AgentError> {
    let for_admins = [
        ("use --allow-host-access", settings.host_access),
        (
            "use --preview-volume",
            !settings.previews.volumes.is_empty(),
        ),
        (
            "raise --max-size",
            settings.max_bytes > Some(DEFAULT_MAX_BYTES),
        ),
        // Its token could be used for another repository on the same server.
        (
            "replace the settings that an admin has made",
            before.is_some_and(|old| old.is_of_admin),
        ),
    ];
    match for_admins
        .iter()
        .find(|(_, is_used)| *is_used && !who.is_admin())
    {
        Some((what, _)) => Err(AgentError::not_permitted(format!(
            "only admins may {what}, and {} is not an admin",
            who.name
        ))),
        None => Ok(()),
    }
}

fn advance(generation: &mut Millis) {
    *generation = now().max(*generation + 1);
}

fn check_token(token: &str, url: &GitUrl) -> Result<String, AgentError> {
    let token = token.trim_start_matches('\u{feff}').trim();
    match () {
        () if !url.scheme.starts_with("http") => {
            Err(AgentError::invalid("a token needs an https:// address"))
        }
        () if token.is_empty()
            || token.len() > MAX_TOKEN_BYTES
            || token.contains(char::is_control) =>
        {
            Err(AgentError::invalid(format!(
                "a token is one line of at most {MAX_TOKEN_BYTES} bytes"
            )))
        }
        () => Ok(token.to_owned()),
    }
}

impl GitManager {
    /// Follows a repository, or replaces its settings. Nothing is stored unless its server answers.
    pub(super) async fn add(
        &self,
        who: &Principal,
        name: &str,
        request: AddRepository,
    ) -> Result<AddedRepository, AgentError> {
        let AddRepository {
            mut settings,
            token,
            variables,
            preview_variables,
        } = request;
        let url = settings.check(name)?;
        settings.url = url.to_string();
        let before = self.repository(name).ok();
        check_rights(who, &settings, before.as_ref())?;
        if let Some(old) = &before
            && settings.branch.is_empty()
        {
            settings.branch.clone_from(&old.settings.branch);
        }
        self.context.nodes.wait_for_first_reports().await;
        self.context
            .check_level(DELIVERY_LEVEL, "following repositories", before.is_none())?;
        if let Some(other) = self
            .deployment(name)
            .filter(|deployment| deployment.commit.repository != name)
        {
            return Err(AgentError::failed(format!(
                "stack {name} is a preview of {}",
                other.commit.repository
            )));
        }
        if settings.previews.branches.is_empty() && !self.previews(name).is_empty() {
            return Err(AgentError::failed(format!(
                "the previews of {name} would be removed with their volumes"
            ))
            .help(format!(
                "repeat --previews, or remove them with `wharfie git rm {name}`"
            )));
        }
        let known = match &before {
            Some(_) => self.credentials(name).await?,
            None => Credentials::default(),
        };
        let is_same_server = before
            .as_ref()
            .and_then(|old| GitUrl::parse(&old.settings.url).ok())
            .is_some_and(|old| old.has_same_server(&url));
        let mut repository = before.clone().unwrap_or_default();
        let mut credentials = Credentials {
            token: match token {
                Some(token) => check_token(&token, &url)?,
                None if is_same_server => known.token.clone(),
                None => String::new(),
            },
            variables: variables.unwrap_or_else(|| known.variables.clone()),
            preview_variables: preview_variables.unwrap_or_else(|| known.preview_variables.clone()),
            ..known.clone()
        };
        if url.scheme.starts_with("http") && !url.user.is_empty() && credentials.token.is_empty() {
            return Err(
                AgentError::invalid("the address has a user, but there is no token").help(
                    "all users can see the address: pass a token with --token-file, and not in it",
                ),
            );
        }
        let is_ssh = url.scheme == "ssh";
        let has_new_key = is_ssh && credentials.private_key.is_empty();
        if has_new_key {
            (credentials.private_key, repository.deploy_key) =
                generate_key(&self.context, name).await?;
        }
        if settings.webhook && credentials.webhook_secret.is_empty() {
            credentials.webhook_secret = URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        }
        let git = Git::new(
            &self.context,
            url,
            &credentials,
            is_same_server.then_some(&repository.host_keys),
        )?;
        let (heads, (host_keys, fingerprints)) =
            (git.heads(&settings.branch).await, git.host_keys().await);
        let awaits_key = is_ssh
            && !host_keys.is_empty()
            && heads
                .as_ref()
                .is_err_and(|failure| has_new_key || failure.what.contains("Permission denied"));
        if !awaits_key {
            let heads = heads.map_err(|failure| AgentError {
                what: format!("cannot read {}: {}", settings.url, failure.what),
                ..failure
            })?;
            if settings.branch.is_empty() {
                settings.branch.clone_from(&heads.default);
            }
            heads
                .commits
                .get(&settings.branch)
                .ok_or_else(|| missing_branch(&settings.branch))?;
            check_branch(&settings.branch)?;
        }
        let _changing = self.changing.lock().await;
        let shared = |s: &GitSettings| GitSettings {
            every_ms: None,
            max_bytes: None,
            webhook: false,
            previews: Previews::default(),
            ..s.clone()
        };
        let (old, new) = (&repository.settings.previews, &settings.previews);
        let changes_all = shared(&settings) != shared(&repository.settings)
            || who.is_admin() != repository.is_of_admin;
        if changes_all
            || credentials.preview_variables != known.preview_variables
            || (&old.volumes, &old.secrets) != (&new.volumes, &new.secrets)
        {
            advance(&mut repository.preview_generation);
        }
        if changes_all || credentials.variables != known.variables {
            advance(&mut repository.generation);
        }
        let repository = Repository {
            settings,
            host_keys,
            is_of_admin: who.is_admin(),
            ..repository
        };
        if before.is_none() || credentials != known {
            self.store_credentials(name, Some(&credentials)).await?;
        }
        self.context
            .put_everywhere(REPOSITORY.put(name, &repository), "git add")
            .await?;
        self.request_poll(name).await;
        Ok(AddedRepository {
            branch: repository.settings.branch,
            deploy_key: is_ssh.then_some(repository.deploy_key),
            awaits_key,
            is_paused: repository.is_paused,
            host_keys: fingerprints,
            webhook_secret: repository
                .settings
                .webhook
                .then_some(credentials.webhook_secret),
            webhook_port: self
                .context
                .settings
                .borrow()
                .api
                .listen
                .map(|address| address.port()),
        })
    }

    pub(super) async fn change(&self, name: &str, change: GitChange) -> Result<(), AgentError> {
        let _changing = self.changing.lock().await;
        let mut repository = self.repository(name)?;
        if change == GitChange::Redeploy && repository.is_paused {
            return Err(paused(name));
        }
        let is_down = self.context.cache.stack(name).is_none() && self.deployment(name).is_some();
        let is_held = is_down
            || self
                .context
                .cache
                .desired(name)
                .origin
                .as_ref()
                .is_some_and(|origin| origin.is_overridden());
        if change == GitChange::Redeploy || change == GitChange::Resume && is_held {
            advance(&mut repository.generation);
        }
        if change == GitChange::Redeploy {
            advance(&mut repository.preview_generation);
        }
        repository.is_paused = change == GitChange::Pause;
        self.context
            .put_everywhere(REPOSITORY.put(name, &repository), "git")
            .await?;
        self.request_poll(name).await;
        Ok(())
    }

    /// Stops following a repository. Its stack stays as it is.
    pub(super) async fn remove(&self, name: &str) -> Result<(), AgentError> {
        let _changing = self.changing.lock().await;
        // Paused first, so that no poll creates a preview again. After a failure the command can be repeated.
        let repository = Repository {
            is_paused: true,
            ..self.repository(name)?
        };
        self.context
            .put_everywhere(REPOSITORY.put(name, &repository), "git rm")
            .await?;
        for stack in self.previews(name).keys() {
            self.remove_preview(name, stack).await?;
        }
        let deletions = vec![
            REPOSITORY.delete(name),
            DEPLOYMENT.delete(name),
            POLL.delete(name),
        ];
        let records = self.context.put_cached(deletions, "git rm").await?;
        self.context.nodes.replicate_to_all(records).await;
        self.store_credentials(name, None).await
    }
}

pub(super) fn paused(name: &str) -> AgentError {
    AgentError::failed(format!("the repository of {name} is paused"))
        .help(format!("`wharfie git resume {name}` follows it again"))
}
