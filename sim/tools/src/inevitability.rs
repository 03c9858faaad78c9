//! When a failure became inevitable: the share of a run's branches that still fail, over time.
//!
//! Branches keep the steps of the plan. So the share at the start says how much of the failure is
//! due to the plan, and each rise marks a moment at which chance went the wrong way.

use crate::replay_page::Branches;
use crate::runner::{Job, run_all};
use crate::shrink::kind_of;
use scenarios::Failure;
use sim::run::plan::Plan;
use sim::run::report::Report;

/// The first times divide the run into this many equal parts.
const PARTS: u64 = 4;
/// Most times at which a run is branched.
const POINTS_MAX: usize = 15;
/// Shorter intervals are not divided.
const RESOLUTION_US: u64 = 20_000;

/// The curve of `failure`, which the run of `plan` has in `report`, with `runs` branches at each
/// time. The report needs its lines.
pub fn measure(plan: &Plan, report: &Report, failure: &Failure, runs: u32) -> Vec<Branches> {
    let kind = kind_of(failure);
    let bar = crate::sweep::command::progress(POINTS_MAX as u64 * u64::from(runs));
    let points = curve(time_after(failure, report), |at_us| {
        let jobs = (1..=runs).map(|salt| Job::from_plan(plan.branch(at_us, salt.into()), None));
        let mut failed = 0;
        run_all(jobs, crate::cli::parallel_runs(0), |branch| {
            failed += u32::from(branch.failures.iter().any(|other| kind_of(other) == kind));
            bar.inc(1);
        });
        Branches {
            at_us,
            runs,
            failed,
        }
    });
    bar.finish_and_clear();
    points
}

/// Samples the times from 0 to `end_us`, most densely where the share rises most. In order of time.
pub fn curve(end_us: u64, mut sample: impl FnMut(u64) -> Branches) -> Vec<Branches> {
    let mut points = Vec::new();
    for part in 0..=PARTS {
        points.push(sample(end_us * part / PARTS));
    }
    while points.len() < POINTS_MAX
        && let Some(index) = steepest_rise(&points, RESOLUTION_US)
    {
        let middle = points[index].at_us.midpoint(points[index + 1].at_us);
        points.insert(index + 1, sample(middle));
    }
    points
}

/// What a curve says, for the terminal.
pub fn describe(points: &[Branches]) -> String {
    let time = |point: &Branches| format!("{:.3} s", point.at_us as f64 / 1e6);
    let count = |point: &Branches| format!("{} of {}", point.failed, point.runs);
    let Some(last) = points.iter().rposition(|point| point.failed < point.runs) else {
        return "The failure was inevitable from the start: all branches of this plan fail, too."
            .to_owned();
    };
    let (before, failed) = (time(&points[last]), count(&points[last]));
    let mut text = match points.get(last + 1).map(time) {
        Some(after) => format!(
            "The failure became inevitable between {before} and {after}: {failed} branches fail \
             before, and all after."
        ),
        None => format!("The failure was still avoidable at {before}: {failed} branches fail."),
    };
    if let Some(index) = steepest_rise(points, 0).filter(|index| *index != last) {
        let (from, to) = (&points[index], &points[index + 1]);
        text += &format!(
            " The share rose most between {} and {}, from {} to {}.",
            time(from),
            time(to),
            from.failed,
            count(to)
        );
    }
    text
}

/// The index of the point after which the share rises most, among intervals above `length_us`.
/// A rise by less than a third may be chance. Dividing it would name a moment without meaning.
fn steepest_rise(points: &[Branches], length_us: u64) -> Option<usize> {
    let pairs = points.windows(2).enumerate();
    let long = pairs.filter(|(_, pair)| pair[1].at_us - pair[0].at_us > length_us);
    let rises = long.map(|(index, pair)| (pair[1].failed.saturating_sub(pair[0].failed), index));
    rises
        .max()
        .filter(|(rise, index)| rise * 3 >= points[*index].runs)
        .map(|(_, index)| index)
}

/// A time just after the failure. A panic has no line: it comes some time after the last one.
fn time_after(failure: &Failure, report: &Report) -> u64 {
    let mut lines = report.lines.iter();
    match lines.find(|line| line.place == "checker" && line.text.ends_with(&failure.text)) {
        Some(line) => line.at_us + 1,
        None => report.lines.last().map_or(0, |line| line.at_us) + 1_000_000,
    }
}
