//! How fast a rollout goes, and how it reacts to failures (compose-spec, `deploy.update_config` and
//! `deploy.rollback_config`).

use wharfie_compose::model::{Deploy, Duration, UpdateConfig};
use wharfie_time::Millis;

use crate::model::deploy_defaults::DeployDefaults;
use crate::model::desired::Stack;
use crate::model::pod;
use crate::model::rollout_state::{Rollout, Trial};
use crate::model::traffic::TrafficCheck;

/// How long a task's node may be away before the rollout stops waiting for the task.
pub(super) const AWAY_TIMEOUT_MS: Millis = 60_000;

/// How long after an update a node may still report a task's error from before.
pub(crate) const REPORT_GRACE_MS: Millis = 5_000;

/// A stack and its assignments arrive one after the other, but within this time.
pub(super) const SYNC_TIMEOUT_MS: Millis = 10_000;

/// A rollout waits while a node keeps this many replaced containers of a service. They take memory and addresses.
pub(super) const MAX_PREVIOUS_PER_NODE: usize = 3;

/// How long the end of a rollout waits for the removal of replaced containers.
pub(super) const REMOVAL_TIMEOUT_MS: Millis = 300_000;

/// How long an updated task is monitored by default.
pub const DEFAULT_MONITOR_MS: Millis = 5_000;

/// What happens if too many tasks fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureAction {
    Continue,
    Pause,
    /// A pause in place of the default rollback: the old version may not be able to read what the new one has written.
    PauseForData,
    Rollback,
}

/// The parsed `update_config` or `rollback_config` of a service.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct UpdatePolicy {
    /// Number of tasks that are updated at a time.
    pub(super) parallelism: usize,
    /// Time from when a task is healthy to the update of the next.
    pub(super) delay: Millis,
    /// How long a task has to stay healthy before it counts as updated.
    pub(super) monitor: Millis,
    /// Fraction of the tasks that may fail.
    pub(super) ratio: f32,
    /// What happens if more of them fail.
    pub(super) action: FailureAction,
    /// Set if requests judge the new version.
    pub(super) check: Option<TrafficCheck>,
    /// Whether the nodes keep replaced containers during `monitor`.
    pub(super) keeps_previous: bool,
    /// Whether the next tasks need not wait for the `monitor` of a task whose replaced container still runs.
    pub(super) goes_ahead: bool,
}

/// Whether an automatic update has changed the image of a service, or of one of its sidecars, between two versions.
fn is_automatic_update(before: &Stack, after: &Stack, service: &str) -> bool {
    pod::members(&after.project, service).any(|name| {
        let old = before.project.builds.get(name);
        let new = after.project.builds.get(name);
        new.is_some_and(|new| {
            !new.updated_from.is_empty() && old.is_none_or(|old| old.id != new.id)
        })
    })
}

/// Whether nobody watches a change of a service: an automatic update, or a new commit. It needs a rollout, so that it
/// can be rolled back. That of a service which has to complete would fail when it does.
pub(super) fn is_unattended(before: &Stack, after: &Stack, service: &str) -> bool {
    let commit = |stack: &Stack| stack.origin.as_ref().map(|origin| origin.latest.seen);
    !after.project.is_one_shot(service)
        && (commit(before) < commit(after) || is_automatic_update(before, after, service))
}

impl UpdatePolicy {
    /// The policy of a rollout. For a rollback, this is the `rollback_config` of the definition
    /// that it leaves, since that is where the author of a failing update writes it; or else that
    /// of the definition that it restores. `has_written` says that a task has data in an anonymous volume.
    pub(super) fn of(stack: &Stack, service: &str, rollout: &Rollout, has_written: bool) -> Self {
        fn deploy<'a>(stack: &'a Stack, service: &str) -> Option<&'a Deploy> {
            stack.project.any_service(service)?.deploy.as_deref()
        }
        let desired = deploy(stack, service);
        if rollout.back.is_none() {
            let config = desired.and_then(|d| d.update_config.as_ref());
            let runs_commit = stack
                .origin
                .as_ref()
                .is_some_and(|origin| origin.running.is_some());
            let is_update = rollout
                .before
                .first()
                .is_some_and(|former| is_automatic_update(&former.stack, stack, service));
            let check = stack
                .project
                .any_service(service)
                .and_then(TrafficCheck::of);
            let has_action = config.is_some_and(|config| !config.failure_action.is_empty());
            let mut policy = Self {
                check,
                ..Self::from(config)
            };
            let defaults = stack
                .project
                .any_service(service)
                .and_then(DeployDefaults::of);
            policy.keeps_previous = defaults.as_ref().is_some_and(|d| d.starts_first);
            // A node runs `post_start` after the swap, and its next step would interrupt that.
            let mut definition = stack.project.any_service(service).into_iter();
            let has_hooks = definition.any(|service| !service.post_start.is_empty());
            policy.goes_ahead =
                check.is_none() && !has_hooks && config.is_none_or(|c| c.monitor == Duration(0));
            policy.action = match defaults {
                _ if is_update => FailureAction::Rollback,
                _ if has_action => policy.action,
                Some(defaults) if !defaults.rolls_back || has_written => {
                    FailureAction::PauseForData
                }
                None if !runs_commit && check.is_none() => FailureAction::Pause,
                _ => FailureAction::Rollback,
            };
            if let (Some(canary), Trial::First) = (check.and_then(|c| c.canary), rollout.trial) {
                policy.monitor = policy.monitor.max(canary.duration);
            }
            return policy;
        }
        let left = rollout.before.last();
        let left = left.and_then(|v| deploy(&v.stack, service));
        let mut configs = [left, desired].into_iter().flatten();
        let config = configs.find_map(|d| d.rollback_config.as_ref());
        let policy = Self::from(config);
        match policy.action {
            // There is no earlier version to roll back to.
            FailureAction::Rollback => Self {
                action: FailureAction::Pause,
                ..policy
            },
            _ => policy,
        }
    }
}

impl From<Option<&UpdateConfig>> for UpdatePolicy {
    fn from(config: Option<&UpdateConfig>) -> Self {
        let default = UpdateConfig::default();
        let config = config.unwrap_or(&default);
        let millis = |d: Duration| (d.0 / 1_000_000).max(0);
        Self {
            parallelism: match config.parallelism {
                None => 1,
                Some(0) => usize::MAX,
                Some(n) => usize::try_from(n).unwrap_or(usize::MAX),
            },
            delay: millis(config.delay),
            monitor: match config.monitor {
                Duration(0) => DEFAULT_MONITOR_MS,
                monitor => millis(monitor),
            },
            ratio: config.max_failure_ratio.0,
            action: match config.failure_action.as_str() {
                "continue" => FailureAction::Continue,
                "rollback" => FailureAction::Rollback,
                _ => FailureAction::Pause,
            },
            check: None,
            keeps_previous: false,
            goes_ahead: false,
        }
    }
}
