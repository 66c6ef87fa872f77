//! The state of the data sets of all stacks, for `status`, the metrics and notifications.

use wharfie_api::data::{DataProblem, DataSetInfo, StandbyCopy, Verified};
use wharfie_core::cluster::snapshot::StackEntry;
use wharfie_core::data::default_copies::{conflict, default_sets};
use wharfie_core::data::distance::Distance;
use wharfie_core::data::{self, DataSet, Problem};
use wharfie_core::model::protection::{self, is_path, tie_name};
use wharfie_core::stack::volumes::TaskName;
use wharfie_core::{NodeId, Stack};

use crate::context::{Context, now};
use crate::kinds::{BACKUP_STATE, VERIFICATION};
use crate::volume_ties::tied_to;

/// The state of a data set.
pub(crate) struct DataStatus {
    pub(crate) set: DataSet,
    pub(crate) info: DataSetInfo,
    pub(crate) problems: Vec<Problem>,
}

/// The data sets that have settings.
pub(crate) fn protected_sets(context: &Context) -> Vec<DataSet> {
    let stacks = context.cache.extended_stacks();
    let stacks = stacks
        .values()
        .filter(|entry| protection::is_used_in(&entry.stack.project));
    let sets = stacks.flat_map(|entry| data::sets(&entry.stack));
    sets.filter(|set| !set.protection.is_empty()).collect()
}

/// The data sets that get standby copies, by their settings or by default.
pub(crate) fn copied_sets(context: &Context) -> Vec<DataSet> {
    let mut sets = protected_sets(context);
    sets.retain(|set| set.protection.standby() > 0);
    let stacks = context.cache.extended_stacks();
    let by_default = stacks.values().flat_map(|entry| default_sets(&entry.stack));
    let by_default =
        Vec::from_iter(by_default.filter(|set| !sets.iter().any(|other| set.shares_data(other))));
    sets.extend(by_default);
    sets
}

/// Id of the node that has the data of a set, if that is known.
pub(crate) fn holder(context: &Context, set: &DataSet) -> Option<NodeId> {
    let tied = set
        .members
        .iter()
        .find_map(|member| tied_to(context, &tie_name(&set.stack, member)));
    if tied.is_some() || context.is_alone() {
        return tied.or_else(|| Some(context.nodes.id()));
    }
    let StackEntry { stack, assignments } = context.cache.stack(&set.stack)?;
    if let Some(task) = TaskName::parse(set.name()) {
        return assignments
            .get(&task.service)?
            .tasks
            .get(&task.number)
            .cloned();
    }
    if set.members.iter().any(|member| is_path(member)) {
        return Some(stack.home.clone());
    }
    let assigned = set
        .services
        .iter()
        .filter_map(|service| assignments.get(service));
    assigned
        .flat_map(|assignment| assignment.tasks.values())
        .next()
        .cloned()
}

/// Name of the object with the state of a set's backups.
pub(crate) fn backup_key(set: &DataSet) -> String {
    format!("{}/{}", set.stack, set.name())
}

/// The repository of a set, or else the one in which a member was last backed up.
pub(crate) fn last_repository(context: &Context, set: &DataSet) -> Option<String> {
    if let Some(backup) = set.protection.backup() {
        return Some(backup.repository);
    }
    let states = context.cache.objects.of(&BACKUP_STATE);
    states.iter().find_map(|(key, state)| {
        let (stack, name) = key.split_once('/')?;
        let has = |member: &String| member == name || state.members.contains(member);
        (stack == set.stack && set.members.iter().any(has)).then(|| state.repository.clone())
    })
}

/// The state of the sets with standby copies or backups, or of `all`.
pub(crate) fn all(context: &Context, all: bool) -> Vec<DataStatus> {
    let stacks = if all {
        context.cache.stacks()
    } else {
        context.cache.extended_stacks()
    };
    let terms = context.cache.all_terms();
    let mut statuses = Vec::new();
    for entry in stacks.values() {
        // A default copy shows once it has begun. The last node may still have that of a removed one.
        let is_shown = |term: &data::Term| !context.is_alone() || term.node != context.nodes.id();
        let mut by_default = default_sets(&entry.stack);
        by_default.retain(|set| match terms.of(set) {
            Some(term) => is_shown(term),
            None => !set.protection.is_default_beside_backups() && conflict(set, &terms).is_some(),
        });
        let mut own = Vec::new();
        for set in data::sets(&entry.stack) {
            if all
                || set.protection.promises_copies()
                || by_default.iter().any(|other| other.shares_data(&set))
            {
                own.push(status(context, set));
            }
        }
        for set in by_default {
            add_default_copy(&mut own, status(context, set));
        }
        statuses.extend(own);
    }
    statuses
}

/// Shows a default copy with the sets that it covers. It is a set of its own if it has only paths that no setting covers.
fn add_default_copy(statuses: &mut Vec<DataStatus>, mut copy: DataStatus) {
    let covered = statuses
        .iter_mut()
        .filter(|status| status.set.shares_data(&copy.set));
    let covered = Vec::from_iter(covered);
    if covered.is_empty() {
        return statuses.push(copy);
    }
    for DataStatus { info, problems, .. } in covered {
        info.standby = copy.info.standby;
        info.is_standby_default = true;
        info.default_members.clone_from(&copy.set.members);
        info.copies.clone_from(&copy.info.copies);
        info.problems.extend_from_slice(&copy.info.problems);
        problems.append(&mut copy.problems);
    }
}

/// The sets of a stack that is down.
pub(crate) fn of_down(context: &Context, stack: &Stack) -> Vec<DataSetInfo> {
    let describe = |set| {
        let mut info = status(context, set).info;
        if info.node.is_empty() && info.members.iter().any(|member| is_path(member)) {
            info.node.clone_from(&stack.home);
        }
        info.problems.clear();
        info
    };
    data::sets(stack).into_iter().map(describe).collect()
}

fn status(context: &Context, set: DataSet) -> DataStatus {
    let snapshot = context.snapshot();
    let terms = context.cache.all_terms();
    let now = now();
    let term = terms.of(&set);
    let backup = set.protection.backup();
    let mut problems = Vec::new();
    if set.protection.is_default() && term.is_none() {
        problems.extend(conflict(&set, &terms));
    } else if set.protection.standby() > 0 {
        problems = data::standby_problems(&snapshot, &set, term, now);
    }
    let states = context.cache.objects.of(&BACKUP_STATE);
    let is_current = |state: &&data::BackupState| {
        backup
            .as_ref()
            .is_some_and(|b| b.repository == state.repository)
    };
    let state = states.get(&backup_key(&set)).filter(is_current);
    problems.extend(
        backup
            .as_ref()
            .and_then(|backup| data::backup_problem(&set, backup, state, now)),
    );
    let distance = state.and_then(|state| state.distance);
    if let Some((distance, backup)) = distance.zip(backup.as_ref()) {
        problems.extend(distance.problem(&set, backup, !context.is_alone()));
    }
    let verifications = context.cache.objects.of(&VERIFICATION);
    let verification = verifications.get(&backup_key(&set)).zip(backup.as_ref());
    let verification = verification.filter(|(known, backup)| known.repository == backup.repository);
    problems.extend(verification.and_then(|(known, backup)| known.problem(&set, backup)));
    let passed = verification.and_then(|(known, _)| known.passed);
    let copies = term
        .into_iter()
        .flat_map(|term| data::copies(&snapshot, term, now));
    let copies = copies.map(|copy| StandbyCopy {
        node: copy.node.name.clone(),
        reachable: copy.node.reachable,
        age_ms: copy.age,
    });
    let described = problems.iter().map(|problem| DataProblem {
        text: problem.text.clone(),
        fix: problem.fix.clone(),
        code: Some(problem.code),
    });
    let info = DataSetInfo {
        stack: set.stack.clone(),
        members: set.members.clone(),
        services: set.services.iter().cloned().collect(),
        node: holder(context, &set).unwrap_or_default(),
        standby: set.protection.standby(),
        is_standby_default: set.protection.is_default(),
        default_members: if set.protection.is_default() {
            set.members.clone()
        } else {
            Vec::new()
        },
        automatic_failover: set.protection.is_automatic(),
        copies: copies.collect(),
        backup_age_ms: state.and_then(|state| Some((now - state.last_with_data()?).max(0))),
        is_backup_on_same_host: distance.is_some_and(|distance| distance != Distance::Remote),
        verified: passed.map(|passed| Verified {
            age_ms: (now - passed.at).max(0),
            took_ms: passed.took_ms,
            has_started: passed.has_started,
        }),
        repository: backup.map(|backup| backup.repository),
        problems: described.collect(),
    };
    DataStatus {
        set,
        info,
        problems,
    }
}
