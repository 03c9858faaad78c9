//! Shrinks a failing plan: fewer steps, clients, nodes, workers, services and kinds of operations,
//! shorter faults, shorter pauses between them and a shorter run, while the same checker fails.
//!
//! Pure, except that the caller runs each plan to find its failures. Each run differs from the
//! last: random choices during the run may be different, so a smaller plan may pass by luck where
//! the larger one failed. So when nothing smaller fails, the candidates get other seeds. The result
//! is always a plan that has failed.

use scenarios::{Action, Failure, Span};
use sim::run::plan::Plan;
use std::time::Duration;
use workloads::sampling::busy_times;
use workloads::swarm::Scale;

/// Shortest fault phase, and the shortest time after the last step.
const TAIL: Duration = Duration::from_secs(1);
/// Faults and the pauses between steps are halved while they are longer than this.
const SHORT: Duration = Duration::from_millis(400);
/// Seeds with which each candidate is tried before the search ends.
const SEEDS: u64 = 4;

/// The kind of a failure: its checker, the place of a panic, or its text without numbers, which
/// differ from run to run.
pub fn kind_of(failure: &Failure) -> String {
    if let Some(checker) = failure.checker {
        return checker.name().to_owned();
    }
    let line = failure.first_line();
    if line.starts_with("panic: ") {
        return line.to_owned();
    }
    let words = line.chars().filter(|character| !character.is_ascii_digit());
    words.take(60).collect()
}

/// The smallest plan found in at most `runs_max` runs that still has a failure of `kind`.
/// `failures` runs a plan.
pub fn shrink(
    plan: &Plan,
    kind: &str,
    runs_max: u64,
    mut failures: impl FnMut(&Plan) -> Vec<Failure>,
) -> Plan {
    let mut best = plan.clone();
    let mut left = runs_max;
    let mut passes_without_gain = 0;
    while passes_without_gain < SEEDS {
        let mut smaller = false;
        let mut place = 0;
        // The candidates depend on the plan, so they are computed again after each success.
        while let Some(mut candidate) = candidates(&best).into_iter().nth(place) {
            if left == 0 {
                return best;
            }
            left -= 1;
            candidate.seed = candidate.seed.wrapping_add(passes_without_gain);
            if failures(&candidate)
                .iter()
                .any(|failure| kind_of(failure) == kind)
            {
                best = candidate;
                (smaller, passes_without_gain) = (true, 0);
            } else {
                place += 1;
            }
        }
        passes_without_gain += u64::from(!smaller);
    }
    best
}

/// Smaller plans, the most reduced first.
fn candidates(plan: &Plan) -> Vec<Plan> {
    let mut all = Vec::new();
    let mut offer = |change: &dyn Fn(&mut Plan)| {
        let mut smaller = plan.clone();
        change(&mut smaller);
        remove_stale_expectations(&mut smaller);
        if smaller.check().is_ok() {
            all.push(smaller);
        }
    };
    fewer_steps(plan, &mut offer);
    // Early, because it makes all further runs cheaper.
    shorter_times(plan, &mut offer);
    smaller_cluster(plan, &mut offer);
    fewer_clients(plan, &mut offer);
    for count in 0..plan.branches.len() {
        offer(&|candidate| candidate.branches.truncate(count));
    }
    all
}

/// Takes a change that makes the plan smaller.
type Offer<'a> = &'a mut dyn FnMut(&dyn Fn(&mut Plan));

/// Removes all steps, then halves, quarters and so on, the last ones first.
fn fewer_steps(plan: &Plan, offer: Offer<'_>) {
    let count = plan.steps.len();
    let mut length = count;
    while length > 0 {
        for end in (length..=count).rev().step_by(length) {
            offer(&|candidate| drop(candidate.steps.drain(end - length..end)));
        }
        length /= 2;
    }
}

fn smaller_cluster(plan: &Plan, offer: Offer<'_>) {
    // Fewer than three managers do not survive the faults that the plan was drawn with.
    for nodes in (3..plan.nodes).step_by(2) {
        offer(&|candidate| candidate.nodes = nodes);
    }
    for workers in smaller_counts(plan.workers) {
        offer(&|candidate| candidate.workers = workers);
    }
    for place in (0..plan.machine_operations.len()).rev() {
        offer(&|candidate| drop(candidate.machine_operations.drain(place..=place)));
    }
    if plan.freeze.is_some() {
        offer(&|candidate| candidate.freeze = None);
    }
    for place in (0..plan.scenario.service.len()).rev() {
        offer(&|candidate| drop(candidate.scenario.service.remove(place)));
    }
    let switches: [fn(&mut Plan) -> &mut bool; _] = [
        |plan| &mut plan.generated.standby,
        |plan| &mut plan.generated.backups,
        |plan| &mut plan.generated.webhooks,
        |plan| &mut plan.generated.floating_ip,
        |plan| &mut plan.generated.builtin,
        |plan| &mut plan.generated.greedy,
        |plan| &mut plan.generated.hostile,
        |plan| &mut plan.generated.restores,
        |plan| &mut plan.machines,
        |plan| &mut plan.auth,
        |plan| &mut plan.streams,
        |plan| &mut plan.etcd,
        |plan| &mut plan.two_versions,
        |plan| &mut plan.storage_threads,
    ];
    for switch in switches {
        if *switch(&mut plan.clone()) {
            offer(&|candidate| *switch(candidate) = false);
        }
    }
}

fn fewer_clients(plan: &Plan, offer: Offer<'_>) {
    for keys in smaller_counts(plan.client_config.keys) {
        offer(&|candidate| candidate.client_config.keys = keys);
    }
    let mix = &plan.client_config.mix;
    for kind in mix.keys().rev().filter(|_| mix.len() > 1) {
        offer(&|candidate| candidate.client_config.mix.retain(|other, _| other != kind));
    }
    for clients in smaller_counts(plan.clients) {
        offer(&|candidate| candidate.clients = clients);
    }
    let workloads: [fn(&mut Plan) -> &mut Option<Scale>; _] = [
        |plan| &mut plan.generated.streams,
        |plan| &mut plan.generated.services,
        |plan| &mut plan.generated.api,
        |plan| &mut plan.generated.keys,
    ];
    for workload in workloads {
        for scale in [None, Some(Scale::Small)] {
            if scale < *workload(&mut plan.clone()) {
                offer(&|candidate| *workload(candidate) = scale);
            }
        }
    }
    if plan.watchers > 0 {
        offer(&|candidate| candidate.watchers = 0);
    }
}

/// One, half of `count`, and one less.
fn smaller_counts(count: u32) -> Vec<u32> {
    let mut counts = vec![1, count / 2, count.saturating_sub(1)];
    counts.retain(|smaller| (1..count).contains(smaller));
    counts.dedup();
    counts
}

/// The bounds of a scenario hold only for its own times, so plans with other times have none.
fn shorter_times(plan: &Plan, offer: Offer<'_>) {
    let shortest = shortest_duration(plan);
    if plan.duration > shortest {
        offer(&|candidate| candidate.duration = shortest);
    }
    if plan.duration > shortest + TAIL {
        offer(&|candidate| candidate.duration = shortest + (candidate.duration - shortest) / 2);
    }
    let mut previous = Duration::ZERO;
    for (place, step) in plan.steps.iter().enumerate() {
        let pause = step.at - std::mem::replace(&mut previous, step.at);
        if pause > SHORT {
            offer(&|candidate| {
                for later in &mut candidate.steps[place..] {
                    later.at -= pause / 2;
                }
                candidate.duration = candidate.duration.saturating_sub(pause / 2);
                candidate.client_config.busy = busy_times(&candidate.steps);
                candidate.scenario.expect.clear();
            });
        }
        let mut action = step.step.action.clone();
        if let Some(span) = length_of(&mut action).filter(|span| span.high > SHORT.as_secs_f64()) {
            (span.low, span.high) = (half(span.low), half(span.high));
            offer(&|candidate| {
                candidate.steps[place].step.action = action.clone();
                candidate.scenario.expect.clear();
            });
        }
    }
}

/// Rounded to milliseconds: such a number stays the same when a plan is written and read.
fn half(seconds: f64) -> f64 {
    (seconds * 500.0).round() / 1_000.0
}

/// How long a fault lasts, seconds.
fn length_of(action: &mut Action) -> Option<&mut Span> {
    match action {
        Action::Crash { down_s, .. }
        | Action::DiskSyncError { down_s, .. }
        | Action::Shutdown { down_s, .. }
        | Action::StorageCrash { down_s, .. }
        | Action::BitRot { down_s, .. }
        | Action::Wipe { down_s, .. } => Some(down_s),
        Action::Partition { for_s, .. }
        | Action::CutOff { for_s, .. }
        | Action::Pause { for_s, .. }
        | Action::DiskStall { for_s, .. }
        | Action::LogStall { for_s, .. }
        | Action::StoreStall { for_s, .. }
        | Action::DiskSlow { for_s, .. }
        | Action::DiskFull { for_s, .. }
        | Action::DiskFalseSyncs { for_s, .. }
        | Action::ClockFreeze { for_s, .. }
        | Action::DelayMessages { for_s, .. }
        | Action::ConnectionTableFull { for_s, .. }
        | Action::GrayFailure { for_s, .. }
        | Action::RequestsFail { for_s, .. }
        | Action::Load { for_s, .. }
        | Action::AuthorityDown { for_s }
        | Action::GroupChurn { for_s }
        | Action::ExecutorFails { for_s, .. } => Some(for_s),
        _ => None,
    }
}

/// The shortest fault phase that includes all steps.
fn shortest_duration(plan: &Plan) -> Duration {
    plan.steps.last().map_or(Duration::ZERO, |step| step.at) + TAIL
}

/// Removes expectations about steps that were removed.
pub(crate) fn remove_stale_expectations(plan: &mut Plan) {
    let steps = &plan.steps;
    let there = |label: &str| {
        steps
            .iter()
            .any(|step| step.step.label.as_deref() == Some(label))
    };
    let expect = &mut plan.scenario.expect;
    expect.retain(|expectation| expectation.after.as_deref().is_none_or(there));
}
