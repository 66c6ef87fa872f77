//! The fences of the containers that use a data set.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use wharfie_core::data::lease::FENCE_MS;
use wharfie_core::data::{DataSet, Term};
use wharfie_host::Engine;
use wharfie_hostnet::{Error, Fence, Namespace, Timer};

use super::super::tasks::{process_of, stack_of};
use crate::error::AgentError;

/// The fences, by the ids of their namespaces. Containers of a pod share one.
#[derive(Default)]
pub(super) struct Fences {
    fences: BTreeMap<u64, Fence>,
    timers: BTreeMap<u64, Timer>,
    /// Whether they were all removed, so that there is nothing to look for.
    pub(super) are_removed: bool,
}

fn failure(e: Error) -> AgentError {
    AgentError::failed(format!(
        "its containers cannot be cut off, so it does not fail over by itself: {e}"
    ))
    .help("run `wharfie doctor` there, or set `failover: manual`")
}

/// The network namespaces of the running containers that use a set, or belong to its services.
pub(super) async fn namespaces(
    engine: &Engine,
    term: &Term,
    set: Option<&DataSet>,
) -> Result<Vec<Namespace>, AgentError> {
    let mut namespaces = Vec::new();
    for container in engine
        .all_containers(false)
        .await?
        .iter()
        .filter(|container| container.is_running())
    {
        let is_of_set = stack_of(container) == term.stack
            && set.is_some_and(|set| set.services.contains(&container.service));
        if !is_of_set
            && !container
                .mounts
                .iter()
                .any(|(source, _)| DataSet::overlaps(&term.members, source))
        {
            continue;
        }
        let Some(pid) = process_of(engine, container).await? else {
            continue;
        };
        match Namespace::of_process(pid) {
            Ok(namespace) if Namespace::here().is_ok_and(|host| host.is_same(&namespace)) => {
                return Err(AgentError::failed(format!(
                    "container {} uses it on the host's network, so it does not fail over by itself",
                    container.name
                ))
                .help("stop that container"));
            }
            Ok(namespace) => namespaces.push(namespace),
            Err(_) if engine.first_process(&container.id).await.ok().flatten() != Some(pid) => {}
            Err(e) => return Err(failure(e)),
        }
    }
    Ok(namespaces)
}

impl Fences {
    /// Keeps exactly the fences of some namespaces open.
    pub(super) fn update(&mut self, namespaces: &[Namespace]) -> Result<(), AgentError> {
        self.fences
            .retain(|id, _| namespaces.iter().any(|namespace| namespace.id() == *id));
        for namespace in namespaces {
            if let Entry::Vacant(entry) = self.fences.entry(namespace.id()) {
                let fence = Fence::open(namespace, Duration::from_millis(FENCE_MS.unsigned_abs()));
                entry.insert(fence.map_err(failure)?);
            }
        }
        Ok(())
    }

    /// Starts a timer in each. A set that is held has no fences yet, and its containers go on without a gap.
    pub(super) fn start_timers(&mut self, is_held: bool) -> Result<(), AgentError> {
        self.are_removed = false;
        self.timers.clear();
        let number = rand::random();
        for (id, fence) in &mut self.fences {
            self.timers
                .insert(*id, fence.start_timer(number, is_held).map_err(failure)?);
        }
        Ok(())
    }

    /// Lets the containers reach the network until the last timers run out.
    pub(super) fn follow_timers(&mut self) -> Result<(), AgentError> {
        let mut timed = self
            .fences
            .iter_mut()
            .filter_map(|(id, fence)| Some((fence, *self.timers.get(id)?)));
        timed
            .try_for_each(|(fence, timer)| fence.follow(timer))
            .map_err(failure)
    }

    pub(super) fn remove(&mut self) -> Result<(), AgentError> {
        self.fences
            .values_mut()
            .try_for_each(Fence::remove)
            .map_err(failure)?;
        self.fences.clear();
        Ok(())
    }
}
