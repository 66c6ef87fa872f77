//! A change that a user requests, and its result: the new desired state and a plan.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wharfie_compose::model::Project;

use crate::NodeId;
use crate::model::desired::{Definition, Stack, service_of, task};
use crate::model::local_tasks::LocalTasks;
use crate::model::names;
use crate::model::observed::{Container, Observed};
use crate::model::plan::{Operation, Plan};
use crate::model::refusal::Refusal;
use crate::model::select::selection;
use crate::model::up_options::{Derived, UpOptions};
use crate::stack::reconcile::{DownOptions, down, lifecycle, up};
use crate::stack::unused_resources;

/// A requested change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
#[expect(clippy::large_enum_variant, reason = "a request has only one")]
pub enum Intent {
    /// Start a project, or some of its services. Its images already exist.
    Up {
        /// The project.
        project: Box<Definition>,
        /// Options.
        options: UpOptions,
    },
    /// Stop and remove the stack, or some of its services.
    Down {
        /// The project, if its files were read.
        project: Option<Box<Definition>>,
        /// Options.
        options: DownOptions,
    },
    /// Start containers.
    Start {
        /// The project, if its files were read.
        project: Option<Box<Definition>>,
        /// Services; all when empty.
        services: Vec<String>,
    },
    /// Stop containers and keep them stopped.
    Stop {
        /// Services; all when empty.
        services: Vec<String>,
        /// Stop timeout in seconds, overriding each service's own.
        timeout: Option<i64>,
        /// Names of containers that may be about to start, and that should stop too.
        #[serde(default)]
        starting: Vec<String>,
    },
    /// Stop and start containers.
    Restart {
        /// Services; all when empty.
        services: Vec<String>,
        /// Stop timeout in seconds, overriding each service's own.
        timeout: Option<i64>,
        /// Tasks that are left alone: see [`crate::stack::restart`].
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        spared: BTreeSet<String>,
    },
    /// Remove stopped containers.
    Remove {
        /// Services; all when empty.
        services: Vec<String>,
        /// Also stop and remove running containers.
        stop: bool,
        /// Also remove their anonymous volumes.
        volumes: bool,
    },
    /// Restore an earlier desired state.
    Restore {
        /// The state to restore.
        stack: Box<Stack>,
    },
    /// Send a signal.
    Kill {
        /// Services; all when empty.
        services: Vec<String>,
        /// The signal, such as `SIGKILL`.
        signal: String,
    },
}

/// What happens to the desired state.
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    /// It stays the same.
    Keep,
    /// It becomes this one.
    Put(Box<Stack>),
    /// It is deleted, with the stack.
    Delete,
}

/// Result of an intent.
#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// Change of the desired state.
    pub change: Change,
    /// Services whose task history is reset: how their tasks ended before no longer counts.
    pub reset_services: Vec<String>,
}

impl Intent {
    /// An observation of a node without the volumes that this request must not remove there.
    #[must_use]
    pub fn confine<'a>(&self, seen: &'a Observed, node: &NodeId) -> std::borrow::Cow<'a, Observed> {
        let mut seen = std::borrow::Cow::Borrowed(seen);
        if let Self::Down { options, .. } = self
            && let Some(used) = &options.used_volumes
        {
            used.confine(seen.to_mut(), node);
        }
        seen
    }

    /// Name of the change in the history.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Up { .. } if self.adopts() => "import",
            Self::Up { options, .. } if options.is_update => "update",
            Self::Up { options, .. } if options.is_scale => "scale",
            Self::Up { options, .. } => match options.derived {
                Some(Derived::Variables) => "env",
                Some(Derived::Promotion(_)) => "promote",
                Some(Derived::Files) => "restart",
                Some(Derived::Job) | None => "up",
            },
            Self::Down { .. } => "down",
            Self::Start { .. } => "start",
            Self::Stop { .. } => "stop",
            Self::Restart { .. } => "restart",
            Self::Remove { .. } => "rm",
            Self::Kill { .. } => "kill",
            Self::Restore { .. } => "undo",
        }
    }

    /// Whether the intent brings a definition for the whole stack.
    #[must_use]
    pub fn brings_up(&self) -> bool {
        matches!(self, Self::Up { .. } | Self::Restore { .. })
    }

    /// Why the project of an `up` was made from the stored one, if it was.
    #[must_use]
    pub fn derived(&self) -> Option<&Derived> {
        match self {
            Self::Up { options, .. } => options.derived.as_ref(),
            _ => None,
        }
    }

    /// Whether the intent only changes numbers of tasks.
    #[must_use]
    pub fn is_scale(&self) -> bool {
        matches!(self, Self::Up { options, .. } if options.is_scale)
    }

    /// Whether the intent deploys compose files, and not a project that was made from the stored one.
    #[must_use]
    pub fn deploys_files(&self) -> bool {
        matches!(self, Self::Up { options, .. } if options.derived.is_none() && !options.is_scale && !options.is_update)
    }

    /// Completes an `up` from the stack as it is now. That of `scale` gets the stack's project, and any other the numbers that
    /// `scale` has set.
    ///
    /// # Errors
    /// There is no stack to scale.
    pub fn apply_scale(&mut self, before: Option<&Stack>) -> Result<(), Refusal> {
        let Self::Up { project, options } = self else {
            return Ok(());
        };
        match before {
            None if options.is_scale || options.is_revision() => {
                return Err(Refusal::NoSuchService(options.services.join(", ")));
            }
            Some(before) if options.is_scale => **project = Definition::from(&before.project),
            Some(before) if !before.scaled.is_empty() => {
                for (service, number) in before.kept_scale(&Project::from((**project).clone())) {
                    options.scale.entry(service).or_insert(number);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the intent is a `down` of the whole stack.
    #[must_use]
    pub fn removes_stack(&self) -> bool {
        matches!(self, Self::Down { options, .. } if options.services.is_empty())
    }

    /// Whether a node must leave its part undone, because it has no desired state although the request counts on one. A
    /// concurrent `down` has won then. `before` is what the coordinator knew, and `stored` what the node has after merging.
    #[must_use]
    pub fn is_overtaken(&self, before: Option<&Stack>, stored: Option<&Stack>) -> bool {
        stored.is_none() && !self.removes_stack() && (before.is_some() || self.brings_up())
    }

    /// Whether the request fails if a node is lost while it does its part: `up --wait` promises healthy tasks. Commits are
    /// exempt, because one that has failed is never deployed again.
    #[must_use]
    pub fn needs_confirmation(&self) -> bool {
        matches!(self, Self::Up { options, .. } if options.wait && options.commit.is_none())
    }

    /// Whether the intent does something to a container of a service that the desired state does not record. A node that
    /// misses the request never makes up for that.
    #[must_use]
    pub fn acts_once_on(&self, service: &str, number: u32, is_running: bool) -> bool {
        let (services, applies) = match self {
            Self::Restart {
                services, spared, ..
            } => (services, !spared.contains(&task(service, number))),
            Self::Kill { services, signal } => (services, is_running && !is_fatal(signal)),
            Self::Remove { services, stop, .. } => (services, *stop || !is_running),
            Self::Up { options, .. } => (&options.services, options.force_recreate),
            _ => return false,
        };
        applies && (services.is_empty() || services.iter().any(|name| name == service))
    }

    /// Whether the intent takes over the containers of another program.
    #[must_use]
    pub fn adopts(&self) -> bool {
        matches!(self, Self::Up { options, .. } if !options.adopt.is_empty())
    }

    /// Whether the stack gets networks that span the cluster, which replaces its containers. `run`, `scale` and `undo` must
    /// not do that to an imported stack.
    #[must_use]
    pub fn spreads(&self, before: Option<&Stack>) -> bool {
        let is_imported = before.is_some_and(|stack| !stack.spread && !stack.adopted.is_empty());
        match self {
            Self::Up { options, .. } => !self.adopts() && options.may_spread(is_imported),
            Self::Restore { .. } => !is_imported,
            _ => false,
        }
    }

    /// The project that the intent contains, if it has one.
    #[must_use]
    pub fn project(&self) -> Option<Project> {
        match self {
            Self::Up { project, .. } => Some((**project).clone().into()),
            Self::Down { project, .. } | Self::Start { project, .. } => {
                project.as_deref().cloned().map(Project::from)
            }
            Self::Restore { stack } => Some(stack.project.clone()),
            _ => None,
        }
    }

    /// Checks only the limits for tasks. [`Intent::decide`] does that too, but secrets and jobs are stored before it.
    ///
    /// # Errors
    /// [`Refusal::TooManyTasks`].
    pub fn check_task_limits(&self, before: Option<&Stack>) -> Result<(), Refusal> {
        if !self.brings_up() {
            return Ok(());
        }
        match self.decide(before, self.project().as_ref(), &Observed::default(), None) {
            Err(refusal @ Refusal::TooManyTasks(_)) => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Decides the new desired state. `project` is the intent's own ([`Intent::project`]) or, if it
    /// has none, the desired one. `observed` is the state of all nodes, and `local` has the tasks
    /// of this node.
    ///
    /// # Errors
    /// A [`Refusal`]. Nothing must be done or changed then.
    pub fn decide(
        &self,
        before: Option<&Stack>,
        project: Option<&Project>,
        observed: &Observed,
        local: Option<&LocalTasks>,
    ) -> Result<Decision, Refusal> {
        let change = match self {
            Self::Up { options, .. } => {
                let Some(project) = project else {
                    return Err(Refusal::NoSuchService("(no project)".to_owned()));
                };
                let stack = Stack::after_up(before, project, options, observed)?;
                Change::Put(Box::new(stack))
            }
            Self::Down { .. } if self.removes_stack() => Change::Delete,
            Self::Down { options, .. } => {
                edit(before, |stack| stack.drop_services(&options.services))
            }
            Self::Start { services, .. } | Self::Restart { services, .. } => {
                edit(before, |stack| mark_started(stack, services))
            }
            Self::Stop { services, .. } => {
                edit(before, |stack| mark_stopped(stack, local, services))
            }
            Self::Remove {
                services,
                stop,
                volumes,
            } => {
                let plan = lifecycle::remove(observed, services, *stop, *volumes);
                let removed: Vec<String> = plan
                    .steps
                    .iter()
                    .filter_map(removed_task(observed))
                    .collect();
                edit(before, |stack| stack.halted.extend(removed))
            }
            Self::Restore { stack } => {
                stack.check_task_limits()?;
                Change::Put(stack.clone())
            }
            Self::Kill { services, signal } if is_fatal(signal) => {
                edit(before, |stack| mark_stopped(stack, local, services))
            }
            Self::Kill { .. } => Change::Keep,
        };
        let reset_services = self.tasks_to_reset(before, project)?;
        Ok(Decision {
            change,
            reset_services,
        })
    }

    /// Plans the operations on one node. `observed` is the state of that node, and `local` has its
    /// tasks; all if unset. `before` is the previous desired state.
    ///
    /// # Errors
    /// A [`Refusal`]. Nothing must be done then.
    pub fn plan(
        &self,
        before: Option<&Stack>,
        project: Option<&Project>,
        observed: &Observed,
        local: Option<&LocalTasks>,
    ) -> Result<Plan, Refusal> {
        Ok(match self {
            Self::Up { options, .. } if options.selects_nothing() => Plan::default(),
            Self::Up { options, .. } => {
                let Some(project) = project else {
                    return Err(Refusal::NoSuchService("(no project)".to_owned()));
                };
                let options = UpOptions {
                    images_done: true,
                    fetch: local.is_some_and(|s| !s.elsewhere.is_empty()),
                    local_tasks: local.cloned(),
                    adopt: Stack::adopted_after(before, options),
                    ..options.clone()
                };
                let mut plan = up(project, observed, &options)?;
                unused_resources::create(project, observed, &mut plan);
                plan
            }
            Self::Down { options, .. } => down(project, observed, options),
            Self::Start { services, .. } => lifecycle::start(project, observed, services),
            Self::Restart {
                services,
                timeout,
                spared,
            } => {
                let mut plan = lifecycle::restart_except(observed, services, *timeout, spared);
                if let Some((stack, project)) = before.zip(project) {
                    lifecycle::add_stand_ins(&mut plan, stack, project, observed);
                }
                plan
            }
            Self::Stop {
                services,
                timeout,
                starting,
            } => lifecycle::stop_including(observed, services, *timeout, starting),
            Self::Remove {
                services,
                stop,
                volumes,
            } => lifecycle::remove(observed, services, *stop, *volumes),
            Self::Restore { stack } => {
                // The project in the form in which this node applies it.
                let project = project.unwrap_or(&stack.project).clone();
                let stack = Stack {
                    project,
                    ..(**stack).clone()
                };
                restore(before, (&stack, local), observed)?
            }
            Self::Kill { services, signal } => lifecycle::signal(observed, services, signal),
        })
    }

    /// Services whose task history is reset.
    fn tasks_to_reset(
        &self,
        before: Option<&Stack>,
        project: Option<&Project>,
    ) -> Result<Vec<String>, Refusal> {
        Ok(match self {
            Self::Up { options, .. } if options.selects_nothing() => Vec::new(),
            Self::Up { options, .. } => match project {
                Some(project) => selection(project, &options.services, options.no_deps)?
                    .into_keys()
                    .map(str::to_owned)
                    .collect(),
                None => Vec::new(),
            },
            Self::Restore { stack } => stack.active.iter().cloned().collect(),
            Self::Start { services, .. } | Self::Restart { services, .. } => match before {
                Some(stack) if services.is_empty() => stack.active.iter().cloned().collect(),
                _ => services.clone(),
            },
            _ => Vec::new(),
        })
    }
}

/// Plans the return to a former version of a stack. Services that this version does not run are
/// removed.
fn restore(
    before: Option<&Stack>,
    (stack, local): (&Stack, Option<&LocalTasks>),
    observed: &Observed,
) -> Result<Plan, Refusal> {
    let options = UpOptions {
        images_done: true,
        fetch: local.is_some_and(|s| !s.elsewhere.is_empty()),
        local_tasks: local.cloned(),
        ..stack.options()
    };
    let full_plan = if stack.active.is_empty() {
        Plan::default()
    } else {
        up(&stack.project, observed, &options)?
    };
    let mut stopped: BTreeSet<String> = stack
        .halted
        .iter()
        .filter_map(|t| {
            let (service, number) = t.rsplit_once('/')?;
            let service = stack.project.any_service(service)?;
            let number = number.parse().ok()?;
            Some(names::container(&stack.project.name, service, number))
        })
        .collect();
    // An adopted container may have another name.
    let halted = observed
        .containers
        .iter()
        .filter(|c| stack.halted.contains(&task(&c.service, c.number)));
    stopped.extend(halted.map(|c| c.name.clone()));
    let mut plan = lifecycle::filter_map(&full_plan, |operation| match operation {
        Operation::StartContainer { name, .. } if stopped.contains(name) => None,
        _ => Some(operation.clone()),
    });
    let dropped: Vec<String> = before
        .iter()
        .flat_map(|b| b.active.difference(&stack.active))
        .cloned()
        .collect();
    if !dropped.is_empty() {
        plan.append(&lifecycle::remove(observed, &dropped, true, false));
    }
    let mut by_task: BTreeMap<String, Vec<&Container>> = BTreeMap::new();
    for c in &observed.containers {
        by_task
            .entry(task(&c.service, c.number))
            .or_default()
            .push(c);
    }
    let halted = stack.halted.iter().filter_map(|key| by_task.get(key));
    let running = halted.filter(|containers| containers.iter().any(|c| c.is_running()));
    for c in running.flatten().filter(|c| !c.oneoff) {
        let operation = Operation::StopContainer {
            service: c.service.clone(),
            id: c.id.clone(),
            name: c.name.clone(),
            reason: String::new(),
            timeout: None,
        };
        plan.push(operation, Vec::new());
    }
    Ok(plan)
}

fn edit(before: Option<&Stack>, f: impl FnOnce(&mut Stack)) -> Change {
    let Some(before) = before else {
        return Change::Keep;
    };
    let mut stack = before.clone();
    f(&mut stack);
    if stack == *before {
        Change::Keep
    } else {
        Change::Put(Box::new(stack))
    }
}

fn mark_stopped(stack: &mut Stack, local: Option<&LocalTasks>, services: &[String]) {
    let is_selected = |s: &&String| services.is_empty() || services.contains(s);
    let tasks: Vec<String> = stack
        .active
        .iter()
        .filter(is_selected)
        .flat_map(|s| {
            let numbers = local.map_or_else(|| (1..=stack.count(s)).collect(), |of| of.all(s));
            numbers.into_iter().map(move |n| task(s, n))
        })
        .collect();
    stack.halted.extend(tasks);
    stack
        .halted
        .extend(stack.jobs.iter().filter(is_selected).map(|s| task(s, 1)));
}

fn mark_started(stack: &mut Stack, services: &[String]) {
    stack
        .halted
        .retain(|t| !(services.is_empty() || services.iter().any(|s| s == service_of(t))));
}

/// The task whose container a step removes.
fn removed_task(observed: &Observed) -> impl Fn(&crate::Step) -> Option<String> {
    let by_id = observed.containers.iter().map(|c| (&c.id, c));
    let by_id: BTreeMap<&String, &Container> = by_id.collect();
    move |step| match &step.operation {
        Operation::RemoveContainer { id, .. } => by_id.get(id).map(|c| task(&c.service, c.number)),
        _ => None,
    }
}

/// Whether a signal normally ends a process. What other signals do is up to the process.
fn is_fatal(signal: &str) -> bool {
    let name = signal.to_ascii_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    matches!(
        name,
        "KILL" | "TERM" | "INT" | "QUIT" | "ABRT" | "9" | "15" | "2" | "3" | "6"
    )
}
