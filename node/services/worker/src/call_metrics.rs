//! The outcomes of calls, for managers and for Prometheus: latency, errors and error budgets.

use api_types::slo::{BudgetCounts, CallOutcomes, TaskOutcomes};
use api_types::traffic::{Reachable, ServiceTraffic, TaskTraffic};
use proxy::outcomes::Summary;
use service::latency::BOUNDS_US;
use service::slo::BURN_WINDOWS;

pub(super) fn outcomes(summary: Summary) -> CallOutcomes {
    let task = |(task, (attempts, latency))| TaskOutcomes {
        task,
        attempts,
        latency,
    };
    CallOutcomes {
        ended: summary.ended,
        switched_off: summary.switched_off,
        latency: summary.latency,
        recent_latency: summary.recent_latency,
        tasks: summary.tasks.into_iter().map(task).collect(),
        budget: summary.budget.map(|budget| BudgetCounts {
            slo: budget.slo,
            counted_ms: u64::try_from(budget.counted.as_millis()).unwrap_or(u64::MAX),
            total: budget.total,
            window: budget.window,
            recent: budget.recent,
        }),
    }
}

/// The end of the metric's name, the labels after `service`, and the value.
type Sample = (&'static str, String, f64);
/// Name, type, description, and the samples of a service.
type Family = (
    &'static str,
    &'static str,
    &'static str,
    fn(&ServiceTraffic) -> Vec<Sample>,
);

const FAMILIES: [Family; 12] = [
    (
        "calls_total",
        "counter",
        "Calls that have got a response or have failed.",
        |one| plain(one.outcomes.ended.calls as f64),
    ),
    (
        "call_errors_total",
        "counter",
        "Calls that have failed for their caller.",
        |one| plain(one.outcomes.ended.bad as f64),
    ),
    (
        "switched_off_total",
        "counter",
        "Errors that an admitted share, the degradation level or a feature switch has caused.",
        |one| plain(one.outcomes.switched_off as f64),
    ),
    (
        "call_duration_seconds",
        "histogram",
        "Time until the head of an HTTP response, or until the first byte of a connection.",
        histogram,
    ),
    (
        "breakers",
        "gauge",
        "Tasks whose breaker is not closed, by its state.",
        breakers,
    ),
    (
        "slo_objective_ratio",
        "gauge",
        "Share of the calls that must be good.",
        |one| of_budget(one, |budget| budget.slo.objective_percent.ratio()),
    ),
    (
        "slo_calls_total",
        "counter",
        "Calls that count for the objective.",
        |one| of_budget(one, |budget| budget.total.calls as f64),
    ),
    (
        "slo_bad_calls_total",
        "counter",
        "Calls that have failed, or were too slow for the objective.",
        |one| of_budget(one, |budget| budget.total.bad as f64),
    ),
    (
        "slo_window_calls",
        "gauge",
        "Calls in the window of the objective.",
        |one| of_budget(one, |budget| budget.window.calls as f64),
    ),
    (
        "slo_window_bad_calls",
        "gauge",
        "Bad calls in the window of the objective.",
        |one| of_budget(one, |budget| budget.window.bad as f64),
    ),
    (
        "slo_budget_left_ratio",
        "gauge",
        "Share of the error budget that is left, for the calls through this worker.",
        |one| {
            of_budget(one, |budget| {
                budget.slo.objective_percent.budget_left(budget.window)
            })
        },
    ),
    (
        "slo_burn_rate",
        "gauge",
        "Share of bad calls through this worker, divided by the allowed share.",
        burn_rates,
    ),
];

/// The metrics in the Prometheus text format.
pub(super) fn metrics(services: &[ServiceTraffic]) -> String {
    let mut page = String::new();
    for (name, kind, help, samples) in FAMILIES {
        let name = format!("seaworthy_traffic_{name}");
        page += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for one in services {
            for (end, labels, value) in samples(one) {
                page += &format!("{name}{end}{{service=\"{}\"{labels}}} {value}\n", one.name);
            }
        }
    }
    page
}

fn plain(value: f64) -> Vec<Sample> {
    vec![("", String::new(), value)]
}

fn of_budget(service: &ServiceTraffic, value: fn(&BudgetCounts) -> f64) -> Vec<Sample> {
    let budget = service.outcomes.budget.as_ref();
    budget.map(value).map(plain).unwrap_or_default()
}

fn histogram(service: &ServiceTraffic) -> Vec<Sample> {
    let latency = &service.outcomes.latency;
    let bounds = BOUNDS_US.iter().map(|us| (*us as f64 / 1e6).to_string());
    let (mut samples, mut count) = (Vec::new(), 0.0);
    for (bound, calls) in bounds.chain(["+Inf".to_owned()]).zip(latency.buckets) {
        count += calls as f64;
        samples.push(("_bucket", format!(",le=\"{bound}\""), count));
    }
    samples.push(("_sum", String::new(), latency.sum_us as f64 / 1e6));
    samples.push(("_count", String::new(), count));
    samples
}

fn breakers(service: &ServiceTraffic) -> Vec<Sample> {
    let sample = |(word, state)| {
        let has_state = |task: &&TaskTraffic| task.reachable == state;
        let count = service.tasks.iter().filter(has_state).count();
        ("", format!(",state=\"{word}\""), count as f64)
    };
    let states = [("open", Reachable::No), ("half_open", Reachable::Probing)];
    states.map(sample).into()
}

fn burn_rates(service: &ServiceTraffic) -> Vec<Sample> {
    let Some(budget) = &service.outcomes.budget else {
        return Vec::new();
    };
    let windows = BURN_WINDOWS.iter().zip(budget.recent);
    let samples = windows.map(|((window, _), calls)| {
        let rate = budget.slo.objective_percent.burn_rate(calls);
        ("", format!(",window=\"{window}\""), rate)
    });
    samples.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use service::latency::Histogram;
    use service::slo::{Slo, Tally};
    use std::time::Duration;

    /// N-A4, N-A11.
    #[test]
    fn buckets_are_cumulative_and_each_window_has_its_burn_rate() {
        let mut web = ServiceTraffic {
            name: "web".to_owned(),
            ..ServiceTraffic::default()
        };
        for ms in [1, 200, 201, 40_000] {
            web.outcomes.latency += Histogram::of(Duration::from_millis(ms));
        }
        assert!(!metrics(&[web.clone()]).contains("slo_calls_total{"));
        let recent = [10, 100, 400].map(|calls| Tally { calls, bad: 1 });
        web.outcomes.budget = Some(BudgetCounts {
            slo: Slo::new("99".parse().unwrap()),
            counted_ms: 1,
            total: recent[2],
            window: recent[2],
            recent,
        });
        let page = metrics(&[web]);
        for line in [
            r#"call_duration_seconds_bucket{service="web",le="0.2"} 2"#,
            r#"call_duration_seconds_bucket{service="web",le="+Inf"} 4"#,
            r#"call_duration_seconds_sum{service="web"} 40.402"#,
            r#"slo_budget_left_ratio{service="web"} 0.75"#,
            r#"slo_burn_rate{service="web",window="5m"} 10"#,
            r#"slo_burn_rate{service="web",window="6h"} 0.25"#,
        ] {
            let line = format!("\nseaworthy_traffic_{line}\n");
            assert!(page.contains(&line), "{line}{page}");
        }
    }
}
