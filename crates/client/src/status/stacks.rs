//! The problems of stacks and their tasks, each with its cause and its fix.

use std::collections::{BTreeMap, BTreeSet};

use wharfie_api::StackInfo;
use wharfie_core::desired::{service_of, task};
use wharfie_core::outcome::{ContainerOutcome, OUT_OF_MEMORY};
use wharfie_core::rollout::USER_PAUSE;

use super::{Problem, Status, Subject};

/// Parts of the reasons why a task waits or a stack cannot be repaired, each with the fix.
const FIXES: [(&str, &str); 7] = [
    (
        "`x-wharfie.move-after`",
        "it moves by itself. If the node is gone for good, `wharfie node rm NODE` ends the wait",
    ),
    (
        "its volume",
        "`wharfie volume move` moves a volume from a node that is up. If its node is gone for good and it has no standby, `wharfie volume rm --force NAME` gives it up: the service starts empty, or waits for `wharfie volume restore --backup NAME`",
    ),
    (
        "no node satisfies",
        "correct its placement and run `wharfie up -d`, or label a node with `wharfie node label NODE KEY=VALUE`",
    ),
    (
        "is drained",
        "`wharfie node undrain NODE` lets a node run tasks again",
    ),
    (
        "has port",
        "publish another port or run fewer replicas, and run `wharfie up -d`",
    ),
    (
        "no node has",
        "lower its `reservations` and run `wharfie up -d`, or add a node",
    ),
    (
        "is taken by",
        "stop what uses the port, or publish another one and run `wharfie up -d`",
    ),
];

fn known_fix(reason: &str) -> Option<String> {
    let (_, fix) = FIXES.iter().find(|(part, _)| reason.contains(part))?;
    Some((*fix).to_owned())
}

/// The fix for a task that fails, given the clue to its cause.
fn fix_of_task(stack: &str, task: &str, clue: Option<&str>, or_undo: &str) -> String {
    let service = service_of(task);
    match clue {
        Some(OUT_OF_MEMORY) => format!(
            "raise the memory limit of {service} and run `wharfie up -d`. Without a limit, its node needs more memory"
        ),
        _ => format!(
            "`wharfie -p {stack} logs {service}` shows its output. Fix the cause and run `wharfie up -d`{or_undo}"
        ),
    }
}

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
            Some(s) if !s.rolled_back.is_empty() => {
                format!(
                    "; the last update of {} was rolled back",
                    s.rolled_back.join(", ")
                )
            }
            Some(s) if s.revision > 1 => format!(", or go back with `wharfie -p {stack} undo`"),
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

    fn problem_of_task(
        &self,
        stack: &str,
        task: &str,
        text: &str,
        clue: Option<String>,
    ) -> Problem {
        let clue = clue.or_else(|| self.clue(stack, task, text));
        Problem {
            subject: Subject::Task(stack.to_owned(), task.to_owned()),
            fix: known_fix(text)
                .unwrap_or_else(|| fix_of_task(stack, task, clue.as_deref(), &self.or_undo(stack))),
            text: match clue {
                Some(clue) => format!("stack {stack}: {text}; {clue}"),
                None => format!("stack {stack}: {text}"),
            },
        }
    }

    fn problem_of_stack(&self, stack: &StackInfo, trouble: &str) -> Problem {
        let name = &stack.name;
        let subject = Subject::Stack(name.clone());
        match stack.ended.first() {
            Some(task) => Problem {
                subject,
                ..self.problem_of_task(name, task, trouble, None)
            },
            None => Problem {
                subject,
                text: format!("stack {name}: {trouble}"),
                fix: known_fix(trouble).unwrap_or_else(|| {
                    format!(
                        "`wharfie -p {name} ps -a` lists its tasks. Fix the cause{}",
                        self.or_undo(name)
                    )
                }),
            },
        }
    }

    /// The problems of all stacks, at a time in milliseconds since 1970.
    pub(super) fn stack_problems(&self, now: i64) -> Vec<Problem> {
        let mut whole = Vec::new();
        // Of several descriptions of a task, the last one is the most precise.
        let mut tasks = BTreeMap::new();
        for ((stack, task), text) in self.unwell_tasks() {
            let problem = self.problem_of_task(stack, &task, &text, None);
            tasks.insert((stack, task), problem);
        }
        for stack in &self.stacks {
            let name = stack.name.as_str();
            whole.extend(
                stack
                    .trouble
                    .iter()
                    .map(|t| self.problem_of_stack(stack, t)),
            );
            let paused = stack.paused_rollouts.iter();
            whole.extend(paused.filter(|(_, why)| *why != USER_PAUSE).map(|(service, why)| Problem {
                subject: Subject::Stack(name.to_owned()),
                text: format!("stack {name}: the rollout of {service} is paused: {why}"),
                fix: match stack.rolled_back.contains(service) {
                    true => format!("fix the cause, then `wharfie -p {name} rollout resume {service}` continues the rollback"),
                    false => format!("`wharfie -p {name} rollout undo {service}` rolls it back, and `wharfie -p {name} rollout resume {service}` continues it"),
                },
            }));
            for trouble in &stack.troubles {
                let mut problem =
                    self.problem_of_task(name, &trouble.task, &trouble.told(now), None);
                if trouble.waits {
                    problem.fix = "provide what it waits for: the agent then starts it".to_owned();
                }
                tasks.insert((name, trouble.task.clone()), problem);
            }
            for found in &stack.crash_loops {
                let clue = found.out_of_memory.then(|| OUT_OF_MEMORY.to_owned());
                let problem = self.problem_of_task(name, &found.task, &found.to_string(), clue);
                tasks.insert((name, found.task.clone()), problem);
            }
        }
        whole.extend(tasks.into_values());
        whole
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
    fn undo_is_not_suggested_after_a_rollback() {
        let mut status = status(&json!([]), &json!([]));
        status.stacks[0].revision = 3;
        assert!(status.or_undo("shop").contains("undo"));
        status.stacks[0].rolled_back.push("web".to_owned());
        assert_eq!(
            status.or_undo("shop"),
            "; the last update of web was rolled back"
        );
    }

    #[test]
    fn a_fix_suits_its_cause() {
        let fix = |reason| known_fix(reason).unwrap_or_default();
        assert!(fix("no node has port 80 free").starts_with("publish another port"));
        assert!(fix("no node has 2 GiB of memory free").contains("`reservations`"));
        assert_eq!(fix("there is no free subnet"), "");
        let first_revision = status(
            &json!([]),
            &json!([{"task": "web/2", "exit_code": 1, "crashes": 3, "seconds": 1}]),
        );
        assert!(
            first_revision.problems(0)[0]
                .fix
                .ends_with("run `wharfie up -d`")
        );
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
                    .problems(0)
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
