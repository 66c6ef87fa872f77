//! The stacks of a repository that has a project in each folder.

use std::collections::BTreeMap;
use std::sync::Arc;

use wharfie_compose::printable;
use wharfie_compose::text::without_mark;
use wharfie_core::git::{
    Folder, StackKind, find_folders, name_stacks, unmatched_adoptions, unmatched_skips,
};

use super::GitManager;
use super::poll::{Found, Polled, Target};
use crate::context::NameUse;
use crate::error::AgentError;
use crate::kinds::DEPLOYMENT;

/// The folders of a commit.
#[derive(Clone)]
pub(super) struct Folders {
    found: Vec<Folder>,
    /// Descriptions of the skipped folders that the commit does not have.
    unmatched: Vec<String>,
}

impl GitManager {
    /// The folders at the head of the branch.
    async fn folders(&self, polled: &Polled) -> Result<Folders, AgentError> {
        let settings = &polled.repository.settings;
        let known = self
            .examined
            .lock()
            .get(&polled.name)
            .and_then(|examined| examined.folders.clone());
        if let Some((_, _, folders)) =
            known.filter(|(id, chosen_by, _)| *id == polled.head && chosen_by == settings)
        {
            return Ok(folders);
        }
        let fetched = polled.fetch(&polled.branch, &polled.head).await?;
        let mut folders = find_folders(settings, &fetched.listing)?;
        let existing = self.existing_folders(&polled.name);
        for folder in folders
            .iter_mut()
            .filter(|folder| !existing.values().any(|path| *path == folder.path))
        {
            // Its deployment reports a file that cannot be read.
            let text = fetched.read(&folder.file).await.unwrap_or_default();
            let line = text
                .lines()
                .find(|line| without_mark(line).starts_with("name:"));
            let file = wharfie_compose::read_yaml(line.unwrap_or_default()).unwrap_or_default();
            folder.name = file["name"]
                .as_str()
                .filter(|name| !name.contains('$'))
                .map(str::to_owned);
        }
        let folders = Folders {
            found: folders,
            unmatched: unmatched_skips(settings, &fetched.listing),
        };
        let read = (polled.head.clone(), settings.clone(), folders.clone());
        self.examined
            .lock()
            .entry(polled.name.clone())
            .or_default()
            .folders = Some(read);
        Ok(folders)
    }

    /// The folders that have a stack, by stack. After a restore only the stacks themselves tell.
    fn existing_folders(&self, name: &str) -> BTreeMap<String, String> {
        let stacks = self.context.cache.stacks();
        let origins = stacks.iter().filter_map(|(stack, entry)| {
            Some((
                stack.clone(),
                entry.stack.origin.as_ref()?.latest.repository.clone(),
            ))
        });
        let deployed = self
            .deployments_of(name)
            .into_iter()
            .map(|(stack, last)| (stack, last.commit.repository));
        let folders = origins.chain(deployed).filter_map(|(stack, source)| {
            match StackKind::of(&stack, &source) {
                (repository, StackKind::Folder(folder)) if repository == name => {
                    Some((stack, folder.to_owned()))
                }
                _ => None,
            }
        });
        folders.collect()
    }

    /// Why a folder may not have a stack, if there is a reason. `was_own` says that an earlier commit has deployed it.
    async fn why_taken(
        &self,
        polled: &Polled,
        stack: &str,
        was_own: bool,
    ) -> Result<Option<String>, AgentError> {
        let name = &polled.name;
        let holder = self
            .deployment(stack)
            .map(|last| StackKind::of(stack, &last.commit.repository).0.to_owned());
        let owners = self.context.access.owners();
        let is_followed = holder.as_ref() == Some(name);
        let own = owners.0.get(stack);
        let of_repository = owners.0.get(name);
        if !is_followed && (holder.is_some() || self.repository(stack).is_ok()) {
            return Ok(Some(format!("stack {stack} follows another repository")));
        }
        match (own, of_repository) {
            (Some(own), Some(other)) if own.owner != other.owner => {
                return Ok(Some(format!(
                    "stack {stack} has another owner: `wharfie owner set {stack} --to {}` changes that",
                    other.owner
                )));
            }
            _ if is_followed => return Ok(None),
            (Some(_), None) => return Ok(Some(format!("stack {stack} has another owner"))),
            _ => {}
        }
        let may_adopt = own.is_some() || self.caller(name)?.principal.is_admin();
        let adopts = polled
            .repository
            .settings
            .adopted
            .iter()
            .any(|adopted| adopted == "*" || adopted == stack);
        let is_part = self.context.access.directory().parts.get(stack) == Some(name);
        if is_part || may_adopt && (was_own || adopts) {
            return Ok(None);
        }
        let adopt = format!("`wharfie git set {name} --adopt {stack}`");
        Ok(match self.context.use_of_name(stack).await {
            Ok(None) => None,
            Ok(Some(_)) if !may_adopt => Some(format!("the name {stack} is or was in use")),
            Ok(Some(NameUse::History)) => None,
            Ok(Some(NameUse::Volumes)) => Some(format!(
                "a former stack {stack} has left volumes: {adopt} starts with their data"
            )),
            Ok(Some(NameUse::Stack)) => Some(format!(
                "the name {stack} is in use: {adopt} takes that stack over"
            )),
            Err(failure) => Some(format!(
                "it is not known whether the name {stack} is free: {}",
                failure.what
            )),
        })
    }

    /// Ends the following of one folder, once no node deploys it.
    async fn forget_folder(&self, name: &str, stack: &str) -> Result<(), AgentError> {
        if self
            .folder_of(stack)
            .is_some_and(|(repository, _)| repository == name)
            && !self.is_busy(stack)
        {
            self.release_owners(name, |part| part == stack).await?;
            self.context
                .put_everywhere(DEPLOYMENT.delete(stack), "git")
                .await?;
        }
        Ok(())
    }

    /// Makes a stack follow each folder. That of a folder which is gone stays as it is.
    pub(super) async fn follow_folders(
        self: &Arc<Self>,
        polled: &Arc<Polled>,
        found: &mut Found,
    ) -> Result<(), AgentError> {
        let name = &polled.name;
        let folders = self.folders(polled).await?;
        let existing = self.existing_folders(name);
        // The first poll would deploy the folder that the user meant to leave out.
        if existing.is_empty() && !folders.unmatched.is_empty() {
            return Err(AgentError::invalid(folders.unmatched.join("; ")).help(
                "repeat `wharfie git add` with the folder's path from the top of the repository",
            ));
        }
        let (stacks, notes) = name_stacks(name, &folders.found, &existing);
        let adoptions = unmatched_adoptions(&polled.repository.settings, &stacks);
        found.lacks_stacks = !notes.is_empty();
        found.notes = [notes, folders.unmatched, adoptions].concat();
        for (stack, folder) in existing
            .iter()
            .filter(|(stack, _)| !stacks.contains_key(*stack))
        {
            // A paused one stays in the list, so that a user can resume it.
            if !polled.repository.pauses(stack) {
                self.forget_folder(name, stack).await?;
            }
            if self.context.cache.stack(stack).is_some()
                && !polled.repository.settings.skips_folder(folder)
            {
                found.notes.push(format!(
                    "folder {} is gone, and its stack keeps running with its data: `wharfie -p {stack} down` removes it",
                    printable(folder)
                ));
            }
        }
        for (stack, folder) in &stacks {
            if let Some(why) = self
                .why_taken(polled, stack, existing.contains_key(stack))
                .await?
            {
                found.notes.push(format!(
                    "folder {} has no stack, because {why}",
                    printable(folder)
                ));
                found.lacks_stacks = true;
                self.forget_folder(name, stack).await?;
                continue;
            }
            // An admin may have given one folder of a repository without an owner to a user.
            let owners = self.context.access.owners();
            if owners.0.contains_key(name) || !owners.0.contains_key(stack) {
                self.share_owner(name, stack).await?;
            }
            let target = Target {
                stack,
                source: &format!("{name}/{folder}"),
                branch: &polled.branch,
                head: &polled.head,
                preview: None,
            };
            self.advance(polled, target, found).await?;
        }
        Ok(())
    }
}
