//! Rollouts that keep replaced containers running: when they go on, end, and go back.

use std::collections::BTreeMap;

use serde_json::json;
use wharfie_compose::model::UpdateConfig;
use wharfie_core::stack::rollout::{ObservedTask, Phase, follow_moves, is_progress_elsewhere};
use wharfie_core::{Stack, State};

use crate::rollout_model::{SECOND, TestCluster, revision, seconds, stack};

fn routed(image: &str, update: &UpdateConfig) -> Stack {
    scaled(image, 3, update)
}

fn scaled(image: &str, count: i64, update: &UpdateConfig) -> Stack {
    let mut stack = stack(image, count, update, None);
    let web = stack.project.services.get_mut("web").unwrap();
    let defaults = json!({"starts_first": true, "rolls_back": true});
    web.extensions
        .insert("x-wharfie-defaults".to_owned(), defaults);
    stack
}

/// A cluster whose first task has been told to update.
fn updating(update: &UpdateConfig) -> TestCluster {
    let mut cluster = TestCluster::new(routed("one", update), 3);
    cluster.up(routed("two", update));
    step(&mut cluster, "ooo");
    cluster
}

/// Takes a step, and returns the updated tasks. Each task is a letter: `o` is old, `n` new, `p` new beside its previous container, `s`
/// beside one that has stopped, `x` has crashed beside one that runs, and `-` has no container.
fn step(cluster: &mut TestCluster, tasks: &str) -> Vec<u32> {
    let [old, new] = ["one", "two"].map(|image| revision(&routed(image, &UpdateConfig::default())));
    let task = |letter| ObservedTask {
        revision: if letter == 'o' { &old } else { &new }.clone(),
        running: !matches!(letter, 'x' | '-'),
        exit_code: (letter == 'x').then_some(1),
        reachable: true,
        previous: match letter {
            'p' | 'x' => Some(State::Running),
            's' => Some(State::Exited),
            _ => None,
        },
        ..ObservedTask::default()
    };
    let seen: BTreeMap<u32, ObservedTask> = (1..).zip(tasks.chars().map(task)).collect();
    let step = cluster.decide_on(&seen);
    cluster.write(step);
    cluster.rollout().updated.iter().copied().collect()
}

#[test]
fn the_next_task_follows_at_once_and_the_end_waits_for_all() {
    let mut cluster = updating(&UpdateConfig::default());
    assert_eq!(step(&mut cluster, "poo"), [1, 2]);
    cluster.now += SECOND;
    assert_eq!(step(&mut cluster, "ppo"), [1, 2, 3]);
    step(&mut cluster, "ppp");
    cluster.now += 4 * SECOND;
    step(&mut cluster, "ppp");
    assert_eq!(cluster.rollout().keeps_previous, [2, 3].into());
    cluster.now += SECOND;
    step(&mut cluster, "npp");
    assert!(cluster.is_going() && cluster.rollout().keeps_previous.is_empty());
    step(&mut cluster, "nns");
    assert!(cluster.is_going(), "one is not removed yet");
    step(&mut cluster, "nnn");
    assert_eq!(cluster.rollout().phase, Phase::Completed);
}

#[test]
fn it_waits_without_a_previous_container_or_if_the_file_sets_monitor() {
    assert_eq!(step(&mut updating(&UpdateConfig::default()), "noo"), [1]);
    let paced = UpdateConfig {
        monitor: seconds(5),
        ..UpdateConfig::default()
    };
    assert_eq!(step(&mut updating(&paced), "poo"), [1]);
}

#[test]
fn a_node_keeps_at_most_three() {
    let update = UpdateConfig::default();
    let mut cluster = TestCluster::new(scaled("one", 4, &update), 4);
    let assignment = cluster.assignments.get_mut("web").unwrap();
    assignment
        .tasks
        .values_mut()
        .for_each(|node| *node = "a".into());
    cluster.up(scaled("two", 4, &update));
    for tasks in ["oooo", "pooo", "ppoo"] {
        step(&mut cluster, tasks);
    }
    assert_eq!(step(&mut cluster, "pppo"), [1, 2, 3]);
    cluster.now += 5 * SECOND;
    assert_eq!(
        step(&mut cluster, "pppo"),
        [1, 2, 3],
        "they are still stopping"
    );
    assert_eq!(step(&mut cluster, "nppo"), [1, 2, 3, 4]);
}

#[test]
fn a_failure_of_an_earlier_task_takes_all_back_together() {
    let mut cluster = updating(&UpdateConfig::default());
    step(&mut cluster, "poo");
    step(&mut cluster, "ppo");
    step(&mut cluster, "xpp");
    assert!(matches!(cluster.rollout().phase, Phase::RollingBack(_)));
    assert_eq!(step(&mut cluster, "xpp"), [1, 2, 3]);
    assert_eq!(cluster.rollout().keeps_previous, [1, 2, 3].into());
}

#[test]
fn only_its_own_step_interrupts_a_node() {
    let mut cluster = updating(&UpdateConfig::default());
    let mut interrupted_by =
        |tasks, wait| {
            let before = cluster.assignments.clone();
            cluster.now += wait;
            step(&mut cluster, tasks);
            assert_ne!(before, cluster.assignments);
            let nodes = ["a", "b", "c"].into_iter();
            Vec::from_iter(nodes.filter(|&node| {
                !is_progress_elsewhere(&before, &cluster.assignments, &node.into())
            }))
        };
    assert_eq!(interrupted_by("poo", 0), ["b"]);
    assert!(
        interrupted_by("poo", 5 * SECOND).is_empty(),
        "task 1 is released"
    );
}

/// Moves a task to another node, and returns the updated tasks.
fn move_task(cluster: &mut TestCluster, number: u32) -> Vec<u32> {
    let old = cluster.assignments.clone();
    let assignment = cluster.assignments.get_mut("web").unwrap();
    assignment.tasks.insert(number, "d".into());
    follow_moves(&old, &mut cluster.assignments);
    cluster.rollout().updated.iter().copied().collect()
}

#[test]
fn a_task_that_moves_before_its_verdict_starts_with_the_old_version() {
    let mut cluster = updating(&UpdateConfig::default());
    assert_eq!(step(&mut cluster, "poo"), [1, 2]);
    assert_eq!(move_task(&mut cluster, 1), [2]);
    assert_eq!(step(&mut cluster, "-po"), [2]);
    assert_eq!(step(&mut cluster, "opo"), [1, 2]);
    assert_eq!(cluster.rollout().keeps_previous, [1, 2].into());

    step(&mut cluster, "ppo");
    cluster.now += 5 * SECOND;
    step(&mut cluster, "ppp");
    assert_eq!(move_task(&mut cluster, 2), [1, 2, 3], "it has passed");
}

#[test]
fn an_old_version_that_does_not_start_holds_no_rollout_for_good() {
    let mut cluster = updating(&UpdateConfig::default());
    move_task(&mut cluster, 2);
    assert_eq!(step(&mut cluster, "p-o"), [1]);
    cluster.now += 120 * SECOND;
    assert_eq!(step(&mut cluster, "n-o"), [1, 2]);
}

#[test]
fn a_task_that_moves_during_a_rollback_does_not_start_the_failed_version() {
    let mut cluster = updating(&UpdateConfig::default());
    step(&mut cluster, "poo");
    assert_eq!(step(&mut cluster, "xpo"), [3]);
    assert_eq!(move_task(&mut cluster, 2), [2, 3]);
}
