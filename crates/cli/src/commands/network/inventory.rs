//! All networks: those of the cluster, and those that only exist on one node's Engine.

use std::collections::BTreeSet;

use wharfie_api::Node;
use wharfie_api::network::NetworkInfo;
use wharfie_api::routes;
use wharfie_client::failure::Failure;
use wharfie_core::NodeName;
use wharfie_core::model::labels;
use wharfie_core::model::report::ReportedContainer;
use wharfie_host::LocalNetwork;

use crate::context::Context;
use crate::control::{Client, Control};

/// All networks, and the connections to manage them.
pub(super) struct NetworkInventory {
    pub(super) control: Control,
    pub(super) agent: Client,
    pub(super) nodes: Vec<Node>,
    /// Networks of the cluster.
    pub(super) cluster: Vec<NetworkInfo>,
    /// Networks that exist on a single node.
    pub(super) local: Vec<NodeNetwork>,
}

/// A network of one node.
pub(super) struct NodeNetwork {
    /// Name of the node; empty if there is only one.
    pub(super) node: NodeName,
    pub(super) network: LocalNetwork,
    /// Names of the containers that are connected to it.
    pub(super) containers: Vec<String>,
}

impl NodeNetwork {
    /// The stack that the network was created for; empty if none.
    pub(super) fn stack(&self) -> &str {
        self.network
            .labels
            .get(labels::PROJECT)
            .map_or("", String::as_str)
    }

    /// Whether a name or an id prefix refers to this network.
    pub(super) fn is(&self, called: &str) -> bool {
        self.network.name == called || (called.len() >= 4 && self.network.id.starts_with(called))
    }
}

/// The names of all networks, of the cluster and of single nodes.
pub(crate) async fn names(context: &Context) -> Result<BTreeSet<String>, Failure> {
    let all = NetworkInventory::load(context).await?;
    let local = all.local.into_iter().map(|local| local.network.name);
    Ok(local
        .chain(all.cluster.into_iter().map(|n| n.name))
        .collect())
}

impl NetworkInventory {
    pub(super) async fn load(context: &Context) -> Result<Self, Failure> {
        let control = Control::connect(context).await?;
        let seen = control.everywhere(|engine| async move {
            let networks = engine.local_networks().await?;
            let containers = engine.all_containers(false).await?.into_iter();
            let containers = containers.map(ReportedContainer::from);
            Ok((networks, containers.collect::<Vec<_>>()))
        });
        let seen = seen.await?;
        let agent = context.agent();
        let (nodes, cluster) = match agent.call(routes::NODE_LS).await {
            // With -H, list only the networks of that Engine.
            Ok(nodes) if nodes.len() < 2 || control.several() => {
                let cluster: Vec<NetworkInfo> = agent.call(routes::NETWORK_LS).await?;
                (nodes, cluster)
            }
            Ok(_) | Err(Failure::NoAgent) => Default::default(),
            Err(failure) => return Err(failure),
        };
        let mut local = Vec::new();
        for (node, (networks, containers)) in seen {
            for network in networks {
                // Skip a node's part of a cluster network.
                if network.is_ours() && cluster.iter().any(|n| n.name == network.name) {
                    continue;
                }
                let on = |c: &&ReportedContainer| c.attachments.contains_key(&network.name);
                let containers = containers.iter().filter(on);
                local.push(NodeNetwork {
                    node: node.clone(),
                    containers: containers.map(|c| c.name.clone()).collect(),
                    network,
                });
            }
        }
        local.sort_by(|a, b| (&a.network.name, &a.node).cmp(&(&b.network.name, &b.node)));
        Ok(Self {
            control,
            agent,
            nodes,
            cluster,
            local,
        })
    }

    /// The cluster network with this name.
    pub(super) fn cluster_network(&self, name: &str) -> Option<&NetworkInfo> {
        self.cluster.iter().find(|n| n.name == name)
    }

    /// The failure if there is no such network.
    pub(super) fn not_found(name: &str) -> Failure {
        Failure::failed(format!("there is no network {name}"))
            .help("`wharfie network ls` lists the networks")
    }
}
