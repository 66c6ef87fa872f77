//! Decides from a snapshot where the tasks of a stack run, and which of them are this node's.

use crate::cluster::displaced::{self};
use crate::cluster::presence::Partition;
use crate::cluster::snapshot::{ClusterSnapshot, Placement, tasks};
use crate::model::assignment::{self, Assignment, Assignments};
use crate::model::desired::Stack;
use crate::model::local_tasks::LocalTasks;
use crate::stack::{rollout, schedule, volumes};

impl ClusterSnapshot {
    /// The sorted names of the nodes that are down, and that no operator has confirmed to be.
    #[must_use]
    pub fn unconfirmed_nodes(&self) -> Vec<&str> {
        let nodes = self.nodes.iter().zip(&self.places);
        let down = nodes.filter(|(node, place)| !node.reachable && place.visibility.is_in_doubt());
        let mut names = Vec::from_iter(down.map(|(node, _)| node.name.as_str()));
        names.sort_unstable();
        names
    }

    /// Decides where the tasks of a stack run from now on.
    #[must_use]
    pub fn place(&self, stack: &Stack, current: &Assignments) -> Placement {
        if self.is_alone() {
            let mut assignments = self.all_here(stack, current);
            rollout::follow_moves(current, &mut assignments);
            return Placement {
                assignments,
                ..Placement::default()
            };
        }
        let name = &stack.project.name;
        let mut cluster = self.cluster();
        cluster.anchor(name, current);
        let running = self.running(name);
        let mut returns = displaced::returns(self, stack, current);
        let placed = loop {
            let mut assigned = tasks(current);
            returns.iter().for_each(|task| task.apply(&mut assigned));
            cluster.add(stack, &assigned);
            let placed = schedule::place_if_needed(stack, &assigned, &running, &cluster);
            // A task that does not fit its former node stays where it is now.
            let count = returns.len();
            returns.retain(|task| placed.as_ref().is_none_or(|p| task.is_in(&p.tasks)));
            if returns.len() == count {
                let returned = (count > 0).then(|| schedule::Placement {
                    tasks: assigned,
                    ..schedule::Placement::default()
                });
                break placed.or(returned);
            }
        };
        let majority = self.partition == Partition::Majority;
        let mut placement = match placed {
            Some(placed) => Placement {
                assignments: assignment::merged(stack, current, &placed.tasks, majority),
                volumes: placed.volumes,
            },
            None => Placement {
                assignments: current.clone(),
                ..Placement::default()
            },
        };
        displaced::update(self, stack, current, &mut placement.assignments);
        rollout::follow_moves(current, &mut placement.assignments);
        volumes::anchor(self, stack, current, &mut placement.assignments);
        placement
    }

    /// Assigns all tasks to this node, since there is no other.
    #[must_use]
    pub fn all_here(&self, stack: &Stack, current: &Assignments) -> Assignments {
        let me = self.me();
        let others = |a: &Assignment| a.tasks.values().any(|n| *n != me);
        if self.expelled && current.values().any(others) {
            // The former cluster runs the stack without this node.
            return current.clone();
        }
        let held = volumes::held_services(self, stack);
        let services = stack.active.iter().filter(|s| !held.contains_key(*s));
        let services = services.map(|service| {
            let tasks = (1..=stack.count(service)).map(|n| (n, me.to_owned()));
            let rollout = current.get(service).and_then(|a| a.rollout.clone());
            let assignment = Assignment {
                tasks: tasks.collect(),
                rollout,
                ..Assignment::default()
            };
            (service.clone(), assignment)
        });
        services.collect()
    }

    /// Whether this node has neither tasks nor containers of a stack. Unlike [`Self::local_tasks`], this reads no other node's
    /// report, and says no if it would have to.
    #[must_use]
    pub fn is_bystander(&self, stack: &Stack, assignments: &Assignments) -> bool {
        let Some(me) = self.nodes.iter().find(|n| n.me) else {
            return false;
        };
        let mut assigned = assignments.values().flat_map(|a| a.tasks.values());
        !self.is_alone()
            && self.partition != Partition::Minority
            && me.has_reported()
            && assigned.all(|node| *node != me.id)
            && me.containers(&stack.project.name).next().is_none()
    }

    /// The tasks of a stack that this node runs or waits for.
    #[must_use]
    pub fn local_tasks(&self, stack: &Stack, assignments: &Assignments) -> LocalTasks {
        let name = &stack.project.name;
        let me = self.nodes.iter().find(|n| n.me);
        let own: Vec<_> = me.into_iter().flat_map(|n| n.containers(name)).collect();
        let placed;
        let assignments = match self.partition {
            _ if self.is_alone() => {
                placed = self.all_here(stack, assignments);
                &placed
            }
            // A minority writes no assignments. Its nodes compute the same ones instead.
            Partition::Minority => {
                placed = self.place(stack, assignments).assignments;
                &placed
            }

            Partition::Majority | Partition::Half => assignments,
        };
        let mut local =
            assignment::share(stack, assignments, self.me(), &own, &self.reported(name));
        self.hold_sole_writers(stack, &mut local);
        // Until the node has reported its containers, it may have some of these.
        for service in volumes::held_services(self, stack).into_keys() {
            let all = (1..=stack.count(&service)).collect();
            local.aside.insert(service, all);
        }
        if self.partition != Partition::Majority {
            let stays = |service: &String| assignment::runs_isolated(stack, service);
            local.here.retain(|service, _| stays(service));
        }
        local
    }

    /// The tasks of [`Self::local_tasks`] that run at the stack's current version. The others are updated by rollouts.
    #[must_use]
    pub fn current_tasks(&self, stack: &Stack, assignments: &Assignments) -> LocalTasks {
        let all = self.local_tasks(stack, assignments);
        let parts = assignment::parts(stack, assignments, &all);
        // The first part is the current version.
        parts.into_iter().next().map_or(all, |part| part.share)
    }
}
