//! Decides which restore points stay. Pure, and independent of what a point is.
//!
//! Points are ordered by the log, never by their times, because any clock may be wrong. Times only
//! give them an age, and the newest points stay whatever their age is.
//!
//! Thinning applies to each item, such as a volume, by itself. So a partial point never displaces
//! one that has more, and the last copy of a removed item stays as long as any daily point.

use cluster_types::retention::{DAY_MS, HOUR_MS, Retention};
use std::collections::{BTreeMap, BTreeSet};

/// What retention knows about a restore point.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Point {
    pub time_ms: u64,
    /// Whether it has everything that was chosen for it.
    pub is_complete: bool,
    /// The items of which it has a good copy.
    pub has: BTreeSet<String>,
    /// The items that existed, but were left out or have failed.
    pub lacks: BTreeSet<String>,
}

/// Ordered by how much of a point stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Remove,
    /// It has expired, but has the last copy of an item that the newest point lacks.
    LastCopy,
    Keep,
}

/// Returns the verdict on each of `points`, which are ordered oldest first.
pub fn judge(policy: &Retention, points: &[Point], now_ms: u64) -> Vec<Verdict> {
    let mut verdicts = judge_by_age(policy, points, trusted_now_ms(policy, points, now_ms));
    keep_newest(policy, points, &mut verdicts);
    verdicts
}

/// The first half of [`judge`]. It may remove all points, so the caller must trust `now_ms`.
pub(crate) fn judge_by_age(policy: &Retention, points: &[Point], now_ms: u64) -> Vec<Verdict> {
    let all = Vec::from_iter(0..points.len());
    let mut complete = all.clone();
    complete.retain(|&index| points[index].is_complete);
    let mut copies: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
    for (index, point) in points.iter().enumerate() {
        for item in &point.has {
            copies.entry(item).or_default().push(index);
        }
    }

    let mut verdicts = vec![Verdict::Remove; points.len()];
    for series in [&all, &complete].into_iter().chain(copies.values()) {
        for index in thin(policy, points, series, now_ms) {
            verdicts[index] = Verdict::Keep;
        }
    }
    verdicts
}

/// The second half of [`judge`]: what stays whatever its age is.
pub(crate) fn keep_newest(policy: &Retention, points: &[Point], verdicts: &mut [Verdict]) {
    let Some(newest) = points.last() else {
        return;
    };

    for item in &newest.lacks {
        if let Some(index) = points.iter().rposition(|point| point.has.contains(item)) {
            verdicts[index] = verdicts[index].max(Verdict::LastCopy);
        }
    }

    let complete = (0..points.len()).filter(|&index| points[index].is_complete);
    for index in complete.rev().take(last_count(policy)) {
        verdicts[index] = Verdict::Keep;
    }
    verdicts[points.len() - 1] = Verdict::Keep;
}

/// The time from which ages count: the earliest of `now_ms` and the times of the newest points. So
/// nothing expires while backups have stopped, or because a clock was ahead for a moment.
pub fn trusted_now_ms(policy: &Retention, points: &[Point], now_ms: u64) -> u64 {
    let newest = points.iter().rev().take(last_count(policy));
    newest.map(|point| point.time_ms).fold(now_ms, u64::min)
}

pub(crate) fn last_count(policy: &Retention) -> usize {
    policy.last.max(1) as usize
}

/// The points of a series, given by their indexes, that stay because of their age.
fn thin(policy: &Retention, points: &[Point], series: &[usize], now_ms: u64) -> Vec<usize> {
    let (mut hours, mut days, mut kept) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for &index in series.iter().rev() {
        let time_ms = points[index].time_ms;
        let age_ms = now_ms.saturating_sub(time_ms);

        let is_hourly = hours.insert(time_ms / HOUR_MS) && age_ms < policy.hourly_ms;
        let is_daily = days.insert(time_ms / DAY_MS) && age_ms < policy.daily_ms;
        if age_ms < policy.all_ms || is_hourly || is_daily {
            kept.push(index);
        }
    }
    kept
}
