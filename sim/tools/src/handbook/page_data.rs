//! Summary of the runs of one scenario: measures, probes, evidence. An error if a run failed or an
//! expectation was not met.

use scenarios::{Expectation, Scenario};
use sim::run::plan::DEFAULT_PROFILE;
use sim::run::report::Report;
use std::collections::BTreeMap;

/// The data of a page.
#[derive(Debug)]
pub struct PageData {
    pub scenario: Scenario,
    pub runs: Vec<Report>,
    /// Expectations with their measures, in the order of the scenario file.
    pub rows: Vec<Row>,
    /// Seed of the run that the page shows.
    pub shown_seed: u64,
}

/// An expectation and its measured values.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub expectation: Expectation,
    /// Runs in which it could be measured.
    pub runs: usize,
    /// Half of the runs were at least this good.
    pub median: f64,
    /// 99 % of the runs were at least this good.
    pub p99: f64,
    pub worst: f64,
}

/// Summarises the runs of a scenario, or returns the reasons why no page may be written.
pub fn summarise(scenario: &Scenario, mut runs: Vec<Report>) -> Result<PageData, Vec<String>> {
    runs.sort_by_key(|run| run.seed);
    let mut wrong: Vec<String> = runs.iter().filter_map(failed).collect();
    let mut rows = Vec::new();
    for expectation in &scenario.expect {
        match row(expectation, &runs) {
            Ok(row) => rows.push(row),
            Err(why) => wrong.push(format!("{}: {why}", scenario.name)),
        }
    }
    let Some(shown) = most_eventful_seed(scenario, &runs) else {
        return Err(vec![format!("{}: no runs", scenario.name)]);
    };
    if let Some(condition) = &scenario.condition
        && runs.iter().all(|run| run.symptom.is_none())
    {
        wrong.push(format!(
            "{}: health showed `{condition}` in no run",
            scenario.name
        ));
    }
    if !wrong.is_empty() {
        return Err(wrong);
    }
    Ok(PageData {
        scenario: scenario.clone(),
        runs,
        rows,
        shown_seed: shown,
    })
}

impl PageData {
    /// The run that the page shows.
    pub fn shown_run(&self) -> &Report {
        let shown = self.runs.iter().find(|run| run.seed == self.shown_seed);
        shown.expect("the shown seed was chosen among the runs")
    }

    /// First and last seed.
    pub fn seeds(&self) -> (u64, u64) {
        let first = self.runs.first().map_or(0, |run| run.seed);
        (first, self.runs.last().map_or(0, |run| run.seed))
    }

    /// Number of runs in which each probe was hit.
    pub fn probes(&self) -> BTreeMap<&str, usize> {
        count(
            self.runs
                .iter()
                .flat_map(|run| run.probes.keys().map(String::as_str)),
        )
    }

    /// Number of runs with each cluster size and profile.
    pub fn topologies(&self) -> BTreeMap<(String, &str), usize> {
        let nodes = |run: &Report| {
            if run.machines {
                "machines from `init` and `join`".to_owned()
            } else {
                format!("{} separate managers", run.nodes)
            }
        };
        count(
            self.runs
                .iter()
                .map(|run| (nodes(run), run.profile.as_str())),
        )
    }

    /// Sum of a value over all runs.
    pub fn sum(&self, of: impl Fn(&Report) -> u64) -> u64 {
        self.runs.iter().map(of).sum()
    }
}

/// Counts equal items.
fn count<T: Ord>(things: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    for thing in things {
        *counts.entry(thing).or_default() += 1;
    }
    counts
}

/// Describes the failure of a run, if it failed.
fn failed(run: &Report) -> Option<String> {
    let first = run.failures.first()?.first_line();
    Some(format!(
        "{} seed {} failed: {first}",
        run.scenario, run.seed
    ))
}

/// Evaluates one expectation over all runs.
fn row(expectation: &Expectation, runs: &[Report]) -> Result<Row, String> {
    // Other profiles are run only for the expectations that name them.
    let is_default = |run: &Report| run.profile == DEFAULT_PROFILE;
    let wants_default = expectation.profile.is_none() && runs.iter().any(is_default);
    let runs = runs.iter().filter(|run| is_default(run) || !wants_default);
    let values = runs.filter_map(|run| run.measure_of(expectation));
    let mut values: Vec<f64> = values.collect();
    // From good to bad: small values are good, unless the expectation has only a minimum.
    values.sort_by(f64::total_cmp);
    if expectation.is_minimum() {
        values.reverse();
    }
    let Some(worst) = values.last().copied() else {
        return Err(format!(
            "{} ({}) was not measured in any run",
            expectation.id, expectation.text
        ));
    };
    let median = percentile(&values, 0.5);
    if let Some(bound) = expectation.median_max.filter(|bound| median > *bound) {
        return Err(format!(
            "{} ({}): the median is {median:.0} {unit}, the bound is {bound:.0} {unit}",
            expectation.id,
            expectation.text,
            unit = expectation.unit
        ));
    }
    let p99 = percentile(&values, 0.99);
    Ok(Row {
        expectation: expectation.clone(),
        runs: values.len(),
        median,
        p99,
        worst,
    })
}

/// The value that `share` (0 to 1) of the sorted `values` do not exceed (nearest rank); 0 if there
/// are none.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "between 0 and the length"
)]
pub fn percentile(values: &[f64], share: f64) -> f64 {
    let rank = (share * values.len() as f64).ceil() as usize;
    values.get(rank.max(1) - 1).copied().unwrap_or_default()
}

/// The seed of the first run with a timeline that shows a symptom of the earliest fault, and in
/// which the most labelled steps happened.
fn most_eventful_seed(scenario: &Scenario, runs: &[Report]) -> Option<u64> {
    let rank = |run: &&Report| {
        let symptom = run.symptom.as_ref();
        let mut steps = scenario.step.iter();
        let fault = symptom.and_then(|symptom| steps.position(|step| step.text == symptom.fault));
        let labels = std::cmp::Reverse(run.labels.len());
        (
            run.timeline.is_none(),
            symptom.is_none(),
            run.profile != DEFAULT_PROFILE,
            fault,
            labels,
        )
    };
    runs.iter().min_by_key(rank).map(|run| run.seed)
}
