//! Spreads runs over scenarios: in turn, but scenarios with long runs (`one_in` in their files)
//! come up only once in several turns. The weights are relative: if only such scenarios are chosen,
//! all of them come up.

use scenarios::Scenario;

/// The number of turns in which `scenario` comes up once, among `all`.
fn turns_per_run(scenario: &Scenario, all: &[Scenario]) -> u64 {
    let lightest = all.iter().map(|one| one.one_in).min().unwrap_or(1).max(1);
    u64::from((scenario.one_in / lightest).max(1))
}

/// The first `runs` runs over `all`: the index of the scenario, and how often it came up before.
pub fn schedule(all: &[Scenario], runs: u64) -> Vec<(usize, u64)> {
    let every: Vec<u64> = all.iter().map(|one| turns_per_run(one, all)).collect();
    let mut scheduled = Vec::new();
    let mut turn = 0;
    let wanted = usize::try_from(runs).unwrap_or(usize::MAX);
    while scheduled.len() < wanted && !all.is_empty() {
        // Long scenarios come last in their turns: a small sweep contains none.
        let mine = |place: &usize| (turn + 1) % every[*place] == 0;
        let come_up = (0..all.len()).filter(mine);
        scheduled.extend(come_up.map(|place| (place, turn / every[place])));
        turn += 1;
    }
    scheduled.truncate(wanted);
    scheduled
}

/// Number of seeds of `scenario` if one of ordinary length gets `seeds`: at least one, unless
/// `seeds` is zero.
pub fn seeds_for(scenario: &Scenario, all: &[Scenario], seeds: u64) -> u64 {
    (seeds / turns_per_run(scenario, all)).max(seeds.min(1))
}

/// Whether the runs of `scenario` are long compared with those of `all`.
pub fn is_long(scenario: &Scenario, all: &[Scenario]) -> bool {
    turns_per_run(scenario, all) > 1
}
