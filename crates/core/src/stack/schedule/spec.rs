//! Placement requirements of a stack's services, and the groups of services that must share a node.

use std::collections::BTreeMap;

use wharfie_compose::model::Service;
use wharfie_time::Millis;

use super::Cluster;
use super::constraint::{Constraint, NodeAttribute};
use super::host_needs::{host_need, host_paths};
use super::local_data::LocalData;
use super::needs::Needs;
use crate::model::desired::Stack;
use crate::model::{extension, names, pod, services, small_networks};
use crate::support::hash;

/// Placement requirements of one service.
#[derive(Debug)]
pub(super) struct ServiceSpec<'s> {
    pub(super) name: &'s str,
    /// Number of tasks. For a global service, the number of nodes decides.
    pub(super) count: u32,
    pub(super) global: bool,
    pub(super) needs: Needs,
    pub(super) constraints: Vec<Constraint>,
    /// Error in its constraints or preferences.
    pub(super) malformed: Option<String>,
    /// Maximum number of tasks per node.
    pub(super) max_per_node: u32,
    pub(super) spread: Vec<(NodeAttribute, &'s str)>,
    /// Whether the service has no placement settings. A stack keeps such services together on one
    /// node.
    pub(super) colocate: bool,
    /// How long it waits for a silent node that has all of its tasks.
    pub(super) move_after: Millis,
    /// Nodes that have its image.
    pub(super) image: &'s [u32],
    pub(super) hash: u64,
    /// Its sidecars. Each of their tasks runs on the node of this service's task with the same
    /// number.
    pub(super) sidecars: Vec<&'s str>,
    /// Paths of the host that it mounts, apart from its local data.
    pub(super) host_paths: Vec<&'s str>,
    /// Those of them that must have files on the next node of a task.
    pub(super) required_paths: Vec<&'s str>,
    /// Whether its file has constraints.
    is_constrained: bool,
    host_need: Option<String>,
    local_data: LocalData,
    uses: Vec<&'s str>,
    /// Its networks that do not span nodes because of their size.
    local_networks: Vec<&'s str>,
}

impl<'s> ServiceSpec<'s> {
    fn of(stack: &'s Stack, name: &'s str, service: &'s Service, cluster: &'s Cluster<'_>) -> Self {
        let project = &stack.project;
        let deploy = service.deploy.as_deref();
        let placement = deploy.map(|d| &d.placement);
        let mut malformed = None;
        let mut constraints = Vec::new();
        for text in placement.iter().flat_map(|p| &p.constraints) {
            match Constraint::parse(text) {
                Ok(rule) => constraints.push(rule),
                Err(wrong) => malformed = malformed.or(Some(wrong)),
            }
        }
        if !service.platform.is_empty() {
            constraints.push(Constraint::platform(&service.platform));
        }
        let mut spread = Vec::new();
        for preference in placement.iter().flat_map(|p| &p.preferences) {
            let text = preference.spread.trim();
            match NodeAttribute::parse(text) {
                Some(attribute) => spread.push((attribute, text)),
                None if text.is_empty() => {}
                None => {
                    let wrong = format!(
                        "preference {text:?} is invalid: it is neither node.labels.KEY nor \
                         engine.labels.KEY"
                    );
                    malformed = malformed.or(Some(wrong));
                }
            }
        }
        let most = placement.map_or(0, |p| p.max_replicas);
        let has_no_placement = deploy.is_none_or(|d| {
            let p = &d.placement;
            d.mode.is_empty()
                && d.replicas.is_none()
                && p.constraints.is_empty()
                && p.preferences.is_empty()
                && p.max_replicas == 0
        });
        let local_networks = Vec::from_iter(small_networks::of_service(project, service));
        Self {
            name,
            count: stack.count(name),
            global: service.is_global(),
            needs: Needs::of(&stack.project, service, &cluster.kinds),
            constraints,
            malformed,
            max_per_node: u32::try_from(most)
                .ok()
                .filter(|m| *m > 0)
                .unwrap_or(u32::MAX),
            spread,
            // The Engine may publish its ports, which users expect at the node of `up`.
            colocate: has_no_placement || !local_networks.is_empty(),
            local_networks,
            move_after: extension::move_after(project, service),
            image: cluster.with_image(&names::image(project, service)),
            hash: hash::pair(hash::text(&project.name), hash::text(name)),
            host_paths: host_paths(project, service).collect(),
            required_paths: Vec::new(),
            is_constrained: placement.is_some_and(|p| !p.constraints.is_empty()),
            host_need: host_need(stack, service),
            local_data: LocalData::of(project, service),
            uses: services::joined_services(service).collect(),
            sidecars: Vec::new(),
        }
    }

    /// Treats a service and its sidecars as one: each task needs what its whole pod needs.
    fn whole(
        stack: &'s Stack,
        name: &'s str,
        service: &'s Service,
        cluster: &'s Cluster<'_>,
    ) -> Self {
        let mut all = Self::of(stack, name, service, cluster);
        let sidecars = pod::sidecars(&stack.project, name);
        for (sidecar, service) in sidecars.filter(|(s, _)| stack.active.contains(*s)) {
            let other = Self::of(stack, sidecar, service, cluster);
            all.needs.join(other.needs);
            all.constraints.extend(other.constraints);
            all.malformed = all.malformed.or(other.malformed);
            all.max_per_node = all.max_per_node.min(other.max_per_node);
            all.local_data.volumes.extend(other.local_data.volumes);
            all.local_data.host_path = all.local_data.host_path.or(other.local_data.host_path);
            all.host_paths.extend(other.host_paths);
            all.is_constrained |= other.is_constrained;
            if !all.global {
                all.host_need = all.host_need.or(other.host_need);
            }
            all.uses.extend(other.uses);
            all.sidecars.push(sidecar);
        }
        all.uses
            .retain(|other| pod::owner(&stack.project, other) != name);
        all
    }

    /// Names of the service and of its sidecars, whose tasks have the same nodes.
    pub(super) fn services(&self) -> impl Iterator<Item = &'s str> + '_ {
        [self.name].into_iter().chain(self.sidecars.iter().copied())
    }

    /// All services of a stack that have tasks.
    pub(super) fn all(stack: &'s Stack, cluster: &'s Cluster<'_>) -> Vec<Self> {
        let services = stack.active.iter().filter_map(|name| {
            let service = stack.project.any_service(name)?;
            let owner = pod::owner(&stack.project, name);
            let is_placed = owner == name || !stack.active.contains(owner);
            let runs = is_placed && service.provider.is_none() && stack.count(name) > 0;
            runs.then(|| Self::whole(stack, name, service, cluster))
        });
        services.collect()
    }
}

/// Services whose tasks must share a node, or a single independent service.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// Indices of the services. The first is the root, which uses no other member's namespaces or
    /// volumes.
    pub(super) members: Vec<usize>,
    /// Local volumes, and whether each one is external.
    pub(super) volumes: BTreeMap<String, bool>,
    /// A host path that the group uses.
    pub(super) host_path: Option<String>,
    /// Something else of its host that the group uses, and that keeps it there.
    pub(super) host_need: Option<String>,
    /// A global service whose namespaces or volumes the group uses. The group runs on the node of
    /// that service's first task.
    pub(super) follows: Option<usize>,
    /// Whether it is on a network that does not span nodes because of its size.
    has_local_network: bool,
}

impl Group {
    /// Whether all tasks of the group must run on one node.
    pub(super) fn is_pinned(&self) -> bool {
        self.members.len() > 1
            || self.has_local_data()
            || self.follows.is_some()
            || self.host_need.is_some()
            || self.has_local_network
    }

    /// Whether it has local data.
    pub(super) fn has_local_data(&self) -> bool {
        !self.volumes.is_empty() || self.host_path.is_some()
    }

    /// All groups, the most constrained first.
    pub(super) fn all(specs: &[ServiceSpec<'_>], cluster: &Cluster<'_>) -> Vec<Self> {
        let mut parent: Vec<usize> = (0..specs.len()).collect();
        fn root(parent: &mut [usize], mut of: usize) -> usize {
            while parent[of] != of {
                parent[of] = parent[parent[of]];
                of = parent[of];
            }
            of
        }
        let mut follows: Vec<Option<usize>> = vec![None; specs.len()];
        let (mut user, mut on_network) = (BTreeMap::new(), BTreeMap::new());
        for (i, spec) in specs.iter().enumerate().filter(|(_, i)| !i.global) {
            for other in &spec.uses {
                let Ok(other) = specs.binary_search_by_key(other, |i| i.name) else {
                    continue;
                };
                if specs[other].global {
                    follows[i] = Some(other);
                } else {
                    let a = root(&mut parent, i);
                    let b = root(&mut parent, other);
                    parent[a] = b;
                }
            }
            let volumes = spec.local_data.volumes.iter();
            let of_volumes = volumes.map(|(volume, _)| *user.entry(volume).or_insert(i));
            let networks = spec.local_networks.iter();
            for first in of_volumes.chain(networks.map(|name| *on_network.entry(name).or_insert(i)))
            {
                let a = root(&mut parent, i);
                let b = root(&mut parent, first);
                parent[a] = b;
            }
        }
        let mut groups: BTreeMap<usize, Self> = BTreeMap::new();
        for (i, spec) in specs.iter().enumerate() {
            let group = groups.entry(root(&mut parent, i)).or_default();
            group.members.push(i);
            group
                .volumes
                .extend(spec.local_data.volumes.iter().cloned());
            group.host_path = group
                .host_path
                .take()
                .or_else(|| spec.local_data.host_path.clone());
            group.host_need = group.host_need.take().or_else(|| spec.host_need.clone());
            group.has_local_network |= !spec.local_networks.is_empty();
            group.follows = group.follows.or(follows[i]);
        }
        let mut groups: Vec<Self> = groups.into_values().collect();
        for group in &mut groups {
            // Constraints of one member say where all of them run.
            if group.members.iter().any(|i| specs[*i].is_constrained) {
                group.host_need = None;
            }
            // The root uses no other service. Members are sorted by name.
            group
                .members
                .sort_by_key(|i| (!specs[*i].uses.is_empty(), *i));
        }
        let most = |f: fn(&super::Node) -> u64| cluster.nodes.iter().map(|n| f(n)).max();
        let cpus = most(|n| n.cpus);
        let memory = most(|n| n.memory);
        let share = |of: u64, most: Option<u64>| {
            u128::from(of) * 1_000_000 / u128::from(most.unwrap_or(0).max(1))
        };
        groups.sort_by_cached_key(|group| {
            let needs = group.needs(specs);
            let weight = share(needs.cpus, cpus).max(share(needs.memory, memory));
            let known = |v: &String| cluster.tie(v).is_some();
            let class = if specs[group.members[0]].global {
                0
            } else if group.volumes.keys().any(known) {
                1
            } else if group.is_pinned() {
                2
            } else if needs.reserves() {
                3
            } else {
                4
            };
            (class, std::cmp::Reverse(weight), group.members[0])
        });
        groups
    }

    /// What all tasks of the group need together, or what one task needs if the service is
    /// independent.
    fn needs(&self, specs: &[ServiceSpec<'_>]) -> Needs {
        let mut needs = Needs::default();
        for spec in self.members.iter().map(|i| &specs[*i]) {
            let count = if self.is_pinned() { spec.count } else { 1 };
            needs.join(spec.needs.times(count));
        }
        needs
    }

    /// Treats the group as one service with one task.
    pub(super) fn as_one<'s>(&self, specs: &[ServiceSpec<'s>]) -> ServiceSpec<'s> {
        let root = &specs[self.members[0]];
        let members = || self.members.iter().map(|i| &specs[*i]);
        ServiceSpec {
            name: root.name,
            count: 1,
            global: false,
            needs: self.needs(specs),
            constraints: members()
                .flat_map(|i| i.constraints.iter().cloned())
                .collect(),
            malformed: members().find_map(|i| i.malformed.clone()),
            max_per_node: u32::MAX,
            spread: Vec::new(),
            colocate: members().any(|i| i.colocate),
            move_after: root.move_after,
            image: root.image,
            hash: root.hash,
            sidecars: Vec::new(),
            is_constrained: members().any(|i| i.is_constrained),
            host_paths: Vec::new(),
            required_paths: members().flat_map(|i| i.required_paths.clone()).collect(),
            host_need: None,
            local_data: LocalData::default(),
            uses: Vec::new(),
            local_networks: Vec::new(),
        }
    }
}
