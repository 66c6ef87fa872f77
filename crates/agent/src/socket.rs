//! Unix sockets for clients. The permissions of a socket decide who may use it.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, watch};
use tracing::warn;
use wharfie_settings::Settings;

use crate::error::AgentError;

/// Time without clients after which the agent checks that its socket still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A listening socket.
pub(crate) struct Listener {
    listener: Mutex<UnixListener>,
    /// Its path and the settings with its group, if it is created again after it was deleted.
    restored: Option<(PathBuf, watch::Receiver<Settings>)>,
}

impl From<UnixListener> for Listener {
    fn from(listener: UnixListener) -> Self {
        Self {
            listener: listener.into(),
            restored: None,
        }
    }
}

impl Listener {
    /// A socket that is created again if somebody deletes it.
    pub(crate) fn restoring(
        listener: UnixListener,
        path: PathBuf,
        settings: watch::Receiver<Settings>,
    ) -> Self {
        Self {
            restored: Some((path, settings)),
            ..listener.into()
        }
    }

    pub(crate) async fn accept(&self) -> std::io::Result<UnixStream> {
        let mut listener = self.listener.lock().await;
        loop {
            if let Ok(accepted) = tokio::time::timeout(CHECK_INTERVAL, listener.accept()).await {
                return Ok(accepted?.0);
            }
            if let Some((path, settings)) = &self.restored
                && !path.exists()
            {
                warn!(
                    "the socket {} was deleted: creating it again",
                    path.display()
                );
                let group = settings.borrow().socket_group.clone();
                match bind(path, group.as_deref()).await {
                    Ok(new) => *listener = new,
                    Err(failure) => warn!("{}", failure.text()),
                }
            }
        }
    }
}

/// Creates the socket, and its directory if necessary. Replaces a socket on which no agent listens.
pub(crate) async fn bind(path: &Path, group: Option<&str>) -> Result<UnixListener, AgentError> {
    let failed = |what: &str, e: std::io::Error| {
        AgentError::failed(format!("cannot {what} {}: {e}", path.display()))
            .help("choose another path with --socket, or run as root")
    };
    if let Some(dir) = path.parent().filter(|d| !d.as_os_str().is_empty()) {
        crate::runtime_dir::create(dir).map_err(|e| failed("create the directory of", e))?;
    }
    if path.exists() {
        if UnixStream::connect(path).await.is_ok() {
            return Err(
                AgentError::failed(format!("another agent listens on {}", path.display()))
                    .help("stop it, or choose another path with --socket"),
            );
        }
        std::fs::remove_file(path).map_err(|e| failed("replace", e))?;
    }
    let listener = UnixListener::bind(path).map_err(|e| failed("listen on", e))?;
    let set = std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660));
    set.map_err(|e| failed("set the permissions of", e))?;
    // Without the setting, the directory determines the group.
    if group.is_some() {
        set_group(path, group)?;
    }
    Ok(listener)
}

/// Sets the group of the socket. None for the agent's own group, which revokes the access of the previous
/// one.
pub(crate) fn set_group(path: &Path, group: Option<&str>) -> Result<(), AgentError> {
    let own = rustix::process::getegid().as_raw();
    let id = group.map_or(Ok(own), group_id)?;
    let group = group.unwrap_or("of the agent");
    std::os::unix::fs::chown(path, None, Some(id)).map_err(|e| {
        AgentError::failed(format!(
            "cannot give {} to group {group}: {e}",
            path.display()
        ))
    })
}

/// The id of a group, from `/etc/group`.
fn group_id(group: &str) -> Result<u32, AgentError> {
    if let Ok(id) = group.parse() {
        return Ok(id);
    }
    let file = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let line = file.lines().find(|l| l.split(':').next() == Some(group));
    let id = line.and_then(|l| l.split(':').nth(2)?.parse().ok());
    id.ok_or_else(|| {
        AgentError::invalid(format!("socket-group: there is no group {group:?}"))
            .help("`groupadd` creates one")
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn a_group_that_is_no_longer_set_loses_access() {
        let root = rustix::process::geteuid().is_root();
        let missing = (!root).then_some("giving a file to another group needs root");
        if !wharfie_lab::prerequisites::ready_if(missing) {
            return;
        }
        let socket = tempfile::NamedTempFile::new().unwrap();
        let group = || std::fs::metadata(socket.path()).unwrap().gid();
        set_group(socket.path(), Some("4711")).unwrap();
        assert_eq!(group(), 4711);
        set_group(socket.path(), None).unwrap();
        assert_eq!(group(), rustix::process::getegid().as_raw());
    }
}
