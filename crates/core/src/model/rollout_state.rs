//! The progress of a rollout, as it is stored.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use wharfie_compose::model::Service;
use wharfie_time::Millis;

use crate::model::deploy_defaults::route_ports;
use crate::model::desired::Stack;

/// Progress of a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    /// Versions that tasks run which are not updated yet. The first is the last version that all
    /// tasks ran. There are more if the service changed again before all tasks were updated. Empty
    /// once the rollout is over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub before: Vec<Version>,
    /// Revision that the tasks come from; the latest if there are several.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from: String,
    /// Revision that the tasks are updated to ([`crate::model::services::revision`]).
    pub revision: String,
    /// Tasks that should run that revision by now. Empty once the rollout is over: all tasks
    /// should.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub updated: BTreeSet<u32>,
    /// Updated tasks that the next ones wait for: those that were updated last.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub group: BTreeSet<u32>,
    /// Tasks whose nodes keep the replaced container running, until the new one has passed `monitor`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub keeps_previous: BTreeSet<u32>,
    /// Tasks that have moved to another node and start there at their old version, so that it can take over if the new one fails.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub moved: BTreeSet<u32>,
    /// Updated tasks that the rollout no longer waits for: their node was away for too long.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub skipped: BTreeSet<u32>,
    /// Updated tasks that are known to have failed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<u32>,
    /// State.
    pub phase: Phase,
    /// Why the rollout restores the former revision, if it does. Also set while a rollback is
    /// paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back: Option<String>,
    /// The stack to restore, until the desired state is observed to match it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Box<Stack>>,
    /// When the rollout began, in milliseconds since 1970.
    pub began: Millis,
    /// When tasks were last updated, in milliseconds since 1970.
    pub stepped: Millis,
    /// How far the check of its requests has come, if the service has one.
    #[serde(default, skip_serializing_if = "Trial::is_first")]
    pub trial: Trial,
}

/// The stages of a rollout whose requests are checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trial {
    /// The first tasks are watched. They are the canary, if there is one.
    #[default]
    First,
    /// They have passed.
    Later,
    /// The new version is clearly worse. If the rollout goes on, it is not judged again.
    Failed,
}

impl Trial {
    fn is_first(&self) -> bool {
        *self == Self::First
    }
}

/// A definition of a service that some of its tasks still run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Version {
    /// Revision of the service.
    pub revision: String,
    /// A stack that contains only this service and what it refers to.
    pub stack: Box<Stack>,
    /// Tasks that run this version. Tasks that no version lists run the last version that all tasks
    /// ran: the first in the list or, during a rollback, the restored one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tasks: BTreeSet<u32>,
}

/// State of a rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schemas", schemars(rename = "RolloutPhase"))]
#[serde(rename_all = "kebab-case", tag = "is", content = "why")]
pub enum Phase {
    /// Tasks are being updated.
    Updating,
    /// The rollout waits for a user, for this reason.
    Paused(String),
    /// The former revision is being restored, for this reason.
    RollingBack(String),
    /// All tasks were updated.
    Completed,
    /// The former revision is back, for this reason.
    RolledBack(String),
}

impl Phase {
    /// Whether tasks are being replaced, in either direction.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        matches!(self, Self::Updating | Self::RollingBack(_))
    }
}

impl Rollout {
    /// Whether this rollout took the place of an earlier one to `revision`. A rollback of the
    /// earlier one does not count.
    #[must_use]
    pub fn replaces(&self, revision: &str) -> bool {
        let back = self.back.is_some() || matches!(self.phase, Phase::RolledBack(_));
        self.revision != revision && !back
    }

    /// Whether the rollout is over: all tasks should run one revision.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.phase, Phase::Completed | Phase::RolledBack(_))
    }

    /// The definitions of its service, or of a sidecar, that tasks may have apart from the stack's. Each comes with the revision
    /// of the service.
    pub fn other_definitions<'r>(
        &'r self,
        name: &str,
    ) -> impl Iterator<Item = (&'r str, &'r Service)> {
        let before = self
            .before
            .iter()
            .map(|version| (&version.revision, &version.stack));
        let restored = self.restore.iter().map(|stack| (&self.revision, stack));
        before.chain(restored).filter_map(move |(revision, stack)| {
            Some((revision.as_str(), stack.project.any_service(name)?))
        })
    }

    /// Whether it leads to a definition whose routes have none of their former ports.
    #[must_use]
    pub fn changes_port(&self, service: &Service) -> bool {
        self.back.is_none()
            && self.other_definitions(&service.name).any(|(_, other)| {
                let former = route_ports(other);
                !former.is_empty()
                    && route_ports(service)
                        .iter()
                        .all(|port| !former.contains(port))
            })
    }

    /// The version that a task still runs; `None` if the task was updated.
    #[must_use]
    pub fn outdated_version(&self, number: u32) -> Option<&Version> {
        if self.is_over() || self.updated.contains(&number) {
            return None;
        }
        let mut versions = self.before.iter();
        let of = versions.find(|v| v.tasks.contains(&number));
        let whole = || {
            if self.back.is_none() {
                self.before.first()
            } else {
                None
            }
        };
        of.or_else(whole)
    }
}
