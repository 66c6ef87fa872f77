//! Creates the empty directories of a commit in the volumes of a new container.

use bollard::models::ContainerCreateBody;
use bollard::query_parameters::UploadToContainerOptionsBuilder;
use futures_util::StreamExt;
use wharfie_core::model::labels;

use super::target::split;
use crate::archive::plain_header;
use crate::{Engine, Error};

/// The paths that a container's label names.
pub(crate) fn subdirectories(container: &ContainerCreateBody) -> impl Iterator<Item = &str> {
    let label = container
        .labels
        .as_ref()
        .and_then(|all| all.get(labels::SUBDIRECTORIES));
    label.into_iter().flat_map(|paths| paths.lines())
}

/// The ids in a container's `user`, if it is given by number.
fn numeric_ids(user: &str) -> Option<(u64, u64)> {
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

    /// A new one belongs to the service's `user`, if that is a number, and else to the owner of its parent. Those that exist stay as they are.
    pub(crate) async fn create_subdirectories(
        &self,
        id: &str,
        name: &str,
        container: &ContainerCreateBody,
    ) -> Result<(), Error> {
        for path in Vec::from_iter(subdirectories(container)) {
            if self.file_kind(id, path).await?.is_some() {
                continue;
            }
            let context = format!("cannot create the directory {path} in {name}");
            let (parent, last) = split(path);
            let owner = match container.user.as_deref().and_then(numeric_ids) {
                Some(owner) => owner,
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
