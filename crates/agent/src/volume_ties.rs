//! Ties of local volumes: the objects that say which node has a volume.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_api::Node;
use wharfie_cluster::Record;
use wharfie_compose::model::Project;
use wharfie_core::model::labels;
use wharfie_core::model::protection::is_tie_of_path;
use wharfie_core::model::protection::tie_name;
use wharfie_core::stack::reconcile::DownOptions;
use wharfie_core::stack::schedule::is_shared_volume;
use wharfie_core::stack::volumes::{GIVEN_UP, UsedVolumes};
use wharfie_core::support::shell::quote;
use wharfie_core::{Intent, NodeId};

use crate::context::{Context, Puts};
use crate::error::AgentError;
use crate::kinds::{TERM, VOLUME, VolumePlace};

/// Id of the node that has a volume, if that is known.
pub(crate) fn tied_to(context: &Context, volume: &str) -> Option<NodeId> {
    let volumes = context.cache.volumes();
    volumes
        .get(volume)
        .map(|v| v.node.clone())
        .filter(|node| node != GIVEN_UP)
}

/// The deletions of all terms of a lineage.
pub(crate) fn end_lineage(context: &Context, lineage: &str) -> Puts {
    let terms = context.cache.objects.of(&TERM);
    let own = terms.iter().filter(|(_, term)| term.lineage == lineage);
    own.map(|(key, _)| TERM.delete(key)).collect()
}

/// Writes which nodes have volumes. Without a place, the tie is deleted. A volume that is removed or given up has no
/// standby copies any more.
pub(crate) async fn tie(
    context: &Context,
    ties: Vec<(String, Option<VolumePlace>)>,
    note: &'static str,
) -> Result<Vec<Record>, AgentError> {
    if ties.is_empty() {
        return Ok(Vec::new());
    }
    let mut puts = Puts::new();
    for term in context.cache.all_terms().0.values() {
        let mut gone = ties
            .iter()
            .filter(|(_, place)| place.as_ref().is_none_or(|place| place.node == GIVEN_UP));
        if gone.any(|(name, _)| {
            term.members
                .iter()
                .any(|member| tie_name(&term.stack, member) == *name)
        }) {
            puts.extend(end_lineage(context, &term.lineage));
        }
    }
    puts.extend(
        ties.into_iter()
            .map(|(name, place)| VOLUME.put_or_delete(name, place.as_ref())),
    );
    let records = context.put_cached(puts, note).await?;
    context.notify.place_stacks();
    Ok(records)
}

/// Deletes the ties of volumes.
pub(crate) async fn untie(
    context: &Context,
    names: Vec<String>,
    note: &'static str,
) -> Result<(), AgentError> {
    let known = context.cache.volumes();
    let names = names.into_iter().filter(|n| known.contains_key(n));
    let ties = names.map(|n| (n, None)).collect();
    context.nodes.send_records(tie(context, ties, note).await?);
    Ok(())
}

/// Whether a volume is one that `down -v` of a stack is about.
fn is_of_stack(
    volume: &str,
    owner: Option<&String>,
    stack: &str,
    project: Option<&Project>,
) -> bool {
    let defined = project.and_then(|p| p.volumes.values().find(|v| v.name == volume));
    // The tie of a path stays, like its files.
    !is_tie_of_path(volume)
        && defined.map_or(owner.is_some_and(|owner| owner == stack), |v| !v.external)
}

/// The copies of its volumes that a stack has used. `home` is the node for those without a tie.
pub(crate) fn used_volumes(
    context: &Context,
    stack: &str,
    project: Option<&Project>,
    home: NodeId,
) -> UsedVolumes {
    let ties = context.cache.volumes();
    let own = ties
        .iter()
        .filter(|(name, tie)| is_of_stack(name, Some(&tie.stack), stack, project));
    let own = own.map(|(name, tie)| (name.clone(), tie.node.clone()));
    UsedVolumes::new(project, own.collect(), home)
}

/// The volumes of a stack that a node had when it last reported. Those that all nodes share lose no data with it.
fn reported_volumes(
    context: &Context,
    node: &Node,
    stack: &str,
    project: Option<&Project>,
) -> BTreeSet<String> {
    let report = context.nodes.report_of(node).unwrap_or_default();
    let ties = context.cache.volumes();
    let is_shared = |name: &String| {
        let mut volumes = project.iter().flat_map(|p| p.volumes.values());
        volumes.any(|volume| volume.name == *name && is_shared_volume(volume))
    };
    let names = report.volumes.iter().flat_map(|all| all.iter());
    let own = names.filter(|name| {
        let owner = ties.get(*name).map(|tie| &tie.stack);
        is_of_stack(name, owner, stack, project) && !is_shared(name)
    });
    own.cloned().collect()
}

/// Describes the anonymous volumes on a node that a `down -v` is about.
fn anonymous_volumes(
    context: &Context,
    node: &Node,
    stack: &str,
    options: &DownOptions,
) -> impl Iterator<Item = String> + use<> {
    let report = context.nodes.report_of(node).unwrap_or_default();
    let reported = report.containers.iter();
    let reported = reported.filter(|c| c.project == stack && c.is_task() && c.anonymous.is_some());
    let mut services: BTreeSet<String> = reported.map(|c| c.service.clone()).collect();
    // The assignments outlive the report.
    let entry = context.cache.stack(stack).unwrap_or_default();
    for (service, assignment) in entry.assignments.iter() {
        let mut anchored = assignment.anchored.iter();
        if anchored.any(|number| assignment.tasks.get(number) == Some(&node.id)) {
            services.insert(service.clone());
        }
    }
    services.retain(|service| options.includes(service));
    services
        .into_iter()
        .map(|service| format!("the anonymous volumes of {service}"))
}

/// The volumes that a `down -v` cannot remove, by the names of their nodes.
#[derive(Default)]
struct Missed(BTreeMap<String, Vec<String>>);

impl Missed {
    fn add(&mut self, node: &Node, volumes: impl Iterator<Item = String>) {
        for volume in volumes {
            self.0
                .entry(node.name.to_string())
                .or_default()
                .push(volume);
        }
    }

    /// Fails if there are any. `outcome` says what the command has done.
    fn check(&self, outcome: &str) -> Result<(), AgentError> {
        let Some(first) = self.0.keys().next() else {
            return Ok(());
        };
        let each = self.0.iter().map(|(node, volumes)| {
            let volumes = volumes.join(" and ");
            format!("cannot remove {volumes} from node {node}, which does not answer")
        });
        Err(AgentError::failed(Vec::from_iter(each).join("; ")).help(format!(
            "{outcome}. Run the command again when {first} is back, or after `wharfie node rm {}` if it is lost for good",
            quote(first)
        )))
    }
}

/// Refuses a `down -v` while a node with data of the stack does not answer. A later `up` would find a part of the old data.
pub(crate) async fn check_removable(
    context: &Context,
    stack: &str,
    project: Option<&Project>,
    options: &DownOptions,
) -> Result<(), AgentError> {
    let mut missed = Missed::default();
    for (node, volumes) in context.list_volumes().await {
        if volumes.is_some() {
            continue;
        }
        if let Some(used) = &options.used_volumes
            && options.services.is_empty()
        {
            let reported = reported_volumes(context, &node, stack, project);
            let names = used.on(&node.id, &reported).into_iter();
            missed.add(&node, names.map(|name| format!("volume {name}")));
        }
        missed.add(&node, anonymous_volumes(context, &node, stack, options));
    }
    missed.check("nothing was removed; without -v, `down` works now and keeps all volumes")
}

/// Deletes the ties of the volumes that a `down -v` has removed. Returns a warning for each volume that it has spared.
///
/// # Errors
/// A node that may have some of the volumes does not answer.
pub(crate) async fn untie_removed(
    context: &Context,
    stack: &str,
    intent: &Intent,
    project: Option<&Project>,
) -> Result<Vec<String>, AgentError> {
    let options = match intent {
        Intent::Down { options, .. } if options.volumes => options,
        _ => return Ok(Vec::new()),
    };
    let mut ties = (*context.cache.volumes()).clone();
    ties.retain(|name, tie| {
        intent.removes_stack() && is_of_stack(name, Some(&tie.stack), stack, project)
    });
    let mut warnings = Vec::new();
    let mut missed = Missed::default();
    for (node, volumes) in context.list_volumes().await {
        let at = &node.name;
        let is_tied = |tie: &VolumePlace| tie.node == node.id;
        let Some(volumes) = volumes else {
            let mut names = BTreeSet::new();
            if intent.removes_stack() {
                names = reported_volumes(context, &node, stack, project);
            }
            // Without its tie, the next `up` would wait for a volume that was given up.
            let kept = ties.extract_if(.., |name, tie| {
                is_tied(tie) || tie.node == GIVEN_UP && names.contains(name)
            });
            let kept = Vec::from_iter(kept.map(|(name, _)| name));
            names.extend(kept);
            let named = names.iter().map(|name| format!("volume {name}"));
            missed.add(&node, named);
            missed.add(&node, anonymous_volumes(context, &node, stack, options));
            continue;
        };
        for volume in volumes {
            let name = &volume.name;
            let owner = volume.labels.get(labels::PROJECT);
            if !intent.removes_stack() || !is_of_stack(name, owner, stack, project) {
                continue;
            }
            let was_used = ties.get(name).is_some_and(is_tied) && ties.remove(name).is_some()
                || context.is_alone();
            let why = if !was_used {
                "where the stack has not used it"
            } else if volume.labels.contains_key(labels::DIRECTORY) {
                // The plan names those that stand for a directory.
                continue;
            } else {
                "since the stack has not created it"
            };
            warnings.push(format!(
                "volume {name} stays on {at}, {why}. The next `up` would use it: `wharfie volume rm --node {at} {name}` removes it"
            ));
        }
    }
    untie(context, ties.into_keys().collect(), "down").await?;
    missed.check("all else was removed")?;
    Ok(warnings)
}
