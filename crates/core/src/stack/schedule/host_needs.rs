//! What a service uses of its host, apart from its [local data](super::LocalData).

use std::net::IpAddr;

use wharfie_compose::model::{MountKind, Project, Service};

use super::Readiness;
use super::local_data::is_own;
use super::loopback::server_on_host;
use super::pinned::RequiredNode;
use super::placer::{NO_NODE, Placer, REMOVED_NODE};
use super::wait::{Wait, WaitCause};
use crate::model::desired::Stack;
use crate::model::extension::{self, Volumes};

/// Paths that serve the same purpose on every host.
const SAME_EVERYWHERE: [&str; 16] = [
    "/etc/localtime",
    "/etc/timezone",
    "/usr/share/zoneinfo",
    "/etc/ssl/certs",
    "/etc/ca-certificates",
    "/usr/share/ca-certificates",
    "/lib/modules",
    "/usr/lib/modules",
    "/sys/fs/cgroup",
    "/dev/null",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
    "/dev/shm",
    "/dev/fuse",
    "/dev/net/tun",
];

fn is_same_everywhere(path: &str) -> bool {
    let path = std::path::Path::new(path);
    SAME_EVERYWHERE.iter().any(|same| path.starts_with(same))
}

/// The paths of the host that a service mounts, and whose files it would miss on another node.
pub fn host_paths<'a>(project: &'a Project, service: &'a Service) -> impl Iterator<Item = &'a str> {
    let binds = service.volumes.iter().filter(move |mount| {
        mount.kind == MountKind::Bind
            && mount.bundle.is_none()
            && !is_same_everywhere(&mount.source)
            && !is_own(project, &mount.source, mount.read_only)
            && !service.is_global()
            && extension::volumes(project, service) != Volumes::Fresh
    });
    binds.map(|mount| mount.source.as_str())
}

/// The first thing that ties a service to its host, in words that follow "the node has". `None` if its file lets it move.
pub(super) fn host_need(stack: &Stack, service: &Service) -> Option<String> {
    let project = &stack.project;
    if service.is_global()
        || stack.count(&service.name) != 1
        || extension::setting(project, service, "move-after").is_some()
        || extension::volumes(project, service) == Volumes::Fresh
    {
        return None;
    }
    let mut ports = service.ports.iter();
    if let Some(port) = ports.find(|port| !matches!(port.host_ip.as_str(), "" | "0.0.0.0" | "::")) {
        return Some(format!("its port at {}", port.host_ip));
    }
    if let Some(path) = host_paths(project, service).next() {
        return Some(path.to_owned());
    }
    let mut devices = service.devices.iter().map(|device| &device.source);
    if let Some(device) = devices.find(|path| path.starts_with('/') && !is_same_everywhere(path)) {
        return Some(device.clone());
    }
    if let Some(server) = server_on_host(project, service) {
        return Some(server);
    }
    let shared = [
        (service.network_mode == "host", "its network"),
        (service.pid == "host", "its PID namespace"),
        (service.ipc == "host", "its IPC namespace"),
        (service.use_api_socket, "its Docker socket"),
    ];
    let (_, what) = shared.into_iter().find(|(is_shared, _)| *is_shared)?;
    Some(what.to_owned())
}

impl Placer<'_> {
    /// The only node that has an address at which a group publishes a port.
    fn node_with_address(&self, group: usize) -> Option<u32> {
        let members = self.groups[group].members.iter();
        let services = members.filter_map(|i| self.stack.project.any_service(self.specs[*i].name));
        let ports = services.flat_map(|service| &service.ports);
        let mut addresses = ports.filter_map(|port| port.host_ip.parse::<IpAddr>().ok());
        addresses.find_map(|address| {
            let nodes = 0..self.cluster.nodes.len() as u32;
            let mut owners = nodes.filter(|n| self.cluster.node(*n).addresses.contains(&address));
            let first = owners.next()?;
            owners.next().is_none().then_some(first)
        })
    }

    /// The node of a group that is tied to its host: the one with the address of its port, or else where it is, or else where
    /// the stack was brought up.
    pub(super) fn tied_node(&self, group: usize) -> Option<u32> {
        if let Some(node) = self.node_with_address(group) {
            return Some(node);
        }
        match self.first_assigned(group) {
            Some((index, slot)) => {
                Some(self.previous[index][slot]).filter(|node| *node < REMOVED_NODE)
            }
            None => {
                let home = self.cluster.index(&self.stack.home)?;
                (self.cluster.node(home).readiness != Readiness::Drained).then_some(home)
            }
        }
    }

    /// Notes the host paths that have files on the nodes which tasks of a group leave. Only nodes that have files there too
    /// get these tasks. Returns why the group stays, if there is no such node.
    pub(super) fn require_files(&mut self, group: usize) -> Option<Wait> {
        let members = self.groups[group].members.clone();
        if members
            .iter()
            .all(|index| self.specs[*index].host_paths.is_empty())
        {
            return None;
        }
        let required = match self.required_node(group) {
            RequiredNode::Node(node, _) => Some(node),
            RequiredNode::Unavailable(_) => return None,
            RequiredNode::Any => None,
        };
        let is_eligible = |placer: &Self, node: u32| {
            let mut specs = members.iter().map(|index| &placer.specs[*index]);
            required.is_none_or(|required| required == node)
                && specs.all(|spec| placer.capacity.violated_constraint(node, spec).is_none())
        };
        for index in &members {
            let previous = self.previous[*index].iter().copied();
            let left: Vec<u32> = previous
                .filter(|node| match *node {
                    NO_NODE => false,
                    REMOVED_NODE => true,
                    node if required == Some(node) => false,
                    node => {
                        let readiness = &self.cluster.node(node).readiness;
                        matches!(readiness, Readiness::Drained | Readiness::Gone(_))
                            || !is_eligible(self, node)
                    }
                })
                .collect();
            // A node that has not reported may have files.
            let had_files = |path: &&str| {
                let mut nodes = left.iter();
                nodes.any(|node| {
                    *node == REMOVED_NODE || !self.cluster.node(*node).empty_paths.contains(*path)
                })
            };
            let paths = self.specs[*index].host_paths.iter().copied();
            self.specs[*index].required_paths = paths.filter(had_files).collect();
        }
        let nodes = 0..self.cluster.nodes.len() as u32;
        let candidates =
            nodes.filter(|node| self.cluster.is_ready(*node) && is_eligible(self, *node));
        let missing = candidates.map(|node| {
            let mut specs = members.iter().map(|index| &self.specs[*index]);
            specs.find_map(|spec| self.capacity.missing_files(node, spec))
        });
        let path = *missing.collect::<Option<Vec<&str>>>()?.first()?;
        let why = format!("waits for another node with files in {path}");
        Some(WaitCause::HostFiles.because(why))
    }
}
