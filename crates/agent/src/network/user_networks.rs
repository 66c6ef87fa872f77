//! Networks that users create and remove themselves (`wharfie network create` and `rm`).

use wharfie_api::network::{CreateNetwork, NetworkInfo, NetworkRemoved};
use wharfie_core::network::{self, NetworkRequest, slice_name, vip_name};
use wharfie_core::support::shell::quote;
use wharfie_spawn::join_all;

use super::inspect::users_by_network;
use crate::context::{Puts, now};
use crate::error::AgentError;
use crate::kinds::{NETWORK, SLICE, VIP};
use crate::network::NetworkManager;

impl NetworkManager {
    /// Creates a network that belongs to no stack. Each node creates its bridge when a container needs it.
    pub(super) async fn create_network(
        &self,
        request: CreateNetwork,
    ) -> Result<NetworkInfo, AgentError> {
        let name = request.network.name.clone();
        if self.context.is_alone() {
            return Err(AgentError::failed(
                "there is only one node, and its Engine manages its networks",
            )
            .help(format!(
                "`docker network create {}` creates one there",
                quote(&name)
            )));
        }
        let objects = self.context.cache.networks();
        if objects.networks.contains_key(&name) {
            return Err(AgentError::failed(format!("network {name} already exists")));
        }
        let requested = NetworkRequest {
            stack: "",
            key: "",
            network: &request.network,
        };
        let allocated = network::allocate_network(
            requested,
            &objects.networks,
            &self.cluster_routes(),
            &self.allocation_settings(),
            now(),
        );
        let allocated = allocated.map_err(|refusal| AgentError::failed(refusal.to_string()))?;
        let put = NETWORK.put(&name, &allocated);
        let records = self.context.put_cached(vec![put], "network create").await?;
        self.context.nodes.send_records(records);
        let created = self.network_infos().into_iter().find(|n| n.name == name);
        created.ok_or_else(|| {
            AgentError::failed(format!(
                "network {name} was removed right after it was created"
            ))
        })
    }

    /// Fails if a stack or a container uses a network. For a cluster network, the containers of all nodes
    /// count.
    pub(super) fn check_network_unused(&self, name: &str) -> Result<(), AgentError> {
        let stacks = self.context.cache.stacks();
        let mut users = users_by_network(stacks.values().map(|e| &*e.stack));
        let stacks = users.remove(name).unwrap_or_default();
        if !stacks.is_empty() {
            let users = match stacks.as_slice() {
                [one] => format!("stack {one}"),
                several => format!("stacks {}", several.join(", ")),
            };
            return Err(
                AgentError::failed(format!("network {name} is still used by {users}"))
                    .help("`wharfie down` removes a stack and its networks"),
            );
        }
        let spans_nodes = self.context.cache.networks().networks.contains_key(name);
        let mut users = Vec::new();
        for node in self
            .context
            .nodes
            .with_reports()
            .into_iter()
            .filter(|n| spans_nodes || n.me)
        {
            for container in node.report.iter().flat_map(|r| &r.containers) {
                if container.attachments.contains_key(name) {
                    users.push(format!("{} on {}", container.name, node.name));
                }
            }
        }
        if users.is_empty() {
            Ok(())
        } else {
            Err(AgentError::failed(format!(
                "network {name} is still used by containers: {}",
                users.join(", ")
            ))
            .help("remove these containers first"))
        }
    }

    /// Deletes the objects of a cluster network: its definition, the slices of the nodes, and the addresses
    /// of services.
    pub(super) async fn delete_network_objects(&self, name: &str) -> Result<(), AgentError> {
        let objects = self.context.cache.networks();
        let mut puts: Puts = vec![NETWORK.delete(name)];
        let slices = objects.slices.get(name).into_iter().flatten();
        puts.extend(slices.map(|(i, _)| SLICE.delete(slice_name(name, *i))));
        let vips = objects.vips.keys().filter(|k| k.network == name);
        puts.extend(vips.map(|key| VIP.delete(vip_name(key))));
        let records = self.context.put_cached(puts, "network rm").await?;
        self.context.nodes.send_records(records);
        self.context.notify.planes();
        Ok(())
    }

    /// Removes a network from this node's Engine. Returns whether the Engine had it.
    pub(super) async fn remove_engine_network(&self, name: &str) -> Result<bool, AgentError> {
        let engine = self.context.engine().map_err(AgentError::from)?;
        let removed = engine.remove_local_network(name).await;
        removed.map_err(|e| {
            let node = self.context.nodes.me().name;
            AgentError::failed(format!("node {node}: {}", AgentError::from(e).text()))
        })
    }

    /// Removes a cluster network from all nodes. `remove_on` removes it from one node's Engine. The Engines
    /// go first: if one of them refuses, the network stays, and the others create their part again when they
    /// need it.
    pub(super) async fn remove_network<F>(
        &self,
        name: &str,
        remove_on: impl Fn(wharfie_api::Node) -> F,
    ) -> Result<NetworkRemoved, AgentError>
    where
        F: Future<Output = Result<bool, AgentError>> + Send,
    {
        if !self.context.cache.networks().networks.contains_key(name) {
            return Err(AgentError::failed(format!(
                "the cluster has no network {name}"
            )));
        }
        self.check_network_unused(name)?;
        let (live, unreachable): (Vec<_>, Vec<_>) = self
            .context
            .nodes
            .members()
            .into_iter()
            .partition(|n| n.me || n.may_answer());
        let removals = live.into_iter().map(|node| {
            let node_name = node.name.clone();
            let removal = remove_on(node);
            async move { (node_name, removal.await) }
        });
        let mut removed = NetworkRemoved {
            away: unreachable.into_iter().map(|n| n.name).collect(),
            ..NetworkRemoved::default()
        };
        for (node, answer) in join_all(removals).await {
            match answer {
                Ok(true) => removed.nodes.push(node),
                Ok(false) => {}
                // The node became unreachable in the meantime.
                Err(error) if error.is_unavailable() => removed.away.push(node),
                Err(failure) => return Err(failure),
            }
        }
        self.delete_network_objects(name).await?;
        Ok(removed)
    }
}
