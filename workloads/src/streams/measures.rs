//! Measures of streams that expectations compare with their bounds. Pure.

use super::history::Assignment;
use crate::nemesis::Period;
use std::collections::BTreeMap;
use std::time::Duration;

/// Names of the measures. Without a step, they are about the whole time with faults.
pub const MEASURES: [&str; 10] = [
    "record_pause_ms",
    "record_resumed_ms",
    "under_replicated",
    "stray_replicas",
    "replicas_restored_ms",
    "repair_ms",
    "group_settled_ms",
    "space_freed_ms",
    "step_ms",
    "partition_write_ms",
];

/// The replicas of all partitions at one moment, as numbers of partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSample {
    pub at: Duration,
    /// Have fewer replicas in sync than their topic asks for, as clients are told.
    pub under_replicated: usize,
    /// Have other voters than they should have.
    pub moving: usize,
    /// Have a voter on a manager that is no member.
    pub stray: usize,
}

/// What was observed in a run. All lists are in order of time.
#[derive(Clone, Debug, Default)]
pub struct Observations {
    /// When the probing producer got its acknowledgements.
    pub acknowledged: Vec<Duration>,
    pub replicas: Vec<ReplicaSample>,
    /// From each damage of a replica until it had its records again.
    pub repairs: Vec<Period>,
    /// The assignments of the members that never leave their group.
    pub assignments: Vec<Assignment>,
    /// The number of these members, and of the partitions that they share.
    pub members: usize,
    pub partitions: i32,
    /// From the end of all writes until all replicas had removed what retention does not keep.
    pub space_freed: Option<Duration>,
    /// When the clients stopped.
    pub calm: Duration,
}

impl Observations {
    /// None if there is nothing to measure. What has not happened counts until the observation
    /// ended.
    pub fn compute(&self, measure: &str, (begin, end): Period) -> Option<f64> {
        let after = || self.replicas.iter().filter(|sample| sample.at >= end);
        let time = match measure {
            "record_pause_ms" => self.longest_pause((begin, end)),
            "record_resumed_ms" => {
                let next = self.acknowledged.iter().find(|at| **at >= end);
                next.unwrap_or(&self.calm).saturating_sub(end)
            }
            "under_replicated" => {
                let within = self.replicas.iter();
                let within = within.filter(|sample| (begin..=end).contains(&sample.at));
                return within
                    .map(|sample| sample.under_replicated as f64)
                    .reduce(f64::max);
            }
            "stray_replicas" => return after().next().map(|sample| sample.stray as f64),
            "replicas_restored_ms" => {
                let restored = after().find(|sample| sample.under_replicated + sample.moving == 0);
                restored.or(after().next_back())?.at - end
            }
            "repair_ms" => {
                let within = self.repairs.iter();
                let within = within.filter(|(damaged, _)| (begin..=end).contains(damaged));
                within.map(|(damaged, whole)| *whole - *damaged).max()?
            }
            "group_settled_ms" => self.settled().unwrap_or(self.calm).saturating_sub(end),
            "space_freed_ms" => self.space_freed?,
            "step_ms" => end - begin,
            _ => return None,
        };
        Some(time.as_secs_f64() * 1_000.0)
    }

    /// The longest time between two acknowledgements of which a part is within the period.
    fn longest_pause(&self, (begin, end): Period) -> Duration {
        let first = self.acknowledged.first().filter(|at| **at < begin);
        let mut moments = Vec::from_iter(first.is_none().then_some(begin));
        moments.extend(&self.acknowledged);
        moments.push(self.calm);
        let pauses = moments.windows(2);
        let pauses = pauses.filter(|pair| pair[0] <= end && pair[1] >= begin);
        let pauses = pauses.map(|pair| pair[1].saturating_sub(pair[0]));
        pauses.max().unwrap_or_default()
    }

    /// The time of the last assignment, if all members are in one generation then, and each
    /// partition has one of them.
    fn settled(&self) -> Option<Duration> {
        let before = self
            .assignments
            .iter()
            .filter(|assignment| assignment.at <= self.calm);
        let last: BTreeMap<&str, &Assignment> = before
            .map(|assignment| (assignment.member.as_str(), assignment))
            .collect();
        let newest = last.values().max_by_key(|assignment| assignment.at)?;
        let mut partitions: Vec<i32> = Vec::new();
        partitions.extend(last.values().flat_map(|assignment| &assignment.partitions));
        partitions.sort_unstable();
        let is_settled = last.len() == self.members
            && last
                .values()
                .all(|assignment| assignment.generation == newest.generation)
            && partitions.into_iter().eq(0..self.partitions);
        is_settled.then_some(newest.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_pause_counts_beyond_its_step_and_until_the_end_of_the_run() {
        let mut seen = Observations {
            acknowledged: [1, 9, 10, 15, 16].map(at).into(),
            calm: at(30),
            ..Observations::default()
        };
        let step = (at(11), at(12));
        assert_eq!(seen.compute("record_pause_ms", step), Some(5_000.0));
        assert_eq!(seen.compute("record_resumed_ms", step), Some(3_000.0));
        seen.acknowledged.truncate(3);
        assert_eq!(seen.compute("record_pause_ms", step), Some(20_000.0));
        assert_eq!(seen.compute("record_resumed_ms", step), Some(18_000.0));
    }

    #[test]
    fn replicas_are_restored_when_none_is_missing_or_moves() {
        let sample = |(seconds, under_replicated, moving)| ReplicaSample {
            at: at(seconds),
            under_replicated,
            moving,
            stray: 0,
        };
        let samples = [(1, 0, 0), (2, 3, 0), (4, 1, 1), (5, 0, 1), (6, 0, 0)];
        let seen = Observations {
            replicas: samples.map(sample).into(),
            ..Observations::default()
        };
        let step = (at(1), at(3));
        assert_eq!(seen.compute("under_replicated", step), Some(3.0));
        assert_eq!(seen.compute("replicas_restored_ms", step), Some(3_000.0));
    }

    #[test]
    fn a_group_is_settled_when_one_generation_has_each_partition_once() {
        let settled = |generation, partitions: &[i32]| {
            let assignment = |member: &str, generation, partitions: &[i32]| Assignment {
                member: member.to_owned(),
                generation,
                partitions: partitions.into(),
                at: at(7),
            };
            let seen = Observations {
                assignments: vec![
                    assignment("a", 4, &[0]),
                    assignment("b", generation, partitions),
                ],
                members: 2,
                partitions: 3,
                calm: at(30),
                ..Observations::default()
            };
            seen.compute("group_settled_ms", (at(1), at(5))) == Some(2_000.0)
        };
        assert!(settled(4, &[1, 2]));
        assert!(!settled(3, &[1, 2]) && !settled(4, &[1]) && !settled(4, &[0, 1, 2]));
    }
}
