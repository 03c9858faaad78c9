//! Latency and error budgets in the output of `service traffic`.

use crate::table;
use crate::traffic::millis;
use api_types::slo::{ErrorBudget, Percentiles};
use api_types::traffic::TrafficAnswer;
use base::types::TaskId;
use service::latency::Histogram;
use service::slo::Tally;
use std::collections::BTreeMap;

/// The calls to each task, their latency, the budget, and what limits the calls. `places` are slot
/// and node of each task.
pub(crate) fn of_service(
    answer: &TrafficAnswer,
    places: &BTreeMap<TaskId, (String, String)>,
) -> String {
    let mut tasks: BTreeMap<TaskId, (Tally, Histogram)> = BTreeMap::new();
    let workers = answer.nodes.iter().flat_map(|node| &node.traffic);
    for counts in workers.flat_map(|traffic| &traffic.outcomes.tasks) {
        let (attempts, latency) = tasks.entry(counts.task).or_default();
        *attempts += counts.attempts;
        *latency += counts.latency;
    }
    let rows = tasks.into_iter().filter_map(|(task, (attempts, latency))| {
        let mut row = vec![places.get(&task)?.0.clone(), task.to_string()];
        row.extend([attempts.calls, attempts.bad].map(|count| count.to_string()));
        row.extend(percentiles(Percentiles::of(&latency)));
        Some(row)
    });
    let (rows, mut text): (Vec<_>, _) = (rows.collect(), String::new());
    if !rows.is_empty() {
        let heading = ["name", "task", "calls", "failed", "p50", "p95", "p99"];
        text += "\ntraffic to each task (requests to routes, connections to ports):\n";
        text += &table::table(&heading, rows);
        let mut workers = answer.nodes.iter().flat_map(|node| &node.traffic);
        if workers.any(|traffic| traffic.timeouts > 0) {
            text += "note: timeouts have no latency, and FAILED can miss those below a second\n";
        }
    }
    if answer.latency.is_some() {
        let [p50, p95, p99] = percentiles(answer.latency);
        text += &format!("\nlatency in the last 5 minutes: p50 {p50}, p95 {p95}, p99 {p99}\n");
    }
    text += &budgets(answer.budget.as_slice());
    if !answer.controls.is_empty() {
        text += &format!("\n{}\n", answer.controls.join("\n"));
    }
    text
}

fn percentiles(of: Option<Percentiles>) -> [String; 3] {
    let Some(of) = of else {
        return ["-"; 3].map(str::to_owned);
    };
    [of.p50_us, of.p95_us, of.p99_us].map(|us| format!("{} ms", millis(us)))
}

/// What is left of a budget, or how often it was spent.
fn left(percent: f64) -> String {
    if percent < 0.0 {
        format!("none (spent {:.1}x)", 1.0 - percent / 100.0)
    } else {
        format!("{percent:.1} %")
    }
}

/// An empty line and a table; nothing without budgets.
pub(crate) fn budgets(budgets: &[ErrorBudget]) -> String {
    if budgets.is_empty() {
        return String::new();
    }
    let span = |ms| table::ago(ms, 0);
    let rows = budgets.iter().map(|budget| {
        let limit = budget.slo.latency_ms.map(|ms| format!(" within {ms} ms"));
        let mut row = vec![
            budget.service.clone(),
            format!(
                "{}{}",
                budget.slo.objective_percent,
                limit.unwrap_or_default()
            ),
            format!(
                "{} of {}",
                span(budget.covered_ms),
                span(budget.slo.window_ms)
            ),
            budget.window.calls.to_string(),
            budget.window.bad.to_string(),
            left(budget.left_percent),
        ];
        row.extend(budget.burn_rates.map(|rate| format!("{rate:.1}")));
        row
    });
    let heading = [
        "service",
        "objective",
        "counted",
        "calls",
        "bad",
        "budget left",
        "burn 5m",
        "1h",
        "6h",
    ];
    format!("\n{}", table::table(&heading, rows))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_overspent_budget_is_not_negative() {
        assert_eq!(super::left(75.0), "75.0 %");
        assert_eq!(super::left(-93_650.0), "none (spent 937.5x)");
    }
}
