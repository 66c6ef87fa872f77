//! The files of a host: a mount namespace in which some directories are its own.
//!
//! A process keeps the namespace alive. So a power cut, which kills it, also ends all mounts of the
//! host. Mounts that the machine makes in the lab's directory reach the hosts, but none go back.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};

use crate::layout::Layout;
use crate::process::LAB_VARIABLE;
use crate::tools;
use crate::wait::eventually;

/// Directories that each host has for itself. The second has the logins of `docker login`.
const OWN_DIRECTORIES: [&str; 2] = ["/srv", "/root/.docker"];

/// Runs in the new namespace, in the host's directory. The host gets a directory `files` of its own, in which only
/// its own part is the machine's.
const SET_UP: &str = r#"
name=$1; shift
for dir; do mount -n --bind "../files/$name$dir" "$dir"; done
mount -n --bind "../files/$name" "view/$name"
mount -n --rbind view ../files
ln -s /proc/$$ process
cd /
exec sleep infinity
"#;

/// Makes the lab's directory a mount that passes new mounts on to the hosts.
pub(crate) fn share_lab_dir(layout: &Layout) -> Result<()> {
    let dir = &layout.dir;
    // Private first, so that it does not join the peers of the machine's root.
    mount_bind(dir, dir)
        .and_then(|()| mount_change(dir, MountPropagationFlags::PRIVATE))
        .and_then(|()| mount_change(dir, MountPropagationFlags::SHARED))
        .with_context(|| format!("cannot mount {}", dir.display()))
}

/// The link to the process in `/proc` that keeps a host's namespace. Clients and hosts without power have none.
pub(crate) fn process_link(layout: &Layout, name: &str) -> PathBuf {
    layout.machine_dir(name).join("process")
}

/// Creates a host's mount namespace. Its files are those that it had before a power cut.
pub(crate) fn create_namespace(layout: &Layout, name: &str) -> Result<()> {
    let dir = layout.machine_dir(name);
    let own = OWN_DIRECTORIES.map(|path| layout.files(name).join(&path[1..]));
    let points = OWN_DIRECTORIES.map(PathBuf::from);
    for path in own
        .into_iter()
        .chain(points)
        .chain([dir.join("view").join(name)])
    {
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
    }
    let log = dir.join("mounts.txt");
    let errors = fs::File::create(&log).context("cannot create the log of the mounts")?;
    let started = tools::command("setsid")
        .args(["--fork", "unshare", "--mount", "--propagation", "slave"])
        .args(["sh", "-ec", SET_UP, "sh", name])
        .args(OWN_DIRECTORIES)
        .env(LAB_VARIABLE, &dir)
        .current_dir(&dir)
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null())
        .stderr(errors)
        .status()
        .context("cannot run setsid")?;
    ensure!(started.success(), "setsid failed: {started}");
    eventually(Duration::from_secs(60), || {
        let is_ready = process_link(layout, name).exists();
        ensure!(is_ready, "no mounts: {}", tools::last_lines(&log, 5));
        Ok(())
    })
}
