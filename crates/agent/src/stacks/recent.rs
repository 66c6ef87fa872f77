//! The last observation of a stack during a rollout. Each step wakes every node, though it changes the containers of few.

use std::time::Duration;

use tokio::time::Instant;
use wharfie_compose::model::Project;
use wharfie_core::Observed;

use crate::context::{Context, ReportChanges};

/// Age from which an observation is repeated, since an event may have been missed.
const MAX_AGE: Duration = Duration::from_secs(2);

/// The circumstances at the beginning of an observation.
#[derive(Debug)]
pub(crate) struct Basis {
    time: Instant,
    /// Includes all events of the Engine, and all plans that were executed.
    changes: ReportChanges,
    project: Project,
}

impl Basis {
    pub(super) fn now(context: &Context, project: &Project) -> Self {
        Self {
            time: Instant::now(),
            changes: *context.notify.reports.borrow(),
            project: project.clone(),
        }
    }
}

/// An observation that may be used again.
#[derive(Debug)]
pub(crate) struct RecentObservation {
    pub(super) basis: Basis,
    pub(super) seen: Observed,
}

impl RecentObservation {
    /// Whether a new observation would find the same.
    pub(super) fn holds_for(&self, later: &Basis) -> bool {
        later.time < self.basis.time + MAX_AGE
            && later.changes == self.basis.changes
            && later.project == self.basis.project
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_another_project_or_age_call_for_a_new_observation() {
        let start = Instant::now();
        let basis = |age, ends, name: &str| {
            let mut changes = ReportChanges::default();
            changes.ends = ends;
            let name = name.to_owned();
            let project = Project {
                name,
                ..Project::default()
            };
            Basis {
                time: start + age,
                changes,
                project,
            }
        };
        let recent = RecentObservation {
            basis: basis(Duration::ZERO, 0, "shop"),
            seen: Observed::default(),
        };
        assert!(recent.holds_for(&basis(MAX_AGE / 2, 0, "shop")));
        assert!(!recent.holds_for(&basis(MAX_AGE, 0, "shop")));
        assert!(!recent.holds_for(&basis(Duration::ZERO, 1, "shop")));
        assert!(!recent.holds_for(&basis(Duration::ZERO, 0, "blog")));
    }
}
