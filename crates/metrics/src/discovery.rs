//! Turns containers with `prometheus.*` labels into targets for Prometheus' HTTP discovery.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Map, Value, json};

use crate::text::sanitize;

/// A running container with labels for Prometheus.
#[derive(Debug, Clone, Default)]
pub struct Candidate<'a> {
    /// Its `prometheus.*` labels, without that beginning.
    pub labels: BTreeMap<&'a str, &'a str>,
    /// Its name.
    pub name: &'a str,
    /// Its stack; empty if it has none.
    pub stack: &'a str,
    /// Its service; empty if it has none.
    pub service: &'a str,
    /// Its number within the service; 0 if it has none.
    pub number: u32,
    /// Name of its node.
    pub node: &'a str,
    /// Address or name of its node as in a URL, if that is known.
    pub node_host: Option<&'a str>,
    /// Whether it uses the network of its host.
    pub host_network: bool,
    /// Its networks with its addresses, the preferred one first.
    pub addresses: Vec<(&'a str, IpAddr)>,
    /// Its exposed TCP ports, each with the address that the Engine publishes it at.
    pub ports: Vec<(u16, Option<SocketAddr>)>,
}

impl Candidate<'_> {
    fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(|value| value.trim())
    }

    /// The ports to scrape: those in the label, or else the lowest exposed one.
    fn scraped_ports(&self) -> Vec<u16> {
        let mut ports: Vec<u16> = match self.label("port") {
            Some(list) => {
                let each = list.split(',').filter_map(|p| p.trim().parse().ok());
                each.filter(|port| *port > 0).collect()
            }
            None => Vec::from_iter(self.ports.iter().map(|(port, _)| *port).min()),
        };
        ports.sort_unstable();
        ports.dedup();
        ports
    }

    /// Its address on a network, which is named as on the Engine or as in its compose file.
    fn address_on(&self, network: &str) -> Option<IpAddr> {
        let in_stack = format!("{}_{network}", self.stack);
        let find = |name: &str| self.addresses.iter().find(|(n, _)| *n == name);
        let (_, address) = find(network).or_else(|| find(&in_stack))?;
        Some(*address)
    }

    /// Where a scraper reaches a port. `network` is the scraper's own, if it says so.
    fn address(&self, port: u16, network: Option<&str>) -> Option<String> {
        let at = |address: IpAddr| SocketAddr::new(address, port).to_string();
        let at_node = |port: u16| Some(format!("{}:{port}", self.node_host?));
        if let Some(network) = network {
            let (_, address) = self.addresses.iter().find(|(n, _)| *n == network)?;
            return Some(at(*address));
        }
        if let Some(network) = self.label("network") {
            return self.address_on(network).map(at);
        }
        if self.host_network {
            return at_node(port);
        }
        let bindings = self.ports.iter().filter(|(private, _)| *private == port);
        let mut published = bindings.filter_map(|(_, public)| match (*public)? {
            public if public.ip().is_loopback() => None,
            public if public.ip().is_unspecified() => at_node(public.port()),
            public => Some(public.to_string()),
        });
        let own = || self.addresses.first().map(|(_, address)| at(*address));
        published.next().or_else(own)
    }

    /// Its groups of targets: one for each port. With a `network`, there are only some if it is on that one.
    #[must_use]
    pub fn targets(&self, network: Option<&str>) -> Vec<Value> {
        let is_off = |value: &str| ["false", "no", "0"].contains(&&*value.to_ascii_lowercase());
        if ["scrape", "enable"]
            .iter()
            .any(|l| self.label(l).is_some_and(is_off))
        {
            return Vec::new();
        }
        let ports = self.scraped_ports();
        let each = ports.iter().filter_map(|port| {
            let address = self.address(*port, network)?;
            Some(json!({"targets": [address], "labels": self.target_labels(*port)}))
        });
        each.collect()
    }

    fn target_labels(&self, port: u16) -> Map<String, Value> {
        let mut labels = Map::new();
        let mut set = |name: &str, value: &str| {
            if !value.is_empty() {
                labels.insert(name.to_owned(), value.into());
            }
        };
        // A task keeps its series when it moves and gets another address.
        let instance = match self.number {
            0 => format!("{}/{}:{port}", self.node, self.name),
            number => format!("{}/{}/{number}:{port}", self.stack, self.service),
        };
        set("instance", &instance);
        set("stack", self.stack);
        set("service", self.service);
        set("__meta_wharfie_node", self.node);
        set("__meta_wharfie_container", self.name);
        set("job", self.label("job").unwrap_or_default());
        if let Some(path) = self.label("path").filter(|path| !path.is_empty()) {
            let path = format!("/{}", path.trim_start_matches('/'));
            set("__metrics_path__", &path);
        }
        // Prometheus drops a target with another scheme.
        let scheme = self.label("scheme").map(str::to_ascii_lowercase);
        let scheme = scheme.filter(|scheme| matches!(scheme.as_str(), "http" | "https"));
        set("__scheme__", &scheme.unwrap_or_default());
        for (name, value) in &self.labels {
            set(&format!("__meta_wharfie_label_{}", sanitize(name)), value);
        }
        labels
    }
}

/// The group of targets for the metrics of a node, which the API at `address` serves.
#[must_use]
pub fn node_target(node: &str, address: &str) -> Value {
    json!({"targets": [address], "labels": {"instance": node, "__param_node": node}})
}
