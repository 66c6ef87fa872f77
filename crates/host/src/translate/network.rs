//! Translates networks, ports, links and volumes.

use std::collections::HashMap;

use bollard::models::{
    EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkCreateRequest, NetworkingConfig,
    PortBinding, PortMap, VolumeCreateRequest,
};
use wharfie_compose::model::{self, Port, Service, ServiceNetwork};

use super::{ContainerSpec, NetworkAssignment, list, map, shared_mode, text};
use crate::ApiVersion;

/// Networks of a service with their attachments: highest priority first, then by name.
fn by_priority(service: &Service) -> Vec<(&str, ServiceNetwork)> {
    let mut networks: Vec<(&str, ServiceNetwork)> = service
        .networks
        .iter()
        .map(|(key, attachment)| (key.as_str(), *attachment.clone().unwrap_or_default()))
        .collect();
    networks.sort_by_key(|(key, attachment)| (-attachment.priority, *key));
    networks
}

/// The network that a container is created with. Older Engines connect the others afterwards.
pub(crate) fn first_network(service: &Service) -> Option<&str> {
    by_priority(service).first().map(|(key, _)| *key)
}

/// First API version in which each network of a container has its own MAC address. Before, the
/// container has one MAC address, for its first network.
pub(crate) const OWN_MAC: ApiVersion = ApiVersion(1, 44);

/// The MAC address of the container as a whole, for Engines without one per network.
pub(super) fn mac_address(service: &Service, api: ApiVersion) -> Option<String> {
    let first = by_priority(service).into_iter().next();
    let of_network = first.and_then(|(_, attachment)| text(&attachment.mac_address));
    if api < OWN_MAC {
        of_network.or_else(|| text(&service.mac_address))
    } else {
        None
    }
}

/// The network mode: the name of the first network, or one of the Engine's modes.
pub(super) fn mode(spec: &ContainerSpec) -> String {
    let service = spec.service;
    if !service.network_mode.is_empty() {
        return shared_mode(&service.network_mode, spec);
    }
    match by_priority(service).first() {
        Some((key, _)) => network_name(spec, key),
        None => "none".to_owned(),
    }
}

fn network_name(spec: &ContainerSpec, key: &str) -> String {
    spec.project
        .networks
        .get(key)
        .map_or_else(|| key.to_owned(), |n| n.name.clone())
}

/// DNS resolvers of a container, in the order of its networks.
pub(super) fn resolvers(spec: &ContainerSpec) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    if spec.service.network_mode.is_empty() {
        for (key, _) in by_priority(spec.service) {
            let given = spec.given.get(&network_name(spec, key));
            let resolver = given.and_then(|g| g.resolver).map(|r| r.to_string());
            all.extend(resolver.filter(|r| !all.contains(r)));
        }
    }
    all
}

/// The endpoints in the create request, and those to connect afterwards. Before API 1.44, the
/// create request accepts one network only.
pub(super) fn networking(
    spec: &ContainerSpec,
    name: &str,
    api: ApiVersion,
) -> (Option<NetworkingConfig>, Vec<(String, EndpointSettings)>) {
    let service = spec.service;
    if !service.network_mode.is_empty() {
        let mac = if api >= OWN_MAC {
            text(&service.mac_address)
        } else {
            None
        };
        let endpoint = if service.network_mode == "bridge" {
            mac.map(|mac| {
                let endpoint = EndpointSettings {
                    mac_address: Some(mac),
                    ..EndpointSettings::default()
                };
                HashMap::from([(service.network_mode.clone(), endpoint)])
            })
        } else {
            None
        };
        let config = endpoint.map(|of| NetworkingConfig {
            endpoints_config: Some(of),
        });
        return (config, Vec::new());
    }
    let mut endpoints = connections(spec, name, api);
    let rest = if api >= ApiVersion(1, 44) || endpoints.is_empty() {
        Vec::new()
    } else {
        endpoints.split_off(1)
    };
    let config = NetworkingConfig {
        endpoints_config: (!endpoints.is_empty()).then(|| endpoints.into_iter().collect()),
    };
    (Some(config), rest)
}

/// All endpoints of a container with their networks' names, in the order of connection.
#[must_use]
pub fn connections(
    spec: &ContainerSpec,
    name: &str,
    api: ApiVersion,
) -> Vec<(String, EndpointSettings)> {
    by_priority(spec.service)
        .into_iter()
        .enumerate()
        .map(|(i, (key, attachment))| {
            let network = network_name(spec, key);
            let given = spec.given.get(&network);
            let endpoint = endpoint(spec, name, (&attachment, given), i == 0, api);
            (network, endpoint)
        })
        .collect()
}

fn endpoint(
    spec: &ContainerSpec,
    name: &str,
    (attachment, given): (&ServiceNetwork, Option<&NetworkAssignment>),
    first: bool,
    api: ApiVersion,
) -> EndpointSettings {
    let service = spec.service;
    let mut aliases = vec![name.to_owned()];
    // A one-off container does not get its service's aliases. On networks that span nodes, the
    // node's own resolver answers for these names.
    if !spec.oneoff && given.is_none() {
        aliases.push(service.name.clone());
        aliases.extend(attachment.aliases.iter().cloned());
    }
    aliases.dedup();
    let mut options: HashMap<String, String> = attachment.driver_opts.clone().into_iter().collect();
    if !attachment.interface_name.is_empty() {
        options.insert(
            "com.docker.network.endpoint.ifname".to_owned(),
            attachment.interface_name.clone(),
        );
    }
    let or_given = |said: &str, given: Option<String>| text(said).or(given);
    let v4 = given.and_then(|g| g.v4).map(|a| a.to_string());
    let v6 = given.and_then(|g| g.v6).map(|a| a.to_string());
    let ipam = EndpointIpamConfig {
        ipv4_address: or_given(&attachment.ipv4_address, v4),
        ipv6_address: or_given(&attachment.ipv6_address, v6),
        link_local_ips: list(attachment.link_local_ips.clone()),
    };
    let fixed = ipam != EndpointIpamConfig::default();
    let mac = text(&attachment.mac_address).or_else(|| {
        if first {
            text(&service.mac_address)
        } else {
            None
        }
    });
    EndpointSettings {
        aliases: Some(aliases),
        links: list(links(spec)),
        mac_address: mac,
        driver_opts: map(options),
        gw_priority: (api >= ApiVersion(1, 48) && attachment.gw_priority != 0)
            .then_some(attachment.gw_priority),
        ipam_config: fixed.then_some(ipam),
        ..EndpointSettings::default()
    }
}

/// Links as `container:alias`. Like docker compose, each container of the linked service gets three
/// aliases: the alias, and the service with its number, alone and after the project.
fn links(spec: &ContainerSpec) -> Vec<String> {
    let mut links = Vec::new();
    for link in &spec.service.links {
        let (name, alias) = link.split_once(':').unwrap_or((link, link));
        for (container, number) in spec.others.get(name).into_iter().flatten().zip(1..) {
            links.push(format!("{}:{alias}", container.name));
            links.push(format!("{}:{name}-{number}", container.name));
            links.push(format!(
                "{}:{}-{name}-{number}",
                container.name, spec.project.name
            ));
        }
    }
    for link in &spec.service.external_links {
        let (name, alias) = link.split_once(':').unwrap_or((link, link));
        links.push(format!("{name}:{alias}"));
    }
    links
}

/// Published ports, by `port/protocol`.
pub(super) fn ports<'a>(ports: impl IntoIterator<Item = &'a Port>) -> PortMap {
    let mut map: PortMap = HashMap::new();
    for port in ports {
        let protocol = if port.protocol.is_empty() {
            "tcp"
        } else {
            &port.protocol
        };
        let binding = PortBinding {
            host_ip: text(&port.host_ip),
            host_port: text(&port.published),
        };
        map.entry(format!("{}/{protocol}", port.target))
            .or_default()
            .get_or_insert_default()
            .push(binding);
    }
    map
}

/// The ports of an `expose` entry, which is one port or a range, as `port/protocol`.
pub(super) fn exposed(entry: &str) -> Vec<String> {
    let (range, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
    match range.split_once('-') {
        Some((first, last)) => match (first.parse::<u16>(), last.parse::<u16>()) {
            (Ok(first), Ok(last)) => (first..=last).map(|p| format!("{p}/{protocol}")).collect(),
            _ => vec![format!("{range}/{protocol}")],
        },
        None => vec![format!("{range}/{protocol}")],
    }
}

/// The request that creates a project's network (`POST /networks/create`).
#[must_use]
pub fn network_request(project: &str, key: &str, network: &model::Network) -> NetworkCreateRequest {
    let hash = wharfie_compose::network_hash(network);
    let labels = wharfie_core::model::labels::resource(
        project,
        wharfie_core::model::labels::NETWORK,
        key,
        &hash,
        &network.labels,
    );
    let ipam = &network.ipam;
    let has_ipam = !ipam.driver.is_empty() || !ipam.config.is_empty() || !ipam.options.is_empty();
    NetworkCreateRequest {
        name: network.name.clone(),
        // On a single host, an overlay is a bridge.
        driver: text(&network.driver).filter(|d| d != "overlay"),
        internal: network.internal.then_some(true),
        attachable: network.attachable.then_some(true),
        enable_ipv4: network.enable_ipv4,
        enable_ipv6: network.enable_ipv6,
        options: map(network.driver_opts.clone().into_iter().collect()),
        ipam: has_ipam.then(|| Ipam {
            driver: text(&ipam.driver),
            options: map(ipam.options.clone().into_iter().collect()),
            config: list(
                ipam.config
                    .iter()
                    .map(|pool| IpamConfig {
                        subnet: text(&pool.subnet),
                        ip_range: text(&pool.ip_range),
                        gateway: text(&pool.gateway),
                        auxiliary_addresses: map(pool.aux_addresses.clone().into_iter().collect()),
                    })
                    .collect(),
            ),
        }),
        labels: Some(labels.into_iter().collect()),
        ..NetworkCreateRequest::default()
    }
}

/// The request that creates a project's volume (`POST /volumes/create`).
#[must_use]
pub fn volume_request(project: &str, key: &str, volume: &model::Volume) -> VolumeCreateRequest {
    let hash = wharfie_compose::volume_hash(volume);
    let labels = wharfie_core::model::labels::resource(
        project,
        wharfie_core::model::labels::VOLUME,
        key,
        &hash,
        &volume.labels,
    );
    VolumeCreateRequest {
        name: Some(volume.name.clone()),
        driver: text(&volume.driver),
        driver_opts: map(volume.driver_opts.clone().into_iter().collect()),
        labels: Some(labels.into_iter().collect()),
        ..VolumeCreateRequest::default()
    }
}
