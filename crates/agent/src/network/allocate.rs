//! What the coordinator of a stack writes about the stack's networks.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::SocketAddr;

use tracing::warn;
use wharfie_compose::model::Network;
use wharfie_core::Stack;
use wharfie_core::model::small_networks::is_small;
use wharfie_core::network::encrypt::Demand;
use wharfie_core::network::own_ports::OwnPorts;
use wharfie_core::network::publish;
use wharfie_core::network::{
    self, NetworkRequest, Networks, Route, Settings, slice_name, vip_name,
};
use wharfie_hostnet::{ENCRYPTION_PORT, VXLAN_PORT};

use super::host::reported_routes;
use super::inspect::users_by_network;
use super::{AddressesByNetwork, active_networks};
use crate::context::{NetworkObjects, Puts, now};
use crate::error::AgentError;
use crate::kinds::{NETWORK, SLICE, VIP};
use crate::network::NetworkManager;

impl NetworkManager {
    /// Allocates VNIs and subnets for the networks of a stack, and addresses for its services. Returns the
    /// objects to write. With a single node there are none, because its Engine manages the networks.
    ///
    /// # Errors
    /// A network or a published port conflicts with another one. Then nothing may be written.
    pub(crate) fn allocate_networks(&self, stack: &Stack) -> Result<Puts, AgentError> {
        if self.context.is_alone() {
            return Ok(Puts::new());
        }
        let stacks = self.context.cache.stacks();
        let others = stacks.values().map(|e| &*e.stack);
        let others = others.filter(|s| s.project.name != stack.project.name);
        publish::check(stack, others).map_err(|taken| AgentError::failed(taken.to_string()))?;
        let objects = self.context.cache.networks();
        let (networks, mut puts) = self.allocate_stack_networks(stack, &objects)?;
        puts.extend(self.service_address_changes(stack, &networks, &objects));
        Ok(puts)
    }

    /// Whether a network of a stack has to span nodes, however small it is: it does so already, another stack uses it, or a node
    /// is too old to leave it to the Engine.
    pub(crate) fn must_span(&self, stack: &str, network: &str) -> bool {
        let stacks = self.context.cache.stacks();
        let others = stacks.values().map(|entry| &*entry.stack);
        self.context.cache.networks().networks.contains_key(network)
            || users_by_network(others.filter(|other| other.project.name != stack))
                .contains_key(network)
            || self
                .context
                .check_all_are_upgraded("a small subnet")
                .is_err()
    }

    /// Refuses a stack that newly publishes a port which Wharfie itself needs.
    pub(crate) fn check_own_ports(
        &self,
        stack: &Stack,
        before: Option<&Stack>,
    ) -> Result<(), AgentError> {
        if self.context.is_alone() {
            return Ok(());
        }
        let addresses = self.context.nodes.me().addresses;
        let addresses = addresses
            .iter()
            .filter_map(|text| text.parse::<SocketAddr>().ok());
        let own = OwnPorts {
            cluster: addresses.map(|address| address.port()).collect(),
            overlay: [VXLAN_PORT, ENCRYPTION_PORT].into(),
            discovers: self.context.settings.borrow().cluster.discover,
            zone: self.context.cache.director().zone_port(),
        };
        match own.find_clash(stack, before.filter(|before| before.spread)) {
            Some(clash) => Err(AgentError::failed(clash.what).help(clash.fix)),
            None => Ok(()),
        }
    }

    /// Changes to the addresses of a stack's services.
    fn service_address_changes(
        &self,
        stack: &Stack,
        networks: &Networks,
        objects: &NetworkObjects,
    ) -> Puts {
        let mut used = self.container_addresses(stack);
        // Static addresses win. Only a file that sets the subnet can know which ones it has.
        let mut own = stack.project.networks.values();
        if own.any(|n| {
            networks
                .get(&n.name)
                .is_some_and(|n| n.pools().any(|pool| pool.given))
        }) {
            let stacks = self.context.cache.stacks();
            let others = stacks.values().map(|entry| &entry.stack.project);
            let others = others.filter(|project| project.name != stack.project.name);
            let projects = others.chain([&stack.project]);
            for (_, network, address) in projects.flat_map(network::stated_addresses) {
                used.entry(network.to_owned()).or_default().insert(address);
            }
        }
        let changes = network::vip::changes(stack, networks, &objects.vips, &used, now());

        let put = changes.put.iter();
        let put = put.map(|(key, vip)| VIP.put(vip_name(key), vip));
        let deleted = changes.delete.iter();
        put.chain(deleted.map(|key| VIP.delete(vip_name(key))))
            .collect()
    }

    /// Repairs the networks of a stack: both sides of a partition may have chosen the same VNI, subnet or
    /// service address. Returns the objects to write.
    pub(crate) fn repair_networks(&self, stack: &Stack) -> Puts {
        let objects = self.context.cache.networks();
        if objects.networks.is_empty() {
            return Puts::new();
        }
        let mut puts = Puts::new();
        let mut networks = Cow::Borrowed(&objects.networks);
        if !network::conflicts(&objects.networks).is_empty() {
            let changed = network::renumber(
                &objects.networks,
                &self.cluster_routes(),
                &self.allocation_settings(),
                now(),
            );
            let own = changed.into_iter();
            for (name, object) in own.filter(|(_, n)| n.stack == stack.project.name) {
                warn!(
                    network = name,
                    "the network gets a new VNI or subnet, because another one uses the same"
                );
                puts.push(NETWORK.put(&name, &object));
                networks.to_mut().insert(name, object);
            }
        }
        puts.extend(self.service_address_changes(stack, &networks, &objects));
        puts
    }

    /// The settings for new networks: pools and size of subnets, and the MTU.
    pub(super) fn allocation_settings(&self) -> Settings {
        let members = self.context.nodes.remaining();
        let links = members.iter().map(|n| self.context.nodes.report_of(n)?.mtu);
        let settings = self.context.settings.borrow();
        let is_encrypted = settings.network.encrypt != Demand::Never;
        Settings {
            pools: settings.network.pools.clone(),
            prefix: settings.network.prefix,
            mtu: Some(network::mtu(links, is_encrypted)),
            cluster: self.context.nodes.id().into(),
        }
    }

    /// Allocates the networks of a stack, as far as they do not exist or no longer match their definition.
    /// Returns all networks of the cluster, and the objects to write.
    fn allocate_stack_networks(
        &self,
        stack: &Stack,
        objects: &NetworkObjects,
    ) -> Result<(Networks, Puts), AgentError> {
        let settings = self.allocation_settings();
        let routes = self.cluster_routes();
        let mut networks = objects.networks.clone();
        let mut puts = Puts::new();
        for key in active_networks(stack) {
            let Some(definition) = stack.project.networks.get(key) else {
                continue;
            };
            if !network::spans_nodes(&stack.project, definition) {
                continue;
            }
            self.check_encryption_option(key, definition)?;
            let request = NetworkRequest {
                stack: &stack.project.name,
                key,
                network: definition,
            };
            let owner = networks.get(&definition.name).map(|n| n.stack.as_str());
            // A removed stack no longer owns its networks.
            let owns =
                |owner: &str| owner.is_empty() || self.context.cache.stacks().contains_key(owner);
            if let Some(owner) = owner.filter(|o| *o != stack.project.name && owns(o)) {
                let owner = match owner {
                    "" => "already exists and belongs to no stack".to_owned(),
                    owner => format!("belongs to stack {owner}"),
                };
                return Err(AgentError::failed(format!(
                    "networks.{key}: network {} {owner}: declare it `external: true` to use it, or set another `name`",
                    definition.name
                )));
            }
            let allocated =
                network::allocate_network(request, &networks, &routes, &settings, now());
            let allocated = allocated.map_err(|refusal| AgentError::failed(refusal.to_string()))?;
            let slices = |network: &network::Network| network::Layout::of(network).slices();
            let before = networks.get(&definition.name);
            if is_small(definition)
                && before.is_some_and(|before| slices(before) > slices(&allocated))
            {
                return Err(AgentError::failed(format!(
                    "networks.{key}: network {} spans nodes, and its new subnet is too small for that",
                    definition.name
                ))
                .help("keep the larger subnet, or run `wharfie down` first: its services then run on one node"));
            }
            if before != Some(&allocated) {
                puts.push(NETWORK.put(&definition.name, &allocated));
                networks.insert(definition.name.clone(), allocated);
            }
        }
        Ok((networks, puts))
    }

    /// Fails if a network asks for encryption (Swarm's option `encrypted`), but this node's settings allow
    /// packets in clear text.
    fn check_encryption_option(&self, key: &str, network: &Network) -> Result<(), AgentError> {
        let option = network.driver_opts.get("encrypted");
        if option.is_none_or(|value| value == "false") {
            return Ok(());
        }
        let settings = self.context.settings.borrow();
        match settings.network.encrypt {
            Demand::Always => return Ok(()),
            Demand::Auto if settings.network.private.is_empty() => return Ok(()),
            _ => {}
        }
        Err(AgentError::failed(format!(
            "networks.{key}: `driver_opts.encrypted` asks for encryption, but the settings of this node allow packets \
             between nodes in clear text"
        ))
        .help("set `network-encrypt = \"always\"` on all nodes, or remove the option"))
    }

    /// Releases the networks and addresses of a stack that is being removed. Networks that other stacks use
    /// stay, and belong to the next stack that defines them. Returns the objects to write.
    pub(crate) fn release_networks(&self, stack: &str) -> Puts {
        let objects = self.context.cache.networks();
        let mut puts = Puts::new();
        let entries = self.context.cache.stacks();
        let others = entries.values().map(|e| &*e.stack);
        let users = users_by_network(others.filter(|s| s.project.name != stack));
        let own = objects.networks.iter().filter(|(_, n)| n.stack == stack);
        let unused = own.filter(|(name, _)| !users.contains_key(name.as_str()));
        let unused: BTreeSet<&String> = unused.map(|(name, _)| name).collect();
        for name in &unused {
            puts.push(NETWORK.delete(*name));
            let slices = objects.slices.get(*name).into_iter().flatten();
            puts.extend(slices.map(|(i, _)| SLICE.delete(slice_name(name, *i))));
        }
        let vips = objects.vips.keys().filter(|k| {
            let network = objects.networks.get(&k.network);
            k.stack == stack || network.is_none() || unused.contains(&k.network)
        });
        puts.extend(vips.map(|key| VIP.delete(vip_name(key))));
        puts
    }

    /// The routes of all nodes' hosts.
    pub(super) fn cluster_routes(&self) -> Vec<Route> {
        let nodes = self.context.nodes.members().into_iter();
        let reports =
            nodes.filter_map(|n| Some((n.name.clone(), self.context.nodes.report_of(&n)?)));
        reports
            .flat_map(|(node, report)| reported_routes(&node, &report))
            .collect()
    }

    /// The addresses of all nodes' containers on the networks of a stack.
    fn container_addresses(&self, stack: &Stack) -> AddressesByNetwork {
        let names = stack.project.networks.values().map(|n| n.name.clone());
        let mut all: AddressesByNetwork = names.map(|name| (name, BTreeSet::new())).collect();
        for node in self.context.nodes.members() {
            let Some(report) = self.context.nodes.report_of(&node) else {
                continue;
            };
            for container in &report.containers {
                for (network, at) in &container.attachments {
                    if let Some(addresses) = all.get_mut(network) {
                        addresses.extend(at.addresses());
                    }
                }
            }
        }
        all
    }
}
