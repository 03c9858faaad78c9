//! Scenario files from outside of the program: the template is valid, and errors suggest the right
//! name.

use sim::run::plan::Plan;
use sim_tools::file::{TEMPLATE, parse};

#[test]
fn template_is_a_valid_scenario() {
    let scenario = parse(TEMPLATE).unwrap();
    assert!(scenario.step.len() > 2);
    let plan = Plan::of(&scenario, 1, None);
    assert!(plan.clients >= 2);
}

#[test]
fn empty_file_is_a_cluster_without_faults() {
    let plan = Plan::of(&parse("").unwrap(), 1, None);
    assert_eq!((plan.nodes, plan.steps.len()), (3, 0));
}

#[test]
fn unknown_names_are_reported_with_suggestions() {
    for (text, right) in [
        (
            "[workload]\nmix = { putt = 1 }",
            "line 2, column 9: unknown operation `putt`: did you mean `put`?",
        ),
        (
            "[cluster]\nknobs = { segment_byte = 1 }",
            "line 2, column 11: unknown knob `segment_byte`: did you mean `segment_bytes`?",
        ),
        (
            "[[expect]]\nmeasure = \"new_leader\"\nmax = 1",
            "line 2, column 12: unknown measure `new_leader`: did you mean `new_leader_ms`?",
        ),
        (
            "[cluster]\nprofiles = [\"lan\", \"wam\"]",
            "line 2, column 21: unknown profile `wam`: did you mean `wan`?",
        ),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.starts_with(right), "{error}");
    }
}

#[test]
fn every_plan_has_the_fixed_knobs() {
    let text = "[cluster]\nknobs = { snapshot_entries = 33, disk_check = 250 }";
    let scenario = parse(text).unwrap();
    for seed in 1..10 {
        let knobs = Plan::of(&scenario, seed, None).knobs;
        assert_eq!(
            (knobs.snapshot_entries, knobs.disk_check.as_millis()),
            (33, 250)
        );
    }
}
