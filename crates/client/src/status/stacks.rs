//! The problems of stacks and their tasks, each with its cause and its fix.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_api::StackInfo;
use wharfie_core::condition::{Code, Condition, Subject};
use wharfie_core::desired::{service_of, task};
use wharfie_core::heal::Trouble;
use wharfie_core::origin::how_to_redeploy;
use wharfie_core::outcome::{ContainerOutcome, OUT_OF_MEMORY};
use wharfie_core::rollout::USER_PAUSE;

use super::Status;

/// Time after which a task that runs again after one restart is no problem. Its agent notices that only at its next
/// observation, which may be late enough for a notification.
const RECOVERY_MS: i64 = 20_000;

impl Status {
    /// Tasks that their Engine restarts or that are unhealthy, with a description, by stack and task.
    fn unwell_tasks(&self) -> BTreeMap<(&str, String), String> {
        let stacks: BTreeMap<&str, &StackInfo> =
            self.stacks.iter().map(|s| (&*s.name, s)).collect();
        let containers = self.current_reports().flat_map(|(_, r)| &r.containers);
        let unwell = containers.filter(|c| !c.oneoff).filter_map(|c| {
            let state = match (c.state, c.exit_code) {
                (wharfie_core::State::Restarting, Some(0)) => return None,
                (wharfie_core::State::Restarting, Some(code)) => {
                    format!("exited with code {code}, and is about to be restarted")
                }
                (wharfie_core::State::Restarting, None) => "is about to be restarted".to_owned(),
                _ if c.condition() == "unhealthy" => "is unhealthy".to_owned(),
                _ => return None,
            };
            let stack = stacks.get(c.project.as_str())?;
            let task = task(&c.service, c.number);
            let text = format!("{task} {state}");
            let is_desired = stack.services.contains(&c.service);
            is_desired.then_some(((stack.name.as_str(), task), text))
        });
        unwell.collect()
    }

    /// Names of the stacks whose containers may tell why they fail.
    pub(super) fn stacks_with_failing_tasks(&self) -> BTreeSet<&str> {
        let fails = |s: &&StackInfo| {
            !s.crash_loops.is_empty() || !s.ended.is_empty() || s.troubles.iter().any(|t| !t.waits)
        };
        let reported = self.stacks.iter().filter(fails).map(|s| s.name.as_str());
        let unwell = self.unwell_tasks().into_keys().map(|(stack, _)| stack);
        reported.chain(unwell).collect()
    }

    /// The end of a fix, if the stack has an earlier revision. After a rollback, `undo` would go back too far.
    fn or_undo(&self, stack: &str) -> String {
        match self.stacks.iter().find(|s| s.name == stack) {
            Some(s) if s.revision > 1 && s.rolled_back.is_empty() => {
                format!(", or go back with `wharfie -p {stack} undo`")
            }
            _ => String::new(),
        }
    }

    fn clue(&self, stack: &str, task: &str, text: &str) -> Option<String> {
        let mut failing = self.failing.iter();
        // A removed container explains only a task that is replaced because of its health check.
        let explains = |o: &&ContainerOutcome| o.removed.is_none() || text.contains("unhealthy");
        let outcome = failing.find(|o| o.stack == stack && o.task() == task && explains(o))?;
        outcome.clue()
    }

    fn redeploy(&self, stack: &str) -> &'static str {
        how_to_redeploy(self.followed.iter().any(|followed| followed.name == stack))
    }

    fn failing_task(&self, stack: &str, task: &str, text: &str, clue: Option<String>) -> Condition {
        let clue = clue.or_else(|| self.clue(stack, task, text));
        let (service, redeploy) = (service_of(task), self.redeploy(stack));
        let fix = match clue.as_deref() {
            Some(OUT_OF_MEMORY) => format!(
                "raise the memory limit of {service} and {redeploy}. Without a limit, its node needs more memory"
            ),
            _ => format!(
                "`wharfie -p {stack} logs {service}` shows its output. Fix the cause and {redeploy}{}",
                self.or_undo(stack)
            ),
        };
        let text = match clue {
            Some(clue) => format!("stack {stack}: {text}; {clue}"),
            None => format!("stack {stack}: {text}"),
        };
        let subject = Subject::Task(stack.to_owned(), task.to_owned());
        Condition::new(subject, Code::TaskFailing, text, fix)
    }

    fn troubled_task(&self, stack: &str, trouble: &Trouble, now: i64) -> Condition {
        let failing = self.failing_task(stack, &trouble.task, &trouble.told(now), None);
        let (code, fix) = match trouble {
            Trouble { waits: true, .. } => (
                Code::TaskWaiting,
                "provide what it waits for: the agent then starts it".to_owned(),
            ),
            // The container has not started, so it has no output.
            Trouble { failed: true, .. } => (
                Code::TaskFailing,
                format!(
                    "the agent tries again by itself. Remove the cause, or correct the file and {}{}",
                    self.redeploy(stack),
                    self.or_undo(stack)
                ),
            ),
            _ => return failing,
        };
        Condition::new(failing.subject, code, failing.text, fix)
    }

    /// The conditions that the agent has listed with a stack. An older one has joined them to one text.
    fn listed_conditions(&self, stack: &StackInfo) -> Vec<Condition> {
        let name = &stack.name;
        let Some(listed) = &stack.conditions else {
            return Vec::from_iter(stack.trouble.iter().map(|trouble| {
                let fix = format!(
                    "`wharfie -p {name} ps -a` lists its tasks. Fix the cause{}",
                    self.or_undo(name)
                );
                Condition::new(
                    Subject::Stack(name.clone()),
                    Code::Unknown,
                    format!("stack {name}: {trouble}"),
                    fix,
                )
            }));
        };
        listed.clone()
    }

    /// The conditions of all stacks, at a time in milliseconds since 1970.
    pub(super) fn stack_conditions(&self, now: i64) -> Vec<Condition> {
        let mut whole = Vec::new();
        // Of several descriptions of a task, the last one is the most precise.
        let mut tasks = BTreeMap::new();
        for ((stack, task), text) in self.unwell_tasks() {
            let condition = self.failing_task(stack, &task, &text, None);
            tasks.insert((stack, task), condition);
        }
        for stack in &self.stacks {
            let name = stack.name.as_str();
            whole.extend(self.listed_conditions(stack));
            let paused = stack.paused_rollouts.iter();
            let paused = paused.filter(|(_, why)| *why != USER_PAUSE);
            whole.extend(paused.map(|(service, why)| paused_rollout(stack, service, why)));
            for (task, text) in &stack.shortfalls {
                tasks.insert(
                    (name, task.clone()),
                    self.failing_task(name, task, text, None),
                );
            }
            for trouble in stack.troubles.iter().filter(|t| !has_recovered(t, now)) {
                tasks.insert(
                    (name, trouble.task.clone()),
                    self.troubled_task(name, trouble, now),
                );
            }
            for found in &stack.crash_loops {
                let clue = found.out_of_memory.then(|| OUT_OF_MEMORY.to_owned());
                let condition = self.failing_task(name, &found.task, &found.to_string(), clue);
                tasks.insert((name, found.task.clone()), condition);
            }
        }
        whole.extend(tasks.into_values());
        whole
    }

    /// Notes about tasks that run although they were stopped, as after a `docker start`.
    pub(super) fn stopped_tasks_that_run(&self, stack: &StackInfo) -> Vec<String> {
        if stack.halted.is_empty() {
            return Vec::new();
        }
        let (name, stopped) = (&stack.name, BTreeSet::from_iter(&stack.halted));
        let mut notes = Vec::new();
        for (node, report) in self.current_reports() {
            for container in report.containers.iter().filter(|c| c.project == *name) {
                let service = &container.service;
                let key = task(service, container.number);
                if container.is_task() && container.is_running() && stopped.contains(&key) {
                    notes.push(format!(
                        "stack {name}: {key} runs on {node} despite its stop; `wharfie -p {name} stop {service}` stops it again"
                    ));
                }
            }
        }
        notes
    }

    /// Notes about the rollouts that users have paused.
    pub(super) fn paused_rollouts(&self) -> impl Iterator<Item = String> {
        self.stacks.iter().flat_map(|stack| {
            let paused = stack.paused_rollouts.iter();
            let paused = paused.filter(|(_, why)| *why == USER_PAUSE);
            paused.map(|(service, _)| {
                format!("stack {}: the rollout of {service} is paused", stack.name)
            })
        })
    }
}

fn has_recovered(trouble: &Trouble, now: i64) -> bool {
    let has_run = trouble.since.is_some_and(|at| now - at >= RECOVERY_MS);
    has_run && trouble.attempts == 1 && !trouble.failed
}

fn paused_rollout(stack: &StackInfo, service: &String, why: &str) -> Condition {
    let name = &stack.name;
    let fix = if stack.rolled_back.contains(service) {
        format!(
            "fix the cause, then `wharfie -p {name} rollout resume {service}` continues the rollback"
        )
    } else {
        format!(
            "`wharfie -p {name} rollout undo {service}` rolls it back, and `wharfie -p {name} rollout resume {service}` continues it"
        )
    };
    let text = format!("stack {name}: the rollout of {service} is paused: {why}");
    Condition::new(
        Subject::Service(name.clone(), service.clone()),
        Code::RolloutPaused,
        text,
        fix,
    )
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(containers: &Value, crash_loops: &Value) -> Status {
        let node = json!({"id": "", "name": "h1", "me": true, "state": "up", "since": 0, "report": {"containers": containers}});
        let stack = json!({"name": "shop", "revision": 1, "services": ["web"], "halted": [], "troubles": [], "crash_loops": crash_loops});
        let outcome = json!({"stack": "shop", "service": "web", "number": 2, "lines": [{"text": "no config"}]});
        Status {
            nodes: vec![serde_json::from_value(node).unwrap()],
            stacks: vec![serde_json::from_value(stack).unwrap()],
            failing: vec![serde_json::from_value(outcome).unwrap()],
            ..Status::default()
        }
    }

    #[test]
    fn one_restart_is_over_before_a_receiver_would_be_told() {
        let mut status = status(&json!([]), &json!([]));
        let trouble =
            json!({"task": "web/1", "attempts": 1, "reason": "it exited", "next": 0, "since": 0});
        status.stacks[0].troubles = vec![serde_json::from_value(trouble).unwrap()];
        assert_eq!(status.stack_conditions(19_000).len(), 1);
        assert_eq!(status.stack_conditions(20_000), []);
        status.stacks[0].troubles[0].attempts = 2;
        assert_eq!(status.stack_conditions(20_000).len(), 1);
    }

    #[test]
    fn a_stopped_task_that_runs_is_named() {
        let container = |number, state| json!({"project": "shop", "service": "web", "number": number, "state": state});
        let containers = json!([
            container(1, "exited"),
            container(2, "running"),
            container(3, "running")
        ]);
        let mut status = status(&containers, &json!([]));
        status.stacks[0].halted = vec![task("web", 1), task("web", 2)];
        assert_eq!(
            status.derive_notes(),
            [
                "stack shop: web was stopped; `wharfie -p shop start web` starts it",
                "stack shop: web/2 runs on h1 despite its stop; `wharfie -p shop stop web` stops it again"
            ]
        );
    }

    #[test]
    fn undo_is_not_suggested_after_a_rollback() {
        let mut status = status(&json!([]), &json!([]));
        status.stacks[0].revision = 3;
        assert!(status.or_undo("shop").contains("undo"));
        status.stacks[0].rolled_back.push("web".to_owned());
        assert_eq!(status.or_undo("shop"), "");
    }

    #[test]
    fn a_stack_that_follows_a_repository_is_fixed_by_a_commit() {
        let looping = json!([{"task": "web/2", "exit_code": 1, "crashes": 3, "seconds": 1}]);
        let mut status = status(&json!([]), &looping);
        let fix = |status: &Status| status.stack_conditions(0).remove(0).fix;
        assert!(fix(&status).ends_with("and run `wharfie up -d`"));
        status.followed.push(wharfie_api::git::FollowedStack {
            name: "shop".to_owned(),
            ..Default::default()
        });
        assert!(fix(&status).ends_with("and push a commit"));
    }

    #[test]
    fn a_task_that_its_engine_keeps_restarting_is_one_problem_with_its_cause() {
        let container = |project, number, state| json!({"project": project, "service": "web", "number": number, "state": state, "exit_code": 1});
        let containers = json!([
            container("shop", 1, "running"),
            container("shop", 2, "restarting"),
            container("unmanaged", 1, "restarting"),
        ]);
        let texts = |loops| {
            Vec::from_iter(
                status(&containers, &loops)
                    .stack_conditions(0)
                    .into_iter()
                    .map(|p| p.text),
            )
        };
        assert_eq!(
            texts(json!([])),
            [
                "stack shop: web/2 exited with code 1, and is about to be restarted; last line: no config"
            ]
        );
        assert_eq!(
            texts(json!([{"task": "web/2", "exit_code": 1, "crashes": 7, "seconds": 130}])),
            [
                "stack shop: web/2 is crash-looping: exit code 1, 7 crashes in 2 minutes; last line: no config"
            ]
        );
    }
}
