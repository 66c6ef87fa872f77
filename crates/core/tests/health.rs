//! The conditions that follow from reports and probes.

use std::sync::Arc;

use serde_json::{Value, from_value, json};
use wharfie_core::health::{self, Facts, NodeFacts, RouteProblem, StackHealth};
use wharfie_core::model::condition::{Code, Condition, Subject};

fn node(report: Value) -> NodeFacts {
    NodeFacts {
        id: "id".into(),
        name: "h1".into(),
        report: Some(Arc::new(from_value(report).unwrap())),
        ..NodeFacts::default()
    }
}

fn shop() -> StackHealth {
    StackHealth {
        name: "shop".to_owned(),
        revision: 1,
        redeploy: "push a commit",
        services: ["web".to_owned()].into(),
        ..StackHealth::default()
    }
}

/// The conditions of one stack on one node, where `web/2` has printed `no config`.
fn conditions(
    stack: &StackHealth,
    containers: &Value,
    is_removed: bool,
    now: i64,
) -> Vec<Condition> {
    let outcome = json!({
        "stack": "shop", "service": "web", "number": 2, "lines": [{"text": "no config"}], "removed": is_removed.then_some(1),
    });
    let facts = Facts {
        nodes: &[node(json!({"containers": containers}))],
        stacks: std::slice::from_ref(stack),
        outcomes: &[from_value(outcome).unwrap()],
        ..Facts::default()
    };
    health::conditions(&facts, now)
}

fn repaired(was_unhealthy: bool, reason: &str) -> StackHealth {
    let trouble = json!({"task": "web/2", "attempts": 1, "reason": reason, "next": 0, "since": 0, "was_unhealthy": was_unhealthy});
    StackHealth {
        troubles: vec![from_value(trouble).unwrap()],
        ..shop()
    }
}

#[test]
fn one_restart_is_over_before_a_receiver_would_be_told() {
    let mut stack = repaired(false, "it exited");
    let count = |stack: &StackHealth, now| conditions(stack, &json!([]), false, now).len();
    assert_eq!([count(&stack, 19_000), count(&stack, 20_000)], [1, 0]);
    stack.troubles[0].attempts = 2;
    assert_eq!(count(&stack, 20_000), 1);
}

#[test]
fn a_removed_container_explains_only_a_failed_health_check() {
    let has_clue = |stack| {
        conditions(&stack, &json!([]), true, 0)[0]
            .text
            .ends_with("no config")
    };
    assert!(has_clue(repaired(true, "in other words")));
    assert!(!has_clue(repaired(
        false,
        "cannot pull the image unhealthy"
    )));
}

#[test]
fn undo_is_suggested_unless_the_stack_was_rolled_back() {
    let mut stack = repaired(false, "it exited");
    let fix = |stack: &StackHealth| conditions(stack, &json!([]), false, 0).remove(0).fix;
    stack.revision = 3;
    assert!(fix(&stack).ends_with("`wharfie -p shop undo`"));
    stack.rolled_back.push("web".to_owned());
    assert!(fix(&stack).ends_with("and push a commit"));
}

#[test]
fn a_task_that_its_engine_keeps_restarting_is_one_problem_with_its_cause() {
    let container = |project, number, state| json!({"project": project, "service": "web", "number": number, "state": state, "exit_code": 1});
    let containers = json!([
        container("shop", 1, "running"),
        container("shop", 2, "restarting"),
        container("unmanaged", 1, "restarting"),
    ]);
    let texts = |stack: &StackHealth| {
        let all = conditions(stack, &containers, false, 0).into_iter();
        Vec::from_iter(all.map(|condition| condition.text))
    };
    let mut stack = shop();
    assert_eq!(
        texts(&stack),
        [
            "stack shop: web/2 exited with code 1, and is about to be restarted; last line: no config"
        ]
    );
    let looping = json!({"task": "web/2", "exit_code": 1, "crashes": 7, "seconds": 130});
    stack.crash_loops.push(from_value(looping).unwrap());
    assert_eq!(
        texts(&stack),
        [
            "stack shop: web/2 is crash-looping: exit code 1, 7 crashes in 2 minutes; last line: no config"
        ]
    );
}

#[test]
fn a_failed_order_is_one_problem_of_its_stack() {
    let fault = |name| json!({"what": format!("no certificate for {name}"), "failed_order": name, "code": "certificate-failed"});
    let problem = RouteProblem {
        stack: "shop".to_owned(),
        code: Code::CertificateFailed,
        text: "in other words".to_owned(),
        fix: String::new(),
        failed_order: Some("shop.example".to_owned()),
    };
    let facts = Facts {
        nodes: &[node(
            json!({"network_faults": [fault("shop.example"), fault("api.example")]}),
        )],
        routes: &[problem],
        ..Facts::default()
    };
    let [of_node, of_stack] = &health::conditions(&facts, 0)[..] else {
        panic!("{:?}", health::conditions(&facts, 0));
    };
    assert_eq!(of_node.text, "node h1: no certificate for api.example");
    assert!(!health::is_public(of_node));
    assert_eq!(of_stack.text, "stack shop: no certificate for shop.example");
    assert_eq!(of_stack.subject, Subject::Routes("shop".to_owned()));
}

#[test]
fn every_node_blames_the_clock_that_differs_from_most() {
    let blamed = |skews: &[i64]| {
        let nodes = (1..).zip(skews).map(|(number, &skew)| NodeFacts {
            name: format!("h{number}").into(),
            skew,
            ..NodeFacts::default()
        });
        let facts = Facts {
            nodes: &Vec::from_iter(nodes),
            ..Facts::default()
        };
        Vec::from_iter(
            health::conditions(&facts, 0)
                .into_iter()
                .map(|found| found.text),
        )
    };
    assert_eq!(
        blamed(&[0, 10, -60_000]),
        ["node h3: its clock is 60 s behind this node's clock"]
    );
    assert_eq!(
        blamed(&[60_000, 60_000, 0]),
        ["node h3: its clock is 60 s behind those of the other nodes"]
    );
    assert_eq!(
        blamed(&[0, 60_000]),
        ["node h2: its clock is 60 s ahead of this node's clock"]
    );
}
