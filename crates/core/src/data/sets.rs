//! Finds the data sets of a stack.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use wharfie_compose::model::{MountKind, Project, Service};

use crate::ClusterSnapshot;
use crate::model::desired::Stack;
use crate::model::labels;
use crate::model::observed::{AnonymousMount, Container, TaskName};
use crate::model::protection::{Protection, is_path};
use crate::model::{pod, services};
use crate::stack::schedule::{LocalData, is_data_path};
use crate::stack::volumes::mounts_anonymous;

/// Volumes and paths that are copied together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataSet {
    /// Name of the stack.
    pub stack: String,
    /// Names of volumes, then paths of the host. There is at least one.
    pub members: Vec<String>,
    /// The services and jobs that run where the members are.
    pub services: BTreeSet<String>,
    /// The settings of all members and services.
    pub protection: Protection,
    /// The volumes that ask for a btrfs file system, with its size in bytes.
    pub btrfs: BTreeMap<String, u64>,
    /// A setting for which they have different values.
    pub(super) conflict: Option<String>,
}

impl DataSet {
    /// The member by which messages name the set.
    #[must_use]
    pub fn name(&self) -> &str {
        self.members.first().map_or("", String::as_str)
    }

    /// Whether a volume or a path of the host overlaps with a member.
    #[must_use]
    pub fn overlaps(members: &[String], source: &str) -> bool {
        let nests = |member: &String| Path::new(source).starts_with(member);
        members
            .iter()
            .any(|member| member == source || is_path(member) && nests(member))
    }

    /// Whether two sets have a volume in common, or a path of one stack.
    #[must_use]
    pub fn shares_data(&self, other: &Self) -> bool {
        let is_within = |inner: &Self, outer: &Self| {
            let mut members = inner.members.iter();
            members.any(|m| {
                (inner.stack == outer.stack || !is_path(m)) && Self::overlaps(&outer.members, m)
            })
        };
        is_within(self, other) || is_within(other, self)
    }

    /// The members that the compose file names, without anonymous volumes.
    pub fn named(members: &[String]) -> impl Iterator<Item = &String> {
        members
            .iter()
            .filter(|member| TaskName::parse(member).is_none())
    }

    /// The set with the anonymous volumes of a task. `name` is the task, or one of its mounts. If the service has no other data,
    /// that name is the only member.
    #[must_use]
    pub fn of_anonymous(stack: &Stack, name: &str) -> Option<Self> {
        let project = &stack.project;
        let task = TaskName::parse(name).filter(|task| task.stack == project.name)?;
        let service = project.any_service(&task.service)?;
        let mut all = sets(stack).into_iter();
        let named = all.find(|set| set.services.contains(&task.service));
        Some(named.unwrap_or_else(|| Self {
            stack: task.stack,
            members: vec![name.to_owned()],
            services: [task.service].into(),
            protection: Protection::of_service(project, service),
            ..Self::default()
        }))
    }

    /// The set with these anonymous volumes as its last members, as snapshots have it.
    #[must_use]
    pub fn with_anonymous(&self, mounts: impl IntoIterator<Item = AnonymousMount>) -> Self {
        let mounts = BTreeSet::from_iter(mounts);
        let named = Self::named(&self.members).cloned();
        Self {
            members: named
                .chain(mounts.iter().map(ToString::to_string))
                .collect(),
            ..self.clone()
        }
    }

    /// Keeps the containers that use any of some members. A member may also be a task, or the mount of an anonymous volume.
    pub fn retain_users(members: &[String], containers: &mut Vec<Container>) {
        let mut ids = BTreeSet::new();
        let mut sources = members.to_vec();
        for member in members {
            let Some(task) = TaskName::parse(member) else {
                continue;
            };
            let target = AnonymousMount::parse(member).map(|mount| mount.target);
            let is_own =
                |c: &&Container| task.has(c) && c.labels.get(labels::PROJECT) == Some(&task.stack);
            for container in containers.iter().filter(is_own) {
                ids.insert(container.id.clone());
                // `volumes_from` gives the volume to other containers.
                let mounts = container.mounts.iter();
                let meant = mounts.filter(|(_, at)| Some(at) == target.as_ref());
                sources.extend(meant.map(|(source, _)| source.clone()));
            }
        }
        containers.retain(|container| {
            let mut mounts = container.mounts.iter();
            ids.contains(&container.id)
                || mounts.any(|(source, _)| Self::overlaps(&sources, source))
        });
    }
}

/// The paths that the settings of a service cover.
fn covered_paths<'s>(project: &Project, service: &'s Service) -> Vec<&'s String> {
    if !Protection::of_service(project, service).asks_for_anything() {
        return Vec::new();
    }
    written_paths(project, service)
}

/// The paths of the host to which a service may write its data.
#[must_use]
pub fn written_paths<'s>(project: &Project, service: &'s Service) -> Vec<&'s String> {
    if LocalData::of(project, service).host_path.is_none() {
        return Vec::new();
    }
    let is_data = |path: &Path| {
        path.starts_with(&project.working_dir) && project.working_dir.is_absolute()
            || is_data_path(path)
    };
    let binds = service
        .volumes
        .iter()
        .filter(|m| m.kind == MountKind::Bind && !m.read_only);
    binds
        .map(|m| &m.source)
        .filter(|path| is_data(Path::new(path)))
        .collect()
}

/// The local volumes and the paths that a service mounts.
#[must_use]
pub fn members_of(project: &Project, service: &Service) -> Vec<String> {
    let data = LocalData::of(project, service);
    let binds = service
        .volumes
        .iter()
        .filter(|m| m.kind == MountKind::Bind && m.bundle.is_none() && data.host_path.is_some());
    let volumes = data.volumes.iter().map(|(name, _)| name.clone());
    volumes.chain(binds.map(|m| m.source.clone())).collect()
}

/// The sets of the services whose only data is in anonymous volumes: one for each node with their tasks.
#[must_use]
pub fn anonymous_sets(snapshot: &ClusterSnapshot, stack: &Stack) -> Vec<DataSet> {
    let name = &stack.project.name;
    let assignments = snapshot.stored.stacks.get(name).map(|e| &e.assignments);
    let mut first_tasks = BTreeMap::new();
    for node in &snapshot.nodes {
        for c in node.containers(name).filter(|c| mounts_anonymous(stack, c)) {
            let assigned = assignments.and_then(|all| all.get(&c.service)?.tasks.get(&c.number));
            if snapshot.is_alone() || assigned == Some(&node.id) {
                let task = TaskName::new(name, &c.service, c.number);
                first_tasks.entry((&c.service, &node.id)).or_insert(task);
            }
        }
    }
    let tasks = first_tasks.into_values();
    let all = tasks.filter_map(|task| DataSet::of_anonymous(stack, &task.to_string()));
    all.filter(|set| DataSet::named(&set.members).next().is_none())
        .collect()
}

/// The data sets of a stack, also those without settings.
#[must_use]
pub fn sets(stack: &Stack) -> Vec<DataSet> {
    sets_with(stack, covered_paths)
}

/// The data sets of a stack's volumes, and of some paths of each service.
pub(super) fn sets_with(
    stack: &Stack,
    paths_of: for<'s> fn(&Project, &'s Service) -> Vec<&'s String>,
) -> Vec<DataSet> {
    let project = &stack.project;
    let services = stack
        .services()
        .filter_map(|name| Some((name.as_str(), project.any_service(name)?)));
    let services: BTreeMap<&str, &Service> = services.collect();
    let paths: BTreeSet<&Path> = services
        .values()
        .flat_map(|s| paths_of(project, s))
        .map(Path::new)
        .collect();
    // The Engine mounts a volume with a device only while containers use it.
    let mounted = project
        .volumes
        .values()
        .filter(|volume| !volume.driver_opts.is_empty());
    let mounted: BTreeSet<&String> = mounted.map(|volume| &volume.name).collect();
    let as_member = |source: String| {
        if is_path(&source) {
            Path::new(&source)
                .ancestors()
                .filter(|p| paths.contains(p))
                .last()
                .map(|p| p.display().to_string())
        } else {
            Some(source).filter(|name| !mounted.contains(name))
        }
    };
    let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut links: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut first_users: BTreeMap<String, &str> = BTreeMap::new();
    for (name, service) in &services {
        let own: Vec<String> = members_of(project, service)
            .into_iter()
            .filter_map(as_member)
            .collect();
        let sharers = own
            .iter()
            .map(|member| *first_users.entry(member.clone()).or_insert(name));
        let joined = services::joined_services(service).chain([pod::owner(project, name)]);
        for other in sharers
            .chain(joined)
            .filter(|other| services.contains_key(other))
        {
            links.entry(name).or_default().insert(other);
            links.entry(other).or_default().insert(name);
        }
        members.insert(name, own);
    }
    let volumes: BTreeMap<&String, _> = project.volumes.values().map(|v| (&v.name, v)).collect();
    let mut sets = Vec::new();
    while let Some((first, _)) = links.first_key_value() {
        let mut set = DataSet::default();
        let mut open = vec![*first];
        while let Some(name) = open.pop() {
            let Some(linked) = links.remove(name) else {
                continue;
            };
            open.extend(linked);
            let own = members.remove(name).unwrap_or_default();
            let of_volumes = own
                .iter()
                .filter_map(|member| Some(Protection::of_volume(volumes.get(member)?)));
            let of_service =
                (!own.is_empty()).then(|| Protection::of_service(project, services[name]));
            for settings in of_volumes.chain(of_service) {
                set.conflict = set.protection.merge(settings).or(set.conflict);
            }
            set.services.insert(name.to_owned());
            set.members.extend(own);
        }

        set.members
            .sort_by(|a, b| (is_path(a), a).cmp(&(is_path(b), b)));
        set.members.dedup();
        let size = |name: &String| Protection::of_volume(volumes.get(name)?).btrfs_bytes();
        let sizes = set
            .members
            .iter()
            .filter_map(|m| Some((m.clone(), size(m)?)));
        set.btrfs = sizes.collect();
        set.stack.clone_from(&project.name);
        sets.extend(Some(set).filter(|set| !set.members.is_empty()));
    }
    sets
}
