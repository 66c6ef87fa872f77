//! What the command line and the dashboard choose and say when they change the data of a volume.

use wharfie_core::data::describe_age;
use wharfie_core::support::shell::quote;

use crate::data::{BackupSheet, DataSetInfo, SnapshotInfo};
use crate::{Fault, Node, nodes};

/// The start of a data set on a standby.
#[derive(Debug)]
pub struct Promotion<'n> {
    /// The node that takes over.
    pub to: &'n Node,
    /// What is lost, and what the user has to make sure of.
    pub lines: Vec<String>,
}

/// Plans a promotion on the node `to`, or on the one with the latest copy.
///
/// # Errors
/// There is no such copy.
pub fn plan_promotion<'n>(
    set: &DataSetInfo,
    volume: &str,
    all: &'n [Node],
    to: Option<&str>,
) -> Result<Promotion<'n>, Fault> {
    if set.standby == 0 {
        return Err(Fault::failed(format!("{volume} has no standby copies"))
            .help("a default copy begins five minutes after `up`; `x-wharfie: {standby: 1}` asks for one at once"));
    }
    let missing = |what: String| {
        let reasons = String::from_iter(set.problems.iter().map(|p| format!("; {}", p.text)));
        Fault::failed(what + &reasons).help("`wharfie volume ls` shows the copies")
    };
    let latest = set.copies.iter().find(|copy| copy.reachable);
    let to = to.or(latest.map(|copy| copy.node.as_str()));
    let to = to.ok_or_else(|| missing(format!("no node that is up has a copy of {volume}")))?;
    let to = nodes::find(all, to)?;
    let members = set.copied_members();
    let start = format!("Start {} on {}", members.join(" and "), to.name);
    if to.id == set.node {
        let lines = vec![format!(
            "{start} with the data there. Make sure that no standby has taken over."
        )];
        return Ok(Promotion { to, lines });
    }
    let copy = set.copies.iter().find(|copy| copy.node == to.name);
    let copy = copy.ok_or_else(|| missing(format!("node {} has no copy of {volume}", to.name)))?;
    let age = describe_age(copy.age_ms);
    let mut lines = vec![format!(
        "{start}, from a copy that is {age} old. Later writes are missing there."
    )];
    // Even with `failover: auto`, a primary that holds the volume has no fence.
    if let Some(primary) = all.iter().find(|node| node.id == set.node) {
        if !primary.may_answer() {
            lines.push(format!("Make sure that {} is switched off: if it is only cut off, or its agent is stopped, its containers may still write.", primary.name));
        } else if primary.report.iter().any(|r| r.engine_away.is_some()) {
            lines.push(format!("Make sure that the containers on {} have ended: they may outlive their Engine, and still write.", primary.name));
        }
    }
    Ok(Promotion { to, lines })
}

/// Says what a restore of `subject` does, in its place or `to` a new volume.
#[must_use]
pub fn describe_restore(subject: &str, copy: &SnapshotInfo, to: Option<&str>, now: i64) -> String {
    let copy = format!(
        "{}, which is {} old",
        copy.label(),
        describe_age(now - copy.taken)
    );
    match to {
        Some(to) => format!("Create volume {to} with {subject} from {copy}."),
        None => format!("Replace {subject} with {copy}. Any present data is kept as a snapshot."),
    }
}

/// The text that tells somebody without this cluster how to restore a stack.
#[must_use]
pub fn restore_sheet(
    stack: &str,
    repositories: &[String],
    made: &BackupSheet,
    key: Option<&str>,
) -> Vec<String> {
    let mut lines = vec![
        format!(
            "# How to restore stack {stack}. Keep this outside the cluster: it opens all of the stack's data."
        ),
        "# On a new host with Docker, wharfie and restic, run:".to_owned(),
        format!("export RESTIC_PASSWORD={}", quote(&made.password)),
    ];
    let variables = made.environment.iter();
    lines.extend(variables.map(|(name, value)| format!("export {name}={}", quote(value))));
    lines.push(match key {
        Some(key) => format!("echo {key} > recovery.key"),
        None => "# The cluster's recovery key was printed when it was created. Keep it with this sheet, as recovery.key.\n# If it is lost, `wharfie secret recovery-key --replace` makes one for the later backups.".to_owned(),
    });
    for (number, repository) in repositories.iter().enumerate() {
        lines.push(match number {
            0 => format!(
                "wharfie -p {stack} restore {} --key recovery.key",
                quote(repository)
            ),
            _ => {
                format!("# For each volume in {repository}: wharfie volume restore --backup VOLUME")
            }
        });
    }
    lines.push("# That is a drill, which changes nothing in the repository. If the old cluster is gone, add --take-over.".to_owned());
    lines
}
