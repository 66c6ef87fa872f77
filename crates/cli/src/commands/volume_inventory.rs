//! The local volumes of all nodes, for `wharfie volume`.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_api::data::{DataSetInfo, StandbyCopy, Verified, WhichDataSets};
use wharfie_api::nodes;
use wharfie_api::routes;
use wharfie_api::{Node, TiedVolume};
use wharfie_client::failure::Failure;
use wharfie_core::model::labels;
use wharfie_core::model::protection::is_path;
use wharfie_core::{NodeId, NodeName};
use wharfie_host::VolumeDetails;

use crate::context::Context;
use crate::control::{Client, Control};

/// The local volumes of all nodes.
pub(super) struct VolumeInventory {
    pub(super) control: Control,
    pub(super) agent: Client,
    pub(super) nodes: Vec<Node>,
    /// Volumes of each node that answers, by the node's name.
    observed: Vec<(NodeName, Vec<VolumeDetails>)>,
    /// Volumes that tie tasks to a node, by name. The cluster remembers them even if the node is
    /// down.
    pub(super) tied: BTreeMap<String, TiedVolume>,
    /// The volumes and paths with standby copies or backups.
    pub(super) sets: Vec<DataSetInfo>,
}

impl VolumeInventory {
    pub(super) async fn load(context: &Context) -> Result<Self, Failure> {
        let control = Control::connect(context).await?;
        let seen = control.everywhere(|engine| async move { engine.volume_details("").await });
        let seen = seen.await?;
        let agent = context.agent();
        let (nodes, tied) = match agent.call(routes::NODE_LS).await {
            // With -H, list only the volumes of that Engine.
            Ok(nodes) if nodes.len() < 2 || control.several() => {
                let tied: Vec<TiedVolume> = agent.call(routes::VOLUME_LS).await?;
                (nodes, tied)
            }
            Ok(_) | Err(Failure::NoAgent) => Default::default(),
            Err(failure) => return Err(failure),
        };
        let sets = if nodes.is_empty() {
            Vec::new()
        } else {
            agent
                .call(routes::DATA_SET_LS.query(&WhichDataSets::default()))
                .await?
        };
        Ok(Self {
            sets,
            control,
            agent,
            nodes,
            observed: seen,
            tied: tied.into_iter().map(|t| (t.name.clone(), t)).collect(),
        })
    }

    /// The name of the node with this id. If the node is unknown, the beginning of its id.
    pub(super) fn node_name(&self, id: &NodeId) -> NodeName {
        let node = self.nodes.iter().find(|n| n.id == id);
        node.map_or_else(
            || id.chars().take(10).collect::<String>().into(),
            |n| n.name.clone(),
        )
    }

    /// Whether a node that answers has a volume.
    pub(super) fn is_observed(&self, name: &str) -> bool {
        let mut volumes = self.observed.iter().flat_map(|(_, volumes)| volumes);
        volumes.any(|volume| volume.name == name)
    }

    /// The record that ties a volume to a node, if there is one for this node.
    fn tie(&self, volume: &str, node: &str) -> Option<&TiedVolume> {
        let tied = self.tied.get(volume);
        tied.filter(|t| node.is_empty() || self.node_name(&t.node) == node)
    }

    /// The node that has a volume: the named one, otherwise the one that the volume is tied to,
    /// otherwise the only one that has such a volume.
    pub(super) fn holder(
        &self,
        name: &str,
        named: Option<&str>,
        flag: &str,
    ) -> Result<&Node, Failure> {
        if let Some(named) = named {
            return Ok(nodes::find(&self.nodes, named)?);
        }
        let of_path = self
            .sets
            .iter()
            .find(|set| is_path(name) && set.members.iter().any(|member| member == name));
        if let Some(id) = self
            .tied
            .get(name)
            .map(|tied| &tied.node)
            .or(of_path.map(|set| &set.node))
        {
            let Some(node) = self.nodes.iter().find(|n| n.id == *id) else {
                let text = format!("volume {name} is on a node that is no longer a member");
                return Err(Failure::failed(text).help(
                    "its data is lost; give the volume up with `wharfie volume rm --force`",
                ));
            };
            return Ok(node);
        }
        let having = self.observed.iter();
        let having = having.filter(|(_, of)| of.iter().any(|v| v.name == name));
        let having: Vec<&str> = having.map(|(node, _)| node.as_str()).collect();
        match having.as_slice() {
            [] => Err(Failure::failed(format!("no node has a volume {name}"))
                .help("`wharfie volume ls` lists the volumes")),
            [""] => {
                let me = self.nodes.iter().find(|n| n.me);
                me.ok_or(Failure::NoAgent)
            }
            [node] => Ok(nodes::find(&self.nodes, node)?),
            several => Err(Failure::usage(format!(
                "several nodes have a volume {name}: {}",
                several.join(", ")
            ))
            .help(format!("choose one with {flag} NODE"))),
        }
    }
}

/// A row of the listing.
#[derive(Default)]
pub(super) struct Row {
    pub(super) name: String,
    pub(super) node: NodeName,
    pub(super) driver: String,
    pub(super) stack: String,
    pub(super) tied: bool,
    pub(super) size: Option<u64>,
    pub(super) copies: Vec<StandbyCopy>,
    pub(super) backup_age_ms: Option<i64>,
    pub(super) verified: Option<Verified>,
    /// The last two in words.
    pub(super) backup: Option<String>,
}

/// The rows of the listing: the observed volumes, and the tied volumes of nodes that do not answer.
pub(super) fn rows(
    inventory: &VolumeInventory,
    sizes: &BTreeMap<NodeName, BTreeMap<String, u64>>,
) -> Vec<Row> {
    let mut rows = Vec::new();
    for (node, volumes) in &inventory.observed {
        for volume in volumes.iter().filter(|v| v.scope != "global") {
            let tie = inventory.tie(&volume.name, node);
            let label = volume.labels.get(labels::PROJECT);
            let stack = tie.map(|t| &t.stack).filter(|s| !s.is_empty()).or(label);
            rows.push(Row {
                name: volume.name.clone(),
                node: node.clone(),
                driver: volume.driver.clone(),
                stack: stack.cloned().unwrap_or_default(),
                tied: tie.is_some(),
                size: sizes.get(node).and_then(|of| of.get(&volume.name)).copied(),
                ..Row::default()
            });
        }
    }
    let answered: BTreeSet<&str> = inventory.observed.iter().map(|(n, _)| n.as_str()).collect();
    for tie in inventory.tied.values() {
        let node = inventory.node_name(&tie.node);
        // If the node answers, the volume does not exist yet: it is created with its tasks.
        if !answered.contains("") && !answered.contains(node.as_str()) {
            rows.push(Row {
                name: tie.name.clone(),
                node,
                driver: "local".to_owned(),
                stack: tie.stack.clone(),
                tied: true,
                ..Row::default()
            });
        }
    }
    for set in &inventory.sets {
        let node = if inventory.control.several() {
            inventory.node_name(&set.node)
        } else {
            NodeName::default()
        };
        rows.extend(
            set.members
                .iter()
                .filter(|member| is_path(member))
                .map(|path| Row {
                    name: path.clone(),
                    node: node.clone(),
                    driver: "bind".to_owned(),
                    stack: set.stack.clone(),
                    tied: true,
                    ..Row::default()
                }),
        );
        for row in rows
            .iter_mut()
            .filter(|row| row.node == node && set.members.contains(&row.name))
        {
            (row.copies, row.backup_age_ms) = (set.for_member(&row.name).copies, set.backup_age_ms);
            (row.verified, row.backup) = (set.verified, set.describe_backup());
        }
    }
    rows.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    rows
}
