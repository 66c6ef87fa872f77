//! Translates a service into the Engine's create request (`POST /containers/create`).
//!
//! The translation has no side effects; everything it needs is passed in. [`crate::support`] finds
//! attributes that the Engine does not support beforehand, so this module translates every
//! attribute.

mod mounts;
mod network;
mod resources;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bollard::models::{
    ContainerCreateBody, HealthConfig, HostConfig, HostConfigCgroupnsModeEnum, HostConfigLogConfig,
    RestartPolicy, RestartPolicyNameEnum,
};
use wharfie_compose::model::{Healthcheck, OptionalMapping, Port, Project, Service};
use wharfie_core::network::firewall::is_started_by_agent;
use wharfie_core::network::publish::{self, PublishedPort};

pub(crate) use mounts::{Content, Injected};
pub(crate) use network::{OWN_MAC, first_network};
pub use network::{connections, network_request, volume_request};
pub(crate) use resources::is_cdi;

use crate::ApiVersion;
use crate::followed_files::StoredContents;
use crate::links::{self, LinkedPorts};

/// Describes a container to create.
pub struct ContainerSpec<'a> {
    /// Project it belongs to.
    pub project: &'a Project,
    /// Its service.
    pub service: &'a Service,
    /// Number within the service.
    pub number: u32,
    /// Whether it is a one-off container.
    pub oneoff: bool,
    /// The image.
    pub image: wharfie_core::Image,
    /// Existing containers by service, in the order of their numbers. Namespaces, links and
    /// `volumes_from` refer to them.
    pub others: &'a BTreeMap<String, Vec<ContainerRef>>,
    /// Anonymous volumes taken over from the container that this one replaces: mount target to
    /// volume name.
    pub inherited: BTreeMap<String, String>,
    /// Path of the Engine's socket, for `use_api_socket`.
    pub socket: Option<&'a str>,
    /// Addresses and resolvers on networks that span nodes, by network name.
    pub given: BTreeMap<String, NetworkAssignment>,
    /// Contents that the agent keeps.
    pub contents: Option<&'a StoredContents>,
    /// The paths on this host for the mounts that have a bundle, by target. Those without a path are left out.
    pub bundle_paths: BTreeMap<String, String>,
    /// Ports of the services in `links`.
    pub linked_ports: LinkedPorts,
}

/// What Wharfie assigns to a container on a network that spans nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkAssignment {
    /// Its IPv4 address.
    pub v4: Option<Ipv4Addr>,
    /// Its IPv6 address.
    pub v6: Option<Ipv6Addr>,
    /// DNS resolver for the names on the network. The Engine must not know these names itself: it
    /// would answer for them, and hide the containers of other nodes.
    pub resolver: Option<IpAddr>,
}

/// Refers to another container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerRef {
    /// Id.
    pub id: String,
    /// Name.
    pub name: String,
}

/// The requests to the Engine that create a container.
#[derive(Debug, Clone)]
pub struct Request {
    /// The body of the create request.
    pub body: ContainerCreateBody,
    /// Networks to connect before the start, if they do not fit in the body.
    pub connections: Vec<(String, bollard::models::EndpointSettings)>,
    /// Files copied into the container before the start.
    pub(crate) injected: Vec<Injected>,
    /// The container's MAC address, for Engines that expect it in a field that the body's type
    /// lacks.
    pub(crate) mac_address: Option<String>,
}

impl Request {
    /// Whether the created container still lacks files.
    pub(crate) fn needs_finishing(&self) -> bool {
        !self.injected.is_empty() || crate::copy::has_directories(&self.body)
    }
}

/// Builds the request. `name` is the container's name, and an alias on its networks.
#[must_use]
pub fn request(spec: &ContainerSpec, name: &str, api: ApiVersion) -> Request {
    let service = spec.service;
    let mut mounts = mounts::mounts(spec, api);
    let (networking, connections) = network::networking(spec, name, api);
    // Ports that every node publishes must not be published by the Engine as well. A container of
    // `run` publishes its ports itself.
    let clusters = !spec.oneoff && publish::uses_ingress(spec.project, service);
    let everywhere = |p: &&Port| clusters && PublishedPort::of(p).is_some();
    let ports = network::ports(service.ports.iter().filter(|p| !everywhere(p)));
    let first = |other: &str| Some(spec.others.get(other)?.first()?.id.clone());
    let hash = wharfie_core::model::services::config_hash(service, first).unwrap_or_default();
    let mut labels = wharfie_core::model::labels::container(
        spec.project,
        service,
        &hash,
        (!spec.oneoff).then_some(spec.number),
        &spec.image,
    );
    if clusters {
        let of = publish::ingress_ports(service);
        let all: Vec<String> = of.map(|(port, target)| port.mapping(target)).collect();
        if !all.is_empty() {
            labels.insert(wharfie_core::model::labels::PORTS.to_owned(), all.join(" "));
        }
    }
    let mut exposed: Vec<String> = service
        .expose
        .iter()
        .flat_map(|e| network::exposed(e))
        .collect();
    exposed.extend(network::ports(&service.ports).into_keys());
    exposed.sort();
    exposed.dedup();
    let mut variables = links::variables(service, &spec.linked_ports);
    variables.extend(service.environment.clone());
    let anonymous = std::mem::take(&mut mounts.anonymous);
    let host_config = HostConfig {
        binds: list(mounts.binds),
        mounts: list(mounts.mounts),
        tmpfs: map(mounts.tmpfs),
        volumes_from: list(volumes_from(spec)),
        port_bindings: (!ports.is_empty()).then_some(ports),
        network_mode: Some(network::mode(spec)),
        ..host_config(spec, api)
    };
    let body = ContainerCreateBody {
        hostname: text(&service.hostname),
        domainname: text(&service.domainname),
        user: text(&service.user),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        attach_stdin: Some(false),
        exposed_ports: list(exposed),
        tty: Some(service.tty),
        open_stdin: Some(service.stdin_open),
        stdin_once: Some(false),
        env: Some(environment(&with_proxies(spec.project, &variables))),
        cmd: service.command.clone(),
        entrypoint: service.entrypoint.as_ref().map(|e| {
            // The Engine takes an empty list for "use the image's entrypoint"; one empty string
            // clears it.
            if e.is_empty() {
                vec![String::new()]
            } else {
                e.clone()
            }
        }),
        healthcheck: service.healthcheck.as_ref().map(|h| healthcheck(h, api)),
        image: Some(wharfie_core::model::names::image(spec.project, service)),
        volumes: list(anonymous),
        working_dir: text(&service.working_dir),
        labels: Some(labels.into_iter().collect()),
        stop_signal: text(&service.stop_signal),
        stop_timeout: service.stop_grace_period.map(|d| seconds_up(d.0)),
        host_config: Some(host_config),
        networking_config: networking,
        ..ContainerCreateBody::default()
    };
    Request {
        body,
        connections,
        injected: mounts.injected,
        mac_address: network::mac_address(service, api),
    }
}

fn host_config(spec: &ContainerSpec, api: ApiVersion) -> HostConfig {
    let service = spec.service;
    let mut host = resources::limits(service);
    host.annotations = map(service.annotations.clone().into_iter().collect());
    host.cap_add = list(service.cap_add.clone());
    host.cap_drop = list(service.cap_drop.clone());
    host.cgroup_parent = text(&service.cgroup_parent);
    host.cgroupns_mode = match service.cgroup.as_str() {
        "host" => Some(HostConfigCgroupnsModeEnum::HOST),
        "private" => Some(HostConfigCgroupnsModeEnum::PRIVATE),
        _ => None,
    };
    let own = network::resolvers(spec);
    host.dns = list(own.into_iter().chain(service.dns.clone()).collect());
    host.dns_options = list(service.dns_opt.clone());
    host.dns_search = list(service.dns_search.clone());
    host.extra_hosts = list(
        service
            .extra_hosts
            .0
            .iter()
            .flat_map(|(name, addresses)| addresses.iter().map(move |a| format!("{name}:{a}")))
            .collect(),
    );
    host.group_add = list(service.group_add.clone());
    host.init = service.init;
    host.ipc_mode = text(&shared_mode(&service.ipc, spec));
    host.pid_mode = text(&shared_mode(&service.pid, spec));
    host.uts_mode = text(&service.uts);
    host.userns_mode = text(&service.userns_mode);
    host.log_config = service.logging.as_ref().map(|l| HostConfigLogConfig {
        typ: text(&l.driver),
        config: Some(l.options.clone().into_iter().collect()),
    });
    host.privileged = service.privileged.then_some(true);
    host.readonly_rootfs = service.read_only.then_some(true);
    host.restart_policy = if is_started_by_agent(spec.project, service) {
        no_restart()
    } else {
        restart_policy(service)
    };
    host.runtime = text(&service.runtime);
    // Docker's clients translate this option, because the Engine rejects it. The lists must be
    // empty but present: without them the Engine masks the default paths.
    let is_systempaths = |o: &&String| *o == "systempaths=unconfined";
    if service.security_opt.iter().any(|o| is_systempaths(&o)) {
        host.masked_paths = Some(Vec::new());
        host.readonly_paths = Some(Vec::new());
    }
    host.security_opt = list(
        service
            .security_opt
            .iter()
            .filter(|o| !is_systempaths(o))
            .map(|o| security_opt(o, spec.project))
            .collect(),
    );
    host.shm_size = positive(service.shm_size.0);
    host.storage_opt = map(service.storage_opt.clone().into_iter().collect());
    host.sysctls = map(service.sysctls.clone().into_iter().collect());
    host.device_requests = list(resources::device_requests(service, api));
    host.links = None;
    host
}

/// Resolves `service:x` to `container:ID`; returns other modes unchanged.
fn shared_mode(mode: &str, spec: &ContainerSpec) -> String {
    match mode.strip_prefix("service:") {
        Some(other) => match spec.others.get(other).and_then(|c| c.first()) {
            Some(container) => format!("container:{}", container.id),
            None => mode.to_owned(),
        },
        None => mode.to_owned(),
    }
}

fn volumes_from(spec: &ContainerSpec) -> Vec<String> {
    spec.service
        .volumes_from
        .iter()
        .map(|source| {
            if let Some(container) = source.strip_prefix("container:") {
                return container.to_owned();
            }
            let (name, mode) = source.split_once(':').unwrap_or((source, ""));
            let id = spec
                .others
                .get(name)
                .and_then(|c| c.first())
                // The name alone could be that of a container of another stack.
                .map_or_else(|| format!("of service {name}"), |c| c.id.clone());
            if mode.is_empty() {
                id
            } else {
                format!("{id}:{mode}")
            }
        })
        .collect()
}

/// Replaces the path of a seccomp profile by the content of the file.
fn security_opt(option: &str, project: &Project) -> String {
    let parts = option.split_once('=').or_else(|| option.split_once(':'));
    if let Some(("seccomp", profile)) = parts
        && profile != "unconfined"
        && profile != "builtin"
        && let Ok(content) = std::fs::read_to_string(project.working_dir.join(profile))
    {
        let compact =
            serde_json::from_str::<serde_json::Value>(&content).map_or(content, |v| v.to_string());
        return format!("seccomp={compact}");
    }
    option.to_owned()
}

/// The variables of a container or a build, plus the proxy variables that it does not set itself.
pub(crate) fn with_proxies(project: &Project, own: &OptionalMapping) -> OptionalMapping {
    let proxies = project.proxies.iter();
    let proxies = proxies.map(|(name, value)| (name.clone(), Some(value.clone())));
    proxies.chain(own.clone()).collect()
}

fn environment(variables: &BTreeMap<String, Option<String>>) -> Vec<String> {
    variables
        .iter()
        .map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            // A name without a value removes the variable from the image's environment.
            None => name.clone(),
        })
        .collect()
}

fn healthcheck(check: &Healthcheck, api: ApiVersion) -> HealthConfig {
    let nanoseconds = |d: Option<wharfie_compose::model::Duration>| d.map(|d| d.0);
    HealthConfig {
        test: if check.disable {
            Some(vec!["NONE".to_owned()])
        } else {
            list(check.test.clone())
        },
        interval: nanoseconds(check.interval),
        timeout: nanoseconds(check.timeout),
        retries: check.retries.and_then(|r| i64::try_from(r).ok()),
        start_period: nanoseconds(check.start_period),
        start_interval: if api >= ApiVersion(1, 44) {
            nanoseconds(check.start_interval)
        } else {
            None
        },
    }
}

pub(crate) fn no_restart() -> Option<RestartPolicy> {
    Some(RestartPolicy {
        name: Some(RestartPolicyNameEnum::NO),
        maximum_retry_count: None,
    })
}

/// `restart`, else `deploy.restart_policy`.
pub(crate) fn restart_policy(service: &Service) -> Option<RestartPolicy> {
    let policy = |name, count| {
        Some(RestartPolicy {
            name: Some(name),
            maximum_retry_count: count,
        })
    };
    if !service.restart.is_empty() {
        let (name, count) = service
            .restart
            .split_once(':')
            .unwrap_or((&service.restart, ""));
        return match name {
            "always" => policy(RestartPolicyNameEnum::ALWAYS, None),
            "unless-stopped" => policy(RestartPolicyNameEnum::UNLESS_STOPPED, None),
            "on-failure" => policy(RestartPolicyNameEnum::ON_FAILURE, count.parse().ok()),
            _ => policy(RestartPolicyNameEnum::NO, None),
        };
    }
    let policy_spec = service.deploy.as_ref()?.restart_policy.as_ref()?;
    let count = policy_spec.max_attempts.and_then(|n| i64::try_from(n).ok());
    match policy_spec.condition.as_str() {
        "none" => policy(RestartPolicyNameEnum::NO, None),
        "on-failure" => policy(RestartPolicyNameEnum::ON_FAILURE, count),
        _ => policy(RestartPolicyNameEnum::ALWAYS, None),
    }
}

/// Converts to whole seconds. Rounds up, so that a grace period is never shortened.
pub(crate) fn seconds_up(nanoseconds: i64) -> i64 {
    nanoseconds.max(0).saturating_add(999_999_999) / 1_000_000_000
}

pub(crate) fn text(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

pub(crate) fn list<T>(values: Vec<T>) -> Option<Vec<T>> {
    (!values.is_empty()).then_some(values)
}

pub(crate) fn map(values: HashMap<String, String>) -> Option<HashMap<String, String>> {
    (!values.is_empty()).then_some(values)
}

pub(crate) fn positive(value: i64) -> Option<i64> {
    (value != 0).then_some(value)
}
