//! Plans the networks of a project: which are created, and which are replaced.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_compose::model::{Network, Service};
use wharfie_compose::network_hash;

use super::{Planner, Task};
use crate::model::labels;
use crate::model::observed::Container;
use crate::model::plan::Operation;
use crate::model::refusal::Refusal;
use crate::stack::transit;

impl<'a> Planner<'a> {
    /// The networks that containers of this node need, with their keys.
    fn used_networks(&self, services: &BTreeMap<&str, &Service>) -> Vec<(&'a String, &'a Network)> {
        let local = services.values().filter(|s| self.has_local_tasks(s));
        let keys: BTreeSet<&String> = local.flat_map(|s| s.networks.keys()).collect();
        let all = self.project.networks.iter();
        all.filter(|(key, network)| keys.contains(key) || !self.carried(network).is_empty())
            .collect()
    }

    pub(super) fn is_aside(&self, container: &Container) -> bool {
        let mut local = self.options.local_tasks.iter();
        container.is_task()
            && local.any(|local| local.is_aside(&container.service, container.number))
    }

    /// The ids of the containers that keep running while a network of this Engine gives way to the cluster's.
    fn carried(&self, network: &Network) -> Vec<String> {
        let existing = self.observed.networks.get(&network.name);
        if network.external
            || !network.labels.contains_key(labels::RESOLVER)
            || existing.is_some_and(|n| n.labels.contains_key(labels::RESOLVER))
        {
            return Vec::new();
        }
        let names = [network.name.clone(), transit::network_name(&network.name)];
        let containers = self.observed.containers.iter().filter(|c| {
            let service = self.project.any_service(&c.service);
            c.is_running()
                && self.is_aside(c)
                && names.iter().any(|name| c.networks.contains_key(name))
                && service.is_some_and(|service| transit::can_carry(self.project, service))
        });
        containers.map(|c| c.id.clone()).collect()
    }

    pub(super) fn find_changed_networks(
        &mut self,
        services: &BTreeMap<&'a str, &'a Service>,
    ) -> Result<(), Refusal> {
        for (key, network) in self.used_networks(services) {
            let existing = self.observed.networks.get(&network.name);
            if network.external {
                // Wharfie creates a cluster network before the first container joins it.
                let clusters = network.labels.contains_key(labels::RESOLVER);
                if existing.is_none() && !clusters && !is_predefined(&network.name) {
                    return Err(Refusal::NoNetwork {
                        key: key.clone(),
                        name: network.name.clone(),
                    });
                }
                continue;
            }
            let Some(existing) = existing else { continue };
            if !is_predefined(&network.name)
                && existing.labels.get(labels::PROJECT) != Some(&self.project.name)
            {
                return Err(Refusal::ForeignNetwork {
                    key: key.clone(),
                    name: network.name.clone(),
                });
            }
            // Without this node's part of a cluster network, only the definition in the file can be
            // compared.
            let local = network.labels.contains_key(labels::RESOLVER);
            let hash = match existing.labels.get(labels::DEFINITION) {
                Some(hash) if !local => Some(hash),
                _ => existing.labels.get(labels::CONFIG_HASH),
            };
            let hash = self.options.adopt.hash_of(existing).or(hash);
            if self.options.no_recreate || hash.is_none_or(|h| *h == network_hash(network)) {
                continue;
            }
            match self.find_other_user(&network.name, services) {
                None => {
                    self.changed_networks.insert(&network.name);
                }
                // A network in use cannot be removed, and this plan must not stop that container.
                Some(other) => self.plan.notices.push(format!(
                    "network {} has changed, but is not recreated: container {other} uses it, and this command does not touch that container",
                    network.name
                )),
            }
        }
        Ok(())
    }

    /// A running container on a network that this plan neither recreates nor removes.
    fn find_other_user(
        &self,
        network: &str,
        services: &BTreeMap<&str, &Service>,
    ) -> Option<&'a str> {
        let is_ours = |c: &Container| {
            let orphan = self.project.any_service(&c.service).is_none();
            !c.oneoff
                && (services.contains_key(c.service.as_str())
                    || orphan && self.options.ends_orphans_of(&c.service))
        };
        self.observed
            .containers
            .iter()
            .find(|c| c.is_running() && c.networks.contains_key(network) && !is_ours(c))
            .map(|c| c.name.as_str())
    }

    /// Stops the containers on networks that are recreated, since a network in use cannot be
    /// removed. The stopped containers are kept until they are recreated, so that the new ones can
    /// take over their anonymous volumes. Returns the steps by container id.
    pub(super) fn stop_network_users(
        &mut self,
        tasks: &BTreeMap<&str, Vec<Task>>,
    ) -> BTreeMap<String, usize> {
        let mut stopped = BTreeMap::new();
        let mut users = Vec::from_iter(tasks.values().flatten().filter_map(|t| t.container));
        // Containers that are set aside and cannot be carried would hold up those that can.
        for network in self.project.networks.values() {
            if !self.changed_networks.contains(network.name.as_str()) {
                continue;
            }
            let carried = self.carried(network);
            users.extend(self.observed.containers.iter().filter(|c| {
                !carried.is_empty()
                    && !carried.contains(&c.id)
                    && self.is_aside(c)
                    && c.networks.contains_key(&network.name)
            }));
        }
        for container in users {
            let on = container
                .networks
                .keys()
                .any(|n| self.changed_networks.contains(n.as_str()));
            if on && container.is_running() && !stopped.contains_key(&container.id) {
                let operation = Operation::StopContainer {
                    service: container.service.clone(),
                    id: container.id.clone(),
                    name: container.name.clone(),
                    reason: "its network is recreated".to_owned(),
                    timeout: self.options.timeout,
                };
                let step = self.plan.push(operation, Vec::new());
                stopped.insert(container.id.clone(), step);
            }
        }
        stopped
    }

    pub(super) fn plan_networks(
        &mut self,
        services: &BTreeMap<&str, &Service>,
    ) -> BTreeMap<&'a str, usize> {
        let mut steps = BTreeMap::new();
        for (key, network) in self.used_networks(services) {
            if network.external {
                continue;
            }
            let name = network.name.clone();
            let carried = self.carried(network);
            let mut after = Vec::new();
            if self.changed_networks.contains(network.name.as_str()) {
                let gone = self.plan.steps.iter().enumerate();
                let gone = gone
                    .filter(|(_, s)| {
                        matches!(
                            s.operation,
                            Operation::StopContainer { .. } | Operation::RemoveContainer { .. }
                        )
                    })
                    .map(|(i, _)| i)
                    .collect();
                let reason = "its configuration changed".to_owned();
                after.push(self.plan.push(
                    Operation::RemoveNetwork {
                        name: name.clone(),
                        reason,
                        carried: carried.clone(),
                    },
                    gone,
                ));
            } else if self.observed.networks.contains_key(&network.name) {
                continue;
            }
            let step = self.plan.push(
                Operation::CreateNetwork {
                    network: key.clone(),
                    name,
                    carried,
                },
                after,
            );
            steps.insert(key.as_str(), step);
        }
        self.remove_transit_networks();
        steps
    }

    /// Removes the transit networks that an interrupted plan has left.
    fn remove_transit_networks(&mut self) {
        let observed = self.observed;
        for name in observed
            .networks
            .keys()
            .filter(|name| transit::is_transit(name))
        {
            let is_defined = self.project.networks.values().any(|n| n.name == *name);
            let is_used = observed
                .containers
                .iter()
                .any(|c| c.networks.contains_key(name));
            if !is_defined && !is_used && !self.plan.carries_containers() {
                let operation = Operation::RemoveNetwork {
                    name: name.clone(),
                    reason: "no container waits there any more".to_owned(),
                    carried: Vec::new(),
                };
                self.plan.push(operation, Vec::new());
            }
        }
    }
}

/// Networks that every Engine has.
fn is_predefined(name: &str) -> bool {
    matches!(name, "bridge" | "host" | "none" | "default")
}
