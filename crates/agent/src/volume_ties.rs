//! Ties of local volumes: the objects that say which node has a volume.

use std::collections::BTreeSet;

use tracing::warn;
use wharfie_cluster::Record;
use wharfie_compose::model::Project;
use wharfie_core::protection::is_tie_of_path;
use wharfie_core::protection::tie_name;
use wharfie_core::volumes::{GIVEN_UP, UsedVolumes};
use wharfie_core::{Intent, labels};

use crate::context::{Context, Puts};
use crate::error::AgentError;
use crate::kinds::{TERM, VOLUME, VolumePlace};

/// Id of the node that has a volume, if that is known.
pub(crate) fn tied_to(context: &Context, volume: &str) -> Option<String> {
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
    for term in context.cache.terms().0.values() {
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
    home: String,
) -> UsedVolumes {
    let ties = context.cache.volumes();
    let own = ties
        .iter()
        .filter(|(name, tie)| is_of_stack(name, Some(&tie.stack), stack, project));
    let own = own.map(|(name, tie)| (name.clone(), tie.node.clone()));
    UsedVolumes::new(project, own.collect(), home)
}

/// Deletes the ties of the volumes that a `down -v` has removed. Returns a warning for each volume that is left.
pub(crate) async fn untie_removed(
    context: &Context,
    stack: &str,
    intent: &Intent,
    project: Option<&Project>,
) -> Vec<String> {
    let removes_volumes = matches!(intent, Intent::Down { options, .. } if options.volumes);
    if !removes_volumes || !intent.removes_stack() {
        return Vec::new();
    }
    let mut ties = (*context.cache.volumes()).clone();
    ties.retain(|name, tie| is_of_stack(name, Some(&tie.stack), stack, project));
    let mut warnings = Vec::new();
    let nodes = match context.is_alone() && ties.is_empty() {
        true => Vec::new(),
        false => context.list_volumes().await,
    };
    for (node, volumes) in nodes {
        let (at, is_tied) = (&node.name, |tie: &VolumePlace| tie.node == node.id);
        let Some(volumes) = volumes else {
            let tied = ties
                .extract_if(.., |_, tie| is_tied(tie))
                .map(|(name, _)| name);
            let mut names: BTreeSet<String> = tied.collect();
            let report = context.nodes.report_of(&node).unwrap_or_default();
            let reported = report.volumes.iter().flat_map(|all| all.iter());
            names.extend(
                reported
                    .filter(|name| is_of_stack(name, None, stack, project))
                    .cloned(),
            );
            warnings.extend(names.iter().map(|name| format!(
                "volume {name} stays on {at}, which does not answer, also when that is back: then run `wharfie volume rm --node {at} {name}`"
            )));
            if report
                .containers
                .iter()
                .any(|c| c.project == stack && c.anonymous.is_some())
            {
                warnings.push(format!(
                    "the anonymous volumes of {stack} stay on {at}, which does not answer"
                ));
            }
            continue;
        };
        for volume in volumes {
            let name = &volume.name;
            if is_of_stack(name, volume.labels.get(labels::PROJECT), stack, project) {
                let was_used = ties.get(name).is_some_and(is_tied) && ties.remove(name).is_some();
                if !was_used {
                    warnings.push(format!(
                        "volume {name} stays on {at}, where the stack has not used it. The next `up` would: `wharfie volume rm --node {at} {name}` removes it"
                    ));
                } else if !volume.labels.contains_key(labels::DIRECTORY) {
                    // The plan names those that stand for a directory.
                    warnings.push(format!(
                        "volume {name} stays on {at}, since the stack has not created it"
                    ));
                }
            }
        }
    }
    if let Err(e) = untie(context, ties.into_keys().collect(), "down").await {
        warn!(stack, "{}", e.text());
    }
    warnings
}
