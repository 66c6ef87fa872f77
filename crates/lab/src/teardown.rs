//! Removes a lab. Its name is enough, so this works whatever happened to the process that created
//! it.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rustix::mount::{UnmountFlags, unmount};

use crate::layout::{Layout, is_prefix, namespace_file};
use crate::mounts::unmount_below;
use crate::process::{ProcessScope, SIGNAL_TIMEOUT, namespaces};
use crate::wait::eventually;

/// Removes everything that can be removed, and reports what could not.
pub(crate) fn remove(layout: &Layout) -> Result<()> {
    ensure!(
        is_prefix(&layout.prefix),
        "{:?} is not a lab's name",
        layout.prefix
    );
    let mut failures = Vec::new();
    let mut attempt = |what: &str, result: Result<()>| {
        if let Err(error) = result {
            failures.push(format!("{what}: {error:#}"));
        }
    };
    attempt("processes", ProcessScope::lab(layout).kill_all());
    for machine in subfolders(&layout.dir) {
        attempt("shim sockets", remove_shim_sockets(&machine));
    }
    attempt("mounts", unmount_below(&layout.dir));
    for namespace in namespaces(&format!("{}-", layout.prefix)) {
        attempt("namespace", remove_namespace(&namespace));
    }
    attempt("cgroups", remove_cgroups(&layout.prefix));
    attempt("files", remove_files(layout));
    if failures.is_empty() {
        return Ok(());
    }
    bail!(
        "cannot remove everything of lab {}: {}",
        layout.prefix,
        failures.join("; ")
    )
}

/// Deletes the name of a network namespace. The kernel frees the namespace and its interfaces when
/// its last process has ended.
pub(crate) fn remove_namespace(namespace: &str) -> Result<()> {
    let file = namespace_file(namespace);
    // If the creator was stopped in between, this is a plain file and not a mount.
    let _ = unmount(&file, UnmountFlags::DETACH);
    ignore_missing(fs::remove_file(&file))
        .with_context(|| format!("cannot remove {}", file.display()))
}

/// Removes the sockets of containerd's shims. They are in a directory of the real machine, and the
/// shims' state names them.
pub(crate) fn remove_shim_sockets(machine_dir: &Path) -> Result<()> {
    const FOLDER: &str = "/run/containerd/s/";
    for file in shim_address_files(machine_dir) {
        let text = fs::read_to_string(&file).unwrap_or_default();
        if let Some((_, rest)) = text.split_once(FOLDER) {
            let name: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
            if !name.is_empty() {
                ignore_missing(fs::remove_file(Path::new(FOLDER).join(&name)))
                    .with_context(|| format!("cannot remove the shim's socket {name}"))?;
            }
        }
    }
    Ok(())
}

/// `exec/containerd/daemon/io.containerd.runtime.v2.task/moby/ID/{address,bootstrap.json}`
fn shim_address_files(machine_dir: &Path) -> Vec<PathBuf> {
    let mut folders = vec![machine_dir.join("exec/containerd/daemon")];
    for _runtime_then_namespace_then_container in 0..3 {
        folders = folders
            .iter()
            .flat_map(|folder| subfolders(folder))
            .collect();
    }
    folders
        .iter()
        .flat_map(|folder| [folder.join("address"), folder.join("bootstrap.json")])
        .filter(|file| file.is_file())
        .collect()
}

fn subfolders(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| path.is_dir() && !path.is_symlink())
        .collect()
}

/// Removes a cgroup from every hierarchy. Version 1 has one for each controller, version 2 has only
/// one.
pub(crate) fn remove_cgroups(cgroup: &str) -> Result<()> {
    let hierarchies = Path::new("/sys/fs/cgroup");
    let mut roots = subfolders(hierarchies);
    roots.push(hierarchies.to_owned());
    for root in roots {
        let path = root.join(cgroup.trim_start_matches('/'));
        if path.is_dir() {
            // A cgroup stays busy until the kernel has cleaned up its last process.
            eventually(SIGNAL_TIMEOUT, || remove_cgroup(&path))?;
        }
    }
    Ok(())
}

fn remove_cgroup(path: &Path) -> Result<()> {
    for child in subfolders(path) {
        remove_cgroup(&child)?;
    }
    ignore_missing(fs::remove_dir(path))
        .with_context(|| format!("cannot remove {}", path.display()))
}

/// Removes the state file last, so that a later cleanup can still identify the lab if anything is
/// left.
fn remove_files(layout: &Layout) -> Result<()> {
    let state = layout.state_file();
    for entry in fs::read_dir(&layout.dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path != state {
            remove_tree(&path)?;
        }
    }
    remove_tree(&layout.dir)
}

/// Removes a file or directory with its contents. Succeeds if it does not exist.
pub(crate) fn remove_tree(path: &Path) -> Result<()> {
    let removed = if path.is_dir() && !path.is_symlink() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    ignore_missing(removed).with_context(|| format!("cannot remove {}", path.display()))
}

/// Treats a missing file as removed.
fn ignore_missing(result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
