//! Restart policies: whether a container that ended is started again.

use wharfie_compose::model::{Project, Service};

use crate::model::deploy_defaults::has_defaults;
use crate::model::extension::{self, Heal};
use crate::stack::needs::is_started_by_agent;

/// When a container that has ended is started again (compose-spec `restart` and
/// `deploy.restart_policy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// `x-wharfie.heal: never`: its containers are updated, and otherwise left alone.
    HandsOff,
    /// `restart: "no"`, `condition: none`: it is never started again, however it ended.
    Never,
    /// No policy. A container that exits stays stopped; one that was killed from outside is started again.
    Unset,
    /// `on-failure`, with the number of attempts after which the Engine gives up.
    OnFailure(Option<u64>),
    /// `on-failure` with a number of attempts, if the agent starts the containers instead of the Engine.
    Attempts(u64),
    /// `always`, `unless-stopped`, `condition: any`.
    Always,
}

impl std::fmt::Display for Policy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::HandsOff => f.write_str("heal: never"),
            Self::Never | Self::Unset => f.write_str("restart: no"),
            Self::OnFailure(Some(limit)) | Self::Attempts(limit) => {
                write!(f, "restart: on-failure:{limit}")
            }
            Self::OnFailure(None) => f.write_str("restart: on-failure"),
            Self::Always => f.write_str("restart: always"),
        }
    }
}

impl Policy {
    /// The policy of a service in its project: `x-wharfie.heal` over what the service says, and that over its defaults.
    #[must_use]
    pub fn within(project: &Project, service: &Service) -> Self {
        match extension::heal(project, service) {
            Heal::Auto => match Self::of(service) {
                Self::OnFailure(Some(limit)) if is_started_by_agent(project, service) => {
                    Self::Attempts(limit)
                }
                Self::Unset if has_defaults(service) => Self::OnFailure(None),
                policy => policy,
            },
            Heal::Always => Self::Always,
            Heal::Never => Self::HandsOff,
        }
    }

    /// The policy of a service; `deploy.restart_policy` counts where `restart` is not given, as in
    /// docker compose.
    #[must_use]
    pub fn of(service: &Service) -> Self {
        let (name, count) = service
            .restart
            .split_once(':')
            .unwrap_or((&service.restart, ""));
        match name {
            "" => {}
            "always" | "unless-stopped" => return Self::Always,
            "on-failure" => return Self::OnFailure(count.parse().ok()),
            _ => return Self::Never,
        }
        let deploy = service.deploy.as_deref();
        match deploy.and_then(|d| d.restart_policy.as_ref()) {
            None => Self::Unset,
            Some(p) => match p.condition.as_str() {
                "none" => Self::Never,
                "on-failure" => Self::OnFailure(p.max_attempts),
                _ => Self::Always,
            },
        }
    }

    /// Whether it restarts containers that fail.
    #[must_use]
    pub fn restarts(self) -> bool {
        matches!(self, Self::OnFailure(_) | Self::Attempts(_) | Self::Always)
    }

    /// Whether a container stays as it is after it exited by itself with `code`, and after this number of restarts.
    #[must_use]
    pub fn accepts(self, code: i64, restarts: u32) -> bool {
        match self {
            Self::HandsOff | Self::Never | Self::Unset => true,
            // The Engine restarts the container up to the limit. If the container is observed as ended, the limit is
            // reached.
            Self::OnFailure(limit) => code == 0 || limit.is_some(),
            Self::Attempts(limit) => code == 0 || u64::from(restarts) >= limit,
            Self::Always => false,
        }
    }
}
