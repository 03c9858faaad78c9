//! Keeps plans that reached a new state, and derives plans with other steps after it. Pure.
//!
//! A derived plan has only steps that its scenario could have drawn, in numbers and at times that
//! the scenario allows. So its failures are as real as those of a seed.

use crate::plan::{Plan, PlannedStep, may_have_streams, seconds};
use crate::report::Report;
use crate::runner::Job;
use crate::trace::micros;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use scenarios::{Span, Step};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use workloads::sampling::{busy_times, draw_step, share};

/// Share of derived plans. New seeds bring other clusters, knobs and clients.
const DERIVED: f64 = 0.6;
/// Runs of a scenario before its first derived plan. Until then, every state looks rare.
const RUNS_MIN: u64 = 4;
/// One step comes within this time after the state, which may not last longer.
const STRIKE: Duration = Duration::from_millis(100);

pub(super) struct Guide {
    rng: ChaCha8Rng,
    /// By scenario: the number of runs, and the states by their hash.
    corpus: BTreeMap<String, (u64, BTreeMap<u64, Reached>)>,
}

/// A state, and the cheapest plan that reached it.
struct Reached {
    plan: Rc<Plan>,
    polls: u64,
    /// The time from which steps count, and the time of the state since then.
    start: Duration,
    at: Duration,
    /// Runs that reached the state, or were derived from it.
    visits: u32,
}

impl Guide {
    pub(super) fn new(seed: u64) -> Self {
        Guide {
            rng: ChaCha8Rng::seed_from_u64(seed),
            corpus: BTreeMap::new(),
        }
    }

    /// `fresh`, or a derived plan of the same scenario.
    pub(super) fn choose(&mut self, fresh: Job) -> Job {
        let derived = self.derive(&fresh.scenario.name);
        derived.map_or(fresh, |plan| Job::from_plan(plan, None))
    }

    pub(super) fn learn(&mut self, job: &Job, report: &Report) {
        // Plans that are derived from a failure would only find it again.
        let states = report
            .states
            .as_ref()
            .filter(|_| report.failures.is_empty());
        let Some((states, start)) = states.and_then(|states| Some((states, states.start?))) else {
            return;
        };
        let plan = Rc::new(job.plan());
        let latest = plan
            .scenario
            .step
            .iter()
            .map(|step| seconds(&step.at_s, 1.0))
            .max();
        let (runs, known) = self.corpus.entry(plan.scenario.name.clone()).or_default();
        *runs += 1;
        for (hash, at) in states.first.iter().filter(|(_, at)| Some(**at) < latest) {
            let reached = |visits| Reached {
                plan: Rc::clone(&plan),
                polls: report.polls,
                start,
                at: *at,
                visits,
            };
            let state = known.entry(*hash).or_insert_with(|| reached(0));
            state.visits += 1;
            if report.polls < state.polls {
                *state = reached(state.visits);
            }
        }
    }

    /// Prefers rare states and cheap plans.
    fn derive(&mut self, scenario: &str) -> Option<Plan> {
        let (rng, (runs, known)) = (&mut self.rng, self.corpus.get_mut(scenario)?);
        if *runs < RUNS_MIN || !rng.random_bool(DERIVED) {
            return None;
        }
        let weight = |state: &Reached| (f64::from(state.visits) * state.polls as f64).powi(-2);
        let mut left = share(rng) * known.values().map(weight).sum::<f64>();
        let state = known.values_mut().find(|state| {
            left -= weight(state);
            left <= 0.0
        })?;
        state.visits += 1;
        let cut = state.at + Duration::from_micros(1);
        let mut plan = state.plan.branch(micros(state.start + cut), rng.random());
        plan.steps = redraw_steps(&plan, cut, rng);
        plan.client_config.busy = busy_times(&plan.steps);
        let last = plan.steps.last().map_or(Duration::ZERO, |step| step.at);
        let longest = seconds(&plan.scenario.cluster.duration_s, 1.0);
        plan.duration = plan
            .duration
            .min(longest)
            .max(last + Duration::from_secs(1));
        let has_drawn_streams = plan.streams && !plan.scenario.workload.streams;
        (!has_drawn_streams || may_have_streams(&plan.steps)).then_some(plan)
    }
}

/// The steps of `plan` before `cut`, and new ones after it.
fn redraw_steps(plan: &Plan, cut: Duration, rng: &mut ChaCha8Rng) -> Vec<PlannedStep> {
    let once = |step: &Step| Step {
        times: Span::one(1.0),
        ..step.clone()
    };
    let (mut steps, mut added) = (plan.steps.clone(), Vec::new());
    for template in &plan.scenario.step {
        let (own, high) = (once(template), seconds(&template.at_s, 1.0));
        // The steps of two equal templates cannot be told apart.
        let equal = plan.scenario.step.iter().filter(|other| once(other) == own);
        if high < cut || equal.count() > 1 {
            continue;
        }
        steps.retain(|planned| planned.step != own || planned.at < cut);
        let kept = steps.iter().filter(|planned| planned.step == own).count();
        let chance = if kept > 0 { 1.0 } else { template.chance };
        let drawn = draw_step(
            &Step {
                chance,
                ..template.clone()
            },
            rng,
        );
        let low = seconds(&template.at_s, 0.0).max(cut);
        for planned in drawn.into_iter().skip(kept) {
            let at = low + (high - low).mul_f64(share(rng));
            added.push(PlannedStep {
                at,
                step: own.clone(),
                ..planned
            });
        }
    }
    let soon = cut + STRIKE.mul_f64(share(rng).powi(2));
    let mut movable = Vec::from_iter(
        added
            .iter_mut()
            .filter(|planned| (seconds(&planned.step.at_s, 0.0)..planned.at).contains(&soon)),
    );
    if !movable.is_empty() {
        let index = rng.random_range(0..movable.len());
        movable[index].at = soon;
    }
    steps.extend(added);
    steps.sort_by_key(|planned| planned.at);
    steps
}
