//! The commands of simulated tasks.

use sim::workers::behaviour::{Behaviour, End};
use std::time::Duration;

/// Parses the words of `text`.
fn parse(text: &str) -> Result<Behaviour, String> {
    let argv: Vec<String> = text.split(' ').map(str::to_owned).collect();
    Behaviour::parse(&argv)
}

#[test]
fn command_defines_what_a_task_does() {
    let task = parse("sim slow-start 2s crash-after 1m flaky 0.5 ignore-term tag two").unwrap();
    assert_eq!(task.healthy_from, Duration::from_secs(2));
    assert_eq!(task.end, Some((Duration::from_secs(60), End::Crash)));
    assert!(task.ignores_term);
    assert!(!task.is_healthy(Duration::from_secs(1)));
    assert!(task.is_healthy(Duration::from_secs(3)));
}

#[test]
fn task_is_refused_on_all_workers_or_on_one() {
    assert!(parse("sim refuse").unwrap().is_refused_on("w1"));
    let on_one_worker = parse("sim refuse-on w2").unwrap();
    assert!(on_one_worker.is_refused_on("w2") && !on_one_worker.is_refused_on("w1"));
}

#[test]
fn errors_name_the_wrong_word() {
    for (text, word) in [
        ("sleep 5", "sim"),
        ("sim dance 5s", "dance"),
        ("sim crash-after", "crash-after"),
        ("sim crash-after soon", "soon"),
        ("sim flaky 2", "2"),
    ] {
        let error = parse(text).unwrap_err();
        assert!(error.contains(word), "{error}");
    }
}
