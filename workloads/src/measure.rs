//! Measures that expectations compare with their bounds. The inputs are the nodes' journal events
//! and the times of acknowledged writes.
//!
//! Pure: no clock, no I/O. Times are relative to the start of the run. Measures from the history
//! checks are in [`crate::keys::check`], measures of tasks in [`crate::service_measures`].

use base::types::{NodeId, Role};
use rt::Event as NodeEvent;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A journal event of a node.
#[derive(Clone, Debug)]
pub struct JournalEvent {
    pub at: Duration,
    /// Name of the node.
    pub place: String,
    pub event: NodeEvent,
}

/// Observations of a run.
#[derive(Clone, Copy, Debug)]
pub struct RunObservations<'a> {
    /// Journal events of all nodes, in order of time.
    pub journal: &'a [JournalEvent],
    /// Acknowledged writes: time of the call and of the answer, nanoseconds.
    pub acknowledged: &'a [(u64, u64)],
    /// End of the observation.
    pub now: Duration,
}

/// Computes a measure, within or after `span` if it belongs to a step. Returns `None` if there is
/// nothing to measure, and for measures from the history checks.
pub fn compute(
    measure: &str,
    span: Option<(Duration, Duration)>,
    seen: &RunObservations<'_>,
) -> Option<f64> {
    let events = seen.journal;
    match measure {
        "leaders_per_term" => Some(leaders_per_term(events)),
        "new_leader_ms" => {
            let (begin, _) = span?;
            let before = term_before(events, begin);
            leaders(events)
                .find(|(at, term)| *at >= begin && *term > before)
                .map(|(at, _)| millis(at - begin))
        }
        "write_gap_ms" => next_write(seen.acknowledged, span?.0),
        "write_pause_ms" => Some(longest_pause(seen.acknowledged, span?)),
        "write_median_ms" => median_latency(seen.acknowledged, span?),
        "write_resumed_ms" => next_write(seen.acknowledged, span?.1),
        "read_only_left_ms" => read_only_left(events, span?.1, seen.now),
        "voters_restored_ms" => voters_restored(events, span?.0),
        "new_voter_ms" => new_voter(events, span?.0),
        "elections_between" => {
            let (begin, end) = span?;
            let within = |at: Duration| at >= begin && at < end;
            Some(leaders(events).filter(|(at, _)| within(*at)).count() as f64)
        }
        _ => None,
    }
}

/// Converts a time to nanoseconds, as in client histories.
fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// Milliseconds from `moment` to the first answer to a write that was sent after it.
fn next_write(acknowledged: &[(u64, u64)], moment: Duration) -> Option<f64> {
    let begin_ns = nanos(moment);
    let later = acknowledged.iter().filter(|(call, _)| *call >= begin_ns);
    let answered = later.map(|(_, answered)| *answered).min()?;
    Some((answered - begin_ns) as f64 / 1e6)
}

/// Longest time without an acknowledged write within a span, milliseconds.
fn longest_pause(acknowledged: &[(u64, u64)], (begin, end): (Duration, Duration)) -> f64 {
    let (begin, end) = (nanos(begin), nanos(end));
    let answers = acknowledged.iter().map(|(_, answered)| *answered);
    let mut moments: Vec<u64> = answers.filter(|at| (begin..end).contains(at)).collect();
    moments.extend([begin, end]);
    moments.sort_unstable();
    let pauses = moments.windows(2).map(|pair| pair[1] - pair[0]);
    pauses.max().unwrap_or(0) as f64 / 1e6
}

/// Of the acknowledged writes that were sent in a span, milliseconds.
fn median_latency(acknowledged: &[(u64, u64)], (begin, end): (Duration, Duration)) -> Option<f64> {
    let span = nanos(begin)..nanos(end);
    let within = acknowledged.iter().filter(|(call, _)| span.contains(call));
    let mut latencies: Vec<u64> = within.map(|(call, answered)| answered - call).collect();
    latencies.sort_unstable();
    Some(*latencies.get(latencies.len() / 2)? as f64 / 1e6)
}

/// Milliseconds from `end` until no node was read-only. If one stays read-only, the time until the
/// end of the run.
fn read_only_left(events: &[JournalEvent], end: Duration, now: Duration) -> Option<f64> {
    let mut full: BTreeSet<&str> = BTreeSet::new();
    let mut left = Duration::ZERO;
    for entry in events {
        if entry.at >= end && full.is_empty() {
            break;
        }
        match &entry.event {
            NodeEvent::ReadOnly { on: true, .. } => {
                full.insert(&entry.place);
            }
            NodeEvent::ReadOnly { on: false, .. } | NodeEvent::Started { .. } => {
                full.remove(entry.place.as_str());
            }
            _ => continue,
        }
        left = entry.at.saturating_sub(end);
    }
    // At least one node stayed read-only.
    let stays = !full.is_empty();
    Some(millis(if stays { now - end } else { left }))
}

/// Milliseconds from `begin` until there are as many voters as before and no learner.
fn voters_restored(events: &[JournalEvent], begin: Duration) -> Option<f64> {
    let changes = events.iter().filter_map(|entry| match &entry.event {
        NodeEvent::MembershipChanged {
            voters, learners, ..
        } => Some((entry.at, voters.len(), learners.len())),
        _ => None,
    });
    let mut removed = None;
    for (at, voters, learners) in changes.filter(|(at, ..)| *at >= begin) {
        // The old member is removed before the new one becomes a voter.
        let before = *removed.get_or_insert(voters);
        if voters >= before && learners == 0 && at > begin {
            return Some(millis(at - begin));
        }
    }
    None
}

/// Milliseconds from `begin` until a new learner becomes a voter.
fn new_voter(events: &[JournalEvent], begin: Duration) -> Option<f64> {
    let (mut known, mut new) = (BTreeSet::<NodeId>::new(), BTreeSet::<NodeId>::new());
    for entry in events {
        let NodeEvent::MembershipChanged {
            voters, learners, ..
        } = &entry.event
        else {
            continue;
        };
        if entry.at < begin {
            known.extend(voters.iter().chain(learners));
            continue;
        }
        if voters.iter().any(|id| new.contains(id)) {
            return Some(millis(entry.at - begin));
        }
        new.extend(learners.iter().filter(|id| !known.contains(id)));
    }
    None
}

/// Times at which a node became leader, with the term.
fn leaders(events: &[JournalEvent]) -> impl Iterator<Item = (Duration, u64)> {
    events.iter().filter_map(|entry| match &entry.event {
        NodeEvent::RoleChanged {
            role: Role::Leader,
            term,
            ..
        } => Some((entry.at, term.0)),
        _ => None,
    })
}

/// Largest number of leaders in one term.
fn leaders_per_term(events: &[JournalEvent]) -> f64 {
    let mut terms: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for entry in events {
        if let NodeEvent::RoleChanged {
            role: Role::Leader,
            term,
            ..
        } = &entry.event
        {
            terms.entry(term.0).or_default().insert(&entry.place);
        }
    }
    terms.values().map(BTreeSet::len).max().unwrap_or(0) as f64
}

/// Highest term with a leader before `moment`.
fn term_before(events: &[JournalEvent], moment: Duration) -> u64 {
    leaders(events)
        .filter(|(at, _)| *at < moment)
        .map(|(_, term)| term)
        .max()
        .unwrap_or(0)
}

fn millis(span: Duration) -> f64 {
    span.as_secs_f64() * 1_000.0
}

/// Names of the measures that are available in every run. Those of tasks are in
/// [`crate::service_measures::MEASURES`].
pub const MEASURES: [&str; 19] = [
    "leaders_per_term",
    "new_leader_ms",
    "write_gap_ms",
    "write_pause_ms",
    "write_median_ms",
    "write_resumed_ms",
    "read_only_left_ms",
    "voters_restored_ms",
    "new_voter_ms",
    "elections_between",
    "converged_ms",
    "acknowledged_writes_lost",
    "revisions_out_of_order",
    "writes_done_twice",
    "ranges_inconsistent",
    "stale_reads_unlabelled",
    "watch_gaps",
    "leases_ended_early",
    "slowest_write_ms",
];
