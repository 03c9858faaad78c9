//! The pure parts of measuring the handbook: statistics and charts; equal runs give equal bytes.

use handbook::{Edition, Page, files};
use sim::run::report::{EventLine, Report};
use sim::trace::symptom::Symptom;
use sim::trace::timeline::{FaultInterval, FaultKind, State, StateChange, Timeline};
use sim_tools::handbook::chart;
use sim_tools::handbook::measure::measurement;
use sim_tools::handbook::page_data::{percentile, summarise};
use sim_tools::handbook::tracks::{Span, tracks};
use std::time::Duration;

fn moment(at_us: u64, place: &str, state: State) -> StateChange {
    StateChange {
        at_us,
        place: place.to_owned(),
        state,
    }
}

/// A good run of `scenario`, in which every measure is `value`.
fn good(scenario: &scenarios::Scenario, seed: u64, value: f64) -> Report {
    let measure = |expectation: &scenarios::Expectation| {
        (
            expectation.key(),
            if expectation.unit == "ms" { value } else { 0.0 },
        )
    };
    let profiles = &scenario.cluster.profiles;
    let timeline = Timeline {
        start_us: 1_000_000,
        calm_us: 9_000_000,
        end_us: 10_000_000,
        acknowledged_us: vec![1_500_000, 1_510_000, 9_999_999, 10_000_000],
        refused_us: vec![3_000_000],
        unknown_us: vec![3_100_000],
        state_changes: vec![
            moment(500_000, "n1", State::Leader),
            moment(600_000, "n2", State::Follower),
            moment(3_000_000, "n1", State::Paused),
            moment(4_000_000, "n1", State::Resumed),
            moment(5_000_000, "n2", State::Down),
        ],
        fault_intervals: vec![
            FaultInterval {
                place: "net".into(),
                kind: FaultKind::Cut,
                from_us: 2_000_000,
                to_us: 4_000_000,
                text: "cut: n1 | n2 & <n3>".into(),
            },
            FaultInterval {
                place: "n2".into(),
                kind: FaultKind::Disk,
                from_us: 9_900_000,
                to_us: 9_900_000,
                text: "a \"bit\" rots".into(),
            },
        ],
    };
    let line = |at_us, place: &str, text: &str| EventLine {
        at_us,
        place: place.into(),
        level: 0,
        text: text.into(),
    };
    Report {
        scenario: scenario.name.clone(),
        seed,
        nodes: 3,
        profile: profiles[usize::try_from(seed).unwrap() % profiles.len()].clone(),
        measures: scenario.expect.iter().map(measure).collect(),
        hash: format!("{seed:032x}"),
        timeline: Some(timeline),
        symptom: Some(Symptom {
            fault: String::new(),
            began: Duration::ZERO,
            after: Duration::from_secs(2),
            exit: 7,
            output: "1 manager needs attention".into(),
            alerts: [].into(),
            error: None,
        }),
        lines: vec![
            line(900_000, "n1", "LEADS term 2"),
            line(2_000_000, "storm", "— The <network> is cut."),
            line(2_000_100, "n2", "votes for node 1 in term 2"),
        ],
        ..Report::default()
    }
}

/// Runs of seeds 1 to `count`.
fn runs(scenario: &scenarios::Scenario, count: u64) -> Vec<Report> {
    (1..=count)
        .map(|seed| good(scenario, seed, seed as f64 * 10.0))
        .collect()
}

/// The page of `scenario` with the figures of `runs`.
fn page_of(scenario: &scenarios::Scenario, runs: Vec<Report>) -> Page {
    let data = summarise(scenario, runs).unwrap();
    Page::new(scenario, measurement(&data, "cccc")).unwrap()
}

#[test]
fn no_page_is_written_unless_health_showed_its_condition() {
    let scenario = scenarios::find("lost-majority").unwrap();
    let mut runs = runs(&scenario, 4);
    runs.iter_mut().for_each(|run| run.symptom = None);
    let wrong = summarise(&scenario, runs).unwrap_err();
    assert!(wrong[0].contains("`no_leader` in no run"), "{wrong:?}");
}

#[test]
fn percentiles_are_the_nearest_rank() {
    let values: Vec<f64> = (1..=100).map(f64::from).collect();
    assert_eq!(percentile(&values, 0.5), 50.0);
    assert_eq!(percentile(&values, 0.99), 99.0);
    assert_eq!(percentile(&values, 1.0), 100.0);
    assert_eq!(percentile(&values, 0.0), 1.0);
    assert_eq!(percentile(&[7.0], 0.99), 7.0);
    assert_eq!(percentile(&[], 0.5), 0.0);
}

#[test]
fn resumed_node_has_its_state_from_before_the_pause() {
    let scenario = scenarios::find("leader-crash").unwrap();
    let run = good(&scenario, 1, 1.0);
    let all = tracks(run.timeline.as_ref().unwrap());
    let states: Vec<State> = all[0].spans.iter().map(|span| span.state).collect();
    assert_eq!(
        states,
        [State::Starting, State::Leader, State::Paused, State::Leader]
    );
    let last = Span {
        from_us: 5_000_000,
        to_us: 10_000_000,
        state: State::Down,
    };
    assert_eq!(all[1].spans.last(), Some(&last));
    for lane in &all {
        assert!(
            lane.spans
                .windows(2)
                .all(|two| two[0].to_us == two[1].from_us),
            "no gaps: {lane:?}"
        );
    }
}

#[test]
fn equal_runs_give_equal_bytes_in_any_order() {
    for scenario in scenarios::with_handbook_page() {
        let page = page_of(&scenario, runs(&scenario, 12));
        let mut shuffled = runs(&scenario, 12);
        shuffled.reverse();
        shuffled.swap(2, 7);
        for run in &mut shuffled {
            // The cost of a run must not change a page.
            run.cpu_us = 123;
        }
        let other = page_of(&scenario, shuffled);
        assert_eq!(page, other);
    }
}

#[test]
fn failed_run_or_missing_measure_prevents_the_page() {
    let scenario = scenarios::find("leader-crash").unwrap();
    let mut bad = runs(&scenario, 12);
    bad[4].failures.push("two leaders\nand more".into());
    assert_eq!(
        summarise(&scenario, bad).unwrap_err(),
        ["leader-crash seed 5 failed: two leaders"]
    );
    let mut silent = runs(&scenario, 12);
    silent.iter_mut().for_each(|run| run.measures.clear());
    assert_eq!(
        summarise(&scenario, silent).unwrap_err().len(),
        scenario.expect.len()
    );
    assert!(summarise(&scenario, Vec::new()).is_err());
}

#[test]
fn median_above_its_bound_prevents_the_page() {
    let mut scenario = scenarios::find("leader-crash").unwrap();
    scenario.expect.retain(|expectation| {
        expectation.unit == "ms" && expectation.profile.as_deref() == Some("lan")
    });
    scenario.expect[0].median_max = Some(30.0);
    let wrong = summarise(&scenario, runs(&scenario, 12)).unwrap_err();
    assert!(wrong[0].contains("the median is"), "{wrong:?}");
}

#[test]
fn charts_are_well_formed() {
    let scenario = scenarios::find("partition-heal").unwrap();
    let drawn = chart::draw(&good(&scenario, 3, 1.0)).unwrap();
    assert_eq!(unbalanced(&drawn), None);
    assert!(drawn.contains("n2 &amp; &lt;n3&gt;"));
    assert!(!drawn.contains("NaN") && !drawn.contains("inf"), "{drawn}");
}

/// The first tag that is closed wrongly or never. Knows no comments and no CDATA.
fn unbalanced(text: &str) -> Option<String> {
    let mut open: Vec<&str> = Vec::new();
    for piece in text.split('<').skip(1) {
        let (tag, _) = piece.split_once('>')?;
        let name = tag
            .trim_start_matches('/')
            .split_whitespace()
            .next()
            .unwrap_or("");
        if tag.matches('"').count() % 2 == 1 {
            return Some(tag.to_owned());
        }
        if tag.starts_with('/') {
            if open.pop() != Some(name) {
                return Some(tag.to_owned());
            }
        } else if !tag.ends_with('/') {
            open.push(name);
        }
    }
    open.pop().map(str::to_owned)
}

#[test]
fn measurements_are_read_back_from_their_file() {
    let scenarios = scenarios::with_handbook_page();
    let page = |scenario| page_of(scenario, runs(scenario, 12));
    let pages: Vec<Page> = scenarios.iter().map(page).collect();

    let dir = std::env::temp_dir().join(format!("handbook-{}", std::process::id()));
    files::update(&dir, &pages).unwrap();
    let loaded = files::load(&dir, &scenarios).unwrap();
    std::fs::remove_dir_all(&dir).unwrap();
    assert_eq!(loaded, pages);
}

#[test]
fn pages_show_the_runs_and_their_commit() {
    let scenario = scenarios::find("leader-crash").unwrap();
    let page = page_of(&scenario, runs(&scenario, 12));
    let files = files::render(&[page], Edition::Published);

    let advice = &files["leader-crash.md"];
    assert!(advice.contains("Recorded 2 s after the fault began"));

    let evidence = &files["evidence/leader-crash.md"];
    for text in [
        "Seeds 1 to 12: 12 runs, all passed.",
        "Measured at commit `cccc`",
        "| 2.000 s |  | **The &lt;network&gt; is cut.** |",
    ] {
        assert!(evidence.contains(text), "{text} is missing in {evidence}");
    }
}
