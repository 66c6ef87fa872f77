//! Runs a few seeds. `make sim` runs many.

use wharfie_sim::{Setup, run};

#[test]
fn runs_have_no_violations() {
    for (seed, nodes) in [(0, 3), (1, 3), (2, 4), (3, 5), (5, 6)] {
        let outcome = run(&Setup::new(seed, nodes));
        assert!(outcome.violation.is_none(), "{outcome}");
    }
}

/// A service that only the majority runs stays stopped on what is left.
#[test]
fn half_of_the_hosts_can_be_lost_for_good() {
    let outcome = run(&Setup::new(9281, 4));
    assert!(outcome.violation.is_none(), "{outcome}");
}

#[test]
fn a_cluster_has_not_settled_while_an_agent_is_still_paused() {
    let outcome = run(&Setup::new(1827, 12));
    assert!(outcome.violation.is_none(), "{outcome}");
}

/// The stack is taken down, the node with its volume is drained, and the stack is started again.
#[test]
fn a_new_task_waits_while_the_node_with_its_data_is_drained() {
    let outcome = run(&Setup::new(5189, 6));
    assert!(outcome.violation.is_none(), "{outcome}");
}

#[test]
fn runs_with_the_same_seed_are_equal() {
    let setup = Setup::new(7, 5);
    assert_eq!(run(&setup).stats, run(&setup).stats);
    let other = Setup::new(9, 5);
    assert_ne!(run(&setup).stats.digest, run(&other).stats.digest);
}

#[test]
fn jobs_keep_their_promises() {
    // In 1212 the end of a run is overwritten, and the node that wrote it crashes. In 4039 a lost task is
    // reported to a coordinator that does not know of it.
    for seed in (0..300).chain([1212, 4039]) {
        wharfie_sim::jobs::run(seed, None)
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn commits_and_updates_keep_their_promises() {
    for run in [
        |seed| wharfie_sim::delivery::git::run(seed, None),
        |seed| wharfie_sim::delivery::updates::run(seed, None),
    ] {
        // In 28 an agent dies between the record of a rollback and its request.
        for seed in (0..12).chain([28]) {
            run(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        }
    }
}
