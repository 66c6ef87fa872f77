//! Prepares the writable directories of a commit for a new container: their owner, and the empty directories in them.

use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::UploadToContainerOptionsBuilder;
use futures_util::StreamExt;
use wharfie_core::model::labels;
use wharfie_spawn::spawn_blocking;

use super::target::split;
use crate::archive::plain_header;
use crate::{Engine, Error};

/// The paths that a label of a container names.
fn paths_in<'c>(container: &'c ContainerCreateBody, label: &str) -> Vec<&'c str> {
    let value = container.labels.as_ref().and_then(|all| all.get(label));
    value.into_iter().flat_map(|paths| paths.lines()).collect()
}

/// Whether a container has directories to prepare.
pub(crate) fn has_directories(container: &ContainerCreateBody) -> bool {
    let both = [labels::SUBDIRECTORIES, labels::USER_DIRECTORIES];
    both.iter()
        .any(|label| !paths_in(container, label).is_empty())
}

/// Gives a directory to a user if it is as the Engine makes it: missing so far, or empty and root's.
fn give_if_new(path: &Path, (user, group): (u32, u32)) -> std::io::Result<()> {
    std::fs::create_dir_all(path)?;
    if path.metadata()?.uid() == 0 && path.read_dir()?.next().is_none() {
        chown(path, Some(user), Some(group))?;
    }
    Ok(())
}

/// The ids in a container's `user`, if it is given by number.
fn numeric_ids(user: &str) -> Option<(u32, u32)> {
    let (user, group) = user.split_once(':').unwrap_or((user, "0"));
    Some((user.parse().ok()?, group.parse().unwrap_or(0)))
}

/// An archive with one directory.
fn archive(name: &str, (user, group): (u64, u64)) -> std::io::Result<Vec<u8>> {
    let mut header = plain_header(0);
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o755);
    header.set_mtime(
        std::time::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_secs(),
    );
    header.set_uid(user);
    header.set_gid(group);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, name, std::io::empty())?;
    builder.into_inner()
}

impl Engine {
    /// The Engine tells the owner of a directory only in the first entry of its archive.
    async fn owner_of(&self, id: &str, path: &str) -> Result<(u64, u64), Error> {
        let mut bytes = Vec::new();
        let mut pieces = Box::pin(self.download(id, path));
        while let Some(piece) = pieces.next().await {
            bytes.extend_from_slice(&piece?);
            let mut archive = tar::Archive::new(bytes.as_slice());
            if let Ok(Some(Ok(first))) = archive.entries().map(|mut entries| entries.next())
                && let (Ok(user), Ok(group)) = (first.header().uid(), first.header().gid())
            {
                return Ok((user, group));
            }
        }
        Err(Error::Local(format!(
            "the Engine has not told who owns {path}"
        )))
    }

    /// The Engine's API cannot change the owner of a mount's top in a container whose root is read-only.
    async fn give_directories_to_user(
        &self,
        id: &str,
        name: &str,
        container: &ContainerCreateBody,
    ) -> Result<(), Error> {
        let targets = paths_in(container, labels::USER_DIRECTORIES);
        let Some(owner) = container.user.as_deref().and_then(numeric_ids) else {
            return Ok(());
        };
        for mount in self.inspect(id).await?.mounts.unwrap_or_default() {
            let target = mount.destination.unwrap_or_default();
            if mount.rw == Some(true) && targets.contains(&target.as_str()) {
                let source = PathBuf::from(mount.source.unwrap_or_default());
                let given = spawn_blocking(move || give_if_new(&source, owner)).await;
                given
                    .map_err(std::io::Error::other)
                    .flatten()
                    .map_err(|e| {
                        Error::Local(format!("cannot give {target} to the user of {name}: {e}"))
                    })?;
            }
        }
        Ok(())
    }

    /// A new subdirectory belongs to the service's `user`, if that is a number, and else to the owner of its parent. Those that exist stay as they are.
    pub(crate) async fn prepare_directories(
        &self,
        id: &str,
        name: &str,
        container: &ContainerCreateBody,
    ) -> Result<(), Error> {
        if !has_directories(container) {
            return Ok(());
        }
        self.give_directories_to_user(id, name, container).await?;
        for path in paths_in(container, labels::SUBDIRECTORIES) {
            if self.file_kind(id, path).await?.is_some() {
                continue;
            }
            let context = format!("cannot create the directory {path} in {name}");
            let (parent, last) = split(path);
            let owner = match container.user.as_deref().and_then(numeric_ids) {
                Some((user, group)) => (user.into(), group.into()),
                None => self.owner_of(id, &parent).await?,
            };
            let archive = archive(&last, owner);
            let archive = archive.map_err(|e| Error::Local(format!("{context}: {e}")))?;
            // A container whose root is read-only takes archives only inside its volumes.
            let options = UploadToContainerOptionsBuilder::default()
                .path(&parent)
                .build();
            let upload = self.docker.upload_to_container(
                id,
                Some(options),
                bollard::body_full(archive.into()),
            );
            upload.await.map_err(|e| Error::from_engine(context, e))?;
        }
        Ok(())
    }
}
