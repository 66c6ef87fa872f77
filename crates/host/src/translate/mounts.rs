//! Translates mounts, secrets and configs.

use std::collections::HashMap;
use std::path::PathBuf;

use bollard::models::{
    Mount, MountBindOptions, MountBindOptionsPropagationEnum, MountImageOptions, MountTmpfsOptions,
    MountType, MountVolumeOptions,
};
use wharfie_compose::model::{self, BindOptions, FileObject, FileReference, MountKind};
use wharfie_core::secrets::Kind;

use super::{ContainerSpec, map, positive, text};
use crate::ApiVersion;
use crate::followed_files::{ContentSource, StoredFile};

/// A file to be copied into a container before it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Injected {
    /// Absolute path in the container.
    pub(crate) target: String,
    /// What to copy.
    pub(crate) content: Content,
    /// Owner. `None` for the container's user.
    pub(crate) uid: Option<u64>,
    /// Group. `None` for the group of the container's user.
    pub(crate) gid: Option<u64>,
    /// Permission bits.
    pub(crate) mode: u32,
}

/// Source of an injected file's content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Content {
    /// Text from the project.
    Text(String),
    /// A file of this host, read when the container is created.
    File(PathBuf),
    /// Content that the agent keeps.
    Stored(StoredFile),
    /// The content is not available, for this reason.
    Missing(String),
}

/// Mounts in the different forms that the Engine accepts.
#[derive(Debug, Default)]
pub(super) struct Mounts {
    pub(super) binds: Vec<String>,
    pub(super) mounts: Vec<Mount>,
    pub(super) anonymous: Vec<String>,
    pub(super) tmpfs: HashMap<String, String>,
    pub(super) injected: Vec<Injected>,
}

pub(super) fn mounts(spec: &ContainerSpec, api: ApiVersion) -> Mounts {
    let service = spec.service;
    let mut out = Mounts::default();
    for tmpfs in &service.tmpfs {
        let (target, options) = tmpfs.split_once(':').unwrap_or((tmpfs, ""));
        out.tmpfs.insert(target.to_owned(), options.to_owned());
    }
    for mount in &service.volumes {
        volume(spec, mount, api, &mut out);
    }
    // Inherited volumes that only the image declares have no entry in the compose file.
    for (target, name) in &spec.inherited {
        if !service.volumes.iter().any(|m| m.target == *target) {
            out.binds.push(format!("{name}:{target}"));
        }
    }
    for secret in &service.secrets {
        if let Some(object) = spec.project.secrets.get(&secret.source) {
            let target = if secret.target.starts_with('/') {
                secret.target.clone()
            } else {
                format!("/run/secrets/{}", secret.target)
            };
            file(Kind::Secret, object, secret, target, spec, &mut out);
        }
    }
    for config in &service.configs {
        if let Some(object) = spec.project.configs.get(&config.source) {
            let target = match config.target.as_str() {
                "" => format!("/{}", config.source),
                absolute if absolute.starts_with('/') => absolute.to_owned(),
                relative => format!("/{relative}"),
            };
            file(Kind::Config, object, config, target, spec, &mut out);
        }
    }
    if service.use_api_socket {
        let socket = spec.socket.unwrap_or("/var/run/docker.sock");
        out.binds.push(format!("{socket}:/var/run/docker.sock"));
    }
    out
}

fn volume(spec: &ContainerSpec, mount: &model::Mount, api: ApiVersion, out: &mut Mounts) {
    match mount.kind {
        MountKind::Bind if mount.bundle.is_some() => {
            if let Some(source) = spec.bundle_paths.get(&mount.target).cloned() {
                bind(
                    &model::Mount {
                        source,
                        ..mount.clone()
                    },
                    api,
                    out,
                );
            }
        }
        MountKind::Bind => bind(mount, api, out),
        MountKind::Volume => {
            let options = mount.volume.clone().unwrap_or_default();
            let named = spec
                .project
                .volumes
                .get(&mount.source)
                .map(|v| v.name.clone());
            let inherited = spec.inherited.get(&mount.target).cloned();
            let source = named.or(inherited);
            let special = !options.labels.is_empty() || !options.subpath.is_empty();
            match source {
                Some(source) if !special => {
                    let mut modes = vec![if mount.read_only { "ro" } else { "rw" }];
                    if options.nocopy {
                        modes.push("nocopy");
                    }
                    let relabel = mount
                        .bind
                        .iter()
                        .map(|b| b.selinux.as_str())
                        .filter(|s| !s.is_empty());
                    modes.extend(relabel);
                    out.binds
                        .push(format!("{source}:{}:{}", mount.target, modes.join(",")));
                }
                None if !special && !mount.read_only && !options.nocopy => {
                    out.anonymous.push(mount.target.clone())
                }
                source => out.mounts.push(Mount {
                    typ: Some(MountType::VOLUME),
                    source,
                    target: text(&mount.target),
                    read_only: mount.read_only.then_some(true),
                    consistency: text(&mount.consistency),
                    volume_options: Some(MountVolumeOptions {
                        no_copy: options.nocopy.then_some(true),
                        labels: map(options.labels.into_iter().collect()),
                        subpath: text(&options.subpath),
                        driver_config: None,
                    }),
                    ..Mount::default()
                }),
            }
        }
        MountKind::Tmpfs => {
            let options = mount.tmpfs.clone().unwrap_or_default();
            out.mounts.push(Mount {
                typ: Some(MountType::TMPFS),
                target: text(&mount.target),
                read_only: mount.read_only.then_some(true),
                consistency: text(&mount.consistency),
                tmpfs_options: Some(MountTmpfsOptions {
                    size_bytes: positive(options.size.0),
                    mode: positive(options.mode),
                    options: None,
                }),
                ..Mount::default()
            });
        }
        MountKind::Image => out.mounts.push(Mount {
            typ: Some(MountType::IMAGE),
            source: text(&mount.source),
            target: text(&mount.target),
            read_only: Some(true),
            image_options: mount.image.as_ref().map(|i| MountImageOptions {
                subpath: text(&i.subpath),
            }),
            ..Mount::default()
        }),
        MountKind::Npipe => out.mounts.push(Mount {
            typ: Some(MountType::NPIPE),
            source: text(&mount.source),
            target: text(&mount.target),
            ..Mount::default()
        }),
        MountKind::Cluster => out.mounts.push(Mount {
            typ: Some(MountType::CLUSTER),
            source: text(&mount.source),
            target: text(&mount.target),
            ..Mount::default()
        }),
    }
}

/// Translates a bind mount. Compose's short syntax creates a missing host directory, which the
/// Engine only does for its own short syntax.
fn bind(mount: &model::Mount, api: ApiVersion, out: &mut Mounts) {
    // Without any options the directory is created too, as docker compose does.
    let make = mount.bind.as_ref().is_none_or(|b| b.create_host_path);
    let options = mount.bind.clone().unwrap_or_default();
    let plain = mount.consistency.is_empty() && options.recursive.is_empty();
    // SELinux labels are only available in the short syntax.
    if (make || !options.selinux.is_empty()) && plain {
        let mut modes = vec![if mount.read_only { "ro" } else { "rw" }];
        modes.extend(
            [options.selinux.as_str(), options.propagation.as_str()]
                .into_iter()
                .filter(|o| !o.is_empty()),
        );
        out.binds.push(format!(
            "{}:{}:{}",
            mount.source,
            mount.target,
            modes.join(",")
        ));
        return;
    }
    out.mounts.push(Mount {
        typ: Some(MountType::BIND),
        source: text(&mount.source),
        target: text(&mount.target),
        read_only: mount.read_only.then_some(true),
        consistency: text(&mount.consistency),
        bind_options: Some(bind_options(&options, make, api)),
        ..Mount::default()
    });
}

fn bind_options(options: &BindOptions, make: bool, api: ApiVersion) -> MountBindOptions {
    MountBindOptions {
        propagation: match options.propagation.as_str() {
            "private" => Some(MountBindOptionsPropagationEnum::PRIVATE),
            "rprivate" => Some(MountBindOptionsPropagationEnum::RPRIVATE),
            "shared" => Some(MountBindOptionsPropagationEnum::SHARED),
            "rshared" => Some(MountBindOptionsPropagationEnum::RSHARED),
            "slave" => Some(MountBindOptionsPropagationEnum::SLAVE),
            "rslave" => Some(MountBindOptionsPropagationEnum::RSLAVE),
            _ => None,
        },
        non_recursive: (options.recursive == "disabled").then_some(true),
        create_mountpoint: make.then_some(true),
        read_only_non_recursive: (options.recursive == "writable" && api >= ApiVersion(1, 44))
            .then_some(true),
        read_only_force_recursive: (options.recursive == "readonly" && api >= ApiVersion(1, 44))
            .then_some(true),
    }
}

/// Translates a secret or config. Its file is mounted. It is copied instead if it needs a certain
/// owner or mode, or does not come from a file.
fn file(
    kind: Kind,
    object: &FileObject,
    reference: &FileReference,
    target: String,
    spec: &ContainerSpec,
    out: &mut Mounts,
) {
    let project = spec.project;
    let slot = (kind, reference.source.clone());
    let source = spec.contents.and_then(|contents| contents.get(&slot));
    let is_kept = object.external || object.stored.is_some();
    let is_kept = is_kept && !matches!(source, Some(ContentSource::Disk));
    let owned = !reference.uid.is_empty() || !reference.gid.is_empty() || reference.mode.is_some();
    if !object.file.is_empty() && !is_kept && !owned {
        out.mounts.push(Mount {
            typ: Some(MountType::BIND),
            source: Some(object.file.clone()),
            target: Some(target),
            read_only: Some(true),
            ..Mount::default()
        });
        return;
    }
    let access = match source {
        Some(ContentSource::Stored(file)) if is_kept && !owned => file.access,
        _ => None,
    };
    let content = if is_kept {
        match source {
            Some(ContentSource::Stored(file)) => Content::Stored(crate::StoredFile {
                access,
                ..file.clone()
            }),
            Some(ContentSource::Missing(why)) => Content::Missing(why.clone()),
            Some(ContentSource::Disk) | None => Content::Missing(format!(
                "{} {} is kept by an agent, and is not available here",
                kind.word(),
                slot.1
            )),
        }
    } else if object.file.is_empty() {
        let from_variable = || {
            project
                .environment
                .get(&object.environment)
                .cloned()
                .unwrap_or_default()
        };
        Content::Text(if object.content.is_empty() {
            from_variable()
        } else {
            object.content.clone()
        })
    } else {
        Content::File(PathBuf::from(&object.file))
    };
    out.injected.push(Injected {
        target,
        content,
        uid: reference.uid.parse().ok().or(access.map(|a| a.uid.into())),
        gid: reference.gid.parse().ok().or(access.map(|a| a.gid.into())),
        mode: reference
            .mode
            .and_then(|m| u32::try_from(m.0).ok())
            .or(access.map(|a| a.mode))
            .unwrap_or(0o444),
    });
}
