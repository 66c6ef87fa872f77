//! Network namespaces: the host's own, and those of containers.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::Error;

/// A network namespace, kept open by its file descriptor: it stays the same namespace even if its
/// process ends and another process gets the PID.
#[derive(Clone)]
pub struct Namespace {
    file: Arc<File>,
    id: u64,
    name: Arc<str>,
    is_current: bool,
}

impl Namespace {
    /// The namespace of the calling thread: the host's.
    pub fn here() -> Result<Self, Error> {
        let mut namespace = Self::at(Path::new("/proc/thread-self/ns/net"))?;
        namespace.is_current = true;
        namespace.name = "this host".into();
        Ok(namespace)
    }

    /// The namespace of a process, such as a container's PID 1.
    pub fn of_process(pid: u32) -> Result<Self, Error> {
        Self::at(Path::new(&format!("/proc/{pid}/ns/net")))
    }

    /// The namespace at a path, such as `/var/run/docker/netns/…`.
    pub fn at(path: &Path) -> Result<Self, Error> {
        let doing = || format!("open the network namespace {}", path.display());
        let file = File::open(path).map_err(|error| Error::system(doing(), error))?;
        Ok(Self {
            id: file.metadata().map_or(0, |metadata| metadata.ino()),
            file: Arc::new(file),
            name: path.display().to_string().into(),
            is_current: false,
        })
    }

    /// The inode number of the namespace. No other namespace has it at the same time.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Whether both are the same namespace, as with `network_mode: host` or `service:`.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        self.id() == other.id()
    }

    /// Whether a process is in this namespace.
    #[must_use]
    pub fn is_of_process(&self, pid: u32) -> bool {
        std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|file| file.ino() == self.id)
    }

    /// Calls a function inside the namespace. It runs in a thread of its own, which ends
    /// afterwards, because a thread that fails to switch back would stay in the wrong namespace.
    /// Sockets opened inside belong to the namespace for good.
    pub(crate) fn enter<T: Send>(
        &self,
        doing: &str,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> Result<T, Error> {
        let failed = |error| Error::system(format!("{doing} in {}", self.name), error);
        if self.is_current {
            return work().map_err(failed);
        }
        let file = &self.file;
        let enter_and_work = || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        thread::scope(|scope| {
            let joined = scope.spawn(enter_and_work).join();
            joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
        .map_err(failed)
    }
}

impl fmt::Debug for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Namespace({}, {})", self.name, self.id())
    }
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
