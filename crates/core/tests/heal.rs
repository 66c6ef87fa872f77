//! Healing, on a model of an Engine. Whatever happens, the desired state is restored in the end. Tasks that
//! were stopped or have ended for good are left alone.

use std::collections::BTreeSet;
use std::sync::Arc;

use proptest::prelude::*;
use wharfie_compose::model::{Condition, Dependency, Project, Service};
use wharfie_core::cluster::presence::Partition;
use wharfie_core::model::assignment::{self, Assignment, Assignments};
use wharfie_core::model::desired::task;
use wharfie_core::model::labels;
use wharfie_core::stack::controller::{Action, Event, Observation};
use wharfie_core::stack::heal::{self, End, EngineEvents, Policy, RepairTiming, TaskHistory, heal};
use wharfie_core::stack::reconcile::{UpOptions, lifecycle, up};
use wharfie_core::stack::rollout::{self, Rollout};
use wharfie_core::{
    ClusterSnapshot, Health, LocalTasks, Observed, Operation, Stack, StackController, State,
};

use crate::model::{Model, any_project, images, project, running, service};

fn stack(project: &Project) -> Stack {
    Stack::after_up(None, project, &UpOptions::default(), &Observed::default()).unwrap()
}

/// Repairs do not look at the cluster.
fn empty_cluster() -> ClusterSnapshot {
    ClusterSnapshot {
        nodes: Vec::new(),
        places: Vec::new(),
        stored: Default::default(),
        partition: Partition::Majority,
        coordinators: Vec::new(),
        expelled: false,
        wake: None,
        unsettled: false,
    }
}

/// A node with its task history, pending Engine events and clock.
struct Node {
    model: Model,
    history: TaskHistory,
    events: EngineEvents,
    now: i64,
}

impl Node {
    fn new(project: &Project) -> Self {
        let mut node = Self {
            model: Model::new(running(project)),
            history: TaskHistory::default(),
            events: EngineEvents::default(),
            now: 1_000_000,
        };
        node.heal(&stack(project));
        node
    }

    /// Observes and heals once. Returns the operations that were carried out.
    fn heal(&mut self, stack: &Stack) -> Vec<Operation> {
        let backoff = RepairTiming::default();
        let observed = &self.model.seen;
        self.history
            .observe((stack, None), observed, &self.events, &backoff, self.now);
        let healing = heal(
            (stack, None),
            observed,
            &self.history,
            &self.events,
            self.now,
        )
        .unwrap();
        for (task, reason) in &healing.attempts {
            self.history.attempt(task, reason, &backoff, self.now);
        }
        self.model.execute(&stack.project, &healing.plan);
        self.events = EngineEvents::default();
        let operations = healing.plan.steps.into_iter();
        operations.map(|s| s.operation).collect()
    }

    /// Advances the clock until no backoff is pending.
    fn skip_backoff(&mut self) {
        self.now += 61_000;
    }

    fn end_container(&mut self, index: usize, code: i64) -> Option<String> {
        let count = self.model.seen.containers.len();
        let container = self.model.seen.containers.get_mut(index % count.max(1))?;
        container.state = State::Exited;
        container.exit_code = Some(code);
        container.health = Health::None;
        Some(container.id.clone())
    }
}

fn tasks(observed: &Observed, state: State) -> BTreeSet<String> {
    let of = observed.containers.iter().filter(|c| c.state == state);
    of.map(|c| task(&c.service, c.number)).collect()
}

proptest! {
    /// Any number of kills, removals, changes and lost networks, in any order.
    #[test]
    fn broken_tasks_are_restored(
        project in any_project(),
        faults in proptest::collection::vec((0_u8..7, any::<usize>()), 1..12),
    ) {
        let stack = stack(&project);
        let mut node = Node::new(&project);
        let whole = tasks(&node.model.seen, State::Running);
        for (kind, index) in faults {
            let count = node.model.seen.containers.len().max(1);
            match kind {
                0 => drop(node.end_container(index, 137)),
                1 => if let Some(id) = node.end_container(index, 0) {
                    node.events.signalled.insert(id);
                },
                2 => {
                    let mut i = 0;
                    node.model.seen.containers.retain(|_| {
                        i += 1;
                        i - 1 != index % count
                    });
                }
                3 => if let Some(c) = node.model.seen.containers.get(index % count) {
                    node.events.changed.insert(c.id.clone());
                },
                4 => if let Some(c) = node.model.seen.containers.get_mut(index % count) {
                    c.networks.clear();
                },
                5 => if let Some(c) = node.model.seen.containers.get_mut(index % count) {
                    c.health = Health::Unhealthy;
                },
                _ => if index % 3 == 0 {
                    node.heal(&stack);
                    node.skip_backoff();
                },
            }
        }
        for _ in 0..4 {
            node.heal(&stack);
            node.skip_backoff();
        }
        prop_assert_eq!(node.heal(&stack), vec![], "healing does not settle");
        prop_assert_eq!(tasks(&node.model.seen, State::Running), whole);
    }

    /// Stopped tasks and tasks that ended by themselves stay as they are, and nothing else changes.
    #[test]
    fn stopped_and_completed_tasks_are_left_alone(
        project in any_project(),
        choices in proptest::collection::vec(0_u8..4, 20),
    ) {
        let mut stack = stack(&project);
        let mut node = Node::new(&project);
        for (i, choice) in choices.iter().enumerate() {
            let Some(c) = node.model.seen.containers.get(i) else { break };
            let key = task(&c.service, c.number);
            match choice {
                0 => {
                    node.end_container(i, 143);
                    stack.halted.insert(key);
                }
                1 => drop(node.end_container(i, 0)),
                2 => drop(node.end_container(i, 3)),
                _ => {}
            }
        }
        let before = node.model.seen.containers.clone();
        for _ in 0..3 {
            prop_assert_eq!(node.heal(&stack), vec![]);
            node.skip_backoff();
        }
        prop_assert_eq!(&node.model.seen.containers, &before);
    }
}

#[test]
fn recovery_attempts_back_off_until_the_task_is_stable() {
    let project = project(vec![service("web")]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    let mut times = Vec::new();
    for _ in 0..200 {
        node.end_container(0, 137);
        if !node.heal(&stack).is_empty() {
            times.push(node.now - 1_000_000);
        }
        node.now += 500;
    }
    assert_eq!(times, [0, 1_000, 3_000, 7_000, 15_000, 31_000, 63_000]);
    let troubles = heal::troubles(&stack, &node.history);
    assert_eq!(
        (troubles[0].task.as_str(), troubles[0].attempts),
        ("web/1", 7)
    );
    assert_eq!(troubles[0].reason, "it exited with code 137");
    // After a stable period the task counts as recovered.
    node.skip_backoff();
    node.heal(&stack);
    assert_eq!(node.heal(&stack), []);
    node.now += 9_999;
    node.heal(&stack);
    assert_eq!(heal::troubles(&stack, &node.history).len(), 1);
    node.now += 1;
    node.heal(&stack);
    assert_eq!(heal::troubles(&stack, &node.history), []);
}

/// The repairs of a container that is unhealthy for an hour, with their times in seconds.
fn repairs_while_unhealthy(web: Service, before: Health) -> Vec<(i64, &'static str)> {
    let project = project(vec![web]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    node.model.seen.containers[0].health = before;
    node.heal(&stack);
    let mut repairs = Vec::new();
    for second in 0..3_600 {
        node.model.seen.containers[0].health = Health::Unhealthy;
        match node.heal(&stack).first() {
            None => {}
            Some(Operation::RestartContainer { .. }) => repairs.push((second, "restart")),
            Some(_) => repairs.push((second, "replace")),
        }
        node.now += 1_000;
    }
    repairs
}

#[test]
fn an_unhealthy_container_is_restarted_in_place_and_gets_more_time_with_each_attempt() {
    let restarts = |times: [i64; 5]| times.map(|time| (time, "restart"));
    assert_eq!(
        repairs_while_unhealthy(service("web"), Health::Healthy),
        restarts([0, 121, 362, 843, 1_804])
    );
    // A paused container has no health, and the Engine calls it unhealthy until the next check.
    for before in [Health::Starting, Health::None] {
        assert_eq!(
            repairs_while_unhealthy(service("web"), before),
            restarts([60, 181, 422, 903, 1_864])
        );
    }
    let mut left = service("web");
    "no".clone_into(&mut left.restart);
    assert_eq!(repairs_while_unhealthy(left, Health::Healthy), []);
}

#[test]
fn only_heal_always_replaces_a_container_that_restarts_do_not_help() {
    let mut web = service("web");
    let always = serde_json::json!({ "heal": "always" });
    web.extensions.insert("x-wharfie".to_owned(), always);
    assert_eq!(
        repairs_while_unhealthy(web, Health::Healthy)[..4],
        [
            (0, "restart"),
            (121, "restart"),
            (362, "replace"),
            (843, "restart")
        ]
    );
}

#[test]
fn the_cause_of_an_exit_is_determined_once_from_all_events() {
    let project = project(vec![service("web")]);
    let stack = stack(&project);
    let end = |code: i64, events: EngineEvents| {
        let mut node = Node::new(&project);
        node.end_container(0, code);
        node.history.observe(
            (&stack, None),
            &node.model.seen,
            &events,
            &RepairTiming::default(),
            node.now,
        );
        // Later events do not change the verdict.
        let later = EngineEvents::default();
        node.history.observe(
            (&stack, None),
            &node.model.seen,
            &later,
            &RepairTiming::default(),
            node.now,
        );
        node.history.tasks["web/1"].end.unwrap()
    };
    let none = EngineEvents::default;
    assert_eq!(end(0, none()), End::Own(0));
    assert_eq!(end(1, none()), End::Own(1));
    assert_eq!(end(137, none()), End::Cut(137));
    assert_eq!(end(143, none()), End::Cut(143));
    assert_eq!(end(255, none()), End::Own(255));
    let resumed = EngineEvents {
        resumed: true,
        ..none()
    };
    assert_eq!(end(0, resumed), End::Cut(0));
    let fresh = || EngineEvents {
        fresh: true,
        ..none()
    };
    assert_eq!(end(255, fresh()), End::Cut(255));
    assert_eq!(end(0, fresh()), End::Own(0));
}

#[test]
fn a_task_that_was_lost_before_its_first_observation_is_started_again() {
    let project = project(vec![service("web")]);
    let stack = stack(&project);
    let local = LocalTasks {
        here: [("web".to_owned(), [1].into())].into(),
        ..LocalTasks::default()
    };
    let is_started = |mut controller: StackController, code| {
        let mut node = Node::new(&project);
        node.end_container(0, code);
        let observation = Observation {
            stack: &stack,
            local: &local,
            seen: &node.model.seen,
            events: &EngineEvents::default(),
            backoff: RepairTiming::default(),
        };
        let action = controller.step(Event::Observed(&observation), &empty_cluster(), 0);
        matches!(action, Action::Execute(_))
    };
    for (interrupted, observed) in [(false, false), (true, false), (true, true)] {
        let mut controller = StackController {
            interrupted,
            observed,
            ..StackController::default()
        };
        assert!(is_started(controller.clone(), 255));
        assert!(!is_started(controller.clone(), 0), "it has completed");
        assert!(!is_started(controller.clone(), 1), "it has failed");
        controller.begin_request(&running(&project));
        assert!(is_started(controller.clone(), 255));
        controller.begin_request(&Observed::default());
        assert!(!is_started(controller, 255), "255 is its own exit code");
    }
}

#[test]
fn the_next_agent_starts_a_suspended_task_once_and_reports_no_crash() {
    for (restart, code) in [("", 0), ("", 1), ("no", 143), ("on-failure:2", 0)] {
        for is_still_stopping in [false, true] {
            let mut db = service("db");
            restart.clone_into(&mut db.restart);
            let project = project(vec![db]);
            let stack = stack(&project);
            let mut node = Node::new(&project);
            node.history
                .suspend(&node.model.seen.containers[0], node.now);
            node.history = node.history.durable();
            if is_still_stopping {
                assert_eq!(node.heal(&stack), []);
            }
            node.end_container(0, code);
            let done = node.heal(&stack);
            assert!(
                matches!(done[..], [Operation::StartContainer { .. }]),
                "{restart}: {done:?}"
            );
            assert_eq!(heal::troubles(&stack, &node.history), []);
            assert_eq!(node.heal(&stack), []);
            node.skip_backoff();
            node.end_container(0, code);
            assert_eq!(node.heal(&stack), [], "{restart}");
        }
    }
}

#[test]
fn a_failed_task_of_a_rollout_is_repaired_after_its_verdict_or_a_timeout() {
    for exit_code in [None, Some(1), Some(137), Some(143)] {
        assert_repair_waits_for_verdict(exit_code);
    }
}

/// Without an exit code, the task is unhealthy.
fn assert_repair_waits_for_verdict(exit_code: Option<i64>) {
    let version = |user: &str| {
        let mut web = service("web");
        web.user = user.to_owned();
        web.restart = "always".to_owned();
        web.deploy.get_or_insert_default().update_config = Some(Default::default());
        stack(&project(vec![web]))
    };
    let (old, new) = (version("old"), version("new"));
    let web = Assignment {
        tasks: [(1, "me".into())].into(),
        ..Assignment::default()
    };
    let mut assignments = Assignments::from([("web".to_owned(), web)]);
    rollout::begin(Some(&old), &new, &mut assignments, 0);
    let mut change = |change: fn(&mut Rollout)| {
        change(
            assignments
                .get_mut("web")
                .unwrap()
                .rollout
                .as_mut()
                .unwrap(),
        );
        Arc::new(assignments.clone())
    };
    let watched = change(|rollout| (rollout.group, rollout.updated) = ([1].into(), [1].into()));
    let judged = change(|rollout| rollout.failed = [1].into());
    let mut seen = running(&new.project);
    let revision = rollout::target_revisions(&watched)["web"].clone();
    seen.containers[0]
        .labels
        .insert(labels::REVISION.to_owned(), revision);
    let mut history = TaskHistory::default();
    let events = EngineEvents::default();
    let backoff = RepairTiming::default();
    seen.containers[0].health = Health::Healthy;
    history.observe((&new, None), &seen, &events, &backoff, 0);
    seen.containers[0].health = Health::Unhealthy;
    if exit_code.is_some() {
        seen.containers[0].state = State::Exited;
        seen.containers[0].exit_code = exit_code;
    }
    let observation = Observation {
        stack: &new,
        local: &assignment::share(&new, &watched, &"me".into(), &[], &[]),
        seen: &seen,
        events: &EngineEvents::default(),
        backoff: RepairTiming::default(),
    };
    let snapshot = empty_cluster();
    let step = |controller: &mut StackController, now| {
        controller.step(Event::Observed(&observation), &snapshot, now)
    };
    let mut controller = StackController {
        assignments: watched,
        history,
        ..StackController::default()
    };
    for now in [1_000, 15_999] {
        assert_eq!(step(&mut controller, now), Action::WaitUntil(16_000));
    }
    assert!(matches!(
        step(&mut controller.clone(), 16_000),
        Action::Execute(_)
    ));
    assert!(!controller.probation.has_verdict(&controller.assignments));
    assert!(controller.probation.has_verdict(&judged));
    controller.assignments = judged;
    assert!(matches!(step(&mut controller, 15_999), Action::Execute(_)));
}

#[test]
fn a_sleeping_task_that_has_moved_waits_for_no_successor() {
    let stack = stack(&project(vec![service("web")]));
    let observation = Observation {
        stack: &stack,
        local: &LocalTasks {
            aside: [("web".to_owned(), [1].into())].into(),
            elsewhere: [("web".to_owned(), [(1, None)].into())].into(),
            ..LocalTasks::default()
        },
        seen: &running(&stack.project),
        events: &EngineEvents::default(),
        backoff: RepairTiming::default(),
    };
    let mut controller = StackController::default();
    let awake = controller.step(Event::Observed(&observation), &empty_cluster(), 0);
    assert!(matches!(awake, Action::WaitUntil(_)), "{awake:?}");
    controller.asleep.insert("web".to_owned());
    let asleep = controller.step(Event::Observed(&observation), &empty_cluster(), 0);
    let Action::Execute(repairs) = asleep else {
        panic!("{asleep:?}");
    };
    let mut model = Model::new(observation.seen.clone());
    model.execute(&stack.project, &repairs[0].healing.plan);
    assert_eq!(tasks(&model.seen, State::Exited), [task("web", 1)].into());
}

#[test]
fn a_suspension_that_stopped_nothing_expires() {
    let project = project(vec![service("import")]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    node.history
        .suspend(&node.model.seen.containers[0], node.now);
    node.now += 3_600_000;
    node.heal(&stack);
    node.end_container(0, 0);
    assert_eq!(node.heal(&stack), []);
}

#[test]
fn a_stop_signal_that_is_reported_late_still_counts() {
    let project = project(vec![service("web")]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    let id = node.end_container(0, 0).unwrap();
    assert_eq!(node.heal(&stack), []);
    node.events.signalled.insert(id);
    assert_eq!(node.heal(&stack).len(), 1);
}

#[test]
fn a_container_in_a_dead_network_namespace_is_restarted() {
    let lose_network = |node: &mut Node| node.model.seen.containers[0].stranded = true;
    let restarts_app = |done: &[Operation]| match done {
        [] => false,
        [Operation::RestartContainer { service, .. }] => service == "app",
        other => panic!("{other:?}"),
    };
    let project_with = |restart: &str| {
        let mut app = service("app");
        restart.clone_into(&mut app.restart);
        project(vec![app])
    };
    let stack_of = |restart: &str| (stack(&project_with(restart)), project_with(restart));
    let (desired, project) = stack_of("always");
    let mut node = Node::new(&project);
    lose_network(&mut node);
    assert!(restarts_app(&node.heal(&desired)));
    assert!(
        !restarts_app(&node.heal(&desired)),
        "it has the right network again"
    );
    // If the owner of the namespace fails repeatedly, the container is restarted with backoff, not each time.
    lose_network(&mut node);
    assert!(!restarts_app(&node.heal(&desired)));
    node.skip_backoff();
    assert!(restarts_app(&node.heal(&desired)));
    // Containers that must be left alone are not restarted either.
    let (desired, project) = stack_of("no");
    let mut node = Node::new(&project);
    lose_network(&mut node);
    assert!(!restarts_app(&node.heal(&desired)));
    let (mut desired, project) = stack_of("");
    let mut node = Node::new(&project);
    lose_network(&mut node);
    desired.halted.insert(task("app", 1));
    node.history.halt([&task("app", 1)]);
    assert!(!restarts_app(&node.heal(&desired)));
}

#[test]
fn a_stop_recorded_by_another_node_is_carried_out_once() {
    let project = project(vec![service("a"), service("b")]);
    let mut node = Node::new(&project);
    let mut stack = stack(&project);
    let stopped = |operations: &[Operation]| match operations {
        [Operation::StopContainer { service, .. }] => service.clone(),
        _ => format!("{operations:?}"),
    };
    // Another node recorded the stop while this node was unreachable.
    stack.halted.insert(task("a", 1));
    assert_eq!(stopped(&node.heal(&stack)), "a");
    assert_eq!(node.heal(&stack), []);
    // A container that someone starts by hand is left alone, and so is one that is being stopped here.
    let plan = lifecycle::start(Some(&project), &node.model.seen, &["a".to_owned()]);
    node.model.execute(&project, &plan);
    assert_eq!(node.heal(&stack), []);
    stack.halted.insert(task("b", 1));
    node.history.halt([&task("b", 1)]);
    assert_eq!(node.heal(&stack), []);
    // The task was started again since, so a new stop is carried out.
    stack.halted.clear();
    node.heal(&stack);
    stack.halted.insert(task("a", 1));
    assert_eq!(stopped(&node.heal(&stack)), "a");
}

#[test]
fn a_completed_job_does_not_run_again_when_its_container_is_removed() {
    let project = project(vec![service("job")]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    node.end_container(0, 0);
    node.heal(&stack);
    node.model.seen.containers.clear();
    assert_eq!(node.heal(&stack), []);
    // An explicit request runs it again.
    let job = ["job".to_owned()];
    node.history.ask(&job);
    assert_eq!(node.heal(&stack).len(), 2);
    // But only once.
    node.history.answered(&job);
    node.end_container(0, 0);
    node.skip_backoff();
    assert_eq!(node.heal(&stack), []);
}

/// A service that starts after a job has completed successfully.
fn app_behind_job() -> Project {
    let mut app = service("app");
    let dependency = Dependency {
        condition: Condition::CompletedSuccessfully,
        required: true,
        ..Dependency::default()
    };
    app.depends_on.insert("job".to_owned(), dependency);
    project(vec![service("job"), app])
}

#[test]
fn a_dependent_is_restarted_after_its_completed_job_was_removed() {
    let project = app_behind_job();
    let stack = stack(&project);
    let mut model = Model::new(images(&project));
    let plan = up(&project, &model.seen, &UpOptions::default()).unwrap();
    // In the model, jobs never end by themselves.
    let plan = lifecycle::filter_map(&plan, |o| {
        (!matches!(o, Operation::Wait { .. })).then(|| o.clone())
    });
    model.execute(&project, &plan);
    let mut node = Node {
        model,
        history: TaskHistory::default(),
        events: EngineEvents::default(),
        now: 1_000_000,
    };
    let job = node
        .model
        .seen
        .containers
        .iter()
        .position(|c| c.service == "job");
    node.end_container(job.unwrap(), 0);
    assert_eq!(node.heal(&stack), []);
    node.model.seen.containers.retain(|c| c.service == "app");
    node.end_container(0, 137);
    let done: Vec<String> = node.heal(&stack).iter().map(ToString::to_string).collect();
    assert_eq!(done, ["start container demo-app-1"]);
}

#[test]
fn a_dependent_of_a_failed_job_keeps_waiting() {
    let project = app_behind_job();
    let stack = stack(&project);
    let container = |service: &str, state: State, exit_code: Option<i64>| wharfie_core::Container {
        state,
        exit_code,
        ..crate::model::container(
            &project,
            &project.services[service],
            1,
            service,
            &Observed::default(),
        )
    };
    let mut observed = images(&project);
    let network = wharfie_core::Network {
        id: "n".to_owned(),
        labels: [(
            wharfie_core::model::labels::PROJECT.to_owned(),
            "demo".to_owned(),
        )]
        .into(),
    };
    observed.networks.insert("demo_default".to_owned(), network);
    observed.containers = vec![
        container("app", State::Created, None),
        container("job", State::Exited, Some(3)),
    ];
    for c in &mut observed.containers {
        c.networks.insert("demo_default".to_owned(), "n".to_owned());
    }
    let mut history = TaskHistory::default();
    let events = EngineEvents::default();
    history.observe(
        (&stack, None),
        &observed,
        &events,
        &RepairTiming::default(),
        0,
    );
    let healing = heal((&stack, None), &observed, &history, &events, 0).unwrap();
    let done: Vec<String> = healing
        .plan
        .steps
        .iter()
        .map(|s| s.operation.to_string())
        .collect();
    assert_eq!(
        done,
        [
            "wait until container demo-job-1 has completed successfully",
            "start container demo-app-1"
        ]
    );
}

/// Applies where only the agent starts the container, as behind a firewall.
#[test]
fn a_failed_job_is_retried_up_to_its_limit() {
    let mut job = service("job");
    job.restart = "on-failure:2".to_owned();
    let firewall = serde_json::json!({ "firewall": {} });
    job.extensions.insert("x-wharfie".to_owned(), firewall);
    let project = project(vec![job]);
    let stack = stack(&project);
    let mut node = Node::new(&project);
    let starts = |node: &mut Node, code: i64| {
        node.skip_backoff();
        node.end_container(0, code);
        let mut starts = 0;
        // Each run lasts long, and the agent is restarted between two runs.
        while !node.heal(&stack).is_empty() {
            starts += 1;
            node.skip_backoff();
            node.heal(&stack);
            node.skip_backoff();
            node.history = node.history.durable();
            node.end_container(0, code);
        }
        starts
    };
    assert_eq!(starts(&mut node, 1), 2);
    node.history.ask(&["job".to_owned()]);
    node.heal(&stack);
    node.heal(&stack);
    assert_eq!(starts(&mut node, 1), 2);
    // A job that succeeds in the end is no trouble, however short its run was.
    node.history.ask(&["job".to_owned()]);
    node.heal(&stack);
    node.history.answered(&["job".to_owned()]);
    node.end_container(0, 0);
    assert_eq!(starts(&mut node, 0), 0);
    assert_eq!(heal::troubles(&stack, &node.history), []);
}

#[test]
fn restart_policies_are_parsed() {
    let of = |restart: &str| {
        let mut s = service("web");
        s.restart = restart.to_owned();
        Policy::of(&s)
    };
    assert_eq!(of(""), Policy::Unset);
    assert_eq!(of("no"), Policy::Never);
    assert_eq!(of("always"), Policy::Always);
    assert_eq!(of("unless-stopped"), Policy::Always);
    assert_eq!(of("on-failure"), Policy::OnFailure(None));
    assert_eq!(of("on-failure:3"), Policy::OnFailure(Some(3)));
    assert!(Policy::OnFailure(Some(3)).accepts(1, 0) && !Policy::OnFailure(None).accepts(1, 9));
    // Where the Engine restarts nothing, the agent counts the attempts.
    let mut firewalled = service("web");
    firewalled.restart = "on-failure:3".to_owned();
    let firewall = serde_json::json!({ "firewall": {} });
    firewalled
        .extensions
        .insert("x-wharfie".to_owned(), firewall);
    let policy = Policy::within(&Project::default(), &firewalled);
    assert_eq!(policy, Policy::Attempts(3));
    assert!(policy.accepts(0, 0) && !policy.accepts(1, 2) && policy.accepts(1, 3));
}

/// The messages about tasks in trouble.
fn trouble_messages(node: &Node, stack: &Stack) -> Vec<String> {
    let troubles = heal::troubles(stack, &node.history);
    troubles.iter().map(|t| t.told(node.now)).collect()
}

#[test]
fn a_requested_change_is_no_trouble() {
    let mut web = service("web");
    web.restart = "always".to_owned();
    let mut node = Node::new(&project(vec![web.clone()]));
    web.hostname = "other".to_owned();
    let stack = stack(&project(vec![web]));
    assert_ne!(node.heal(&stack), []);
    assert_eq!(trouble_messages(&node, &stack), [""; 0]);
    // Once it runs, a failure is reported as usual.
    node.heal(&stack);
    node.skip_backoff();
    node.end_container(0, 255);
    node.heal(&stack);
    node.heal(&stack);
    node.now += 8_000;
    assert_eq!(
        trouble_messages(&node, &stack),
        ["web/1 was restarted 8 s ago: it exited with code 255"]
    );
}

#[test]
fn a_failed_task_that_is_not_restarted_is_reported() {
    let mut job = service("job");
    job.restart = "no".to_owned();
    let project = project(vec![job]);
    let mut stack = stack(&project);
    let mut node = Node::new(&project);
    node.end_container(0, 1);
    assert_eq!(node.heal(&stack), []);
    assert_eq!(
        trouble_messages(&node, &stack),
        ["job/1: exited with code 1, restart: no"]
    );
    // The stop was requested.
    stack.halted.insert("job/1".to_owned());
    assert_eq!(trouble_messages(&node, &stack), [""; 0]);
    let mut node = Node::new(&project);
    node.end_container(0, 0);
    stack.halted.clear();
    node.heal(&stack);
    assert_eq!(
        trouble_messages(&node, &stack),
        [""; 0],
        "a completed job is no trouble"
    );
}
