//! Selects the events of one run that are worth a line on its page.

use sim::run::report::{EventLine, Report};
use std::collections::BTreeSet;

const LINES_MAX: usize = 40;

/// The selected events of a run, and how many more there are.
pub fn select_events(run: &Report) -> (Vec<&EventLine>, usize) {
    let start_us = run
        .timeline
        .as_ref()
        .map_or(0, |timeline| timeline.start_us);
    let (mut leaders, mut gone): (Vec<&str>, Vec<&str>) = (Vec::new(), Vec::new());
    let mut members: BTreeSet<&str> = BTreeSet::new();
    let mut lines: Vec<&EventLine> = Vec::new();
    for line in run.lines.iter().filter(|line| line.level == 0) {
        let steps_down =
            line.text.starts_with("is follower") && leaders.contains(&line.place.as_str());
        if line.text.starts_with("LEADS") {
            leaders.push(&line.place);
        } else if steps_down || line.text.starts_with("is started") {
            leaders.retain(|name| *name != line.place);
        }
        let given_up = gone.contains(&line.place.as_str());
        if line.text.starts_with("HALTS") || line.text.starts_with("shuts down: restart") {
            gone.push(&line.place);
        } else if line.text.starts_with("is started") {
            gone.retain(|name| *name != line.place);
        }
        // Skips the kill with which the supervisor cleans up after a process that has exited, and
        // repeated reports of the same membership.
        let swept = given_up && line.text.starts_with("is KILLED");
        let again = line.text.starts_with("membership: ") && !members.insert(line.text.as_str());
        if swept || again {
            continue;
        }
        // Before the clients start, only the first leader matters.
        let early = line.at_us < start_us && !line.text.starts_with("LEADS");
        if !early && (steps_down || is_relevant(line)) {
            lines.push(line);
        }
    }
    let more = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    (lines, more)
}

/// Whether an event belongs on the page: faults, leaders, members and recoveries, but not each vote
/// and time-out.
fn is_relevant(line: &EventLine) -> bool {
    const NOISE: [&str; 10] = [
        "is follower",
        "is candidate",
        "is learner",
        "votes for",
        "recovered its log: clean",
        "takes a snapshot",
        "rebuilds its store: the store cannot be used",
        "trims its log",
        "started: ",
        "exited",
    ];
    !NOISE.iter().any(|noise| line.text.starts_with(noise))
}

/// The steps of the scenario that happened: time (virtual microseconds) and text.
pub fn steps(run: &Report) -> Vec<(u64, &str)> {
    let storm = run.lines.iter().filter(|line| line.place == "storm");
    storm
        .filter_map(|line| Some((line.at_us, line.text.strip_prefix("— ")?)))
        .collect()
}
