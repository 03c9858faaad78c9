//! The table of planted bugs: each has a unique name, valid scenarios, and a checker whose messages
//! are recognised.

use sim::planted::{Checker, all, find};
use std::collections::BTreeSet;

#[test]
fn each_bug_has_a_unique_name_scenarios_and_checkers() {
    let names: BTreeSet<&str> = all().map(|bug| bug.name).collect();
    assert_eq!(names.len(), all().count());
    let sweep = scenarios::all();
    for bug in all() {
        assert!(find(bug.name).is_some_and(|found| std::ptr::eq(found, bug)));
        let is_in_sweep = |name: &&str| sweep.iter().any(|scenario| scenario.name == *name);
        assert!(!bug.scenarios.is_empty(), "{}", bug.name);
        assert!(bug.scenarios.iter().all(is_in_sweep), "{}", bug.name);
        assert!(!bug.checkers.is_empty(), "{}", bug.name);
    }
}

#[test]
fn checker_is_recognised_by_its_message() {
    let cases = [
        (
            "lease_outlived: task 1.1 of db slot 1 still runs on w1",
            Some(Checker::VolumeLease),
        ),
        (
            "OneAttempt: task 1: attempts 1 on w3 and 2 on w3 at 7.3s",
            Some(Checker::OneAttempt),
        ),
        (
            "services_converged: not converged after the faults",
            Some(Checker::Converged),
        ),
        (
            "W-S21 (Processes that were started because a worker's process died.): 2 starts, the bound is 0",
            Some(Checker::NoRestarts),
        ),
        ("panic: services_converged: no", None),
        ("workers did not join within 180s", None),
    ];
    for (failure, checker) in cases {
        assert_eq!(Checker::of(failure), checker, "{failure}");
    }
}
