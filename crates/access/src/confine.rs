//! Finds the attributes of a project that only admins may use. Attributes are allowed by name, so a new one is refused
//! until it is listed here.

use std::fmt;

use serde_json::Value;
use wharfie_compose::model::{
    Extensions, FileObject, Mapping, MountKind, Project, Service, StoredContent,
};

/// Attributes of a service that stay within its containers, or that [`Findings::service`] looks into.
const CONFINED: &str = "attach build cap_drop cgroup command configs container_name cpu_count cpu_percent cpu_period cpu_quota \
    cpu_shares cpus cpuset depends_on deploy develop dns dns_opt dns_search domainname entrypoint env_file environment \
    expose extra_hosts group_add healthcheck hostname image init ipc label_file labels links logging mac_address mem_limit \
    mem_reservation mem_swappiness memswap_limit name network_mode networks oom_score_adj pid pids_limit platform ports post_start \
    pre_start pre_stop profiles pull_policy read_only restart scale secrets security_opt shm_size stdin_open \
    stop_grace_period stop_signal sysctls tmpfs tty ulimits user volumes volumes_from working_dir";
/// Keys of `x-wharfie` that make an agent run, read or connect to nothing on its host.
const CONFINED_SETTINGS: &str = "address address-per affinity after-snapshot before-rollout before-snapshot every failover files \
    firewall freeze heal identity ingress job-labels max-loss move-after names on-secret-change owner pod rate rollout schedule \
    singleton sites snapshots standby update-labels updates verify volumes wait-for when-isolated";
/// Longest name: that of a file.
const MAX_NAME_BYTES: usize = 255;
/// Log drivers that write only to the Engine's own directory.
const LOCAL_LOG_DRIVERS: [&str; 4] = ["", "json-file", "local", "none"];
/// Labels that decide to which stack and user something belongs.
const RESERVED_LABELS: [&str; 2] = ["com.docker.compose.", "io.wharfie."];
/// Reserved labels that a file may set: they concern the service alone.
const FREE_LABELS: [&str; 5] = [
    "io.wharfie.user-directories",
    "io.wharfie.subdirectories",
    "io.wharfie.step-of",
    "io.wharfie.address",
    "io.wharfie.directory",
];

/// An attribute that only admins may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Path of the attribute, such as `services.web.privileged`.
    pub path: String,
    /// The effect of the attribute.
    pub why: &'static str,
    /// Whether a container gets access to its host by it. Otherwise it reaches outside of the stack in another way.
    pub is_host_access: bool,
    /// Its value, if it is a key of `x-wharfie`.
    setting: Option<Value>,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.path, self.why)
    }
}

/// All attributes of a project that only admins may use. `has_secret` tells whether the cluster has a secret or config, by
/// the word for its kind and its name.
pub fn findings(project: &Project, has_secret: impl Fn(&str, &str) -> bool) -> Vec<Finding> {
    let mut found = Findings {
        stack: &project.name,
        all: Vec::new(),
    };
    found.name("name", &project.name);
    found.settings("x-wharfie", &project.extensions);
    for (name, service) in project.services.iter().chain(&project.disabled_services) {
        let path = format!("services.{name}");
        found.name(&path, name);
        found.service(&path, service);
    }
    for (key, volume) in &project.volumes {
        let path = format!("volumes.{key}");
        found.resource(&path, &volume.name, volume.external, &volume.labels);
        found.settings(&format!("{path}.x-wharfie"), &volume.extensions);
        if !matches!(volume.driver.as_str(), "" | "local") || !volume.driver_opts.is_empty() {
            found.host(format!("{path}.driver_opts"), "can mount files of the host");
        }
    }
    for (key, network) in &project.networks {
        let path = format!("networks.{key}");
        found.resource(&path, &network.name, network.external, &network.labels);
        let has_plain_driver = matches!(network.driver.as_str(), "" | "bridge" | "overlay");
        if network.name == "host" || !has_plain_driver {
            found.host(format!("{path}.driver"), "connects to the host's network");
        }
        let ipam = &network.ipam;
        let has_ipam = !matches!(ipam.driver.as_str(), "" | "default")
            || !ipam.config.is_empty()
            || !ipam.options.is_empty();
        if has_ipam || !network.driver_opts.is_empty() {
            found.outside(path, "sets devices or routes of the host");
        }
    }
    for (word, objects) in [("secret", &project.secrets), ("config", &project.configs)] {
        // Also those that no service uses: an `up` may keep the former definition of a service that does.
        for (key, object) in objects {
            let path = format!("{word}s.{key}");
            found.name(&path, key);
            found.file_object(path, key, object, |name| has_secret(word, name));
        }
    }
    found.all.extend(undefined_reference(project));
    found.all
}

/// The [`findings`] of a project, without the settings that the `deployed` one has too. Other attributes count even then: what
/// an external volume gives away, for one, depends on who mounts it and how.
pub fn new_findings(
    project: &Project,
    deployed: &Project,
    has_secret: impl Fn(&str, &str) -> bool,
) -> Vec<Finding> {
    let granted = findings(deployed, |_, _| true);
    let mut all = findings(project, has_secret);
    all.retain(|finding| finding.setting.is_none() || !granted.contains(finding));
    all
}

/// The first attribute by which a container of a project has access to its host.
#[must_use]
pub fn host_access(project: &Project) -> Option<Finding> {
    findings(project, |_, _| true)
        .into_iter()
        .find(|f| f.is_host_access)
}

struct Findings<'a> {
    stack: &'a str,
    all: Vec<Finding>,
}

/// Whether a name is safe as a part of a path, and of the names of objects.
#[must_use]
pub fn is_plain_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.starts_with('.')
        && name.chars().all(is_plain)
}

fn lists(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

fn is_unset(value: &Value) -> bool {
    matches!(value, Value::Null | Value::Bool(false))
}

impl Findings<'_> {
    fn host(&mut self, path: String, why: &'static str) {
        self.all.push(Finding {
            path,
            why,
            is_host_access: true,
            setting: None,
        });
    }

    fn outside(&mut self, path: String, why: &'static str) {
        self.all.push(Finding {
            path,
            why,
            is_host_access: false,
            setting: None,
        });
    }

    fn setting(&mut self, path: String, why: &'static str, value: &Value) {
        self.all.push(Finding {
            path,
            why,
            is_host_access: false,
            setting: Some(value.clone()),
        });
    }

    /// Names become parts of paths and of the Engine's `source:target` notation. Clients need not be the loader, which
    /// checks them too.
    fn name(&mut self, path: &str, name: &str) {
        if !is_plain_name(name) {
            self.outside(path.to_owned(), "is not a plain name");
        }
    }

    fn labels(&mut self, path: &str, labels: &Mapping) {
        let is_reserved = |key: &&String| {
            RESERVED_LABELS.iter().any(|prefix| key.starts_with(prefix))
                && !FREE_LABELS.contains(&key.as_str())
        };
        if labels.keys().any(|key| is_reserved(&key)) {
            self.outside(format!("{path}.labels"), "has a label that Wharfie sets");
        }
    }

    fn settings(&mut self, path: &str, extensions: &Extensions) {
        let settings = extensions.get("x-wharfie").and_then(Value::as_object);
        let listens = |route: &Value| route.get("listen").is_some();
        for (key, value) in settings.into_iter().flatten() {
            if !lists(CONFINED_SETTINGS, key) {
                self.setting(
                    format!("{path}.{key}"),
                    "makes the agent act on its host",
                    value,
                );
            } else if key == "ingress" && value.as_array().into_iter().flatten().any(listens) {
                let why = "takes the connections of a port that other routes may have";
                self.setting(format!("{path}.ingress.listen"), why, value);
            }
        }
    }

    fn resource(&mut self, path: &str, name: &str, external: bool, labels: &Mapping) {
        self.name(path, name);
        self.labels(path, labels);
        let is_own = name
            .strip_prefix(self.stack)
            .is_some_and(|rest| rest.starts_with('_'));
        if external || !is_own {
            self.outside(
                path.to_owned(),
                "is external or has a name of its own, so it may belong to others",
            );
        }
    }

    fn file_object(
        &mut self,
        path: String,
        key: &str,
        object: &FileObject,
        exists: impl Fn(&str) -> bool,
    ) {
        if !object.file.is_empty() || !object.driver.is_empty() {
            return self.host(format!("{path}.file"), "reads a file of the host");
        }
        let own_prefix = format!("{}/", self.stack);
        let is_own = match &object.stored {
            Some(StoredContent::Object(stored)) => stored.name.starts_with(&own_prefix),
            // A sealed content opens only under the name of its stack.
            Some(StoredContent::Sealed(_)) => true,
            None if object.name.is_empty() => {
                !object.external || exists(&format!("{own_prefix}{key}"))
            }
            None => !object.external || exists(&format!("{own_prefix}{}", object.name)),
        };
        if !is_own {
            self.outside(
                path,
                "is not one of the stack's own, whose names are STACK/NAME",
            );
        }
    }

    fn service(&mut self, path: &str, service: &Service) {
        let at = |attribute: &str| format!("{path}.{attribute}");
        match serde_json::to_value(service) {
            Ok(Value::Object(attributes)) => {
                for (key, _) in attributes.iter().filter(|(_, value)| !is_unset(value)) {
                    if !lists(CONFINED, key) && !key.starts_with("x-") {
                        self.host(at(key), "gives access to the host");
                    }
                }
            }
            _ => self.host(path.to_owned(), "cannot be checked"),
        }
        self.settings(&at("x-wharfie"), &service.extensions);
        self.labels(path, &service.labels);
        if !service.container_name.is_empty() {
            self.name(&at("container_name"), &service.container_name);
        }
        for (attribute, mode, own) in [
            (
                "network_mode",
                &service.network_mode,
                ["none", "bridge", "default"].as_slice(),
            ),
            ("cgroup", &service.cgroup, &["private"]),
            ("ipc", &service.ipc, &["none", "private", "shareable"]),
            ("pid", &service.pid, &[]),
        ] {
            let is_of_stack = attribute != "cgroup" && mode.starts_with("service:");
            if !mode.is_empty() && !is_of_stack && !own.contains(&mode.as_str()) {
                self.host(
                    at(attribute),
                    "shares a namespace with the host or with other containers",
                );
            }
        }
        if service
            .volumes_from
            .iter()
            .any(|from| from.starts_with("container:"))
        {
            self.host(at("volumes_from"), "mounts the volumes of any container");
        }
        if service.oom_score_adj < 0 {
            self.host(
                at("oom_score_adj"),
                "makes the kernel kill other processes first",
            );
        }
        let only_restricts = |option: &String| {
            matches!(
                option.strip_prefix("no-new-privileges"),
                Some("" | ":true" | "=true")
            )
        };
        if !service.security_opt.iter().all(only_restricts) {
            self.host(at("security_opt"), "weakens the isolation from the host");
        }
        if service
            .logging
            .as_ref()
            .is_some_and(|l| !LOCAL_LOG_DRIVERS.contains(&l.driver.as_str()))
        {
            self.outside(
                at("logging.driver"),
                "makes the Engine connect to other programs",
            );
        }
        if service
            .networks
            .values()
            .flatten()
            .any(|attachment| !attachment.driver_opts.is_empty())
        {
            self.outside(at("networks"), "has options for the network's driver");
        }
        let steps = service
            .pre_start
            .iter()
            .map(|step| ("pre_start", &step.hook));
        let hooks = steps
            .chain(service.post_start.iter().map(|hook| ("post_start", hook)))
            .chain(service.pre_stop.iter().map(|hook| ("pre_stop", hook)));
        for (attribute, _) in hooks.filter(|(_, hook)| hook.privileged) {
            self.host(at(attribute), "runs a privileged command");
        }
        let resources = service
            .deploy
            .iter()
            .flat_map(|d| [&d.resources.limits, &d.resources.reservations]);
        if resources
            .flatten()
            .any(|resource| !resource.devices.is_empty())
        {
            self.host(
                at("deploy.resources"),
                "gives access to devices of the host",
            );
        }
        for (i, mount) in service.volumes.iter().enumerate() {
            let path = at(&format!("volumes[{i}]"));
            let is_own = matches!(
                mount.kind,
                MountKind::Volume | MountKind::Tmpfs | MountKind::Image
            );
            if !is_own && !mount.is_detached() {
                self.host(path, "mounts files of the host");
            } else if mount.target.contains(':') {
                self.outside(path, "has a colon in its target");
            } else if let Some(volume) = &mount.volume {
                self.labels(&path, &volume.labels);
            }
        }
    }
}

/// The first network or service that a project refers to without defining it. The Engine would take its key for the name of
/// any network or container.
fn undefined_reference(project: &Project) -> Option<Finding> {
    let mut services = project.services.iter().chain(&project.disabled_services);
    services.find_map(|(name, service)| {
        let modes = [&service.network_mode, &service.ipc, &service.pid];
        let shared = modes
            .into_iter()
            .filter_map(|mode| mode.strip_prefix("service:"));
        let donors = service
            .volumes_from
            .iter()
            .filter_map(|from| from.split(':').next());
        let is_defined = service
            .networks
            .keys()
            .all(|key| project.networks.contains_key(key))
            && shared
                .chain(donors)
                .all(|other| project.any_service(other).is_some());
        (!is_defined).then(|| Finding {
            path: format!("services.{name}"),
            why: "refers to a network or service that the project does not define",
            is_host_access: true,
            setting: None,
        })
    })
}
