//! The promises of retention.

use crate::retention::{Point, Verdict, judge};
use cluster_types::retention::{DAY_MS, HOUR_MS, Retention};
use proptest::prelude::*;

const START_MS: u64 = 20_000 * DAY_MS;
const ITEMS: [&str; 2] = ["a", "b"];

fn complete(time_ms: u64) -> Point {
    Point {
        time_ms,
        is_complete: true,
        ..Point::default()
    }
}

fn prune(policy: &Retention, points: &mut Vec<Point>, now_ms: u64) {
    let mut verdicts = judge(policy, points, now_ms).into_iter();
    points.retain(|_| verdicts.next() != Some(Verdict::Remove));
}

fn policies() -> impl Strategy<Value = Retention> {
    (1..4_u32, 0..8 * HOUR_MS, 0..DAY_MS, 0..4 * DAY_MS).prop_map(|(last, all, hourly, daily)| {
        Retention {
            last,
            all_ms: all,
            hourly_ms: all + hourly,
            daily_ms: all + hourly + daily,
        }
    })
}

/// Points whose times are the pauses before them. Each item is stored, failed, left out or removed.
fn pauses() -> impl Strategy<Value = Vec<Point>> {
    let pause_ms = prop_oneof![3 => 0..HOUR_MS, 1 => 0..DAY_MS];
    let point = (pause_ms, [0..5, 0..5]).prop_map(|(pause_ms, states)| {
        let mut point = complete(pause_ms);
        for (item, state) in ITEMS.into_iter().zip(states) {
            match state {
                0 | 1 => drop(point.has.insert(item.to_owned())),
                2 | 3 => drop(point.lacks.insert(item.to_owned())),
                _ => {}
            }
            point.is_complete &= state != 2;
        }
        point
    });
    prop::collection::vec(point, 1..40)
}

proptest! {
    #[test]
    fn the_newest_points_and_last_copies_stay_whatever_clocks_say(
        policy in policies(),
        mut points in pauses(),
        times: [u64; 32],
        now_ms: u64,
    ) {
        for (point, time_ms) in points.iter_mut().zip(times.iter().rev()) {
            point.time_ms = time_ms >> (time_ms % 40);
        }
        let verdicts = judge(&policy, &points, now_ms);
        let newest_first = || points.iter().zip(&verdicts).rev();

        prop_assert_eq!(verdicts.last(), Some(&Verdict::Keep));
        let complete = newest_first().filter(|(point, _)| point.is_complete);
        for (_, verdict) in complete.take(policy.last as usize) {
            prop_assert_eq!(*verdict, Verdict::Keep);
        }
        for item in &points.last().unwrap().lacks {
            let copy = newest_first().find(|(point, _)| point.has.contains(item));
            prop_assert!(copy.is_none_or(|(_, verdict)| *verdict != Verdict::Remove));
        }
    }

    /// Prunes after each point, as a schedule does.
    #[test]
    fn every_copy_is_kept_or_has_a_successor_in_its_hour_or_day(
        policy in policies(),
        mut history in pauses(),
    ) {
        let (mut now_ms, mut kept) = (START_MS, Vec::new());
        for point in &mut history {
            now_ms += point.time_ms;
            point.time_ms = now_ms;
            kept.push(point.clone());
            prune(&policy, &mut kept, now_ms);
        }

        let tiers = [(policy.all_ms, 1), (policy.hourly_ms, HOUR_MS), (policy.daily_ms, DAY_MS)];
        for (age_ms, step_ms) in tiers {
            for point in history.iter().filter(|point| now_ms - point.time_ms < age_ms) {
                let end_ms = (point.time_ms + 1).next_multiple_of(step_ms);
                let successors = || kept.iter().filter(|it| (point.time_ms..end_ms).contains(&it.time_ms));
                prop_assert!(successors().any(|it| it.is_complete || !point.is_complete));
                for item in &point.has {
                    prop_assert!(successors().any(|it| it.has.contains(item)));
                }
            }
        }
    }
}

#[test]
fn the_default_keeps_six_hours_then_hourly_then_daily_points() {
    let (mut kept, end_ms) = (Vec::new(), START_MS + 40 * DAY_MS);
    for now_ms in (START_MS..end_ms).step_by(HOUR_MS as usize / 2) {
        kept.push(complete(now_ms));
        prune(&Retention::default(), &mut kept, now_ms);
    }

    // Ages count from the third newest point, which is an hour old.
    assert_eq!(kept.len(), 14 + 42 + 28);
    assert_eq!((end_ms - kept[0].time_ms) / DAY_MS, 30);
}

#[test]
fn a_clock_that_is_ahead_for_two_points_expires_nothing() {
    let days = (0..20).map(|day| complete(START_MS + day * DAY_MS));
    let mut points = Vec::from_iter(days);
    points.extend([complete(2 * START_MS), complete(2 * START_MS + 1)]);

    prune(&Retention::default(), &mut points, 3 * START_MS);
    assert_eq!(points.len(), 22);
}

#[test]
fn a_schedule_of_version_0_2_keeps_its_count_and_its_history() {
    let policy = Retention::of_count(28, 6 * HOUR_MS);
    for pause_ms in [6 * HOUR_MS, 9 * DAY_MS] {
        let mut points = Vec::from_iter((0..99).map(|number| complete(number * pause_ms)));
        let promised = points[99 - 28..].to_vec();

        prune(&policy, &mut points, 99 * pause_ms);
        assert!(points.ends_with(&promised) && points.len() < 99);
    }
}
