//! Which ports of a service every node publishes.

use wharfie_compose::model::{self, Port, Project, Service};

use crate::model::firewall::Protocol;
use crate::model::{labels, small_networks};

/// A port that every node publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublishedPort {
    /// Protocol.
    pub protocol: Protocol,
    /// Port number.
    pub port: u16,
}

impl PublishedPort {
    /// Returns the ingress port for a port of a compose file, if it is one (compose-spec, `ports`).
    #[must_use]
    pub fn of(port: &Port) -> Option<Self> {
        let all = matches!(port.host_ip.as_str(), "" | "0.0.0.0" | "::");
        let number = port.published.parse().ok().filter(|n| *n != 0)?;
        let protocol = match port.protocol.as_str() {
            "" => Protocol::Tcp,
            text => Protocol::of(text)?,
        };
        (all && port.mode != "host").then_some(Self {
            protocol,
            port: number,
        })
    }
}

impl PublishedPort {
    /// Formats the port for a container label, together with the port of the tasks.
    #[must_use]
    pub fn mapping(&self, target: u16) -> String {
        format!("{}:{target}/{}", self.port, self.protocol.as_str())
    }

    /// Parses a container label into port of the nodes, port of the tasks, and protocol.
    pub fn mappings(label: &str) -> impl Iterator<Item = (u16, u16, &str)> {
        label.split(' ').filter_map(|text| {
            let (ports, protocol) = text.split_once('/')?;
            let (port, target) = ports.split_once(':')?;
            Some((port.parse().ok()?, target.parse().ok()?, protocol))
        })
    }
}

impl std::fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.port, self.protocol.as_str())
    }
}

/// Whether the cluster publishes the ingress ports of a service, rather than the Engine. The
/// project must be one that [`localize`](crate::network::localize) has translated for a node.
#[must_use]
pub fn uses_ingress(project: &Project, service: &Service) -> bool {
    let networks = service.networks.keys();
    let mut networks = networks.filter_map(|key| project.networks.get(key));
    networks.any(|n| n.labels.contains_key(labels::RESOLVER))
}

/// Whether the cluster will publish the ingress ports of a service as soon as it has several nodes.
#[must_use]
pub fn can_use_ingress(project: &Project, service: &Service) -> bool {
    let networks = service.networks.keys();
    let mut networks = networks.filter_map(|key| project.networks.get(key));
    networks.any(|network| spans_nodes(project, network))
}

/// Whether a network of a compose file spans nodes. Those of the bridge and overlay drivers do, unless they
/// are too small. External networks are defined elsewhere.
#[must_use]
pub fn spans_nodes(project: &Project, network: &model::Network) -> bool {
    !network.external
        && matches!(network.driver.as_str(), "" | "bridge" | "overlay")
        && !small_networks::is_local(project, network)
}
