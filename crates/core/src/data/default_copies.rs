//! The standby copy that data gets without a setting.
//!
//! It must change nothing for the services. So its sets are apart from those of snapshots and backups, its primary asks no voters,
//! and neither a start, a move nor a drain waits for it. It counts only once a user promotes it.

use std::collections::BTreeSet;
use std::path::Path;

use wharfie_compose::model::{MountKind, Project, Service};
use wharfie_compose::units::format_duration;

use super::check::is_too_long;
use super::sets::{DataSet, members_of, sets, sets_with, written_paths};
use super::{Problem, Term, Terms, content};
use crate::model::condition::Code;
use crate::model::desired::Stack;
use crate::model::protection::{DEFAULT_COPIES, has_default_copies, is_path};

/// Default copies fill no disk beyond this share.
pub const MAX_DISK_PERCENT: u64 = 80;
/// They are removed from a disk that is fuller than this.
pub const GIVE_WAY_PERCENT: u64 = 85;

fn is_of_project(project: &Project, path: &str) -> bool {
    project.working_dir.is_absolute() && Path::new(path).starts_with(&project.working_dir)
}

fn project_paths<'s>(project: &Project, service: &'s Service) -> Vec<&'s String> {
    let mut paths = written_paths(project, service);
    paths.retain(|path| is_of_project(project, path) && !is_too_long(path));
    paths
}

/// The sets that would get a default copy, if the stack had them.
fn candidates(stack: &Stack) -> Vec<DataSet> {
    let mut decided = sets(stack);
    decided.retain(|set| set.protection.has("standby") || !set.btrfs.is_empty());
    let mut all = sets_with(stack, project_paths);
    all.retain(|set| {
        !set.protection.has("standby") && !decided.iter().any(|other| set.shares_data(other))
    });
    for set in &mut all {
        set.protection = set.protection.of_default_copy();
    }
    all
}

/// The sets of a stack that get a default copy.
#[must_use]
pub fn default_sets(stack: &Stack) -> Vec<DataSet> {
    if has_default_copies(&stack.project) {
        candidates(stack)
    } else {
        Vec::new()
    }
}

fn with_all_services(project: &Project) -> Stack {
    Stack {
        project: project.clone(),
        active: project.services.keys().cloned().collect(),
        ..Stack::default()
    }
}

/// Notes in a project whether its data gets default copies. A stack of an earlier version has none until then.
pub(crate) fn resolve(project: &mut Project) {
    let mut mounts = project.services.values().flat_map(|s| &s.volumes);
    let may_have_data = mounts.any(|m| matches!(m.kind, MountKind::Volume | MountKind::Bind));
    if may_have_data && !candidates(&with_all_services(project)).is_empty() {
        let key = DEFAULT_COPIES.to_owned();
        project.extensions.insert(key, true.into());
    } else {
        project.extensions.remove(DEFAULT_COPIES);
    }
}

/// Says which data of a project gets a default copy, and which is left out.
#[must_use]
pub fn describe(project: &Project) -> Vec<String> {
    let stack = with_all_services(project);
    let copied = candidates(&stack);
    let mut lines = Vec::from_iter(copied.iter().map(|set| {
        let every = format_duration(set.protection.every() * 1_000_000);
        let members = set.members.join(" and ");
        format!("{members}: a standby copy every {every} by default; `standby: 0` turns it off")
    }));
    for set in sets_with(&stack, written_paths) {
        if set.protection.has("standby") {
            continue;
        }
        let is_copied = |member: &str| copied.iter().any(|c| DataSet::overlaps(&c.members, member));
        for member in set.members.iter().filter(|member| !is_copied(member)) {
            let why = if is_path(member) && !is_of_project(project, member) {
                "it is outside of the project"
            } else if !set.btrfs.is_empty() {
                "it is on btrfs, or used with a volume that is"
            } else {
                continue;
            };
            lines.push(format!(
                "{member} gets no standby copy, since {why}; `standby: 1` in `x-wharfie` of its service copies it"
            ));
        }
    }
    lines
}

/// The local volumes and the paths to which the services of a set write, and which its default copy lacks.
#[must_use]
pub fn left_out(project: &Project, set: &DataSet) -> BTreeSet<String> {
    let services = set
        .services
        .iter()
        .filter_map(|name| project.any_service(name));
    let mut all = BTreeSet::new();
    for service in services {
        all.extend(
            members_of(project, service)
                .into_iter()
                .filter(|member| !is_path(member)),
        );
        all.extend(written_paths(project, service).into_iter().cloned());
    }
    all.retain(|member| !DataSet::overlaps(&set.members, member));
    all
}

/// Whether the lineage of a default copy has to end. `copied` are the sets of all stacks that get standby copies.
pub(super) fn is_obsolete(term: &Term, stack: Option<&Stack>, copied: &[DataSet]) -> bool {
    let is_ours = |member: &String| !is_path(member) && term.members.contains(member);
    let mut others = copied.iter().filter(|set| set.stack != term.stack);
    match stack {
        Some(stack) => {
            !default_sets(stack).iter().any(|set| term.is_of(set))
                || others.any(|set| !set.protection.is_default() && set.members.iter().any(is_ours))
        }
        // After `down`, a user may remove the project's directories, or bring it up on another node.
        None => {
            term.members.iter().any(|member| is_path(member))
                || others.any(|set| set.members.iter().any(is_ours))
        }
    }
}

/// The problem of a set that gets no default copy, because another stack copies one of its volumes without the rest.
#[must_use]
pub fn conflict(set: &DataSet, terms: &Terms) -> Option<Problem> {
    let of_other = |member: &String| {
        let mut all = terms.with(&set.stack, member);
        all.find(|term| term.stack != set.stack)
            .map(|term| term.stack.clone())
    };
    let mut members = set.members.iter();
    let (shared, other) = members.find_map(|member| Some((member, of_other(member)?)))?;
    let left = set.members.iter().filter(|m| of_other(m).is_none());
    let left = Vec::from_iter(left.map(String::as_str));
    (!left.is_empty()).then(|| Problem {
        code: Code::StandbyIncomplete,
        text: format!(
            "there is no standby copy of {}: it is used with {shared}, which stack {other} copies",
            left.join(" and ")
        ),
        fix: format!(
            "in `x-wharfie`, `standby: 0` for {shared} in stack {other} lets this stack copy both. Here, `backup` protects it instead, and `standby: 0` does without a copy"
        ),
    })
}

/// Whether a member is another directory than at the last copy, or has lost all files.
#[must_use]
pub fn has_lost_files(before: Option<content::Content>, found: content::Content) -> bool {
    let known = content::Known {
        copied: before,
        ..content::Known::default()
    };
    known.change(found).is_some()
}
