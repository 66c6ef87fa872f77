//! Keeps a volume that is empty or another directory from replacing its copies, and finds data that is in no copy.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use wharfie_core::data::content::{self, Change, Content, Known};
use wharfie_core::data::{DataSet, Problem};
use wharfie_core::model::condition::Code;
use wharfie_core::model::report::AnonymousVolumes;
use wharfie_core::stack::volumes::is_anonymous;
use wharfie_core::support::shell::quote;

use super::capture::locate;
use super::link::{Priority, on_thread};
use super::{DataManager, Progress};
use crate::birth_time::birth_time;
use crate::error::AgentError;

/// Prefix of the local keys of [`Known`], which end with a volume or a path.
pub(super) const PREFIX: &str = "data-content/";

/// The present content of the members of a set.
pub(super) struct Found {
    pub(super) members: BTreeMap<String, Content>,
    /// [`super::State::replacements`] before they were read.
    replacements: u64,
}

impl Found {
    pub(super) fn has_files(&self) -> bool {
        self.members.values().any(|content| content.has_files)
    }
}

/// Whether a tree has anything but directories and sockets. This blocks the thread.
pub(super) fn has_files(root: &Path) -> io::Result<bool> {
    use std::os::unix::fs::FileTypeExt;
    if !root.metadata()?.is_dir() {
        return Ok(true);
    }
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        // Entries may vanish meanwhile.
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                Ok(kind) if !kind.is_socket() => return Ok(true),
                _ => {}
            }
        }
    }
    Ok(false)
}

fn read(path: &Path) -> io::Result<Content> {
    // Editors replace a file when they save it.
    let created = if path.metadata()?.is_dir() {
        birth_time(path)?
    } else {
        None
    };
    Ok(Content {
        created,
        has_files: has_files(path)?,
    })
}

impl From<Problem> for AgentError {
    fn from(problem: Problem) -> Self {
        Self::failed(problem.text).help(problem.fix)
    }
}

impl DataManager {
    pub(super) fn known(&self, member: &str) -> Known {
        self.state().known.get(member).copied().unwrap_or_default()
    }

    pub(super) async fn remember(&self, member: &str, known: Known) -> Result<(), AgentError> {
        if self.known(member) != known {
            self.state().known.insert(member.to_owned(), known);
            let value = Some(&known).filter(|known| **known != Known::default());
            self.save(format!("{PREFIX}{member}"), value).await?;
        }
        Ok(())
    }

    /// Takes whatever is in the place of some volumes and paths from now on for their data.
    pub(super) async fn forget_content(&self, members: &[String]) -> Result<(), AgentError> {
        self.state().replacements += 1;
        for member in members {
            let known = Known {
                copied: None,
                backed_up: None,
                ..self.known(member)
            };
            self.remember(member, known).await?;
        }
        Ok(())
    }

    pub(super) async fn read_content(&self, set: &DataSet) -> Result<Found, AgentError> {
        self.check_are_mounted(&set.members)?;
        let replacements = self.state().replacements;
        let located = locate(&self.context.engine()?, &set.members).await;
        let paths = match located {
            Err(e) if !e.is_unavailable() && set.protection.standby() > 0 => {
                let name = quote(set.name());
                return Err(e.help(format!(
                    "`wharfie volume promote {name}` starts from a copy"
                )));
            }
            located => located?.paths,
        };
        let read_all = move || paths.iter().map(|path| read(path)).collect();
        let contents: Vec<Content> = on_thread(Priority::Normal, read_all).await?;
        Ok(Found {
            members: set.members.iter().cloned().zip(contents).collect(),
            replacements,
        })
    }

    /// The first change of a member that counts.
    fn change(&self, set: &DataSet, found: &Found, counts: fn(Change) -> bool) -> Option<Problem> {
        if found.replacements != self.state().replacements || self.check_is_whole(set).is_err() {
            return None;
        }
        found.members.iter().find_map(|(member, content)| {
            let change = self.known(member).change(*content).filter(|c| counts(*c))?;
            Some(change.problem(set, member, &self.context.nodes.me().name))
        })
    }

    /// Fails if a member is another directory than in the last copy, so that no service starts with it.
    pub(super) async fn check_identity(&self, set: &DataSet) -> Result<(), AgentError> {
        if set
            .members
            .iter()
            .all(|member| self.known(member).copied.is_none())
        {
            return Ok(());
        }
        let found = self.read_content(set).await?;
        let change = self.change(set, &found, |change| change == Change::Replaced);
        change.map_or(Ok(()), |problem| Err(problem.into()))
    }

    /// The content of a member, unless it does not exist.
    async fn read_member(&self, member: &String) -> Result<Option<Content>, AgentError> {
        let engine = self.context.engine()?;
        let path = match locate(&engine, std::slice::from_ref(member)).await {
            Ok(mut located) => located.paths.remove(0),
            Err(e) if e.is_unavailable() => return Err(e),
            Err(_) => return Ok(None),
        };
        Ok(Some(
            on_thread(Priority::Normal, move || read(&path)).await?,
        ))
    }

    /// Remembers the directory of a member that this node has not copied yet. Returns whether the member exists.
    pub(super) async fn note_directory(&self, member: &String) -> Result<bool, AgentError> {
        let replacements = self.state().replacements;
        let found = self.read_member(member).await?;
        let known = self.known(member);
        let is_current = replacements == self.state().replacements;
        if is_current && known.copied.is_none_or(|copied| !copied.has_files) && found.is_some() {
            self.remember(
                member,
                Known {
                    copied: found,
                    ..known
                },
            )
            .await?;
        }
        Ok(found.is_some())
    }

    /// Fails if a member that exists is another directory than before, so that no service starts with it.
    pub(super) async fn check_directories(&self, set: &DataSet) -> Result<(), AgentError> {
        for member in &set.members {
            if self.known(member).copied.is_some()
                && let Some(found) = self.read_member(member).await?
                && self.known(member).change(found) == Some(Change::Replaced)
            {
                let node = self.context.nodes.me().name;
                return Err(Change::Replaced.problem(set, member, &node).into());
            }
        }
        Ok(())
    }

    /// Fails if a copy of a set must not replace the last one.
    pub(super) async fn check_content(&self, set: &DataSet) -> Result<Found, AgentError> {
        let found = self.read_content(set).await?;
        match self.change(set, &found, |_| true) {
            Some(problem) => Err(problem.into()),
            None => Ok(found),
        }
    }

    /// Remembers what a copy was made of, unless its files have gone meanwhile. Returns whether the copy has any.
    pub(super) async fn note_copied(
        &self,
        set: &DataSet,
        mut found: Found,
        path_in_copy: impl Fn(&str) -> PathBuf,
    ) -> Result<bool, AgentError> {
        // A disk may have been unmounted since `found` was read.
        self.check_identity(set).await?;
        let copies = Vec::from_iter(found.members.keys().map(|m| path_in_copy(m)));
        let read_all = move || copies.iter().map(|copy| has_files(copy)).collect();
        let filled: Vec<bool> = on_thread(Priority::Normal, read_all).await?;
        // A dump that exists only between the commands around a snapshot is not missed later.
        for (content, is_filled) in found.members.values_mut().zip(&filled) {
            content.has_files &= is_filled;
        }
        if let Some(problem) = self.change(set, &found, |_| true) {
            return Err(problem.into());
        }
        for (member, content) in &found.members {
            if found.replacements == self.state().replacements {
                let known = Known {
                    copied: Some(*content),
                    ..self.known(member)
                };
                self.remember(member, known).await?;
            }
        }
        Ok(filled.contains(&true))
    }

    /// Lets a set replace its copies as it is now.
    pub(super) async fn accept(
        &self,
        set: &DataSet,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        if self
            .context
            .cache
            .terms()
            .of(set)
            .is_some_and(|term| self.is_outdated(term))
        {
            let name = set.name();
            return Err(AgentError::failed(format!(
                "{name} is older than one of its standby copies"
            ))
            .help("`wharfie status` prints the commands that choose between them"));
        }
        let found = self.read_content(set).await?;
        if let Some(replica) = self.replica_of(set) {
            let _copies = replica.lock_urgently().await;
            self.keep_copies_of_lost_data(set).await?;
        }
        for (member, content) in &found.members {
            let known = self.known(member);
            if known.change(*content) == Some(Change::Emptied) {
                progress.note(format!("{member} may be empty from now on"));
                let known = Known {
                    may_be_empty: true,
                    ..known
                };
                self.remember(member, known).await?;
            }
        }
        self.forget_content(&set.members).await?;
        self.show(set, Code::VolumeReplaced, None);
        self.resume_backups(set, !found.has_files()).await?;
        self.context.notify.repair_stacks();
        Ok(())
    }

    /// Shows what is wrong with the data of a set that this node has.
    pub(super) async fn inspect_content(&self, set: &DataSet) -> Result<(), AgentError> {
        let found = self.read_content(set).await?;
        self.show(
            set,
            Code::VolumeReplaced,
            self.change(set, &found, |_| true),
        );
        if found.has_files() {
            self.back_up_first_files(set).await?;
        }
        self.show(set, Code::VolumeUncovered, self.find_uncovered(set).await?);
        Ok(())
    }

    /// An anonymous volume that hides a part of a set, or that one of its services has written to.
    pub(super) async fn find_uncovered(
        &self,
        set: &DataSet,
    ) -> Result<Option<Problem>, AgentError> {
        let report = self.context.nodes.report().borrow().clone();
        let stack = self.context.cache.desired(&set.stack);
        let reported = report
            .containers
            .iter()
            .filter(|c| c.project == set.stack && c.is_task() && set.services.contains(&c.service));
        let engine = self.context.engine()?;
        for (reported, state) in reported.filter_map(|c| Some((c, c.anonymous?))) {
            let Some(service) = stack.project.any_service(&reported.service) else {
                continue;
            };
            let containers = engine
                .some_containers(&[reported.id.clone()].into())
                .await?;
            for (volume, target) in containers.iter().flat_map(|c| &c.mounts) {
                if !is_anonymous(volume) || content::is_declared(service, target) {
                    continue;
                }
                let mut is_lost = content::hides_data(&stack.project, set, service, target);
                if !is_lost
                    && state == AnonymousVolumes::Written
                    && let Some(volume) = engine.volume(volume).await?
                {
                    let is_written = move || Ok(wharfie_host::volume::is_written(&volume.path()));
                    is_lost = on_thread(Priority::Background, is_written).await?;
                }
                if is_lost {
                    return Ok(Some(content::uncovered(&service.name, target)));
                }
            }
        }
        Ok(None)
    }
}
