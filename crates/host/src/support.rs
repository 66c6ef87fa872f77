//! Support for the attributes of the Compose Specification. Refusals, notices and
//! `docs/compose-support.md` all come from this one table.

use std::fmt::Write as _;

use serde_json::Value;
use wharfie_compose::model::{MountKind, Project};
use wharfie_core::{Operation, Plan};

use crate::build::Builder;
use crate::{ApiVersion, translate};

/// How an attribute is supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// Passed to the Engine.
    Engine,
    /// Passed to BuildKit; the classic builder does not support it.
    BuildKit,
    /// Passed to Engines with at least this API version.
    Since(ApiVersion),
    /// Implemented by Wharfie itself, while loading, planning or displaying.
    Wharfie,
    /// Documentation that needs no action.
    Documentation,
    /// Accepted, with a notice that it has no effect here.
    Notice(&'static str),
    /// Refused, for this reason.
    Refused(&'static str),
}

/// A rule for an attribute, and for everything below it that has no rule of its own.
struct Rule {
    path: &'static str,
    /// The rule only applies to this value.
    value: Option<&'static str>,
    support: Support,
    note: &'static str,
}

const fn rule(path: &'static str, support: Support, note: &'static str) -> Rule {
    Rule {
        path,
        value: None,
        support,
        note,
    }
}

const fn rule_for_value(path: &'static str, value: &'static str, support: Support) -> Rule {
    Rule {
        path,
        value: Some(value),
        support,
        note: "",
    }
}

use Support::{BuildKit, Documentation, Engine, Notice, Refused, Since, Wharfie};

/// First API version with CDI devices: that of Engine 25.
const CDI: ApiVersion = ApiVersion(1, 44);
const WINDOWS: &str = "only Windows containers support it";
const NO_STORE: &str = "Wharfie keeps secrets itself and has no drivers: create it with `wharfie secret create`, and set `external: true`";

#[rustfmt::skip]
static RULES: &[Rule] = &[
    rule("version", Documentation, "obsolete"),
    rule("name", Wharfie, "project name"),
    rule("include", Wharfie, "read while loading"),
    rule("models", Refused("models need a model runner, which plain Engines do not have"), ""),
    rule("services.*.annotations", Since(ApiVersion(1, 43)), ""),
    rule("services.*.attach", Wharfie, "whether `up` shows its log"),
    rule("services.*.blkio_config", Engine, ""),
    rule("services.*.build", Wharfie, "BuildKit in the Engine, or its classic builder"),
    rule("services.*.build.additional_contexts", BuildKit, "from API 1.42; directories, `docker-image://`, `service:` and URLs"),
    rule("services.*.build.cache_from", Wharfie, "images"),
    rule("services.*.build.cache_to", BuildKit, "`type=inline`; `type=registry` with containerd's image store"),
    rule("services.*.build.entitlements", BuildKit, "as the Engine's `builder.entitlements` allows"),
    rule("services.*.build.isolation", Refused(WINDOWS), ""),
    rule("services.*.build.network", Wharfie, "`default`, `none`, `host`; others with the classic builder only"),
    rule("services.*.build.no_cache_filter", BuildKit, ""),
    rule("services.*.build.platforms", Wharfie, "one platform; several with BuildKit and containerd's image store"),
    rule("services.*.build.privileged", BuildKit, "as the Engine's `builder.entitlements` allows"),
    rule("services.*.build.provenance", BuildKit, "with containerd's image store; `false` is accepted everywhere"),
    rule("services.*.build.sbom", BuildKit, "with containerd's image store; `false` is accepted everywhere"),
    rule("services.*.build.secrets", BuildKit, ""),
    rule("services.*.build.secrets[].uid", Documentation, "set by `--mount=type=secret` in the Dockerfile"),
    rule("services.*.build.secrets[].gid", Documentation, "set by `--mount=type=secret` in the Dockerfile"),
    rule("services.*.build.secrets[].mode", Documentation, "set by `--mount=type=secret` in the Dockerfile"),
    rule("services.*.build.ssh", BuildKit, "sockets of SSH agents; key files are refused"),
    rule("services.*.cap_add", Engine, ""),
    rule("services.*.cap_drop", Engine, ""),
    rule("services.*.cgroup", Engine, ""),
    rule("services.*.cgroup_parent", Engine, ""),
    rule("services.*.command", Engine, ""),
    rule("services.*.configs", Engine, "files are mounted; content, variables and files with an owner or mode are kept in memory and mounted from there, or copied into the container if Wharfie does not run as root"),
    rule("services.*.container_name", Engine, ""),
    rule("services.*.cpu_count", Refused(WINDOWS), ""),
    rule("services.*.cpu_percent", Refused(WINDOWS), ""),
    rule("services.*.cpu_period", Engine, ""),
    rule("services.*.cpu_quota", Engine, ""),
    rule("services.*.cpu_rt_period", Engine, ""),
    rule("services.*.cpu_rt_runtime", Engine, ""),
    rule("services.*.cpu_shares", Engine, ""),
    rule("services.*.cpus", Engine, ""),
    rule("services.*.cpuset", Engine, ""),
    rule("services.*.credential_spec", Refused(WINDOWS), ""),
    rule("services.*.depends_on", Wharfie, "start order and conditions"),
    rule("services.*.deploy.endpoint_mode", Wharfie, "on networks that span several hosts; on one host, names resolve to all containers"),
    rule("services.*.deploy.labels", Notice("they belong to a cluster's service, not to containers"), ""),
    rule("services.*.deploy.mode", Wharfie, "on one host `global` is one container; `replicated-job` and `global-job` are [jobs](jobs.md)"),
    rule("services.*.deploy.placement", Wharfie, "where tasks run; without other nodes it has no effect"),
    rule("services.*.deploy.replicas", Wharfie, "number of containers"),
    rule("services.*.deploy.resources.limits", Engine, ""),
    rule("services.*.deploy.resources.reservations.cpus", Wharfie, "where tasks run; without other nodes it has no effect"),
    rule("services.*.deploy.resources.reservations.devices", Engine, ""),
    rule("services.*.deploy.resources.reservations.generic_resources", Refused("the Engine has no generic resources for containers"), ""),
    rule("services.*.deploy.resources.reservations.memory", Engine, ""),
    rule("services.*.deploy.restart_policy.condition", Engine, "unless `restart` is set"),
    rule("services.*.deploy.restart_policy.delay", Notice("the Engine uses its own delays"), ""),
    rule("services.*.deploy.restart_policy.max_attempts", Engine, "with `on-failure`"),
    rule("services.*.deploy.restart_policy.window", Notice("the Engine uses its own window"), ""),
    rule("services.*.deploy.rollback_config", Wharfie, "how a rollout is rolled back"),
    rule("services.*.deploy.update_config", Wharfie, "rollouts, by the agent"),
    rule("services.*.develop", Wharfie, "by `watch` and `up --watch`"),
    rule("services.*.device_cgroup_rules", Engine, ""),
    rule("services.*.devices", Engine, "CDI names from API 1.44"),
    rule("services.*.dns", Engine, ""),
    rule("services.*.dns_opt", Engine, ""),
    rule("services.*.dns_search", Engine, ""),
    rule("services.*.domainname", Engine, ""),
    rule("services.*.entrypoint", Engine, ""),
    rule("services.*.env_file", Wharfie, "read while loading"),
    rule("services.*.environment", Engine, ""),
    rule("services.*.expose", Engine, ""),
    rule("services.*.extends", Wharfie, "read while loading"),
    rule("services.*.external_links", Engine, ""),
    rule("services.*.extra_hosts", Engine, ""),
    rule("services.*.gpus", Engine, ""),
    rule("services.*.group_add", Engine, ""),
    rule("services.*.healthcheck", Engine, ""),
    rule("services.*.healthcheck.start_interval", Since(ApiVersion(1, 44)), ""),
    rule("services.*.hostname", Engine, ""),
    rule("services.*.image", Engine, ""),
    rule("services.*.init", Engine, ""),
    rule("services.*.ipc", Engine, ""),
    rule("services.*.isolation", Engine, "Linux only supports `default`"),
    rule("services.*.label_file", Wharfie, "read while loading"),
    rule("services.*.labels", Engine, ""),
    rule("services.*.links", Engine, ""),
    rule("services.*.logging", Engine, ""),
    rule("services.*.mac_address", Engine, ""),
    rule("services.*.mem_limit", Engine, ""),
    rule("services.*.mem_reservation", Engine, ""),
    rule("services.*.mem_swappiness", Engine, "not with cgroup v2: the Engine warns about it"),
    rule("services.*.memswap_limit", Engine, ""),
    rule("services.*.models", Refused("models need a model runner, which plain Engines do not have"), ""),
    rule("services.*.network_mode", Engine, ""),
    rule("services.*.networks", Engine, ""),
    rule("services.*.networks.*.gw_priority", Since(ApiVersion(1, 48)), ""),
    rule("services.*.networks.*.interface_name", Since(ApiVersion(1, 49)), ""),
    rule("services.*.networks.*.mac_address", Since(translate::OWN_MAC), "for the first network from API 1.41"),
    rule("services.*.networks.*.priority", Wharfie, "order of connection"),
    rule("services.*.oom_kill_disable", Engine, "not with cgroup v2: the Engine warns about it"),
    rule("services.*.oom_score_adj", Engine, ""),
    rule("services.*.pid", Engine, ""),
    rule("services.*.pids_limit", Engine, ""),
    rule("services.*.platform", Engine, ""),
    rule("services.*.ports", Engine, ""),
    rule("services.*.ports[].app_protocol", Documentation, ""),
    rule("services.*.ports[].mode", Wharfie, "in a cluster, `ingress` publishes on every host, `host` only on the hosts of the tasks"),
    rule("services.*.ports[].name", Documentation, ""),
    rule("services.*.post_start", Wharfie, "runs in the container after its start"),
    rule("services.*.pre_start", Wharfie, "runs to completion in a separate container before the service starts"),
    rule("services.*.pre_stop", Wharfie, "runs in the container before it is stopped"),
    rule("services.*.privileged", Engine, ""),
    rule("services.*.profiles", Wharfie, "selects the services that run"),
    rule("services.*.provider", Wharfie, "the program is run by `up` and `down`, before any container"),
    rule("services.*.pull_policy", Wharfie, "when the image is pulled or built"),
    rule("services.*.pull_refresh_after", Documentation, "no effect, with a warning; use `pull_policy: every_…`"),
    rule("services.*.read_only", Engine, ""),
    rule("services.*.restart", Engine, ""),
    rule("services.*.runtime", Engine, ""),
    rule("services.*.scale", Wharfie, "number of containers"),
    rule("services.*.secrets", Engine, "files are mounted; everything else is kept in memory and mounted from there, or copied into the container if Wharfie does not run as root"),
    rule("services.*.security_opt", Engine, "a seccomp profile is read from its file"),
    rule("services.*.shm_size", Engine, ""),
    rule("services.*.stdin_open", Engine, ""),
    rule("services.*.stop_grace_period", Engine, ""),
    rule("services.*.stop_signal", Engine, ""),
    rule("services.*.storage_opt", Engine, ""),
    rule("services.*.sysctls", Engine, ""),
    rule("services.*.tmpfs", Engine, ""),
    rule("services.*.tty", Engine, ""),
    rule("services.*.ulimits", Engine, ""),
    rule("services.*.use_api_socket", Engine, "the Engine's socket is mounted; credentials are not"),
    rule("services.*.user", Engine, ""),
    rule("services.*.userns_mode", Engine, ""),
    rule("services.*.uts", Engine, ""),
    rule("services.*.volumes", Engine, ""),
    rule_for_value("services.*.volumes[].type", "npipe", Refused(WINDOWS)),
    rule_for_value("services.*.volumes[].type", "cluster", Refused("cluster volumes need Swarm")),
    rule_for_value("services.*.volumes[].type", "image", Since(ApiVersion(1, 48))),
    rule("services.*.volumes[].image", Since(ApiVersion(1, 48)), ""),
    rule("services.*.volumes[].volume.subpath", Since(ApiVersion(1, 45)), ""),
    rule_for_value("services.*.volumes[].bind.recursive", "writable", Since(ApiVersion(1, 44))),
    rule_for_value("services.*.volumes[].bind.recursive", "readonly", Since(ApiVersion(1, 44))),
    rule("services.*.volumes_from", Engine, ""),
    rule("services.*.working_dir", Engine, ""),
    rule("networks.*", Engine, ""),
    rule("networks.*.driver", Engine, "`overlay` and `bridge` are the same: both span all hosts of a cluster"),
    rule("networks.*.enable_ipv4", Since(ApiVersion(1, 48)), ""),
    rule("networks.*.external", Wharfie, "must exist; is never created or removed"),
    rule("volumes.*", Engine, ""),
    rule("volumes.*.external", Wharfie, "must exist; is never created or removed"),
    rule("secrets.*", Wharfie, "see `services.*.secrets`"),
    rule("secrets.*.driver", Refused(NO_STORE), ""),
    rule("secrets.*.driver_opts", Refused(NO_STORE), ""),
    rule("secrets.*.external", Wharfie, "created with `wharfie secret create`"),
    rule("secrets.*.labels", Documentation, ""),
    rule("secrets.*.template_driver", Refused(NO_STORE), ""),
    rule("configs.*", Wharfie, "see `services.*.configs`"),
    rule("configs.*.external", Wharfie, "created with `wharfie config create`"),
    rule("configs.*.labels", Documentation, ""),
    rule("configs.*.template_driver", Refused(NO_STORE), ""),
];

/// A remark about an attribute that a project sets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// Path of the attribute, as in `services.web.ports[0].mode`.
    pub path: String,
    /// What is wrong with it.
    pub reason: String,
}

/// Attributes in a plan that are not fully supported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Attributes that cannot be honoured. The plan must not be executed.
    pub refused: Vec<Finding>,
    /// Attributes that have no effect.
    pub notices: Vec<Finding>,
}

/// Checks whether an Engine with this API version and this builder supports everything that a plan
/// creates.
#[must_use]
pub fn check(project: &Project, plan: &Plan, api: ApiVersion, builder: Builder) -> Findings {
    let mut findings = Findings::default();
    // Jobs get their containers later.
    let jobs = project
        .services
        .values()
        .filter(|s| wharfie_compose::job::is_job(s));
    let mut containers: Vec<&str> = jobs.map(|s| s.name.as_str()).collect();
    let mut networks: Vec<&str> = Vec::new();
    for step in &plan.steps {
        match &step.operation {
            Operation::CreateContainer { service, .. }
            | Operation::RecreateContainer { service, .. } => containers.push(service),
            Operation::CreateNetwork { network, .. } => networks.push(network),
            _ => {}
        }
    }
    containers.sort_unstable();
    containers.dedup();
    for name in containers {
        let Some(service) = project.any_service(name) else {
            continue;
        };
        let mut value = serde_json::to_value(service).unwrap_or_default(); // plain data always serialises
        if let Some(map) = value.as_object_mut() {
            map.remove("build");
        }
        // The MAC address of the first network can be set for the container as a whole, with any
        // API version.
        if let Some(first) = translate::first_network(service)
            && let Some(network) = value.pointer_mut(&format!("/networks/{first}"))
            && let Some(network) = network.as_object_mut()
        {
            network.remove("mac_address");
        }
        for rule in RULES {
            apply_rule(
                rule,
                "services.*",
                &format!("services.{name}"),
                &value,
                api,
                &mut findings,
            );
        }
        for (i, mount) in service.volumes.iter().enumerate() {
            if mount.kind == MountKind::Bind && is_windows_path(&mount.source) {
                findings.refused.push(Finding {
                    path: format!("services.{name}.volumes[{i}].source"),
                    reason: format!(
                        "{} is a Windows path, but the Engine runs on Linux",
                        mount.source
                    ),
                });
            }
        }
        let check = service.healthcheck.as_ref();
        if check.is_some_and(|c| c.start_interval.is_some() && c.start_period.is_none()) {
            findings.notices.push(Finding {
                path: format!("services.{name}.healthcheck.start_interval"),
                reason: "it has no effect without start_period".to_owned(),
            });
        }
        for (i, device) in service.devices.iter().enumerate() {
            if translate::is_cdi(device) && api < CDI {
                findings.refused.push(Finding {
                    path: format!("services.{name}.devices[{i}]"),
                    reason: format!("a CDI device {}", api.too_old_for(CDI)),
                });
            }
        }
        for (section, used, objects) in [
            ("secrets", &service.secrets, &project.secrets),
            ("configs", &service.configs, &project.configs),
        ] {
            for reference in used {
                let Some(object) = objects.get(&reference.source) else {
                    continue;
                };
                let value = serde_json::to_value(object).unwrap_or_default(); // plain data always serialises
                let at = format!("{section}.{}", reference.source);
                let variable = &object.environment;
                if object.external && object.stored.is_none() {
                    findings.refused.push(Finding {
                        path: format!("{at}.external"),
                        reason: "only an agent can provide it, and this Engine has no agent"
                            .to_owned(),
                    });
                }
                let unset = !variable.is_empty() && !project.environment.contains_key(variable);
                if unset && object.stored.is_none() {
                    findings.refused.push(Finding {
                        path: format!("{at}.environment"),
                        reason: format!("the environment variable {variable} is not set"),
                    });
                }
                for rule in RULES {
                    apply_rule(
                        rule,
                        &format!("{section}.*"),
                        &at,
                        &value,
                        api,
                        &mut findings,
                    );
                }
            }
        }
    }
    findings
        .refused
        .extend(check_builds(project, plan, builder).refused);
    for key in networks {
        let Some(network) = project.networks.get(key) else {
            continue;
        };
        let value = serde_json::to_value(network).unwrap_or_default(); // plain data always serialises
        for rule in RULES {
            apply_rule(
                rule,
                "networks.*",
                &format!("networks.{key}"),
                &value,
                api,
                &mut findings,
            );
        }
    }
    findings.refused.sort_by(|a, b| a.path.cmp(&b.path));
    findings.refused.dedup();
    findings.notices.sort_by(|a, b| a.path.cmp(&b.path));
    findings.notices.dedup();
    findings
}

/// Checks only the builds of a plan.
#[must_use]
pub fn check_builds(project: &Project, plan: &Plan, builder: Builder) -> Findings {
    let mut findings = Findings::default();
    for step in &plan.steps {
        let Operation::BuildImage { service: name, .. } = &step.operation else {
            continue;
        };
        let Some(build) = project.any_service(name).and_then(|s| s.build.as_deref()) else {
            continue;
        };
        let unsupported = crate::build::unsupported(name, build, builder);
        findings.refused.extend(
            unsupported
                .into_iter()
                .map(|(path, reason)| Finding { path, reason }),
        );
    }
    findings
}

/// Whether a path starts with a Windows drive.
fn is_windows_path(path: &str) -> bool {
    let mut start = path.chars();
    let drive = start.next().is_some_and(|c| c.is_ascii_alphabetic());
    drive && start.next() == Some(':') && matches!(start.next(), Some('/' | '\\'))
}

/// Applies a rule to an element. `prefix` is the start of the rule's path, `at` is the element's
/// own path.
fn apply_rule(
    rule: &Rule,
    prefix: &str,
    at: &str,
    value: &Value,
    api: ApiVersion,
    findings: &mut Findings,
) {
    let (list, reason) = match rule.support {
        Support::Refused(why) => (&mut findings.refused, why.to_owned()),
        Support::Notice(why) => (&mut findings.notices, why.to_owned()),
        Support::Since(needed) if api < needed => (&mut findings.refused, api.too_old_for(needed)),
        _ => return,
    };
    let Some(rest) = rule
        .path
        .strip_prefix(prefix)
        .and_then(|r| r.strip_prefix('.'))
    else {
        return;
    };
    let mut found = Vec::new();
    collect_values(value, rest, at.to_owned(), &mut found);
    for (path, value) in found {
        if rule
            .value
            .is_none_or(|wanted| value.as_str() == Some(wanted))
        {
            list.push(Finding {
                path,
                reason: reason.clone(),
            });
        }
    }
}

/// Collects all values at a path such as `networks.*.mac_address` or `volumes[].type`.
fn collect_values<'a>(
    value: &'a Value,
    path: &str,
    at: String,
    out: &mut Vec<(String, &'a Value)>,
) {
    if path.is_empty() {
        out.push((at, value));
        return;
    }
    let (head, rest) = path.split_once('.').unwrap_or((path, ""));
    if head == "*" {
        for (key, value) in value.as_object().into_iter().flatten() {
            collect_values(value, rest, format!("{at}.{key}"), out);
        }
    } else if let Some(name) = head.strip_suffix("[]") {
        let items = value.get(name).and_then(Value::as_array);
        for (i, value) in items.into_iter().flatten().enumerate() {
            collect_values(value, rest, format!("{at}.{name}[{i}]"), out);
        }
    } else if let Some(value) = value
        .get(head)
        .filter(|v| !v.is_null() && !v.as_object().is_some_and(serde_json::Map::is_empty))
    {
        collect_values(value, rest, format!("{at}.{head}"), out);
    }
}

/// The rule for an attribute: its own, or that of the nearest element above it.
fn rule_of(path: &str) -> Option<&'static Rule> {
    RULES
        .iter()
        .filter(|r| r.value.is_none())
        .filter(|r| {
            path.strip_prefix(r.path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        })
        .max_by_key(|r| r.path.len())
}

/// The text of `docs/compose-support.md`: all attributes and how they are supported.
#[must_use]
pub fn markdown() -> String {
    let mut out = String::from(
        "# Support for each Compose attribute\n\n\
         Generated from the code by `make docs`, and checked by a test. For every attribute of the\n\
         Compose Specification, Wharfie either applies it, refuses it with its place in the file\n\
         before anything changes, or tells you that it has no effect.\n\n\
         | attribute | support | note |\n| --- | --- | --- |\n",
    );
    for path in wharfie_compose::attribute_paths() {
        // Sections and structures without a rule of their own get no row.
        let Some(rule) = rule_of(&path) else {
            continue;
        };
        let (support, why) = match rule.support {
            Support::Engine => ("Engine".to_owned(), ""),
            Support::Since(api) => (format!("Engine, from API {api}; refused before"), ""),
            Support::BuildKit => ("BuildKit; refused with the classic builder".to_owned(), ""),
            Support::Wharfie => ("Wharfie".to_owned(), ""),
            Support::Documentation => ("documentation only".to_owned(), ""),
            Support::Notice(why) => ("accepted, with a notice".to_owned(), why),
            Support::Refused(why) => ("refused".to_owned(), why),
        };
        let special: Vec<String> = RULES
            .iter()
            .filter(|r| r.path == path)
            .filter_map(|r| Some((r.value?, r.support)))
            .map(|(value, support)| match support {
                Support::Since(api) => format!("`{value}` from API {api}"),
                Support::Refused(why) => format!("`{value}` is refused: {why}"),
                Support::Notice(why) => format!("`{value}`: {why}"),
                _ => format!("`{value}`"),
            })
            .collect();
        let notes: Vec<&str> = [why, rule.note]
            .into_iter()
            .chain(special.iter().map(String::as_str))
            .filter(|n| !n.is_empty())
            .collect();
        let _ = writeln!(out, "| `{path}` | {support} | {} |", notes.join("; "));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_attribute_has_a_rule() {
        let sections = ["services", "networks", "volumes", "secrets", "configs"];
        let without: Vec<String> = wharfie_compose::attribute_paths()
            .into_iter()
            .filter(|p| !sections.contains(&p.as_str()))
            .filter(|p| rule_of(p).is_none())
            // Structures whose attributes all have rules.
            .filter(|p| {
                ![
                    "deploy",
                    "deploy.resources",
                    "deploy.resources.reservations",
                    "deploy.restart_policy",
                ]
                .iter()
                .any(|d| p == &format!("services.*.{d}"))
            })
            .collect();
        assert_eq!(without, Vec::<String>::new());
    }

    #[test]
    fn every_rule_matches_an_attribute() {
        let paths = wharfie_compose::attribute_paths();
        for rule in RULES {
            let known = paths
                .iter()
                .any(|p| p == rule.path || p.starts_with(&format!("{}.", rule.path)));
            assert!(known, "{} is not an attribute", rule.path);
        }
    }

    #[test]
    fn the_document_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compose-support.md");
        if std::env::var_os("WHARFIE_WRITE_DOCS").is_some() {
            std::fs::write(path, markdown()).unwrap();
        }
        let committed = std::fs::read_to_string(path).unwrap_or_default();
        assert!(
            committed == markdown(),
            "docs/compose-support.md is out of date: run `make docs`"
        );
    }

    #[test]
    fn unsupported_attributes_are_found_with_their_paths() {
        let service = serde_json::json!({
            "image": "x",
            "credential_spec": {"file": "f"},
            "annotations": {"a": "b"},
            "volumes": [
                {"type": "bind", "source": "/a", "target": "/a"},
                {"type": "npipe", "source": "p", "target": "/p"},
                {"type": "bind", "source": "C:\\a", "target": "/a"},
            ],
            "networks": {
                "default": {"mac_address": "02:42:ac:11:00:01"},
                "other": {"mac_address": "02:42:ac:11:00:02"},
            },
            "deploy": {"labels": {"a": "b"}},
            "healthcheck": {"start_interval": "1s"},
        });
        let mut project: Project =
            serde_json::from_value(serde_json::json!({"name": "p", "services": {"a": service}}))
                .unwrap();
        project.services.get_mut("a").unwrap().name = "a".to_owned();
        let mut plan = Plan::default();
        let create = Operation::CreateContainer {
            service: "a".to_owned(),
            number: 1,
            name: "p-a-1".to_owned(),
        };
        plan.push(create, Vec::new());
        let old = check(&project, &plan, ApiVersion(1, 41), Builder::Classic);
        let paths: Vec<&str> = old.refused.iter().map(|f| f.path.as_str()).collect();
        assert_eq!(
            paths,
            [
                "services.a.annotations",
                "services.a.credential_spec",
                "services.a.healthcheck.start_interval",
                "services.a.networks.other.mac_address",
                "services.a.volumes[1].type",
                "services.a.volumes[2].source"
            ]
        );
        assert_eq!(
            old.refused[0].reason,
            "needs Docker Engine 24 or later; this is 20.10"
        );
        assert_eq!(
            old.notices
                .iter()
                .map(|f| f.path.as_str())
                .collect::<Vec<_>>(),
            [
                "services.a.deploy.labels",
                "services.a.healthcheck.start_interval"
            ]
        );
        let new = check(&project, &plan, ApiVersion(1, 51), Builder::Classic);
        assert_eq!(new.refused.len(), 3, "{new:?}");
        assert_eq!(
            check(
                &project,
                &Plan::default(),
                ApiVersion(1, 41),
                Builder::Classic
            ),
            Findings::default()
        );
    }
}
