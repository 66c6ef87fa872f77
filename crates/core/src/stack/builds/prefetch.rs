//! Which builds a node copies before a rollout reaches its task, so that the rollout waits for one transfer only.

use wharfie_compose::model::ImageBuild;

use crate::NodeId;
use crate::cluster::snapshot::StackEntry;
use crate::model::names;
use crate::model::rollout_state::Phase;

/// Number of tasks whose nodes copy ahead. More would share the source's link with the task that is waited for.
const TASKS_AHEAD: usize = 2;

/// The builds that the rollouts of a stack need on a node next, each with the name of its image.
pub fn needed_next<'a>(
    entry: &'a StackEntry,
    me: &'a NodeId,
) -> impl Iterator<Item = (String, &'a ImageBuild)> {
    let project = &entry.stack.project;
    entry
        .assignments
        .iter()
        .filter_map(move |(name, assignment)| {
            let rollout = assignment.rollout.as_ref()?;
            if rollout.phase != Phase::Updating || rollout.updated.is_empty() {
                return None;
            }
            let tasks = assignment.tasks.iter();
            let outdated = tasks.filter(|(number, _)| rollout.outdated_version(**number).is_some());
            let is_next = outdated.take(TASKS_AHEAD).any(|(_, node)| node == me);
            let build = project.builds.get(name)?;
            let image = names::image(project, project.any_service(name)?);
            (is_next && !build.fingerprint.is_empty()).then_some((image, build))
        })
}
