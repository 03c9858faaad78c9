//! The pure parts of the handbook: statistics, charts and checks; equal runs give equal bytes.

use sim::run::report::{EventLine, Report};
use sim::trace::symptom::Symptom;
use sim::trace::timeline::{FaultInterval, FaultKind, State, StateChange, Timeline};
use sim_tools::handbook::figures::Figures;
use sim_tools::handbook::page::Page;
use sim_tools::handbook::page_data::{percentile, summarise};
use sim_tools::handbook::tracks::{Span, tracks};
use sim_tools::handbook::{chart, files, page};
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
    Page {
        scenario: scenario.clone(),
        figures: page::figures(&summarise(scenario, runs).unwrap(), "cccc"),
    }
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
fn amounts_read_like_a_person_says_them() {
    assert_eq!(page::format_amount(312.4, "ms"), "312 ms");
    assert_eq!(page::format_amount(999.7, "ms"), "1 s");
    assert_eq!(page::format_amount(1_310.0, "ms"), "1.31 s");
    assert_eq!(page::format_amount(20_000.0, "ms"), "20 s");
    assert_eq!(page::format_amount(0.0, "writes"), "0");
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
        assert_eq!(files::files(&[page]), files::files(&[other]));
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
fn check_names_the_first_different_line() {
    assert_eq!(
        files::first_difference("a\nb\nc\n", "a\nB\nc\n"),
        "line 2:\n  found:    b\n  expected: B"
    );
    assert_eq!(
        files::first_difference("a\n", "a\nb\n"),
        "line 2:\n  found:    (end of file)\n  expected: b"
    );
    let folder = std::env::temp_dir().join(format!("handbook-check-{}", std::process::id()));
    let scenario = scenarios::find("power-loss").unwrap();
    let files = files::files(&[page_of(&scenario, runs(&scenario, 12))]);
    files::write(&folder, &files).unwrap();
    assert!(files::compare(&folder, &files).unwrap().is_empty());
    std::fs::write(folder.join("power-loss.md"), "# Old\n").unwrap();
    std::fs::write(folder.join("gone.md"), "").unwrap();
    std::fs::remove_file(folder.join("about.md")).unwrap();
    assert_eq!(files::compare(&folder, &files).unwrap().len(), 3);
    std::fs::remove_dir_all(&folder).unwrap();
}

/// A page and its evidence.
fn both(page: &Page) -> String {
    page::write(page) + &page::write_evidence(page)
}

#[test]
fn figures_are_read_back_from_every_page() {
    for scenario in scenarios::with_handbook_page() {
        let page = page_of(&scenario, runs(&scenario, 12));
        let read = Figures::read(&both(&page), &scenario);
        assert_eq!(read, Ok(page.figures), "{}", scenario.name);
    }
}

#[test]
fn new_text_or_bound_keeps_the_figures_and_a_new_expectation_needs_runs() {
    let mut scenario = scenarios::find("leader-crash").unwrap();
    let old = both(&page_of(&scenario, runs(&scenario, 12)));
    scenario.what_to_do = "Have a coffee.".to_owned();
    scenario.expect[1].max = Some(777.0);
    let new = both(&Page {
        figures: Figures::read(&old, &scenario).unwrap(),
        scenario: scenario.clone(),
    });
    assert!(new.contains("Have a coffee.") && new.contains("at most 777 ms"));
    assert!(new.contains("Measured at commit `cccc`"));
    assert_eq!(new, both(&page_of(&scenario, runs(&scenario, 12))));
    scenario.expect[1].text = "Something else.".to_owned();
    let why = Figures::read(&old, &scenario).unwrap_err();
    assert_eq!(why, "no figures for T-3 (Something else.)");
}
