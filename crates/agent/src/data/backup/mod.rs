//! Backups of data sets with restic. Each one is enough to bring the stack back on an empty cluster:
//!
//! ```text
//! data/           a directory or file for each volume and path
//! volumes.json    the labels of the volumes
//! stack.backup    the stack and its secrets, in the format of `wharfie backup`
//! images/         the images that no registry has, as `docker save` writes them
//! ```

mod restic;
mod restore;

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tracing::{info, warn};
use wharfie_api::data::SnapshotInfo;
use wharfie_core::data::{BACKUP_ENVIRONMENT, BACKUP_PASSWORD, BackupState, DataSet};
use wharfie_core::protection::Backup;
use wharfie_core::secrets::own_name;
use wharfie_core::{Health, builds, names};

use super::capture::locate;
use super::link::Priority;
use super::{DataManager, Progress, WorkDirectory};
use crate::context::now;
use crate::data_status::{backup_key, holder};
use crate::error::AgentError;
use crate::kinds::BACKUP_STATE;
use restic::{Credentials, Restic, parse_variables, tags};

const VOLUMES: &str = "volumes.json";
const STACK: &str = "stack.backup";
const IMAGES: &str = "images";

fn settings(set: &DataSet) -> Result<Backup, AgentError> {
    set.protection.backup().ok_or_else(|| {
        AgentError::failed(format!("{} has no backups", set.name()))
            .help("`x-wharfie: {backup: {to: REPOSITORY}}` asks for them")
    })
}

impl DataManager {
    /// Fails unless this node has restic, and can read the credentials of a set's repository.
    pub(super) async fn check_can_back_up(&self, set: &DataSet) -> Result<(), AgentError> {
        let work = self.work_directory().await?;
        self.restic_of(set, &work)
            .await?
            .run(&["version"])
            .await
            .map(drop)
    }

    async fn credentials(&self, stack: &str) -> Result<Credentials, AgentError> {
        let read = async |key: &str| {
            let content = self.stacks.secrets.read(&own_name(stack, key)).await?;
            Ok::<_, AgentError>(content.map(|content| {
                zeroize::Zeroizing::new(String::from_utf8_lossy(&content).into_owned())
            }))
        };
        let missing =
            || AgentError::failed(format!("there is no secret {stack}/{BACKUP_PASSWORD}"));
        let password = read(BACKUP_PASSWORD).await?.ok_or_else(missing)?;
        let variables = parse_variables(&read(BACKUP_ENVIRONMENT).await?.unwrap_or_default());
        Ok(Credentials {
            // As restic reads a file with a password.
            password: password
                .trim_start_matches('\u{feff}')
                .trim()
                .to_owned()
                .into(),
            variables: variables.map_err(|why| {
                AgentError::failed(format!("secret {stack}/{BACKUP_ENVIRONMENT}: {why}"))
            })?,
        })
    }

    async fn restic<'w>(
        &self,
        repository: &str,
        credentials: Credentials,
        work: &'w WorkDirectory,
    ) -> Result<Restic<'w>, AgentError> {
        let cache = self.store().await?.0.join("restic-cache");
        Ok(Restic {
            repository: repository.to_owned(),
            credentials,
            work,
            cache,
        })
    }

    async fn restic_of<'w>(
        &self,
        set: &DataSet,
        work: &'w WorkDirectory,
    ) -> Result<Restic<'w>, AgentError> {
        self.restic(
            &settings(set)?.repository,
            self.credentials(&set.stack).await?,
            work,
        )
        .await
    }

    fn backup_state(&self, set: &DataSet, backup: &Backup) -> BackupState {
        let known = self
            .context
            .cache
            .objects
            .of(&BACKUP_STATE)
            .get(&backup_key(set))
            .cloned();
        let new = || BackupState {
            repository: backup.repository.clone(),
            ..BackupState::default()
        };
        known
            .filter(|state| state.repository == backup.repository)
            .unwrap_or_else(new)
    }

    async fn write_backup_state(
        &self,
        set: &DataSet,
        state: &BackupState,
    ) -> Result<(), AgentError> {
        self.context
            .put_everywhere(BACKUP_STATE.put(backup_key(set), state), "backup")
            .await
    }

    /// Lists a repository. It is created only if it has never had a backup of the set: otherwise a mount is missing, or
    /// somebody has removed it.
    async fn open_repository(
        &self,
        restic: &Restic<'_>,
        set: &DataSet,
        backup: &Backup,
    ) -> Result<Vec<SnapshotInfo>, AgentError> {
        match self.backup_state(set, backup).succeeded {
            Some(_) => restic.list().await,
            None => restic.list_or_create().await,
        }
    }

    /// Whether the repository of a set has a backup of a member.
    pub(super) async fn has_backup(
        &self,
        set: &DataSet,
        backup: &Backup,
        member: &str,
    ) -> Result<bool, AgentError> {
        let work = self.work_directory().await?;
        let all = self
            .open_repository(&self.restic_of(set, &work).await?, set, backup)
            .await?;
        Ok(all
            .iter()
            .any(|found| found.stack == set.stack && found.members.iter().any(|m| m == member)))
    }

    /// The backups of a member, the latest first.
    pub(super) async fn backups(
        &self,
        set: &DataSet,
        member: &String,
    ) -> Result<Vec<SnapshotInfo>, AgentError> {
        let work = self.work_directory().await?;
        let mut all = self.restic_of(set, &work).await?.list().await?;
        all.retain(|found| found.stack == set.stack && found.members.contains(member));
        Ok(all)
    }

    /// The scheduled backup of a set, if it is due and this node has the data.
    pub(super) fn due_backup(self: &Arc<Self>, set: &DataSet) -> Option<BoxFuture<'static, ()>> {
        let (backup, now) = (set.protection.backup()?, now());
        let state = self.backup_state(set, &backup);
        if state.next(&backup, now) > now
            || holder(&self.context, set)? != self.context.nodes.id()
            || self.context.is_closing()
        {
            return None;
        }
        let report = self.context.nodes.report_by_id(&self.context.nodes.id())?;
        let mut own = report
            .containers
            .iter()
            .filter(|c| c.project == set.stack && set.services.contains(&c.service));
        let is_blocked = self
            .context
            .cache
            .terms()
            .of(set)
            .is_some_and(|term| self.obstacle(term).is_some());
        // A database that is starting may not take the command before the snapshot yet.
        let is_starting = state.attempted == 0
            && own.any(|c| {
                c.is_task()
                    && (c.health == Health::Starting || c.state == wharfie_core::State::Created)
            });
        if is_blocked || is_starting || !self.state().backups.insert(backup_key(set)) {
            return None;
        }
        let (manager, set) = (Arc::clone(self), set.clone());
        Some(Box::pin(async move {
            // Data that is missing must not become the latest backup, and `status` says so already.
            if let Ok(engine) = manager.context.engine()
                && locate(&engine, &set.members).await.is_ok()
                && let Err(e) = manager.back_up(&set, &Progress::default()).await
            {
                warn!(data = set.name(), "the backup has failed: {}", e.text());
            }
            manager.state().backups.remove(&backup_key(&set));
        }))
    }

    /// Makes a backup, removes old ones, and checks the repository if that is due. All nodes learn the result.
    pub(super) async fn back_up(
        &self,
        set: &DataSet,
        progress: &Progress,
    ) -> Result<SnapshotInfo, AgentError> {
        let backup = settings(set)?;
        progress.at("waiting for another backup");
        let _alone = self.backing_up.lock().await;
        let mut state = BackupState {
            attempted: now(),
            ..self.backup_state(set, &backup)
        };
        self.write_backup_state(set, &state).await?;
        let made = self.make_backup(set, &backup, &mut state, progress).await;
        state.error = made
            .as_ref()
            .err()
            .map(AgentError::text)
            .unwrap_or_default();
        self.write_backup_state(set, &state).await?;
        if made.is_ok() && !state.check_error.is_empty() {
            return Err(AgentError::failed(format!(
                "the backup was made, but its repository has failed the check: {}",
                state.check_error
            )));
        }
        made
    }

    async fn make_backup(
        &self,
        set: &DataSet,
        backup: &Backup,
        state: &mut BackupState,
        progress: &Progress,
    ) -> Result<SnapshotInfo, AgentError> {
        let work = self.work_directory().await?;
        let restic = self.restic_of(set, &work).await?;
        progress.at("opening the repository");
        self.open_repository(&restic, set, backup).await?;
        // This removes only locks whose processes have ended, or that are half an hour old.
        restic.run(&["unlock"]).await?;
        let directory = work.path.join("backup");
        let (_, captured) = self
            .capture_with_hooks(set, directory.clone(), Priority::Background, progress)
            .await?;
        tokio::fs::write(
            directory.join(VOLUMES),
            serde_json::to_vec_pretty(&captured.volumes).map_err(std::io::Error::from)?,
        )
        .await?;
        tokio::fs::write(
            directory.join(STACK),
            self.stacks.secrets.back_up_stack(&set.stack).await?,
        )
        .await?;
        progress.at("saving images");
        self.save_images(&set.stack, &directory.join(IMAGES), progress)
            .await?;
        progress.at("uploading");
        let tags = tags(&set.stack, &set.members);
        restic
            .back_up(&directory, &["data", VOLUMES, STACK, IMAGES], &tags)
            .await?;
        let made = restic
            .list()
            .await?
            .into_iter()
            .find(|found| found.stack == set.stack && found.members == set.members);
        let made =
            made.ok_or_else(|| AgentError::failed("the repository does not list the new backup"))?;
        state.succeeded = Some(captured.taken.max(state.attempted));
        info!(data = set.name(), id = made.id, "made a backup");
        if !backup.keep.is_empty() {
            progress.at("removing old backups");
            let forgotten = restic.forget(&tags, &backup.keep).await;
            forgotten.map_err(|e| AgentError {
                what: format!("it was made, but old ones were not removed: {}", e.what),
                ..e
            })?;
        }
        if state.needs_check(backup, now()) {
            progress.at("checking the repository");
            let checked = restic
                .run(&["check", "--quiet", "--read-data-subset=5%"])
                .await;
            (state.checked, state.check_error) =
                (now(), checked.err().map(|e| e.text()).unwrap_or_default());
        }
        Ok(made)
    }

    /// Saves the images of a stack that were not pulled. One that this node cannot get is left out, since the data matters
    /// more.
    async fn save_images(
        &self,
        stack: &str,
        directory: &Path,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        tokio::fs::create_dir(directory).await?;
        let (engine, stack) = (self.context.engine()?, self.context.cache.desired(stack));
        let project = &stack.project;
        for service in stack
            .services()
            .filter_map(|name| project.any_service(name))
        {
            let is_pulled = |build: &&wharfie_compose::model::ImageBuild| {
                !build.repo_digest.is_empty()
                    && service.build.is_none()
                    && builds::may_pull(service)
            };
            let Some(build) = project
                .builds
                .get(&service.name)
                .filter(|build| !is_pulled(build))
            else {
                continue;
            };
            let name = names::image(project, service);
            let saved = async {
                self.stacks
                    .fetch_images_of(project, &[&service.name])
                    .await?;
                let (_, image) = engine
                    .find_build(&name, build)
                    .await?
                    .ok_or_else(|| AgentError::failed("no node has it"))?;
                let file = directory.join(format!("{}.tar", image.fingerprint.replace(':', "-")));
                if !tokio::fs::try_exists(&file).await? {
                    // Under a name that no other image has, so that loading it replaces none.
                    engine.keep_image(&image.id, &image.fingerprint).await?;
                    let draft = directory.with_extension("draft");
                    engine
                        .save_image(&builds::keep_name(&image.fingerprint), &draft)
                        .await?;
                    tokio::fs::rename(draft, file).await?;
                }
                Ok::<_, AgentError>(())
            };
            if let Err(e) = saved.await {
                let text = format!("the backup lacks image {name}: {}", e.text());
                warn!(stack = project.name, "{text}");
                progress.note(text);
            }
        }
        Ok(())
    }
}
