//! Plans for commands that do a part of what `up` and `down` do. They are derived from plans for
//! these.

use std::collections::BTreeSet;

use super::DownOptions;
use crate::model::desired::{Stack, task};
use crate::model::labels;
use crate::model::observed::Health;
use crate::model::{deploy_defaults, services};
use crate::stack::pre_start;
use crate::{Container, Observed, Operation, Plan, State, Step};
use wharfie_compose::model::{Condition, Project};

/// Replaces each operation of a plan by the result of `f`. Operations without a result are dropped;
/// steps that came after them then come after their predecessors.
pub fn filter_map(plan: &Plan, mut f: impl FnMut(&Operation) -> Option<Operation>) -> Plan {
    let mut out = Plan {
        steps: Vec::new(),
        notices: plan.notices.clone(),
        waits: plan.waits.clone(),
    };
    // The new steps that replace each old one.
    let mut replacements: Vec<Vec<usize>> = Vec::with_capacity(plan.steps.len());
    for Step { operation, after } in &plan.steps {
        let before: BTreeSet<usize> = after
            .iter()
            .flat_map(|&i| replacements.get(i))
            .flatten()
            .copied()
            .collect();
        let before: Vec<usize> = before.into_iter().collect();
        let new = match f(operation) {
            Some(operation) => vec![out.push(operation, before)],
            None => before,
        };
        replacements.push(new);
    }
    out
}

/// A plan with only one step of `plan`.
pub fn only(plan: &Plan, index: usize) -> Plan {
    let mut i = 0;
    filter_map(plan, |operation| {
        i += 1;
        (i - 1 == index).then(|| operation.clone())
    })
}

/// The observed state without the containers that `run` created.
pub fn without_one_offs(observed: &Observed) -> Observed {
    let mut observed = observed.clone();
    observed.containers.retain(|c| !c.oneoff);
    observed
}

/// Stops the containers of services (of all if none is named), dependents first.
pub fn stop(observed: &Observed, services: &[String], timeout: Option<i64>) -> Plan {
    stop_including(observed, services, timeout, &[])
}

/// Like [`stop`], and also stops the containers in `starting` if they do not run: they may be about
/// to start.
pub fn stop_including(
    observed: &Observed,
    services: &[String],
    timeout: Option<i64>,
    starting: &[String],
) -> Plan {
    let starting: BTreeSet<&String> = starting.iter().collect();
    filter_map(
        &down(observed, services, timeout, false),
        |operation| match operation {
            Operation::RemoveContainer {
                service,
                id,
                name,
                running,
                timeout,
                ..
            } if *running || starting.contains(name) => Some(Operation::StopContainer {
                service: service.clone(),
                id: id.clone(),
                name: name.clone(),
                reason: String::new(),
                timeout: *timeout,
            }),
            _ => None,
        },
    )
}

/// Removes the stopped containers of services, or all of their containers with `stop`.
pub fn remove(observed: &Observed, services: &[String], stop: bool, volumes: bool) -> Plan {
    let mut plan = filter_map(
        &down(observed, services, None, volumes),
        |operation| match operation {
            Operation::RemoveContainer { running, .. } if stop || !running => {
                Some(operation.clone())
            }
            _ => None,
        },
    );
    if volumes {
        super::down::remove_anonymous(None, observed, |_| false, &mut plan);
    }
    plan
}

/// Sends a signal to the running containers of services.
pub fn signal(observed: &Observed, services: &[String], signal: &str) -> Plan {
    let mut plan = Plan::default();
    let is_selected = |c: &&Container| {
        !c.oneoff && c.is_running() && (services.is_empty() || services.contains(&c.service))
    };
    for c in observed.containers.iter().filter(is_selected) {
        let operation = Operation::SignalContainer {
            service: c.service.clone(),
            id: c.id.clone(),
            name: c.name.clone(),
            signal: signal.to_owned(),
        };
        plan.push(operation, Vec::new());
    }
    plan
}

fn down(observed: &Observed, services: &[String], timeout: Option<i64>, volumes: bool) -> Plan {
    let options = DownOptions {
        used_volumes: None,
        services: services.to_vec(),
        volumes,
        images: None,
        remove_orphans: true,
        is_surplus: false,
        timeout,
    };
    super::down(None, &without_one_offs(observed), &options)
}

/// Starts the stopped containers of services, dependencies first, and waits for the conditions of
/// `depends_on` in the project.
pub fn start(project: Option<&Project>, observed: &Observed, services: &[String]) -> Plan {
    let mut plan = Plan::default();
    for_each_service(observed, services, |containers, before| {
        let mut before = before.to_vec();
        for (dependency, how) in containers
            .first()
            .and_then(|c| project?.any_service(&c.service))
            .into_iter()
            .flat_map(|s| &s.depends_on)
        {
            let selected = services.is_empty() || services.contains(dependency);
            let what = (dependency.as_str(), how.condition, how.required);
            wait_for(&mut plan, observed, what, &mut before, |other| {
                selected || other.is_running()
            });
        }
        let idle = containers.iter().filter(|c| {
            !c.is_running() && c.state != State::Removing && !pre_start::is_completed_step(c)
        });
        let steps: Vec<usize> = idle
            .map(|c| {
                let operation = Operation::StartContainer {
                    service: c.service.clone(),
                    name: c.name.clone(),
                };
                plan.push(operation, before.clone())
            })
            .collect();
        if steps.is_empty() { before } else { steps }
    });
    plan
}

/// Restarts the containers of services, dependencies first. Like [`start`], it waits for the
/// conditions of `depends_on`, here as they were when the containers were created.
pub fn restart(observed: &Observed, services: &[String], timeout: Option<i64>) -> Plan {
    restart_except(observed, services, timeout, &BTreeSet::new())
}

/// Restarts the containers of services, except those of some tasks.
pub(crate) fn restart_except(
    observed: &Observed,
    services: &[String],
    timeout: Option<i64>,
    spared: &BTreeSet<String>,
) -> Plan {
    let mut plan = Plan::default();
    for_each_service(observed, services, |containers, before| {
        let mut after = before.to_vec();
        let label = containers
            .first()
            .and_then(|c| c.labels.get(labels::DEPENDS_ON));
        for (dependency, condition) in labels::conditions(label.map_or("", String::as_str)) {
            let selected = services.is_empty() || services.iter().any(|s| s == dependency);
            let what = (dependency, condition, true);
            wait_for(&mut plan, observed, what, &mut after, |_| selected);
        }
        let begin = containers
            .iter()
            .filter(|c| !pre_start::is_completed_step(c) && !c.is_previous())
            .filter(|c| !spared.contains(&task(&c.service, c.number)));
        let steps = begin.map(|c| {
            let operation = Operation::RestartContainer {
                service: c.service.clone(),
                name: c.name.clone(),
                reason: "requested".to_owned(),
                timeout,
                has_stand_in: false,
            };
            plan.push(operation, after.clone())
        });
        steps.collect()
    });
    plan
}

/// Gives a stand-in to the restart of a container that is the only one behind a route, if two of them may run at once.
pub(crate) fn add_stand_ins(
    plan: &mut Plan,
    stack: &Stack,
    project: &Project,
    observed: &Observed,
) {
    for step in &mut plan.steps {
        if let Operation::RestartContainer {
            service,
            name,
            has_stand_in,
            ..
        } = &mut step.operation
            && stack.count(service) == 1
            && let Some(definition) = project.any_service(service)
            && let Some(container) = observed.containers.iter().find(|c| c.name == *name)
        {
            *has_stand_in = !deploy_defaults::route_ports(definition).is_empty()
                && container.health != Health::Unhealthy
                && container.labels.get(labels::REVISION)
                    == Some(&services::revision(project, definition))
                && super::up::starts_first(project, &stack.scale, definition, Some(container));
        }
    }
}

/// Adds steps that wait until the containers of a dependency meet a condition, unless the condition
/// is only that they have started. `counts` selects the containers. The last new step is added to
/// `before`.
fn wait_for(
    plan: &mut Plan,
    observed: &Observed,
    (dependency, condition, required): (&str, Condition, bool),
    before: &mut Vec<usize>,
    counts: impl Fn(&Container) -> bool,
) {
    if condition == Condition::Started {
        return;
    }
    // Each wait comes after the one before it, so the last one stands for all.
    let mut last = None;
    let others = observed.containers.iter();
    for other in others.filter(|c| c.service == dependency && !c.oneoff && counts(c)) {
        let wait = Operation::Wait {
            service: dependency.to_owned(),
            name: other.name.clone(),
            condition,
            required,
            elsewhere: false,
        };
        let after = last.map_or_else(|| before.clone(), |step| vec![step]);
        last = Some(plan.push(wait, after));
    }
    before.extend(last);
}

/// Calls `f` for each service, dependencies first: with its containers, and with the last steps of
/// its dependencies. `f` returns the last steps of the service.
fn for_each_service(
    observed: &Observed,
    services: &[String],
    mut f: impl FnMut(&[&Container], &[usize]) -> Vec<usize>,
) {
    let mut left: Vec<(&str, Vec<&Container>)> = Vec::new();
    for container in &observed.containers {
        if container.oneoff || !(services.is_empty() || services.contains(&container.service)) {
            continue;
        }
        match left.iter_mut().find(|(name, _)| *name == container.service) {
            Some((_, list)) => list.push(container),
            None => left.push((&container.service, vec![container])),
        }
    }
    let mut done: Vec<(&str, Vec<usize>)> = Vec::new();
    while !left.is_empty() {
        let waits = |list: &[&Container], left: &[(&str, Vec<&Container>)]| {
            list.iter().any(|c| {
                c.depends_on
                    .iter()
                    .any(|d| left.iter().any(|(name, _)| name == d))
            })
        };
        // Labels may be wrong: a cycle is broken at its first service.
        let next = left
            .iter()
            .position(|(_, list)| !waits(list, &left))
            .unwrap_or(0);
        let (name, list) = left.remove(next);
        let before: Vec<usize> = done
            .iter()
            .filter(|(other, _)| list.iter().any(|c| c.depends_on.iter().any(|d| d == other)))
            .flat_map(|(_, steps)| steps.iter().copied())
            .collect();
        let steps = f(&list, &before);
        done.push((name, steps));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(service: &str, needs: &[&str], state: State) -> Container {
        Container {
            id: format!("id-{service}"),
            name: format!("x-{service}-1"),
            service: service.to_owned(),
            number: 1,
            state,
            depends_on: needs.iter().map(|n| (*n).to_owned()).collect(),
            ..Container::default()
        }
    }

    fn observed() -> Observed {
        Observed {
            containers: vec![
                container("web", &["app"], State::Running),
                container("app", &["db"], State::Exited),
                container("db", &[], State::Running),
            ],
            ..Observed::default()
        }
    }

    fn lines(plan: &Plan) -> Vec<String> {
        plan.steps
            .iter()
            .map(|s| format!("{} {:?}", s.operation, s.after))
            .collect()
    }

    #[test]
    fn stop_begins_with_dependents() {
        assert_eq!(
            lines(&stop(&observed(), &[], None)),
            ["stop container x-web-1 []", "stop container x-db-1 [0]"]
        );
        assert_eq!(
            lines(&stop(&observed(), &["db".to_owned()], None)),
            ["stop container x-db-1 []"]
        );
    }

    #[test]
    fn start_begins_with_dependencies() {
        assert_eq!(
            lines(&start(None, &observed(), &[])),
            ["start container x-app-1 []"]
        );
        assert_eq!(
            lines(&restart(&observed(), &[], None)),
            [
                "restart container x-db-1: requested []",
                "restart container x-app-1: requested [0]",
                "restart container x-web-1: requested [1]"
            ]
        );
    }

    #[test]
    fn restart_waits_until_dependencies_are_healthy() {
        let mut observed = observed();
        let label = |text: &str| (labels::DEPENDS_ON.to_owned(), text.to_owned());
        observed.containers[0].labels = [label("app:service_started:false")].into();
        observed.containers[1].labels = [label("db:service_healthy:true")].into();
        let app = [
            "restart container x-db-1: requested []",
            "wait until container x-db-1 is healthy [0]",
            "restart container x-app-1: requested [0, 1]",
            "restart container x-web-1: requested [2]",
        ];
        assert_eq!(lines(&restart(&observed, &[], None)), app);
        // The command does not wait for services that it does not restart.
        let app = restart(&observed, &["app".to_owned()], None);
        assert_eq!(lines(&app), ["restart container x-app-1: requested []"]);
    }

    #[test]
    fn only_stopped_containers_are_removed() {
        assert_eq!(
            lines(&remove(&observed(), &[], false, false)),
            ["remove container x-app-1: down []"]
        );
        assert_eq!(remove(&observed(), &[], true, false).steps.len(), 3);
    }
}
