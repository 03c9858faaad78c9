//! What the proxy has forwarded, for managers and for Prometheus.

use api_types::slo::{BudgetCounts, CallOutcomes, TaskOutcomes};
use api_types::traffic::{CallerTraffic, Reachable, ServiceTraffic, TaskTraffic, WorkerTraffic};
use proxy::breaker::State;
use proxy::callers::{Caller, Calls};
use proxy::outcomes::Summary;
use proxy::pool::Listed;
use proxy::{Proxy, ServiceCounts};
use std::time::Duration;

/// The connections to each service.
pub(crate) fn report(proxy: &Proxy) -> WorkerTraffic {
    WorkerTraffic {
        services: proxy.counts().into_iter().map(service).collect(),
    }
}

fn service(counts: ServiceCounts) -> ServiceTraffic {
    let task = |listed: &Listed| task(listed, counts.ejected.contains(&listed.task));
    ServiceTraffic {
        service: counts.service,
        name: counts.name,
        waiting: counts.waiting,
        refused: counts.refused,
        shed: counts.shed,
        retries: counts.retries,
        timeouts: counts.timeouts,
        ejections: counts.ejections,
        unserved: counts.unserved,
        tasks: counts.tasks.iter().map(task).collect(),
        callers: counts.callers.into_iter().map(caller).collect(),
        outcomes: outcomes(counts.outcomes),
    }
}

fn caller((caller, calls): (Caller, Calls)) -> CallerTraffic {
    CallerTraffic {
        caller,
        calls: calls.total,
        errors: calls.errors,
        errors_in_row: calls.errors_in_row,
        recent: calls.recent,
    }
}

fn task(listed: &Listed, is_ejected: bool) -> TaskTraffic {
    let counts = &listed.counts;
    let micros = |span: Duration| u64::try_from(span.as_micros()).unwrap_or(u64::MAX);
    TaskTraffic {
        task: listed.task,
        open: counts.open,
        connections: counts.connections,
        errors: counts.errors,
        received_bytes: counts.received,
        sent_bytes: counts.sent,
        connect_us: micros(counts.connect),
        connect_max_us: micros(counts.connect_max),
        reachable: match listed.breaker {
            _ if listed.is_out => Reachable::Draining,
            State::Closed { .. } if is_ejected => Reachable::Ejected,
            State::Closed { .. } => Reachable::Yes,
            State::HalfOpen { .. } => Reachable::Probing,
            State::Open { .. } => Reachable::No,
        },
    }
}

fn outcomes(summary: Summary) -> CallOutcomes {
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
