//! The search for planted bugs. Each bug gets those runs of a sweep in which it can act, in the
//! sweep's order, until the right checker fails. That run is then made without the bug.
//!
//! Each bug has one run at a time, so no run is wasted, and the result does not depend on the
//! number of parallel runs.

use crate::runner::{Job, run_all_with, simulate};
use crate::sweep::mix::{Mix, ROUND, Run};
use scenarios::{Checker, Failure};
use serde::Serialize;
use sim::planted::{Bug, PlantedBug};
use sim::run::plan::draw_variants;
use sim::run::report::Report;
use std::cell::RefCell;

/// The result for one bug.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Finding {
    pub bug: &'static str,
    pub words: &'static str,
    pub how: &'static str,
    /// The run that found the bug; none if it was missed.
    pub hit: Option<Hit>,
    /// Number of runs up to the hit, or of all runs.
    pub runs: u64,
    /// Number of runs that failed, but not in a checker for this bug.
    pub others: u64,
    /// The first such failure.
    pub other: Option<String>,
    /// Failures of the same run without the bug; must be empty.
    pub without: Vec<Failure>,
    /// CPU time of the runs with the bug, milliseconds.
    pub cpu_ms: u64,
}

/// The run that found a bug.
#[derive(Clone, Debug, Serialize)]
pub struct Hit {
    pub scenario: String,
    pub seed: u64,
    /// Number of this run in the whole sweep, from 1.
    pub sweep_run: u64,
    /// The first checker for this bug that failed.
    pub checker: &'static str,
    /// Its failure message.
    pub failure: String,
    /// All checkers that failed.
    pub checkers: Vec<&'static str>,
}

impl Finding {
    /// Whether the bug was found, and the same run passes without it.
    pub fn is_good(&self) -> bool {
        self.hit.is_some() && self.without.is_empty()
    }

    /// Whether a sweep of [`ROUND`] runs has the run that found the bug.
    pub fn is_in_first_round(&self) -> bool {
        self.hit.as_ref().is_some_and(|hit| hit.sweep_run <= ROUND)
    }
}

/// The search for one bug.
struct Search<'a> {
    bug: &'static Bug,
    /// The runs that are left, each with its number in the sweep.
    runs: Box<dyn Iterator<Item = (u64, Run<'a>)> + 'a>,
    /// The last run that was started.
    current: Option<(u64, Run<'a>)>,
    is_running: bool,
    is_done: bool,
    finding: Finding,
}

/// The runs in which to search.
pub struct Scope {
    pub mix: Mix,
    pub first_seed: u64,
    /// Whether to use all scenarios of the mix, and not only those that a bug names.
    pub is_whole_mix: bool,
    /// Most runs for one bug.
    pub runs_max: usize,
}

/// Searches for each of `bugs`, `at_once` runs at a time. `each` gets each result when it is known.
pub fn search(
    bugs: &[&'static Bug],
    scope: &Scope,
    at_once: usize,
    mut each: impl FnMut(&Finding),
) -> Vec<Finding> {
    let begin = |bug: &&'static Bug| Search::new(bug, scope);
    let searches = RefCell::new(bugs.iter().map(begin).collect::<Vec<_>>());
    // The runner asks again when a run has ended, even if there was no job before.
    let jobs = std::iter::from_fn(|| searches.borrow_mut().iter_mut().find_map(Search::next_job));
    run_all_with(jobs, at_once, simulate, |job, report| {
        let name = job.planted_bug.map(|planted| planted.bug.name);
        let mut searches = searches.borrow_mut();
        let search = searches.iter_mut().find(|it| Some(it.bug.name) == name);
        let search = search.expect("each job is of one of the bugs");
        search.add(report);
        if search.is_done {
            each(&search.finding);
        }
    });
    let searches = searches.into_inner().into_iter();
    searches.map(|search| search.finding).collect()
}

impl<'a> Search<'a> {
    fn new(bug: &'static Bug, scope: &'a Scope) -> Self {
        let can_act = move |(_, run): &(u64, Run<'_>)| {
            let variants = draw_variants(run.scenario, run.seed);
            let mut names = variants
                .iter()
                .map(|variant| &variant.name)
                .chain([&run.scenario.name]);
            scope.is_whole_mix || names.any(|name| bug.scenarios.contains(&name.as_str()))
        };
        let sweep = (1..).zip(scope.mix.runs(scope.first_seed));
        let mut runs = Box::new(sweep.filter(can_act).take(scope.runs_max));
        Search {
            bug,
            current: runs.next(),
            runs,
            is_running: false,
            is_done: false,
            finding: Finding {
                bug: bug.name,
                words: bug.description,
                how: bug.injected_how,
                ..Finding::default()
            },
        }
    }

    /// The next run, unless one is under way: with the bug, or the one that found it, without.
    fn next_job(&mut self) -> Option<Job> {
        let (_, run) = self.current.filter(|_| !self.is_running && !self.is_done)?;
        self.is_running = true;
        let planted = PlantedBug {
            bug: self.bug,
            is_active: self.finding.hit.is_none(),
        };
        Some(Job {
            planted_bug: Some(planted),
            ..Job::new(run.scenario, run.seed, None)
        })
    }

    /// Takes the report of the current run.
    fn add(&mut self, report: Report) {
        self.is_running = false;
        let finding = &mut self.finding;
        if finding.hit.is_some() {
            (finding.without, self.is_done) = (report.failures, true);
            return;
        }
        finding.runs += 1;
        finding.cpu_ms += report.cpu_us / 1_000;
        let sweep_run = self.current.map_or(0, |(number, _)| number);
        finding.hit = hit(self.bug, &report, sweep_run);
        if finding.hit.is_some() {
            return;
        }
        if let Some(failure) = report.failures.first() {
            finding.others += 1;
            finding.other.get_or_insert_with(|| {
                format!("{} seed {}: {failure}", report.scenario, report.seed)
            });
        }
        self.current = self.runs.next();
        self.is_done = self.current.is_none();
    }
}

/// The hit, if a checker for `bug` failed in `report`.
fn hit(bug: &Bug, report: &Report, sweep_run: u64) -> Option<Hit> {
    let spoke: Vec<(Checker, &Failure)> = report
        .failures
        .iter()
        .filter_map(|failure| Some((failure.checker?, failure)))
        .collect();
    let (checker, failure) = spoke
        .iter()
        .find(|(checker, _)| bug.checkers.contains(checker))?;
    let mut checkers: Vec<Checker> = spoke.iter().map(|(checker, _)| *checker).collect();
    checkers.sort();
    checkers.dedup();
    Some(Hit {
        scenario: report.scenario.clone(),
        seed: report.seed,
        sweep_run,
        checker: checker.name(),
        failure: failure.first_line().to_owned(),
        checkers: checkers.into_iter().map(Checker::name).collect(),
    })
}
