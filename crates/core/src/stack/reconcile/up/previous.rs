//! Containers that a rollout has replaced and keeps running, so that a new version which fails soon costs no outage.
//!
//! Such a container gets requests only while its successor cannot take them. A rollback gives it its name back.

use wharfie_compose::model::Service;

use super::Planner;
use crate::model::observed::{Container, State};
use crate::model::plan::Swap;
use crate::model::reason::{Cause, Reason};

impl<'a> Planner<'a> {
    /// Whether the rollout of a service asks for the previous container of a task.
    fn keeps_previous(&self, service: &str, number: u32) -> bool {
        let mut local = self.options.local_tasks.iter();
        local.any(|local| local.is_here(service, number) && local.keeps_previous(service, number))
    }

    fn is_needed(&self, previous: &Container) -> bool {
        let mut networks = previous.networks.keys();
        previous.state == State::Running
            && self.keeps_previous(&previous.service, previous.number)
            && !networks.any(|name| self.changed_networks.contains(name.as_str()))
    }

    /// Plans to remove the previous containers of a service that are no longer needed.
    pub(super) fn remove_previous(&mut self, service: &str) {
        let mut all = self.previous.clone();
        all.retain(|c| c.service == service && !self.is_aside(c) && !self.is_needed(c));
        for container in all {
            self.remove(container, "it was replaced");
        }
    }

    /// How a task gets another container. `is_current` says whether a container could stay if it had the task's name.
    pub(super) fn choose_swap(
        &self,
        service: &Service,
        (old, reason): (&Container, &Reason),
        is_current: impl Fn(&Container) -> bool,
    ) -> Swap {
        let mut all = self.previous.iter();
        match all.find(|c| c.service == service.name && c.number == old.number) {
            Some(previous) if self.is_needed(previous) && is_current(previous) => {
                Swap::Restore(previous.id.clone())
            }
            None if reason.cause == Cause::Update
                && self.keeps_previous(&service.name, old.number) =>
            {
                Swap::KeepOld
            }
            _ => Swap::Plain,
        }
    }
}
