//! The tasks behind the targets of routes.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use wharfie_compose::model::Service;
use wharfie_core::Stack;
use wharfie_core::ingress::Target;
use wharfie_core::ingress::task_ports::{ExposedPorts, TaskPorts};
use wharfie_core::model::pod;
use wharfie_core::network::{TaskIndex, TaskPath};
use wharfie_core::stack::rollout;
use wharfie_proxy::{JudgedTarget, JudgedTask, RelayedTask};

use super::{IngressManager, Services};

/// A service with its stack, and the ports of its tasks.
type Definition<'d> = (&'d Stack, &'d Service, TaskPorts);

/// The ready tasks behind targets, by their keys.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Tasks {
    pub(super) direct: Services,
    pub(super) relayed: BTreeMap<String, Vec<RelayedTask>>,
    pub(super) fallbacks: Services,
    pub(super) judged: BTreeMap<String, JudgedTarget>,
}

impl Tasks {
    /// The tasks of a target, for people.
    pub(super) fn describe(&self, target: &Target) -> Vec<String> {
        let key = target.key();
        let direct = self
            .direct
            .get(&key)
            .into_iter()
            .flatten()
            .map(ToString::to_string);
        let relayed = self
            .relayed
            .get(&key)
            .into_iter()
            .flatten()
            .filter(|task| task.direct.is_none());
        direct
            .chain(relayed.map(|task| format!("{} through {}", task.address, task.node)))
            .collect()
    }
}

/// The addresses of the paths that are direct.
fn addresses(paths: Vec<TaskPath>, ports: &TaskPorts) -> Vec<SocketAddr> {
    let address = |path: TaskPath| {
        Some(SocketAddr::new(
            path.direct?,
            ports.of_revision(&path.revision),
        ))
    };
    paths.into_iter().filter_map(address).collect()
}

impl IngressManager {
    /// Calls a function for each target that is a service, with its definition and the port of its tasks.
    fn for_services<'t>(
        &self,
        targets: impl Iterator<Item = &'t Target>,
        visit: &mut dyn FnMut(&TaskIndex<'_>, String, Option<Definition<'_>>),
    ) {
        let targets: BTreeMap<String, &Target> = targets.map(|t| (t.key(), t)).collect();
        let services = targets
            .values()
            .filter_map(|t| Some((t, t.service.split_once('/')?)));
        let services = Vec::from_iter(services);
        if services.is_empty() {
            return;
        }
        self.networks.state().with_snapshot(|snapshot| {
            let index = TaskIndex::of(snapshot, services.iter().map(|(_, (stack, _))| *stack));
            for (target, (stack, service)) in services {
                let entry = self.context.cache.stack(stack);
                let found = entry.as_ref().and_then(|entry| {
                    let service = entry.stack.project.any_service(service)?;
                    let exposed = || self.exposed_ports(&entry.stack, service);
                    let ports =
                        TaskPorts::of(target, service, entry.rollout(&service.name), exposed);
                    Some((&*entry.stack, service, ports))
                });
                visit(&index, target.key(), found);
            }
        });
    }

    /// The ready tasks that this node reaches without the help of another one.
    pub(super) fn services<'t>(&self, targets: impl Iterator<Item = &'t Target>) -> Services {
        let mut services = Services::new();
        self.for_services(targets, &mut |index, key, found| {
            let tasks = found.into_iter().flat_map(|(stack, service, ports)| {
                addresses(index.direct_paths(stack, service), &ports)
            });
            services.insert(key, tasks.collect());
        });
        services
    }

    /// All ready tasks.
    pub(super) fn tasks<'t>(&self, targets: impl Iterator<Item = &'t Target>) -> Tasks {
        let mut tasks = Tasks::default();
        let nodes = &self.context.nodes;
        let targets: Vec<&Target> = targets.collect();
        for (target, (address, node)) in targets
            .iter()
            .filter_map(|t| Some((t, t.service.split_once('@')?)))
        {
            let found = address.parse().ok().zip(
                nodes
                    .find(node)
                    .ok()
                    .filter(|node| node.me || node.may_answer()),
            );
            let direct = found
                .iter()
                .filter(|(_, node)| node.me)
                .map(|(address, _)| *address);
            tasks.direct.insert(target.key(), direct.collect());
            if let Some((address, node)) = found.filter(|(_, node)| !node.me) {
                let task = RelayedTask {
                    node: node.name.into(),
                    address,
                    direct: None,
                };
                tasks.relayed.insert(target.key(), vec![task]);
            }
        }
        self.for_services(targets.into_iter(), &mut |index, key, found| {
            let direct = tasks.direct.entry(key.clone()).or_default();
            let Some((stack, service, ports)) = found else {
                return;
            };
            let mut judged = self.judged_target(stack, service);
            for path in index.paths(stack, service) {
                let port = ports.of_revision(&path.revision);
                let address = path.direct.map(|ip| SocketAddr::new(ip, port));
                direct.extend(address);
                let relayed = path.through.and_then(|(node, ip)| {
                    let node = nodes.by_id(&node)?;
                    let report = nodes.report_of(&node)?;
                    report.is_complete().then(|| RelayedTask {
                        node: node.name.into(),
                        address: SocketAddr::new(ip, port),
                        direct: address,
                    })
                });
                if let Some(judged) = &mut judged
                    && let Some(address) = address.or(relayed.as_ref().map(|task| task.address))
                {
                    judged.tasks.push(JudgedTask {
                        address,
                        node: relayed.as_ref().map(|task| task.node.clone()),
                        revision: path.revision,
                    });
                }
                if let Some(task) = relayed {
                    tasks.relayed.entry(key.clone()).or_default().push(task);
                }
            }
            let fallbacks = addresses(index.fallback_paths(stack, service), &ports);
            if !fallbacks.is_empty() {
                tasks.fallbacks.insert(key.clone(), fallbacks);
            }
            tasks.judged.extend(judged.map(|judged| (key, judged)));
        });
        tasks
    }

    /// What the proxy needs, apart from the tasks, if requests judge the rollouts of a service.
    fn judged_target(&self, stack: &Stack, service: &Service) -> Option<JudgedTarget> {
        let project = &stack.project;
        let owner = pod::owner(project, &service.name);
        let entry = self.context.cache.stack(&project.name)?;
        let assignment = entry.assignments.get(owner);
        let check = rollout::traffic_check(stack, owner, assignment)?;
        Some(JudgedTarget {
            service: format!("{}/{owner}", project.name),
            tasks: Vec::new(),
            split: assignment.and_then(|assignment| rollout::split(check, assignment)),
        })
    }

    /// Whether the service behind a target's key has a task on a node that has not reported since this agent started. That
    /// task may well be running.
    pub(super) fn has_unreported_tasks(&self, key: &str) -> bool {
        let name = key.split_once(':').map_or(key, |(name, _port)| name);
        name.split_once('/').is_some_and(|(stack, service)| {
            let entry = self.context.cache.stack(stack);
            let assignments = entry.iter().filter_map(|e| e.assignments.get(service));
            let mut nodes = assignments.flat_map(|assignment| assignment.tasks.values());
            nodes.any(|id| self.context.nodes.report_by_id(id).is_none())
        })
    }

    /// The TCP ports that the containers of a service expose.
    fn exposed_ports(&self, stack: &Stack, service: &Service) -> ExposedPorts {
        let mut exposed = ExposedPorts::new();
        let nodes = self.context.nodes.shared();
        for report in nodes.iter().filter_map(|n| self.context.nodes.report_of(n)) {
            let own = report.containers.iter().filter(|c| {
                c.project == stack.project.name && c.service == service.name && !c.oneoff
            });
            for container in own {
                let of_revision = exposed.entry(container.revision.clone()).or_default();
                of_revision.extend(container.tcp_ports());
            }
        }
        exposed
    }
}
