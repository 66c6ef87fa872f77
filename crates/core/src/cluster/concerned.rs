//! Which stacks a change concerns. The others need no new decision, so the cost of a change does not grow with their
//! number. Every stack is also checked at an [interval](idle_factor).

use std::collections::BTreeSet;

use wharfie_compose::model::Project;

use crate::cluster::snapshot::StackEntry;
use crate::model::protection;
use crate::model::report::{Report, ReportedContainer};
use crate::support::diff::changed_items;

/// How many stacks are checked without a cause in one interval, until [`MAX_IDLE_FACTOR`] is reached.
const STACKS_PER_INTERVAL: usize = 10;
const MAX_IDLE_FACTOR: usize = 20;

/// By how much the interval of the checks without a cause grows, among this many stacks.
#[must_use]
pub fn idle_factor(stacks: usize) -> u32 {
    (stacks / STACKS_PER_INTERVAL).clamp(1, MAX_IDLE_FACTOR) as u32
}

/// The stacks that a change concerns, besides those that [`waits_for_room`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Concerned<'a> {
    /// All stacks.
    All,
    /// The stacks with these names.
    Stacks(BTreeSet<&'a str>),
}

/// The stacks that a node's new report concerns. `has_lan` says whether services may have LAN addresses.
#[must_use]
pub fn by_report<'a>(old: &'a Report, new: &'a Report, has_lan: bool) -> Concerned<'a> {
    // Without `..`, so that a new field has to be classified here.
    let Report {
        level,
        cpus,
        memory,
        engine,
        os,
        arch,
        engine_labels,
        generic,
        leaving,
        going,
        unwritable,
        engine_away,
        containers: _,
        volumes,
        empty_paths,
        troubles,
        traffic,
        routes,
        taken,
        vacant,
        devices,
        site,
        // Images only influence the choice of a node for a new task.
        images: _,
        time: _,
        clock: _,
        version: _,
        bridges: _,
        own: _,
        underlay: _,
        mtu: _,
        encryption: _,
        runs: _,
        found_at: _,
        macs: _,
        zones: _,
        network_faults: _,
        boot: _,
        identity_key: _,
        crash_loops: _,
        disks: _,
        data: _,
        conditions: _,
        releasing: _,
    } = new;
    let is_same_host = (level, cpus, memory, engine, os, arch)
        == (
            &old.level,
            &old.cpus,
            &old.memory,
            &old.engine,
            &old.os,
            &old.arch,
        )
        && (engine_labels, generic) == (&old.engine_labels, &old.generic)
        && (leaving, going, unwritable) == (&old.leaving, &old.going, &old.unwritable)
        && *engine_away == old.engine_away
        && *empty_paths == old.empty_paths
        && site.name == old.site.name;
    let is_same_lan =
        (routes, taken, vacant, devices) == (&old.routes, &old.taken, &old.vacant, &old.devices);
    // A task waits while two nodes have its volume.
    let loses_volume = volumes.as_ref().zip(old.volumes.as_ref());
    let loses_volume = loses_volume.is_some_and(|(new, old)| new != old && !old.is_subset(new));
    if !is_same_host || loses_volume || (has_lan && !is_same_lan) {
        return Concerned::All;
    }
    let changed = changed_containers(old, new).into_iter();
    let mut stacks: BTreeSet<&str> = changed.map(|c| c.project.as_str()).collect();
    let troubled = troubles.keys().chain(old.troubles.keys());
    let troubled = troubled.filter(|stack| troubles.get(*stack) != old.troubles.get(*stack));
    stacks.extend(troubled.map(String::as_str));
    let judged = traffic
        .iter()
        .filter(|(service, new)| old.traffic.get(*service) != Some(new));
    stacks.extend(judged.filter_map(|(service, _)| Some(service.split_once('/')?.0)));
    Concerned::Stacks(stacks)
}

/// The containers that are in only one of two reports, and both versions of those that differ.
#[must_use]
pub fn changed_containers<'a>(old: &'a Report, new: &'a Report) -> Vec<&'a ReportedContainer> {
    changed_items(old.containers.iter(), new.containers.iter(), |c| &c.id)
}

/// Whether a change of a secret or config may concern a project. Backups have their credentials in secrets.
#[must_use]
pub fn uses_secrets(project: &Project) -> bool {
    !project.secrets.is_empty() || !project.configs.is_empty() || protection::is_used_in(project)
}

/// Whether a stack may lack a task because other containers hold the ports or the resources that it needs. Any change
/// of a stack or of a container concerns it then.
#[must_use]
pub fn waits_for_room(entry: &StackEntry) -> bool {
    let stack = &entry.stack;
    stack.active.iter().any(|name| {
        let service = stack.project.any_service(name);
        let deploy = service.and_then(|service| service.deploy.as_deref());
        let assigned = entry.assignments.get(name).map_or(0, |a| a.tasks.len());
        deploy.is_some_and(|d| d.mode.starts_with("global"))
            || assigned < stack.count(name) as usize
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::observed::State;

    fn report(containers: &[(&str, &str, State)]) -> Report {
        let containers = containers
            .iter()
            .map(|(id, project, state)| ReportedContainer {
                id: (*id).to_owned(),
                project: (*project).to_owned(),
                state: *state,
                ..ReportedContainer::default()
            });
        Report {
            containers: containers.collect(),
            ..Report::default()
        }
    }

    #[test]
    fn a_report_concerns_the_stacks_whose_containers_changed() {
        let running = State::Running;
        let exited = State::Exited;
        let old = report(&[
            ("1", "same", running),
            ("2", "ended", running),
            ("3", "gone", running),
        ]);
        let mut new = report(&[
            ("1", "same", running),
            ("2", "ended", exited),
            ("4", "new", running),
        ]);
        new.troubles.insert("troubled".to_owned(), Vec::new());
        new.routes
            .push(("10.1.0.0/24".parse().unwrap(), "eth1".to_owned()));
        let stacks = ["ended", "gone", "new", "troubled"].into();
        assert_eq!(by_report(&old, &new, false), Concerned::Stacks(stacks));
        assert_eq!(by_report(&old, &new, true), Concerned::All);
        new.engine_away = Some("it does not answer".to_owned());
        assert_eq!(by_report(&old, &new, false), Concerned::All);
    }
}
