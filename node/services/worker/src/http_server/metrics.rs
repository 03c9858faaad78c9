//! Fills the worker's page for Prometheus. [`telemetry::worker`] has names and descriptions.

use crate::http_server::status::Status;
use api_types::traffic::{Reachable, ServiceTraffic};
use api_types::usage::TaskUsage;
use service::State;
use service::latency::BOUNDS_US;
use service::slo::BURN_WINDOWS;
use std::fmt::Display;
use telemetry::{Page, worker as metric};

pub(crate) fn page(
    status: &Status,
    is_disk_full: bool,
    is_crash_looping: bool,
    tasks: &[TaskUsage],
    services: &[ServiceTraffic],
) -> String {
    let mut page = Page::new(metric::TABLE);
    add_status(&mut page, status, is_disk_full, is_crash_looping);
    for task in tasks {
        let labels: [(_, &dyn Display); 3] = [
            ("service", &task.service),
            ("slot", &task.slot),
            ("task", &task.task),
        ];
        page.set(metric::TASK_CPU_SECONDS, &labels, task.cpu_ms as f64 / 1e3);
        page.set(metric::TASK_MEMORY_BYTES, &labels, task.memory_bytes);
    }
    for service in services {
        add_connections(&mut page, service);
        add_calls(&mut page, service);
    }
    page.render()
}

fn add_status(page: &mut Page, status: &Status, is_disk_full: bool, is_crash_looping: bool) {
    let observations = || status.tasks.iter().map(|task| &task.observation);
    for state in State::ALL {
        let count = observations().filter(|task| task.state == state).count();
        page.set(metric::TASKS, &[("state", &state)], count);
    }
    let attempts: u64 = observations().map(|task| u64::from(task.attempts)).sum();
    let is_unsaved = status.unsaved.is_some();
    let problems = usize::from(is_disk_full || is_unsaved)
        + usize::from(is_crash_looping)
        + status.unpublished.len();
    let is_registered = status.connection.registered;
    page.set(metric::ATTEMPTS, &[], attempts);
    page.set(metric::REGISTERED, &[], u8::from(is_registered));
    page.set(metric::EPOCH, &[], status.epoch.0);
    let lease_seconds = status.lease_left_ms as f64 / 1e3;
    page.set(metric::LEASE_SECONDS, &[], lease_seconds);
    page.set(metric::REPORTS_WAITING, &[], status.reports_waiting);
    page.set(metric::EFFECTS_HELD, &[], status.effects_held);
    page.set(metric::IS_UNSAVED, &[], u8::from(is_unsaved));
    page.set(metric::PROBLEMS, &[], problems);
}

fn add_connections(page: &mut Page, service: &ServiceTraffic) {
    let name: (_, &dyn Display) = ("service", &service.name);
    page.set(metric::WAITING, &[name], service.waiting);
    page.set(metric::REFUSED, &[name], service.refused);
    page.set(metric::SHED, &[name], service.shed);
    page.set(metric::RETRIES, &[name], service.retries);
    page.set(metric::TIMEOUTS, &[name], service.timeouts);
    page.set(metric::EJECTIONS, &[name], service.ejections);
    page.set(metric::UNSERVED, &[name], service.unserved);
    for task in &service.tasks {
        let labels = [name, ("task", &task.task)];
        let connect_seconds = task.connect_us as f64 / 1e6;
        let is_reachable = task.reachable == Reachable::Yes;
        page.set(metric::OPEN, &labels, task.open);
        page.set(metric::CONNECTIONS, &labels, task.connections);
        page.set(metric::ERRORS, &labels, task.errors);
        page.set(metric::RECEIVED_BYTES, &labels, task.received_bytes);
        page.set(metric::SENT_BYTES, &labels, task.sent_bytes);
        page.set(metric::CONNECT_SECONDS, &labels, connect_seconds);
        page.set(metric::IS_REACHABLE, &labels, u8::from(is_reachable));
    }
    for (word, state) in [("open", Reachable::No), ("half_open", Reachable::Probing)] {
        let tasks = service.tasks.iter().filter(|task| task.reachable == state);
        page.set(metric::BREAKERS, &[name, ("state", &word)], tasks.count());
    }
}

fn add_calls(page: &mut Page, service: &ServiceTraffic) {
    let name: (_, &dyn Display) = ("service", &service.name);
    let outcomes = &service.outcomes;
    page.set(metric::CALLS, &[name], outcomes.ended.calls);
    page.set(metric::CALL_ERRORS, &[name], outcomes.ended.bad);
    page.set(metric::SWITCHED_OFF, &[name], outcomes.switched_off);
    let bounds = BOUNDS_US.map(|us| us as f64 / 1e6);
    let counts = &outcomes.latency.buckets;
    let sum = outcomes.latency.sum_us as f64 / 1e6;
    page.set_histogram(metric::CALL_DURATION_SECONDS, &[name], &bounds, counts, sum);
    let Some(budget) = &outcomes.budget else {
        return;
    };
    let objective = &budget.slo.objective_percent;
    let left = objective.budget_left(budget.window);
    page.set(metric::SLO_OBJECTIVE_RATIO, &[name], objective.ratio());
    page.set(metric::SLO_CALLS, &[name], budget.total.calls);
    page.set(metric::SLO_BAD_CALLS, &[name], budget.total.bad);
    page.set(metric::SLO_WINDOW_CALLS, &[name], budget.window.calls);
    page.set(metric::SLO_WINDOW_BAD_CALLS, &[name], budget.window.bad);
    page.set(metric::SLO_BUDGET_LEFT_RATIO, &[name], left);
    for ((window, _), calls) in BURN_WINDOWS.iter().zip(budget.recent) {
        let rate = objective.burn_rate(calls);
        page.set(metric::SLO_BURN_RATE, &[name, ("window", window)], rate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::slo::BudgetCounts;
    use service::latency::Histogram;
    use service::slo::{Slo, Tally};
    use std::time::Duration;

    fn metrics(service: &ServiceTraffic) -> String {
        let mut page = Page::new(metric::TABLE);
        add_calls(&mut page, service);
        page.render()
    }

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
        assert!(!metrics(&web).contains("slo_calls_total{"));
        let recent = [10, 100, 400].map(|calls| Tally { calls, bad: 1 });
        web.outcomes.budget = Some(BudgetCounts {
            count_id: 1,
            slo: Slo::new("99".parse().unwrap()),
            counted_ms: 1,
            total: recent[2],
            window: recent[2],
            recent,
        });
        let page = metrics(&web);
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
