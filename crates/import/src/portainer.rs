//! Projects that docker compose started inside a container, as Portainer does. Their labels name paths in that
//! container. The Engine took the sources of relative bind mounts as paths on the host.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use wharfie_compose::model::{Mount, MountKind, Project};

use crate::compose::Origin;
use crate::json::{self, list, text};

/// The file in which Portainer keeps the variables of a stack.
pub const ENV_FILE: &str = "stack.env";
/// The directory with the unchanged copies of a stack's files.
pub const ORIGINAL: &str = "original";

/// The directory with all files of a project: Portainer's `compose/ID`, or else the project directory.
#[must_use]
pub fn root(origin: &Origin) -> &Path {
    let is_stack = |path: &&Path| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.parse::<u32>().is_ok())
            && path
                .parent()
                .is_some_and(|parent| parent.ends_with("compose"))
    };
    let mut ancestors = origin.directory.ancestors();
    ancestors.find(is_stack).unwrap_or(&origin.directory)
}

/// The path on the host of a path in a container, if the container has a mount there.
#[must_use]
pub fn host_path(container: &Value, path: &Path) -> Option<PathBuf> {
    let mounts = list(container, "/Mounts").iter().filter_map(|mount| {
        let rest = path.strip_prefix(text(mount, "/Destination")).ok()?;
        Some((rest, text(mount, "/Source")))
    });
    let (rest, source) = mounts.min_by_key(|(rest, _)| rest.components().count())?;
    Some(Path::new(source).join(rest))
}

/// The origin with its files below another root. `None` if one of them is outside of the root.
#[must_use]
pub fn moved(origin: &Origin, to: &Path) -> Option<Origin> {
    let root = root(origin);
    let moved = |path: &PathBuf| {
        Some(
            to.join(path.strip_prefix(root).ok()?)
                .components()
                .collect(),
        )
    };
    Some(Origin {
        directory: moved(&origin.directory)?,
        files: origin.files.iter().map(moved).collect::<Option<_>>()?,
        env_files: origin.env_files.iter().map(moved).collect::<Option<_>>()?,
    })
}

/// A compose file that includes the copies in [`ORIGINAL`]. `copies` has their relative paths. `project` is loaded from
/// the files in `on_host`, which docker compose saw at `root`.
#[must_use]
pub fn compose_file(project: &Project, copies: &Origin, on_host: &Path, root: &Path) -> Vec<u8> {
    let texts = |paths: &[PathBuf]| -> Vec<String> {
        let paths = paths.iter();
        paths.map(|path| path.display().to_string()).collect()
    };
    let mut include = json!({
        "path": texts(&copies.files),
        "project_directory": copies.directory.display().to_string(),
    });
    if !copies.env_files.is_empty() {
        include["env_file"] = texts(&copies.env_files).into();
    }
    let mut model = json!({"name": project.name, "include": [include]});
    let as_mounted = |source: &str| {
        let rest = Path::new(source).strip_prefix(on_host).ok()?;
        let source: PathBuf = root.join(rest).components().collect();
        Some(source.display().to_string())
    };
    for (name, service) in project.services.iter().chain(&project.disabled_services) {
        for mount in service.volumes.iter().filter(|m| m.kind == MountKind::Bind) {
            if let Some(source) = as_mounted(&mount.source) {
                let mount = Mount {
                    source,
                    ..mount.clone()
                };
                json::push(&mut model, &["services", name, "volumes"], json!(mount));
            }
        }
    }
    // docker compose mounts these files too.
    for (section, objects) in [("secrets", &project.secrets), ("configs", &project.configs)] {
        for (key, object) in objects {
            if let Some(file) = as_mounted(&object.file) {
                *json::slot(&mut model, &[section, key, "file"]) = file.into();
            }
        }
    }
    json::escape(&mut model);
    let comment = ". Relative bind mounts keep the paths at which their data is.";
    json::file(comment, &model)
}
