//! Fetches one commit and its submodules, without history, into a directory that is removed after its deployment.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use wharfie_core::git::{GitUrl, Tree, submodule_urls};
use wharfie_spawn::spawn_blocking;

use super::program::{Git, run};
use crate::error::AgentError;

const FETCH_TIMEOUT: Duration = Duration::from_secs(1_800);
const LOCAL_TIMEOUT: Duration = Duration::from_secs(600);

/// Interval at which the size of a running fetch is measured.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

const MAX_FILES: usize = 200_000;
const MAX_SUBMODULES: usize = 100;
const MAX_SUBJECT_CHARS: usize = 100;

/// A commit that is being checked out. An [`AgentError::invalid`] is the fault of the commit; others may pass.
pub(super) struct Checkout<'a> {
    pub(super) git: &'a Git,
    /// An empty directory, whose path has no links.
    pub(super) dir: PathBuf,
    pub(super) max_bytes: u64,
}

impl Checkout<'_> {
    /// The directory that gets the files.
    pub(super) fn files(&self) -> PathBuf {
        self.dir.join("files")
    }

    fn objects(&self) -> PathBuf {
        self.dir.join("git")
    }

    async fn local<'a>(
        &self,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> Result<String, AgentError> {
        let mut command = self.git.command(&self.dir, arguments);
        command.env("GIT_DIR", self.objects());
        run(command, LOCAL_TIMEOUT).await
    }

    fn too_large(&self) -> AgentError {
        let limit = wharfie_api::bytes::binary(self.max_bytes);
        AgentError::invalid(format!(
            "the commit has more than {limit} or {MAX_FILES} files"
        ))
        .help("an admin can raise the size with `wharfie git add --max-size`")
    }

    /// Fetches a ref or a commit, and returns the commit's id.
    async fn fetch(&self, url: &GitUrl, wanted: &str) -> Result<String, AgentError> {
        let url = url.to_string();
        // As one pack: unpacked objects could be a thousand times larger.
        let settings = [
            "-c",
            "fetch.unpackLimit=1",
            "-c",
            "gc.auto=0",
            "-c",
            "maintenance.auto=false",
        ];
        let options = [
            "fetch",
            "--quiet",
            "--depth=1",
            "--no-tags",
            "--no-recurse-submodules",
            "--",
            &url,
            wanted,
        ];
        let mut command = self
            .git
            .command(&self.dir, settings.into_iter().chain(options));
        command.env("GIT_DIR", self.objects());
        let exceeds_limit = async {
            loop {
                tokio::time::sleep(MEASURE_INTERVAL).await;
                let packs = self.objects().join("objects/pack");
                let measure = move || {
                    let entries = fs::read_dir(packs).into_iter().flatten().flatten();
                    entries
                        .filter_map(|entry| entry.metadata().ok())
                        .map(|meta| meta.len())
                        .sum::<u64>()
                };
                if spawn_blocking(measure)
                    .await
                    .is_ok_and(|bytes| bytes > self.max_bytes)
                {
                    return;
                }
            }
        };
        tokio::select! {
            fetched = run(command, FETCH_TIMEOUT) => drop(fetched?),
            () = exceeds_limit => return Err(self.too_large()),
        }
        Ok(self
            .local(["rev-parse", "--verify", "FETCH_HEAD^{commit}"])
            .await?
            .trim()
            .to_owned())
    }

    /// Fetches the head of a branch. Returns the subject of the commit, or `None` if the head is no longer `id`.
    pub(super) async fn fetch_head(
        &self,
        branch: &str,
        id: &str,
    ) -> Result<Option<String>, AgentError> {
        let format = if id.len() == 40 {
            "--object-format=sha1"
        } else {
            "--object-format=sha256"
        };
        self.local(["init", "--quiet", "--bare", "--template=", format])
            .await?;
        if self
            .fetch(&self.git.url, &format!("refs/heads/{branch}"))
            .await?
            != id
        {
            return Ok(None);
        }
        let subject = self
            .local(["log", "-1", "--no-show-signature", "--format=%s", id])
            .await?;
        let subject: String = subject.trim().chars().take(MAX_SUBJECT_CHARS).collect();
        Ok(Some(wharfie_compose::printable(&subject).into_owned()))
    }

    /// Writes the files of a fetched commit, and those of its submodules.
    pub(super) async fn write_files(&self, id: &str) -> Result<(), AgentError> {
        let mut open = vec![(self.git.url.clone(), id.to_owned(), self.files())];
        let (mut files, mut bytes, mut submodules) = (0, 0_u64, 0);
        tokio::fs::create_dir(self.files()).await?;
        while let Some((url, id, dir)) = open.pop() {
            let tree = Tree::parse(&self.local(["ls-tree", "-r", "-l", "-z", &id]).await?);
            (files, bytes, submodules) = (
                files + tree.files,
                bytes.saturating_add(tree.bytes),
                submodules + tree.submodules.len(),
            );
            if files > MAX_FILES || bytes > self.max_bytes {
                return Err(self.too_large());
            }
            if submodules > MAX_SUBMODULES {
                return Err(AgentError::invalid(format!(
                    "the commit has more than {MAX_SUBMODULES} submodules"
                )));
            }
            let mut command = self.git.command(
                &dir,
                ["read-tree", "--reset", "-u", "--no-recurse-submodules", &id],
            );
            let index = self.dir.join(format!("index-{:x}", rand::random::<u64>()));
            command
                .env("GIT_DIR", self.objects())
                .env("GIT_WORK_TREE", &dir)
                .env("GIT_INDEX_FILE", index);
            run(command, LOCAL_TIMEOUT).await?;
            if tree.submodules.is_empty() {
                continue;
            }
            let blob = format!("--blob={id}:.gitmodules");
            let listed = self
                .local(["config", "-z", "--list", "--no-includes", &blob])
                .await
                .unwrap_or_default();
            let urls = submodule_urls(&listed);
            for (path, id) in tree.submodules {
                let refused = |why: String| {
                    AgentError::invalid(format!("submodule {path:?} is refused: {why}"))
                };
                // Git too leaves a submodule empty that `.gitmodules` does not list.
                let Some(named) = urls.get(path.as_str()) else {
                    continue;
                };
                let (url, dir) = (
                    url.submodule(named).map_err(|why| refused(why.0))?,
                    dir.join(&path),
                );
                if tokio::fs::canonicalize(&dir).await.ok().as_ref() != Some(&dir)
                    || !dir.starts_with(self.files())
                {
                    return Err(refused("its path has a link".to_owned()));
                }
                let fetched = self.fetch(&url, &id).await;
                fetched.map_err(|failure| AgentError {
                    what: format!("submodule {path:?}: {}", failure.what),
                    ..failure
                })?;
                open.push((url, id, dir));
            }
        }
        let files = self.files();
        let opened = spawn_blocking(move || {
            wharfie_host::walk_files(&files, Path::new(""), &mut |path, _, meta| {
                open_to_all(path, meta)
            })
        })
        .await;
        Ok(opened.unwrap_or_else(|e| Err(io::Error::other(e)))?)
    }
}

/// Gives a file the mode of an ordinary clone. With the agent's umask, only root could read it in a container.
fn open_to_all(path: &Path, meta: &fs::Metadata) -> io::Result<()> {
    let mode = if meta.permissions().mode() & 0o100 == 0 {
        0o644
    } else {
        0o755
    };
    if meta.is_symlink() {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(mode))
    }
}
