//! The table of planted bugs: each has a unique name, valid scenarios, and a checker whose messages
//! are recognised.

use scenarios::{Checker, Expectation, Failure};
use sim::planted::{all, find};
use std::collections::BTreeSet;

#[test]
fn each_bug_has_a_unique_name_scenarios_and_checkers() {
    let names: BTreeSet<&str> = all().map(|bug| bug.name).collect();
    assert_eq!(names.len(), all().count());
    let sweep = scenarios::all();
    for bug in all() {
        assert!(find(bug.name).is_some_and(|found| std::ptr::eq(found, bug)));
        let is_in_sweep = |name: &&str| {
            let mut variants = sweep.iter().flat_map(|scenario| &scenario.variant);
            sweep.iter().any(|scenario| scenario.name == *name)
                || variants.any(|variant| variant.name == *name)
        };
        assert!(!bug.scenarios.is_empty(), "{}", bug.name);
        assert!(bug.scenarios.iter().all(is_in_sweep), "{}", bug.name);
        assert!(!bug.checkers.is_empty(), "{}", bug.name);
    }
}

#[test]
fn violated_expectation_names_its_checker() {
    let expectation = Expectation {
        max: Some(0.0),
        checker: Some(Checker::NoRestarts),
        ..Expectation::default()
    };
    let failure = expectation.violation(2.0).unwrap();
    assert_eq!(failure.checker, Some(Checker::NoRestarts));
    let panic = Failure::from("panic: services_converged: no");
    assert_eq!(panic.checker, None);
}
