//! Translates a `ServiceSpec` of Docker's API into a service.

use serde_json::{Value, json};

use super::Converter;
use super::fields::Unit::{Bytes, NanoCpus, Nanoseconds, Same};
use super::fields::{Fields, Rule};
use crate::json::{self, text};

const CONTAINER: &[Rule] = &[
    ("/Image", "image", Same),
    ("/Command", "entrypoint", Same),
    ("/Args", "command", Same),
    ("/Env", "environment", Same),
    ("/Hostname", "hostname", Same),
    ("/Dir", "working_dir", Same),
    ("/User", "user", Same),
    ("/Groups", "group_add", Same),
    ("/Init", "init", Same),
    ("/TTY", "tty", Same),
    ("/OpenStdin", "stdin_open", Same),
    ("/ReadOnly", "read_only", Same),
    ("/StopSignal", "stop_signal", Same),
    ("/StopGracePeriod", "stop_grace_period", Nanoseconds),
    ("/Sysctls", "sysctls", Same),
    ("/CapabilityAdd", "cap_add", Same),
    ("/CapabilityDrop", "cap_drop", Same),
    ("/OomScoreAdj", "oom_score_adj", Same),
    ("/DNSConfig/Nameservers", "dns", Same),
    ("/DNSConfig/Search", "dns_search", Same),
    ("/DNSConfig/Options", "dns_opt", Same),
    ("/Healthcheck/Test", "healthcheck.test", Same),
    ("/Healthcheck/Interval", "healthcheck.interval", Nanoseconds),
    ("/Healthcheck/Timeout", "healthcheck.timeout", Nanoseconds),
    ("/Healthcheck/Retries", "healthcheck.retries", Same),
    (
        "/Healthcheck/StartPeriod",
        "healthcheck.start_period",
        Nanoseconds,
    ),
    (
        "/Healthcheck/StartInterval",
        "healthcheck.start_interval",
        Nanoseconds,
    ),
];

const TASK: &[Rule] = &[
    ("/LogDriver/Name", "logging.driver", Same),
    ("/LogDriver/Options", "logging.options", Same),
    (
        "/Resources/Limits/NanoCPUs",
        "deploy.resources.limits.cpus",
        NanoCpus,
    ),
    (
        "/Resources/Limits/MemoryBytes",
        "deploy.resources.limits.memory",
        Bytes,
    ),
    (
        "/Resources/Limits/Pids",
        "deploy.resources.limits.pids",
        Same,
    ),
    (
        "/Resources/Reservations/NanoCPUs",
        "deploy.resources.reservations.cpus",
        NanoCpus,
    ),
    (
        "/Resources/Reservations/MemoryBytes",
        "deploy.resources.reservations.memory",
        Bytes,
    ),
    (
        "/RestartPolicy/Condition",
        "deploy.restart_policy.condition",
        Same,
    ),
    (
        "/RestartPolicy/MaxAttempts",
        "deploy.restart_policy.max_attempts",
        Same,
    ),
    (
        "/Placement/MaxReplicas",
        "deploy.placement.max_replicas_per_node",
        Same,
    ),
];

const UPDATE: &[Rule] = &[
    ("/Parallelism", "parallelism", Same),
    ("/Delay", "delay", Nanoseconds),
    ("/FailureAction", "failure_action", Same),
    ("/Monitor", "monitor", Nanoseconds),
    ("/MaxFailureRatio", "max_failure_ratio", Same),
    ("/Order", "order", Same),
];

const PORT: &[Rule] = &[
    ("/Name", "name", Same),
    ("/TargetPort", "target", Same),
    ("/PublishedPort", "published", Same),
    ("/Protocol", "protocol", Same),
    ("/PublishMode", "mode", Same),
];

/// Fields that Swarm fills in itself, or that mean nothing on Linux.
const IGNORED: [&str; 5] = [
    "/Name",
    "/TaskTemplate/ForceUpdate",
    "/TaskTemplate/Runtime",
    "/TaskTemplate/Placement/Platforms",
    "/TaskTemplate/ContainerSpec/Isolation",
];

/// A service during its translation.
pub(super) struct Translation<'a> {
    /// The entry of `GET /services`.
    pub(super) source: &'a Value,
    /// Its key in the compose file.
    pub(super) key: &'a str,
    /// Its definition in the compose file.
    pub(super) out: Value,
    /// Fields that have no attribute.
    pub(super) dropped: Vec<String>,
}

impl<'a> Converter<'a> {
    pub(super) fn add_service(&mut self, source: &'a Value) {
        let key = self.stack.key(text(source, "/Spec/Name"));
        let mut service = Translation {
            source,
            key,
            out: json!({}),
            dropped: Vec::new(),
        };
        let mut spec = Fields(source["Spec"].clone());
        for pointer in IGNORED {
            spec.take(pointer);
        }
        let mut container = spec.part("/TaskTemplate/ContainerSpec");
        let mut task = spec.part("/TaskTemplate");
        translate_container(&mut container, &mut service.out);
        translate_deploy(&mut spec, &mut service);
        task.translate(TASK, &mut service.out);
        for port in spec.list("/EndpointSpec/Ports") {
            let mut out = json!({});
            Fields(port).translate(PORT, &mut out);
            if out.get("published").is_none() {
                self.note(format!(
                    "service {key} publishes port {} at a port that is chosen again",
                    out["target"]
                ));
            }
            json::push(&mut service.out, &["ports"], out);
        }
        // Before API 1.44, clients could name the networks in either place.
        let networks = [task.list("/Networks"), spec.list("/Networks")].concat();
        self.add_networks(networks, &mut service);
        self.add_placement(&mut task, &mut service);
        self.add_mounts(container.list("/Mounts"), &mut service);
        self.add_secrets(container.list("/Secrets"), &mut service);
        self.add_configs(container.list("/Configs"), &mut service);
        self.check_templates(&mut service);
        if text(&service.out, "/deploy/mode").ends_with("-job") {
            self.note(format!("service {key} is a job: `up` runs it again"));
        }
        let rest = [
            container.rest(""),
            task.rest(""),
            spec.rest(""),
            service.dropped,
        ]
        .concat();
        if !rest.is_empty() {
            self.note(format!("service {key} loses {}", rest.join(", ")));
        }
        self.model["services"][key] = service.out;
    }

    /// Reports the templates that Swarm expands for each task, such as `{{.Task.Slot}}`.
    fn check_templates(&mut self, service: &mut Translation<'_>) {
        let mut places = Vec::new();
        if text(&service.out, "/hostname").contains("{{") {
            if let Some(fields) = service.out.as_object_mut() {
                fields.shift_remove("hostname");
            }
            service.dropped.push("Hostname (a template)".to_owned());
        }
        for line in json::texts(&service.out, "/environment") {
            let template = line
                .split_once('=')
                .filter(|(_, value)| value.contains("{{"));
            places.extend(template.map(|(name, _)| format!("variable {name}")));
        }
        for mount in json::list(
            &service.source["Spec"],
            "/TaskTemplate/ContainerSpec/Mounts",
        ) {
            if text(mount, "/Source").contains("{{") {
                places.push(format!("mount {}", text(mount, "/Target")));
            }
        }
        if !places.is_empty() {
            self.note(format!(
                "service {} has templates, which Wharfie does not expand: replace them in {}",
                service.key,
                places.join(", ")
            ));
        }
    }
}

fn translate_container(container: &mut Fields, out: &mut Value) {
    container.translate(CONTAINER, out);
    if let Some(labels) = container.labels("/Labels") {
        out["labels"] = labels;
    }
    for line in container.list("/Hosts") {
        // A line of /etc/hosts.
        let mut words = line.as_str().unwrap_or_default().split_whitespace();
        let address = words.next().unwrap_or_default();
        words.for_each(|host| json::push(out, &["extra_hosts"], format!("{host}={address}")));
    }
    for limit in container.list("/Ulimits") {
        *json::slot(out, &["ulimits", text(&limit, "/Name")]) =
            json!({"soft": limit["Soft"], "hard": limit["Hard"]});
    }
    if container.take("/Privileges/NoNewPrivileges").is_some() {
        json::push(out, &["security_opt"], "no-new-privileges:true");
    }
}

/// Translates the mode and the updates, and writes out the defaults in which Swarm differs from compose files.
fn translate_deploy(spec: &mut Fields, service: &mut Translation<'_>) {
    let mode = spec.take("/Mode").unwrap_or_default();
    let replicas = |pointer: &str| mode.pointer(pointer).cloned().unwrap_or(1.into());
    let mut deploy = match json::entries(&mode, "")
        .next()
        .map(|(name, _)| name.as_str())
    {
        Some("Global") => json!({"mode": "global"}),
        Some("GlobalJob") => json!({"mode": "global-job"}),
        Some("ReplicatedJob") => {
            json!({"mode": "replicated-job", "replicas": replicas("/ReplicatedJob/TotalCompletions")})
        }
        _ => json!({"replicas": replicas("/Replicated/Replicas")}),
    };
    if mode
        .pointer("/ReplicatedJob/MaxConcurrent")
        .is_some_and(|most| *most != deploy["replicas"])
    {
        service.dropped.push("MaxConcurrent".to_owned());
    }
    if !text(&deploy, "/mode").ends_with("-job") {
        deploy["restart_policy"] = json!({"condition": "any"});
        deploy["update_config"] = json!({"parallelism": 1});
    }
    for (field, attribute) in [
        ("UpdateConfig", "update_config"),
        ("RollbackConfig", "rollback_config"),
    ] {
        let Some(config) = spec.take(&format!("/{field}")) else {
            continue;
        };
        // Here 0 is a value: all tasks at once.
        deploy[attribute] = json!({"parallelism": 0});
        let mut config = Fields(config);
        config.translate(UPDATE, &mut deploy[attribute]);
        service.dropped.extend(config.rest(field));
    }
    if spec.text("/EndpointSpec/Mode") == "dnsrr" {
        deploy["endpoint_mode"] = "dnsrr".into();
    }
    if let Some(labels) = spec.labels("/Labels") {
        deploy["labels"] = labels;
    }
    service.out["deploy"] = deploy;
}
