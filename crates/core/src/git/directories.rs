//! Writable bind mounts of a repository's paths. The checkout is removed, so a directory such as `./data` becomes a volume
//! of the stack, or a directory below `--data-dir`. Committed files are mounted over it, read-only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use wharfie_compose::model::{BindOptions, Mount, MountKind, Project, Volume, VolumeOptions};

use super::{DeployOrder, Objection};
use crate::model::labels;
use crate::model::observed::Container;
use crate::support::hash;
use crate::support::shell::quote;

/// Each is a mount of its own.
const MAX_COMMITTED_FILES: usize = 200;

/// Files that only keep an empty directory in git.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".gitignore", ".keep"];

/// The Engine would create a directory in place of a missing file with such an ending.
const FILE_ENDINGS: [&str; 18] = [
    "cfg", "conf", "crt", "db", "env", "ini", "json", "key", "log", "pem", "php", "sqlite",
    "sqlite3", "toml", "txt", "xml", "yaml", "yml",
];

/// What a commit has at a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Committed {
    /// Nothing.
    Nothing,
    /// A file, or something that must not be read.
    File,
    /// A directory with these files, relative to it.
    Directory(Vec<PathBuf>),
}

/// Where a stack has its data now.
#[derive(Debug, Clone, Default)]
pub struct FormerData {
    /// The paths of a host that services write to, by service and target.
    host_paths: BTreeMap<(String, String), String>,
    /// The directories that are volumes, as `./data`, with the name of each.
    volumes: BTreeMap<String, String>,
    /// Those of them that services mount, by service and target.
    mounted: BTreeMap<(String, String), String>,
}

impl FormerData {
    /// That of a deployed project.
    #[must_use]
    pub fn of_project(project: &Project) -> Self {
        let mounts = project.services.values().flat_map(|service| {
            let written = service
                .volumes
                .iter()
                .filter(|m| m.kind == MountKind::Bind && !m.read_only);
            written.map(|mount| {
                (
                    (service.name.clone(), mount.target.clone()),
                    mount.source.clone(),
                )
            })
        });
        let volumes = project.volumes.values().filter_map(|volume| {
            Some((
                volume.labels.get(labels::DIRECTORY)?.clone(),
                volume.name.clone(),
            ))
        });
        let mounted = project.services.values().flat_map(|service| {
            service.volumes.iter().filter_map(|mount| {
                let directory = project
                    .volumes
                    .get(&mount.source)?
                    .labels
                    .get(labels::DIRECTORY)?;
                Some((
                    (service.name.clone(), mount.target.clone()),
                    directory.clone(),
                ))
            })
        });
        Self {
            host_paths: mounts.collect(),
            volumes: volumes.collect(),
            mounted: mounted.collect(),
        }
    }

    /// That of containers which docker compose has created.
    #[must_use]
    pub fn of_containers(containers: &[Container]) -> Self {
        let mounts = containers.iter().flat_map(|container| {
            let binds = container
                .mounts
                .iter()
                .filter(|(source, _)| source.starts_with('/'));
            binds.map(|(source, target)| {
                ((container.service.clone(), target.clone()), source.clone())
            })
        });
        Self {
            host_paths: mounts.collect(),
            ..Self::default()
        }
    }

    /// Adds a volume that a node has, if it stands for a directory.
    pub fn add_volume(&mut self, name: &str, labels: &BTreeMap<String, String>) {
        if let Some(directory) = labels.get(labels::DIRECTORY) {
            self.volumes.insert(directory.clone(), name.to_owned());
        }
    }
}

/// Gives the directories of a commit a place that lasts.
pub struct Directories<'a> {
    /// The deployment.
    pub order: &'a DeployOrder,
    /// Where its stack has its data now.
    pub former: &'a FormerData,
    /// Looks at a path in the checkout.
    pub committed: &'a dyn Fn(&Path) -> Committed,
}

fn is_placeholder(file: &Path) -> bool {
    PLACEHOLDERS.iter().any(|name| file.ends_with(name))
}

/// The key of the volume for a directory. Different directories get different keys.
fn volume_key(relative: &Path) -> String {
    let text = relative.display().to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_/".contains(c);
    if (1..=100).contains(&text.len()) && text.chars().all(is_plain) {
        return format!("dir-{}", text.replace('/', "."));
    }
    let words = String::from_iter(text.chars().filter(char::is_ascii_alphanumeric).take(40));
    format!("dir.{words}-{:08x}", hash::text(&text) >> 32)
}

impl Directories<'_> {
    /// The committed files in a directory. `None` for a file.
    fn files_in(&self, path: &Path) -> Option<Vec<PathBuf>> {
        match (self.committed)(path) {
            Committed::File => None,
            Committed::Nothing => Some(Vec::new()),
            Committed::Directory(mut files) => {
                files.retain(|file| !is_placeholder(file));
                Some(files)
            }
        }
    }

    /// The directories that placeholders keep below a directory, with their parents, relative to it.
    fn kept_in(&self, path: &Path) -> BTreeSet<PathBuf> {
        let Committed::Directory(files) = (self.committed)(path) else {
            return BTreeSet::new();
        };
        let placeholders = files.iter().filter(|file| is_placeholder(file));
        let parents = placeholders.flat_map(|file| file.ancestors().skip(1));
        let named = parents.filter(|parent| {
            parent
                .to_str()
                .is_some_and(|text| !text.is_empty() && !text.contains('\n'))
        });
        named.map(Path::to_owned).collect()
    }

    /// Previews get no access to a host.
    fn data_dir(&self) -> Option<&Path> {
        let dir = &self.order.settings.data_dir;
        (!dir.is_empty() && self.order.preview.is_none()).then(|| Path::new(dir))
    }

    /// Changes the mounts of a project. Returns those for which there is no place.
    pub fn relocate(&self, project: &mut Project) -> Vec<Objection> {
        let is_of_commit = |mount: &Mount| {
            mount.kind == MountKind::Bind
                && Path::new(&mount.source).starts_with(&self.order.checkout)
        };
        let services = project
            .services
            .values()
            .chain(project.disabled_services.values());
        let mounts = services.flat_map(|service| &service.volumes);
        let sources = mounts
            .filter(|mount| is_of_commit(mount) && !mount.read_only)
            .map(|mount| PathBuf::from(&mount.source));
        let written: BTreeSet<PathBuf> = sources
            .filter(|path| self.files_in(path).is_some())
            .collect();
        let mut objections = Vec::new();
        let dir = &project.working_dir;
        for (name, service) in project
            .services
            .iter_mut()
            .chain(&mut project.disabled_services)
        {
            let mut on_top = Vec::new();
            let (mut kept, mut of_user) = (BTreeSet::new(), BTreeSet::new());
            let targets: BTreeSet<PathBuf> = service
                .volumes
                .iter()
                .map(|mount| mount.target.clone().into())
                .collect();
            for (index, mount) in service
                .volumes
                .iter_mut()
                .enumerate()
                .filter(|(_, mount)| is_of_commit(mount))
            {
                let source = PathBuf::from(&mount.source);
                let Some(files) = self.files_in(&source) else {
                    mount.read_only = true;
                    continue;
                };
                let outer = written.iter().find(|path| source.starts_with(path));
                let is_data = written.contains(&source)
                    || files.is_empty() && (outer.is_some() || self.data_dir().is_some());
                if !is_data {
                    continue;
                }
                let placed =
                    self.check(name, mount, &files, dir)
                        .and_then(|()| match self.data_dir() {
                            Some(data_dir) => self.on_host(mount, data_dir, dir),
                            None => self.in_volume(
                                mount,
                                dir,
                                outer,
                                &mut project.volumes,
                                files.is_empty(),
                            ),
                        });
                let lasting = match placed {
                    Ok(lasting) => lasting,
                    Err(why) => {
                        objections.push(Objection::new(
                            format!("services.{name}.volumes[{index}]"),
                            why,
                        ));
                        continue;
                    }
                };
                let unless_hidden = |relative: &Path| {
                    let target = Path::new(&mount.target).join(relative);
                    let mut above = target
                        .ancestors()
                        .take_while(|path| *path != Path::new(&mount.target));
                    (!above.any(|path| targets.contains(path)))
                        .then(|| target.display().to_string())
                };
                on_top.extend(files.iter().filter_map(|file| {
                    Some(Mount {
                        source: source.join(file).display().to_string(),
                        target: unless_hidden(file)?,
                        read_only: true,
                        ..mount.clone()
                    })
                }));
                if !mount.read_only {
                    if service.user.starts_with(|c| ('1'..='9').contains(&c)) {
                        of_user.insert(mount.target.clone());
                    }
                    kept.extend(
                        self.kept_in(&source)
                            .iter()
                            .filter_map(|path| unless_hidden(path)),
                    );
                }
                *mount = lasting;
            }
            service.volumes.extend(on_top);
            for (label, paths) in [
                (labels::SUBDIRECTORIES, kept),
                (labels::USER_DIRECTORIES, of_user),
            ] {
                if !paths.is_empty() {
                    let lines = Vec::from_iter(paths).join("\n");
                    service.labels.insert(label.to_owned(), lines);
                }
            }
        }
        objections
    }

    fn in_repository<'m>(&self, mount: &'m Mount) -> &'m Path {
        let source = Path::new(&mount.source);
        source.strip_prefix(&self.order.checkout).unwrap_or(source)
    }

    fn repository(&self) -> &str {
        super::StackKind::of(&self.order.stack, &self.order.commit.repository).0
    }

    /// The advice for a mount that needs a directory of a node.
    fn use_data_dir(&self, dir: &str) -> String {
        format!(
            "`wharfie git set {} --allow-host-access --data-dir {}`",
            self.repository(),
            quote(dir)
        )
    }

    fn check(
        &self,
        service: &str,
        mount: &Mount,
        files: &[PathBuf],
        project_dir: &Path,
    ) -> Result<(), String> {
        if files.len() > MAX_COMMITTED_FILES {
            return Err(format!(
                "writes to a directory with more than {MAX_COMMITTED_FILES} committed files: add `:ro`"
            ));
        }
        if mount.read_only && !files.is_empty() {
            return Err("is read-only here and written elsewhere, and has committed files: move them, or remove `:ro`".to_owned());
        }
        let key = (service.to_owned(), mount.target.clone());
        if let Some(before) = self.former.mounted.get(&key)
            && project_dir.join(before) != Path::new(&mount.source)
        {
            return Err(format!(
                "has its data in {before}, and would start without it: keep that name, or run `wharfie -p {} down` to start empty",
                self.order.stack
            ));
        }
        let former = self.former.host_paths.get(&key);
        match former.filter(|path| {
            self.data_dir()
                .is_none_or(|dir| Path::new(path) != dir.join(self.in_repository(mount)))
        }) {
            Some(path) => {
                let top = path.strip_suffix(&format!("/{}", self.in_repository(mount).display()));
                Err(format!(
                    "has its data in {path}, and would start without it: {} keeps it there. Or run `wharfie -p {} down`, and move the data or do without it",
                    self.use_data_dir(top.unwrap_or("DIR")),
                    self.order.stack
                ))
            }
            None => Ok(()),
        }
    }

    fn on_host(&self, mount: &Mount, data_dir: &Path, project_dir: &Path) -> Result<Mount, String> {
        let relative = Path::new(&mount.source).strip_prefix(project_dir);
        let source = data_dir.join(self.in_repository(mount));
        if let Some(volume) = relative
            .ok()
            .and_then(|path| self.former.volumes.get(&format!("./{}", path.display())))
        {
            return Err(format!(
                "has its data in volume {volume}: run `wharfie -p {} down`, copy the volume's files to {}, and remove it with `wharfie volume rm {volume}`",
                self.order.stack,
                source.display()
            ));
        }
        Ok(Mount {
            source: source.display().to_string(),
            bind: Some(BindOptions {
                create_host_path: true,
                ..mount.bind.clone().unwrap_or_default()
            }),
            ..mount.clone()
        })
    }

    /// `outer` is the outermost directory with the mount's source that a service writes to.
    fn in_volume(
        &self,
        mount: &Mount,
        project_dir: &Path,
        outer: Option<&PathBuf>,
        volumes: &mut BTreeMap<String, Volume>,
        is_empty: bool,
    ) -> Result<Mount, String> {
        let source = Path::new(&mount.source);
        let on_a_node = self.use_data_dir("DIR");
        let Ok(relative) = source.strip_prefix(project_dir) else {
            return Err(format!(
                "writes outside of the project's directory, where other stacks may expect the data: {on_a_node} keeps it on a node"
            ));
        };
        let shown = format!("./{}", relative.display());
        let has_ending = |path: &Path| {
            path.extension()
                .is_some_and(|ending| FILE_ENDINGS.iter().any(|known| ending == *known))
        };
        if (self.committed)(source) == Committed::Nothing
            && has_ending(source)
            && has_ending(Path::new(&mount.target))
        {
            return Err(format!(
                "is a file that is not committed: mount its directory instead. For one that is only read, use `wharfie git set {} --supply {}`",
                self.repository(),
                quote(&self.in_repository(mount).to_string_lossy())
            ));
        }
        let overlaps = |other: &&String| {
            Path::new(other).starts_with(&shown) || Path::new(&shown).starts_with(other)
        };
        let mut earlier = self.former.volumes.keys().filter(|other| **other != shown);
        let around = outer
            .filter(|outer| *outer != source)
            .and_then(|outer| outer.strip_prefix(project_dir).ok());
        let around = around.map(|path| format!("./{}", path.display()));
        if let Some(other) = around.as_ref().or_else(|| earlier.find(overlaps)) {
            return Err(format!(
                "overlaps with {other}, which is a volume of its own: use separate directories, or keep all on a node with {on_a_node}"
            ));
        }
        let key = volume_key(relative);
        let mut volume = Volume {
            name: format!("{}_{key}", self.order.stack),
            ..Volume::default()
        };
        // The data of a preview goes with its branch.
        if self.order.preview.is_none() {
            volume.labels.insert(labels::DIRECTORY.to_owned(), shown);
        }
        if *volumes.entry(key.clone()).or_insert_with(|| volume.clone()) != volume {
            return Err(format!(
                "needs the key {key}, which a volume has: rename that volume"
            ));
        }
        Ok(Mount {
            kind: MountKind::Volume,
            source: key,
            bind: None,
            // Files of the image do not belong among committed ones.
            volume: Some(VolumeOptions {
                nocopy: !is_empty,
                ..VolumeOptions::default()
            }),
            ..mount.clone()
        })
    }
}
