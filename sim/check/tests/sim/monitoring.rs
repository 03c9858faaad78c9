//! Metrics of a run as a unit test for promtool.

use scenarios::Alerts;
use sim::trace::monitoring::{Sample, Scrapes};
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn unit_test_has_gaps_ends_and_expected_alerts() {
    let sample = |interval, value| Sample { interval, value };
    let samples = vec![
        sample(1, Some(2.0)),
        sample(2, Some(2.0)),
        sample(3, Some(0.5)),
        sample(4, None),
        sample(7, Some(1.0)),
    ];
    let series = ["up{job=\"a\"}", "upper{job=\"a\"}"];
    let mut scrapes = Scrapes {
        intervals: 8,
        series: BTreeMap::from(series.map(|name| (name.to_owned(), samples.clone()))),
    };
    scrapes.keep_metrics(&BTreeSet::from(["up"]));
    let alerts = Alerts {
        fire: vec!["Down".to_owned()],
        remain: Vec::new(),
    };
    let text = scrapes.unit_test("/rules.yml", &alerts);
    let input = "      - series: 'up{job=\"a\"}'\n        values: '_ 2+0x1 0.5+0x0 stale _ _ 1+0x0'\n    promql";
    assert!(text.contains(input), "{text}");
    assert!(text.contains("eval_time: 105s"), "{text}");
    assert_eq!(text.matches("{alertname=\"Down\"}").count(), 1, "{text}");
}
