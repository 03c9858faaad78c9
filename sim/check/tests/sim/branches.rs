//! Branches of plans, the curve of a failure, and the grouping of failures.

use crate::support::in_own_process;
use scenarios::failure;
use sim::run::plan::Plan;
use sim::run::report::Report;
use sim::trace::Level;
use sim_tools::inevitability::{curve, describe};
use sim_tools::replay_page::Branches;
use sim_tools::runner::{Job, run_all};

fn plan() -> Plan {
    Plan::of(&scenarios::find("short-managers").unwrap(), 1, None)
}

fn run(plan: Plan) -> Report {
    let mut result = None;
    let job = Job::from_plan(plan, Some(Level::Traffic));
    run_all([job], 1, |report| result = Some(report));
    result.unwrap()
}

fn lines_before(report: &Report, at_us: u64) -> Vec<String> {
    let lines = report.lines.iter().take_while(|line| line.at_us < at_us);
    lines.map(|line| format!("{line:?}")).collect()
}

/// Whether each request of the first client is a put. Without faults, timing does not change that.
fn puts(report: &Report) -> Vec<bool> {
    let operations = report.details.as_ref().unwrap().operations.iter();
    let own = operations.filter(|operation| operation.client == 1);
    own.map(|operation| operation.request.starts_with("put"))
        .collect()
}

fn compare_branches() {
    let text = r#"
        [cluster]
        nodes = [3]
        profiles = ["lan"]
        duration_s = 3
        random_knobs = 0
        [workload]
        clients = 1
        pause_ms = [5, 10]
        mix = { put = 1, get = 1 }
        always = ["put", "get"]
    "#;
    let mut trunk = Plan::of(&sim_tools::file::parse(text).unwrap(), 1, None);
    (trunk.storage_threads, trunk.streams) = (true, false);
    let whole = run(trunk.clone());
    let at_us = whole.timeline.as_ref().unwrap().start_us + 300_000;
    let (branch, later_us) = (trunk.branch(at_us, 0), at_us + 1_000_000);
    let first = run(branch.clone());
    let others = [
        (whole, at_us),
        (run(trunk.branch(at_us, 1)), at_us),
        (run(branch.branch(later_us, 0)), later_us),
    ];
    for (other, at_us) in &others {
        assert_eq!(lines_before(&first, *at_us), lines_before(other, *at_us));
        let soon_us = at_us + 1_000_000;
        assert_ne!(lines_before(&first, soon_us), lines_before(other, soon_us));
        assert!(puts(&first).iter().zip(puts(other)).any(|(a, b)| *a != b));
    }
    let read = Plan::from_json(&branch.to_json().unwrap()).unwrap();
    assert_eq!(run(read).hash, first.hash);
}

#[test]
fn branch_changes_a_run_only_from_its_time_on() {
    in_own_process(
        "branches::branch_changes_a_run_only_from_its_time_on",
        compare_branches,
    );
}

#[test]
fn shrinking_keeps_only_the_branches_that_the_failure_needs() {
    let whole = plan().branch(10, 7).branch(20, 8);
    let small = sim_tools::shrink::shrink(&whole, "lost", 1_000, |plan| {
        Vec::from_iter(plan.branches.first().map(|_| failure!("lost")))
    });
    assert_eq!(small.branches, whole.branches[..1]);
}

#[test]
fn curve_closes_in_on_the_rises() {
    let described = |failed: fn(u64) -> u32| {
        describe(&curve(4_096_000, |at_us| Branches {
            at_us,
            runs: 12,
            failed: failed(at_us / 1_000),
        }))
    };
    assert_eq!(
        described(|ms| if ms < 1_610 { 1 } else { 12 }),
        "The failure became inevitable between 1.600 s and 1.616 s: 1 of 12 branches fail before, \
         and all after."
    );
    assert_eq!(
        described(|ms| if ms < 1_610 { 0 } else { 9 }),
        "The failure was still avoidable at 4.096 s: 9 of 12 branches fail. The share rose most \
         between 1.600 s and 1.616 s, from 0 to 9 of 12."
    );
    let slight = described(|ms| if ms < 1_610 { 10 } else { 12 });
    assert!(slight.contains("between 1.024 s and 2.048 s"), "{slight}");
    assert!(described(|_| 12).contains("from the start"));
}

#[test]
fn failures_are_grouped_by_checker_and_by_the_place_of_a_panic() {
    let (job, mut causes) = (Job::from_plan(plan(), None), Vec::new());
    let runs = [
        (vec![], false),
        (vec![failure!(Linearizable, "key a")], true),
        (
            vec![failure!(Linearizable, "key b"), failure!("late")],
            false,
        ),
        (
            vec![failure!("panic: panicked at log.rs:10:5:\nentry 1")],
            true,
        ),
        (
            vec![failure!("panic: panicked at log.rs:10:5:\nentry 2")],
            false,
        ),
        (
            vec![failure!("panic: panicked at log.rs:90:5:\nentry 1")],
            true,
        ),
    ];
    for (failures, is_new) in runs {
        let report = Report {
            failures,
            ..Report::default()
        };
        assert_eq!(
            sim_tools::explore::group(&mut causes, &job, &report).is_some(),
            is_new
        );
    }
    assert_eq!(
        Vec::from_iter(causes.iter().map(|cause| cause.runs)),
        [2, 2, 1]
    );
}
