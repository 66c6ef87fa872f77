//! The containers that a command has not reached.

use wharfie_client::failure::Failure;
use wharfie_core::report::ReportedContainer;

use super::{Container, Control};

impl Control {
    /// Fails if a node that was skipped has tasks of a project which the command is meant for. `reached` are the project's
    /// containers on the other nodes: a task that has moved there is not missed.
    pub(crate) fn check_none_missed(
        &self,
        project: &str,
        reached: &[Container],
        is_meant: impl Fn(&ReportedContainer) -> bool,
    ) -> Result<(), Failure> {
        let has_moved = |c: &ReportedContainer| {
            let mut tasks = reached.iter().filter(|other| other.is_task());
            tasks.any(|other| other.service == c.service && other.number == c.number)
        };
        let mut missed = Vec::new();
        for node in self.places.iter().flat_map(|places| places.skipped()) {
            let containers = node.report.iter().flat_map(|report| &report.containers);
            let tasks = containers
                .filter(|c| c.project == project && c.is_task() && is_meant(c) && !has_moved(c));
            missed.extend(tasks.map(|c| format!("{} on node {}", c.name, node.name)));
        }
        if missed.is_empty() || self.dry_run {
            return Ok(());
        }
        let what = format!("the command has not reached {}", missed.join(", "));
        Err(Failure::failed(what).help("run it again when the node is back"))
    }
}
