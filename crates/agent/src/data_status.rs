//! The state of the data sets of all stacks, for `status`, the metrics and notifications.

use wharfie_api::data::{DataProblem, DataSetInfo, StandbyCopy};
use wharfie_core::data::{self, DataSet, Problem};
use wharfie_core::protection::{self, is_path, tie_name};
use wharfie_core::snapshot::StackEntry;

use crate::context::{Context, now};
use crate::kinds::BACKUP_STATE;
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

/// Id of the node that has the data of a set, if that is known.
pub(crate) fn holder(context: &Context, set: &DataSet) -> Option<String> {
    let tied = set
        .members
        .iter()
        .find_map(|member| tied_to(context, &tie_name(&set.stack, member)));
    if tied.is_some() || context.is_alone() {
        return tied.or_else(|| Some(context.nodes.id()));
    }
    let StackEntry { stack, assignments } = context.cache.stack(&set.stack)?;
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

/// The state of the sets with standby copies or backups, or of `all`.
pub(crate) fn all(context: &Context, all: bool) -> Vec<DataStatus> {
    let mut sets = match all {
        true => context
            .cache
            .stacks()
            .values()
            .flat_map(|entry| data::sets(&entry.stack))
            .collect(),
        false => protected_sets(context),
    };
    sets.retain(|set| all || set.protection.standby() > 0 || set.protection.backup().is_some());
    sets.into_iter().map(|set| status(context, set)).collect()
}

fn status(context: &Context, set: DataSet) -> DataStatus {
    let (snapshot, terms, now) = (context.snapshot(), context.cache.terms(), now());
    let (term, backup) = (terms.of(&set), set.protection.backup());
    let mut problems = Vec::new();
    if set.protection.standby() > 0 {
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
        automatic_failover: set.protection.is_automatic(),
        copies: copies.collect(),
        backup_age_ms: state.and_then(|state| Some((now - state.succeeded?).max(0))),
        repository: backup.map(|backup| backup.repository),
        problems: described.collect(),
    };
    DataStatus {
        set,
        info,
        problems,
    }
}
