//! Copies files into and out of containers, like `docker cp`.

mod pack;
mod remove;
mod subdirectories;
mod target;
mod unpack;

use std::io;
use std::path::{Path, PathBuf};

use bollard::query_parameters::{
    ContainerArchiveInfoOptionsBuilder, DownloadFromContainerOptionsBuilder,
    UploadToContainerOptionsBuilder,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;

pub(crate) use subdirectories::has_directories;
pub use target::{CopyTarget, Destination, resolve_target};

use crate::archive::ChannelReader;
use crate::compiled_here;
use crate::{Engine, Error};
use target::{link_target, means_directory, split};
use unpack::Extraction;
use wharfie_spawn::spawn_blocking;

/// Seconds that a transfer may take before the Engine answers.
const TRANSFER_TIMEOUT_SECS: u64 = 24 * 3600;
/// Largest number of symbolic links to follow.
const MAX_LINKS: usize = 40;
/// File mode bits that the Engine reports, which are Go's.
const GO_MODE_DIRECTORY: u32 = 1 << 31;
const GO_MODE_SYMLINK: u32 = 1 << 27;

/// A file or directory of this machine to copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalSource {
    path: PathBuf,
    /// Name in the archive; `.` for the contents of a directory.
    name: String,
    /// Whether it is a directory.
    pub directory: bool,
}

impl LocalSource {
    /// Opens a source. A symbolic link is followed if `follow` is set or the path ends with a
    /// slash.
    ///
    /// # Errors
    /// The path does not exist, or cannot be read.
    pub fn open(path: &str, follow: bool) -> Result<Self, Error> {
        let failed = |e: io::Error| Error::Local(format!("cannot read {path}: {e}"));
        let as_directory = means_directory(path);
        let absolute = std::path::absolute(path).map_err(failed)?;
        let real = if follow || as_directory {
            std::fs::canonicalize(path).map_err(failed)?
        } else {
            absolute.clone()
        };
        let directory = std::fs::symlink_metadata(&real).map_err(failed)?.is_dir();
        if as_directory && !directory {
            return Err(Error::Local(format!("{path} is not a directory")));
        }
        pack::check(&real)?;
        // The name as written, even if a link has another target name.
        let written = absolute.to_string_lossy();
        let content = path.rsplit('/').next() == Some(".") || path.ends_with("..");
        let (_, name) = split(&written);
        Ok(Self {
            path: real,
            name: if content || name.is_empty() {
                ".".to_owned()
            } else {
                name
            },
            directory,
        })
    }
}

/// A file or directory of a container to copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerSource {
    path: String,
    /// Name to use instead of that of `path`, because a link was followed.
    name: Option<String>,
    /// Whether it is a directory.
    pub directory: bool,
}

/// Type of a file in a container.
struct FileKind {
    directory: bool,
    symlink: bool,
}

impl Engine {
    /// The type of the file at a path in a container (`HEAD /containers/{id}/archive`); `None` if
    /// there is none.
    async fn file_kind(&self, id: &str, path: &str) -> Result<Option<FileKind>, Error> {
        let options = ContainerArchiveInfoOptionsBuilder::default()
            .path(path)
            .build();
        let found = self
            .docker
            .get_container_archive_info(id, Some(options))
            .await;
        match found.map_err(|e| Error::from_engine(format!("cannot inspect {path} in {id}"), e)) {
            Ok(found) => Ok(Some(FileKind {
                directory: found.file_mode & GO_MODE_DIRECTORY != 0,
                symlink: found.file_mode & GO_MODE_SYMLINK != 0,
            })),
            Err(e) if e.is_not_found() => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// The target of a symbolic link in a container. The Engine reports it only as part of an
    /// archive.
    async fn read_link(&self, id: &str, path: &str) -> Result<String, Error> {
        let failed = |e: io::Error| Error::Local(format!("cannot read the link {path}: {e}"));
        let mut bytes = Vec::new();
        let mut pieces = Box::pin(self.download(id, path));
        while let Some(piece) = pieces.next().await {
            bytes.extend_from_slice(&piece?);
        }
        let mut archive = tar::Archive::new(bytes.as_slice());
        let entry = archive.entries().map_err(failed)?.next();
        let target = match entry {
            Some(entry) => entry.and_then(|e| Ok(e.link_name()?.map(|l| l.into_owned()))),
            None => Ok(None),
        };
        match target.map_err(failed)? {
            Some(target) => Ok(link_target(path, &target.to_string_lossy())),
            None => Err(failed(io::Error::other("it is not a link"))),
        }
    }

    /// Follows symbolic links, and returns the final path and the type of the file there.
    async fn follow_links(
        &self,
        id: &str,
        path: &str,
    ) -> Result<(String, Option<FileKind>), Error> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            match self.file_kind(id, &path).await? {
                Some(there) if there.symlink => path = self.read_link(id, &path).await?,
                there => return Ok((path, there)),
            }
        }
        Err(Error::Local(format!("too many symbolic links at {path}")))
    }

    /// Inspects the destination of a copy in a container. Links are followed.
    ///
    /// # Errors
    /// The Engine refuses, or there are too many links.
    #[compiled_here]
    pub async fn destination(&self, id: &str, path: &str) -> Result<Destination, Error> {
        let written = make_absolute(path);
        let (path, there) = self.follow_links(id, &written).await?;
        Ok(Destination {
            exists: there.is_some(),
            directory: there.is_some_and(|t| t.directory),
            path,
        })
    }

    /// Inspects a file or directory in a container that is to be copied. A link is followed if
    /// `follow` is set.
    ///
    /// # Errors
    /// The path does not exist, or the Engine refuses.
    #[compiled_here]
    pub async fn source(
        &self,
        id: &str,
        path: &str,
        follow: bool,
    ) -> Result<ContainerSource, Error> {
        let written = make_absolute(path);
        let (path, there) = if follow {
            self.follow_links(id, &written).await?
        } else {
            (written.clone(), self.file_kind(id, &written).await?)
        };
        let Some(there) = there else {
            return Err(Error::Local(format!(
                "{path} does not exist in the container"
            )));
        };
        Ok(ContainerSource {
            // The target of a link is copied under the link's name.
            name: (path != written).then(|| split(&written).1),
            path,
            directory: there.directory,
        })
    }

    /// Whether a path in a container is a directory.
    ///
    /// # Errors
    /// The Engine refuses.
    #[compiled_here]
    pub async fn has_directory(&self, id: &str, path: &str) -> Result<bool, Error> {
        let (_, there) = self.follow_links(id, path).await?;
        Ok(there.is_some_and(|t| t.directory))
    }

    /// Extracts an archive in a directory of a container (`PUT /containers/{id}/archive`). The
    /// files belong to the container's user if `own` is set, and otherwise to the owners in the
    /// archive.
    ///
    /// # Errors
    /// The Engine refuses, because the directory does not exist or is not writable; or the archive
    /// ends with an error.
    pub async fn upload(
        &self,
        id: &str,
        directory: &str,
        archive: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
        own: bool,
    ) -> Result<(), Error> {
        let mut options = UploadToContainerOptionsBuilder::default()
            .path(directory)
            .no_overwrite_dir_non_dir("true");
        if own {
            options = options.copy_uidgid("true");
        }
        // The client reports an error of the archive only as a failed connection, so keep the
        // original error.
        let fault = std::sync::Arc::new(parking_lot::Mutex::new(None));
        let noted = std::sync::Arc::clone(&fault);
        let archive = archive.inspect(move |piece| {
            if let Err(e) = piece {
                *noted.lock() = Some(e.to_string());
            }
        });
        let sent = self
            .client_with_extra_timeout(TRANSFER_TIMEOUT_SECS)
            .upload_to_container(id, Some(options.build()), bollard::body_try_stream(archive))
            .await;
        let fault = fault.lock().take();
        match (fault, sent) {
            (Some(fault), _) => Err(Error::Local(format!("cannot copy {fault}"))),
            (None, Err(e)) => Err(Error::from_engine(format!("cannot copy to {directory}"), e)),
            (None, Ok(())) => Ok(()),
        }
    }

    /// Copies a file or directory into a container.
    ///
    /// # Errors
    /// The Engine refuses, or the source cannot be read.
    #[compiled_here]
    pub async fn copy_in(
        &self,
        id: &str,
        source: &LocalSource,
        to: &CopyTarget,
        own: bool,
    ) -> Result<(), Error> {
        let name = to.name.clone().unwrap_or_else(|| source.name.clone());
        let archive = pack::pack(vec![(source.path.clone(), name)]);
        self.upload(id, &to.directory, archive, own).await
    }

    /// Copies files and directories to absolute paths in a container. Missing directories are
    /// created. The files belong to the container's user.
    ///
    /// # Errors
    /// The Engine refuses, or a file cannot be read.
    #[compiled_here]
    pub async fn copy_files_in(
        &self,
        id: &str,
        files: Vec<(PathBuf, String)>,
    ) -> Result<(), Error> {
        let files = files
            .into_iter()
            .map(|(from, to)| (from, target::clean(&to).trim_start_matches('/').to_owned()));
        let archive = pack::pack(files.collect());
        self.upload(id, "/", archive, true).await
    }

    /// Downloads a file or directory of a container as a tar archive
    /// (`GET /containers/{id}/archive`).
    pub fn download(
        &self,
        id: &str,
        path: &str,
    ) -> impl Stream<Item = Result<Bytes, Error>> + Send + use<> {
        let context = format!("cannot copy {path}");
        let options = DownloadFromContainerOptionsBuilder::default()
            .path(path)
            .build();
        self.docker
            .download_from_container(id, Some(options))
            .map(move |piece| piece.map_err(|e| Error::from_engine(context.clone(), e)))
    }

    /// Downloads a source as a tar archive.
    pub fn copy_out_archive(
        &self,
        id: &str,
        source: &ContainerSource,
    ) -> impl Stream<Item = Result<Bytes, Error>> + Send + use<> {
        self.download(id, &source.path)
    }

    /// Copies a file or directory of a container to this machine. The files keep their owners if
    /// `owners` is set, and otherwise belong to the current user.
    ///
    /// # Errors
    /// The Engine refuses, or a file cannot be written.
    #[compiled_here]
    pub async fn copy_out(
        &self,
        id: &str,
        source: &ContainerSource,
        to: &CopyTarget,
        owners: bool,
    ) -> Result<(), Error> {
        let (_, name) = split(&source.path);
        let mut target = to.clone();
        if target.name.is_none() {
            target.name.clone_from(&source.name);
        }
        let extraction = Extraction {
            target,
            content: matches!(name.as_str(), "." | ""),
            owners,
        };
        let (sender, receiver) = mpsc::channel(4);
        let thread = spawn_blocking(move || extraction.extract(ChannelReader::new(receiver)));
        let mut pieces = Box::pin(self.download(id, &source.path));
        let mut failure = None;
        while let Some(piece) = pieces.next().await {
            match piece {
                Ok(piece) => {
                    if sender.send(piece).await.is_err() {
                        // The thread failed, and returns the reason.
                        break;
                    }
                }
                Err(e) => {
                    failure = Some(e);
                    break;
                }
            }
        }
        drop(sender);
        let unpacked = thread.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        match (failure, unpacked) {
            (Some(failure), _) => Err(failure),
            (None, Err(e)) => Err(Error::Local(format!(
                "cannot write to {}: {e}",
                Path::new(&to.directory).display()
            ))),
            (None, Ok(())) => Ok(()),
        }
    }
}

/// Inspects the destination of a copy on this machine.
///
/// # Errors
/// The destination cannot be inspected, or its parent directory does not exist.
pub fn local_destination(path: &str) -> Result<Destination, Error> {
    let failed = |e: io::Error| Error::Local(format!("cannot write to {path}: {e}"));
    match std::fs::canonicalize(path) {
        Ok(real) => Ok(Destination {
            directory: std::fs::metadata(&real).map_err(failed)?.is_dir(),
            exists: true,
            path: real.to_string_lossy().into_owned(),
        }),
        Err(e) if e.kind() == io::ErrorKind::NotFound => {
            let (parent, _) = split(path);
            if !Path::new(&parent).is_dir() {
                return Err(Error::Local(format!("there is no directory {parent}")));
            }
            Ok(Destination {
                path: path.to_owned(),
                exists: false,
                directory: false,
            })
        }
        Err(e) => Err(failed(e)),
    }
}

/// Makes a path absolute. Paths in a container always start at its root.
fn make_absolute(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    }
}
